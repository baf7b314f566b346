//! Tracks whether the disk that holds the data directory is hung or full.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use baton_cluster::ids::{MILLISECOND, Nanos};
use baton_host::clock;

const SECOND: Nanos = 1_000 * MILLISECOND;
/// A leader whose write takes this long is replaced, because it cannot commit anything.
const HUNG_AFTER: Nanos = SECOND;
/// A write that takes this long causes a warning. A disk that is merely busy responds sooner.
const WARN_AFTER: Nanos = 2 * SECOND;

/// The health of the disk, shared by all writers to the data directory and by the status.
#[derive(Debug)]
pub struct DiskHealth {
    dir: PathBuf,
    /// The start time of the log thread's current write, or 0 if there is none.
    write_started: AtomicU64,
    /// The error message for the last write that failed because the disk was full.
    full: Mutex<Option<String>>,
}

impl DiskHealth {
    pub fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned(), write_started: AtomicU64::new(0), full: Mutex::default() }
    }

    /// Runs a write to the Raft log, and records its start time while it is in progress.
    pub(super) fn track_write<T>(&self, write: impl FnOnce() -> T) -> T {
        self.write_started.store(clock::now().max(1), Relaxed);
        let done = write();
        self.write_started.store(0, Relaxed);
        done
    }

    /// Records the result of a write that can be retried. Returns whether it failed because the
    /// disk is full.
    pub(super) fn record_if_full(&self, what: &str, failure: Option<&io::Error>) -> bool {
        let full = |e: &io::Error| matches!(e.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        let wait = failure.filter(|error| full(error));
        let mut known = self.full();
        if let Some(error) = wait
            && known.is_none()
        {
            tracing::warn!(
                directory = %self.dir.display(),
                %error,
                file = what,
                "disk is full; retrying until space is available"
            );
        }
        *known = wait.map(|error| format!("cannot write {what} to {}: {error}", self.dir.display()));
        wait.is_some()
    }

    fn full(&self) -> MutexGuard<'_, Option<String>> {
        self.full.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the current write to the Raft log has taken longer than [`HUNG_AFTER`].
    pub fn is_hung(&self, now: Nanos) -> bool {
        let since = self.write_started.load(Relaxed);
        since != 0 && now.saturating_sub(since) >= HUNG_AFTER
    }

    /// Returns a warning with a remedy if the disk is hung or full.
    pub fn warning(&self, now: Nanos) -> Option<String> {
        let since = self.write_started.load(Relaxed);
        let waits = now.saturating_sub(since);
        if since != 0 && waits >= WARN_AFTER {
            return Some(format!(
                "the disk that holds {} has not responded for {} s. This member cannot vote or store \
                         Raft log entries until it responds, but its groups keep running. Check `dmesg`; if the \
                         disk has failed, stop this agent",
                self.dir.display(),
                waits / SECOND
            ));
        }
        let full = self.full().clone()?;
        Some(format!("{full}; free disk space soon, because the agent exits when its existing Raft log files are full"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hung_disk_is_reported_during_the_write() {
        let disk = DiskHealth::new(Path::new("/data"));
        disk.track_write(|| {
            let now = clock::now();
            assert_eq!(disk.warning(now), None);
            assert!(!disk.is_hung(now) && disk.is_hung(now + 2 * SECOND));
            let warning = disk.warning(now + 3 * SECOND).unwrap();
            assert!(warning.contains("/data has not responded for 3 s"), "{warning}");
        });
        assert_eq!(disk.warning(clock::now() + 3 * SECOND), None);
    }

    #[test]
    fn only_a_full_disk_is_retried() {
        let disk = DiskHealth::new(Path::new("/data"));
        assert!(!disk.record_if_full("the snapshot", Some(&io::ErrorKind::PermissionDenied.into())));
        assert_eq!(disk.warning(1), None);
        assert!(disk.record_if_full("the snapshot", Some(&io::ErrorKind::StorageFull.into())));
        assert!(disk.warning(1).unwrap().starts_with("cannot write the snapshot to /data"));
        assert!(!disk.record_if_full("the snapshot", None));
        assert_eq!(disk.warning(1), None);
    }
}
