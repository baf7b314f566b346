//! Why a quorum did not start, a proposal has no fate, or an election was not called.

use super::{ENTRY_BYTES_MAX, log::LogError, snapshot::SnapshotError};
use baton_cluster::ids::{Incarnation, VoterId};

/// Why the quorum could not be started.
#[derive(Debug, thiserror::Error)]
pub enum QuorumError {
    /// The log cannot be used.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The snapshot cannot be used.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// A stored or received value cannot be read.
    #[error("cannot decode a stored or received value; run the same version on all members")]
    Encoding {
        /// The cause.
        source: serde_json::Error,
    },
    /// The others know this voter, but its own log is empty.
    #[error(
        "the data directory is empty, but {} knows this machine as an existing member (ID {me}, \
                 incarnation {incarnation}). The disk was wiped or replaced, and this member's votes were lost. \
                 Restore the directory, or add this machine again with a new member ID (see \
                 docs/operations/replace-a-failed-node.md)", .peer.name()
    )]
    Forgotten {
        /// This voter.
        me: VoterId,
        /// Who knows it.
        peer: VoterId,
        /// The incarnation on record.
        incarnation: Incarnation,
    },
    /// Of two machines this one is alone by its own log, and the other is, too.
    #[error(
        "an operator started {} alone while this machine was down; changes stored only on this machine \
                 are discarded, and the next start copies the Raft log from that node", .peer.name()
    )]
    Overruled {
        /// The other.
        peer: VoterId,
        /// The newest start of this machine that it knows.
        incarnation: Incarnation,
    },
    /// The others know a later start of this voter than its own log does.
    #[error(
        "the data directory is an old copy, or another machine uses member ID {me} ({} has seen \
                 incarnation {incarnation}, but this start is incarnation {own}). Add this machine again with a \
                 new member ID and an empty data directory (see docs/operations/replace-a-failed-node.md)", .peer.name()
    )]
    OldCopy {
        /// This voter.
        me: VoterId,
        /// Who knows it.
        peer: VoterId,
        /// The incarnation that it knows.
        incarnation: Incarnation,
        /// That of this start.
        own: Incarnation,
    },
    /// The number of starts went back.
    #[error(
        "the incarnation file (start counter) was lost or restored from a backup. It contains {own}, but \
                 the Raft log records {recorded}. Write {recorded} to the file and start the agent again"
    )]
    OldIncarnation {
        /// In the log.
        recorded: Incarnation,
        /// Of this start.
        own: Incarnation,
    },
    /// Two configurations name different voters.
    #[error(
        "{} is configured with member IDs {}, but this machine has {}; use the same [[voter]] sections \
                 on all members", .peer.name(),
        list(theirs),
        list(mine)
    )]
    OtherVoters {
        /// The peer.
        peer: VoterId,
        /// Its list.
        theirs: Vec<VoterId>,
        /// The list here.
        mine: Vec<VoterId>,
    },
    /// The configuration's voters are not usable.
    #[error("the configured member IDs ({}) must be unique and include this machine's ID ({me})", list(voters))]
    Voters {
        /// The list.
        voters: Vec<VoterId>,
        /// This voter.
        me: VoterId,
    },
    /// A voter without an address on the channel.
    #[error("{} has no backplane address in the configuration", .peer.name())]
    NoAddress {
        /// The voter.
        peer: VoterId,
    },
    /// raft itself did not start.
    #[error("cannot start Raft: {0}")]
    Raft(String),
}

fn list(voters: &[VoterId]) -> String {
    voters.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Why a proposal has no known fate, or none at all.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// No leader is known, or it could not be reached: nothing was appended.
    #[error("no leader is reachable; the change was not applied")]
    NoLeader,
    /// The entry is too large: nothing was appended.
    #[error("Raft log entry of {0} bytes exceeds the limit of {ENTRY_BYTES_MAX}")]
    TooLarge(usize),
    /// The entry may or may not be applied later.
    #[error("lost contact with the leader; the change may or may not have been applied")]
    Unknown,
}

/// Why an election was not called.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ElectError {
    /// Too few voters would vote for this one now: no term was spent.
    #[error("only {granted} members would vote for this member, which is not a majority")]
    NoMajority {
        /// Those that would, this one included.
        granted: usize,
    },
    /// This machine does not vote: it was removed, or not admitted yet.
    #[error("this machine is not a voting member")]
    NoVoter,
    /// raft has stopped.
    #[error("Raft has stopped: {0}")]
    Stopped(String),
}
