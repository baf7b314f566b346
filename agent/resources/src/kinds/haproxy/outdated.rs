//! Detects whether a running HAProxy differs from what is on disk: its configuration, certificates,
//! executable or libraries.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use super::{Setup, invocation::Invocation, launch::Running};
use baton_host::process::Process;

/// The number of files that are examined each second.
const FILES_MAX: usize = 256;
/// Covers the resolution of a process's start time.
const TOLERANCE: Duration = Duration::from_millis(20);

/// Returns a file that has changed since the worker started. This compares the ctime, because
/// `rsync` and `cp -p` preserve the mtime.
pub fn changed_file(setup: &Setup, running: &Running) -> Option<PathBuf> {
    let loaded = SystemTime::now().checked_sub(running.worker.age())? + TOLERANCE;
    let is_newer = |file: &PathBuf| {
        let changed = fs::metadata(file)
            .ok()
            .and_then(|found| Some(Duration::new(found.ctime().try_into().ok()?, found.ctime_nsec().try_into().ok()?)));
        changed.is_some_and(|changed| SystemTime::UNIX_EPOCH + changed > loaded)
    };
    let certificates = running.cfg.certificates.iter().flat_map(|path| {
        let entries = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
        entries.chain([path.clone()])
    });
    let invocation =
        Invocation::of_process(&running.master, &setup.config).unwrap_or_else(|| Invocation::of_file(&setup.config));
    invocation.files().into_iter().chain(certificates).take(FILES_MAX).find(is_newer)
}

/// Returns whether HAProxy was started with this configuration file, or `None` if its command line
/// does not show that.
pub fn loads(master: &Process, file: &Path) -> Option<bool> {
    let line = fs::read_to_string(format!("/proc/{}/cmdline", master.pid())).ok()?;
    let words: Vec<&str> = line.split('\0').collect();
    let named: Vec<&Path> = words.windows(2).filter(|pair| pair[0] == "-f").map(|pair| Path::new(pair[1])).collect();
    let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let wanted = [Some(real(file)), file.parent().map(real)];
    if named.iter().any(|path| path.is_absolute() && wanted.contains(&Some(real(path)))) {
        return Some(true);
    }
    (!named.is_empty() && named.iter().all(|path| path.is_absolute())).then_some(false)
}
