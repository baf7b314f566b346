//! The least that any gate must do for an IPv4 packet. Only `bench programs` loads it, as a yardstick.

use aya_ebpf::{macros::classifier, programs::TcContext};
use baton_ebpf::packet::{read_u16, read_u32};

use super::{
    frame::{ETHERTYPE_IPV4, Frame, TC_NEXT},
    maps::{CONTROL, GATE},
    snapshot::GateSnapshot,
    vip::{mapped, not_vip},
};

/// Finds out whether the destination is a VIP, and if so, checks the first group's role and the lease.
#[classifier]
pub fn reference_gate(frame: TcContext) -> i32 {
    let (Some(packet), Some(control), Some(group)) = (frame.linear::<34>(), CONTROL.get(0), GATE.get(0)) else {
        return TC_NEXT;
    };
    let destination = mapped(read_u32::<30, _>(packet).to_ne_bytes());
    if read_u16::<12, _>(packet) != u16::from_ne_bytes(ETHERTYPE_IPV4) || not_vip(control, &destination) {
        return TC_NEXT;
    }
    let word = group.word.load();
    if word != 0 && GateSnapshot::time_within_lease(group, control, word) != 0 { TC_NEXT } else { frame.drop() }
}
