//! The connection tracker: a sockops program that reports when a TCP connection of a VIP is
//! established and when its socket is closed.
//!
//! It is an object of its own, because it shares no map with the gate and the agent runs without it
//! if the kernel refuses it. It needs `bpf_get_netns_cookie` in sockops programs (Linux 5.15).
#![no_std]
#![no_main]

use aya_ebpf::{
    EbpfContext,
    bindings::{
        BPF_SOCK_OPS_ACTIVE_ESTABLISHED_CB, BPF_SOCK_OPS_PASSIVE_ESTABLISHED_CB, BPF_SOCK_OPS_STATE_CB,
        BPF_SOCK_OPS_STATE_CB_FLAG, BPF_TCP_CLOSE,
    },
    helpers::generated::bpf_get_netns_cookie,
    macros::{map, sock_ops},
    maps::{Array, HashMap, RingBuf},
    programs::SockOpsContext,
};
use baton_ebpf::{
    connections::{ConnectionEvent, LOST_EVENTS, NETNS_COOKIE, RING_BYTES},
    word::Word,
};

const AF_INET: u32 = 2;

/// The VIPs whose connections are reported. The loader sets the number of entries.
#[map]
static TRACKED_VIPS: HashMap<[u32; 4], u8> = HashMap::with_max_entries(1, 0);

/// The words at [`NETNS_COOKIE`] and [`LOST_EVENTS`].
#[map]
static TRACKER: Array<Word> = Array::with_max_entries(2, 0);

#[map]
static CONNECTIONS: RingBuf = RingBuf::with_byte_size(RING_BYTES, 0);

/// Reads one 32-bit field of the context. The verifier rejects the wider loads into which the
/// compiler would merge ordinary reads.
macro_rules! field {
    ($context:expr, $($field:tt)+) => {
        // SAFETY: the kernel passes a valid context.
        unsafe { (&raw const (*$context.ops).$($field)+).read_volatile() }
    };
}

/// Runs for every TCP socket of the machine. A half-open connection has no such socket yet, so a
/// SYN flood causes no events.
#[sock_ops]
pub fn track_tcp(context: SockOpsContext) -> u32 {
    let operation = field!(context, op);
    let established =
        operation == BPF_SOCK_OPS_PASSIVE_ESTABLISHED_CB || operation == BPF_SOCK_OPS_ACTIVE_ESTABLISHED_CB;
    if established || (operation == BPF_SOCK_OPS_STATE_CB && field!(context, __bindgen_anon_1.args[1]) == BPF_TCP_CLOSE)
    {
        report(&context, established);
    }
    1
}

#[inline(always)]
fn report(context: &SockOpsContext, established: bool) {
    // SAFETY: the context is valid.
    let netns = unsafe { bpf_get_netns_cookie(context.as_ptr()) };
    if TRACKER.get(NETNS_COOKIE).is_none_or(|cookie| cookie.load() != netns) {
        return;
    }
    let (vip4, client4) = (field!(context, local_ip4), field!(context, remote_ip4));
    let mut event = ConnectionEvent {
        vip: [
            field!(context, local_ip6[0]),
            field!(context, local_ip6[1]),
            field!(context, local_ip6[2]),
            field!(context, local_ip6[3]),
        ],
        client: [
            field!(context, remote_ip6[0]),
            field!(context, remote_ip6[1]),
            field!(context, remote_ip6[2]),
            field!(context, remote_ip6[3]),
        ],
        vip_port: field!(context, local_port) as u16,
        client_port: u32::from_be(field!(context, remote_port)) as u16,
        established: established.into(),
    };
    if field!(context, family) == AF_INET {
        let prefix = u32::from_ne_bytes([0, 0, 0xff, 0xff]);
        (event.vip, event.client) = ([0, 0, prefix, vip4], [0, 0, prefix, client4]);
    }
    if TRACKED_VIPS.get_ptr(&event.vip).is_none() {
        return;
    }
    if established {
        // Other programs may have set flags. The helper fails only for a socket that is not full.
        let flags = field!(context, bpf_sock_ops_cb_flags) | BPF_SOCK_OPS_STATE_CB_FLAG;
        context.set_cb_flags(flags as i32).ok();
    }
    // Without flags, the kernel wakes the reader only if it has read all earlier events.
    if CONNECTIONS.output::<ConnectionEvent>(&event, 0).is_err()
        && let Some(lost) = TRACKER.get(LOST_EVENTS)
    {
        lost.add(1);
    }
}

/// This handler is never reached. A program with a panicking path would not link.
#[cfg(not(test))]
#[panic_handler]
fn panic(_info: &core::panic::PanicInfo<'_>) -> ! {
    loop {}
}

#[unsafe(link_section = "license")]
#[unsafe(no_mangle)]
static LICENSE: [u8; 13] = *b"Dual MIT/GPL\0";
