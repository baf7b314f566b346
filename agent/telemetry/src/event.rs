//! One line of the history: a change of owner with all its phases, or something else that happened.

use serde::{Deserialize, Serialize};

use super::{notice::Notice, record::Record};

/// What `baton events` tells. In JSON each is an object of its own shape: only notices have `what`, so files of earlier versions,
/// which know changes of owner alone, are read as they are.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Event {
    /// Something that is no change of owner.
    Notice(Notice),
    /// A change of owner, or a round that moved nothing.
    Failover(Record),
}

impl Event {
    /// Its number.
    pub const fn seq(&self) -> u64 {
        match self {
            Self::Notice(notice) => notice.seq,
            Self::Failover(record) => record.seq,
        }
    }

    /// The name of the member that recorded the event.
    pub fn recorded_by(&self) -> &str {
        match self {
            Self::Notice(notice) => &notice.recorded_by,
            Self::Failover(record) => &record.recorded_by,
        }
    }

    /// The time of the event by that member's clock, in nanoseconds since 1970.
    pub const fn wall_ns(&self) -> u64 {
        match self {
            Self::Notice(notice) => notice.wall_ns,
            Self::Failover(record) => record.wall_ns,
        }
    }

    pub(super) const fn set_seq(&mut self, seq: u64) {
        match self {
            Self::Notice(notice) => notice.seq = seq,
            Self::Failover(record) => record.seq = seq,
        }
    }

    /// The group that it is about, if it is about one.
    pub fn group(&self) -> Option<&str> {
        match self {
            Self::Notice(notice) => notice.group.as_deref(),
            Self::Failover(record) => record.group.as_deref(),
        }
    }

    /// The change of owner, if it is one.
    pub const fn failover(&self) -> Option<&Record> {
        match self {
            Self::Notice(_) => None,
            Self::Failover(record) => Some(record),
        }
    }

    /// For people: one line, and one more for each phase of a change of owner.
    pub fn render(&self) -> String {
        match self {
            Self::Notice(notice) => notice.render(),
            Self::Failover(record) => record.render(),
        }
    }
}

impl From<Record> for Event {
    fn from(record: Record) -> Self {
        Self::Failover(record)
    }
}

impl From<Notice> for Event {
    fn from(notice: Notice) -> Self {
        Self::Notice(notice)
    }
}
