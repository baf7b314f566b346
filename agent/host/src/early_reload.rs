//! Handles SIGHUP during a restart and during startup, before the runtime listens for it.
//!
//! The default action would terminate the process, and so turn a reload into a failover. The signal
//! is blocked, not handled, until the BPF programs are loaded: a signal makes the verifier fail
//! with EAGAIN, and the gates could then not be adopted.

use std::{
    io, ptr,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

static RECEIVED: AtomicBool = AtomicBool::new(false);

extern "C" fn record_signal(_signal: libc::c_int) {
    RECEIVED.store(true, Relaxed);
}

/// Blocks SIGHUP until [`listen`] is called. The signal mask and pending signals survive execve(2).
/// At startup, call this before any other thread exists.
pub fn block() -> io::Result<()> {
    mask(libc::SIG_BLOCK)
}

/// Unblocks SIGHUP and records it until the runtime installs its handler. Call this before starting
/// threads that spawn processes, which would inherit the mask.
pub fn listen() -> io::Result<()> {
    // SAFETY: the handler only stores to an atomic, which is async-signal-safe.
    if unsafe { libc::signal(libc::SIGHUP, record_signal as *const () as libc::sighandler_t) } == libc::SIG_ERR {
        return Err(io::Error::last_os_error());
    }
    mask(libc::SIG_UNBLOCK)
}

/// Returns whether a SIGHUP has arrived since the last call.
pub fn take_received() -> bool {
    RECEIVED.swap(false, Relaxed)
}

fn mask(how: libc::c_int) -> io::Result<()> {
    // SAFETY: the set is plain data for which zero is valid, filled in by sigemptyset(3), and
    // outlives the calls.
    let error = unsafe {
        let mut set: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&raw mut set);
        libc::sigaddset(&raw mut set, libc::SIGHUP);
        libc::pthread_sigmask(how, &raw const set, ptr::null_mut())
    };
    if error == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(error)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blocked_sighup_is_recorded_and_does_not_terminate_the_process() {
        block().unwrap();
        // SAFETY: the signal is sent only to this thread, which has blocked it.
        assert_eq!(unsafe { libc::raise(libc::SIGHUP) }, 0);
        assert!(!take_received());
        listen().unwrap();
        assert!(take_received());
        assert!(!take_received(), "the signal is reported only once");
    }
}
