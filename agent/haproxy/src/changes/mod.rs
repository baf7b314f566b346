//! Decides which runtime changes each node should have. Nothing here does I/O or reads a clock.
//!
//! An edit on a node that serves a group becomes a [`Record`]. The nodes exchange all records, the one with the
//! newest [`Stamp`] wins, and each node applies it once. A change that is taken back leaves a record too, so
//! that a node which was away cannot bring it back. An edit on a standby stays *private*, and is protected from
//! records, until that node serves.

mod ledger;
mod report;
mod section;
#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, fmt, sync::Arc};

use serde::{Deserialize, Serialize};

pub use self::{
    ledger::{Ledger, Receipt, Succession},
    report::{Item, Report, describe},
};

/// The most changes of one part that are copied, which bounds the memory.
pub const CHANGES_MAX: usize = 250_000;
/// The key for the order of a map's added entries. Like the next one, it cannot be the key of an entry.
pub(crate) const APPENDED: &str = "\nappended";
/// The key for the order of a map in which an entry has moved before a loaded one.
pub(crate) const REORDERED: &str = "\nreordered";
/// The field of a server that was added or deleted.
pub(crate) const EXISTS: &str = "exists";

pub(crate) fn is_order(key: &str) -> bool {
    key == APPENDED || key == REORDERED
}

/// A member's ID.
pub type NodeId = u8;
/// A map key, an ACL pattern, a certificate's file, or "BACKEND/SERVER FIELD".
pub type Key = Arc<str>;
/// `None` if there is no such entry. Several values of one map key are separated by line breaks.
pub type Value = Option<Arc<str>>;

/// A part of HAProxy's state that is read as a whole.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub enum Part {
    Servers,
    Map(Arc<str>),
    Acl(Arc<str>),
    Certificates,
}

impl Part {
    /// HAProxy shows neither private keys nor the options of an added server, so these are only compared.
    pub(crate) fn is_copied(&self, key: &str) -> bool {
        match self {
            Self::Servers => !key.ends_with(EXISTS),
            Self::Map(_) | Self::Acl(_) => true,
            Self::Certificates => false,
        }
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Servers => f.write_str("servers"),
            Self::Map(file) => write!(f, "map {file}"),
            Self::Acl(file) => write!(f, "acl {file}"),
            Self::Certificates => f.write_str("certificates"),
        }
    }
}

impl From<Part> for String {
    fn from(part: Part) -> Self {
        part.to_string()
    }
}

impl TryFrom<String> for Part {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        match text.split_once(' ').unwrap_or((&text, "")) {
            ("servers", "") => Ok(Self::Servers),
            ("map", file) => Ok(Self::Map(file.into())),
            ("acl", file) => Ok(Self::Acl(file.into())),
            ("certificates", "") => Ok(Self::Certificates),
            _ => Err("unknown part of the HAProxy state"),
        }
    }
}

/// What one worker has for a key, and what it loaded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setting {
    pub value: Value,
    pub loaded: Value,
}

impl Setting {
    pub fn is_changed(&self) -> bool {
        self.value != self.loaded
    }
}

/// What a worker has loaded for one part.
pub trait Baseline {
    /// Returns `None` if the worker does not have the server or the list.
    fn loaded(&self, key: &str) -> Option<Value>;

    /// Whether the value is only the first one that Baton saw, which someone may have set before.
    fn is_assumed(&self, key: &str) -> bool;

    /// Whether an agent check sets the value on each node, so that the nodes may well differ.
    fn is_self_adjusting(&self, _key: &str) -> bool {
        false
    }
}

/// The result of reading one part.
#[derive(Clone, Debug, Default)]
pub struct Scan {
    /// In the order in which another node should make them.
    pub changes: Vec<(Key, Setting)>,
    /// Changes that the worker may have loaded from a state file. They do not travel.
    pub inherited: BTreeSet<Key>,
    /// Equal on nodes on which the part has the same content.
    pub checksum: u32,
    pub gap: Option<Gap>,
}

/// Why some changes of a part cannot be copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Gap {
    UnknownBaseline,
    /// The scan lists no changes, because there are more than [`CHANGES_MAX`].
    TooManyChanges,
    /// The worker responds, but not to the commands for this part.
    Failing,
}

/// Why a node does not have another node's change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Obstacle {
    /// The node has its own change.
    Conflict,
    /// The node's value may be its own change.
    UnknownBaseline,
    /// The node has no such server or list.
    Missing,
    NotCopied,
    Refused,
}

/// A logical time. The epoch puts the edits of a new owner after those that it has never heard of.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Stamp {
    epoch: u64,
    count: u64,
    author: NodeId,
}

/// The newest edit of a key. If the author's setting is not changed, a change was taken back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    setting: Setting,
    stamp: Stamp,
}

/// How many records an agent has stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// Differs after each start of the agent.
    session: u64,
    sequence: u64,
}

/// The message with which a node sends its records up to a position.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Page {
    position: Position,
    clock: Stamp,
    /// The groups that the sender serves.
    groups: BTreeSet<String>,
    records: Vec<(Part, Key, Record)>,
}

impl Page {
    /// The error quotes nothing, because a map may hold secrets.
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        serde_json::from_slice(bytes).map_err(|error| format!("invalid runtime changes at byte {}", error.column()))
    }
}
