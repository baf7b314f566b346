//! A seeded simulation of rule 14. The real state machine and decisions run against model databases
//! that crash, lose what they had not stored, lag and diverge, while entries are delayed.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    promotion::{Decision, decide},
    watch::ReplicaWatch,
    *,
};
use crate::{
    entry::{Entry, Tenure},
    ids::{MILLISECOND, Nanos, Role, VoterId},
    state::State,
    test_bench::web,
};

const MAX_LAG: Nanos = 10_000 * MILLISECOND;

/// A part of the rule that a run leaves out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Omission {
    Comparison,
    RestartCheck,
    OutdatingAtPromotion,
    EntryBeforeWritingAlone,
    VersionCheck,
}

#[derive(Clone, Default)]
struct Server {
    /// Each write is named by its position and by the epoch of the primary that accepted it.
    writes: Vec<u64>,
    is_down: bool,
    is_cut_off: bool,
    has_restarted: bool,
    is_following: bool,
    presence: Presence,
}

struct World {
    random: u64,
    now: Nanos,
    state: State,
    servers: BTreeMap<VoterId, Server>,
    durability: Durability,
    omission: Option<Omission>,
    primary: Option<(Tenure, ReplicaWatch)>,
    waits: bool,
    delayed: Vec<(Tenure, ReplicaSet)>,
    confirmed: Vec<u64>,
    promotions: usize,
}

impl World {
    fn new(seed: u64, omission: Option<Omission>) -> Self {
        let (mut state, nodes) = (State::default(), 2 + u8::from(seed.is_multiple_of(2)));
        let voters = (1..=3).map(|id| (VoterId(id), if id <= nodes { Role::Node } else { Role::Arbiter })).collect();
        state.apply(1, &Entry::Configure { voters, groups: vec![web()], lease_ns: MILLISECOND }).unwrap();
        state.voters.values_mut().for_each(|voter| voter.incarnation = 1);
        let servers = (1..=nodes).map(|id| (VoterId(id), Server::default())).collect();
        let durability = if seed % 4 < 2 { Durability::Always } else { Durability::AsPrimary };
        Self {
            random: seed,
            now: 0,
            state,
            servers,
            durability,
            omission,
            primary: None,
            waits: false,
            delayed: Vec::new(),
            confirmed: Vec::new(),
            promotions: 0,
        }
    }

