//! Virtual MAC addresses, for networks whose hosts ignore gratuitous ARP.
//!
//! Frames from a group's VIPs carry its virtual MAC address, including in ARP and neighbor
//! discovery payloads. Frames to that address are accepted while this node owns or drains the
//! group.
//!
//! Only the owner sends from the virtual address, so that a switch learns only one port for it. A
//! draining node sends from its own address. These programs run next to the gate, which decides
//! what passes, and only on the interfaces of groups that have a virtual MAC address.

use aya_ebpf::{helpers::generated::bpf_l4_csum_replace, macros::classifier, programs::TcContext};
use baton_ebpf::{
    layout::{ROLE_DRAIN, ROLE_OWNER, gate_role},
    steering::{mac_bytes, mac_number},
};

use super::{
    frame::{ETHERTYPE_ARP, Frame, ICMPV6, PACKET_HOST, PACKET_OTHERHOST, difference, packet_type, set_packet_type},
    maps::{CONTROL, GATE, MACS},
    snapshot::GateSnapshot,
    vip::{NO_VIP, VipPacket, find},
};

/// The offsets of the source MAC address in a frame, and of the sender MAC address in an untagged
/// ARP packet.
const SENDER: u32 = 6;
const ARP_SENDER: u32 = 22;
/// The offset of the first option in a solicitation or advertisement (RFC 4861, 4.3 and 4.4).
const OPTION: u32 = 24;
const OPTION_SOURCE: u8 = 1;
const OPTION_TARGET: u8 = 2;
/// The offset of the ICMPv6 checksum.
const CHECKSUM: u32 = 2;

#[inline(always)]
fn egress(frame: &TcContext) {
    let Some(control) = CONTROL.get(0) else {
        return;
    };
    let parsed = find(frame, control, false);
    if parsed.vip == NO_VIP {
        return;
    }
    let Some(group) = GATE.get(parsed.slot()) else {
        return;
    };
    let mac = group.mac.load();
    if mac == 0 || gate_role(group.word.load()) != ROLE_OWNER {
        return;
    }
    let mac = mac_bytes(mac);
    if parsed.neighbour {
        rewrite_payload(frame, &parsed, mac);
    }
    frame.put(SENDER, &mac);
}

/// Rewrites the MAC address in the ARP or neighbor discovery payload, which is the one that
/// neighbors cache.
#[inline(always)]
fn rewrite_payload(frame: &TcContext, parsed: &VipPacket, mac: [u8; 6]) {
    if parsed.protocol != ICMPV6 {
        if frame.get::<[u8; 2]>(12) == Some(ETHERTYPE_ARP) {
            frame.put(ARP_SENDER, &mac);
        }
        return;
    }
    let at = parsed.transport + OPTION;
    let Some(old) = frame.get::<[u8; 8]>(at) else {
        return;
    };
    if (old[0] != OPTION_SOURCE && old[0] != OPTION_TARGET) || old[1] != 1 {
        return;
    }
    let [a, b, c, d, e, f] = mac;
    let new = [old[0], old[1], a, b, c, d, e, f];
    let change = difference(&mut [u64::from_ne_bytes(old), 0], &mut [u64::from_ne_bytes(new), 0]);
    if frame.put(at, &new) {
        // SAFETY: the context is valid, and the other arguments are integers. With flags of 0, the
        // value is a difference, and the checksum may be any number.
        unsafe { bpf_l4_csum_replace(frame.skb.skb, parsed.transport + CHECKSUM, 0, change as u64, 0) };
    }
}

#[inline(always)]
fn ingress(frame: &TcContext) {
    if packet_type(frame) != PACKET_OTHERHOST {
        return;
    }
    let Some(mac) = frame.get::<[u8; 6]>(0) else {
        return;
    };
    // SAFETY: the value is copied immediately.
    let Some(slot) = (unsafe { MACS.get(&mac_number(mac)) }).copied() else {
        return;
    };
    let (Some(group), Some(control)) = (GATE.get(slot), CONTROL.get(0)) else {
        return;
    };
    let gate = GateSnapshot::take(group, control);
    // The target of a move is not addressed by the virtual MAC address yet. If the network
    // delivered a frame to both nodes, the target would steer a duplicate.
    let role = gate.role();
    if (role == ROLE_OWNER || role == ROLE_DRAIN) && gate.has_lease() {
        set_packet_type(frame, PACKET_HOST);
    }
}

/// tc egress of a client-facing interface.
#[classifier]
pub fn mac_egress(ctx: TcContext) -> i32 {
    egress(&ctx);
    ctx.pass()
}

/// tc ingress of a client-facing interface. This program runs before the gate.
#[classifier]
pub fn mac_ingress(ctx: TcContext) -> i32 {
    ingress(&ctx);
    ctx.pass()
}
