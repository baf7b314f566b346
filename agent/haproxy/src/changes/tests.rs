//! Simulates nodes whose HAProxy has one part with a few keys.

use std::collections::BTreeMap;

use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

use super::*;

const KEYS: [&str; 3] = ["x", "y", "z"];

struct Files {
    value: &'static str,
    is_assumed: bool,
}

impl Baseline for Files {
    fn loaded(&self, _key: &str) -> Option<Value> {
        Some(Some(self.value.into()))
    }

    fn is_assumed(&self, _key: &str) -> bool {
        self.is_assumed
    }
}

struct Node {
    ledger: Ledger,
    files: Files,
    edits: BTreeMap<Key, Value>,
    is_cut_off: bool,
}

struct Cluster {
    part: Part,
    nodes: Vec<Node>,
    /// The source of epochs and sessions.
    counter: u64,
}

impl Cluster {
    /// Each node has loaded one value for all keys, and the first one is the owner.
    fn new(files: &[&'static str]) -> Self {
        let node = |(id, value): (NodeId, &&'static str)| Node {
            ledger: Ledger::default().resume(id, id.into()),
            files: Files { value, is_assumed: false },
            edits: BTreeMap::new(),
            is_cut_off: false,
        };
        let mut cluster = Self { part: Part::Map("m".into()), nodes: (0..).zip(files).map(node).collect(), counter: 9 };
        cluster.give_to(0).settle();
        cluster
    }

    fn give_to(&mut self, owner: usize) -> &mut Self {
        self.counter += 1;
        for (id, node) in self.nodes.iter_mut().enumerate() {
            node.ledger.serve(&(id == owner).then(|| ("web".to_owned(), self.counter)).into_iter().collect());
        }
        self
    }

    fn set(&mut self, node: usize, key: &str, value: &str) -> &mut Self {
        self.nodes[node].edits.insert(key.into(), Some(value.into()));
        self.scan(node)
    }

    fn reload(&mut self, node: usize, succession: Succession) -> &mut Self {
        self.nodes[node].edits.clear();
        self.nodes[node].ledger.replace_worker(1, succession);
        self.scan(node)
    }

    fn restart_agent(&mut self, node: usize) -> &mut Self {
        self.counter += 1;
        let stored = serde_json::to_vec(&self.nodes[node].ledger).unwrap();
        self.nodes[node].ledger =
            serde_json::from_slice::<Ledger>(&stored).unwrap().resume(node as NodeId, self.counter);
        self
    }

    fn reboot(&mut self, node: usize) -> &mut Self {
        self.nodes[node].edits.clear();
        self.nodes[node].ledger = Ledger::default();
        self.restart_agent(node)
    }

    fn scan(&mut self, node: usize) -> &mut Self {
        let Node { ledger, files, edits, .. } = &mut self.nodes[node];
        for _ in 0..3 {
            let setting = |value: &Value| Setting { value: value.clone(), loaded: Some(files.value.into()) };
            let settings = edits.iter().map(|(key, value)| (key.clone(), setting(value)));
            let scan = Scan { changes: settings.filter(|(_, it)| it.is_changed()).collect(), ..Scan::default() };
            edits.extend(ledger.reconcile(&self.part, &scan, files, ledger.is_serving()));
        }
        self
    }

    /// Returns whether a page was accepted.
    fn send(&mut self, from: usize, to: usize, is_reply_lost: bool) -> bool {
        if from == to || self.nodes[from].is_cut_off || self.nodes[to].is_cut_off {
            return false;
        }
        let Some((page, receipt)) = self.nodes[from].ledger.next_page(to as NodeId) else { return false };
        let page = Page::decode(&serde_json::to_vec(&page).unwrap()).unwrap();
        let is_accepted = self.nodes[to].ledger.merge(from as NodeId, page);
        if is_accepted && !is_reply_lost {
            self.nodes[from].ledger.confirm(to as NodeId, receipt);
        }
        is_accepted
    }

    fn settle(&mut self) -> &mut Self {
        for _ in 0..100 {
            let mut is_quiet = true;
            for from in 0..self.nodes.len() {
                self.scan(from);
                for to in 0..self.nodes.len() {
                    is_quiet &= !self.send(from, to, false);
                }
            }
            if is_quiet {
                return self;
            }
        }
        panic!("the nodes keep sending");
    }

    fn values(&mut self, key: &str) -> Vec<&str> {
        self.settle();
        self.nodes
            .iter()
            .map(|node| node.edits.get(key).map_or(node.files.value, |it| it.as_deref().unwrap()))
            .collect()
    }

    fn complaints(&mut self) -> String {
        self.settle().nodes.iter().flat_map(|node| node.ledger.unmet("it", |_| true)).collect()
    }
}

#[test]
fn only_changes_travel_and_each_node_returns_to_its_own_file() {
    let mut cluster = Cluster::new(&["old", "new"]);
    assert_eq!(cluster.set(0, "x", "set").values("x"), ["set", "set"]);
    assert_eq!(cluster.give_to(1).values("y"), ["old", "new"]);
    assert_eq!(cluster.set(1, "x", "new").values("x"), ["old", "new"]);
}

#[test]
fn a_change_on_the_standby_is_kept_and_travels_once_it_serves() {
    let mut cluster = Cluster::new(&["file"; 2]);
    assert_eq!(cluster.set(1, "x", "own").values("x"), ["file", "own"]);
    assert_eq!(cluster.complaints(), "");
    assert_eq!(cluster.set(0, "x", "other").restart_agent(1).values("x"), ["other", "own"]);
    assert!(cluster.complaints().contains("keeps its own change"));
    assert_eq!(cluster.give_to(1).values("x"), ["own", "own"]);
    assert_eq!(cluster.complaints(), "");
}

#[test]
fn a_copy_that_is_taken_back_on_the_standby_is_not_made_again() {
    let mut cluster = Cluster::new(&["file"; 2]);
    assert_eq!(cluster.set(0, "x", "set").settle().set(1, "x", "file").values("x"), ["set", "file"]);
    assert_eq!(cluster.give_to(1).values("x"), ["file", "file"]);
}

#[test]
fn a_change_that_was_made_on_both_nodes_can_be_taken_back_on_the_owner() {
    let mut cluster = Cluster::new(&["file"; 2]);
    cluster.set(1, "x", "set").settle().set(0, "x", "set").settle();
    assert_eq!(cluster.set(0, "x", "file").values("x"), ["file", "file"]);
}

#[test]
fn a_node_that_returns_brings_back_nothing() {
    let ways: [fn(&mut Cluster) -> &mut Cluster; 3] =
        [|it| it.set(1, "x", "file"), |it| it.reload(1, Succession::OnOwner), |it| it.reboot(1).give_to(1)];
    for take_back in ways {
        let mut cluster = Cluster::new(&["file"; 2]);
        cluster.set(0, "x", "set").settle().nodes[0].is_cut_off = true;
        take_back(cluster.set(0, "x", "unsent").give_to(1));
        for _ in 0..3 {
            cluster.nodes[1].ledger.compact(&[0].into());
        }
        cluster.restart_agent(0).nodes[0].is_cut_off = false;
        assert_eq!(cluster.values("x"), ["file", "file"]);
        assert_eq!(cluster.give_to(0).values("x"), ["file", "file"]);
    }
}

#[test]
fn only_an_operators_reload_of_the_owner_takes_changes_back() {
    let mut cluster = Cluster::new(&["file"; 2]);
    cluster.set(0, "x", "set").set(1, "y", "own").settle();
    assert_eq!(cluster.reload(0, Succession::Unasked).values("x"), ["set", "set"]);
    assert_eq!(cluster.reload(1, Succession::Unasked).values("y"), ["file", "own"]);
    assert_eq!(cluster.reload(1, Succession::OnStandby).values("x"), ["set", "set"]);
    assert_eq!(cluster.values("y"), ["file", "file"]);
    assert_eq!(cluster.reload(0, Succession::OnOwner).values("x"), ["file", "file"]);
}

#[test]
fn a_change_that_the_owner_has_made_permanent_stays_until_the_standby_reloads() {
    let mut cluster = Cluster::new(&["file"; 2]);
    cluster.set(0, "x", "set").settle().nodes[0].files.value = "set";
    assert_eq!(cluster.reload(0, Succession::OnOwner).values("x"), ["set", "set"]);
    assert_eq!(cluster.reload(1, Succession::OnStandby).values("x"), ["set", "file"]);
}

#[test]
fn two_owners_exchange_changes_and_a_reload_takes_back_only_its_own() {
    let mut cluster = Cluster::new(&["file"; 2]);
    cluster.nodes[1].ledger.serve(&[("www".to_owned(), 1)].into());
    assert_eq!(cluster.set(0, "x", "first").set(1, "y", "second").values("x"), ["first", "first"]);
    assert_eq!(cluster.reload(0, Succession::OnOwner).values("x"), ["file", "file"]);
    assert_eq!(cluster.values("y"), ["second", "second"]);
}

#[test]
fn a_value_of_unknown_origin_is_replaced_only_if_the_owner_had_it_too() {
    let mut cluster = Cluster::new(&["file", "file", "other"]);
    cluster.nodes.iter_mut().for_each(|node| node.files.is_assumed = true);
    assert_eq!(cluster.set(0, "x", "set").values("x"), ["set", "set", "other"]);
    assert!(cluster.complaints().contains("cannot know"));
}

#[test]
fn many_changes_are_sent_in_pages_and_forgotten_once_taken_back() {
    let mut cluster = Cluster::new(&["file"; 2]);
    cluster.nodes[0].edits = (0..2_000).map(|n| (n.to_string().into(), Some("set".into()))).collect();
    assert!(cluster.scan(0).nodes[0].ledger.next_page(1).unwrap().0.records.len() < 1_000);
    assert_eq!(cluster.settle().nodes[1].edits.len(), 2_000);
    cluster.reload(0, Succession::OnOwner).settle();
    for (node, peer) in [(0, 1), (0, 1), (1, 0), (1, 0)] {
        cluster.settle().nodes[node].ledger.compact(&[peer].into());
    }
    assert!(cluster.settle().nodes.iter().all(|node| !node.ledger.has_records()));
}

#[test]
fn certificates_are_reported_exactly_while_they_differ() {
    for seed in 0..200 {
        let mut random = SmallRng::seed_from_u64(seed);
        let mut cluster = Cluster { part: Part::Certificates, ..Cluster::new(&["file"; 2]) };
        for _ in 0..20 {
            let node = random.random_range(0..2);
            let is_owner = cluster.nodes[node].ledger.is_serving();
            match random.random_range(0..6) {
                0 => cluster.give_to(node),
                1 if is_owner => cluster.reload(node, Succession::OnOwner),
                1 => cluster.reload(node, Succession::OnStandby),
                2 if !is_owner => cluster.reboot(node),
                _ => cluster.set(node, "x", ["file", "a", "b"][random.random_range(0..3)]),
            };
            let values = cluster.values("x");
            assert_eq!(values[0] == values[1], cluster.complaints().is_empty(), "seed {seed}");
        }
    }
}

/// The reference is a single HAProxy that gets all of the operator's commands.
#[test]
fn three_nodes_with_different_files_behave_like_one_haproxy() {
    const FILES: [&str; 3] = ["first", "second", "third"];
    for seed in 0..500 {
        let mut random = SmallRng::seed_from_u64(seed);
        let mut cluster = Cluster::new(&FILES);
        let mut expected = BTreeMap::new();
        let mut owner = 0;
        for step in 0..80 {
            let node = random.random_range(0..3);
            let key = KEYS[random.random_range(0..3)];
            match random.random_range(0..14) {
                0 | 1 => {
                    expected.insert(key, step.to_string());
                    cluster.set(owner, key, &expected[key]);
                }
                2 => {
                    expected.remove(key);
                    cluster.set(owner, key, FILES[owner]);
                }
                3 if node == owner => {
                    expected.clear();
                    cluster.reload(node, Succession::OnOwner);
                }
                3 => _ = cluster.reload(node, Succession::OnStandby),
                4 => _ = cluster.reload(node, Succession::Unasked),
                5 => _ = cluster.restart_agent(node).give_to(owner),
                6 if node != owner => _ = cluster.reboot(node),
                7 if node != owner => cluster.nodes[node].is_cut_off ^= true,
                8 if !cluster.nodes[node].is_cut_off => {
                    owner = node;
                    cluster.settle().give_to(node);
                }
                9 => _ = cluster.scan(node),
                _ => _ = cluster.send(node, random.random_range(0..3), random.random_bool(0.3)),
            }
            let served = cluster.scan(owner).nodes[owner].edits.get(key).cloned().flatten();
            let wanted = expected.get(key).map_or(FILES[owner], String::as_str);
            assert_eq!(served.as_deref().unwrap_or(FILES[owner]), wanted, "seed {seed}, step {step}");
        }
        cluster.nodes.iter_mut().for_each(|node| node.is_cut_off = false);
        for key in KEYS {
            assert_eq!(cluster.values(key), expected.get(key).map_or(FILES, |it| [it.as_str(); 3]), "seed {seed}");
        }
    }
}
