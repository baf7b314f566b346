//! The files that a worker has loaded, as far as they are still the same.

use std::{
    collections::BTreeSet,
    fs::{self, Metadata},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use ring::digest::{Context, SHA256};

use crate::cfg::Cfg;

#[derive(Debug)]
pub struct Origin {
    /// When HAProxy began to read its files.
    began: SystemTime,
    /// HAProxy's working directory.
    directory: Option<PathBuf>,
    pub cfg: Cfg,
    /// Whether `cfg` is what the worker loaded.
    pub(super) is_cfg_current: bool,
    /// Whether the worker has only just started, so that a first value counts as loaded if no file spells it out.
    pub(super) is_new: bool,
}

impl Origin {
    pub fn read(files: &[PathBuf], directory: Option<PathBuf>, began: SystemTime, age: Duration) -> Self {
        const NEW_WORKER_AGE: Duration = Duration::from_secs(3);
        let cfg = Cfg::read(files);
        let is_readable = cfg.is_ok();
        let mut origin = Self {
            began,
            directory,
            cfg: cfg.unwrap_or_default(),
            is_cfg_current: false,
            is_new: age < NEW_WORKER_AGE,
        };
        origin.is_cfg_current = is_readable && !files.iter().any(|file| origin.has_changed(file));
        origin
    }

    pub fn has_changed(&self, file: &Path) -> bool {
        !file.exists() || has_changed_since(file, self.began)
    }

    /// Returns the content that the worker has loaded from a file, if that is known.
    pub(super) fn content(&self, name: &str) -> Option<String> {
        let path = self.path(name).filter(|path| path.is_file())?;
        let bytes = fs::read(&path).ok()?;
        (!self.has_changed(&path)).then(|| String::from_utf8_lossy(&bytes).into_owned())
    }

    pub(super) fn is_missing(&self, name: &str) -> bool {
        self.path(name).is_some_and(|path| !path.exists())
    }

    fn path(&self, name: &str) -> Option<PathBuf> {
        if name.starts_with('/') {
            return Some(name.into());
        }
        Some(self.directory.as_ref().filter(|_| !self.cfg.has_default_path)?.join(name))
    }
}

/// This compares the ctime, because `rsync` and `cp -p` preserve the mtime. A link that was redirected counts too.
pub fn has_changed_since(file: &Path, time: SystemTime) -> bool {
    let is_newer = |found: Metadata| {
        SystemTime::UNIX_EPOCH + Duration::new(found.ctime().unsigned_abs(), found.ctime_nsec() as u32) > time
    };
    let mut links = file.ancestors().flat_map(fs::symlink_metadata).filter(Metadata::is_symlink);
    fs::metadata(file).is_ok_and(is_newer) || links.any(is_newer)
}

/// Returns a digest of a file's contents, or of the names in a directory.
pub fn digest(path: &Path) -> Option<Vec<u8>> {
    let mut context = Context::new(&SHA256);
    if path.is_file() {
        context.update(&fs::read(path).ok()?);
    } else {
        let names: BTreeSet<_> = fs::read_dir(path).ok()?.flatten().map(|entry| entry.file_name()).collect();
        for name in names {
            context.update(name.as_encoded_bytes());
            context.update(b"/");
        }
    }
    Some(context.finish().as_ref().to_vec())
}

#[cfg(test)]
mod tests {
    use std::{os::unix::fs::symlink, thread::sleep};

    use super::*;

    #[test]
    fn a_file_is_unknown_once_it_or_a_link_to_it_has_changed() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["kept", "edited"] {
            fs::write(dir.path().join(name), "old").unwrap();
        }
        let origin = Origin::read(&[], Some(dir.path().to_owned()), SystemTime::now(), Duration::ZERO);
        // The kernel's timestamps lag by up to one tick.
        sleep(Duration::from_millis(20));
        fs::write(dir.path().join("edited"), "new").unwrap();
        symlink(".", dir.path().join("current")).unwrap();
        let found = ["kept", "edited", "current/kept", "none"].map(|name| origin.content(name));
        assert_eq!(found, [Some("old".to_owned()), None, None, None]);
    }
}
