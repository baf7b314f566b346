//! Stops this process for a limited time. The kernel ends the pause, so no other process has to survive.

use std::{io, mem, ptr, time::Duration};

/// A timer that expires before the process has stopped has no effect, so further ones follow it.
const EXTRA_DELAYS: [Duration; 3] = [Duration::ZERO, Duration::from_secs(2), Duration::from_secs(60)];

/// A timer that sends SIGCONT to this process.
struct ResumeTimer(libc::timer_t);

impl ResumeTimer {
    fn start(delay: Duration) -> io::Result<Self> {
        // SAFETY: both are plain C structures, for which all zeros is a valid value.
        let (mut event, mut setting): (libc::sigevent, libc::itimerspec) = unsafe { mem::zeroed() };
        event.sigev_notify = libc::SIGEV_SIGNAL;
        event.sigev_signo = libc::SIGCONT;
        setting.it_value.tv_sec = delay.as_secs().try_into().map_err(io::Error::other)?;
        setting.it_value.tv_nsec = delay.subsec_nanos().into();
        let mut id = ptr::null_mut();
        // SAFETY: both pointers refer to local variables that outlive the call.
        if unsafe { libc::timer_create(libc::CLOCK_MONOTONIC, &raw mut event, &raw mut id) } != 0 {
            return Err(io::Error::last_os_error());
        }
        let timer = Self(id);
        // SAFETY: the timer exists, `setting` outlives the call, and the last argument may be null.
        if unsafe { libc::timer_settime(timer.0, 0, &raw const setting, ptr::null_mut()) } != 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(timer)
    }
}

impl Drop for ResumeTimer {
    fn drop(&mut self) {
        // SAFETY: the timer exists, and is not used again.
        unsafe { libc::timer_delete(self.0) };
    }
}

/// Whether [`pause`] works. The first process of a container cannot stop itself.
pub fn is_possible() -> bool {
    std::process::id() != 1
}

/// Stops all threads of this process, and returns when they run again.
pub fn pause(length: Duration) -> io::Result<()> {
    let timers = EXTRA_DELAYS.iter().map(|extra| ResumeTimer::start(length + *extra));
    let _timers = timers.collect::<io::Result<Vec<_>>>()?;
    // SAFETY: the call takes no pointer, and SIGSTOP runs no handler.
    if unsafe { libc::raise(libc::SIGSTOP) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}
