//! The attributes that OCF agents store in the cluster state, as they do with Pacemaker
//! (docs/reference/resources/ocf.md).

use serde::{Deserialize, Serialize};

use crate::ids::VoterId;

/// A change to the attributes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Attribute {
    /// Sets or deletes an attribute.
    Set {
        /// The node that the attribute belongs to, or `None` for a cluster attribute.
        node: Option<VoterId>,
        name: String,
        /// The new value, or `None` to delete the attribute.
        value: Option<String>,
        /// Whether the attribute lasts only until the node reboots. Cluster attributes are always
        /// permanent.
        reboot: bool,
    },
    /// Records a node's boot ID. If the ID has changed, the node's transient attributes are
    /// deleted.
    Booted {
        node: VoterId,
        /// The kernel's boot ID.
        boot: String,
    },
}

/// The prefix of promotion scores, which is followed by the instance name. The pgsql agent writes
/// them under this name.
pub const SCORE: &str = "master-";

/// Scores beyond this value are infinite, as in Pacemaker.
pub const INFINITY: i64 = 1_000_000;

/// Parses a score as agents write it: a number, "INFINITY" or "-INFINITY".
pub fn score(text: &str) -> Option<i64> {
    match text.trim() {
        "INFINITY" | "+INFINITY" => Some(INFINITY),
        "-INFINITY" => Some(-INFINITY),
        number => number.parse::<i64>().ok().map(|n| n.clamp(-INFINITY, INFINITY)),
    }
}
