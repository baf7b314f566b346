//! What OCF agents have the cluster remember about its nodes, as Pacemaker does for them (docs/reference/resources/ocf.md).

use serde::{Deserialize, Serialize};

use crate::ids::VoterId;

/// What is remembered, or forgotten.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Attribute {
    /// An attribute has another value now.
    Set {
        /// Whose it is; `None`: the cluster's own.
        node: Option<VoterId>,
        /// Its name.
        name: String,
        /// The value; `None`: it is forgotten.
        value: Option<String>,
        /// Whether it lasts until the node boots again only. The cluster's own last for ever.
        reboot: bool,
    },
    /// The node is in this boot: what lasted until the next one is over, if it is another than before.
    Booted {
        /// The node.
        node: VoterId,
        /// The kernel's name of the boot.
        boot: String,
    },
}
