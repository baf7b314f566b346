//! Steering between the two nodes of a move. The sender addresses a frame to the peer's MAC
//! address, and the receiver redirects it to the ingress of the VIP's interface.
//!
//! A frame that must not be sent back has one bit of its source MAC address flipped
//! ([`MAC_FINAL`]). On the receiver, the packet mark carries the frame's origin from this program
//! to the gate.

use aya_ebpf::{macros::classifier, programs::TcContext};
use baton_ebpf::{
    layout::{Control, Peer, ROLE_CLOSED, gate_peer, gate_role},
    packet::macs,
    steering::{MAC_FINAL, MARK_FINAL, MARK_FROM_PEER, Steer, is_steering_mark, vip_interface},
};

use super::{
    frame::{Frame, clone_to_egress, is_untagged_unicast, mark, redirect_egress, redirect_ingress, rewrite_macs},
    maps::{CONTROL, GATE, PEER, STEER},
    vip::{NO_VIP, find},
};

/// Where a packet came from. These are integers so that their value can be hidden from the
/// verifier.
pub mod origin_kind {
    /// From a client.
    pub const CLIENT: u32 = 0;
    /// From the peer, over the backplane.
    pub const PEER: u32 = 1;
    /// From the peer, and must not be sent back.
    pub const FINAL: u32 = 2;
}

/// Returns the origin of a packet on a client-facing interface. If the interface is also a
/// backplane link, the source MAC address decides.
#[inline(always)]
pub fn origin(frame: &TcContext, control: &Control, peer: u8, mark: u32) -> u32 {
    if mark == MARK_FROM_PEER {
        return origin_kind::PEER;
    }
    if mark == MARK_FINAL {
        return origin_kind::FINAL;
    }
    if !is_link(control, frame.ifindex()) {
        return origin_kind::CLIENT;
    }
    sender(frame, peer)
}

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

/// Returns the origin according to the source MAC address. Any sender other than the peer counts as
/// a client.
#[inline(always)]
fn sender(frame: &TcContext, peer: u8) -> u32 {
    let (Some(head), Some(row)) = (frame.linear::<12>(), PEER.get(u32::from(peer))) else {
        return origin_kind::CLIENT;
    };
    let [_, source] = macs(head);
    let mut origin = origin_kind::CLIENT;
    for link in &row.links {
        let known = link.mac.load();
        if known == 0 {
            continue;
        }
        if source == known {
            origin = origin_kind::PEER;
        } else if source == known ^ MAC_FINAL {
            origin = origin_kind::FINAL;
        }
    }
    origin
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
fn address_to_peer(frame: &TcContext, control: &Control, peer: u8, back: bool, now: u64) -> u32 {
    let Some(row) = PEER.get(u32::from(peer)) else {
        return 0;
    };
    let Some([ifindex, theirs, ours]) = row.path.load() else {
        return 0;
    };
    if ifindex == 0 || !is_alive(control, row, now) {
        return 0;
    }
    let ours = if back { ours ^ MAC_FINAL } else { ours };
    if !rewrite_macs(frame, |_| [theirs, ours]) {
        return 0;
    }
    ifindex as u32
}

/// Sends the packet to the peer, marked as final if `back` is set. Returns `None` and leaves the
/// packet unchanged if there is no path.
#[inline(always)]
pub fn send(frame: &TcContext, control: &Control, peer: u8, back: bool, now: u64) -> Option<i32> {
    match address_to_peer(frame, control, peer, back, now) {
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
    let ifindex = address_to_peer(frame, control, peer, false, now);
    if ifindex == 0 {
        return false;
    }
    let sent = clone_to_egress(frame, ifindex);
    rewrite_macs(frame, |_| before) && sent
}

#[inline(always)]
fn is_client_facing(steer: &Steer, ifindex: u32) -> bool {
    steer.interfaces.iter().any(|interface| interface.load().is_some_and(|[known, _]| known == u64::from(ifindex)))
}

#[inline(always)]
fn ingress(frame: &TcContext) -> i32 {
    let Some(control) = CONTROL.get(0) else {
        return frame.drop();
    };
    let parsed = find(frame, control, true);
    // If an interface is both client-facing and a backplane link, this program sees the packets
    // that it redirected a second time.
    if parsed.vip == NO_VIP || is_steering_mark(mark(frame)) {
        return frame.pass();
    }
    // Tagged frames belong to VLAN interfaces on top of this one, and frames for other hosts are
    // not ours.
    if parsed.neighbour || parsed.network != 14 || !is_untagged_unicast(frame) {
        return frame.pass();
    }
    let (Some(group), Some(steer)) = (GATE.get(parsed.slot()), STEER.get(0)) else {
        return frame.drop();
    };
    let (mut ifindex, mut mac) = (0, 0);
    if let Some(interface) = steer.interfaces.get(vip_interface(parsed.vip) as usize)
        && let Some(interface) = interface.load()
    {
        [ifindex, mac] = interface;
    }
    if ifindex == u64::from(frame.ifindex()) {
        // The gate is on this same interface, and determines the origin from the source MAC
        // address.
        return frame.pass();
    }
    let word = group.word.load();
    let peer = gate_peer(word);
    let origin = if gate_role(word) == ROLE_CLOSED || peer == 0 { origin_kind::CLIENT } else { sender(frame, peer) };
    if origin == origin_kind::CLIENT && is_client_facing(steer, frame.ifindex()) {
        // A client on this network addresses a VIP of another one. The gate here has decided.
        return frame.pass();
    }
    if origin == origin_kind::CLIENT || ifindex == 0 || mac == 0 || !rewrite_macs(frame, |[_, from]| [mac, from]) {
        group.dropped_backplane.add(1);
        return frame.drop();
    }
    frame.set_mark(if origin == origin_kind::FINAL { MARK_FINAL } else { MARK_FROM_PEER });
    redirect_ingress(ifindex as u32)
}

/// tc ingress of a backplane link. Redirects packets that the peer of a move has steered here to
/// the VIP's interface.
#[classifier]
pub fn steer_ingress(ctx: TcContext) -> i32 {
    ingress(&ctx)
}