    fn below(&mut self, limit: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.random >> 33).unwrap() % limit
    }

    fn omits(&self, part: Omission) -> bool {
        self.omission == Some(part)
    }

    fn serving(&self) -> Option<VoterId> {
        self.primary.as_ref().map(|(by, _)| by.node)
    }

    fn set(&self) -> ReplicaSet {
        self.state
            .replica_set(&web(), "db")
            .cloned()
            .unwrap_or_else(|| ReplicaSet::initial(self.servers.keys().copied()))
    }

    fn commit(&mut self, by: Tenure, mut set: ReplicaSet) -> bool {
        if self.omits(Omission::VersionCheck) {
            set.version = self.set().version;
        }
        let what = ReplicationEntry::Write { by, resource: "db".to_owned(), set: Box::new(set) };
        self.state.apply(self.state.applied + 1, &Entry::Replication { group: web(), what }).is_ok()
    }

    fn observe(&self, node: VoterId) -> Option<Instance> {
        let server = Some(&self.servers[&node]).filter(|server| !server.is_down && !server.is_cut_off)?;
        let ends: BTreeMap<u64, u64> = server.writes.iter().copied().zip(1..).collect();
        let history: BTreeMap<String, u64> = ends.into_iter().map(|(epoch, end)| (epoch.to_string(), end)).collect();
        Some(Instance {
            is_primary: self.serving() == Some(node),
            is_following: server.is_following,
            received: server.writes.len() as u64,
            applied: server.writes.len() as u64,
            tips: history.clone(),
            history,
            mode: Mode::Synchronous,
            waits_for_replica: self.waits,
            has_restarted: server.has_restarted && !self.omits(Omission::RestartCheck),
            durability: self.durability,
            ..Instance::default()
        })
    }

    fn peers(&self, me: VoterId) -> BTreeMap<VoterId, Peer> {
        let others = self.servers.keys().copied().filter(|node| *node != me);
        others
            .map(|node| {
                (node, Peer { instance: self.observe(node), presence: self.servers[&node].presence, ..Peer::default() })
            })
            .collect()
    }

    /// Gives a group without a primary to this node, if the log allows that.
    fn assign(&mut self, node: VoterId) {
        let may_own = self.primary.is_none() && self.state.check_assignable(&web(), node).is_ok();
        let Some(own) = self.observe(node).filter(|_| may_own) else { return };
        let (set, group) = (self.set(), self.state.groups.get_mut(&web()).unwrap());
        (group.owner, group.epoch) = (Some(node), group.epoch + 1);
        let by = Tenure { node, incarnation: 1, epoch: group.epoch };
        match if self.omits(Omission::Comparison) {
            Decision::Promote
        } else {
            decide(node, &own, &set, &self.peers(node))
        } {
            Decision::WaitFor(_) | Decision::AskAbout(_) => {}
            Decision::YieldTo(other) => assert!(self.commit(by, set.yielding(node, Some(other)))),
            Decision::Promote => {
                let mut next = set.promoting(node, Mode::Synchronous);
                next.current.extend(set.current.iter().filter(|_| self.omits(Omission::OutdatingAtPromotion)));
                assert!(self.commit(by, next));
                self.servers.values_mut().for_each(|server| server.is_following = false);
                self.servers.get_mut(&node).unwrap().has_restarted = false;
                (self.primary, self.waits) = (Some((by, ReplicaWatch::new(MAX_LAG))), false);
                self.promotions += 1;
            }
        }
    }

    fn write(&mut self) {
        let Some((by, _)) = &self.primary else { return };
        let writes = &mut self.servers.get_mut(&by.node).unwrap().writes;
        writes.push(by.epoch);
        if !self.waits {
            self.confirmed.clone_from(writes);
        }
    }

    fn replicate(&mut self, node: VoterId) {
        let Some(primary) = self.serving().filter(|primary| *primary != node && self.observe(node).is_some()) else {
            return;
        };
        let (source, count) = (self.servers[&primary].writes.clone(), 1 + self.below(20));
        let server = self.servers.get_mut(&node).unwrap();
        let common = server.writes.iter().zip(&source).take_while(|(own, other)| own == other).count();
        server.writes = source[..source.len().min(common + count)].to_vec();
        server.is_following = true;
        server.has_restarted &= server.writes != source;
        if server.writes.len() > self.confirmed.len() {
            self.confirmed.clone_from(&server.writes);
        }
    }

    fn track(&mut self) {
        let Some(node) = self.serving() else { return };
        let (set, own, peers) = (self.set(), self.observe(node).unwrap(), self.peers(node));
        let (by, watch) = self.primary.as_mut().unwrap();
        let (by, found, mut next) =
            (*by, watch.assess(self.now, &own, &set.current, &peers), set.promoting(node, own.mode));
        next.current.extend(found.current);
        let is_late = self.below(4) == 0;
        if is_late {
            self.delayed.push((by, next));
        } else {
            assert!(self.commit(by, next));
        }
        if !is_late || self.omits(Omission::EntryBeforeWritingAlone) {
            self.waits = found.should_wait;
        }
    }

    fn fail(&mut self, node: VoterId, crashes: bool) {
        let is_volatile = crashes && self.durability != Durability::Always && self.set().primary != Some(node);
        let lost = if is_volatile { self.below(4) } else { 0 };
        self.primary.take_if(|(by, _)| by.node == node);
        let server = self.servers.get_mut(&node).unwrap();
        server.writes.truncate(server.writes.len().saturating_sub(lost));
        (server.is_down, server.is_cut_off, server.is_following) = (crashes, true, false);
        server.has_restarted |= crashes;
    }

    fn repair(&mut self, node: VoterId) {
        let server = self.servers.get_mut(&node).unwrap();
        (server.is_down, server.is_cut_off) = (false, false);
    }

    /// Returns false if a primary has lacked a confirmed write.
    fn run(&mut self) -> bool {
        let nodes: Vec<VoterId> = self.servers.keys().copied().collect();
        for _ in 0..600 {
            let node = nodes[self.below(nodes.len())];
            self.now += 300 * MILLISECOND;
            match self.below(42) {
                0..8 => self.write(),
                8..18 => self.replicate(node),
                18..26 => self.track(),
                26..32 => self.assign(node),
                32..36 => self.repair(node),
                kind @ 36..38 => self.fail(node, kind == 36),
                38..40 => {
                    let choices = [Presence::Expected, Presence::Expected, Presence::Optional, Presence::Leaving];
                    self.servers.get_mut(&node).unwrap().presence = choices[self.below(choices.len())];
                }
                _ => {
                    if let Some((by, set)) = self.delayed.pop() {
                        self.commit(by, set);
                    }
                }
            }
            if self.serving().is_some_and(|node| !self.servers[&node].writes.starts_with(&self.confirmed)) {
                return false;
            }
        }
        nodes.iter().for_each(|node| self.repair(*node));
        nodes.repeat(3).into_iter().for_each(|node| self.assign(node));
        assert!(self.primary.is_some(), "no node is promoted although all have returned");
        true
    }
}

#[test]
fn every_primary_has_every_confirmed_write() {
    let mut promotions = 0;
    for seed in 0..4_000 {
        let mut world = World::new(seed, None);
        assert!(world.run(), "seed {seed}: {:?}", world.set());
        promotions += world.promotions;
    }
    assert!(promotions > 15_000, "{promotions}");
}

#[test]
fn each_part_of_the_rule_is_needed() {
    use Omission::*;
    for omission in [Comparison, RestartCheck, OutdatingAtPromotion, EntryBeforeWritingAlone, VersionCheck] {
        assert!((0..4_000).any(|seed| !World::new(seed, Some(omission)).run()), "{omission:?}");
    }
}

