//! Looks up the local TCP socket of a segment.

use aya_ebpf::{
    EbpfContext,
    bindings::{bpf_sock, bpf_sock_tuple},
    helpers::generated::{bpf_sk_release, bpf_skc_lookup_tcp, bpf_tcp_check_syncookie},
    programs::TcContext,
};

use super::{
    flow::Endpoints,
    frame::Frame,
    vip::{Address, VipPacket},
    zeroed::zeroed,
};

/// There is no socket, or only a listening one that does not know the flow.
pub const NONE: u32 = 0;
/// There is a socket in TIME_WAIT. It may belong to this flow, or to an earlier one whose addresses
/// and ports the client has reused on the other node. Only the flow record can distinguish the two.
pub const ENDED: u32 = 1;
/// The flow has a socket, or the segment returns a SYN cookie of a listening socket. The flow is
/// known from here on.
pub const FLOW: u32 = 2;
/// The flow has a socket that is waiting for the end of the handshake.
pub const HALF_OPEN: u32 = 3;

/// The TCP states in linux/bpf.h, which match those in net/tcp_states.h.
const BPF_TCP_TIME_WAIT: u32 = 6;
const BPF_TCP_LISTEN: u32 = 10;
const BPF_TCP_NEW_SYN_RECV: u32 = 12;
/// `BPF_F_CURRENT_NETNS` in linux/bpf.h.
const CURRENT_NETNS: u64 = u64::MAX;

/// The IPv4 variant of `bpf_sock_tuple`.
#[repr(C)]
struct Tuple4 {
    source: u32,
    destination: u32,
    ports: [u16; 2],
}

/// The IPv6 variant of `bpf_sock_tuple`.
#[repr(C)]
struct Tuple6 {
    source: Address,
    destination: Address,
    ports: [u16; 2],
}

/// Looks up the flow's socket. `segment` is true if the packet is a segment of the flow, which may
/// return a SYN cookie.
#[inline(always)]
pub fn lookup(frame: &TcContext, parsed: &VipPacket, flow: &Endpoints, segment: bool) -> u32 {
    let socket = find(frame, parsed, flow);
    if socket.is_null() {
        return NONE;
    }
    // SAFETY: the lookup returned a socket, whose reference is held until the release below.
    let state = unsafe { (&raw const (*socket).state).read_volatile() };
    let outcome = match state {
        BPF_TCP_LISTEN if segment && cookie(frame, parsed, socket) => FLOW,
        BPF_TCP_LISTEN => NONE,
        BPF_TCP_NEW_SYN_RECV => HALF_OPEN,
        BPF_TCP_TIME_WAIT => ENDED,
        _ => FLOW,
    };
    // SAFETY: the reference is held, and the socket is not used afterward.
    unsafe { bpf_sk_release(socket.cast()) };
    outcome
}

#[inline(always)]
fn find(frame: &TcContext, parsed: &VipPacket, flow: &Endpoints) -> *mut bpf_sock {
    let ports = [flow.key.source_port, flow.key.destination_port];
    if parsed.ipv6 != 0 {
        look_up(frame, &Tuple6 { source: flow.key.source, destination: flow.destination, ports })
    } else {
        look_up(frame, &Tuple4 { source: flow.key.source[3], destination: flow.destination[3], ports })
    }
}

/// `T` must be one of the tuple types. The kernel distinguishes them by their size.
#[inline(always)]
fn look_up<T>(frame: &TcContext, tuple: &T) -> *mut bpf_sock {
    let place = (&raw const *tuple).cast::<bpf_sock_tuple>().cast_mut();
    // SAFETY: the helper only reads the tuple.
    unsafe { bpf_skc_lookup_tcp(frame.as_ptr(), place, size_of::<T>() as u32, CURRENT_NETNS, 0) }
}

/// Whether the segment returns a SYN cookie of the listening socket, which means that this machine
/// replied to the SYN.
#[inline(always)]
fn cookie(frame: &TcContext, parsed: &VipPacket, socket: *mut bpf_sock) -> bool {
    // SAFETY: the arrays consist of plain words.
    let (mut tcp, mut ip): ([u32; 5], [u32; 10]) = unsafe { (zeroed(), zeroed()) };
    if !frame.fill(parsed.transport, &mut tcp) {
        return false;
    }
    let length = if parsed.ipv6 != 0 {
        if !frame.fill(parsed.network, &mut ip) {
            return false;
        }
        40
    } else {
        let Some(header) = frame.get::<[u32; 5]>(parsed.network) else {
            return false;
        };
        ip[..5].copy_from_slice(&header);
        20
    };
    // SAFETY: the socket reference is held, and the headers have the given lengths.
    let checked =
        unsafe { bpf_tcp_check_syncookie(socket.cast(), ip.as_mut_ptr().cast(), length, tcp.as_mut_ptr().cast(), 20) };
    checked == 0
}
