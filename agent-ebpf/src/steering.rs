//! The data that steering needs besides the gate: the paths to the peers, the client-facing
//! interfaces, and the flow records.
//!
//! Words that belong together carry the same generation number in their upper 16 bits. A reader
//! accepts them only if all generations are equal. This detects a concurrent write without ordered
//! loads, which BPF instruction set v3 does not have.

use crate::{recent::RECENT_NS, word::Word};

pub const CLIENT_INTERFACES_MAX: usize = 16;
/// The interface number of a VIP that has no interface.
pub const NO_INTERFACE: u32 = 0x1f;
/// The capacity of the flow table. The least recently used flow is evicted first.
pub const FLOWS_MAX: usize = 65_536;
/// The capacity of the table of fragmented packets.
pub const FRAGMENTS_MAX: usize = 4_096;
/// How long a connectionless flow stays active after its last packet.
pub const FLOW_AGE_NS: u64 = 30_000_000_000;
/// How long the result of a TCP socket lookup is valid. This is short compared with the time that a
/// client waits for a reply, or waits before it reuses a port.
pub const SOCKET_LOOKUP_TTL_NS: u64 = 1_000_000_000;
/// How long fragments may follow the first one. Linux discards an incomplete packet after 30 s
/// (`ipfrag_time`).
pub const FRAGMENT_AGE_NS: u64 = 30_000_000_000;
/// The hop limit of a packet that must not be sent back. Hosts begin with 64, 128 or 255, so a client's
/// packet would have to cross 55 routers to arrive with it.
pub const HOP_LIMIT_FINAL: u8 = 200;
/// Agents up to protocol 7 flip this bit of their MAC address when they send a frame back.
pub const MAC_FLIPPED_BIT: u64 = 0x02;
/// The mark of a packet that the peer steered here, and that was redirected to a client-facing
/// interface.
pub const MARK_FROM_PEER: u32 = 0xba70_0001;

/// Returns the [`mac_number`] of a node's tunnel interface. It never appears on a real network.
#[inline(always)]
pub const fn tunnel_mac(node: u8) -> u64 {
    mac_number([0x02, 0xba, 0x70, 0x74, 0x6e, node])
}

/// The bits of a [`Versioned`] word that hold the value.
const VALUE: u64 = (1 << 48) - 1;

/// Encodes a MAC address as a number. The first byte is the least significant, as in little-endian
/// memory.
#[inline(always)]
pub const fn mac_number(mac: [u8; 6]) -> u64 {
    let [a, b, c, d, e, f] = mac;
    u64::from_le_bytes([a, b, c, d, e, f, 0, 0])
}

/// Decodes the MAC address in the lower 48 bits of a number.
#[inline(always)]
pub const fn mac_bytes(number: u64) -> [u8; 6] {
    let [a, b, c, d, e, f, _, _] = number.to_le_bytes();
    [a, b, c, d, e, f]
}

/// A value of several words that is read consistently. Each word holds 48 bits of the value and a
/// generation number.
#[repr(transparent)]
#[derive(Debug)]
pub struct Versioned<const WORDS: usize>([Word; WORDS]);

impl<const WORDS: usize> Versioned<WORDS> {
    /// Returns the values if they are all from the same write, and `None` during a write.
    #[inline(always)]
    pub fn load(&self) -> Option<[u64; WORDS]> {
        let mut values = [0; WORDS];
        let mut different = 0;
        let first = self.0[0].load();
        let mut i = 0;
        while i < WORDS {
            let word = self.0[i].load();
            different |= (word ^ first) >> 48;
            values[i] = word & VALUE;
            i += 1;
        }
        if different == 0 { Some(values) } else { None }
    }

    /// Writes the lower 48 bits of each value with the next generation number. Only one writer may
    /// call this at a time.
    pub fn store(&self, values: [u64; WORDS]) {
        let generation = (self.0[0].load() >> 48).wrapping_add(1) << 48;
        for (word, value) in self.0.iter().zip(values) {
            word.store(generation | (value & VALUE));
        }
    }
}

/// The path to a peer: the interface index (0 if there is no path), the peer's MAC address, and the
/// local MAC address.
pub type PathWords = Versioned<3>;

/// A client-facing interface: its index (0 if there is none) and its MAC address.
pub type InterfaceWords = Versioned<2>;

