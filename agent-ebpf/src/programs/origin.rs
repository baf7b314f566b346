//! Recognizes packets that this machine only forwards.
//!
//! The gate blocks outgoing packets from a VIP even if address translation made the VIP their
//! source, as it does for the replies of this machine's containers. However, a packet that already
//! had the VIP as its source on arrival belongs to another machine, and is only bridged or routed
//! here.
//!
//! At egress, the source address does not distinguish the two cases. The VIP's number is therefore
//! stored in the packet's `tc_index` on arrival. The kernel carries this field with the packet, and
//! it is 0 in every packet that this machine or one of its containers creates.

use aya_ebpf::{macros::classifier, programs::TcContext};
use baton_ebpf::{layout::Control, steering::vip_number};

use super::{
    frame::{Frame, is_forwarded},
    maps::CONTROL,
    vip::{NO_VIP, VipPacket, find},
};

#[inline(always)]
pub fn mark_origin(frame: &TcContext, control: &Control) {
    mark_source_vip(frame, find(frame, control, false).vip);
}

/// Records that an arriving packet has this VIP as its source.
#[inline(always)]
pub fn mark_source_vip(frame: &TcContext, vip: u32) {
    // Do not overwrite what the programs of another cluster on this machine may have stored.
    if vip != NO_VIP {
        // SAFETY: the kernel passes a valid context, in which this field may be written.
        unsafe { (*frame.skb.skb).tc_index = u32::from(vip_number(vip)) };
    }
}

/// Whether an outgoing packet had the same VIP as its source when it arrived.
#[inline(always)]
pub fn only_forwarded(frame: &TcContext, parsed: &VipPacket) -> bool {
    // SAFETY: the kernel passes a valid context.
    let marked = unsafe { (*frame.skb.skb).tc_index };
    marked != 0 && marked == u32::from(vip_number(parsed.vip)) && is_forwarded(frame)
}

/// tc ingress of the interfaces that are not client-facing. On the others, `gate_ingress` does this.
#[classifier]
pub fn origin_ingress(ctx: TcContext) -> i32 {
    if let Some(control) = CONTROL.get(0) {
        mark_origin(&ctx, control);
    }
    ctx.pass()
}