#[test]
fn an_asynchronous_replica_is_outdated_only_by_writes_older_than_the_limit() {
    let (mut watch, listed) = (ReplicaWatch::new(MAX_LAG), BTreeSet::from([VoterId(2)]));
    let at = |received| Instance {
        received,
        applied: received,
        is_following: true,
        mode: Mode::Asynchronous,
        ..Instance::default()
    };
    let mut is_current = |seconds: u64, primary, replica: Option<u64>| {
        let peers = [(VoterId(2), Peer { instance: replica.map(at), ..Peer::default() })].into();
        watch.assess(seconds * 1_000 * MILLISECOND, &at(primary), &listed, &peers).current == listed
    };
    assert!(is_current(0, 5, Some(5)) && is_current(100, 5, None));
    assert!(is_current(101, 6, None) && is_current(110, 7, None) && !is_current(111, 7, None));
}

#[test]
fn commits_wait_only_for_a_replica_whose_absence_is_unexpected() {
    let server =
        Instance { is_following: true, mode: Mode::Synchronous, waits_for_replica: true, ..Instance::default() };
    let waits = |presence, instance: Option<&Instance>| {
        let peers = [(VoterId(2), Peer { presence, instance: instance.cloned(), ..Peer::default() })].into();
        let found = ReplicaWatch::new(MAX_LAG).assess(0, &server, &[VoterId(2)].into(), &peers);
        assert_eq!(found.should_wait, !found.current.is_empty());
        found.should_wait
    };
    assert!(waits(Presence::Expected, None) && waits(Presence::Optional, Some(&server)));
    assert!(!waits(Presence::Optional, None) && !waits(Presence::Leaving, Some(&server)));
    assert!(!waits(Presence::Expected, Some(&Instance { is_not_acknowledging: true, ..server.clone() })));
}

#[test]
fn a_tie_goes_to_the_server_with_data_or_to_the_last_primary() {
    let [me, other] = [VoterId(1), VoterId(2)];
    let decision = |primary, own: &Instance, theirs: &Instance| {
        let set = ReplicaSet { primary, ..ReplicaSet::initial([me, other]) };
        decide(me, own, &set, &[(other, Peer { instance: Some(theirs.clone()), ..Peer::default() })].into())
    };
    let filled = Instance { has_user_data: true, ..Instance::default() };
    assert_eq!(decision(None, &Instance::default(), &filled), Decision::YieldTo(other));
    assert_eq!(decision(None, &filled, &filled), Decision::Promote);

    let restarted =
        |id: &str| Instance { has_restarted: true, tips: [(id.to_owned(), 0)].into(), ..Instance::default() };
    assert_eq!(decision(Some(other), &restarted("a"), &restarted("b")), Decision::YieldTo(other));
    assert_eq!(decision(Some(me), &restarted("a"), &restarted("b")), Decision::Promote);
}

#[test]
fn an_operator_chooses_between_unrelated_data_before_the_first_promotion() {
    let [me, other] = [VoterId(1), VoterId(2)];
    let decision = |set: &ReplicaSet, own: &Instance, theirs: &Instance| {
        decide(me, own, set, &[(other, Peer { instance: Some(theirs.clone()), ..Peer::default() })].into())
    };
    let at = |branch: &str, position| {
        let history = BTreeMap::from([(branch.to_owned(), position)]);
        Instance { has_contents: true, received: position, tips: history.clone(), history, ..Instance::default() }
    };
    let (first, unlogged) = (ReplicaSet::initial([me, other]), Instance { has_contents: true, ..Instance::default() });
    for (own, theirs) in [(&unlogged, &unlogged), (&at("a", 9), &unlogged), (&at("a", 9), &at("b", 5))] {
        assert_eq!(decision(&first, own, theirs), Decision::AskAbout(other));
        assert_eq!(decision(&first, theirs, own), Decision::AskAbout(other));
        assert_eq!(decision(&ReplicaSet { approved: Some(me), ..first.clone() }, own, theirs), Decision::Promote);
    }
    assert_eq!(decision(&first, &at("a", 9), &at("a", 5)), Decision::Promote);
    assert_eq!(decision(&first, &at("a", 5), &at("a", 9)), Decision::YieldTo(other));
    assert_eq!(decision(&first, &unlogged, &Instance::default()), Decision::Promote);
}

#[test]
fn only_a_synchronous_failover_without_an_approval_is_lossless() {
    let set = ReplicaSet { primary: Some(VoterId(2)), mode: Mode::Synchronous, ..ReplicaSet::default() };
    assert!(set.is_lossless_failover(VoterId(1)) && !set.is_lossless_failover(VoterId(2)));
    assert!(!ReplicaSet { approved: Some(VoterId(1)), ..set.clone() }.is_lossless_failover(VoterId(1)));
    assert!(!ReplicaSet { mode: Mode::Asynchronous, ..set }.is_lossless_failover(VoterId(1)));
}