/// The client-facing interfaces. The map has one row.
#[repr(C)]
#[derive(Debug)]
pub struct Steer {
    /// Indexed by [`vip_interface`].
    pub interfaces: [InterfaceWords; CLIENT_INTERFACES_MAX],
}

/// Encodes the value of a VIP in the VIP map: 10 bits for the group's slot, 5 for the number of the
/// VIP's interface, and 16 for the number that identifies the VIP in flow keys.
#[inline(always)]
pub const fn vip_value(slot: u32, interface: u32, number: u16) -> u32 {
    let slot = if slot > 0x3ff { 0x3ff } else { slot };
    slot | (interface & 0x1f) << 10 | (number as u32) << 15
}

#[inline(always)]
pub const fn vip_slot(value: u32) -> u32 {
    value & 0x3ff
}

/// Returns the interface number in a VIP's value, or [`NO_INTERFACE`].
#[inline(always)]
pub const fn vip_interface(value: u32) -> u32 {
    value >> 10 & 0x1f
}

/// Returns the number that identifies a VIP in flow keys.
#[inline(always)]
pub const fn vip_number(value: u32) -> u16 {
    (value >> 15) as u16
}

/// Identifies a flow by its packets to the VIP. Ports are in network byte order, and are 0 if the
/// protocol has none. The key is kept short, because the lookup time grows with its size.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FlowKey {
    /// The client's address, in the format of the VIP map.
    pub source: [u32; 4],
    /// The client's port.
    pub source_port: u16,
    /// The VIP's port.
    pub destination_port: u16,
    /// The VIP's [`vip_number`].
    pub vip: u16,
    /// The IP protocol.
    pub protocol: u8,
    /// Always 0.
    pub reserved: u8,
}

/// Flow owner: this node.
pub const FLOW_LOCAL: u32 = 1;
/// Flow owner: the other node of the move.
pub const FLOW_PEER: u32 = 2;
/// Flow owner: this node, because it had a TCP socket for the flow. The lookup is repeated after
/// [`SOCKET_LOOKUP_TTL_NS`].
pub const FLOW_SOCKET: u32 = 3;
/// Flow owner: the peer, because this node did not know the flow. The lookup is repeated after
/// [`SOCKET_LOOKUP_TTL_NS`].
pub const FLOW_REFERRED: u32 = 4;

/// There is no valid record of the flow owner.
pub const FLOW_UNKNOWN: u32 = 0;
/// The TCP flow belonged to this node before its current role, and recently had a packet that no
/// socket received. Such a flow ends in NAT or in a container.
pub const FLOW_FORMER: u32 = 5;
/// The TCP flow belonged to this node before its current role, but the record is old. The flow may
/// have ended and begun again on another node.
pub const FLOW_AGED: u32 = 6;

/// The record of a flow.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FlowState {
    /// When the flow was last seen, in nanoseconds on the boot clock. For TCP, this is when it was
    /// opened or last looked up.
    pub last_seen: u64,
    /// One of [`FLOW_LOCAL`], [`FLOW_PEER`], [`FLOW_SOCKET`] and [`FLOW_REFERRED`].
    pub flow_owner: u32,
    /// The group's slot, possibly with [`MULTIPLE_PACKETS`] set.
    pub slot: u32,
}

/// A flag in [`FlowState::slot`]: the flow has had more than one packet, so it may continue.
pub const MULTIPLE_PACKETS: u32 = 1 << 31;

impl FlowState {
    #[inline(always)]
    pub const fn record_packet(&mut self, slot: u32, flow_owner: u32, now: u64) {
        let again = self.flow_owner == flow_owner && now.saturating_sub(self.last_seen) < FLOW_AGE_NS;
        *self = Self { last_seen: now, flow_owner, slot: if again { slot | MULTIPLE_PACKETS } else { slot } };
    }

    /// Returns the owner of a TCP flow. A found socket is trusted for a limited time, and only
    /// within the role in which it was found.
    ///
    /// `since` is the time since which this node has had any role for the group, and
    /// `role_changed_at` is when its current role began.
    #[inline(always)]
    pub const fn tcp_flow_owner(&self, since: u64, role_changed_at: u64, now: u64) -> u32 {
        let age = now.saturating_sub(self.last_seen);
        if self.last_seen < since {
            return FLOW_UNKNOWN;
        }
        match self.flow_owner {
            FLOW_PEER => FLOW_PEER,
            FLOW_SOCKET | FLOW_REFERRED if age >= SOCKET_LOOKUP_TTL_NS - RECENT_NS => FLOW_UNKNOWN,
            FLOW_REFERRED => FLOW_REFERRED,
            flow_owner if self.last_seen >= role_changed_at => flow_owner,
            FLOW_LOCAL if age < FLOW_AGE_NS => FLOW_FORMER,
            FLOW_LOCAL => FLOW_AGED,
            _ => FLOW_UNKNOWN,
        }
    }
}

