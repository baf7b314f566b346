//! How the disk under the data folder does: whether the log waits for it, and what found no room on it.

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
/// A leader whose write takes longer is replaced: nothing is committed meanwhile.
const USELESS: Nanos = SECOND;
/// A write that takes longer is told of: a disk that is merely busy answers sooner.
const HANGS: Nanos = 2 * SECOND;

/// Shared by all that write to the data folder, and by the status.
#[derive(Debug)]
pub struct DiskHealth {
    folder: PathBuf,
    /// Since when the log's thread has waited for the disk; 0 while it does not.
    waits_since: AtomicU64,
    /// What found no room.
    full: Mutex<Option<String>>,
}

impl DiskHealth {
    /// Nothing is known against the disk yet.
    pub fn new(folder: &Path) -> Self {
        Self { folder: folder.to_owned(), waits_since: AtomicU64::new(0), full: Mutex::default() }
    }

    /// Runs what writes to the log, and knows meanwhile since when.
    pub(super) fn watch<T>(&self, write: impl FnOnce() -> T) -> T {
        self.waits_since.store(clock::now().max(1), Relaxed);
        let done = write();
        self.waits_since.store(0, Relaxed);
        done
    }

    /// Takes note of how the writing of a file went that can wait for room, and says whether it has to.
    pub(super) fn must_wait(&self, what: &str, failure: Option<&io::Error>) -> bool {
        let full = |e: &io::Error| matches!(e.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        let wait = failure.filter(|error| full(error));
        let mut known = self.full();
        if let Some(error) = wait
            && known.is_none()
        {
            tracing::warn!(
                directory = %self.folder.display(),
                %error,
                file = what,
                "disk is full; retrying until space is available"
            );
        }
        *known = wait.map(|error| format!("cannot write {what} to {}: {error}", self.folder.display()));
        wait.is_some()
    }

    fn full(&self) -> MutexGuard<'_, Option<String>> {
        self.full.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the log has waited for the disk for long.
    pub fn hangs(&self, now: Nanos) -> bool {
        let since = self.waits_since.load(Relaxed);
        since != 0 && now.saturating_sub(since) >= USELESS
    }

    /// What an operator should know of the disk, and do about it.
    pub fn warning(&self, now: Nanos) -> Option<String> {
        let since = self.waits_since.load(Relaxed);
        let waits = now.saturating_sub(since);
        if since != 0 && waits >= HANGS {
            return Some(format!(
                "the disk that holds {} has not responded for {} s. This member cannot vote or store \
                         Raft log entries until it responds, but its groups keep running. Check `dmesg`; if the \
                         disk has failed, stop this agent",
                self.folder.display(),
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
    fn a_disk_that_hangs_is_told_of_while_it_does() {
        let disk = DiskHealth::new(Path::new("/data"));
        disk.watch(|| {
            let now = clock::now();
            assert_eq!(disk.warning(now), None);
            assert!(!disk.hangs(now) && disk.hangs(now + 2 * SECOND));
            let warning = disk.warning(now + 3 * SECOND).unwrap();
            assert!(warning.contains("/data has not responded for 3 s"), "{warning}");
        });
        assert_eq!(disk.warning(clock::now() + 3 * SECOND), None);
    }

    #[test]
    fn only_a_full_disk_is_waited_for() {
        let disk = DiskHealth::new(Path::new("/data"));
        assert!(!disk.must_wait("the snapshot", Some(&io::ErrorKind::PermissionDenied.into())));
        assert_eq!(disk.warning(1), None);
        assert!(disk.must_wait("the snapshot", Some(&io::ErrorKind::StorageFull.into())));
        assert!(disk.warning(1).unwrap().starts_with("cannot write the snapshot to /data"));
        assert!(!disk.must_wait("the snapshot", None));
        assert_eq!(disk.warning(1), None);
    }
}
