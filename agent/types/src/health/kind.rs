//! The released classification of problems.

use serde::{Deserialize, Serialize};

/// The family of a problem, which is the `kind` in JSON. A problem's code is more specific.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProblemKind {
    /// This member reaches fewer members than a majority.
    NoQuorum,
    /// No Raft leader is known.
    NoLeader,
    /// One node of a two-node cluster is missing.
    PeerMissing,
    /// The network is the tie-breaker, and no probe target answers.
    TieBreaker,
    /// Both nodes of a pair have recently run alone.
    SplitBrain,
    /// A member is not admitted, or the number of members is even.
    Membership,
    /// A key rotation is not finished.
    KeyRotation,
    /// This node's lease is missing, is not enforced, or has expired earlier.
    Lease,
    /// Owners have repeatedly been failed over although they were only paused.
    FalseAlarms,
    /// A member's heartbeats or messages do not arrive.
    MemberUnreachable,
    /// A member's agent or disk does not respond.
    MemberHung,
    /// A member has a different configuration.
    ConfigurationMismatch,
    /// A client-facing interface is down.
    InterfaceDown,
    /// A backplane link is down, slow or loses packets.
    Backplane,
    /// Traffic on the backplane was dropped.
    DroppedTraffic,
    /// An operator requested a stop, maintenance, standby, a ban or similar.
    Operator,
    /// A group that should run is not served.
    NotServed,
    /// This member cannot determine whether a group is served.
    StateUnknown,
    /// A resource cannot be stopped.
    Blocked,
    /// A group waits until its previous owner is fenced.
    FencePending,
    /// A fence device is unusable.
    FenceDevice,
    /// A resource has failed.
    ResourceFailed,
    /// A resource or a storage replica is not ready on a node.
    NotReady,
    /// A health check fails or flaps.
    CheckFailed,
    /// A VIP is missing, unreachable, withheld or used by another machine.
    Vip,
    /// Clients cannot reach a node.
    Unreachable,
    /// A route or a provider's assignment is not confirmed, or cannot be verified.
    Announcement,
    /// The next owner of a routed group could not announce a better route than the current one.
    NoSpareRank,
    /// One more failure would stop or degrade a group.
    AtRisk,
    /// Any other problem. Kinds of newer agents are also read as this one.
    #[serde(other)]
    Other,
}
