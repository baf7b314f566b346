//! What the local Raft log tells the core about itself.

use crate::ids::{Incarnation, Index, Nanos, VoterId};

/// The state of the local Raft node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RaftView {
    /// The leader that this machine knows.
    pub leader: Option<VoterId>,
    /// The current term.
    pub term: u64,
    /// The last index in the local log.
    pub log_index: Index,
}

/// What the local Raft log is waiting for, and how long a write takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogProgress {
    /// The usual duration of a write, or 0 if that is negligible.
    pub write_ns: Nanos,
    pub is_writing: bool,
    /// The voters that have not yet answered this machine's request for a vote, as [`VoterId::bit`]s.
    pub awaited_votes: u16,
}

/// Who has Raft's third vote, according to the newest membership in the local log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ThirdVote {
    #[default]
    TieBreaker,
    /// The vote is passing between the tie-breaker and a third machine. An entry needs a majority
    /// with each of them.
    Joint,
    /// A third machine. There is no tie-breaker.
    Machine,
}

/// The driver's view of the tie-breaker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TieBreakerView {
    pub third: ThirdVote,
    /// Whether this node casts the tie-breaker vote.
    pub mine: bool,
    /// The node that is alone according to the whole local log, including uncommitted entries.
    pub alone: Option<VoterId>,
    /// The other node's last incarnation in the whole local log.
    pub other_incarnation: Incarnation,
    /// Whether this node has the permission to fence, which means that it has been part of the pair
    /// since it booted.
    pub may_fence: bool,
    /// Whether this node has re-created the cluster, and the other one may still have the old log.
    pub rejects_log: bool,
    /// Whether the other node leads with a log that differs from entries that this node has committed.
    pub is_contradicted: bool,
}
