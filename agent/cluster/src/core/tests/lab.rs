//! A small simulated cluster for the scenarios: hosts with floors and leases, links that can be
//! cut, and one shared log.
//!
//! This is simpler than Raft. An entry is committed as soon as its proposer reaches a leader that
//! reaches a majority. All clocks agree.

use std::collections::{BTreeMap, BTreeSet};

use rand::{SeedableRng, rngs::SmallRng};

use crate::{
    command::{ClusterEvent, Command, Electorate},
    core::{Core, GroupSettings, Mutations, Settings},
    entry::Entry,
    ids::{Epoch, GroupId, Index, MILLISECOND, Nanos, Role, VoterId},
    message::Message,
    placement::NodeCapacity,
    state::State,
    timing::{Timing, majority},
    view::PeerView,
};

mod work;

/// The time step of the simulation.
pub(super) const TICK: Nanos = MILLISECOND / 2;

pub(super) struct Host {
    pub(super) core: Core,
    /// Whether the agent is running.
    pub(super) up: bool,
    /// Whether the machine is running, so that its kernel acknowledges heartbeats and enforces the
    /// gate.
    pub(super) powered: bool,
    /// Whether the agent sends heartbeats while its core does nothing.
    pub(super) hung: bool,
    pub(super) interfaces_up: bool,
    pub(super) partly_affected: BTreeMap<GroupId, crate::view::InterfaceLoss>,
    pub(super) failing: BTreeSet<GroupId>,
    /// All commands of the core, except for sent reports.
    pub(super) commands: Vec<(Nanos, Command)>,
    peers: BTreeMap<VoterId, PeerView>,
    acks: BTreeMap<VoterId, Nanos>,
    pub(super) lease_end: Nanos,
    pub(super) gates: BTreeMap<GroupId, Epoch>,
    gate_index: Index,
    pub(super) electorate: Electorate,
    incarnation: u64,
    started_at: Nanos,
    progress_at: Nanos,
    /// The number of log entries that this host has applied.
    applied: usize,
    known: (Option<VoterId>, u64),
    inbox: Vec<(Nanos, VoterId, Message)>,
    reports: Vec<(Nanos, GroupId, Epoch, ExecutorReport)>,
}

#[derive(Clone, Copy)]
enum ExecutorReport {
    Started,
    Failed,
    Stopped,
    Received,
    Drained,
}

pub(super) struct Lab {
    pub(super) now: Nanos,
    pub(super) hosts: BTreeMap<VoterId, Host>,
    pub(super) log: Vec<(u64, Option<Entry>)>,
    /// Entries that are appended late or never. Their proposers do not know the outcome.
    delayed_entries: Vec<(Nanos, Entry)>,
    pub(super) term: u64,
    leader: Option<VoterId>,
    cut: BTreeSet<(VoterId, VoterId)>,
    settings: Settings,
    pub(super) overlaps: Vec<String>,
    /// Whether messages are randomly delayed, duplicated and lost, and the executor and the log
    /// lag.
    pub(super) chaos: bool,
    pub(super) rng: SmallRng,
}

pub(super) fn v(id: u8) -> VoterId {
    VoterId(id)
}

pub(super) fn g() -> GroupId {
    GroupId::new("web")
}

impl Lab {
    /// Creates two nodes (1 and 2) and an arbiter (3), with one group.
    pub(super) fn new() -> Self {
        Self::with(&[Role::Node, Role::Node, Role::Arbiter], vec![GroupSettings::anywhere("web")], 0)
    }

    pub(super) fn with(roles: &[Role], groups: Vec<GroupSettings>, seed: u64) -> Self {
        let voters: Vec<_> = (1..).map(VoterId).zip(roles.iter().copied()).collect();
        let timing = Timing::QUICK;
        let mutations = Mutations::default();
        let (me, role, incarnation, adopted) = (v(1), Role::Node, 1, BTreeMap::new());
        let capacities = BTreeMap::new();
        let settings = Settings {
            keys: Vec::new(),
            me,
            role,
            voters,
            groups,
            capacities,
            timing,
            incarnation,
            adopted,
            pair: None,
            pairs_with: 0,
            mutations,
        };
        let mut lab = Self {
            now: 1_000_000_000,
            hosts: BTreeMap::new(),
            log: Vec::new(),
            delayed_entries: Vec::new(),
            term: 0,
            leader: None,
            cut: BTreeSet::new(),
            settings,
            overlaps: Vec::new(),
            chaos: false,
            rng: SmallRng::seed_from_u64(seed),
        };
        for (id, _) in lab.settings.voters.clone() {
            lab.boot(id);
        }
        lab
    }

    /// Restarts all cores with these node capacities.
    pub(super) fn set_capacities(&mut self, capacities: BTreeMap<VoterId, NodeCapacity>) {
        self.settings.capacities = capacities;
        self.mutate(Mutations::default());
    }

