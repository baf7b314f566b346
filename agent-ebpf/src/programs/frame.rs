//! Packet access that works the same way under tc and XDP. The kernel's helpers also reach beyond
//! the linear part of a packet.

use core::mem::MaybeUninit;

use aya_ebpf::{
    EbpfContext,
    bindings::{BPF_F_INGRESS, BPF_F_MARK_MANGLED_0, xdp_action},
    helpers::generated::{
        bpf_clone_redirect, bpf_csum_diff, bpf_l4_csum_replace, bpf_redirect, bpf_skb_change_type, bpf_skb_load_bytes,
        bpf_skb_store_bytes, bpf_xdp_load_bytes, bpf_xdp_store_bytes,
    },
    programs::{TcContext, XdpContext},
};
use baton_ebpf::wire::PRIORITY;

use baton_ebpf::packet::{encode_macs, macs};

/// `TC_ACT_UNSPEC`, which is also `TCX_NEXT`: the next program decides.
pub const TC_NEXT: i32 = -1;
/// `TC_ACT_SHOT`, which is also `TCX_DROP`.
pub const TC_DROP: i32 = 2;

/// EtherTypes, in network byte order.
pub const ETHERTYPE_IPV4: [u8; 2] = [0x08, 0x00];
pub const ETHERTYPE_ARP: [u8; 2] = [0x08, 0x06];
pub const ETHERTYPE_IPV6: [u8; 2] = [0x86, 0xdd];
pub const ETHERTYPE_VLAN: [u8; 2] = [0x81, 0x00];
pub const ETHERTYPE_QINQ: [u8; 2] = [0x88, 0xa8];

/// IP protocol numbers (IANA).
pub const ICMP: u8 = 1;
pub const TCP: u8 = 6;
pub const UDP: u8 = 17;
pub const ICMPV6: u8 = 58;

/// Packet types in linux/if_packet.h.
pub const PACKET_HOST: u32 = 0;
pub const PACKET_OTHERHOST: u32 = 3;

/// The maximum number of inline VLAN tags that are skipped.
const VLAN_TAGS_MAX: usize = 2;

/// The packet that a program is processing.
pub trait Frame {
    /// The return type of the program.
    type Action;
    /// Reads a value at an offset. Returns `None` if the packet is too short. `T` must be plain
    /// bytes or integers.
    fn get<T: Copy>(&self, offset: u32) -> Option<T>;
    /// Borrows the first `N` bytes of the packet, if they are in its linear part. This is the fast
    /// way to rule out unrelated packets.
    fn linear<const N: usize>(&self) -> Option<&[u8; N]>;
    /// Reads into `value`, which saves a copy on the small stack. Returns false if the packet is
    /// too short.
    fn fill<T: Copy>(&self, offset: u32, value: &mut T) -> bool;
    /// Writes bytes at an offset.
    fn put<T: Copy>(&self, offset: u32, value: &T) -> bool;
    /// Returns the interface on which the packet arrived or is being sent.
    fn ifindex(&self) -> u32;
    /// Whether an incoming frame is for a VLAN or macvlan above this interface, or for another machine.
    /// The kernel passes it to that interface or drops it.
    fn is_for_other_interface(&self) -> bool;
    /// Updates the transport checksum at `offset` by a result of [`difference`]. `check` is the
    /// current checksum, and must not be 0.
    fn fix_checksum(&self, offset: u32, check: u16, difference: i64) -> bool;
    /// Passes the packet to the next program.
    fn pass(&self) -> Self::Action;
    fn drop(&self) -> Self::Action;
    /// Sends the packet back through the interface on which it arrived.
    fn bounce(&self) -> Self::Action;
}

impl Frame for TcContext {
    type Action = i32;

    #[inline(always)]
    fn get<T: Copy>(&self, offset: u32) -> Option<T> {
        let mut value = MaybeUninit::<T>::uninit();
        // SAFETY: the helper writes the whole value or fails.
        unsafe {
            let done = bpf_skb_load_bytes(self.as_ptr(), offset, value.as_mut_ptr().cast(), size_of::<T>() as u32);
            if done == 0 { Some(value.assume_init()) } else { None }
        }
    }

    #[inline(always)]
    fn linear<const N: usize>(&self) -> Option<&[u8; N]> {
        let (start, end) = (self.data(), self.data_end());
        if start + N > end {
            return None;
        }
        // SAFETY: the bounds were checked just now, and nothing moves the packet while the reference lives.
        Some(unsafe { &*(start as *const [u8; N]) })
    }

    #[inline(always)]
    fn fill<T: Copy>(&self, offset: u32, value: &mut T) -> bool {
        let to = (value as *mut T).cast();
        // SAFETY: the helper writes the whole value or fails.
        unsafe { bpf_skb_load_bytes(self.as_ptr(), offset, to, size_of::<T>() as u32) == 0 }
    }

