//! The messages with which a replica reads from its primary during a rebuild.

use std::fmt;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyRequest {
    /// Asks whether a copy is possible, and for its size. `pg_rewind` needs a checkpoint to see a promotion.
    Prepare { checkpoint: bool },
    /// Reads from the backup with this number, which the first request starts.
    Read { backup: u64, offset: u64 },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyReply {
    Size(u64),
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
