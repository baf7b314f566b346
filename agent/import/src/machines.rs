//! The machines of the cluster: what the original says of them, what the command line does, and what is still missing.

use std::net::IpAddr;

use super::{
    Wishes,
    draft::{Section, Value},
};

/// What stands where neither the original nor the command line says what belongs there. `baton check` refuses it by its line.
pub const TODO: &str = "TODO";
/// The device where nothing names any.
pub(crate) const USUAL: &str = "eth0";
/// A third voter is needed below this.
const VOTERS_MIN: usize = 3;

/// A node as far as it is known.
#[derive(Clone, Debug, Default)]
pub(crate) struct Node {
    pub name: String,
    /// Its own address on the network that the original's heartbeats took.
    pub heartbeats: Option<IpAddr>,
    /// The devices on which its addresses stand.
    pub front: Vec<String>,
}

/// The `[[voter]]` sections, and what is to be asked.
/// `alone`: two of them need no third one.
pub(crate) fn voters(nodes: &[Node], wishes: &Wishes, alone: bool, questions: &mut Vec<String>) -> Vec<Section> {
    let links = wishes.nodes.iter().chain(&wishes.arbiters).map(|m| m.backplane.len()).max().unwrap_or(1).max(1);
    // The network of the original's heartbeats is one link, and taken only as a whole.
    let known = links == 1 && wishes.nodes.is_empty() && nodes.iter().all(|node| node.heartbeats.is_some());
    let mut voters = Vec::new();
    for node in nodes {
        let wish = wishes.nodes.iter().find(|machine| machine.name == node.name);
        let given = wish.map(|machine| machine.backplane.clone()).unwrap_or_default();
        let addresses = if known { node.heartbeats.into_iter().collect() } else { given };
        let mut voter = voter(voters.len() + 1, &node.name, "node", &addresses, links, "--node", questions);
        if known && voters.is_empty() {
            voter = voter.remark(
                "Heartbeats use the same network as before. A dedicated network without client traffic is better; \
                 see docs/reference/configuration.md.",
            );
        }
        let front: Vec<String> = if node.front.is_empty() { vec![TODO.to_owned()] } else { node.front.clone() };
        if node.front.is_empty() {
            questions.push(format!(
                "the client-facing interface of {0} (`interfaces`); use `--node {0}=ADDRESS,interface=INTERFACE`",
                node.name
            ));
        }
        voters.push(voter.with("interfaces", front));
    }
    for arbiter in &wishes.arbiters {
        let number = voters.len() + 1;
        voters.push(voter(number, &arbiter.name, "arbiter", &arbiter.backplane, links, "--arbiter", questions));
    }
    if voters.len() < VOTERS_MIN && !alone {
        let number = voters.len() + 1;
        let third = voter(number, "arbiter", "arbiter", &[], links, "--arbiter", questions);
        voters.push(third.remark(
            "The arbiter is a third machine that only votes. Without it, the failure of one node would stop the \
                 other.",
        ));
    }
    voters
}

fn voter(
    id: usize,
    name: &str,
    role: &str,
    addresses: &[IpAddr],
    links: usize,
    option: &str,
    questions: &mut Vec<String>,
) -> Section {
    let mut backplane: Vec<String> = addresses.iter().map(IpAddr::to_string).collect();
    if backplane.len() < links {
        questions.push(format!(
            "the `backplane` address of {name}, used for cluster traffic; use `{option} {name}=ADDRESS`"
        ));
        backplane.resize(links, TODO.to_owned());
    }
    Section::default()
        .with("id", Value::Number(i64::try_from(id).unwrap_or(i64::MAX)))
        .with("name", name)
        .with("role", role)
        .with("backplane", backplane)
}

