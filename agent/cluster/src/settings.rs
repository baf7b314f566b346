//! The core's configuration, and the reasons for which an admin request is refused.

use std::collections::BTreeMap;

use super::{
    command::GateRole,
    ids::{Epoch, GroupId, Incarnation, MILLISECOND, Nanos, Role, VoterId},
    mutations::Mutations,
    pair::PairSettings,
    placement::{Constraints, NodeCapacity},
    state::StayReason,
    timing::Timing,
};
pub use baton_types::placement::{FAILBACK_AFTER, FAILURE_EXPIRES};

/// A planned move is aborted if its target takes longer than this to prepare. The timeout is
/// generous, because the owner keeps serving and the target may be busy.
pub const PREPARE_TIMEOUT: Nanos = 10_000 * MILLISECOND;

/// The maximum number of concurrent live migrations from one node. They share a link, so many at
/// once would all be slow. With two, one can use the link while the other is being prepared or is
/// paused.
pub const MIGRATIONS_PER_NODE_MAX: usize = 2;

/// The configuration of one machine's core.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// This machine's ID.
    pub me: VoterId,
    /// This machine's role, which must match its entry in `voters`.
    pub role: Role,
    /// All configured voters, including this machine.
    pub voters: Vec<(VoterId, Role)>,
    pub groups: Vec<GroupSettings>,
    /// The capacity of each node. A missing node has no limit.
    pub capacities: BTreeMap<VoterId, NodeCapacity>,
    /// The intervals that all voters share.
    pub timing: Timing,
    /// This agent's incarnation, which is higher than at every earlier start of this machine.
    pub incarnation: Incarnation,
    /// The gates that this agent has adopted from its predecessor (rule 10). The map is empty after
    /// an ordinary start, which closes all gates.
    pub adopted: BTreeMap<GroupId, (Epoch, GateRole)>,
    /// The fingerprints of the cluster keys that this machine accepts. It signs with the first.
    pub keys: Vec<u32>,
    /// Set in a two-node cluster without an arbiter (rule 12).
    pub pair: Option<PairSettings>,
    /// The nodes with which this machine could form such a pair, as [`VoterId::bit`]s. It must be
    /// able to power them off, and no group may depend on a watchdog.
    pub pairs_with: u16,
    /// The safety rule that the simulation disables. The agent cannot set one.
    pub mutations: Mutations,
}

impl Settings {
    /// Returns the longest [`GroupSettings::reload_timeout`].
    pub(crate) fn reload_timeout(&self) -> std::time::Duration {
        std::time::Duration::from_nanos(self.groups.iter().map(|group| group.reload_timeout).max().unwrap_or(0))
    }

    /// Returns a group's settings, if the group is configured.
    pub fn group(&self, id: &GroupId) -> Option<&GroupSettings> {
        // Every step looks up every group. The configuration sorts the groups, but other callers
        // need not.
        let sorted = self.groups.binary_search_by(|g| g.id.cmp(id)).ok().and_then(|at| self.groups.get(at));
        sorted.or_else(|| self.groups.iter().find(|g| g.id == *id))
    }

    /// Returns how long the group's exclusive resources may take to stop, or `None` if a release
    /// need not wait for that.
    pub fn exclusive_stop_timeout(&self, id: &GroupId) -> Option<Nanos> {
        self.group(id).and_then(|g| g.exclusive_stop_timeout)
    }

    /// Returns [`GroupSettings::connection_grace`], or 0 for a group that must not run twice.
    pub fn connection_grace(&self, id: &GroupId) -> Nanos {
        self.group(id).filter(|g| g.exclusive_stop_timeout.is_none()).map_or(0, |g| g.connection_grace)
    }

    /// Whether the group has storage that must be fenced before another node starts it.
    pub fn has_storage(&self, id: &GroupId) -> bool {
        self.group(id).is_some_and(|g| g.storage)
    }

    /// Whether the configuration allows this machine to run the group.
    pub fn may_run(&self, id: &GroupId) -> bool {
        self.role == Role::Node && self.group(id).is_some_and(|g| g.allows(self.me))
    }
}

