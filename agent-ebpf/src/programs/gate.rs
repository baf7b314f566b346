//! The gate: a VIP's packets pass only while this node has a role for its group and holds the lease, at every packet.
//!
//! At ingress a packet *to* a VIP is held, and a question for it; at egress a packet *from* a VIP, and an answer or
//! announcement of it. Packets of VIPs that this gate does not know pass untouched. What the owner need not think about
//! is decided here; all else is up to `policy`.

use aya_ebpf::{helpers::generated::bpf_ktime_get_boot_ns, macros::classifier, programs::TcContext};
use baton_ebpf::{
    layout::{GateGroup, ROLE_CLOSED, ROLE_OWNER, gate_epoch, gate_peer, gate_role, tenure_row},
    steering::is_ours,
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

/// Which way, and on what kind of device.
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
    // A VIP whose group has no row is nobody's: it is held, and there is no counter for it.
    let Some(group) = GATE.get(found.slot()) else {
        return frame.drop();
    };
    let word = group.word.load();
    // SAFETY: no arguments.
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
        // Questions for the VIP are the owner's alone.
        return if owner { frame.pass() } else { held(frame, group, side, &found) };
    }
    if owner && gate_peer(word) == 0 && found.counts == 0 && !is_ours(mark(frame)) {
        return frame.pass();
    }
    policy::arrive(frame, &found.blurred(frame), group, control, word, now)
}

/// What leaves while there is a role. Only the owner answers for the VIP and opens connections from it: the next one lets
/// its answers to what was steered to it out, the old one those to its remaining flows.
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

/// Drops and counts, but for what leaves and is another machine's.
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

/// Notes what passed. Two CPUs may overwrite each other by the time between their clocks' readings: microseconds.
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

/// tc ingress of a front link.
#[classifier]
pub fn gate_ingress(ctx: TcContext) -> i32 {
    gate(&ctx, Side::FrontIngress)
}

/// tc egress of a front link.
#[classifier]
pub fn gate_egress(ctx: TcContext) -> i32 {
    gate(&ctx, Side::FrontEgress)
}

/// tc egress of any other device: the same rule, counted apart.
#[classifier]
pub fn gate_other(ctx: TcContext) -> i32 {
    gate(&ctx, Side::OtherEgress)
}
