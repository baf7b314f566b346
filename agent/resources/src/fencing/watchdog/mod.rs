//! `fence = ["watchdog"]`: a node that lost the group and has not stopped it is reset by its own
//! watchdog. The other nodes wait until the reset must have happened (docs/internals/safety.md,
//! rule 11).
//!
//! Before any resource of such a group starts, [`Guard`] arms the watchdog and records its timeout
//! in the Raft log. The watchdog is fed only while the node holds its lease and owns every group
//! that it has started, or while all such groups are stopped.

mod guard;
mod timer;

use std::{
    fmt, fs, io,
    path::PathBuf,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU8, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use futures::future::BoxFuture;
use tracing::{info, warn};

use self::timer::Timer;
use super::{Fence, FenceError, Target};
use baton_config::{self as config, Config};
use baton_host::{lock, realtime};
use baton_types::{
    ids::{GroupId, VoterId},
    storage_right::StorageRight,
};

pub use guard::{GUARD, Guard};

const KEEPALIVES_PER_TIMEOUT: u32 = 10;
/// The interval between attempts to open a running watchdog.
const REOPEN_PAUSE: Duration = Duration::from_millis(50);

/// The watchdog of this machine.
#[derive(Clone)]
pub struct Watchdog(Arc<WatchdogInner>);

struct WatchdogInner {
    path: PathBuf,
    timeout: Duration,
    /// A file that exists while the watchdog may be running, so that the next agent keeps feeding
    /// it. The file does not survive a reboot.
    marker: PathBuf,
    groups: Vec<GroupId>,
    /// The latest [`StorageRight`] from the core.
    right: AtomicU8,
    holds_lease: Box<dyn Fn() -> bool + Send + Sync>,
    /// Whether a node's last heartbeat named the same configuration as this node has.
    same_configuration: Box<dyn Fn(VoterId) -> bool + Send + Sync>,
    state: Mutex<State>,
}

#[derive(Debug)]
enum State {
    /// The timer is not running, and no thread feeds it.
    Stopped,
    /// The timer is running, and the device is open.
    Open(Timer),
    /// The timer is running, and the device is closed because this node may not feed it.
    Expiring,
}

impl fmt::Debug for Watchdog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Watchdog").field(&self.0.path).finish()
    }
}

impl Watchdog {
    /// Creates the watchdog. The device is opened only if a previous agent left it running.
    pub fn new(
        config: &Config,
        holds_lease: impl Fn() -> bool + Send + Sync + 'static,
        same_configuration: impl Fn(VoterId) -> bool + Send + Sync + 'static,
    ) -> Self {
        let groups = config.shared.groups.values().filter(|group| group.fence.contains(&config::Fence::Watchdog));
        let shared = WatchdogInner {
            path: config.this.watchdog.clone(),
            timeout: Duration::from_nanos(config.this.watchdog_timeout_ns),
            marker: config.this.run_dir.join("watchdog-armed"),
            groups: groups.map(|group| group.id.clone()).collect(),
            // Until the core reports, assume that resources left running on this node may write.
            right: AtomicU8::new(StorageRight::Owned as u8),
            holds_lease: Box::new(holds_lease),
            same_configuration: Box::new(same_configuration),
            state: Mutex::new(State::Stopped),
        };
        let watchdog = Self(Arc::new(shared));
        if watchdog.0.marker.exists() {
            *watchdog.state() = State::Expiring;
            if let Err(error) = watchdog.start_feeding() {
                warn!(%error, "cannot feed the running watchdog; it will reset this machine");
            }
        }
        watchdog
    }

    /// Returns the groups that are fenced by watchdog.
    pub fn groups(&self) -> &[GroupId] {
        &self.0.groups
    }

    /// Sets this node's right to the storage of the groups that are fenced by watchdog.
    pub fn set_storage_right(&self, right: StorageRight) {
        self.0.right.store(right as u8, Relaxed);
    }