    /// Sets the timing for cores that start from now on.
    pub(super) fn configure(&mut self, timing: Timing) {
        self.settings.timing = timing;
    }

    pub(super) fn mutate(&mut self, mutations: Mutations) {
        self.settings.mutations = mutations;
        for id in self.ids() {
            self.hosts.remove(&id);
            self.boot(id);
        }
    }

    pub(super) fn ids(&self) -> Vec<VoterId> {
        self.settings.voters.iter().map(|(v, _)| *v).collect()
    }

    /// Restarts the agent of `id`, and powers on its machine if necessary.
    pub(super) fn boot(&mut self, id: VoterId) {
        let old = self.hosts.remove(&id);
        let incarnation = old.as_ref().map_or(1, |h| h.incarnation + 1);
        let role = self.settings.voters.iter().find(|(v, _)| *v == id).unwrap().1;
        let settings = Settings { me: id, role, incarnation, ..self.settings.clone() };
        let peer = |old: Option<PeerView>| PeerView { floor: u64::MAX, ..old.unwrap_or_default() };
        let others = self.ids().into_iter().filter(|v| *v != id);
        let peers =
            others.map(|v| (v, peer(old.as_ref().map(|h| PeerView { last_acknowledged: 0, ..h.peers[&v] })))).collect();
        let host = Host {
            core: Core::new(settings, self.now),
            up: true,
            powered: true,
            hung: false,
            interfaces_up: true,
            partly_affected: BTreeMap::new(),
            failing: BTreeSet::new(),
            commands: Vec::new(),
            peers,
            acks: BTreeMap::new(),
            lease_end: 0,
            gates: BTreeMap::new(),
            gate_index: 0,
            electorate: Electorate::default(),
            incarnation,
            started_at: self.now,
            progress_at: self.now,
            applied: 0,
            known: (None, old.as_ref().map_or(0, |h| h.known.1)),
            inbox: Vec::new(),
            reports: Vec::new(),
        };
        self.hosts.insert(id, host);
        if self.leader == Some(id) {
            self.leader = None;
        }
    }

    /// Kills the agent. The kernel keeps running.
    pub(super) fn kill(&mut self, id: VoterId) {
        self.host(id).up = false;
    }

    pub(super) fn power_off(&mut self, id: VoterId) {
        let host = self.host(id);
        host.up = false;
        host.powered = false;
        host.gates.clear();
    }

    pub(super) fn host(&mut self, id: VoterId) -> &mut Host {
        self.hosts.get_mut(&id).unwrap()
    }

    pub(super) fn core(&self, id: u8) -> &Core {
        &self.hosts[&v(id)].core
    }

    /// Cuts or restores a link in one direction.
    pub(super) fn cut(&mut self, from: u8, to: u8, cut: bool) {
        if cut {
            self.cut.insert((v(from), v(to)));
        } else {
            self.cut.remove(&(v(from), v(to)));
        }
    }

    /// Cuts or restores all links to and from `id`.
    pub(super) fn isolate(&mut self, id: u8, cut: bool) {
        for other in self.ids().into_iter().filter(|o| *o != v(id)) {
            self.cut(id, other.0, cut);
            self.cut(other.0, id, cut);
        }
    }

    fn linked(&self, a: VoterId, b: VoterId) -> bool {
        a == b || (!self.cut.contains(&(a, b)) && !self.cut.contains(&(b, a)))
    }

    fn is_alive(&self, id: VoterId) -> bool {
        self.hosts[&id].up && !self.hosts[&id].hung
    }

    fn reaches_majority(&self, id: VoterId) -> bool {
        let reached = self.ids().into_iter().filter(|v| self.is_alive(*v) && self.linked(id, *v)).count();
        self.is_alive(id) && reached >= majority(self.settings.voters.len())
    }

    pub(super) fn leader(&self) -> Option<VoterId> {
        self.leader.filter(|l| self.reaches_majority(*l))
    }

    pub(super) fn state(&self) -> State {
        let newest = self.hosts.values().filter(|h| h.up).max_by_key(|h| h.core.state().applied);
        newest.map(|h| h.core.state().clone()).unwrap_or_default()
    }

    /// Returns the node that has an open gate and a valid lease for the group.
    pub(super) fn server(&self) -> Option<VoterId> {
        self.servers(&g()).first().copied()
    }

    fn servers(&self, group: &GroupId) -> Vec<VoterId> {
        let serves = |h: &Host| h.powered && h.gates.contains_key(group) && h.lease_end > self.now;
        self.hosts.iter().filter(|(_, h)| serves(h)).map(|(id, _)| *id).collect()
    }

