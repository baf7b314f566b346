//! Runs the exact command lines that OCF agents use against a fake two-node cluster.

use std::collections::BTreeMap;

use super::*;
use baton_resources::ocf::peers::Peer;
use baton_types::ids::VoterId;

/// Stores attributes as the cluster would, and records each request.
struct FakeCluster {
    peers: Peers,
    requests: Vec<Request>,
}

impl FakeCluster {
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
        Self { peers, requests: Vec::new() }
    }

    fn call(&mut self, line: &str) -> ToolResult {
        let mut arguments = line.split_whitespace().map(str::to_owned);
        let tool = arguments.next().unwrap();
        run(&tool, &arguments.collect::<Vec<_>>(), self)
    }

    fn assert_output(&mut self, line: &str, expected: &str) {
        assert_eq!(self.call(line).as_deref(), Ok(expected), "{line}");
    }
}

impl ClusterAccess for FakeCluster {
    fn peers(&mut self) -> Result<Peers, (u8, String)> {
        Ok(self.peers.clone())
    }

    fn execute(&mut self, request: &Request) -> Result<(), (u8, String)> {
        if let Request::SetAttribute { node, name, value, reboot } = request.clone() {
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
        self.requests.push(request.clone());
        Ok(())
    }
}

#[test]
fn redis_agent_stores_its_score_and_the_last_primary() {
    let mut fake = FakeCluster::new();
    let primary = "crm_attribute --type crm_config --name web@redis_REPL_INFO -s redis_replication";
    assert_eq!(fake.call(&format!("{primary} --query -q")).unwrap_err().0, EXIT_NO_SUCH);
    fake.assert_output(&format!("{primary} -v lb1 -q"), "");
    fake.assert_output(&format!("{primary} --query -q"), "lb1\n");
    assert_eq!(fake.peers.cluster["web@redis_REPL_INFO"], "lb1");

    let score = "crm_master -r web@redis -N lb2 -l reboot";
    assert!(fake.call(&format!("{score} -G --quiet")).is_err());
    fake.assert_output(&format!("{score} -v 101"), "");
    fake.assert_output(&format!("{score} -G --quiet"), "101\n");
    assert_eq!(fake.peers.score("web@redis", "lb2"), Some(101));
    fake.assert_output(&format!("{score} -D"), "");
    assert_eq!(fake.peers.score("web@redis", "lb2"), None);
}

#[test]
fn pgsql_agent_can_use_negative_scores_and_any_case_in_node_names() {
    let mut fake = FakeCluster::new();
    fake.assert_output("crm_attribute -p=web@pg -v -INFINITY", "");
    assert_eq!(fake.peers.score("web@pg", "lb1"), Some(-1_000_000));
    fake.assert_output("crm_attribute -l reboot -N LB2 -n master-web@pg -v 100", "");
    assert_eq!(fake.peers.score("web@pg", "lb2"), Some(100));
    fake.assert_output("crm_attribute -l forever -N lb2 -n web@pg-data-status -v STREAMING|SYNC", "");
    fake.assert_output("crm_attribute -l forever -N lb2 -n web@pg-data-status -G -q", "STREAMING|SYNC\n");
    assert!(
        fake.call("crm_attribute -l reboot -N lb2 -n web@pg-data-status -G -q").is_err(),
        "lifetimes must be separate"
    );
    fake.assert_output("crm_resource -B -r web@pg -N lb2 -Q", "");
    let ban = Request::Ban { group: "web".into(), node: "lb2".into(), for_ns: None, force: true };
    assert_eq!(fake.requests.last(), Some(&ban));
}

/// Covers the calls of `ocf_promotion_score` in resource-agents 4.13 and later.
#[test]
fn promotion_option_accepts_the_instance_as_a_separate_argument() {
    let mut fake = FakeCluster::new();
    fake.assert_output("crm_attribute -p web@pg -v 100", "");
    fake.assert_output("crm_attribute -p web@pg -N lb2 -l reboot -v -INFINITY", "");
    assert_eq!(["lb1", "lb2"].map(|node| fake.peers.score("web@pg", node)), [Some(100), Some(-1_000_000)]);
    fake.assert_output("crm_attribute --promotion web@pg -G -q", "100\n");
    fake.assert_output("crm_attribute -p web@pg -D", "");
    assert_eq!(fake.peers.score("web@pg", "lb1"), None);
}

#[test]
fn unchanged_attribute_is_not_written_again() {
    let mut fake = FakeCluster::new();
    for _ in 0..3 {
        fake.assert_output("attrd_updater -n web@pg-receiver-status -v normal", "");
    }
    assert_eq!(fake.requests.len(), 1);
    fake.assert_output(
        "attrd_updater -p -N lb1 -n web@pg-receiver-status -Q",
        "name=\"web@pg-receiver-status\" host=\"lb1\" value=\"normal\"\n",
    );
    fake.assert_output("attrd_updater -n web@pg-receiver-status -D", "");
    assert!(fake.call("attrd_updater -n web@pg-receiver-status -Q").is_err());
}

#[test]
fn node_and_instance_queries_match_the_pacemaker_output() {
    let mut fake = FakeCluster::new();
    fake.assert_output("crm_node -n", "lb1\n");
    fake.assert_output("crm_node -p", "lb1 lb2 \n");
    fake.assert_output("crm_node -q", "1\n");
    fake.assert_output("crm_node -l", "1 lb1 member\n2 lb2 member\n");
    fake.assert_output("pacemakerd -$", "Pacemaker 2.1.5\n");
    fake.assert_output("crm_resource --resource web@nothing --locate", "resource web@nothing is NOT running\n");
    let found = fake.call("crm_resource --resource web@redis --locate").unwrap();
    assert!(found.starts_with("resource web@redis is running on: lb1 Promoted\n"), "{found}");
    let xml = fake.call("crm_mon -1 --output-as=xml").unwrap();
    let line = |arguments: &[&str]| xml.lines().any(|line| arguments.iter().all(|word| line.contains(word)));
    assert!(line(&["<node name=\"lb2\" ", " online=\"true\""]));
    assert!(line(&[
        "<resource id=\"web@redis\" ",
        " role=\"Promoted\" active=\"true\" orphaned=\"false\"",
        " failed=\"false\""
    ]));
    roxmltree::Document::parse(&xml).unwrap();
}

#[test]
fn invalid_calls_fail_and_send_no_request() {
    let mut fake = FakeCluster::new();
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
    assert_eq!(fake.requests, []);
}
