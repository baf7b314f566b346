//! `fence = ["watchdog"]`: the machine's own watchdog resets a node that lost the group and has not stopped it. The others wait until that
//! must have happened (docs/safety.md, rule 11).
//!
//! Before anything of such a group starts, [`Guard`] has the watchdog armed and the log told of its time. It is fed only while the node may
//! write: it holds its lease and owns what it has started, or all of it is stopped.

mod guard;
mod timer;

use std::{
    fmt, fs, io,
    path::PathBuf,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU8, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use futures::future::BoxFuture;
use tracing::{info, warn};

use self::timer::Timer;
use super::{Fence, FenceError, Target};
use baton_cluster::{ids::GroupId, storage_right::StorageRight};
use baton_config::{self as config, Config};
use baton_host::realtime;

pub use guard::{GUARD, Guard};

/// It is fed so often within its time.
const MEALS: u32 = 10;
/// The agent before this one may still have it open.
const BUSY_PAUSE: Duration = Duration::from_millis(100);

/// The watchdog of this machine.
#[derive(Clone)]
pub struct Watchdog(Arc<Shared>);

struct Shared {
    path: PathBuf,
    timeout: Duration,
    /// It is there while the watchdog may run: the next agent goes on feeding it. No boot finds it.
    marker: PathBuf,
    groups: Vec<GroupId>,
    /// What the core said last.
    right: AtomicU8,
    holds_lease: Box<dyn Fn() -> bool + Send + Sync>,
    timer: Mutex<Option<Timer>>,
}

impl fmt::Debug for Watchdog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Watchdog").field(&self.0.path).finish()
    }
}

impl Watchdog {
    /// That of a configuration; nothing is opened unless an agent before this one has left it running.
    pub fn new(config: &Config, holds_lease: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        let groups = config.shared.groups.values().filter(|group| group.fence.contains(&config::Fence::Watchdog));
        let shared = Shared {
            path: config.this.watchdog.clone(),
            timeout: Duration::from_nanos(config.this.watchdog_timeout_ns),
            marker: config.this.run_dir.join("watchdog-armed"),
            groups: groups.map(|group| group.id.clone()).collect(),
            // Until the core has looked: what was left running here may write.
            right: AtomicU8::new(StorageRight::Owned as u8),
            holds_lease: Box::new(holds_lease),
            timer: Mutex::default(),
        };
        let watchdog = Self(Arc::new(shared));
        if watchdog.0.marker.exists() {
            let again = watchdog.clone();
            thread::spawn(move || {
                while let Err(error) = again.arm() {
                    if error.raw_os_error() != Some(libc::EBUSY) {
                        warn!(%error, device = %again.0.path.display(), "the watchdog runs, and cannot be fed: it will reset this machine");
                        return;
                    }
                    thread::sleep(BUSY_PAUSE);
                }
            });
        }
        watchdog
    }

    /// The groups that it fences.
    pub fn groups(&self) -> &[GroupId] {
        &self.0.groups
    }

    /// Says what this node may do with the storage of such groups.
    pub fn allow(&self, right: StorageRight) {
        self.0.right.store(right as u8, Relaxed);
    }

    /// Has it armed, and returns after how long it resets this machine.
    fn arm(&self) -> io::Result<Duration> {
        let mut timer = self.timer();
        if let Some(timer) = &*timer {
            return Ok(timer.timeout);
        }
        let known = self.0.marker.exists();
        fs::write(&self.0.marker, "")?;
        let opened = Timer::open(&self.0.path, self.0.timeout).inspect_err(|_| {
            if !known {
                fs::remove_file(&self.0.marker).ok();
            }
        })?;
        let timeout = opened.timeout;
        info!(device = %self.0.path.display(), ?timeout, "the watchdog is armed");
        *timer = Some(opened);
        drop(timer);
        let fed = self.clone();
        thread::Builder::new().name("watchdog".into()).spawn(move || {
            if let Err(error) = realtime::become_fifo(realtime::WORKER_PRIORITY) {
                warn!(%error, "the watchdog is fed without realtime priority");
            }
            while fed.feed() {
                thread::sleep(timeout / MEALS);
            }
        })?;
        Ok(timeout)
    }

    fn is_armed(&self) -> bool {
        self.timer().is_some()
    }

    /// Feeds it if it may be; `false` once it is disarmed.
    fn feed(&self) -> bool {
        let right = self.0.right.load(Relaxed);
        let may = right == StorageRight::Idle as u8 || (right == StorageRight::Owned as u8 && (self.0.holds_lease)());
        let mut timer = self.timer();
        let Some(timer) = &mut *timer else { return false };
        if may && let Err(error) = timer.feed() {
            warn!(%error, device = %self.0.path.display(), "the watchdog cannot be fed: it will reset this machine");
        }
        true
    }

    /// The agent ends. Where nothing of such groups runs any more the watchdog is stopped, else it resets the machine.
    pub fn end(&self) {
        if self.0.right.load(Relaxed) != StorageRight::Idle as u8 {
            return;
        }
        let Some(timer) = self.timer().take() else { return };
        match timer.disarm() {
            Ok(()) => drop(fs::remove_file(&self.0.marker)),
            Err(error) => warn!(%error, device = %self.0.path.display(), "the watchdog cannot be stopped"),
        }
    }

    fn timer(&self) -> std::sync::MutexGuard<'_, Option<Timer>> {
        self.0.timer.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// How long a node with this time may go on writing after its lease has ended: it can be fed once more a whole time late, by a thread that
/// stood still after it had looked; and its timer may be slow.
fn bound(timeout: Duration) -> Duration {
    2 * timeout + timeout / 4 + Duration::from_secs(1)
}

/// The fence of a group.
pub(super) struct ByWatchdog {
    /// The time of this node's own, as all nodes should have it.
    timeout: Duration,
}

impl ByWatchdog {
    pub fn new(own: &Watchdog) -> Self {
        Self { timeout: own.0.timeout }
    }
}

impl Fence for ByWatchdog {
    fn word(&self) -> &'static str {
        "watchdog"
    }

    fn limit(&self) -> Duration {
        // Another node may have a longer time.
        4 * bound(self.timeout)
    }

    fn fence<'f>(&'f mut self, target: &'f Target) -> BoxFuture<'f, Result<(), FenceError>> {
        Box::pin(async move {
            let claimed = target.claims.get(GUARD).and_then(|claim| claim.parse().ok()).map(Duration::from_millis);
            let timeout = claimed.ok_or_else(|| FenceError::Failed {
                object: target.name.to_string(),
                cause: "the log does not say that its watchdog was armed".to_owned(),
                remedy: format!("if the machine is off, say `baton fence confirm {}`", target.name),
            })?;
            // Its lease had ended when the group was taken from it. Should it stop all by itself, this call is dropped.
            tokio::time::sleep(bound(timeout)).await;
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_others_wait_for_more_than_two_times() {
        assert_eq!(bound(Duration::from_secs(10)), Duration::from_millis(23_500));
    }
}
