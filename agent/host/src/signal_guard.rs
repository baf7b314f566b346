//! Protects a short sequence of steps from termination signals.

/// Ignores SIGINT, SIGTERM and SIGHUP until it is dropped, for example while related files are
/// written.
pub struct SignalGuard([(libc::c_int, libc::sighandler_t); 3]);

impl SignalGuard {
    pub fn ignore_termination() -> Self {
        // SAFETY: ignoring a signal installs no handler code, and `drop` restores the previous
        // handlers.
        Self([libc::SIGINT, libc::SIGTERM, libc::SIGHUP].map(|s| (s, unsafe { libc::signal(s, libc::SIG_IGN) })))
    }
}

impl Drop for SignalGuard {
    fn drop(&mut self) {
        for (signal, handler) in self.0 {
            if handler != libc::SIG_ERR {
                // SAFETY: `handler` is the value that `signal` returned for this signal.
                unsafe { libc::signal(signal, handler) };
            }
        }
    }
}