/// Identifies the fragments of one packet.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FragmentKey {
    /// The client's address.
    pub source: [u32; 4],
    /// The VIP.
    pub destination: [u32; 4],
    /// The IP identification, which has 16 bits in IPv4 and 32 in IPv6.
    pub id: u32,
    /// The IP protocol.
    pub protocol: u32,
}

const _: () = assert!(size_of::<Steer>() == 2 * CLIENT_INTERFACES_MAX * 8);
const _: () = assert!(size_of::<Steer>().is_multiple_of(64));
const _: () = assert!(size_of::<FlowKey>() == 24);
const _: () = assert!(size_of::<FlowState>() == 16);
const _: () = assert!(size_of::<FragmentKey>() == 40);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{layout::SLOTS, vips::USE_HASH_MAP};

    #[test]
    fn a_torn_value_is_not_returned() {
        let path = Versioned::<3>([const { Word::new(0) }; 3]);
        assert_eq!(path.load(), Some([0; 3]));
        path.store([7, VALUE, 1]);
        assert_eq!(path.load(), Some([7, VALUE, 1]));
        // Simulate what a reader sees in the middle of the next write.
        let before = path.0[1].load();
        path.store([7, 5, 1]);
        let after = path.0[1].load();
        path.0[1].store(before);
        assert_eq!(path.load(), None);
        path.0[1].store(after);
        assert_eq!(path.load(), Some([7, 5, 1]));
        for _ in 0..70_000 {
            path.store([1, 2, 3]);
        }
        assert_eq!(path.load(), Some([1, 2, 3]));
    }

    /// While the group was away, a client may have reused the port on the other node.
    #[test]
    fn a_flow_record_from_before_a_move_is_trusted_only_while_recent() {
        let second = 1_000_000_000;
        let mut flow = FlowState::default();
        flow.record_packet(3, FLOW_LOCAL, 100 * second);
        assert_eq!(flow.slot, 3);
        let flow_owner = |flow: &FlowState, role_changed_at: u64, now: u64| {
            flow.tcp_flow_owner(50 * second, role_changed_at * second, now * second)
        };
        assert_eq!(flow_owner(&flow, 90, 500), FLOW_LOCAL, "the role is the same");
        assert_eq!(flow_owner(&flow, 110, 129), FLOW_FORMER);
        assert_eq!(flow_owner(&flow, 110, 130), FLOW_AGED);
        assert_eq!(
            flow.tcp_flow_owner(101 * second, 110 * second, 111 * second),
            FLOW_UNKNOWN,
            "the group was elsewhere"
        );
        flow.record_packet(3, FLOW_LOCAL, 129 * second);
        assert_eq!((flow.slot, flow_owner(&flow, 130, 150)), (3 | MULTIPLE_PACKETS, FLOW_FORMER));
        flow.record_packet(3, FLOW_PEER, 130 * second);
        assert_eq!(flow.slot, 3, "a different flow");
    }

    #[test]
    fn mac_addresses_and_vip_values_round_trip() {
        let mac = [2, 3, 4, 5, 6, 0xff];
        assert_eq!(mac_bytes(mac_number(mac)), mac);
        assert_eq!(mac_bytes(mac_number(mac) ^ MAC_FLIPPED_BIT), [0, 3, 4, 5, 6, 0xff]);
        let value = vip_value(255, 15, 7);
        assert_eq!((vip_slot(value), vip_interface(value), vip_number(value)), (255, 15, 7));
        // An oversized slot must map to no row, and must not collide with a sentinel.
        let value = vip_value(100_000, NO_INTERFACE, u16::MAX);
        assert_eq!((vip_slot(value), vip_interface(value), vip_number(value)), (0x3ff, NO_INTERFACE, u16::MAX));
        assert!(value < USE_HASH_MAP && vip_slot(value) as usize >= SLOTS);
    }
}
