//! The shortest way through the gate, for nearly all packets of a balancer: TCP segments that concern no VIP, and
//! those of an owner that steers nothing.
//!
//! It only ever passes a packet that the rest of the program would pass too, and changes nothing.

use aya_ebpf::programs::TcContext;
use baton_ebpf::{
    late_syn::MARK_TURN_AROUND,
    layout::{Control, ROLE_OWNER, gate_epoch, gate_word, tenure_row},
    packet::{read_ipv6_address, read_u16, read_u32},
    path_probe::HOP_LIMIT,
    steering::{MARK_FROM_PEER, vip_slot},
    vips::vip_cell,
};

use super::{
    frame::{ETHERTYPE_IPV4, ETHERTYPE_IPV6, Frame, TCP, mark},
    gate::DELIVERY_INTERVAL_NS,
    maps::{CELLS, CONTROL, GATE, TENURES},
    snapshot::GateSnapshot,
    vip::{ACK, Address, SYN, mapped, not_vip},
};

/// The fields of a TCP segment without VLAN tags, IP options or extension headers.
struct Segment {
    source: Address,
    destination: Address,
    hop_limit: u8,
    flags: u8,
}

/// Returns false for any other packet. Each family has its own copy of `passes`, in which most words of an
/// IPv4 address are constants.
macro_rules! with_segment {
    ($frame:expr, $passes:ident) => {{
        let (Some(packet), Some(control)) = ($frame.linear::<54>(), CONTROL.get(0)) else {
            return false;
        };
        let ethertype = read_u16::<12, _>(packet);
        if ethertype == u16::from_ne_bytes(ETHERTYPE_IPV4) {
            let address = |word: u32| mapped(word.to_ne_bytes());
            let (source, destination) = (address(read_u32::<26, _>(packet)), address(read_u32::<30, _>(packet)));
            packet[14] == 0x45
                && packet[23] == TCP
                && $passes($frame, control, &Segment { source, destination, hop_limit: packet[22], flags: packet[47] })
        } else if ethertype == u16::from_ne_bytes(ETHERTYPE_IPV6)
            && let Some(packet) = $frame.linear::<68>()
        {
            let (source, destination) = (read_ipv6_address::<22, _>(packet), read_ipv6_address::<38, _>(packet));
            packet[20] == TCP
                && $passes($frame, control, &Segment { source, destination, hop_limit: packet[21], flags: packet[67] })
        } else {
            false
        }
    }};
}

#[inline(always)]
pub fn passes_ingress(frame: &TcContext) -> bool {
    with_segment!(frame, incoming)
}

#[inline(always)]
pub fn passes_egress(frame: &TcContext) -> bool {
    mark(frame) != MARK_TURN_AROUND && with_segment!(frame, outgoing)
}

#[inline(always)]
fn incoming(frame: &TcContext, control: &Control, segment: &Segment) -> bool {
    // The origin of a packet from a VIP must be marked.
    if !not_vip(control, &segment.source) {
        return false;
    }
    if not_vip(control, &segment.destination) {
        return true;
    }
    if segment.hop_limit == HOP_LIMIT || mark(frame) == MARK_FROM_PEER {
        return false;
    }
    is_served(control, segment, &segment.destination, |delivery, now| now <= delivery + DELIVERY_INTERVAL_NS)
}

#[inline(always)]
fn outgoing(_: &TcContext, control: &Control, segment: &Segment) -> bool {
    not_vip(control, &segment.source) || is_served(control, segment, &segment.source, |delivery, _| delivery & 1 == 0)
}

/// Whether the segment opens no flow, and this node owns the VIP, holds its lease and steers nothing.
/// `is_recorded` gets the tenure's `last_delivery` and the time, and says whether that needs no update.
#[inline(always)]
fn is_served(control: &Control, segment: &Segment, vip: &Address, is_recorded: impl Fn(u64, u64) -> bool) -> bool {
    if segment.flags & (SYN | ACK) == SYN {
        return false;
    }
    let Some(cell) = CELLS.get(vip_cell(vip) as u32) else {
        return false;
    };
    // If the cell has no value for the address, this slot has no row.
    let slot = vip_slot(cell.lookup(vip));
    let Some(group) = GATE.get(slot) else {
        return false;
    };
    let word = group.word.load();
    if word & 0xffff != gate_word(0, ROLE_OWNER, 0) {
        return false;
    }
    let Some(tenure) = TENURES.get(tenure_row(slot, gate_epoch(word))) else {
        return false;
    };
    let delivery = tenure.last_delivery.load();
    let now = GateSnapshot::time_within_lease(group, control, word);
    now != 0 && is_recorded(delivery, now)
}
