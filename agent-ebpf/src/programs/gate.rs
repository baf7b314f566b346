//! The gate. A VIP's packet passes only if this node has a role for the group and holds the lease.
//! Both are checked for every packet.
//!
//! At ingress, the gate blocks packets *to* a VIP, and ARP requests and neighbor solicitations for
//! it. At egress, it blocks packets *from* a VIP, and responses and announcements for it. Packets
//! of other addresses pass unchanged. This module handles the cases that need no flow state, and
//! `policy` handles the rest.

use aya_ebpf::{
    bindings::__sk_buff, helpers::generated::bpf_get_smp_processor_id, macros::classifier, programs::TcContext,
};
use baton_ebpf::{
    last_flow,
    late_syn::MARK_TURN_AROUND,
    layout::{
        Control, GateGroup, ROLE_CLOSED, ROLE_DRAIN, ROLE_OWNER, TEST_FRAME_BYTES, gate_epoch, gate_peer, gate_role,
        tenure_row,
    },
    steering::MARK_FROM_PEER,
};

use super::{
    backplane, established,
    fast_path::{self, UNDECIDED},
    flow,
    frame::{Frame, ICMP, ICMPV6, TC_NEXT, TCP, discard, mark, redirect_ingress},
    late_syn,
    maps::{CONTROL, GATE, LAST_FLOWS, TENURES},
    origin::{mark_origin, only_forwarded},
    policy,
    snapshot::GateSnapshot,
    steer,
    tcp_close::is_bare_fin_or_rst,
    transit::is_routed_on,
    vip::{NO_VIP, VipPacket, WHOLE, find},
};

/// For this long after the lease has expired, TCP learns that the gate drops its segments. It then
/// retries without backing off, and so resumes quickly. It also gives the connection up after about
/// 7 s of such errors, so later segments are lost silently, as on a broken cable.
const REPORTED_DROPS_NS: u64 = 2_000_000_000;

/// Deliveries are recorded only this often, so that the CPUs do not compete for the cache line.
pub const DELIVERY_INTERVAL_NS: u64 = 200_000_000;

/// The heartbeats need atomic exchange, and Linux 5.10 rejects a program that merely contains it.
const HANDLES_HEARTBEATS: bool = !cfg!(feature = "no-exchange");

/// The direction and the kind of interface.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    ClientIngress,
    ClientEgress,
    OtherEgress,
}

#[inline(always)]
fn gate(frame: &TcContext, side: Side) -> i32 {
    let ingress = side == Side::ClientIngress;
    let Some(control) = CONTROL.get(0) else {
        return frame.drop();
    };
    if side != Side::OtherEgress && frame.len() == TEST_FRAME_BYTES {
        let action = answer_test_frame(frame, control, ingress);
        if action != UNDECIDED {
            return action;
        }
    }
    if side == Side::ClientEgress && mark(frame) == MARK_TURN_AROUND {
        frame.set_mark(0);
        return redirect_ingress(frame.ifindex());
    }
    if cfg!(feature = "disable-gate") {
        return frame.pass();
    }
    if ingress {
        mark_origin(frame, control);
        let action = fast_path::decide(frame, control);
        if action != UNDECIDED {
            return action;
        }
    }
    let parsed = find(frame, control, ingress);
    if parsed.vip == NO_VIP || (ingress && frame.is_for_other_interface()) {
        return frame.pass();
    }
    // A VIP whose slot has no row belongs to no group. It is blocked, and there is no counter for
    // it.
    let Some(group) = GATE.get(parsed.slot()) else {
        return frame.drop();
    };
    let gate = GateSnapshot::take(group, control);
    let GateSnapshot { word, lease_end, now } = gate;
    let role = gate.role();
    if !gate.is_open() {
        if !ingress && ends_connection(frame, &parsed) {
            return frame.pass();
        }
        if ingress && role == ROLE_CLOSED && is_routed_on(frame, &parsed.opaque(frame)) {
            return frame.pass();
        }
        if ingress {
            late_syn::copy(frame, control, &parsed.opaque(frame), gate);
        }
        let action = block(frame, group, side, &parsed);
        let is_waiting = role != ROLE_CLOSED && lease_end != 0 && now >= lease_end + REPORTED_DROPS_NS;
        let is_silent = !ingress && is_waiting && parsed.protocol == TCP && action == frame.drop();
        return if is_silent { discard() } else { action };
    }
    let owner = role == ROLE_OWNER;
    if !ingress {
        if role == ROLE_DRAIN && parsed.protocol != TCP && control.drains_only_tcp(parsed.slot()) {
            return block(frame, group, side, &parsed);
        }
        return egress_with_role(frame, group, side, &parsed, word, now);
    }
    if parsed.neighbour {
        // Only the owner receives ARP requests and neighbor solicitations for the VIP.
        return if owner { frame.pass() } else { block(frame, group, side, &parsed) };
    }
    if owner && gate_peer(word) == 0 && parsed.tracked == 0 && mark(frame) != MARK_FROM_PEER {
        record_delivery(&parsed, word, now);
        return frame.pass();
    }
    policy::ingress(frame, &parsed.opaque(frame), group, control, word, now)
}

