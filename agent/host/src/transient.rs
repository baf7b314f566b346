//! Repeats system calls that fail for a passing reason, so that such a failure is not taken for a
//! property of the machine.

use std::{
    error::Error,
    io, thread,
    time::{Duration, Instant},
};

use rustix::io::Errno;

/// How long an interrupted call is repeated. Each signal makes the BPF verifier start again, so a CPU
/// limiter can keep it from ever finishing.
const INTERRUPTION_TIMEOUT: Duration = Duration::from_secs(20);
const INTERRUPTION_PAUSE: Duration = Duration::from_millis(1);
/// A limit that was set on purpose has the same errors as a shortage, so it must not delay the start much.
const SHORTAGE_ATTEMPTS: u32 = 4;
const SHORTAGE_PAUSE: Duration = Duration::from_millis(50);

/// A reason for which the same call may succeed later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transient {
    Interruption,
    /// The kernel lacks memory, buffers or descriptors, or an object is in use.
    Shortage,
}

impl Transient {
    pub fn from_errno(errno: Errno) -> Option<Self> {
        match errno {
            Errno::AGAIN | Errno::INTR => Some(Self::Interruption),
            Errno::NOMEM | Errno::NOBUFS | Errno::NFILE | Errno::MFILE | Errno::BUSY => Some(Self::Shortage),
            _ => None,
        }
    }

    /// Classifies the first error of the operating system among an error and its sources.
    pub fn from_error(error: &(dyn Error + 'static)) -> Option<Self> {
        let mut chain = std::iter::successors(Some(error), |&error| error.source());
        Self::from_errno(chain.find_map(|error| Errno::from_io_error(error.downcast_ref::<io::Error>()?))?)
    }
}

/// Calls `attempt` until it succeeds, fails for a lasting reason, or has failed for too long.
pub fn retry<T, E: Error + 'static>(attempt: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    retry_classified(Transient::from_error, attempt)
}

/// Like [`retry`], for errors that do not have the operating system's error as their source.
pub fn retry_classified<T, E: Error + 'static>(
    classify: fn(&(dyn Error + 'static)) -> Option<Transient>,
    mut attempt: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    let began = Instant::now();
    let mut shortages = 0;
    loop {
        let error = match attempt() {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        match classify(&error) {
            Some(Transient::Interruption) if began.elapsed() < INTERRUPTION_TIMEOUT => {
                thread::sleep(INTERRUPTION_PAUSE)
            }
            Some(Transient::Shortage) if shortages + 1 < SHORTAGE_ATTEMPTS => {
                shortages += 1;
                thread::sleep(SHORTAGE_PAUSE);
            }
            _ => return Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a call that fails so often succeeds in the end, and the number of attempts.
    fn outcome(errno: Errno, failures: u32) -> (bool, u32) {
        let mut attempts = 0;
        let result = retry(|| {
            attempts += 1;
            if attempts > failures { Ok(()) } else { Err(io::Error::from(errno)) }
        });
        (result.is_ok(), attempts)
    }

    #[test]
    fn only_passing_errors_are_retried() {
        assert_eq!(outcome(Errno::AGAIN, 50), (true, 51));
        assert_eq!(outcome(Errno::NOMEM, 2), (true, 3));
        assert_eq!(outcome(Errno::NOMEM, 50), (false, SHORTAGE_ATTEMPTS));
        assert_eq!(outcome(Errno::PERM, 1), (false, 1));
    }
}
