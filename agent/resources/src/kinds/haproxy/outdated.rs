//! Detects whether a running HAProxy differs from what is on disk: its configuration, certificates,
//! executable or libraries.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use super::{Setup, invocation::Invocation, launch::Running};
use baton_haproxy::sources::has_changed_since;
use baton_host::process::Process;

/// The number of files that are examined each second.
const FILES_MAX: usize = 256;
/// Covers the resolution of a process's start time.
const TOLERANCE: Duration = Duration::from_millis(20);

/// Returns a file that has changed since the worker started.
pub fn changed_file(setup: &Setup, running: &Running) -> Option<PathBuf> {
    let loaded = SystemTime::now().checked_sub(running.worker.age())? + TOLERANCE;
    let certificates = running.cfg.certificates.iter().flat_map(|path| {
        let entries = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
        entries.chain([path.clone()])
    });
    let invocation = Invocation::of(&running.master, &setup.config);
    invocation.files().into_iter().chain(certificates).take(FILES_MAX).find(|file| has_changed_since(file, loaded))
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