    /// Arms the watchdog if one of these running groups needs it. A reload may have added the
    /// fence, and the other nodes rely on it as soon as this node's heartbeats name the new
    /// configuration.
    ///
    /// # Errors
    /// The device cannot be armed.
    pub fn arm_for<'a>(&self, mut running: impl Iterator<Item = &'a GroupId>) -> io::Result<()> {
        if running.any(|group| self.0.groups.contains(group)) && !self.is_armed() {
            self.arm()?;
        }
        Ok(())
    }

    /// Arms the watchdog and returns its effective timeout.
    fn arm(&self) -> io::Result<Duration> {
        let mut state = self.state();
        match &*state {
            State::Open(timer) => Ok(timer.timeout),
            State::Expiring if self.may_feed() => self.open(&mut state),
            State::Expiring => Err(io::Error::other(
                "the watchdog is about to reset this machine, which has lost its lease or a group",
            )),
            State::Stopped => {
                fs::write(&self.0.marker, "")?;
                let timeout = self.open(&mut state).inspect_err(|_| drop(fs::remove_file(&self.0.marker)))?;
                self.start_feeding().map(|()| timeout)
            }
        }
    }

    fn open(&self, state: &mut State) -> io::Result<Duration> {
        let timer = Timer::open(&self.0.path, self.0.timeout)?;
        let timeout = timer.timeout;
        info!(device = %self.0.path.display(), ?timeout, "watchdog armed");
        *state = State::Open(timer);
        Ok(timeout)
    }

    fn start_feeding(&self) -> io::Result<()> {
        let watchdog = self.clone();
        let feed = move || {
            realtime::prioritize(realtime::WORKER_PRIORITY);
            let mut failing = false;
            while let Some((pause, fed)) = watchdog.feed() {
                // The previous agent may still have the device open.
                let error = fed.err().filter(|error| error.raw_os_error() != Some(libc::EBUSY));
                if let Some(error) = &error
                    && !failing
                {
                    warn!(
                        %error,
                        device = %watchdog.0.path.display(),
                        "cannot feed the watchdog; it will reset this machine"
                    );
                }
                failing = error.is_some();
                thread::sleep(pause);
            }
        };
        thread::Builder::new().name("watchdog".into()).spawn(feed).map(drop)
    }

    fn is_armed(&self) -> bool {
        !matches!(*self.state(), State::Stopped)
    }

    fn may_feed(&self) -> bool {
        let right = self.0.right.load(Relaxed);
        right == StorageRight::Idle as u8 || (right == StorageRight::Owned as u8 && (self.0.holds_lease)())
    }

    /// Feeds the timer if this node may. Returns the pause until the next call, or `None` once the
    /// timer is stopped.
    ///
    /// The kernel also feeds the timer when the device is opened or closed. So the device is open
    /// only while this node may feed it, and an agent that is killed or restarted without a lease
    /// feeds nothing.
    fn feed(&self) -> Option<(Duration, io::Result<()>)> {
        let mut state = self.state();
        let fed = match &mut *state {
            State::Stopped => return None,
            State::Open(timer) if self.may_feed() => timer.feed(),
            State::Expiring if self.may_feed() => self.open(&mut state).map(drop),
            State::Open(_) | State::Expiring => Ok(()),
        };
        // This check also covers a thread that was stalled between the first check and the
        // keepalive.
        match &*state {
            State::Open(timer) if self.may_feed() => return Some((timer.timeout / KEEPALIVES_PER_TIMEOUT, fed)),
            State::Open(_) => {
                *state = State::Expiring;
                warn!("lease or group lost; the watchdog resets this machine unless its resources stop in time");
            }
            State::Expiring | State::Stopped => {}
        }
        Some((REOPEN_PAUSE, fed))
    }

    /// Disarms the watchdog at agent exit, if no group that it fences is running. Otherwise the
    /// watchdog resets the machine.
    pub fn disarm_if_idle(&self) {
        let mut state = self.state();
        if self.0.right.load(Relaxed) != StorageRight::Idle as u8 {
            return;
        }
        let timer = match std::mem::replace(&mut *state, State::Stopped) {
            State::Stopped => return,
            State::Open(timer) => Ok(timer),
            State::Expiring => Timer::open(&self.0.path, self.0.timeout),
        };
        match timer.and_then(Timer::disarm) {
            Ok(()) => drop(fs::remove_file(&self.0.marker)),
            Err(error) => warn!(%error, device = %self.0.path.display(), "cannot disarm the watchdog"),
        }
    }

    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        lock(&self.0.state)
    }
}

/// Returns how long a node with this watchdog timeout may keep writing after its lease has expired.
/// A thread that stalls after checking the lease can feed the watchdog up to one timeout late, and
/// the timer may run slow.
fn reset_bound(timeout: Duration) -> Duration {
    2 * timeout + timeout / 4 + Duration::from_secs(1)
}

/// The watchdog fence of a group.
pub(super) struct WatchdogFence {
    /// This node's watchdog, whose timeout all nodes should share.
    own: Watchdog,
}

impl WatchdogFence {
    pub fn new(own: &Watchdog) -> Self {
        Self { own: own.clone() }
    }
}

impl Fence for WatchdogFence {
    fn name(&self) -> &'static str {
        "watchdog"
    }

    fn limit(&self) -> Duration {
        // Another node may have a longer timeout.
        4 * reset_bound(self.own.0.timeout)
    }

    fn fence<'f>(&'f mut self, target: &'f Target) -> BoxFuture<'f, Result<(), FenceError>> {
        Box::pin(async move {
            let claimed = target.claims.get(GUARD).and_then(|claim| claim.parse().ok()).map(Duration::from_millis);
            // With this configuration a node starts nothing before its claim is committed, and the
            // log refuses a late claim. If a reload has just added the fence to a running group,
            // the watchdog was armed before the claim.
            let unclaimed = || (self.own.0.same_configuration)(target.writer.node).then_some(self.own.0.timeout);
            let timeout = claimed.or_else(unclaimed).ok_or_else(|| FenceError::Failed {
                object: target.name.to_string(),
                cause: "its watchdog is not known to be armed, and its configuration may not require one".to_owned(),
                remedy: format!("if the machine is off, run `baton fence confirm {}`", target.name),
            })?;
            // The node's lease had expired when the group was reassigned. If the node stops the
            // group itself, this future is dropped.
            tokio::time::sleep(reset_bound(timeout)).await;
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_wait_for_more_than_two_timeouts() {
        assert_eq!(reset_bound(Duration::from_secs(10)), Duration::from_millis(23_500));
    }
}
