//! Copies the [late SYNs](baton_ebpf::late_syn) for the agent.

use aya_ebpf::{EbpfContext as _, helpers::generated::bpf_skb_load_bytes, programs::TcContext};
use baton_ebpf::{
    index::masked,
    late_syn::{HOLD_NS, PACKET_BYTES, Record},
    layout::{Control, ROLE_CLOSED},
};

use super::{
    frame::{TCP, is_untagged_unicast},
    maps::LATE_SYNS,
    snapshot::GateSnapshot,
    vip::VipPacket,
};

const ETHERNET_BYTES: u32 = 14;

/// Copies an incoming packet that the gate is about to drop, if it is such a SYN.
#[inline(always)]
pub fn copy(frame: &TcContext, control: &Control, parsed: &VipPacket, gate: GateSnapshot) {
    let closed_at = if gate.role() == ROLE_CLOSED { control.released_at.load() } else { gate.lease_end };
    let is_syn = parsed.protocol == TCP && parsed.tracked != 0 && parsed.network == ETHERNET_BYTES;
    if !is_syn || gate.now >= closed_at + HOLD_NS || !is_untagged_unicast(frame) {
        return;
    }
    let length = frame.len().wrapping_sub(ETHERNET_BYTES + 1);
    if length >= PACKET_BYTES as u32 {
        return;
    }
    // The mask proves the bounds to the verifier.
    let length = masked(length as usize, PACKET_BYTES - 1) as u32 + 1;
    let Some(mut entry) = LATE_SYNS.reserve::<Record>(0) else {
        return;
    };
    let record = entry.as_mut_ptr();
    // SAFETY: the record has room for this length. If the helper fails, it writes zeros, which the agent ignores.
    unsafe {
        (*record).length = length as u8;
        bpf_skb_load_bytes(frame.as_ptr(), ETHERNET_BYTES, (&raw mut (*record).packet).cast(), length);
    }
    entry.submit(0);
}