/// The fronts of a machine: those of the original, under the names that the command line gives them, or beside those.
pub(crate) fn fronts(own: &[String], given: &[String]) -> Vec<String> {
    match (own.len(), given.len()) {
        (0, 0) => vec![USUAL.to_owned()],
        (_, 0) => own.to_vec(),
        (0, _) => given.to_vec(),
        (all, some) if all == some => given.to_vec(),
        _ => {
            let more = given.iter().filter(|device| !own.contains(device));
            own.iter().chain(more).cloned().collect()
        }
    }
}

/// The names of the nodes: those that are given, then those of the command line, then those that the original mentions.
pub(crate) fn named(given: Vec<Option<String>>, wishes: &Wishes, mentioned: &[String], count: usize) -> Vec<String> {
    let mut spare: Vec<String> = Vec::new();
    let here = given.iter().flatten().count();
    let wanted = wishes.nodes.iter().map(|machine| (&machine.name, true)).chain(mentioned.iter().map(|n| (n, false)));
    for (name, asked) in wanted {
        let known = given.iter().flatten().any(|n| n == name) || spare.contains(name);
        if !known && (asked || here + spare.len() < count.max(given.len())) {
            spare.push(name.clone());
        }
    }
    let mut spare = spare.into_iter();
    let mut names: Vec<Option<String>> = given.into_iter().map(|name| name.or_else(|| spare.next())).collect();
    names.extend(spare.map(Some));
    names.resize(names.len().max(count), None);
    names.into_iter().enumerate().map(|(n, name)| name.unwrap_or_else(|| format!("{TODO}-{}", n + 1))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wishes(nodes: &[&str]) -> Wishes {
        let nodes = nodes.iter().map(|m| m.parse().expect("a machine")).collect();
        Wishes { nodes, ..Wishes::default() }
    }

    #[test]
    fn names_come_from_where_they_are_known() {
        let given = |names: &[Option<&str>]| names.iter().map(|n| n.map(str::to_owned)).collect::<Vec<_>>();
        let two = wishes(&["lb1=10.0.0.1", "lb2=10.0.0.2"]);
        assert_eq!(named(given(&[Some("lb1")]), &two, &[], 2), ["lb1", "lb2"]);
        assert_eq!(named(given(&[None]), &two, &[], 2), ["lb1", "lb2"]);
        assert_eq!(named(given(&[Some("lb1")]), &Wishes::default(), &[], 2), ["lb1", "TODO-2"]);
        assert_eq!(named(given(&[None]), &Wishes::default(), &["a".into(), "b".into()], 2), ["a", "b"]);
        // A file may be for more machines than are wanted, under other names than theirs.
        assert_eq!(named(given(&[Some("lb1")]), &two, &["a".into(), "b".into()], 2), ["lb1", "lb2"]);
    }

    #[test]
    fn what_is_missing_is_asked_for() {
        let node = |name: &str, last| Node {
            name: name.into(),
            heartbeats: Some(IpAddr::from([10, 0, 0, last])),
            front: vec!["eth0".into()],
        };
        let (nodes, mut questions) = (vec![node("lb1", 1), node("lb2", 2)], Vec::new());
        let found = voters(&nodes, &Wishes::default(), false, &mut questions);
        assert_eq!((found.len(), questions.len()), (3, 1), "{questions:?}");
        assert!(found[0].keys.contains(&("backplane", ["10.0.0.1"].into())), "{found:?}");
        assert!(found[2].keys.contains(&("backplane", [TODO].into())), "{found:?}");
        let mut asked = wishes(&["lb1=10.9.0.1,10.8.0.1", "lb2=10.9.0.2,10.8.0.2"]);
        asked.arbiters = vec!["arb=10.9.0.3,10.8.0.3".parse().expect("a machine")];
        questions.clear();
        let found = voters(&nodes, &asked, false, &mut questions);
        assert!(questions.is_empty(), "{questions:?}");
        assert!(found[1].keys.contains(&("backplane", ["10.9.0.2", "10.8.0.2"].into())), "{found:?}");
    }
}
