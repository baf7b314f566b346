//! A fixture for unit tests: one core of a formed cluster of two nodes and an arbiter, with its
//! view.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    command::Command,
    core::{Core, GroupSettings, Mutations, Settings},
    entry::{Cause, Entry},
    ids::{CommandId, GroupId, Index, MILLISECOND, Nanos, Role, VoterId},
    message::{AdminRequest, Message, Report},
    protocol::Protocol,
    settings::RequestRefused,
    timing::Timing,
    view::{PeerView, RaftView, View},
};

pub(super) const A: VoterId = VoterId(1);
pub(super) const B: VoterId = VoterId(2);
pub(super) const ARBITER: VoterId = VoterId(3);

pub(super) fn web() -> GroupId {
    GroupId::new("web")
}

/// One core under test.
pub(super) struct Bench {
    pub(super) core: Core,
    pub(super) now: Nanos,
    pub(super) view: View,
    /// The peers whose heartbeats arrive and are acknowledged during [`Bench::pass_ms`].
    pub(super) sending: BTreeSet<VoterId>,
    /// The peers whose heartbeats show no progress.
    pub(super) hung: BTreeSet<VoterId>,
    me: VoterId,
    sequence: u64,
}

impl Bench {
    /// Returns a core that has applied the log up to index 5, where A owns the group in epoch 1.
    pub(super) fn new(me: VoterId) -> Self {
        Self::with(me, Mutations::default())
    }

    pub(super) fn with(me: VoterId, mutations: Mutations) -> Self {
        Self::formed(Self::unstarted(me, mutations).core.settings().clone())
    }

    /// Like [`Bench::new`], with other settings.
    pub(super) fn formed(settings: Settings) -> Self {
        let mut entries = formation();
        let groups = settings.groups.iter().map(|group| group.id.clone()).collect();
        entries[0] = Entry::Configure { voters: settings.voters.clone(), groups, lease_ns: settings.timing.lease_ns };
        let mut bench = Self::of(settings);
        for entry in entries {
            bench.apply(&entry);
        }
        bench.pass_ms(100);
        for from in bench.others() {
            bench.report(from, |_| {});
        }
        bench.settle();
        bench.stopped(0);
        bench.settle();
        bench
    }

    /// Returns a core that has applied nothing.
    pub(super) fn unstarted(me: VoterId, mutations: Mutations) -> Self {
        let voters = vec![(A, Role::Node), (B, Role::Node), (ARBITER, Role::Arbiter)];
        let role = if me == ARBITER { Role::Arbiter } else { Role::Node };
        let settings = Settings {
            keys: Vec::new(),
            pair: None,
            pairs_with: 0,
            me,
            role,
            voters,
            groups: vec![GroupSettings::anywhere("web")],
            capacities: BTreeMap::new(),
            timing: Timing::QUICK,
            incarnation: 1,
            adopted: BTreeMap::new(),
            mutations,
        };
        Self::of(settings)
    }

    pub(super) fn of(settings: Settings) -> Self {
        let me = settings.me;
        let now = 5_000 * MILLISECOND;
        let others: BTreeSet<_> = settings.voters.iter().map(|(v, _)| *v).filter(|v| *v != me).collect();
        let peer = PeerView {
            floor: Index::MAX,
            incarnation: 1,
            holds_lease: true,
            gate_index: 100,
            log_index: 5,
            leader: Some(B),
            term: 1,
            ..PeerView::default()
        };
        let view = View {
            peers: others.iter().map(|v| (*v, peer)).collect(),
            lease_end: Nanos::MAX,
            interfaces_up: true,
            raft: RaftView { leader: Some(B), term: 1, log_index: 5 },
            ..View::default()
        };
        let core = Core::new(settings, now);
        Self { core, now, view, sending: others, hung: BTreeSet::new(), me, sequence: 0 }
    }

    fn others(&self) -> Vec<VoterId> {
        self.view.peers.keys().copied().collect()
    }

    pub(super) fn peer(&mut self, id: VoterId) -> &mut PeerView {
        self.view.peers.get_mut(&id).unwrap()
    }

    pub(super) fn apply(&mut self, entry: &Entry) -> Index {
        let index = self.core.state().applied + 1;
        self.core.on_applied(self.now, index, Some(entry));
        index
    }

    pub(super) fn apply_all(&mut self, entries: &[Entry]) {
        for entry in entries {
            self.apply(entry);
        }
    }

    /// Reports that the executor has stopped the group.
    pub(super) fn stopped(&mut self, epoch: u64) {
        self.core.on_stopped(self.now, &web(), epoch);
    }

