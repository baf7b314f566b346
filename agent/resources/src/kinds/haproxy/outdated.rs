//! Detects whether a running HAProxy differs from what is on disk: its configuration, certificates,
//! executable or libraries.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use super::{Setup, invocation::Invocation, launch::Running};
use baton_haproxy::sources::{digest, has_changed_since};
use baton_host::process::Process;

/// The number of files that are examined each second.
const FILES_MAX: usize = 256;
/// Covers the resolution of a process's start time, and of a file's timestamps.
const TOLERANCE: Duration = Duration::from_millis(20);

/// What the current worker has loaded, as far as the files were unchanged when Baton first saw them.
#[derive(Default)]
pub struct LoadedFiles {
    worker: u32,
    /// Each file's digest, and a time at which the file had it.
    known: BTreeMap<PathBuf, (Vec<u8>, SystemTime)>,
}

impl LoadedFiles {
    /// Returns a file that has changed since the worker started.
    pub fn find_changed(&mut self, setup: &Setup, running: &Running) -> Option<PathBuf> {
        if self.worker != running.worker.pid() {
            *self = Self { worker: running.worker.pid(), known: BTreeMap::new() };
        }
        let loaded = SystemTime::now().checked_sub(running.worker.age())? + TOLERANCE;
        let certificates = running.cfg.certificates.iter().flat_map(|path| {
            let entries = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
            entries.chain([path.clone()])
        });
        let invocation = Invocation::of(&running.master, &setup.config);
        invocation.files().into_iter().chain(certificates).take(FILES_MAX).find(|file| self.differs(file, loaded))
    }

    /// A file that was written again with the same contents does not differ.
    fn differs(&mut self, file: &Path, loaded: SystemTime) -> bool {
        let Some((known, seen)) = self.known.get_mut(file) else {
            let found = if has_changed_since(file, loaded) { None } else { digest(file) };
            // The file may have been written while it was read.
            let has_changed = has_changed_since(file, loaded);
            self.known.extend(found.filter(|_| !has_changed).map(|found| (file.to_owned(), (found, loaded))));
            return has_changed;
        };
        if !has_changed_since(file, *seen) {
            return false;
        }
        let now = SystemTime::now() - TOLERANCE;
        let is_same = digest(file).as_ref() == Some(known);
        if is_same {
            *seen = now;
        }
        !is_same
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_other_contents_count_as_a_change() {
        let dir = tempfile::tempdir().unwrap();
        let [file, added] = ["site.pem", "added.pem"].map(|name| dir.path().join(name));
        fs::write(&file, "loaded").unwrap();
        let (mut files, loaded) = (LoadedFiles::default(), SystemTime::now());
        let mut differ = |paths: [&Path; 2]| paths.map(|path| files.differs(path, loaded));
        assert_eq!(differ([&file, dir.path()]), [false, false]);
        std::thread::sleep(TOLERANCE);
        for (contents, expected) in [("loaded", false), ("edited", true), ("loaded", false), ("edited", true)] {
            fs::remove_file(&file).unwrap();
            fs::write(&file, contents).unwrap();
            assert_eq!(differ([&file, dir.path()]), [expected, false], "{contents}");
        }
        fs::write(&added, "new").unwrap();
        assert_eq!(differ([&added, dir.path()]), [true, true]);
    }
}
