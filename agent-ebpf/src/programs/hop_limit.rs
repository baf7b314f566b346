//! Reads and writes the TTL or hop limit of an IP packet that directly follows its Ethernet header.

use aya_ebpf::{
    bindings::BPF_F_RECOMPUTE_CSUM,
    helpers::generated::{bpf_l3_csum_replace, bpf_skb_store_bytes},
    programs::TcContext,
};

use super::frame::{ETHERTYPE_IPV4, Frame};

const IPV4_TTL: usize = 14 + 8;
const IPV4_CHECKSUM: u32 = 14 + 10;
const IPV6_HOP_LIMIT: usize = 14 + 7;

/// The start of a frame, up to the TTL and the protocol of IPv4.
type Head = [u8; IPV4_TTL + 2];

/// Returns 0 if the packet is too short.
#[inline(always)]
pub fn read(frame: &TcContext) -> u8 {
    let of = |head: &Head| if [head[12], head[13]] == ETHERTYPE_IPV4 { head[IPV4_TTL] } else { head[IPV6_HOP_LIMIT] };
    match frame.linear() {
        Some(head) => of(head),
        // Some drivers leave only the Ethernet header in the linear part.
        None => frame.get(0).map_or(0, |head| of(&head)),
    }
}

/// Returns false if the packet could not be changed.
#[inline(always)]
pub fn write(frame: &TcContext, value: u8) -> bool {
    let Some(head) = frame.get::<Head>(0) else {
        return false;
    };
    let skb = frame.skb.skb;
    if [head[12], head[13]] == ETHERTYPE_IPV4 {
        let word = |ttl: u8| u64::from(u16::from_ne_bytes([ttl, head[IPV4_TTL + 1]]));
        // SAFETY: the context is valid, and the other arguments are integers.
        let is_summed = unsafe { bpf_l3_csum_replace(skb, IPV4_CHECKSUM, word(head[IPV4_TTL]), word(value), 2) == 0 };
        return is_summed && frame.put(IPV4_TTL as u32, &value);
    }
    // IPv6 has no header checksum that would balance the change in the sum from the NIC.
    let flags = u64::from(BPF_F_RECOMPUTE_CSUM);
    // SAFETY: the helper only reads the value, and checks the packet's bounds.
    unsafe { bpf_skb_store_bytes(skb, IPV6_HOP_LIMIT as u32, (&raw const value).cast(), 1, flags) == 0 }
}