    #[inline(always)]
    fn put<T: Copy>(&self, offset: u32, value: &T) -> bool {
        // SAFETY: the helper only reads the value, and checks the packet's bounds.
        unsafe { bpf_skb_store_bytes(self.skb.skb, offset, (value as *const T).cast(), size_of::<T>() as u32, 0) == 0 }
    }

    #[inline(always)]
    fn ifindex(&self) -> u32 {
        // SAFETY: the kernel passes a valid context.
        unsafe { (*self.skb.skb).ifindex }
    }

    #[inline(always)]
    fn is_for_other_interface(&self) -> bool {
        packet_type(self) == PACKET_OTHERHOST || has_vlan_id(self)
    }

    #[inline(always)]
    fn fix_checksum(&self, offset: u32, _check: u16, difference: i64) -> bool {
        // The helper does not touch checksums that the NIC will fill in. SAFETY: the context is
        // valid, and the other arguments are integers.
        unsafe { bpf_l4_csum_replace(self.skb.skb, offset, 0, difference as u64, u64::from(BPF_F_MARK_MANGLED_0)) == 0 }
    }

    #[inline(always)]
    fn pass(&self) -> i32 {
        TC_NEXT
    }

    #[inline(always)]
    fn drop(&self) -> i32 {
        TC_DROP
    }

    #[inline(always)]
    fn bounce(&self) -> i32 {
        // An incoming packet has no priority. If storage traffic fills the link, the reply would
        // queue behind it. SAFETY: the kernel passes a valid context, whose priority a classifier
        // may write.
        unsafe { (*self.skb.skb).priority = PRIORITY };
        // SAFETY: the arguments are integers. Flags of 0 select the egress of the interface.
        unsafe { bpf_redirect(self.ifindex(), 0) as i32 }
    }
}

impl Frame for XdpContext {
    type Action = u32;

    #[inline(always)]
    fn get<T: Copy>(&self, offset: u32) -> Option<T> {
        let mut value = MaybeUninit::<T>::uninit();
        // SAFETY: the helper writes the whole value or fails.
        unsafe {
            let done = bpf_xdp_load_bytes(self.ctx, offset, value.as_mut_ptr().cast(), size_of::<T>() as u32);
            if done == 0 { Some(value.assume_init()) } else { None }
        }
    }

    #[inline(always)]
    fn linear<const N: usize>(&self) -> Option<&[u8; N]> {
        let (start, end) = (self.data(), self.data_end());
        if start + N > end {
            return None;
        }
        // SAFETY: the bounds were checked just now, and nothing moves the packet while the reference lives.
        Some(unsafe { &*(start as *const [u8; N]) })
    }

    #[inline(always)]
    fn fill<T: Copy>(&self, offset: u32, value: &mut T) -> bool {
        let to = (value as *mut T).cast();
        // SAFETY: the helper writes the whole value or fails.
        unsafe { bpf_xdp_load_bytes(self.ctx, offset, to, size_of::<T>() as u32) == 0 }
    }

    #[inline(always)]
    fn put<T: Copy>(&self, offset: u32, value: &T) -> bool {
        // SAFETY: the helper only reads the value, and checks the packet's bounds.
        unsafe {
            bpf_xdp_store_bytes(self.ctx, offset, (value as *const T).cast_mut().cast(), size_of::<T>() as u32) == 0
        }
    }

    #[inline(always)]
    fn ifindex(&self) -> u32 {
        self.ingress_ifindex() as u32
    }

    /// XDP runs before the kernel has classified the frame.
    #[inline(always)]
    fn is_for_other_interface(&self) -> bool {
        false
    }

    #[inline(always)]
    fn fix_checksum(&self, offset: u32, check: u16, difference: i64) -> bool {
        // RFC 1624: HC' = ~(~HC + difference), with the carries folded in. A result of 0 is written
        // as 0xffff.
        let mut sum = u64::from(!check) + (difference as u64 & 0xffff_ffff);
        sum = (sum & 0xffff) + (sum >> 16);
        sum = (sum & 0xffff) + (sum >> 16);
        sum = (sum & 0xffff) + (sum >> 16);
        let folded = !(sum as u16);
        self.put(offset, &if folded == 0 { 0xffff } else { folded })
    }

    #[inline(always)]
    fn pass(&self) -> u32 {
        xdp_action::XDP_PASS
    }

    #[inline(always)]
    fn drop(&self) -> u32 {
        xdp_action::XDP_DROP
    }

    #[inline(always)]
    fn bounce(&self) -> u32 {
        xdp_action::XDP_TX
    }
}

