//! Errors from starting the quorum, proposing entries and calling elections.

use super::{ENTRY_BYTES_MAX, log::LogError, snapshot::SnapshotError};
use baton_types::ids::{Incarnation, VoterId};

/// An error from starting or operating the quorum.
#[derive(Debug, thiserror::Error)]
pub enum QuorumError {
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error("cannot decode a stored or received value; run the same version on all members")]
    Encoding { source: serde_json::Error },
    /// The local log is empty, but a peer knows this voter.
    #[error(
        "the data directory is empty, but {} knows this machine as an existing member (ID {me}, \
                 incarnation {incarnation}). The disk was wiped or replaced, and this member's votes were lost. \
                 Restore the directory, or run `baton member replace` on another member (see \
                 docs/operations/replace-a-failed-node.md)", .peer.name()
    )]
    DataLost {
        me: VoterId,
        peer: VoterId,
        /// The incarnation of this voter that the peer has recorded.
        incarnation: Incarnation,
    },
    /// This node has written the log of a new pair, which the next start uses.
    #[error("restarting to create the cluster without {}", .peer.name())]
    CreatedAlone { peer: VoterId },
    /// Both nodes of a two-node cluster are alone according to their own logs.
    #[error(
        "an operator started {} alone while this machine was down; changes stored only on this machine \
                 are discarded, and the next start copies the Raft log from that node", .peer.name()
    )]
    Overruled {
        peer: VoterId,
        /// The newest incarnation of this voter that the peer knows.
        incarnation: Incarnation,
    },
    /// A peer knows a newer incarnation of this voter than the local log does.
    #[error(
        "the data directory is an old copy, or another machine uses member ID {me} ({} has seen \
                 incarnation {incarnation}, but this start is incarnation {own}). Empty the data directory and \
                 run `baton member replace` on another member (see docs/operations/replace-a-failed-node.md)", .peer.name()
    )]
    StaleDataDir {
        me: VoterId,
        peer: VoterId,
        /// The incarnation that the peer knows.
        incarnation: Incarnation,
        /// The incarnation of this agent.
        own: Incarnation,
    },
    /// The incarnation file is behind the local log.
    #[error(
        "the incarnation file (start counter) was lost or restored from a backup. It contains {own}, but \
                 the Raft log records {recorded}. Write {recorded} to the file and start the agent again"
    )]
    StaleIncarnation { recorded: Incarnation, own: Incarnation },
    #[error(
        "{} is configured with member IDs {}, but this machine has {}; use the same [[voter]] sections \
                 on all members", .peer.name(),
        list(theirs),
        list(mine)
    )]
    VoterMismatch { peer: VoterId, theirs: Vec<VoterId>, mine: Vec<VoterId> },
    #[error("the configured member IDs ({}) must be unique and include this machine's ID ({me})", list(voters))]
    InvalidVoters { voters: Vec<VoterId>, me: VoterId },
    #[error("{} has no backplane address in the configuration", .peer.name())]
    NoAddress { peer: VoterId },
    #[error("cannot start Raft: {0}")]
    Raft(String),
}

fn list(voters: &[VoterId]) -> String {
    voters.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// An error from proposing an entry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// No leader is known or reachable. Nothing was appended.
    #[error("no leader is reachable; the change was not applied")]
    NoLeader,
    /// The entry is too large. Nothing was appended.
    #[error("Raft log entry of {0} bytes exceeds the limit of {ENTRY_BYTES_MAX}")]
    TooLarge(usize),
    /// The entry may or may not be applied later.
    #[error("lost contact with the leader; the change may or may not have been applied")]
    Unknown,
}

/// The reason why no election was started.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ElectError {
    /// The pre-vote failed, so the term was not increased.
    #[error("only {granted} members would vote for this member, which is not a majority")]
    NoMajority {
        /// The number of granted pre-votes, including this voter's own.
        granted: usize,
    },
    /// This machine was removed, or has not been added yet.
    #[error("this machine is not a voting member")]
    NotAVoter,
    #[error("Raft has stopped: {0}")]
    Stopped(String),
}
