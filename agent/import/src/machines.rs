//! Builds the member list from the input and the command line, and asks for what is missing.

use std::net::IpAddr;

use baton_joining::writer::{Section, Value};

use super::ImportOptions;

/// The placeholder for a value that neither the input nor the command line provides. `baton check`
/// rejects it.
pub const TODO: &str = "TODO";
/// The interface to assume if none is named.
pub(crate) const DEFAULT_INTERFACE: &str = "eth0";
/// A cluster with fewer voters needs an arbiter.
const VOTERS_MIN: usize = 3;

/// What is known about a node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Node {
    pub name: String,
    /// The node's address on the network that carried the old heartbeats.
    pub heartbeat_address: Option<IpAddr>,
    /// The interfaces that carry the VIPs.
    pub interfaces: Vec<String>,
}

/// Returns the `[[voter]]` sections and appends the open questions. With `two_nodes`, no arbiter is
/// added.
pub(crate) fn voters(
    nodes: &[Node],
    options: &ImportOptions,
    two_nodes: bool,
    questions: &mut Vec<String>,
) -> Vec<Section> {
    let links = options.nodes.iter().chain(&options.arbiters).map(|m| m.backplane.len()).max().unwrap_or(1).max(1);
    // The old heartbeat network provides one link, and is used only if every node's address is
    // known.
    let known = links == 1 && options.nodes.is_empty() && nodes.iter().all(|node| node.heartbeat_address.is_some());
    let mut voters = Vec::new();
    for node in nodes {
        let requested = options.nodes.iter().find(|machine| machine.name == node.name);
        let given = requested.map(|machine| machine.backplane.clone()).unwrap_or_default();
        let addresses = if known { node.heartbeat_address.into_iter().collect() } else { given };
        let mut voter = voter(voters.len() + 1, &node.name, "node", &addresses, links, "--node", questions);
        if known && voters.is_empty() {
            voter = voter.comment(
                "Heartbeats use the same network as before. A dedicated network without client traffic is better; \
                 see docs/reference/configuration.md.",
            );
        }
        let interfaces: Vec<String> =
            if node.interfaces.is_empty() { vec![TODO.to_owned()] } else { node.interfaces.clone() };
        if node.interfaces.is_empty() {
            questions.push(format!(
                "the client-facing interface of {0} (`interfaces`); use `--node {0}=ADDRESS,interface=INTERFACE`",
                node.name
            ));
        }
        voters.push(voter.with("interfaces", interfaces));
    }
    for arbiter in &options.arbiters {
        let number = voters.len() + 1;
        voters.push(voter(number, &arbiter.name, "arbiter", &arbiter.backplane, links, "--arbiter", questions));
    }
    if voters.len() < VOTERS_MIN && !two_nodes {
        let number = voters.len() + 1;
        let third = voter(number, "arbiter", "arbiter", &[], links, "--arbiter", questions);
        voters.push(third.comment(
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

/// Returns the client-facing interfaces of a node. The names from the command line replace the
/// original ones if there are equally many, and are added to them otherwise.
pub(crate) fn client_interfaces(original: &[String], given: &[String]) -> Vec<String> {
    match (original.len(), given.len()) {
        (0, 0) => vec![DEFAULT_INTERFACE.to_owned()],
        (_, 0) => original.to_vec(),
        (0, _) => given.to_vec(),
        (all, some) if all == some => given.to_vec(),
        _ => {
            let more = given.iter().filter(|device| !original.contains(device));
            original.iter().chain(more).cloned().collect()
        }
    }
}

/// Returns the node names: first those given with the files, then those from `--node`, then those
/// that the input mentions.
pub(crate) fn node_names(
    given: Vec<Option<String>>,
    options: &ImportOptions,
    mentioned: &[String],
    count: usize,
) -> Vec<String> {
    let mut unassigned: Vec<String> = Vec::new();
    let here = given.iter().flatten().count();
    let wanted = options.nodes.iter().map(|machine| (&machine.name, true)).chain(mentioned.iter().map(|n| (n, false)));
    for (name, asked) in wanted {
        let known = given.iter().flatten().any(|n| n == name) || unassigned.contains(name);
        if !known && (asked || here + unassigned.len() < count.max(given.len())) {
            unassigned.push(name.clone());
        }
    }
    let mut unassigned = unassigned.into_iter();
    let mut names: Vec<Option<String>> = given.into_iter().map(|name| name.or_else(|| unassigned.next())).collect();
    names.extend(unassigned.map(Some));
    names.resize(names.len().max(count), None);
    names.into_iter().enumerate().map(|(n, name)| name.unwrap_or_else(|| format!("{TODO}-{}", n + 1))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(nodes: &[&str]) -> ImportOptions {
        let nodes = nodes.iter().map(|m| m.parse().expect("a machine")).collect();
        ImportOptions { nodes, ..ImportOptions::default() }
    }

    #[test]
    fn node_names_come_from_files_options_or_config_ids() {
        let given = |names: &[Option<&str>]| names.iter().map(|n| n.map(str::to_owned)).collect::<Vec<_>>();
        let two = options(&["lb1=10.0.0.1", "lb2=10.0.0.2"]);
        assert_eq!(node_names(given(&[Some("lb1")]), &two, &[], 2), ["lb1", "lb2"]);
        assert_eq!(node_names(given(&[None]), &two, &[], 2), ["lb1", "lb2"]);
        assert_eq!(node_names(given(&[Some("lb1")]), &ImportOptions::default(), &[], 2), ["lb1", "TODO-2"]);
        assert_eq!(node_names(given(&[None]), &ImportOptions::default(), &["a".into(), "b".into()], 2), ["a", "b"]);
        // A file can mention more nodes than requested, and under other names.
        assert_eq!(node_names(given(&[Some("lb1")]), &two, &["a".into(), "b".into()], 2), ["lb1", "lb2"]);
    }

    #[test]
    fn missing_addresses_become_questions() {
        let node = |name: &str, last| Node {
            name: name.into(),
            heartbeat_address: Some(IpAddr::from([10, 0, 0, last])),
            interfaces: vec!["eth0".into()],
        };
        let (nodes, mut questions) = (vec![node("lb1", 1), node("lb2", 2)], Vec::new());
        let found = voters(&nodes, &ImportOptions::default(), false, &mut questions);
        assert_eq!((found.len(), questions.len()), (3, 1), "{questions:?}");
        assert!(found[0].keys.contains(&("backplane", ["10.0.0.1"].into())), "{found:?}");
        assert!(found[2].keys.contains(&("backplane", [TODO].into())), "{found:?}");
        let mut asked = options(&["lb1=10.9.0.1,10.8.0.1", "lb2=10.9.0.2,10.8.0.2"]);
        asked.arbiters = vec!["arb=10.9.0.3,10.8.0.3".parse().expect("a machine")];
        questions.clear();
        let found = voters(&nodes, &asked, false, &mut questions);
        assert!(questions.is_empty(), "{questions:?}");
        assert!(found[1].keys.contains(&("backplane", ["10.9.0.2", "10.8.0.2"].into())), "{found:?}");
    }
}
