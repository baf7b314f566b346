//! What the configuration tells the core, and what an operator may be refused.

use std::collections::BTreeMap;

use super::{
    command::GateRole,
    ids::{Epoch, GroupId, Incarnation, MILLISECOND, Nanos, Role, VoterId},
    mutations::Mutations,
    pair::PairSettings,
    placement::{Constraints, Room},
    state::StayReason,
    timing::Timing,
};

/// For how long a node refuses a group of addresses that failed there.
pub const FAILURE_EXPIRES: Nanos = 30_000 * MILLISECOND;
/// For how long a better node must have been so before a group goes back to it, unless the group says otherwise.
pub const FAILBACK_AFTER: Nanos = 5_000 * MILLISECOND;

/// So many groups leave a node at a time that take along what runs of them: they share a link, and many at a time would all be late.
/// While one is being prepared or stands still, another can use it.
pub const MIGRATIONS_AT_ONCE: usize = 2;

/// What one machine's core knows before it starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// This machine.
    pub me: VoterId,
    /// What this machine is. Must agree with `voters`.
    pub role: Role,
    /// All voters of the cluster, this machine included.
    pub voters: Vec<(VoterId, Role)>,
    /// All groups of the cluster.
    pub groups: Vec<GroupSettings>,
    /// What the nodes offer to groups that say what they need; one that is missing offers as much as is asked for.
    pub rooms: BTreeMap<VoterId, Room>,
    /// The intervals that all voters share.
    pub timing: Timing,
    /// The number of this start; larger than at every earlier start of this machine.
    pub incarnation: Incarnation,
    /// What the gates do that this start found set and keeps (rule 10); empty in an ordinary start, which has closed them.
    pub adopted: BTreeMap<GroupId, (Epoch, GateRole)>,
    /// The fingerprints of the cluster keys that this machine takes; by the first one it signs.
    pub keys: Vec<u32>,
    /// Set where the cluster is two machines without an arbiter (rule 12).
    pub pair: Option<PairSettings>,
    /// The nodes with which this machine could be such a pair: it can switch them off, and no group counts on a watchdog.
    /// As [`VoterId::bit`]s.
    pub pairs_with: u16,
    /// All off in the agent.
    pub mutations: Mutations,
}

impl Settings {
    /// A group's settings, if the configuration names it.
    pub fn group(&self, id: &GroupId) -> Option<&GroupSettings> {
        // Every step looks up every group. The configuration lists them in order, which other callers need not do.
        let sorted = self.groups.binary_search_by(|g| g.id.cmp(id)).ok().and_then(|at| self.groups.get(at));
        sorted.or_else(|| self.groups.iter().find(|g| g.id == *id))
    }

    /// How long the group's resources may take to stop before it is given up; `None` where nobody waits for that.
    pub fn stops_first(&self, id: &GroupId) -> Option<Nanos> {
        self.group(id).and_then(|g| g.stops_first)
    }

    /// Whether the group has storage that must be fenced before another node starts it.
    pub fn has_storage(&self, id: &GroupId) -> bool {
        self.group(id).is_some_and(|g| g.storage)
    }

    /// Whether the configuration lets this machine run the group.
    pub fn may_run(&self, id: &GroupId) -> bool {
        self.role == Role::Node && self.group(id).is_some_and(|g| g.allows(self.me))
    }
}

/// How a group is placed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSettings {
    /// The group.
    pub id: GroupId,
    /// The nodes that may run it; empty means all of them.
    pub nodes: Vec<VoterId>,
    /// Scores of nodes; a node that is not named has 0. The highest score of those that are fit wins.
    pub prefers: Vec<(VoterId, i32)>,
    /// By how much another node's score must exceed the owner's before the group goes back on its own.
    pub stickiness: i32,
    /// Whether the group goes back on its own at all.
    pub failback: bool,
    /// For how long a better node must have been so before the group goes back to it, ns.
    pub failback_after: Nanos,
    /// Set for a group whose resources must not run twice: its owner stops them before it gives the group up, which takes this
    /// long at most, in nanoseconds. A group that is addresses alone is given up when its gate is closed.
    pub stops_first: Option<Nanos>,
    /// Whether something of it goes along as it runs in a planned move. [`MIGRATIONS_AT_ONCE`] such groups leave a node at a time.
    pub goes_along: bool,
    /// Whether it has storage that a node which lost it could still write to, and fences against that (rule 11). Only with
    /// `stops_first`.
    pub storage: bool,
    /// Set where others can keep this machine from that storage without a person: a group that could not be stopped for so long, in
    /// nanoseconds, is given up all the same, and the next owner fences this machine.
    pub yields_after: Option<Nanos>,
    /// What binds it to other groups and to its node.
    pub constraints: Constraints,
    /// For how long a node refuses the group after it failed there, ns.
    pub refused_for: Nanos,
}

impl GroupSettings {
    /// A group that may run on every node, with no preference, and stays where it is.
    pub fn anywhere(id: &str) -> Self {
        Self {
            id: GroupId::new(id),
            nodes: Vec::new(),
            prefers: Vec::new(),
            stickiness: 0,
            failback: false,
            failback_after: FAILBACK_AFTER,
            stops_first: None,
            goes_along: false,
            storage: false,
            yields_after: None,
            constraints: Constraints::default(),
            refused_for: FAILURE_EXPIRES,
        }
    }

