//! The heartbeat programs. At ingress (tc or XDP), they verify, record and acknowledge heartbeats.
//! At egress, they timestamp and sign them.

use core::mem::MaybeUninit;

use aya_ebpf::{helpers::generated::bpf_ktime_get_boot_ns, programs::TcContext};
#[cfg(not(feature = "no-exchange"))]
use aya_ebpf::{
    macros::{classifier, xdp},
    programs::XdpContext,
};
use baton_ebpf::{
    layout::{Control, Counters},
    receive::{Verdict, receive},
    steering::mac_number,
    wire::{BYTES, KIND_HEARTBEAT, LINKS_MAX, MAGIC, SIDE_MAGIC, Words, tag},
};

use super::{
    frame::{
        ETHERTYPE_IPV4, ETHERTYPE_IPV6, ETHERTYPE_QINQ, ETHERTYPE_VLAN, Frame, Head, UDP, difference, head,
        is_forwarded,
    },
    maps::{CONTROL, COUNTERS, PEER},
    vip::{Address, NO_VIP, mapped, vip},
};

/// A UDP header followed by a heartbeat, so that both can be written back in one call.
#[derive(Clone, Copy)]
#[repr(C)]
struct Datagram {
    ports: [[u8; 2]; 2],
    length: [u8; 2],
    check: u16,
    words: Words,
}

/// The length field of a heartbeat's UDP header.
const UDP_LENGTH: [u8; 2] = ((BYTES + 8) as u16).to_be_bytes();

/// The headers of an unfragmented UDP packet, and their offsets.
struct Udp {
    network: u32,
    transport: u32,
    ipv6: bool,
    head: Head,
    /// Source port, destination port, length, checksum.
    header: [[u8; 2]; 4],
}

/// Reads a packet that begins with its IP header.
#[inline(always)]
fn bare_head<F: Frame>(frame: &F) -> Option<Head> {
    let ip: [u8; 20] = frame.get(0)?;
    Some(Head { macs: [[0; 6]; 2], ethertype: if ip[0] >> 4 == 4 { ETHERTYPE_IPV4 } else { ETHERTYPE_IPV6 }, ip })
}

/// Finds the UDP header. Returns `None` for other protocols and for fragments.
#[inline(always)]
fn udp<F: Frame>(frame: &F, is_tunnel: bool) -> Option<Udp> {
    let (network, head) = if is_tunnel { (0, bare_head(frame)?) } else { head(frame)? };
    let (transport, ipv6) = if head.ethertype == ETHERTYPE_IPV4 {
        let fragment = u16::from_be_bytes([head.ip[6], head.ip[7]]) & 0x3fff;
        if head.ip[9] != UDP || fragment != 0 {
            return None;
        }
        (network + u32::from(head.ip[0] & 0x0f) * 4, false)
    } else if head.ethertype == ETHERTYPE_IPV6 && head.ip[6] == UDP {
        (network + 40, true)
    } else {
        return None;
    };
    let header = frame.get(transport)?;
    Some(Udp { network, transport, ipv6, head, header })
}

/// Returns the link number of an interface, or 0 if user space has not listed it.
#[inline(always)]
fn link(control: &Control, ifindex: u32) -> usize {
    let mut found = 0;
    for (link, known) in control.link_ifindex.iter().enumerate() {
        if known.load() == u64::from(ifindex) {
            found = link;
        }
    }
    found & (LINKS_MAX - 1)
}

/// Whether the packet is certainly not a heartbeat, decided without copying it. `port_at` is 0 for
/// the source port and 2 for the destination port. Packets with VLAN tags, IP options or nonlinear
/// headers are left to [`udp`].
#[inline(always)]
fn is_not_heartbeat<F: Frame>(frame: &F, control: &Control, port_at: usize) -> bool {
    let Some(packet) = frame.linear::<38>() else {
        return false;
    };
    let ethertype = [packet[12], packet[13]];
    let port = if ethertype == ETHERTYPE_IPV4 {
        if packet[23] != UDP {
            return true;
        }
        if packet[14] != 0x45 {
            return false;
        }
        [packet[34 + port_at], packet[35 + port_at]]
    } else if ethertype == ETHERTYPE_IPV6 {
        if packet[20] != UDP {
            return true;
        }
        let Some(packet) = frame.linear::<58>() else {
            return false;
        };
        [packet[54 + port_at], packet[55 + port_at]]
    } else {
        return ethertype != ETHERTYPE_VLAN && ethertype != ETHERTYPE_QINQ;
    };
    u64::from(u16::from_be_bytes(port)) != control.port.load()
}

