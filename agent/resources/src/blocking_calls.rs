//! Runs system calls that can hang in the kernel, such as mount(2) or file access on a dead server,
//! on blocking threads. Each resource runs one call at a time, so that a hung call can be named and
//! cannot exhaust the thread pool.

use std::{
    fmt,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::time::{Instant, sleep, timeout_at};

use baton_host::{lock, tasks::spawn_blocking};

/// How often to check whether an earlier call has returned.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// An operation gives up this long before its timeout, so that it can report the cause.
const MARGIN: Duration = Duration::from_millis(500);

/// Returns the deadline for an operation's calls, which is shortly before its timeout.
pub fn deadline(timeout: Duration) -> Instant {
    Instant::now() + timeout.saturating_sub(MARGIN.min(timeout / 10))
}

/// Serializes the blocking calls of one resource.
#[derive(Clone, Debug, Default)]
pub struct BlockingCalls(Arc<Mutex<Option<CallInProgress>>>);

#[derive(Clone, Copy, Debug)]
struct CallInProgress {
    what: &'static str,
    since: Instant,
}

/// A call that has not returned in time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HungCall {
    /// The name of the call.
    pub what: &'static str,
    /// How long the call has been blocked.
    pub since: Duration,
}

impl fmt::Display for HungCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} has been blocked for {:.1} s", self.what, self.since.as_secs_f64())
    }
}

impl BlockingCalls {
    /// Runs `call`. If an earlier call was abandoned and has not returned, this waits for it first.
    ///
    /// # Errors
    /// Returns [`HungCall`] if this call or the earlier one has not returned by `until`.
    pub async fn run<T: Send + 'static>(
        &self,
        what: &'static str,
        until: Instant,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, HungCall> {
        while let Err(other) = self.enter(what) {
            if Instant::now() >= until {
                return Err(HungCall { what: other.what, since: other.since.elapsed() });
            }
            sleep(POLL_INTERVAL).await;
        }
        let since = Instant::now();
        let guard = CallGuard(self.clone());
        let done = spawn_blocking(move || {
            let _leave = guard;
            call()
        });
        match timeout_at(until, done).await {
            Ok(Ok(done)) => Ok(done),
            // The call timed out or panicked, or the runtime is shutting down.
            Ok(Err(_)) | Err(_) => Err(HungCall { what, since: since.elapsed() }),
        }
    }

    fn enter(&self, what: &'static str) -> Result<(), CallInProgress> {
        let mut current = lock(&self.0);
        match *current {
            Some(other) => Err(other),
            None => {
                *current = Some(CallInProgress { what, since: Instant::now() });
                Ok(())
            }
        }
    }
}

struct CallGuard(BlockingCalls);

impl Drop for CallGuard {
    fn drop(&mut self) {
        *lock(&self.0.0) = None;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[tokio::test]
    async fn hung_call_is_reported_and_blocks_the_next_one() {
        let calls = BlockingCalls::default();
        let (free, held) = channel::<()>();
        let soon = Instant::now() + Duration::from_millis(50);
        let hung = calls.run("mount(2)", soon, move || held.recv()).await.unwrap_err();
        assert_eq!(hung.what, "mount(2)");
        let soon = Instant::now() + Duration::from_millis(50);
        let hung = calls.run("umount(2)", soon, || ()).await.unwrap_err();
        assert_eq!(hung.what, "mount(2)", "the error names the hung call");
        assert!(hung.to_string().starts_with("mount(2) has been blocked for "), "{hung}");
        free.send(()).unwrap();
        let late = Instant::now() + Duration::from_secs(20);
        assert_eq!(calls.run("umount(2)", late, || 7).await, Ok(7));
    }
}
