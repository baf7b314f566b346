//! Whose packets are only forwarded. The gate holds what leaves from a VIP, also where the VIP came in by address translation: the
//! answers of this machine's containers. A packet that had the VIP as its sender when it arrived is another machine's, and this one only
//! bridges or routes it.
//!
//! Where it leaves, the sender alone does not tell the two apart. So the VIP's number is noted at arrival in the packet's `tc_index`,
//! which the kernel carries along, and which is 0 on whatever this machine or a container of it makes.

use aya_ebpf::{macros::classifier, programs::TcContext};
use baton_ebpf::steering::vip_number;

use super::{
    frame::{Frame, is_forwarded},
    maps::CONTROL,
    vip::{Found, NO_VIP, find},
};

#[inline(always)]
fn note(frame: &TcContext) {
    let Some(control) = CONTROL.get(0) else {
        return;
    };
    note_vip(frame, find(frame, control, false).vip);
}

/// Records that an arriving packet has this VIP as its source.
#[inline(always)]
pub fn note_vip(frame: &TcContext, vip: u32) {
    // Another cluster's agent may have noted one of its own.
    if vip != NO_VIP {
        // SAFETY: the kernel passes a valid context, in which this field may be written.
        unsafe { (*frame.skb.skb).tc_index = u32::from(vip_number(vip)) };
    }
}

/// Whether a leaving packet had arrived with the same VIP as its sender.
#[inline(always)]
pub fn only_forwarded(frame: &TcContext, found: &Found) -> bool {
    // SAFETY: the kernel passes a valid context.
    let noted = unsafe { (*frame.skb.skb).tc_index };
    noted != 0 && noted == u32::from(vip_number(found.vip)) && is_forwarded(frame)
}

/// tc ingress of every device that the gate is on, before it.
#[classifier]
pub fn origin_ingress(ctx: TcContext) -> i32 {
    note(&ctx);
    ctx.pass()
}