    /// Whether `node` may run the group.
    pub fn allows(&self, node: VoterId) -> bool {
        self.nodes.is_empty() || self.nodes.contains(&node)
    }

    /// The score of `node`, the sum of what is said about it.
    pub fn score(&self, node: VoterId) -> i64 {
        self.prefers.iter().filter(|(n, _)| *n == node).map(|(_, s)| i64::from(*s)).sum()
    }
}

/// Why an operator's order is refused, and what to do instead.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OrderRefused {
    /// No such group.
    #[error("there is no group {0}; `baton status` lists the groups")]
    UnknownGroup(GroupId),
    /// No such node, or an arbiter.
    #[error("voter {0} is not a node of this cluster; `baton status` lists the nodes")]
    NotANode(VoterId),
    /// It is there already.
    #[error("group {0} is on node {1} already; nothing to do")]
    AlreadyThere(GroupId, VoterId),
    /// The group has no owner, so there is nothing to move.
    #[error("group {0} has no owner now; `baton status` says what it waits for")]
    NoOwner(GroupId),
    /// A planned move is under way.
    #[error("group {0} is being moved already; try again when that is over")]
    Moving(GroupId),
    /// Flows of an earlier move are still served by a third node.
    #[error(
        "flows of the last move of group {0} still drain on node {1}; wait until they have ended, move it to node {1}, or give the \
         order with --force: then they break"
    )]
    Draining(GroupId, VoterId),
    /// The target cannot take it.
    #[error("node {node} cannot take group {group}: {reason}; mend that, or name another node")]
    NotFit {
        /// The group.
        group: GroupId,
        /// The target.
        node: VoterId,
        /// All that stands against it.
        reason: String,
        /// Whether something of the group failed there, so that it is refused for a while.
        refuses: bool,
        /// Whether nothing is missing but its lease, which the next heartbeats may bring back.
        passes: bool,
    },
    /// It would break what binds groups to one another or to their node.
    #[error(
        "group {group} cannot be moved to node {node}: {reason}; `baton plan FILE --move {group} NODE` shows what would work"
    )]
    Bound {
        /// The group.
        group: GroupId,
        /// The target.
        node: VoterId,
        /// All that binds it.
        reason: String,
    },
    /// A switch stands against it.
    #[error("group {group} stays where it is: {why}; {}", ended(*.why))]
    StoppedOrInMaintenance {
        /// The group.
        group: GroupId,
        /// The switch.
        why: StayReason,
    },
    /// A machine that is said not to run, and beats.
    #[error(
        "node {0} is alive: its heartbeats arrive; it gives up by itself what it has lost, and nobody needs to vouch for it"
    )]
    Alive(VoterId),
    /// Nobody waits for that.
    #[error("group {0} does not wait for a fence of node {1}; `baton group show {0}` says what it waits for")]
    NotAwaited(GroupId, VoterId),
    /// The log knows of no writes that are missing there.
    #[error("the replica of group {0}'s storage on node {1} is not known to lack writes; there is nothing to accept")]
    NotOutdated(GroupId, VoterId),
    /// What is missing there is on the owner.
    #[error(
        "group {group} is owned by node {owner}, which has the writes that node {node} lacks: connect their replicas, and it gets them; they can be \
         given up only while nobody owns the group"
    )]
    HasWrites {
        /// The group.
        group: GroupId,
        /// Its owner.
        owner: VoterId,
        /// The node whose replica lacks writes.
        node: VoterId,
    },
    /// A group that follows another is where that one is.
    #[error("group {0} is always with group {1}: ban that one, and both leave")]
    Follows(GroupId, GroupId),
    /// An agent of an earlier version could not read the order in the log.
    #[error(
        "not every voter has said that its program knows this order: start the agents that are down, and upgrade those of an earlier \
         version"
    )]
    NotKnown,
    /// Not in the configuration.
    #[error(
        "voter {0} is not in this machine's configuration; add it there, on all machines, and restart the agents one by one"
    )]
    UnknownVoter(VoterId),
    /// Nothing to do.
    #[error("voter {0} votes already; nothing to do")]
    VotesAlready(VoterId),
    /// Nothing to remove.
    #[error("voter {0} does not vote; `baton voter list` shows who does")]
    NotAVoter(VoterId),
    /// A program that could not read the log any more.
    #[error(
        "voter {0} does not say that its program knows changes of the voters; upgrade it, or if it has just started, try again in a moment"
    )]
    OldProgram(VoterId),
    /// It cannot be admitted now.
    #[error("voter {0} cannot be admitted: {1}")]
    Admission(VoterId, String),
    /// It cannot be removed now; the text says why.
    #[error("{0}")]
    Removal(String),
    /// Nobody leads.
    #[error(
        "the cluster has no leader now, so no order can be carried out; try again in a moment, and see `baton status`"
    )]
    NoLeader,
    /// Too many orders wait.
    #[error("{0} orders wait already; try again when they are done")]
    Busy(usize),
}

/// How a switch is switched off.
const fn ended(why: StayReason) -> &'static str {
    match why {
        StayReason::Stopped => "`baton group start` ends that",
        StayReason::Halted => "`baton cluster start` ends that",
        StayReason::Cluster | StayReason::Group | StayReason::Owner(_) => {
            "`baton maintenance off` (with --node or --group, as it was switched on) ends that"
        }
    }
}