    /// Delivers a healthy report from `from`, after `change` has modified it.
    pub(super) fn report(&mut self, from: VoterId, change: impl FnOnce(&mut Report)) {
        self.sequence += 1;
        let applied = self.core.state().applied;
        let incarnation = self.view.peers[&from].incarnation;
        let mut report = Report {
            incarnation,
            sequence: self.sequence,
            applied,
            ready: true,
            interfaces_up: true,
            same_configuration: true,
            protocol: Protocol::CURRENT,
            ..Report::default()
        };
        change(&mut report);
        self.core.on_message(self.now, from, Message::Report(report));
    }

    /// Runs one step without executing its commands.
    pub(super) fn step(&mut self) -> Vec<Command> {
        self.view.now = self.now;
        without_reports(self.core.step(self.now, &self.view))
    }

    /// Steps until there are no more commands, and applies new floors to the view. Returns all
    /// commands except for reports.
    pub(super) fn settle(&mut self) -> Vec<Command> {
        let mut all = Vec::new();
        self.view.now = self.now;
        for _ in 0..20 {
            let commands = self.core.step(self.now, &self.view);
            if commands.is_empty() {
                return all;
            }
            for command in &commands {
                if let Command::SetFloor { peer, floor } = command {
                    self.peer(*peer).floor = *floor;
                }
            }
            all.extend(without_reports(commands));
        }
        panic!("the core of {} never settles: {all:?}", self.me);
    }

    /// Advances time, with one heartbeat per millisecond from each peer that is sending. The core
    /// is stepped only at its own deadlines.
    pub(super) fn pass_ms(&mut self, ms: u64) -> Vec<Command> {
        let mut all = Vec::new();
        for _ in 0..ms {
            self.now += MILLISECOND;
            let now = self.now;
            for (id, peer) in &mut self.view.peers {
                if self.sending.contains(id) {
                    peer.last_seen = now;
                    peer.last_seen_on_link = [now, now, 0, 0];
                    if !self.hung.contains(id) {
                        peer.progress_changed_at = now;
                    }
                    if peer.gate_index >= peer.floor {
                        peer.last_acknowledged = now;
                    }
                }
            }
            if self.core.next_deadline().is_some_and(|at| at <= now) {
                all.extend(self.settle());
            }
        }
        all
    }
}

/// Returns the entries that form the cluster.
pub(super) fn formation() -> [Entry; 5] {
    let voters = vec![(A, Role::Node), (B, Role::Node), (ARBITER, Role::Arbiter)];
    let barrier = |voter| Entry::Barrier { voter, incarnation: 1 };
    [
        Entry::Configure { voters, groups: vec![web()], lease_ns: Timing::QUICK.lease_ns },
        barrier(A),
        barrier(B),
        barrier(ARBITER),
        Entry::Assign { group: web(), epoch: 0, to: A, cause: Cause::Initial },
    ]
}

fn without_reports(commands: Vec<Command>) -> Vec<Command> {
    let is_report = |c: &Command| matches!(c, Command::Send { message: Message::Report(_), .. });
    commands.into_iter().filter(|c| !is_report(c)).collect()
}

/// Returns the messages among the commands.
pub(super) fn messages(commands: &[Command]) -> Vec<(VoterId, Message)> {
    let sent = |c: &Command| match c {
        Command::Send { to, message } => Some((*to, message.clone())),
        _ => None,
    };
    commands.iter().filter_map(sent).collect()
}

/// Returns the proposals among the commands.
pub(super) fn proposals(commands: &[Command]) -> Vec<Entry> {
    let proposed = |c: &Command| match c {
        Command::Propose(entry) => Some(entry.clone()),
        _ => None,
    };
    commands.iter().filter_map(proposed).collect()
}

/// Like [`proposals`], without the envelopes of operators' commands.
pub(super) fn proposed_changes(commands: &[Command]) -> Vec<Entry> {
    let unwrap = |entry| if let Entry::Command { entry, .. } = entry { *entry } else { entry };
    proposals(commands).into_iter().map(unwrap).collect()
}

impl Core {
    /// Submits a request with a new ID if it is valid now, so that a test need not wait for the
    /// refusal.
    pub(crate) fn submit_if_valid(&mut self, now: Nanos, request: AdminRequest) -> Result<(), RequestRefused> {
        self.check_request(now, &request)?;
        self.on_command(now, CommandId(format!("{now} {request:?}").into()), request);
        Ok(())
    }
}
