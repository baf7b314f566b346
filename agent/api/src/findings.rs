//! The parts of the status report that describe interfaces, VIPs, weighted checks and reachability probes.

use serde::{Deserialize, Serialize};

use baton_cluster::ids::Nanos;

/// One VIP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VipStatus {
    /// Address and prefix length.
    pub address: String,
    /// Its device on this node; empty if it cannot run here.
    pub device: String,
    /// Whether it stands on the device now.
    pub present: bool,
    /// Who else has claimed it within the last minute, while it was served here.
    #[serde(default)]
    pub claimed_by: Option<ClaimStatus>,
    /// It is new to this group, and held until these nodes have the same configuration; without names: until the next start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<Vec<String>>,
}

/// One front device of this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FrontStatus {
    /// The device.
    pub device: String,
    /// Whether its link is up.
    pub up: bool,
    /// How the gate is attached: "tcx", "clsact" or "none".
    pub gate: String,
}

/// A check that does not hold on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckStatus {
    /// Its name.
    pub name: String,
    /// What the node loses of its score.
    pub weight: i64,
    /// Why it does not hold.
    pub why: String,
}

/// Somebody else who claims a VIP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimStatus {
    /// Its Ethernet address.
    pub mac: String,
    /// How long ago it was heard last.
    pub ago_ns: Nanos,
}

/// Who answers for a group's VIPs, as another machine found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeenStatus {
    /// The machine that asked.
    pub by: String,
    /// How long ago.
    pub ago_ns: Nanos,
    /// What is wrong; empty: the owner alone answers.
    pub wrong: Vec<String>,
}