/// The configuration of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSettings {
    pub id: GroupId,
    /// The nodes that may run the group. An empty list allows all nodes.
    pub nodes: Vec<VoterId>,
    /// The scores of nodes, which default to 0. The eligible node with the highest score wins.
    pub prefers: Vec<(VoterId, i32)>,
    /// By how much another node's score must exceed the owner's before the group fails back.
    pub stickiness: i32,
    /// Whether the group fails back automatically.
    pub failback: bool,
    /// How long a node must have been better before the group fails back to it.
    pub failback_after: Nanos,
    /// Set for a group whose resources must not run twice. The owner stops them before it releases
    /// the group, which takes at most this long. Any other group is released as soon as its gate is
    /// closed.
    pub exclusive_stop_timeout: Option<Nanos>,
    /// Whether a planned move migrates a running resource. See [`MIGRATIONS_PER_NODE_MAX`].
    pub migrates_live: bool,
    /// Whether the group has fenced storage, to which a node that has lost it could otherwise still
    /// write (rule 11). This requires `exclusive_stop_timeout`.
    pub storage: bool,
    /// Set if other nodes can fence this one from the storage without an operator. A group that has
    /// not stopped after this long is then released anyway, and the next owner fences this node.
    pub disown_after: Option<Nanos>,
    /// The resources that are promoted on the owner and replicate to the other nodes (rule 14).
    pub replicated: Vec<String>,
    /// Set if the group follows a primary that another manager chooses. During a switchover, two nodes
    /// may appear to be the primary for this long.
    pub claim_overlap: Option<Nanos>,
    pub constraints: Constraints,
    /// How long a node refuses the group after it has failed there.
    pub refused_for: Nanos,
    /// How much longer than usual a node may take to install a revision, because it reloads this group's services.
    pub reload_timeout: Nanos,
    /// How long the owner waits for a previous owner that has connections and is away (rule 13).
    pub connection_grace: Nanos,
    pub is_grace_explicit: bool,
    /// How long the group waits for an owner that cannot serve (rule 17).
    pub failover_delay: Nanos,
    /// How long a cloud provider may take to point an address at the target of a planned move.
    pub assignment_timeout: Nanos,
}

impl GroupSettings {
    /// Returns a group that may run on every node, has no preferences, and does not fail back.
    pub fn anywhere(id: &str) -> Self {
        Self {
            id: GroupId::new(id),
            nodes: Vec::new(),
            prefers: Vec::new(),
            stickiness: 0,
            failback: false,
            failback_after: FAILBACK_AFTER,
            exclusive_stop_timeout: None,
            migrates_live: false,
            storage: false,
            disown_after: None,
            replicated: Vec::new(),
            claim_overlap: None,
            constraints: Constraints::default(),
            refused_for: FAILURE_EXPIRES,
            reload_timeout: 0,
            connection_grace: 0,
            is_grace_explicit: false,
            failover_delay: 0,
            assignment_timeout: 0,
        }
    }

    /// Whether `node` may run the group.
    pub fn allows(&self, node: VoterId) -> bool {
        self.nodes.is_empty() || self.nodes.contains(&node)
    }

    /// Returns the sum of the scores for `node`.
    pub fn score(&self, node: VoterId) -> i64 {
        self.prefers.iter().filter(|(n, _)| *n == node).map(|(_, s)| i64::from(*s)).sum()
    }
}

