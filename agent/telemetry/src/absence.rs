//! What became of the old owner after a failover.

use std::collections::BTreeMap;

use baton_config::duration::brief;
use baton_types::ids::{Epoch, Nanos};
use serde::{Deserialize, Serialize};

use crate::{event::Event, record::FailoverRecord};

/// How long a node that has lost its groups was away.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Absence {
    pub returned: bool,
    /// The whole absence if the node has returned, and otherwise the time that it was waited for.
    pub away_ns: Nanos,
    /// Whether the absence began before the observing agent started.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_lower_bound: bool,
}

impl Absence {
    pub fn describe(self, node: &str) -> String {
        if self.returned && self.is_lower_bound {
            return format!("{node} returned after at least {}", brief(self.away_ns));
        }
        let verb = if self.returned { "returned after" } else { "did not return within" };
        format!("{node} {verb} {}", brief(self.away_ns))
    }
}

/// An absence, and the failovers that it caused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnerAbsence {
    #[serde(flatten)]
    pub absence: Absence,
    /// The epoch of each group that the node lost.
    pub epochs: BTreeMap<String, Epoch>,
}

/// Returns `failover` with the absence that `notice` reports, if the two belong together. A failover
/// is usually recorded before its old owner returns.
pub(crate) fn amend(failover: &Event, notice: &Event) -> Option<Event> {
    let (Event::Failover(record), Event::Notice(notice)) = (failover, notice) else { return None };
    let OwnerAbsence { absence, epochs } = notice.old_owner.as_ref()?;
    let lost = *epochs.get(record.group.as_ref()?)?;
    // A release that finds no successor stays in its epoch.
    let is_same = record.epoch.checked_sub(1) == Some(lost) || (record.epoch == lost && record.to.is_none());
    let is_open = record.old_owner.is_none_or(|known| !known.returned);
    (is_same && is_open && record.from == notice.node)
        .then(|| FailoverRecord { old_owner: Some(*absence), ..record.clone() }.into())
}
