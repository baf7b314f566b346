//! Steering between the two nodes of a move. The sender addresses a frame to the peer's MAC
//! address, and the receiver redirects it to the ingress of the VIP's interface.
//!
//! On the receiver, the packet mark carries the frame's origin from this program to the gate.

use aya_ebpf::{macros::classifier, programs::TcContext};
use baton_ebpf::{
    layout::{Control, Peer, ROLE_CLOSED, gate_peer, gate_role},
    packet::macs,
    steering::{MAC_FLIPPED_BIT, MARK_FROM_PEER, tunnel_mac, vip_interface},
};

use super::{
    frame::{
        ETHERTYPE_ARP, Frame, PACKET_OTHERHOST, TC_NEXT, clone_to_egress, is_untagged_unicast, mark, redirect_egress,
        redirect_ingress, rewrite_macs, set_packet_type,
    },
    maps::{CONTROL, GATE, PEER, STEER},
    path_probe,
    vip::{NO_VIP, VipPacket, find},
};

/// Whether an interface is a backplane link.
#[inline(always)]
pub fn is_link(control: &Control, ifindex: u32) -> bool {
    let wanted = u64::from(ifindex);
    let mut found = false;
    for known in &control.link_ifindex {
        found |= known.load() == wanted;
    }
    found
}

/// Whether the frame's source MAC address is the peer's.
#[inline(always)]
pub fn is_from_peer(frame: &TcContext, peer: u8) -> bool {
    let (Some(head), Some(row)) = (frame.linear::<12>(), PEER.get(u32::from(peer))) else {
        return false;
    };
    let [_, source] = macs(head);
    for link in &row.links {
        let known = link.mac.load();
        // Across a router, heartbeats come from the same MAC address as the clients' packets.
        if known != 0
            && (source ^ known) & !MAC_FLIPPED_BIT == 0
            && (link.needs_proof.load() == 0 || link.proven_mac.load() == known)
        {
            return true;
        }
    }
    source == tunnel_mac(peer)
}

/// Whether the peer's host was seen within about the time that a lease takes to expire
/// (docs/internals/safety.md, rule 2).
#[inline(always)]
fn is_alive(control: &Control, peer: &Peer, now: u64) -> bool {
    let lease = control.lease_ns.load();
    let hold = lease + lease / 4 + 500_000;
    let (heartbeat, host) = (peer.last_seen.load(), peer.host_seen.load());
    let last = if heartbeat > host { heartbeat } else { host };
    now < last + hold
}

/// Addresses the frame to the peer, and returns the interface to send it through. Returns 0 if
/// there is no path or the peer's host is unreachable.
#[inline(always)]
fn address_to_peer(frame: &TcContext, control: &Control, peer: u8, now: u64) -> u32 {
    let Some(row) = PEER.get(u32::from(peer)) else {
        return 0;
    };
    let Some([ifindex, theirs, ours]) = row.path.load() else {
        return 0;
    };
    if ifindex == 0 || !is_alive(control, row, now) {
        return 0;
    }
    if !rewrite_macs(frame, |_| [theirs, ours]) {
        return 0;
    }
    ifindex as u32
}

/// Sends the packet to the peer. Returns `None` and leaves the packet unchanged if there is no path.
#[inline(always)]
pub fn send(frame: &TcContext, control: &Control, peer: u8, now: u64) -> Option<i32> {
    match address_to_peer(frame, control, peer, now) {
        0 => None,
        ifindex => Some(redirect_egress(ifindex)),
    }
}

/// Sends a copy of the packet to the peer, and leaves the packet unchanged. Returns false if there
/// is no path.
#[inline(always)]
pub fn copy(frame: &TcContext, control: &Control, peer: u8, now: u64) -> bool {
    let Some(before) = frame.linear::<12>().map(macs) else {
        return false;
    };
    let ifindex = address_to_peer(frame, control, peer, now);
    if ifindex == 0 {
        return false;
    }
    let sent = clone_to_egress(frame, ifindex);
    rewrite_macs(frame, |_| before) && sent
}

/// Returns the index and the MAC address of a VIP's interface, or zeros if it has none on this machine.
#[inline(always)]
pub fn interface_of(parsed: &VipPacket) -> [u64; 2] {
    if let Some(steer) = STEER.get(0)
        && let Some(interface) = steer.interfaces.get(vip_interface(parsed.vip) as usize)
        && let Some(interface) = interface.load()
    {
        return interface;
    }
    [0, 0]
}

#[inline(always)]
fn is_arp_request(frame: &TcContext) -> bool {
    frame.get::<[u8; 2]>(12) == Some(ETHERTYPE_ARP) && frame.get::<[u8; 2]>(14 + 6) == Some([0, 1])
}

/// Redirects packets that the peer of a move has steered here to the VIP's interface.
#[inline(always)]
pub fn ingress(frame: &TcContext) -> i32 {
    let Some(control) = CONTROL.get(0) else {
        return frame.drop();
    };
    let parsed = find(frame, control, true);
    // If an interface is both client-facing and a backplane link, this program sees the packets
    // that it redirected a second time.
    if parsed.vip == NO_VIP || mark(frame) == MARK_FROM_PEER || frame.is_for_other_interface() {
        return frame.pass();
    }
    let parsed = parsed.opaque(frame);
    let [ifindex, mac] = interface_of(&parsed);
    let is_vip_interface = ifindex == u64::from(frame.ifindex());
    if parsed.neighbour {
        // Linux answers ARP on every card that hears the request, which would draw the clients onto the
        // backplane. A macvlan above this card must still get the frame, so it is not dropped.
        if ifindex != 0 && !is_vip_interface && is_arp_request(frame) {
            set_packet_type(frame, PACKET_OTHERHOST);
        }
        return frame.pass();
    }
    if parsed.network != 14 || !is_untagged_unicast(frame) {
        return frame.pass();
    }
    let action = path_probe::receive(frame, control, &parsed);
    // On the VIP's own interface, the gate determines the origin from the source MAC address.
    if action != TC_NEXT || is_vip_interface {
        return action;
    }
    let Some(group) = GATE.get(parsed.slot()) else {
        return frame.drop();
    };
    let word = group.word.load();
    let peer = gate_peer(word);
    let is_steered = gate_role(word) != ROLE_CLOSED && peer != 0 && is_from_peer(frame, peer);
    if !is_steered && is_link(control, frame.ifindex()) {
        // A link has the gate, which decides on a client's packet. The tunnel has no clients.
        return frame.pass();
    }
    if !is_steered || ifindex == 0 || mac == 0 || !rewrite_macs(frame, |[_, from]| [mac, from]) {
        group.dropped_backplane.add(1);
        return frame.drop();
    }
    frame.set_mark(MARK_FROM_PEER);
    redirect_ingress(ifindex as u32)
}

/// tc ingress of the tunnel.
#[classifier]
pub fn steer_ingress(ctx: TcContext) -> i32 {
    ingress(&ctx)
}
