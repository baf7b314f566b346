//! What the network tie-breaker exchanges with its driver.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::{Merit, Stance};
use crate::{reachability::host::MacAddress, time::HardwareInstant};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkCommand {
    /// Pings the targets, and with `by_arp` also asks them by ARP or neighbor discovery.
    AskTargets {
        at: HardwareInstant,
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
        sent: HardwareInstant,
        by_ping: bool,
    },
    /// A [`NetworkCommand::AskVips`] has been executed. The ARP budget may have prevented that.
    VipsAsked,
    VipAnswered(Responder),
    /// A beacon with a stance has left on every network.
    BeaconSent,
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
    /// Set if the sender is alone.
    #[serde(default)]
    pub merit: Option<Merit>,
}

impl Beacon {
    const REPLY: u8 = 0x80;
    const MERIT_SHIFT: u8 = 4;

    /// Returns the bits that go beside the sender's ID, and the second byte.
    pub fn encode(self) -> [u8; 2] {
        let body = self.stance.map_or(0, |stance| stance as u8) | if self.is_reply { Self::REPLY } else { 0 };
        [self.merit.map_or(0, Merit::encode) << Self::MERIT_SHIFT, body]
    }

    pub fn decode([sender, body]: [u8; 2]) -> Self {
        Self {
            stance: Stance::decode(body & !Self::REPLY),
            is_reply: body & Self::REPLY != 0,
            merit: Merit::decode(sender >> Self::MERIT_SHIFT & 7),
        }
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
    /// Whether the partner runs a version that makes no declarations.
    pub is_old: bool,
    /// Whether it may keep an extension although it cannot object. Such versions write no such field.
    #[serde(default = "unless_recorded")]
    pub is_earlier_version: bool,
    /// Whether this node stopped while the pair had no target, and promised not to take over.
    pub has_waived: bool,
}

const fn unless_recorded() -> bool {
    true
}

/// The part that a reboot or a suspend invalidates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BootRecord {
    /// Whether an operator or the partner itself has stated that it will not take over.
    pub(super) is_partner_off: bool,
}

impl BootRecord {
    /// The record of an operator's confirmation that the partner is off.
    pub const CONFIRMED: Self = Self { is_partner_off: true };
}
