//! Returns the peers' [path probes](baton_ebpf::path_probe), and counts this node's when they come back.

use aya_ebpf::programs::TcContext;
use baton_ebpf::{
    index::masked,
    layout::Control,
    packet::macs,
    path_probe::{HOP_LIMIT, Payload, TCP_HEADER_BYTES, TUNNEL, echo_increment},
    steering::{mac_number, tunnel_mac},
    wire::LINKS_MAX,
};

use super::{
    frame::{Frame, TC_NEXT, TCP, redirect_egress, rewrite_macs},
    hop_limit,
    maps::PEER,
    vip::VipPacket,
};

/// Returns the tc action for a probe, or [`TC_NEXT`] for any other packet.
#[inline(always)]
pub fn receive(frame: &TcContext, control: &Control, parsed: &VipPacket) -> i32 {
    if parsed.protocol != TCP || hop_limit::read(frame) != HOP_LIMIT {
        return TC_NEXT;
    }
    let port = (control.port.load() as u16).to_be();
    if !frame.get::<[u16; 2]>(parsed.transport).is_some_and(|[from, to]| from == port && to == port) {
        return TC_NEXT;
    }
    let Some(probe) = frame.get::<Payload>(parsed.transport + TCP_HEADER_BYTES) else {
        return TC_NEXT;
    };
    if u64::from(u32::from_le_bytes(probe.cluster)) != control.cluster.load() {
        return TC_NEXT;
    }
    let Some([_, source]) = frame.linear::<12>().map(macs) else {
        return frame.drop();
    };
    let me = control.me.load() as u8;
    let has_returned = probe.sender == me;
    if !has_returned && (probe.receiver != me || source != mac_number(probe.sender_mac)) {
        return frame.drop();
    }
    let other = if has_returned { probe.receiver } else { probe.sender };
    let Some(peer) = PEER.get(u32::from(other)) else {
        return frame.drop();
    };
    let increment = if has_returned { echo_increment(parsed.ipv6 != 0) } else { 0 };
    if usize::from(probe.path) == TUNNEL && source == tunnel_mac(other) {
        peer.tunnel_echoes.add(increment);
    } else if let Some(link) = peer.links.get(masked(usize::from(probe.path), LINKS_MAX - 1))
        && source == link.mac.load()
    {
        link.proven_mac.store(source);
        link.echoes.add(increment);
    } else {
        return frame.drop();
    }
    if has_returned || !rewrite_macs(frame, |[to, from]| [from, to]) {
        return frame.drop();
    }
    redirect_egress(frame.ifindex())
}
