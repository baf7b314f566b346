//! What the network tie-breaker exchanges with its driver.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::Stance;
use crate::{
    ids::{MILLISECOND, Nanos},
    reachability::host::MacAddress,
    time::Instant,
};

/// The times in a [`BootRecord`] are rounded down to this, so that it is rarely written.
const RECORD_RESOLUTION: Nanos = 1_000 * MILLISECOND;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkCommand {
    /// Pings the targets, and with `by_arp` also asks them by ARP or neighbor discovery.
    AskTargets {
        at: Instant,
        by_arp: bool,
    },
    /// Asks who has the VIPs that this node does not serve: those of every group, or only a few.
    AskVips {
        every_group: bool,
    },
    Beacon(Beacon),
    Store(Records),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkEvent {
    /// `sent` is the time of a [`NetworkCommand::AskTargets`] that was executed before the answer arrived.
    TargetAnswered {
        sent: Instant,
        by_ping: bool,
    },
    VipAnswered(Responder),
    /// `covers_all_networks` is set if beacons have arrived on every network that has a target, from a partner
    /// that has a gate. One without a gate goes on serving when its beacons stop.
    Beacon {
        beacon: Beacon,
        covers_all_networks: bool,
    },
    /// This record is on the disk.
    Stored(PartnerRecord),
}

/// A signed message that passes wherever ARP does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Beacon {
    /// `None` in a beacon that only tests the path.
    pub stance: Option<Stance>,
    pub is_reply: bool,
}

impl Beacon {
    const REPLY: u8 = 0x80;

    pub fn encode(self) -> u8 {
        self.stance.map_or(0, |stance| stance as u8) | if self.is_reply { Self::REPLY } else { 0 }
    }

    pub fn decode(byte: u8) -> Self {
        Self { stance: Stance::decode(byte & !Self::REPLY), is_reply: byte & Self::REPLY != 0 }
    }
}

/// Who has answered for a VIP. An echo reply has no MAC address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Responder {
    pub address: IpAddr,
    pub mac: Option<MacAddress>,
    /// Whether that machine or the partner sends beacons that this node cannot verify.
    pub has_other_key: bool,
}

/// What the next agent on this machine needs to know.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Records {
    pub partner: PartnerRecord,
    pub boot: BootRecord,
}

/// The part that survives a reboot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PartnerRecord {
    /// Whether the network has carried the partner's beacons. An answer for a VIP without a beacon then
    /// comes from something else.
    pub beacons_arrive: bool,
    /// Whether the partner runs a version that has no probation.
    pub is_old: bool,
    /// Whether this node stopped while the pair had no target, and promised not to take over.
    pub has_waived: bool,
}

/// The part that a reboot or a suspend invalidates. Times are on the hardware clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BootRecord {
    /// The end of this node's long extension.
    pub(super) established_until: Nanos,
    /// The partner has no long extension before this time.
    pub(super) partner_established_at: Nanos,
    /// Whether an operator or the partner itself has stated that it will not take over.
    pub(super) is_partner_off: bool,
}

impl BootRecord {
    /// The record of an operator's confirmation that the partner is off.
    pub const CONFIRMED: Self = Self { established_until: 0, partner_established_at: 0, is_partner_off: true };

    pub(super) fn new(established_until: Instant, partner_established_at: Instant, is_partner_off: bool) -> Self {
        let round = |instant: Instant| instant.as_nanos() / RECORD_RESOLUTION * RECORD_RESOLUTION;
        Self {
            established_until: round(established_until),
            partner_established_at: round(partner_established_at),
            is_partner_off,
        }
    }
}
