//! The messages between an owner and the member that probes its VIPs.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::{
    ids::{Epoch, GroupId},
    reachability::host::MacAddress,
};

/// An owner's request to probe its VIPs on the receiver's client network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeRequest {
    pub group: GroupId,
    pub epoch: Epoch,
    /// The request ID, which the sender chooses.
    pub number: u64,
    /// Whether to send echo requests as well.
    #[serde(default)]
    pub ping: bool,
    pub addresses: Vec<IpAddr>,
    /// Whether ARP and NDP say nothing about the VIPs, so that they are only pinged.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub routed: bool,
}

/// The response to a [`ProbeRequest`], whose group, epoch and number it repeats.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeReply {
    pub group: GroupId,
    pub epoch: Epoch,
    pub number: u64,
    /// The MAC addresses that answered for each VIP. VIPs that could not be probed are omitted.
    pub found: Vec<(IpAddr, Vec<MacAddress>)>,
    /// The VIPs that were pinged, and whether each answered.
    #[serde(default)]
    pub pinged: Vec<(IpAddr, bool)>,
    /// The VIPs to which a router has no route.
    #[serde(default)]
    pub no_route: Vec<IpAddr>,
    /// The VIPs that the sender knows to have answered pings before, under any owner.
    #[serde(default)]
    pub known_to_answer: Vec<IpAddr>,
}

impl ProbeReply {
    /// Returns the reply before any echo request.
    pub fn new(request: &ProbeRequest, found: Vec<(IpAddr, Vec<MacAddress>)>) -> Self {
        Self {
            group: request.group.clone(),
            epoch: request.epoch,
            number: request.number,
            found,
            pinged: Vec::new(),
            no_route: Vec::new(),
            known_to_answer: Vec::new(),
        }
    }

    pub(super) fn answered_pings(&self) -> impl Iterator<Item = IpAddr> {
        self.pinged.iter().filter(|(_, is_answered)| *is_answered).map(|(vip, _)| *vip)
    }

    pub(super) fn unanswered_pings(&self) -> impl Iterator<Item = IpAddr> {
        self.pinged.iter().filter(|(_, is_answered)| !is_answered).map(|(vip, _)| *vip)
    }
}