/// Records the agent's test frame. At egress, the frame turns around and arrives on the same interface,
/// so it tests both directions without leaving the machine.
#[inline(always)]
fn answer_test_frame(frame: &TcContext, control: &Control, ingress: bool) -> i32 {
    let Some(bytes) = frame.get(TEST_FRAME_BYTES - 8) else {
        return UNDECIDED;
    };
    let challenge = u64::from_ne_bytes(bytes);
    if challenge == 0 || challenge != control.challenge.load() {
        return UNDECIDED;
    }
    if ingress {
        control.challenge_arrived.store(challenge);
        return frame.drop();
    }
    control.challenge_left.store(challenge);
    redirect_ingress(frame.ifindex())
}

/// Handles an outgoing packet while this node has a role and a lease.
///
/// Only the owner responds to ARP and neighbor discovery, and opens connections from the VIP. The
/// target of a move may reply to what was steered to it, and the old owner may reply on its
/// remaining flows.
#[inline(always)]
fn egress_with_role(frame: &TcContext, group: &GateGroup, side: Side, parsed: &VipPacket, word: u64, now: u64) -> i32 {
    if gate_role(word) == ROLE_OWNER {
        if parsed.neighbour && parsed.tracked != 0 {
            record_answer(parsed.slot(), word, now);
        } else if parsed.tracked != 0 && parsed.protocol == TCP {
            flow::record_outgoing(frame, parsed, now);
        }
        record_reply(parsed, word);
        return frame.pass();
    }
    if parsed.neighbour || (parsed.tracked != 0 && parsed.protocol == TCP) {
        return block(frame, group, side, parsed);
    }
    frame.pass()
}

/// Whether a packet is a FIN or RST without data.
#[inline(always)]
fn ends_connection(frame: &TcContext, parsed: &VipPacket) -> bool {
    parsed.protocol == TCP
        && parsed.fragment == WHOLE
        && frame
            .get(parsed.transport)
            .is_some_and(|tcp| is_bare_fin_or_rst(&tcp, frame.len().wrapping_sub(parsed.transport)))
}

/// Drops and counts a packet, unless it is an outgoing packet that this machine only forwards.
#[inline(always)]
fn block(frame: &TcContext, group: &GateGroup, side: Side, parsed: &VipPacket) -> i32 {
    if side != Side::ClientIngress && only_forwarded(frame, parsed) {
        return frame.pass();
    }
    match side {
        Side::ClientIngress => group.dropped_ingress.add(1),
        Side::ClientEgress => group.dropped_egress.add(1),
        Side::OtherEgress => group.dropped_other.add(1),
    }
    if parsed.neighbour {
        group.dropped_neighbour.add(1);
    }
    frame.drop()
}

/// Records an ARP or neighbor discovery response in the group's tenure. A CPU that has stalled brings an
/// old time, which must not shorten the tenure. Linux 5.10 has no atomic maximum, so two CPUs that are both
/// between the comparison and the store may still overwrite each other's time.
#[inline(always)]
fn record_answer(slot: u32, word: u64, now: u64) {
    let Some(tenure) = TENURES.get(tenure_row(slot, gate_epoch(word))) else {
        return;
    };
    if tenure.first_answer.load() == 0 {
        tenure.first_answer.store(now);
    }
    if now > tenure.last_answer.load() {
        tenure.last_answer.store(now);
    }
}

