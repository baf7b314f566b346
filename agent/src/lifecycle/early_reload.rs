//! SIGHUP while nobody listens for it: between two programs of a planned restart, and while an agent starts. What the kernel does
//! by default would end the process, and with it an owner that was only to read its configuration again. A handler would not do
//! until the BPF programs are there: the kernel gives up checking one (EAGAIN) when a signal comes, and the gates could not be kept.

use std::{
    io, ptr,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

static RECEIVED: AtomicBool = AtomicBool::new(false);

extern "C" fn record_signal(_signal: libc::c_int) {
    RECEIVED.store(true, Relaxed);
}

/// Lets SIGHUP wait until [`listen`], in this program or the next that this thread executes: the mask and what is pending outlive
/// execve(2). To be called by a start before there are other threads.
pub fn block() -> io::Result<()> {
    mask(libc::SIG_BLOCK)
}

/// Notes SIGHUP from now on, one that was held back included, until the runtime listens. To be called before threads start that
/// start programs, which would hold it back as well.
pub fn listen() -> io::Result<()> {
    // SAFETY: the handler only stores to an atomic, which is async-signal-safe.
    if unsafe { libc::signal(libc::SIGHUP, record_signal as *const () as libc::sighandler_t) } == libc::SIG_ERR {
        return Err(io::Error::last_os_error());
    }
    mask(libc::SIG_UNBLOCK)
}

/// Whether one came since it was asked last.
pub fn take_received() -> bool {
    RECEIVED.swap(false, Relaxed)
}

fn mask(how: libc::c_int) -> io::Result<()> {
    // SAFETY: the set is plain data for which zero is valid, filled in by sigemptyset(3), and outlives the calls.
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
        // SAFETY: it comes to this thread alone, which holds it back.
        assert_eq!(unsafe { libc::raise(libc::SIGHUP) }, 0);
        assert!(!take_received());
        listen().unwrap();
        assert!(take_received());
        assert!(!take_received(), "it counts once");
    }
}
