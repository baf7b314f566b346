//! An entry of the event history: either a change of owner with its phases, or a notice.

use serde::{Deserialize, Serialize};

use super::{notice::Notice, record::FailoverRecord};

/// An event, as shown by `baton events`.
///
/// The JSON form is untagged, and only notices have the key `what`. Files from earlier versions,
/// which contain only changes of owner, are therefore still readable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Event {
    /// Any event other than a change of owner.
    Notice(Notice),
    /// A change of owner, or a round that moved no group.
    Failover(FailoverRecord),
}

impl Event {
    /// Returns the sequence number.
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

    /// The time of the event on that member's clock, in nanoseconds since the Unix epoch.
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

    /// Returns the group that the event concerns, if any.
    pub fn group(&self) -> Option<&str> {
        match self {
            Self::Notice(notice) => notice.group.as_deref(),
            Self::Failover(record) => record.group.as_deref(),
        }
    }

    /// Returns the record if the event is a change of owner.
    pub const fn failover(&self) -> Option<&FailoverRecord> {
        match self {
            Self::Notice(_) => None,
            Self::Failover(record) => Some(record),
        }
    }

    /// Formats the event as exactly one line, even if it quotes an error that has several.
    pub fn headline(&self) -> String {
        let text = match self {
            Self::Notice(notice) => notice.render(),
            Self::Failover(record) => record.headline(),
        };
        text.lines().map(str::trim).collect::<Vec<_>>().join(" ")
    }

    /// Formats the event as one line, followed by one line per phase for a change of owner.
    pub fn render(&self) -> String {
        match self {
            Self::Notice(notice) => notice.render(),
            Self::Failover(record) => record.render(),
        }
    }
}

impl From<FailoverRecord> for Event {
    fn from(record: FailoverRecord) -> Self {
        Self::Failover(record)
    }
}

impl From<Notice> for Event {
    fn from(notice: Notice) -> Self {
        Self::Notice(notice)
    }
}
