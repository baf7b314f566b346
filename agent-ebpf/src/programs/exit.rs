//! Reports that a watched process has begun to exit, before the kernel closes its sockets.

use aya_ebpf::{helpers::bpf_get_current_pid_tgid, macros::raw_tracepoint, programs::RawTracePointContext};

use super::maps::{EXITS, WATCHED};

/// `BPF_RB_FORCE_WAKEUP` in linux/bpf.h. Exits are rare, so an event must not wait for the next
/// one.
const WAKE: u64 = 1 << 1;

/// Runs in each exiting thread before its files are closed (`do_exit` in kernel/exit.c).
#[raw_tracepoint(tracepoint = "sched_process_exit")]
pub fn process_exit(_context: RawTracePointContext) -> u32 {
    let process = (bpf_get_current_pid_tgid() >> 32) as u32;
    if WATCHED.get_ptr(&process).is_some() {
        // The ring is full only if nothing reads it. The pidfd of the process still reports the
        // exit.
        EXITS.output::<u32>(process, WAKE).ok();
    }
    0
}
