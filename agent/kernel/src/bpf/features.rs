//! Tries the BPF features that Baton uses. A kernel's version says little about them, because
//! distributions backport features, and each architecture gains them at another time.

use std::{
    io,
    os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd},
    sync::LazyLock,
};

use baton_host::transient;

/// Constants from linux/bpf.h.
const PROG_LOAD: libc::c_int = 5;
const LINK_CREATE: libc::c_int = 28;
const SCHED_CLS: u32 = 3;
const XDP: u32 = 6;
const TCX_INGRESS: u32 = 46;
const KTIME_GET_BOOT_NS: i32 = 125;
const XDP_LOAD_BYTES: i32 = 189;
const CMPXCHG: i32 = 0xf1;

/// BPF features that older kernels lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Features {
    /// Without atomic exchange, the agent acknowledges heartbeats in user space.
    pub atomic_exchange: bool,
    /// Unless XDP can read fragmented packets, heartbeats are always received in tc.
    pub xdp: bool,
    /// Without TCX, the programs are clsact filters.
    pub tcx: bool,
}

static FEATURES: LazyLock<Features> = LazyLock::new(|| {
    let atomic_exchange = try_atomic_exchange().is_ok();
    Features { atomic_exchange, xdp: atomic_exchange && try_xdp().is_ok(), tcx: try_tcx().is_ok() }
});

impl Features {
    pub fn detect() -> Self {
        *FEATURES
    }
}

/// Loads a tc program that reads the clock on which leases are based.
pub(crate) fn try_classifier() -> io::Result<()> {
    load(SCHED_CLS, &[call(KTIME_GET_BOOT_NS)]).map(drop)
}

pub(crate) fn try_atomic_exchange() -> io::Result<()> {
    let clear_stack = instruction(0x7a, 10, -8, 0);
    let exchange = instruction(0xdb, 10, -8, CMPXCHG);
    load(SCHED_CLS, &[clear_stack, assign(0, 0), exchange]).map(drop)
}

/// Calls `bpf_xdp_load_bytes` for one byte.
pub(crate) fn try_xdp() -> io::Result<()> {
    let buffer = [instruction(0xbf, 10 << 4 | 3, 0, 0), instruction(0x07, 3, 0, -8)];
    load(XDP, &[assign(2, 0), buffer[0], buffer[1], assign(4, 1), call(XDP_LOAD_BYTES)]).map(drop)
}

/// Attaches a program to an interface that does not exist. Only a kernel with TCX looks for it.
pub(crate) fn try_tcx() -> io::Result<()> {
    let program = load(SCHED_CLS, &[])?;
    match bpf(LINK_CREATE, &[program.as_raw_fd().cast_unsigned(), u32::MAX, TCX_INGRESS, 0]) {
        Err(error) if error.raw_os_error() != Some(libc::ENODEV) => Err(error),
        _ => Ok(()),
    }
}

/// `registers` has the destination in its low half, as on all little-endian machines.
fn instruction(code: u8, registers: u8, offset: i16, value: i32) -> u64 {
    u64::from(code)
        | u64::from(registers) << 8
        | u64::from(offset.cast_unsigned()) << 16
        | u64::from(value.cast_unsigned()) << 32
}

fn assign(register: u8, value: i32) -> u64 {
    instruction(0xb7, register, 0, value)
}

fn call(helper: i32) -> u64 {
    instruction(0x85, 0, 0, helper)
}

/// Loads a program that runs these instructions and returns 0.
fn load(kind: u32, body: &[u64]) -> io::Result<OwnedFd> {
    let code = [body, &[assign(0, 0), instruction(0x95, 0, 0, 0)]].concat();
    bpf(PROG_LOAD, &[u64::from(kind) | (code.len() as u64) << 32, code.as_ptr() as u64, c"GPL".as_ptr() as u64])
}

/// Runs a command that returns a descriptor. `attributes` is the beginning of `union bpf_attr`.
fn bpf<T>(command: libc::c_int, attributes: &[T]) -> io::Result<OwnedFd> {
    transient::retry(|| {
        // SAFETY: The size matches the attributes, and the kernel only reads them and what they point to.
        let fd = unsafe { libc::syscall(libc::SYS_bpf, command, attributes.as_ptr(), size_of_val(attributes)) };
        if fd >= 0 {
            // SAFETY: The descriptor is new, and nothing else owns it.
            return Ok(unsafe { OwnedFd::from_raw_fd(fd as i32) });
        }
        Err(io::Error::last_os_error())
    })
}
