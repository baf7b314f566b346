//! The calls that agents make, word by word, against a cluster of two nodes.

use std::collections::BTreeMap;

use super::*;
use baton_cluster::ids::VoterId;
use baton_resources::ocf::peers::Peer;

/// Remembers as the log would, and each order.
struct Fake {
    peers: Peers,
    orders: Vec<Request>,
}

impl Fake {
    fn new() -> Self {
        let peer = |id, online, promoted| Peer {
            id: VoterId(id),
            online,
            standby: false,
            transient: BTreeMap::new(),
            forever: BTreeMap::new(),
            instances: [("web@redis".to_owned(), promoted)].into(),
        };
        let nodes = [("lb1".to_owned(), peer(1, true, true)), ("lb2".to_owned(), peer(2, true, false))];
        let peers = Peers { here: "lb1".into(), quorum: true, nodes: nodes.into(), cluster: BTreeMap::new() };
        Self { peers, orders: Vec::new() }
    }

    fn call(&mut self, line: &str) -> ToolResult {
        let mut words = line.split_whitespace().map(str::to_owned);
        let tool = words.next().unwrap();
        run(&tool, &words.collect::<Vec<_>>(), self)
    }

    fn says(&mut self, line: &str, expected: &str) {
        assert_eq!(self.call(line).as_deref(), Ok(expected), "{line}");
    }
}

impl Asked for Fake {
    fn peers(&mut self) -> Result<Peers, (u8, String)> {
        Ok(self.peers.clone())
    }

    fn order(&mut self, request: &Request) -> Result<(), (u8, String)> {
        if let Request::Remember { node, name, value, reboot } = request.clone() {
            let all = match node {
                None => &mut self.peers.cluster,
                Some(node) => {
                    let peer = self.peers.nodes.get_mut(&node).unwrap();
                    if reboot { &mut peer.transient } else { &mut peer.forever }
                }
            };
            match value {
                Some(value) => drop(all.insert(name, value)),
                None => drop(all.remove(&name)),
            }
        }
        self.orders.push(request.clone());
        Ok(())
    }
}

#[test]
fn redis_keeps_its_score_and_the_last_primary() {
    let mut fake = Fake::new();
    let primary = "crm_attribute --type crm_config --name web@redis_REPL_INFO -s redis_replication";
    assert_eq!(fake.call(&format!("{primary} --query -q")).unwrap_err().0, NO_SUCH);
    fake.says(&format!("{primary} -v lb1 -q"), "");
    fake.says(&format!("{primary} --query -q"), "lb1\n");
    assert_eq!(fake.peers.cluster["web@redis_REPL_INFO"], "lb1");

    let score = "crm_master -r web@redis -N lb2 -l reboot";
    assert!(fake.call(&format!("{score} -G --quiet")).is_err());
    fake.says(&format!("{score} -v 101"), "");
    fake.says(&format!("{score} -G --quiet"), "101\n");
    assert_eq!(fake.peers.score("web@redis", "lb2"), Some(101));
    fake.says(&format!("{score} -D"), "");
    assert_eq!(fake.peers.score("web@redis", "lb2"), None);
}

#[test]
fn pgsql_writes_scores_below_zero_and_names_in_lower_case() {
    let mut fake = Fake::new();
    fake.says("crm_attribute -p=web@pg -v -INFINITY", "");
    assert_eq!(fake.peers.score("web@pg", "lb1"), Some(-1_000_000));
    fake.says("crm_attribute -l reboot -N LB2 -n master-web@pg -v 100", "");
    assert_eq!(fake.peers.score("web@pg", "lb2"), Some(100));
    fake.says("crm_attribute -l forever -N lb2 -n web@pg-data-status -v STREAMING|SYNC", "");
    fake.says("crm_attribute -l forever -N lb2 -n web@pg-data-status -G -q", "STREAMING|SYNC\n");
    assert!(fake.call("crm_attribute -l reboot -N lb2 -n web@pg-data-status -G -q").is_err(), "another lifetime");
    fake.says("crm_resource -B -r web@pg -N lb2 -Q", "");
    let ban = Request::Ban { group: "web".into(), node: "lb2".into(), for_ns: None, force: true };
    assert_eq!(fake.orders.last(), Some(&ban));
}

/// `ocf_promotion_score` of resource-agents 4.13 and later.
#[test]
fn a_score_is_set_with_the_instance_as_a_word_of_its_own() {
    let mut fake = Fake::new();
    fake.says("crm_attribute -p web@pg -v 100", "");
    fake.says("crm_attribute -p web@pg -N lb2 -l reboot -v -INFINITY", "");
    assert_eq!(["lb1", "lb2"].map(|node| fake.peers.score("web@pg", node)), [Some(100), Some(-1_000_000)]);
    fake.says("crm_attribute --promotion web@pg -G -q", "100\n");
    fake.says("crm_attribute -p web@pg -D", "");
    assert_eq!(fake.peers.score("web@pg", "lb1"), None);
}

#[test]
fn what_is_so_already_is_not_written_again() {
    let mut fake = Fake::new();
    for _ in 0..3 {
        fake.says("attrd_updater -n web@pg-receiver-status -v normal", "");
    }
    assert_eq!(fake.orders.len(), 1);
    fake.says(
        "attrd_updater -p -N lb1 -n web@pg-receiver-status -Q",
        "name=\"web@pg-receiver-status\" host=\"lb1\" value=\"normal\"\n",
    );
    fake.says("attrd_updater -n web@pg-receiver-status -D", "");
    assert!(fake.call("attrd_updater -n web@pg-receiver-status -Q").is_err());
}

#[test]
fn nodes_and_instances_are_found_as_agents_look_for_them() {
    let mut fake = Fake::new();
    fake.says("crm_node -n", "lb1\n");
    fake.says("crm_node -p", "lb1 lb2 \n");
    fake.says("crm_node -q", "1\n");
    fake.says("crm_node -l", "1 lb1 member\n2 lb2 member\n");
    fake.says("pacemakerd -$", "Pacemaker 2.1.5\n");
    fake.says("crm_resource --resource web@nothing --locate", "resource web@nothing is NOT running\n");
    let found = fake.call("crm_resource --resource web@redis --locate").unwrap();
    assert!(found.starts_with("resource web@redis is running on: lb1 Promoted\n"), "{found}");
    let xml = fake.call("crm_mon -1 --output-as=xml").unwrap();
    let line = |words: &[&str]| xml.lines().any(|line| words.iter().all(|word| line.contains(word)));
    assert!(line(&["<node name=\"lb2\" ", " online=\"true\""]));
    assert!(line(&[
        "<resource id=\"web@redis\" ",
        " role=\"Promoted\" active=\"true\" orphaned=\"false\"",
        " failed=\"false\""
    ]));
    roxmltree::Document::parse(&xml).unwrap();
}

#[test]
fn wrong_calls_are_refused_and_change_nothing() {
    let mut fake = Fake::new();
    for line in [
        "crm_attribute -v 1",
        "crm_attribute -n x -l reboot -N nobody -v 1",
        "crm_attribute --nonsense",
        "attrd_updater -n x",
        "crm_resource -r web@redis --cleanup",
        "cibadmin --replace",
    ] {
        assert!(fake.call(line).is_err(), "{line}");
    }
    assert_eq!(fake.orders, []);
}
