//! Tracks whether the disk that holds the data directory is slow, hung or full.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use baton_host::{clock, lock};
use baton_types::ids::{MILLISECOND, Nanos};

const SECOND: Nanos = 1_000 * MILLISECOND;
/// A leader whose write takes this long is replaced, because it cannot commit anything. A disk that is known
/// to be slow gets three times as long as its last writes took.
const HUNG_AFTER: Nanos = 1_500 * MILLISECOND;
/// A write that takes longer than this was a hang, and says no more about the next one.
const SAMPLE_MAX: Nanos = 3 * SECOND;
/// The usual time of a write is a multiple of this, so that a fast disk reports none.
const RESOLUTION: Nanos = 50 * MILLISECOND;
/// The number of writes that must all be slow before the disk counts as slow.
const SAMPLES: usize = 3;
/// A write that takes this long causes a warning. A disk that is merely busy responds sooner.
const WARN_AFTER: Nanos = 2 * SECOND;

/// The health of the disk, shared by all writers to the data directory and by the status.
#[derive(Debug)]
pub struct DiskHealth {
    dir: PathBuf,
    /// The start time of the log thread's current write, or 0 if there is none.
    write_started: AtomicU64,
    /// The durations of the last synced writes, newest first.
    samples: [AtomicU64; SAMPLES],
    /// The error message for the last write that failed because the disk was full.
    full: Mutex<Option<String>>,
}

impl DiskHealth {
    pub fn new(dir: &Path) -> Self {
        Self {
            dir: dir.to_owned(),
            write_started: AtomicU64::new(0),
            samples: Default::default(),
            full: Mutex::default(),
        }
    }

    /// Runs a write to the Raft log, and records its start time while it is in progress.
    pub(super) fn track_write<T>(&self, write: impl FnOnce() -> T) -> T {
        self.write_started.store(clock::now().max(1), Relaxed);
        let done = write();
        self.write_started.store(0, Relaxed);
        done
    }

    /// Runs a sync, and remembers how long it took.
    pub(super) fn measure<T>(&self, sync: impl FnOnce() -> T) -> T {
        let began = clock::now();
        let done = sync();
        self.record(clock::now().saturating_sub(began));
        done
    }

    fn record(&self, took: Nanos) {
        self.samples.iter().fold(took.min(SAMPLE_MAX), |newer, sample| sample.swap(newer, Relaxed));
    }

    fn samples(&self) -> [Nanos; SAMPLES] {
        self.samples.each_ref().map(|sample| sample.load(Relaxed))
    }

    /// Returns how long a write usually takes, or 0 if the disk is fast.
    pub fn write_ns(&self) -> Nanos {
        self.samples().into_iter().min().unwrap_or(0) / RESOLUTION * RESOLUTION
    }

    /// Whether a recent write was slow, and further ones must show whether that was an exception.
    pub(super) fn is_suspect(&self) -> bool {
        self.samples().into_iter().max().unwrap_or(0) >= RESOLUTION.max(2 * self.write_ns())
    }

    pub fn is_writing(&self) -> bool {
        self.write_started.load(Relaxed) != 0
    }

    /// Records the result of a write that can be retried. Returns whether it failed because the
    /// disk is full.
    pub(super) fn record_if_full(&self, what: &str, failure: Option<&io::Error>) -> bool {
        let wait = failure.filter(|error| is_disk_full(error));
        let mut known = lock(&self.full);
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

    /// Returns whether the current write to the Raft log has taken longer than [`HUNG_AFTER`].
    pub fn is_hung(&self, now: Nanos) -> bool {
        let since = self.write_started.load(Relaxed);
        let slowest = self.samples().into_iter().max().unwrap_or(0);
        since != 0 && now.saturating_sub(since) >= HUNG_AFTER.max(3 * slowest)
    }

    /// Returns a warning with a remedy if the disk is hung or full.
    pub fn warning(&self, now: Nanos) -> Option<String> {
        let since = self.write_started.load(Relaxed);
        let waits = now.saturating_sub(since);
        if self.is_hung(now) && waits >= WARN_AFTER {
            return Some(format!(
                "the disk that holds {} has not responded for {} s. This member cannot vote or store \
                         Raft log entries until it responds, but its groups keep running. Check `dmesg`; if the \
                         disk has failed, stop this agent",
                self.dir.display(),
                waits / SECOND
            ));
        }
        let full = lock(&self.full).clone()?;
        Some(format!("{full}; free disk space soon, because the agent exits when its existing Raft log files are full"))
    }
}

pub(crate) fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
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
    fn a_disk_is_slow_after_three_slow_writes_and_then_gets_more_time() {
        let disk = DiskHealth::new(Path::new("/data"));
        for (took_ms, usual_ms) in [(1_020, 0), (1_010, 0), (1_030, 1_000)] {
            disk.record(took_ms * MILLISECOND);
            assert_eq!((disk.write_ns(), disk.is_suspect()), (usual_ms * MILLISECOND, usual_ms == 0));
        }
        disk.track_write(|| {
            assert!(!disk.is_hung(clock::now() + 2 * SECOND) && disk.is_hung(clock::now() + 4 * SECOND))
        });
        disk.record(MILLISECOND);
        assert_eq!(disk.write_ns(), 0);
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
