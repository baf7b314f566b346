//! Packets that this machine's own programs send to a VIP that it has. They pass through the loopback interface.
//!
//! During a planned move both nodes have the VIP, so a local client's connection may end on the other node.

use aya_ebpf::{macros::classifier, programs::TcContext};
use baton_ebpf::layout::{ROLE_CLOSED, ROLE_DRAIN, ROLE_OWNER, gate_peer};

use super::{
    flow::{Endpoints, read_endpoints},
    frame::{Frame, TCP},
    maps::{CONTROL, GATE},
    snapshot::GateSnapshot,
    socket,
    steer::send,
    vip::{Address, NO_VIP, WHOLE, find, mapped, vip},
    zeroed::zeroed,
};

/// Whether an address is in 127.0.0.0/8 or is ::1.
#[inline(always)]
fn is_loopback(address: &Address) -> bool {
    let last = u32::from_be(address[3]);
    address[0] | address[1] == 0 && if address[2] == mapped([0; 4])[2] { last >> 24 == 127 } else { address[2] == 0 }
}

/// tc egress of the loopback interface.
#[classifier]
pub fn steer_local(ctx: TcContext) -> i32 {
    let Some(control) = CONTROL.get(0) else {
        return ctx.pass();
    };
    let parsed = find(&ctx, control, true);
    if parsed.vip == NO_VIP || parsed.neighbour || parsed.fragment != WHOLE {
        return ctx.pass();
    }
    let Some(group) = GATE.get(parsed.slot()) else {
        return ctx.pass();
    };
    let gate = GateSnapshot::take(group, control);
    let role = gate.role();
    let peer = gate_peer(gate.word);
    let is_tcp = parsed.protocol == TCP;
    // A draining node's datagram may be a reply to the new owner, which sends from the VIP.
    if !is_tcp && (role != ROLE_DRAIN || !gate.has_lease()) {
        return ctx.pass();
    }
    let opens = parsed.tracked != 0;
    if opens && role != ROLE_CLOSED && !gate.has_lease() {
        // Another node may own the VIP by now.
        return ctx.drop();
    }
    if (role == ROLE_OWNER && peer == 0) || (opens && role != ROLE_DRAIN) {
        return ctx.pass();
    }
    // SAFETY: the type consists of plain integers.
    let mut flow: Endpoints = unsafe { zeroed() };
    // The other node could not reply to a VIP or to a loopback address.
    if !read_endpoints(&ctx, &parsed, &mut flow)
        || is_loopback(&flow.key.source)
        || vip(control, &flow.key.source) != NO_VIP
    {
        return ctx.pass();
    }
    if is_tcp && socket::lookup(&ctx, &parsed, &flow, !opens) != socket::NONE {
        return ctx.pass();
    }
    if gate.is_open()
        && let Some(action) = send(&ctx, control, peer, gate.now)
    {
        group.steered.add(1);
        return action;
    }
    // The kernel would reset a connection that is alive on the other node. The client sends the segment again.
    if opens { ctx.pass() } else { ctx.drop() }
}
