//! The reason for a planned move.

use serde::{Deserialize, Serialize};

/// Why the leader began a planned move. The reason is only displayed, so an unknown value is read
/// as [`Self::Unspecified`], and a version that does not know the field ignores it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveReason {
    /// An operator requested the move.
    #[serde(rename = "order")]
    Requested,
    /// The group prefers the target.
    Failback,
    /// A weighted check failed on the owner, and the target was better off.
    Checks,
    /// The owner had lost an interface or had a similar fault, and the target was better off.
    Impaired,
    /// A constraint between groups or a node's capacity required the move.
    Constraints,
    /// A temporary move expired.
    #[serde(rename = "time_over")]
    Expired,
    /// Clients could not reach the owner.
    Unreachable,
    /// An earlier version wrote no reason, or a later version wrote one that is unknown here.
    #[default]
    #[serde(other)]
    #[serde(rename = "unsaid")]
    Unspecified,
}

impl MoveReason {
    /// Whether the move escapes from a fault of the owner, which makes it a failover for operators.
    pub const fn is_fault(self) -> bool {
        matches!(self, Self::Checks | Self::Impaired | Self::Unreachable)
    }

    #[must_use]
    pub fn is_unspecified(&self) -> bool {
        *self == Self::Unspecified
    }
}

#[cfg(test)]
mod tests {
    use crate::{entry::Entry, ids::GroupId};

    use super::*;

    #[test]
    fn missing_and_unknown_reasons_deserialize_as_unspecified() {
        for (key, reason) in [
            ("", MoveReason::Unspecified),
            (r#","reason":"failback""#, MoveReason::Failback),
            (r#","reason":"a later word""#, MoveReason::Unspecified),
        ] {
            let text = format!(r#"{{"Prepare":{{"group":"web","epoch":3,"to":2,"to_incarnation":7{key}}}}}"#);
            let entry = Entry::Prepare {
                group: GroupId::new("web"),
                epoch: 3,
                to: crate::ids::VoterId(2),
                to_incarnation: 7,
                reason,
                forced: false,
            };
            assert_eq!(serde_json::from_str::<Entry>(&text).expect("readable"), entry);
            // An unspecified reason is omitted, as in earlier versions.
            if key.is_empty() {
                assert_eq!(serde_json::to_string(&entry).expect("writable"), text);
            }
        }
    }
}