/// Why an admin request is refused. The messages also name the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestRefused {
    #[error("unknown group {0}; run `baton status` to list the groups")]
    UnknownGroup(GroupId),
    /// The member is unknown, or is an arbiter.
    #[error(
        "{} cannot run groups because it is an arbiter or is not a member; run `baton status` to list the nodes",
        .0.name()
    )]
    NotANode(VoterId),
    /// The group is already on the target.
    #[error("group {} is already on {}; nothing to do", .0, .1.name())]
    AlreadyThere(GroupId, VoterId),
    /// The group has no owner, so there is nothing to move.
    #[error("group {0} has no owner; run `baton status` to see why")]
    NoOwner(GroupId),
    /// A planned move is in progress.
    #[error("group {0} is already being moved; try again when the move is complete")]
    Moving(GroupId),
    /// An earlier move is still draining on a third node.
    #[error(
        "connections of group {} are still draining on {}; wait for the drain to \
                 finish, move the group back to that node, or use --force to break the connections", .0, .1.name()
    )]
    Draining(GroupId, VoterId),
    /// The target is not eligible.
    #[error("{} is not eligible for group {group}: {reason}; fix this or choose another node", .node.name())]
    Ineligible {
        group: GroupId,
        node: VoterId,
        /// All reasons why the target is not eligible.
        reason: String,
        /// Whether the target temporarily refuses the group, because a resource has failed there.
        refuses: bool,
        /// Whether a forced move would be accepted.
        can_be_forced: bool,
        /// Whether the target may become eligible within moments, without any intervention.
        transient: bool,
    },
    /// The move would violate a constraint.
    #[error(
        "cannot move group {group} to {}: {reason}; run `baton plan FILE --move {group} NODE` to check \
                 other nodes", .node.name()
    )]
    ConstraintViolated {
        group: GroupId,
        node: VoterId,
        /// All violated constraints.
        reason: String,
    },
    /// An admin flag or a stopped cluster forbids the move.
    #[error("cannot move group {group}: {why}; {}", remedy(*.why))]
    StoppedOrInMaintenance { group: GroupId, why: StayReason },
    /// The machine that was confirmed as off is sending heartbeats.
    #[error(
        "{} is still sending heartbeats; it releases lost groups automatically, so there is no fence to \
                 confirm", .0.name()
    )]
    Alive(VoterId),
    /// The node is not unfenced for the group.
    #[error(
        "group {group} is not waiting for {} to be fenced; run `baton group show {group}` to see its state",
        .1.name(),
        group = .0
    )]
    NotAwaited(GroupId, VoterId),
    /// The log does not mark the replica as outdated.
    #[error(
        "the storage replica of group {} on {} is not marked as outdated; there is nothing to accept",
        .0,
        .1.name()
    )]
    NotOutdated(GroupId, VoterId),
    /// The owner has the writes that the replica is missing.
    #[error(
        "group {group} is owned by {}, which has the writes that {} is missing; connect the replicas to \
         resynchronize them. Writes can be discarded only while the group has no owner",
        .owner.name(),
        .node.name()
    )]
    HasWrites {
        group: GroupId,
        owner: VoterId,
        /// The node of the outdated replica.
        node: VoterId,
    },
    /// The first group is colocated with the second, and cannot be banned separately.
    #[error("group {0} is colocated with group {1}; ban {1} to move both groups")]
    Colocated(GroupId, GroupId),
    /// An agent of an earlier version could not read the entry.
    #[error(
        "not all members are known to support this command; start the agents that are down and upgrade \
                 older agents"
    )]
    Unsupported,
    /// The member is not in this machine's configuration.
    #[error(
        "{} is not in this machine's configuration; add it on all members, then run `baton reload` on \
                 one member at a time", .0.name()
    )]
    UnknownVoter(VoterId),
    #[error("{} is already a voting member; nothing to do", .0.name())]
    AlreadyAVoter(VoterId),
    #[error("{} is not a voting member; run `baton member list` to list the members", .0.name())]
    NotAVoter(VoterId),
    /// The member's version could not read the entries of the change.
    #[error(
        "{} has not reported that it supports membership changes; upgrade it, or try again shortly if it \
                 has just started", .0.name()
    )]
    OldVersion(VoterId),
    /// The member cannot be admitted now. The text gives the reason.
    #[error("cannot add {}: {}", .0.name(), .1)]
    Admission(VoterId, String),
    /// The member cannot be removed now. The text gives the reason.
    #[error("{0}")]
    Removal(String),
    #[error("the cluster has no leader and cannot accept commands; try again shortly, and check `baton status`")]
    NoLeader,
    /// Too many requests are pending.
    #[error("{0} commands are already queued; try again when they are complete")]
    Busy(usize),
    /// Unlike the other variants, this leaves open whether the command takes effect.
    #[error("the cluster did not commit the command in time, but it may still take effect; check `baton status`")]
    TimedOut,
}

impl RequestRefused {
    /// Whether the same request may be accepted in a moment, without any intervention.
    pub const fn is_temporary(&self) -> bool {
        match self {
            Self::Ineligible { transient, .. } => *transient,
            // A member's version is unknown until its first report arrives, and a new member needs a
            // moment to connect to the others and to copy the log.
            Self::OldVersion(_) | Self::Unsupported | Self::Admission(..) | Self::NoLeader => true,
            _ => false,
        }
    }

    /// Returns the stable code for scripts.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::UnknownGroup(..) => "unknown_group",
            Self::NotANode(..) => "not_a_node",
            Self::AlreadyThere(..) => "already_there",
            Self::NoOwner(..) => "no_owner",
            Self::Moving(..) => "moving",
            Self::Draining(..) => "draining",
            Self::Ineligible { .. } => "ineligible",
            Self::ConstraintViolated { .. } => "constraint_violated",
            Self::StoppedOrInMaintenance { .. } => "stopped_or_in_maintenance",
            Self::Alive(..) => "node_is_alive",
            Self::NotAwaited(..) => "no_fence_pending",
            Self::NotOutdated(..) => "not_outdated",
            Self::HasWrites { .. } => "has_writes",
            Self::Colocated(..) => "colocated",
            Self::Unsupported => "old_version",
            Self::UnknownVoter(..) => "unknown_member",
            Self::AlreadyAVoter(..) => "already_a_member",
            Self::NotAVoter(..) => "not_a_member",
            Self::OldVersion(..) => "old_version",
            Self::Admission(..) => "cannot_add_member",
            Self::Removal(..) => "cannot_remove_member",
            Self::NoLeader => "no_quorum",
            Self::Busy(..) => "busy",
            Self::TimedOut => "timeout",
        }
    }
}

/// Returns the command that clears the reason.
const fn remedy(why: StayReason) -> &'static str {
    match why {
        StayReason::Stopped => "run `baton group start` first",
        StayReason::ClusterStopped => "run `baton cluster start` first",
        StayReason::Cluster | StayReason::Group | StayReason::Owner(_) => {
            "run `baton maintenance off` first (with the same --node or --group that enabled it)"
        }
    }
}
