//! The gate on interfaces without an Ethernet header: tun, WireGuard, PPP, InfiniBand and IP
//! tunnels.
//!
//! Their link-layer headers differ, so these programs read relative to the network header. Such an
//! interface is never client-facing: it carries no ARP for a VIP, and nothing is steered from it.

use aya_ebpf::{EbpfContext, helpers::generated::bpf_skb_load_bytes_relative, macros::classifier, programs::TcContext};
use baton_ebpf::{
    layout::{Control, ROLE_CLOSED, ROLE_OWNER, gate_role},
    steering::vip_slot,
};

use super::{
    frame::{ETHERTYPE_IPV4, ETHERTYPE_IPV6, Frame, ICMPV6, TCP, UDP},
    maps::{CONTROL, GATE},
    origin::{mark_source_vip, only_forwarded},
    snapshot::GateSnapshot,
    tcp_close::{TcpStart, is_bare_fin_or_rst},
    vip::{ACK, Address, NO_VIP, NOT_A_VIP, SYN, VipPacket, mapped, vip},
    zeroed::zeroed,
};

/// `BPF_HDR_START_NET` in linux/bpf.h.
const FROM_NETWORK_HEADER: u32 = 1;

/// Reads plain bytes at an offset from the network header. Returns false if the packet is too short.
#[inline(always)]
fn load<T: Copy>(frame: &TcContext, offset: u32, value: &mut T) -> bool {
    let (to, size) = ((value as *mut T).cast(), size_of::<T>() as u32);
    // SAFETY: the helper writes the whole value or fails.
    unsafe { bpf_skb_load_bytes_relative(frame.as_ptr(), offset, to, size, FROM_NETWORK_HEADER) == 0 }
}

#[inline(always)]
fn ethertype(frame: &TcContext) -> [u8; 2] {
    // SAFETY: the kernel passes a valid context.
    (unsafe { (*frame.skb.skb).protocol } as u16).to_ne_bytes()
}

/// Looks up the packet's destination or source address. Returns [`NO_VIP`] if it is not a VIP.
#[inline(always)]
fn find_vip(frame: &TcContext, control: &Control, destination: bool) -> u32 {
    if ethertype(frame) == ETHERTYPE_IPV4 {
        let mut address = [0; 4];
        if load(frame, if destination { 16 } else { 12 }, &mut address) {
            return vip(control, &mapped(address));
        }
    } else if ethertype(frame) == ETHERTYPE_IPV6 {
        // SAFETY: the address consists of plain words.
        let mut address: Address = unsafe { zeroed() };
        if load(frame, if destination { 24 } else { 8 }, &mut address) {
            return vip(control, &address);
        }
    }
    NO_VIP
}

/// Whether the packet may open a TCP connection. One with IPv6 extension headers is assumed to.
#[inline(always)]
fn opens_connection(frame: &TcContext) -> bool {
    let mut header = [0u8; 10];
    if !load(frame, 0, &mut header) {
        return true;
    }
    let transport = if ethertype(frame) == ETHERTYPE_IPV4 {
        let later_fragment = u16::from_be_bytes([header[6], header[7]]) & 0x1fff != 0;
        if header[9] != TCP || later_fragment {
            return false;
        }
        u32::from(header[0] & 0x0f) * 4
    } else if header[6] == TCP {
        40
    } else {
        return header[6] != UDP && header[6] != ICMPV6;
    };
    let mut flags = 0u8;
    !load(frame, transport + 13, &mut flags) || flags & (SYN | ACK) == SYN
}

/// Whether the packet is a FIN or RST without data.
#[inline(always)]
fn ends_connection(frame: &TcContext) -> bool {
    let (mut ip, mut tcp): ([u8; 10], TcpStart) = ([0; 10], [0; 14]);
    if !load(frame, 0, &mut ip) {
        return false;
    }
    let field = |at: usize| u32::from(u16::from_be_bytes([ip[at], ip[at + 1]]));
    let (is_tcp, transport, length) = if ethertype(frame) == ETHERTYPE_IPV4 {
        let header = u32::from(ip[0] & 0x0f) * 4;
        (ip[9] == TCP && field(6) & 0x3fff == 0, header, field(2).wrapping_sub(header))
    } else {
        (ip[6] == TCP, 40, field(4))
    };
    is_tcp && load(frame, transport, &mut tcp) && is_bare_fin_or_rst(&tcp, length)
}

/// tc ingress. Marks forwarded packets, and drops new connections while a planned move has the VIP
/// on this node's loopback interface although another node owns it.
#[classifier]
pub fn tunnel_ingress(ctx: TcContext) -> i32 {
    let Some(control) = CONTROL.get(0) else {
        return ctx.drop();
    };
    mark_source_vip(&ctx, find_vip(&ctx, control, false));
    let vip = find_vip(&ctx, control, true);
    if vip == NO_VIP {
        return ctx.pass();
    }
    let Some(group) = GATE.get(vip_slot(vip)) else {
        return ctx.pass();
    };
    // With a closed gate the packet may be on its way to the owner. A local reply is dropped at egress.
    let role = gate_role(group.word.load());
    if role == ROLE_CLOSED || role == ROLE_OWNER || !opens_connection(&ctx) {
        return ctx.pass();
    }
    group.dropped_other.add(1);
    ctx.drop()
}

/// tc egress. Applies the rule of `gate_other`.
#[classifier]
pub fn tunnel_egress(ctx: TcContext) -> i32 {
    let Some(control) = CONTROL.get(0) else {
        return ctx.drop();
    };
    let vip = find_vip(&ctx, control, false);
    if vip == NO_VIP {
        return ctx.pass();
    }
    let Some(group) = GATE.get(vip_slot(vip)) else {
        return ctx.drop();
    };
    let gate = GateSnapshot::take(group, control);
    let passes =
        if gate.is_open() { gate.role() == ROLE_OWNER || !opens_connection(&ctx) } else { ends_connection(&ctx) };
    if passes || only_forwarded(&ctx, &VipPacket { vip, ..NOT_A_VIP }) {
        return ctx.pass();
    }
    group.dropped_other.add(1);
    ctx.drop()
}
