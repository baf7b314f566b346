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
    #[error("unknown group {0}; run `baton status` to list the groups")]
    UnknownGroup(GroupId),
    /// No such node, or an arbiter.
    #[error(
        "{} cannot run groups because it is an arbiter or is not a member; run `baton status` to list the nodes",
        .0.name()
    )]
    NotANode(VoterId),
    /// It is there already.
    #[error("group {} is already on {}; nothing to do", .0, .1.name())]
    AlreadyThere(GroupId, VoterId),
    /// The group has no owner, so there is nothing to move.
    #[error("group {0} has no owner; run `baton status` to see why")]
    NoOwner(GroupId),
    /// A planned move is under way.
    #[error("group {0} is already being moved; try again when the move is complete")]
    Moving(GroupId),
    /// Flows of an earlier move are still served by a third node.
    #[error(
        "connections from the last move of group {} are still draining on {}; wait for the drain to \
                 finish, move the group back to that node, or use --force to break the connections", .0, .1.name()
    )]
    Draining(GroupId, VoterId),
    /// The target cannot take it.
    #[error("{} is not eligible for group {group}: {reason}; fix this or choose another node", .node.name())]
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
        "cannot move group {group} to {}: {reason}; run `baton plan FILE --move {group} NODE` to check \
                 other nodes", .node.name()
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
    #[error("cannot move group {group}: {why}; {}", ended(*.why))]
    StoppedOrInMaintenance {
        /// The group.
        group: GroupId,
        /// The switch.
        why: StayReason,
    },
    /// A machine that is said not to run, and beats.
    #[error(
        "{} is still sending heartbeats; it releases lost groups automatically, so there is no fence to \
                 confirm", .0.name()
    )]
    Alive(VoterId),
    /// Nobody waits for that.
    #[error(
        "group {group} is not waiting for {} to be fenced; run `baton group show {group}` to see its state",
        .1.name(),
        group = .0
    )]
    NotAwaited(GroupId, VoterId),
    /// The log knows of no writes that are missing there.
    #[error(
        "the storage replica of group {} on {} is not marked as outdated; there is nothing to accept",
        .0,
        .1.name()
    )]
    NotOutdated(GroupId, VoterId),
    /// What is missing there is on the owner.
    #[error(
        "group {group} is owned by {}, which has the writes that {} is missing; connect the replicas to \
         resynchronize them. Writes can be discarded only while the group has no owner",
        .owner.name(),
        .node.name()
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
    #[error("group {0} is colocated with group {1}; ban {1} to move both groups")]
    Follows(GroupId, GroupId),
    /// An agent of an earlier version could not read the order in the log.
    #[error(
        "not all members are known to support this command; start the agents that are down and upgrade \
                 older agents"
    )]
    NotKnown,
    /// Not in the configuration.
    #[error(
        "{} is not in this machine's configuration; add it on all members, then run `baton reload` on \
                 one member at a time", .0.name()
    )]
    UnknownVoter(VoterId),
    /// Nothing to do.
    #[error("{} is already a voting member; nothing to do", .0.name())]
    VotesAlready(VoterId),
    /// Nothing to remove.
    #[error("{} is not a voting member; run `baton member list` to list the members", .0.name())]
    NotAVoter(VoterId),
    /// A program that could not read the log any more.
    #[error(
        "{} has not reported that it supports membership changes; upgrade it, or try again shortly if it \
                 has just started", .0.name()
    )]
    OldProgram(VoterId),
    /// It cannot be admitted now.
    #[error("cannot add {}: {}", .0.name(), .1)]
    Admission(VoterId, String),
    /// It cannot be removed now; the text says why.
    #[error("{0}")]
    Removal(String),
    /// Nobody leads.
    #[error("the cluster has no leader and cannot accept commands; try again shortly, and check `baton status`")]
    NoLeader,
    /// Too many orders wait.
    #[error("{0} commands are already queued; try again when they are complete")]
    Busy(usize),
}

/// How a switch is switched off.
const fn ended(why: StayReason) -> &'static str {
    match why {
        StayReason::Stopped => "run `baton group start` first",
        StayReason::Halted => "run `baton cluster start` first",
        StayReason::Cluster | StayReason::Group | StayReason::Owner(_) => {
            "run `baton maintenance off` first (with the same --node or --group that enabled it)"
        }
    }
}
