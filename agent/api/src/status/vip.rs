//! The status of VIPs, including address conflicts and reachability probes.

use serde::{Deserialize, Serialize};

use baton_types::ids::Nanos;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VipStatus {
    /// The address and prefix length.
    pub address: String,
    /// The interface of the VIP on this node; empty if the VIP cannot run here.
    pub device: String,
    /// Whether the VIP is currently assigned to the interface.
    pub present: bool,
    /// Another machine that claimed the VIP within the last minute, while this node served it.
    #[serde(default)]
    pub claimed_by: Option<AddressConflict>,
    /// Set if the VIP is new to this group and is withheld until these nodes have the same
    /// configuration. An empty list means until the next start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<Vec<String>>,
}

impl VipStatus {
    /// Whether the VIP should be on an interface of this node and is not.
    pub(crate) fn is_missing(&self) -> bool {
        !self.device.is_empty() && !self.present && self.waits_for.is_none()
    }
}

/// Another machine that claims a VIP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressConflict {
    pub mac: String,
    /// The time since its last claim.
    pub ago_ns: Nanos,
    /// Whether it had the VIP before this node.
    #[serde(default)]
    pub is_previous_owner: bool,
}

/// The result of another member's reachability probe of a group's VIPs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeStatus {
    /// The member that sent the probe.
    pub by: String,
    /// The time since the probe.
    pub ago_ns: Nanos,
    /// The problems that the probe found; empty if only the owner responded.
    #[serde(rename = "wrong")]
    pub problems: Vec<String>,
}
