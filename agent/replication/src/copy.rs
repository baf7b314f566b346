//! The messages with which a replica reads from its primary before and during a rebuild.

use std::fmt;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyRequest {
    /// Asks whether a copy is possible, and for its size. `pg_rewind` needs a checkpoint to see a promotion.
    Prepare { checkpoint: bool },
    /// Reads from the backup with this number, which the first request starts.
    Read { backup: u64, offset: u64 },
    /// Asks whether the primary's log has another record where the replica's has this one.
    Compare(Checkpoint),
}

/// A record of a server's log. Servers that were cloned from one image have the same positions for
/// different writes, so only the contents of their logs tell them apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    pub position: u64,
    /// Where a recovery from this checkpoint begins.
    pub redo: u64,
    /// When the checkpoint began, in seconds since 1970.
    pub time: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyReply {
    Size(u64),
    /// False also if the primary cannot tell.
    Differs(bool),
    /// The chunk is empty while the backup has no output.
    Chunk(Chunk),
    /// The backup has succeeded, and was read completely.
    End,
}

/// A part of a backup in Base64, which must not be logged.
#[derive(Clone, Serialize, Deserialize)]
pub struct Chunk(pub String);

impl fmt::Debug for Chunk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Chunk")
    }
}