#[inline(always)]
pub fn ingress<F: Frame>(frame: &F, is_tunnel: bool) -> F::Action {
    let Some(control) = CONTROL.get(0) else {
        return frame.pass();
    };
    if !is_tunnel && is_not_heartbeat(frame, control, 2) {
        return frame.pass();
    }
    if frame.is_for_other_interface() {
        return frame.pass();
    }
    let Some(udp) = udp(frame, is_tunnel) else {
        return frame.pass();
    };
    let port = u64::from(u16::from_be_bytes(udp.header[1]));
    if port != control.port.load() || port == 0 || to_vip(frame, control, &udp) {
        return frame.pass();
    }
    if frame.get::<u32>(udp.transport + 8) == Some(u32::from_ne_bytes(SIDE_MAGIC)) {
        return frame.pass();
    }
    let arrival = link(control, frame.ifindex());
    let Some(counters) = COUNTERS.get(arrival as u32) else {
        return frame.pass();
    };
    // Zeroing the buffer would need a function call, for which kernels before 6.6 leave no stack
    // space.
    let mut datagram = MaybeUninit::<Datagram>::uninit();
    if udp.header[2] != UDP_LENGTH || !frame.fill(udp.transport, &mut datagram) {
        counters.malformed.add(1);
        // The datagram may belong to another machine, for which this one routes.
        return frame.pass();
    }
    // SAFETY: the whole value was filled, and any bit pattern is valid.
    let datagram = unsafe { datagram.assume_init_mut() };
    // Replying to a broadcast would make a multicast address our source.
    if udp.head.macs[0][0] & 1 != 0 {
        counters.stray.add(1);
        return frame.drop();
    }
    let source = mac_number(udp.head.macs[1]);
    let changed = changing_words(&datagram.words);
    // SAFETY: the helper takes no arguments.
    let now = unsafe { bpf_ktime_get_boot_ns() };
    let verdict = receive(control, counters, arrival, source, |node| PEER.get(node as u32), &mut datagram.words, now);
    match verdict {
        Verdict::Pass => frame.pass(),
        Verdict::Consumed => frame.drop(),
        Verdict::Acknowledge => match reflect(frame, &udp, datagram, changed) {
            Some(()) => frame.bounce(),
            None => frame.drop(),
        },
    }
}

/// Whether the datagram is addressed to a VIP. Such a datagram comes from a client, and was steered
/// here during a move.
#[inline(always)]
fn to_vip<F: Frame>(frame: &F, control: &Control, udp: &Udp) -> bool {
    let address = if udp.ipv6 {
        frame.get::<Address>(udp.network + 24)
    } else {
        let ip = &udp.head.ip;
        Some(mapped([ip[16], ip[17], ip[18], ip[19]]))
    };
    match address {
        Some(address) => vip(control, &address) != NO_VIP,
        None => false,
    }
}

/// Returns the words in which an acknowledgment differs from its heartbeat, for the checksum. Two
/// of them are added in one's complement, because the stack has no room for a third.
#[inline(always)]
fn changing_words(words: &Words) -> [u64; 2] {
    let (sum, carry) = words[1].overflowing_add(words[5]);
    [sum.wrapping_add(u64::from(carry)), words[8]]
}

/// Turns the packet into its reply in place. Swapping the addresses and ports changes neither
/// checksum, so only the payload affects the UDP checksum. `changed` is the heartbeat's
/// [`changing_words`].
#[inline(always)]
fn reflect<F: Frame>(frame: &F, udp: &Udp, datagram: &mut Datagram, changed: [u64; 2]) -> Option<()> {
    let done = if udp.ipv6 {
        let [from, to]: [[u32; 4]; 2] = frame.get(udp.network + 8)?;
        frame.put(udp.network + 8, &[to, from])
    } else {
        let [from, to]: [[u8; 4]; 2] = frame.get(udp.network + 12)?;
        frame.put(udp.network + 12, &[to, from])
    };
    let [to, from] = udp.head.macs;
    datagram.ports.swap(0, 1);
    if !done || (udp.network != 0 && !frame.put(0, &[from, to])) || !frame.put(udp.transport, datagram) {
        return None;
    }
    let now = changing_words(&datagram.words);
    fix_udp_checksum(frame, udp, datagram.check, changed, now)
}