/// Records an accepted flow in the group's tenure.
#[inline(always)]
pub fn record_tenure(slot: u32, word: u64, now: u64) {
    let tenure_of = |epoch| TENURES.get(tenure_row(slot, epoch));
    let Some(tenure) = tenure_of(gate_epoch(word)) else {
        return;
    };
    if tenure.first_flow.load() == 0 {
        tenure.first_flow.store(now);
        tenure.last_flow.store(now);
    }
    // SAFETY: the helper takes no arguments.
    let cpu = unsafe { bpf_get_smp_processor_id() };
    if let Some(last) = LAST_FLOWS.get(last_flow::row(cpu, slot)) {
        last.record(gate_epoch(word), now, tenure_of);
    }
}

/// Records that the network has delivered a packet for the VIP to this node.
#[inline(always)]
pub fn record_delivery(parsed: &VipPacket, word: u64, now: u64) {
    let Some(tenure) = TENURES.get(tenure_row(parsed.slot(), gate_epoch(word))) else {
        return;
    };
    if is_icmp(parsed) {
        tenure.last_echo.store(now);
    } else if now > tenure.last_delivery.load() + DELIVERY_INTERVAL_NS {
        tenure.last_delivery.store(now | 1);
    }
}

#[inline(always)]
fn record_reply(parsed: &VipPacket, word: u64) {
    let Some(tenure) = TENURES.get(tenure_row(parsed.slot(), gate_epoch(word))) else {
        return;
    };
    let delivery = tenure.last_delivery.load();
    if delivery & 1 == 1 && !parsed.neighbour && !is_icmp(parsed) {
        tenure.last_delivery.store(delivery - 1);
    }
}

#[inline(always)]
fn is_icmp(parsed: &VipPacket) -> bool {
    parsed.protocol == ICMP || parsed.protocol == ICMPV6
}

/// tc ingress of a client-facing interface, and of a node's backplane link. It also does the work of
/// `beat_ingress` and `steer_ingress` there, so that a packet passes only one program.
#[classifier]
pub fn gate_ingress(ctx: TcContext) -> i32 {
    if established::passes_ingress(&ctx) {
        return TC_NEXT;
    }
    let mut action = if HANDLES_HEARTBEATS { receive_heartbeat(ctx.skb.skb) } else { TC_NEXT };
    if action == TC_NEXT {
        action = receive_steered(ctx.skb.skb);
    }
    if action == TC_NEXT { client_ingress(ctx.skb.skb) } else { action }
}

/// tc egress of a client-facing interface. It also does the work of `beat_egress`.
#[classifier]
pub fn gate_egress(ctx: TcContext) -> i32 {
    if established::passes_egress(&ctx) { TC_NEXT } else { client_egress(ctx.skb.skb) }
}

// The stages are functions of their own, because together they would exceed the stack of 512 bytes.

#[inline(never)]
fn receive_heartbeat(packet: *mut __sk_buff) -> i32 {
    backplane::ingress(&TcContext::new(packet), false)
}

#[inline(never)]
fn receive_steered(packet: *mut __sk_buff) -> i32 {
    let frame = TcContext::new(packet);
    let is_link = CONTROL.get(0).is_some_and(|control| steer::is_link(control, frame.ifindex()));
    if is_link { steer::ingress(&frame) } else { TC_NEXT }
}

#[inline(never)]
fn client_ingress(packet: *mut __sk_buff) -> i32 {
    gate(&TcContext::new(packet), Side::ClientIngress)
}

#[inline(never)]
fn client_egress(packet: *mut __sk_buff) -> i32 {
    let frame = TcContext::new(packet);
    if HANDLES_HEARTBEATS {
        backplane::egress(&frame, false);
    }
    gate(&frame, Side::ClientEgress)
}

/// tc egress of any other Ethernet interface. The rule is the same, but drops are counted
/// separately.
#[classifier]
pub fn gate_other(ctx: TcContext) -> i32 {
    gate(&ctx, Side::OtherEgress)
}