/// Changes the MAC addresses in place. Returns false if the packet is too short.
///
/// The write uses a helper, because a program that writes packets directly makes the kernel copy the headers
/// of every shared packet first, including all those that the program leaves unchanged.
#[inline(always)]
pub fn rewrite_macs(frame: &TcContext, change: impl FnOnce([u64; 2]) -> [u64; 2]) -> bool {
    let Some(head) = frame.linear::<12>() else {
        return false;
    };
    frame.put(0, &encode_macs(change(macs(head))))
}

#[inline(always)]
pub fn mark(frame: &TcContext) -> u32 {
    // SAFETY: the kernel passes a valid context.
    unsafe { (*frame.skb.skb).mark }
}

#[inline(always)]
pub fn packet_type(frame: &TcContext) -> u32 {
    // SAFETY: the kernel passes a valid context.
    unsafe { (*frame.skb.skb).pkt_type }
}

#[inline(always)]
pub fn set_packet_type(frame: &TcContext, kind: u32) {
    // SAFETY: the context is valid, and the other argument is an integer.
    unsafe { bpf_skb_change_type(frame.skb.skb, kind) };
}

/// Whether an incoming frame had a tag that names a VLAN. A tag with the ID 0 carries only a priority.
#[inline(always)]
fn has_vlan_id(frame: &TcContext) -> bool {
    // SAFETY: the kernel passes a valid context. The read is volatile because the verifier rejects a narrower one.
    unsafe { (*frame.skb.skb).vlan_present != 0 && (&raw const (*frame.skb.skb).vlan_tci).read_volatile() & 0xfff != 0 }
}

/// Whether the packet is unicast to this interface, and not to a VLAN above it.
#[inline(always)]
pub fn is_untagged_unicast(frame: &TcContext) -> bool {
    packet_type(frame) == PACKET_HOST && !has_vlan_id(frame)
}

/// Whether an outgoing packet arrived on an interface, which means that this machine did not create
/// it.
#[inline(always)]
pub fn is_forwarded(frame: &TcContext) -> bool {
    // SAFETY: the kernel passes a valid context.
    unsafe { (*frame.skb.skb).ingress_ifindex != 0 }
}

/// Redirects the packet to the egress of an interface.
#[inline(always)]
pub fn redirect_egress(ifindex: u32) -> i32 {
    // SAFETY: the arguments are integers. Flags of 0 select the egress of the interface.
    unsafe { bpf_redirect(ifindex, 0) as i32 }
}

/// Drops an outgoing packet without an error for its sender. No interface has the index 0.
/// `TC_ACT_STOLEN` cannot be used, because TCX passes a packet with that action.
#[inline(always)]
pub fn discard() -> i32 {
    redirect_egress(0)
}

/// Redirects the packet to the ingress of an interface, as if it had arrived there.
#[inline(always)]
pub fn redirect_ingress(ifindex: u32) -> i32 {
    // SAFETY: the arguments are integers.
    unsafe { bpf_redirect(ifindex, u64::from(BPF_F_INGRESS)) as i32 }
}

/// Sends a copy of the packet through an interface.
#[inline(always)]
pub fn clone_to_egress(frame: &TcContext, ifindex: u32) -> bool {
    // SAFETY: the context is valid, and the other arguments are integers.
    unsafe { bpf_clone_redirect(frame.skb.skb, ifindex, 0) == 0 }
}

/// Returns the one's-complement difference between two arrays, for [`Frame::fix_checksum`].
#[inline(always)]
pub fn difference(from: &mut [u64; 2], to: &mut [u64; 2]) -> i64 {
    // SAFETY: both arrays are 16 bytes long.
    unsafe { bpf_csum_diff(from.as_mut_ptr().cast(), 16, to.as_mut_ptr().cast(), 16, 0) }
}

/// The start of a frame: the Ethernet header, and as many bytes as the smallest IPv4 header has.
#[derive(Clone, Copy)]
#[repr(C, align(2))]
pub struct Head {
    pub macs: [[u8; 6]; 2],
    pub ethertype: [u8; 2],
    pub ip: [u8; 20],
}

/// Returns the offset of the network header, and the start of the frame without its VLAN tags.
#[inline(always)]
pub fn head<F: Frame>(frame: &F) -> Option<(u32, Head)> {
    let mut head: Head = frame.get(0)?;
    let mut network = 14;
    for _ in 0..VLAN_TAGS_MAX {
        if head.ethertype != ETHERTYPE_VLAN && head.ethertype != ETHERTYPE_QINQ {
            break;
        }
        network += 4;
        head.ethertype = frame.get(network - 2)?;
        head.ip = frame.get(network)?;
    }
    Some((network, head))
}