/// Updates the UDP checksum after the payload has changed. A packet without a checksum stays
/// without one.
#[inline(always)]
fn fix_udp_checksum<F: Frame>(frame: &F, udp: &Udp, check: u16, mut from: [u64; 2], mut to: [u64; 2]) -> Option<()> {
    if check == 0 || frame.fix_checksum(udp.transport + 6, check, difference(&mut from, &mut to)) {
        Some(())
    } else {
        None
    }
}

#[inline(always)]
pub fn egress(frame: &TcContext, is_tunnel: bool) -> i32 {
    match sign(frame, is_tunnel) {
        Some(counters) => {
            counters.signed.add(1);
            frame.pass()
        }
        None => frame.pass(),
    }
}

/// Timestamps and signs a local heartbeat just before it leaves. Returns `None` if there was
/// nothing to do or the packet is too short. A forwarded packet, such as a client's packet that is
/// steered to the peer, is never signed, whatever it contains.
#[inline(always)]
fn sign(frame: &TcContext, is_tunnel: bool) -> Option<&'static Counters> {
    let control = CONTROL.get(0)?;
    if (!is_tunnel && is_not_heartbeat(frame, control, 0)) || is_forwarded(frame) {
        return None;
    }
    let udp = udp(frame, is_tunnel)?;
    let port = u64::from(u16::from_be_bytes(udp.header[0]));
    if port != control.port.load() || udp.header[2] != UDP_LENGTH {
        return None;
    }
    let mut words = MaybeUninit::<Words>::uninit();
    if !frame.fill(udp.transport + 8, &mut words) {
        return None;
    }
    // SAFETY: the whole value was filled, and any bit pattern is valid.
    let words = unsafe { words.assume_init_mut() };
    if words[0] as u32 != MAGIC || words[1] as u8 != KIND_HEARTBEAT {
        return None;
    }
    if words[3] != 0 && words[1] >> 8 & 0xff != control.me.load() {
        // Another member has signed this one.
        return None;
    }
    let old = [words[3], words[8]];
    // SAFETY: the helper takes no arguments.
    words[3] = unsafe { bpf_ktime_get_boot_ns() };
    let key = [control.key[0].load(), control.key[1].load()];
    words[8] = tag(key, words);
    if !frame.put(udp.transport + 8 + 24, &words[3]) || !frame.put(udp.transport + 8 + 64, &words[8]) {
        return None;
    }
    fix_udp_checksum(frame, &udp, u16::from_ne_bytes(udp.header[3]), old, [words[3], words[8]])?;
    COUNTERS.get(link(control, frame.ifindex()) as u32)
}

/// tc ingress of a backplane link that has no gate.
#[cfg(not(feature = "no-exchange"))]
#[classifier]
pub fn beat_ingress(ctx: TcContext) -> i32 {
    ingress(&ctx, false)
}

/// The XDP variant of `beat_ingress`, which runs in the driver.
#[cfg(not(feature = "no-exchange"))]
#[xdp]
pub fn beat_xdp(ctx: XdpContext) -> u32 {
    ingress(&ctx, false)
}

/// tc egress of a backplane link that is not client-facing.
#[cfg(not(feature = "no-exchange"))]
#[classifier]
pub fn beat_egress(ctx: TcContext) -> i32 {
    egress(&ctx, false)
}

/// `beat_ingress` for a link without an Ethernet header.
#[cfg(not(feature = "no-exchange"))]
#[classifier]
pub fn beat_ip_ingress(ctx: TcContext) -> i32 {
    ingress(&ctx, true)
}

/// `beat_egress` for a link without an Ethernet header.
#[cfg(not(feature = "no-exchange"))]
#[classifier]
pub fn beat_ip_egress(ctx: TcContext) -> i32 {
    egress(&ctx, true)
}