    fn record_overlaps(&mut self) {
        for group in self.settings.groups.clone() {
            let servers = self.servers(&group.id);
            if servers.len() > 1 {
                self.overlaps.push(format!("{} ms: {servers:?} both serve {}", self.now / MILLISECOND, group.id));
            }
        }
    }

    pub(super) fn run_ms(&mut self, ms: u64) {
        let end = self.now + ms * MILLISECOND;
        while self.now < end {
            self.tick();
        }
    }

    /// Runs until the condition holds, and panics after `limit_ms` of simulated time.
    pub(super) fn until(&mut self, limit_ms: u64, what: &str, condition: impl Fn(&Lab) -> bool) {
        let end = self.now + limit_ms * MILLISECOND;
        while !condition(self) {
            assert!(self.now < end, "within {limit_ms} ms: {what}; state {:#?}", self.state());
            self.tick();
        }
    }

    pub(super) fn tick(&mut self) {
        self.now += TICK;
        work::append_delayed_entries(self);
        if self.now.is_multiple_of(self.settings.timing.interval_ns) {
            for id in self.ids() {
                self.send_heartbeat(id);
            }
        }
        for _ in 0..60 {
            let mut quiet = true;
            for id in self.ids() {
                quiet &= !work::run_host(self, id);
            }
            if quiet {
                return;
            }
        }
        let done = self.hosts.iter().map(|(id, h)| (id, h.commands.iter().rev().take(12).collect::<Vec<_>>()));
        assert!(self.chaos, "the cores never settle: {:?}", done.collect::<Vec<_>>());
    }

    fn send_heartbeat(&mut self, id: VoterId) {
        let now = self.now;
        let log_index = self.hosts[&id].applied as u64;
        let host = self.host(id);
        if !host.up {
            return;
        }
        if !host.hung {
            host.progress_at = now;
        }
        let (holds_lease, gate_index, incarnation, known) =
            (host.lease_end > now, host.gate_index, host.incarnation, host.known);
        let token_at = host.progress_at;
        for to in self.ids().into_iter().filter(|o| *o != id) {
            if self.cut.contains(&(id, to)) || !self.hosts[&to].powered {
                continue;
            }
            let peer = self.host(to).peers.get_mut(&id).unwrap();
            let floor = peer.floor;
            *peer = PeerView {
                last_seen: now,
                incarnation,
                holds_lease,
                gate_index,
                log_index,
                progress_changed_at: token_at,
                leader: known.0,
                term: known.1,
                ..*peer
            };
            if gate_index >= floor {
                peer.last_acknowledged = now;
                if !self.cut.contains(&(to, id)) {
                    self.host(id).acks.insert(to, now);
                }
            }
        }
        let host = self.host(id);
        let Electorate { voters, lease_ns, .. } = host.electorate;
        let votes = host.acks.iter().filter(|(voter, _)| voters & voter.bit() != 0);
        let mut stamps: Vec<Nanos> = votes.map(|(_, stamp)| *stamp).chain([now]).collect();
        stamps.sort_unstable_by(|a, b| b.cmp(a));
        if let Some(stamp) = host.electorate.others_needed().and_then(|others| stamps.get(others)) {
            host.lease_end = host.lease_end.max(stamp + lease_ns);
        }
        self.record_overlaps();
    }

    /// Returns the time of the last command of `id` that matches `wanted`.
    pub(super) fn last(&self, id: u8, wanted: impl Fn(&Command) -> bool) -> Option<Nanos> {
        self.hosts[&v(id)].commands.iter().rev().find(|(_, c)| wanted(c)).map(|(at, _)| *at)
    }

    /// Whether `id` has recorded the event.
    pub(super) fn recorded(&self, id: u8, event: &ClusterEvent) -> bool {
        self.last(id, |c| *c == Command::Record(event.clone())).is_some()
    }

    pub(super) fn assert_safe(&self) {
        assert!(self.overlaps.is_empty(), "{:?}", self.overlaps);
    }

    /// Ends all faults and delays.
    pub(super) fn heal(&mut self) {
        self.chaos = false;
        self.cut.clear();
        for id in self.ids() {
            if !self.hosts[&id].up {
                self.boot(id);
            }
            let host = self.host(id);
            host.hung = false;
            host.interfaces_up = true;
        }
    }

    /// Takes every node out of standby mode by appending to the log directly.
    pub(super) fn all_online(&mut self) {
        let nodes = self.settings.voters.iter().filter(|(_, role)| *role == Role::Node);
        let entries = nodes.map(|(node, _)| (self.term, Some(Entry::Standby { node: *node, on: false })));
        self.log.extend(entries);
    }

    /// Whether every group is served by exactly one node.
    pub(super) fn all_served(&self) -> bool {
        self.settings.groups.iter().all(|g| self.servers(&g.id).len() == 1)
    }
}
