//! Recognizes packets that this machine routes to a VIP on another node.

use aya_ebpf::{
    EbpfContext,
    bindings::{BPF_FIB_LKUP_RET_NO_NEIGH, BPF_FIB_LKUP_RET_SUCCESS},
    helpers::generated::bpf_fib_lookup,
    programs::TcContext,
};

use super::{
    frame::Frame,
    steer::interface_of,
    vip::{Address, VipPacket},
    zeroed::zeroed,
};

const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;

/// `struct bpf_fib_lookup` in linux/bpf.h. An IPv4 address is in the first word of its field.
#[derive(Clone, Copy)]
#[repr(C)]
struct Lookup {
    family: u8,
    protocol: u8,
    ports: [u16; 2],
    length: u16,
    /// The incoming interface, which the kernel replaces with the outgoing one.
    ifindex: u32,
    tos: u32,
    source: Address,
    /// The kernel replaces this with the gateway, if the route has one.
    destination: Address,
    next_hop: [u32; 4],
}

/// Whether the packet comes from another network, and the kernel would route it onto the VIP's. That
/// is never so while this machine has the address.
#[inline(always)]
pub fn is_routed_on(frame: &TcContext, parsed: &VipPacket) -> bool {
    let [home, _] = interface_of(parsed);
    if parsed.neighbour || home == u64::from(frame.ifindex()) {
        return false;
    }
    // SAFETY: the type consists of plain integers.
    let mut lookup: Lookup = unsafe { zeroed() };
    lookup.ifindex = frame.ifindex();
    // With a length of 0, a packet that exceeds the MTU would count as not routable.
    lookup.length = 1;
    let is_complete = if parsed.ipv6 != 0 {
        lookup.family = AF_INET6;
        frame.fill(parsed.network + 8, &mut lookup.source) && frame.fill(parsed.network + 24, &mut lookup.destination)
    } else {
        lookup.family = AF_INET;
        frame.fill(parsed.network + 12, &mut lookup.source[0])
            && frame.fill(parsed.network + 16, &mut lookup.destination[0])
    };
    if !is_complete {
        return false;
    }
    let [first, .., last] = lookup.destination;
    // SAFETY: the context is valid, and the structure has the kernel's layout and the given size.
    let result = unsafe { bpf_fib_lookup(frame.as_ptr(), (&raw mut lookup).cast(), size_of::<Lookup>() as i32, 0) };
    if result != i64::from(BPF_FIB_LKUP_RET_SUCCESS) && result != i64::from(BPF_FIB_LKUP_RET_NO_NEIGH) {
        return false;
    }
    // A router with a stale route to this node must not get its packets back.
    let is_on_link = lookup.destination[0] == first && lookup.destination[3] == last;
    home == 0 || (is_on_link && u64::from(lookup.ifindex) == home)
}

const _: () = assert!(size_of::<Lookup>() == 64);
