//! Measures the disk while the log is idle, so that a slow disk is known before a failover needs it.

use std::{fs::File, os::unix::fs::FileExt as _, path::Path, time::Duration};

use rustix::fs::{Mode, OFlags};

use crate::disk::DiskHealth;

const INTERVAL: Duration = Duration::from_secs(10);
/// The interval after a write that was slower than usual, and how often in a row it applies.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(200);
const CONFIRMATIONS: u64 = 2;

/// A file without a name beside the log. A file system that cannot create one is measured by the log's
/// own writes alone.
pub(super) struct Probe {
    file: Option<File>,
    runs: u64,
}

impl Probe {
    pub fn open(dir: &Path) -> Self {
        let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
        Self { file: rustix::fs::open(dir, flags, Mode::RUSR | Mode::WUSR).ok().map(File::from), runs: 0 }
    }

    /// Returns the time until the next measurement.
    pub fn pause(&self, disk: &DiskHealth) -> Duration {
        if disk.is_suspect() && self.runs <= CONFIRMATIONS { CONFIRM_INTERVAL } else { INTERVAL }
    }

    /// A failure is ignored, because the log reports a full or failed disk.
    pub fn run(&mut self, disk: &DiskHealth) {
        self.runs = if self.pause(disk) == INTERVAL { 1 } else { self.runs + 1 };
        if let Some(file) = &self.file
            && !disk.is_writing()
            && file.write_all_at(&[0], 0).is_ok()
        {
            drop(disk.measure(|| file.sync_data()));
        }
    }
}
