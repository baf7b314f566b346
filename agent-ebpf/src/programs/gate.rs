//! The gate. A VIP's packet passes only if this node has a role for the group and holds the lease.
//! Both are checked for every packet.
//!
//! At ingress, the gate blocks packets *to* a VIP, and ARP requests and neighbor solicitations for
//! it. At egress, it blocks packets *from* a VIP, and responses and announcements for it. Packets
//! of other addresses pass unchanged. This module handles the cases that need no flow state, and
//! `policy` handles the rest.

use aya_ebpf::{helpers::generated::bpf_ktime_get_boot_ns, macros::classifier, programs::TcContext};
use baton_ebpf::{
    layout::{GateGroup, ROLE_CLOSED, ROLE_OWNER, gate_epoch, gate_peer, gate_role, tenure_row},
    steering::is_steering_mark,
};

use super::{
    ending::only_ends,
    express::{self, UNDECIDED},
    flow,
    frame::{Frame, TCP, mark},
    maps::{CONTROL, GATE, TENURES},
    origin::only_forwarded,
    policy,
    vip::{Found, NO_VIP, WHOLE, find},
};

/// The direction and the kind of interface.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    FrontIngress,
    FrontEgress,
    OtherEgress,
}

#[inline(always)]
fn gate(frame: &TcContext, side: Side) -> i32 {
    if cfg!(feature = "disable-gate") {
        return frame.pass();
    }
    let ingress = side == Side::FrontIngress;
    let Some(control) = CONTROL.get(0) else {
        return frame.drop();
    };
    if ingress {
        let action = express::decide(frame, control);
        if action != UNDECIDED {
            return action;
        }
    }
    let found = find(frame, control, ingress);
    if found.vip == NO_VIP {
        return frame.pass();
    }
    // A VIP whose slot has no row belongs to no group. It is blocked, and there is no counter for
    // it.
    let Some(group) = GATE.get(found.slot()) else {
        return frame.drop();
    };
    let word = group.word.load();
    // SAFETY: the helper takes no arguments.
    let now = unsafe { bpf_ktime_get_boot_ns() };
    if gate_role(word) == ROLE_CLOSED || now >= control.lease_end.load() {
        return if !ingress && ends_connection(frame, &found) {
            frame.pass()
        } else {
            held(frame, group, side, &found)
        };
    }
    let owner = gate_role(word) == ROLE_OWNER;
    if !ingress {
        return leave(frame, group, side, &found, word, now);
    }
    if found.neighbour {
        // Only the owner receives ARP requests and neighbor solicitations for the VIP.
        return if owner { frame.pass() } else { held(frame, group, side, &found) };
    }
    if owner && gate_peer(word) == 0 && found.counts == 0 && !is_steering_mark(mark(frame)) {
        return frame.pass();
    }
    policy::arrive(frame, &found.blurred(frame), group, control, word, now)
}

/// Handles an outgoing packet while this node has a role and a lease.
///
/// Only the owner responds to ARP and neighbor discovery, and opens connections from the VIP. The
/// target of a move may reply to what was steered to it, and the old owner may reply on its
/// remaining flows.
#[inline(always)]
fn leave(frame: &TcContext, group: &GateGroup, side: Side, found: &Found, word: u64, now: u64) -> i32 {
    if gate_role(word) == ROLE_OWNER {
        if found.neighbour && found.counts != 0 {
            record(found.slot(), word, true, now);
        } else if found.counts != 0 && found.protocol == TCP {
            flow::open(frame, found, now);
        }
        return frame.pass();
    }
    if found.neighbour || (found.counts != 0 && found.protocol == TCP) {
        return held(frame, group, side, found);
    }
    frame.pass()
}

/// Whether a packet is a FIN or RST without data.
#[inline(always)]
fn ends_connection(frame: &TcContext, found: &Found) -> bool {
    found.protocol == TCP
        && found.fragment == WHOLE
        && frame.get(found.transport).is_some_and(|tcp| only_ends(&tcp, frame.len().wrapping_sub(found.transport)))
}

/// Drops and counts a packet, unless it is an outgoing packet that this machine only forwards.
#[inline(always)]
fn held(frame: &TcContext, group: &GateGroup, side: Side, found: &Found) -> i32 {
    if side != Side::FrontIngress && only_forwarded(frame, found) {
        return frame.pass();
    }
    match side {
        Side::FrontIngress => group.dropped_ingress.add(1),
        Side::FrontEgress => group.dropped_egress.add(1),
        Side::OtherEgress => group.dropped_other.add(1),
    }
    if found.neighbour {
        group.dropped_neighbour.add(1);
    }
    frame.drop()
}

/// Records a passed packet in the group's tenure. Two CPUs may overwrite each other's timestamps,
/// which differ by microseconds.
#[inline(always)]
pub fn record(slot: u32, word: u64, answer: bool, now: u64) {
    let Some(tenure) = TENURES.get(tenure_row(slot, gate_epoch(word))) else {
        return;
    };
    let (first, last) =
        if answer { (&tenure.first_answer, &tenure.last_answer) } else { (&tenure.first_flow, &tenure.last_flow) };
    if first.load() == 0 {
        first.store(now);
    }
    last.store(now);
}

/// tc ingress of a client-facing interface.
#[classifier]
pub fn gate_ingress(ctx: TcContext) -> i32 {
    gate(&ctx, Side::FrontIngress)
}

/// tc egress of a client-facing interface.
#[classifier]
pub fn gate_egress(ctx: TcContext) -> i32 {
    gate(&ctx, Side::FrontEgress)
}

/// tc egress of any other Ethernet interface. The rule is the same, but drops are counted
/// separately.
#[classifier]
pub fn gate_other(ctx: TcContext) -> i32 {
    gate(&ctx, Side::OtherEgress)
}
