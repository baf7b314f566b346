//! The BPF programs: heartbeats on the backplane links, the gate on the client-facing interfaces,
//! and steering between the two.
//!
//! `cargo xtask bpf` builds them for `bpfel-unknown-none`. They need bounded loops and the boot
//! clock (Linux 5.10). The programs that receive heartbeats also need atomic exchange (5.12) and,
//! with XDP, `bpf_xdp_load_bytes` (5.18). The agent has fallbacks for kernels without these two,
//! and a second object without the heartbeats.
#![no_std]
#![no_main]

mod programs;

/// This handler is never reached. A program with a panicking path would not link.
#[cfg(not(test))]
#[panic_handler]
fn panic(_info: &core::panic::PanicInfo<'_>) -> ! {
    loop {}
}

/// The kernel restricts `bpf_tcp_check_syncookie`, which finds flows that began with a SYN cookie,
/// to programs with a GPL-compatible license. The MIT license is compatible, and this is the string
/// that the kernel recognizes for it (include/linux/license.h).
#[unsafe(link_section = "license")]
#[unsafe(no_mangle)]
static LICENSE: [u8; 13] = *b"Dual MIT/GPL\0";
