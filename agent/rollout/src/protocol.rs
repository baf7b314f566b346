//! The requests that a command sends to each member through its local agent.

use std::{fmt, path::PathBuf};

use serde::{Deserialize, Serialize};

use crate::bundle::Store;
use baton_cluster::{entry::Revision, ids::VoterId};

/// The part of the cluster state that the commands need, as the local agent has applied it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Record {
    pub history: Vec<Revision>,
    /// The members that have yet to install the newest revision.
    pub pending: Vec<VoterId>,
    /// The IDs of removed members.
    pub former: Vec<VoterId>,
    /// The IDs that wait for a new machine.
    pub vacant: Vec<VoterId>,
    pub being_replaced: Option<VoterId>,
    /// The local agent's configuration file and bundles.
    pub file: PathBuf,
    pub store: Store,
}

/// A member refuses all requests except [`Self::Inspect`] unless it has opted in. Each can be
/// repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberRequest {
    /// The reply is [`MemberReply::State`].
    Inspect,
    /// Stores the running configuration and these files. The reply is [`MemberReply::Bundle`].
    Capture { files: Vec<PathBuf> },
    /// Fetches a bundle from any member that has it.
    Fetch { bundle: String },
    /// Reads a part of a bundle. The reply is [`MemberReply::Chunk`].
    Read { bundle: String, offset: usize },
    /// Fetches a bundle, and checks that a reload with it would succeed. The reply is
    /// [`MemberReply::Valid`].
    Validate { bundle: String },
    /// Changes the key file.
    Key(KeyStep),
    /// Restarts the agent in place, unless it already runs with the keys in its key file.
    LoadKeys,
}

/// A step of a key rotation. Keys are named by their fingerprints.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyStep {
    Generate,
    /// Sends a key to another member, as [`Self::Accept`].
    Send {
        key: u32,
        to: VoterId,
    },
    Accept(Secret),
    /// Signs with this key.
    Switch(u32),
    /// Keeps only this key.
    Retire(u32),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberReply {
    Done,
    State(MemberState),
    Bundle(String),
    /// The chunk is empty at the end of the bundle.
    Chunk(Secret),
    Valid {
        /// Whether the agent would restart in place.
        restarts: bool,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MemberState {
    /// Why this member accepts no changes, if it does not.
    pub refusal: Option<String>,
    /// Whether the agent has rejoined the cluster since it started.
    pub is_ready: bool,
    /// The digests of the configuration in the file, if that is valid, and in the running agent.
    pub file_digest: Option<u64>,
    pub running_digest: u64,
    /// Whether `[this]` was edited since the last reload.
    pub has_local_edit: bool,
    /// The keys in the file and in the running agent, with the signing key first.
    pub file_keys: Vec<u32>,
    pub running_keys: Vec<u32>,
    /// The key to which the file is being rotated.
    pub new_key: Option<u32>,
}

impl MemberState {
    /// Returns whether the shared part of the file was edited since the last reload.
    pub fn has_shared_edit(&self) -> bool {
        self.file_digest != Some(self.running_digest)
    }
}

/// Text that must not be logged.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}
