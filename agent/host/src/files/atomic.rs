//! Writes a file under a temporary name and renames it, so that a reader or a crash finds either
//! the old contents or the new ones.

use std::{
    ffi::OsStr,
    fs::{self, File, Permissions},
    io::{self, Write as _},
    os::unix::{
        ffi::OsStrExt as _,
        fs::{OpenOptionsExt as _, PermissionsExt as _},
    },
    path::Path,
};

use tempfile::NamedTempFile;

use super::{parent_dir, sync_dir};

/// How much of a file's name its temporary name repeats. A name is limited to 255 bytes.
const NAME_BYTES_MAX: usize = 200;
const RANDOM_BYTES: usize = 6;

/// An atomic write of one file.
///
/// By default, the write is durable, the umask determines the mode, and whatever has the name is
/// replaced, even a symbolic link. The temporary file is hidden, because it may be in a directory
/// that another program scans. If a crash leaves it behind, the next write of the file removes it.
#[derive(Clone, Copy, Debug)]
#[must_use]
pub struct AtomicFile<'a> {
    path: &'a Path,
    mode: Option<u32>,
    /// Whether only its owner can open the temporary file.
    is_private: bool,
    existing: Existing<'a>,
    usage: Usage,
}

/// What happens to a file that already has the name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Existing<'a> {
    Replace,
    Refuse,
    KeepAs(&'a Path),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Usage {
    /// If two writes overlap, the earlier one may fail, but the file is always whole.
    Durable,
    Volatile,
    Concurrent,
}

impl<'a> AtomicFile<'a> {
    pub fn durable(path: &'a Path) -> Self {
        Self { path, mode: None, is_private: false, existing: Existing::Replace, usage: Usage::Durable }
    }

    /// For runtime state, which must survive the agent but not a power loss. The write neither
    /// syncs nor lists the directory, so it suits the failover path. Writes must not overlap.
    pub fn volatile(path: &'a Path) -> Self {
        Self { usage: Usage::Volatile, ..Self::durable(path) }
    }

    /// A durable write that may overlap with others. The temporary file is `NAME.new` with a random
    /// suffix. No writer can tell which of them a crash has left, so the caller must remove those.
    pub fn concurrent(path: &'a Path) -> Self {
        Self { usage: Usage::Concurrent, ..Self::durable(path) }
    }

    /// Sets the exact mode. Until the file has it, only its owner can open it.
    pub fn mode(self, mode: u32) -> Self {
        Self { mode: Some(mode), ..self.private() }
    }

    /// Creates the file with mode 0600, for a caller of [`Self::write_with`] that sets its permissions.
    pub fn private(self) -> Self {
        Self { is_private: true, ..self }
    }

    /// Fails with `AlreadyExists` if anything has the name, even a dangling symbolic link.
    pub fn create_new(self) -> Self {
        Self { existing: Existing::Refuse, ..self }
    }

    /// Keeps the existing file as `backup`, which must not exist.
    pub fn backup(self, backup: &'a Path) -> Self {
        Self { existing: Existing::KeepAs(backup), ..self }
    }

    /// Writes the file.
    ///
    /// # Errors
    /// Returns the system's error, to which the caller adds the path. The old file is unchanged,
    /// unless only the final sync of the directory has failed.
    pub fn write(self, contents: impl AsRef<[u8]>) -> io::Result<()> {
        self.write_with(|file| file.write_all(contents.as_ref()))
    }

    /// Like [`Self::write`], for contents that are produced in pieces.
    #[expect(clippy::disallowed_methods, reason = "this is the helper that the lint refers to")]
    pub fn write_with(self, fill: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
        // Otherwise a full or read-only disk would hide the more relevant error.
        if self.existing == Existing::Refuse && self.path.symlink_metadata().is_ok() {
            return Err(io::Error::from_raw_os_error(libc::EEXIST));
        }
        let mut temporary = self.create_temporary()?;
        let file = temporary.as_file_mut();
        fill(file)?;
        if let Some(mode) = self.mode {
            file.set_permissions(Permissions::from_mode(mode))?;
        }
        if self.usage != Usage::Volatile {
            file.sync_all()?;
        }
        match self.existing {
            Existing::Replace => temporary.persist(self.path)?,
            Existing::Refuse => temporary.persist_noclobber(self.path)?,
            Existing::KeepAs(backup) => {
                fs::hard_link(self.path, backup)?;
                temporary.persist(self.path)?
            }
        };
        if self.usage != Usage::Volatile {
            sync_dir(parent_dir(self.path))?;
        }
        Ok(())
    }

    fn create_temporary(&self) -> io::Result<NamedTempFile> {
        let dir = parent_dir(self.path);
        let name = self.path.file_name().ok_or(io::ErrorKind::InvalidFilename)?.as_bytes();
        let name = &name[..name.len().min(NAME_BYTES_MAX)];
        // The hidden name includes "baton", so that no file of the operator counts as a leftover.
        let (prefix, random_bytes) = match self.usage {
            Usage::Durable => ([b".", name, b".baton-new"].concat(), RANDOM_BYTES),
            Usage::Volatile => ([b".", name, b".baton-new"].concat(), 0),
            Usage::Concurrent => ([name, b".new"].concat(), RANDOM_BYTES),
        };
        let prefix = OsStr::from_bytes(&prefix);
        match self.usage {
            Usage::Durable => remove_leftovers(dir, prefix)?,
            Usage::Volatile => remove_if_present(&dir.join(prefix))?,
            Usage::Concurrent => {}
        }
        let mode = if self.is_private { 0o600 } else { 0o666 };
        // `tempfile_in` would replace the error number with a message about the temporary name.
        let create = |path: &Path| File::options().write(true).create_new(true).mode(mode).open(path);
        tempfile::Builder::new().prefix(prefix).rand_bytes(random_bytes).make_in(dir, create)
    }
}

fn remove_leftovers(dir: &Path, prefix: &OsStr) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name().as_bytes().starts_with(prefix.as_bytes()) {
            remove_if_present(&entry.path())?;
        }
    }
    Ok(())
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, symlink};

    use rustix::{
        mount::{MountFlags, MountPropagationFlags, mount, mount_change},
        thread::{UnshareFlags, unshare_unsafe},
    };

    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).unwrap();
        let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    /// Runs a test on a file system of 64 KiB, which only the test's thread can see.
    fn on_small_disk(test: impl FnOnce(&Path) + Send) {
        let dir = tempfile::tempdir().unwrap();
        let run = || {
            // SAFETY: The table of file descriptors remains shared.
            unsafe { unshare_unsafe(UnshareFlags::NEWNS) }.expect("run as root");
            mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC).unwrap();
            mount("tmpfs", dir.path(), "tmpfs", MountFlags::empty(), c"size=64k").unwrap();
            test(dir.path());
        };
        std::thread::scope(|scope| scope.spawn(run).join().unwrap());
    }

    #[test]
    fn full_disk_keeps_the_old_file_and_leaves_nothing_behind() {
        on_small_disk(|dir| {
            let [path, backup, other] = ["state", "state.old", "other"].map(|name| dir.join(name));
            fs::write(&path, "old").unwrap();
            let durable = AtomicFile::durable(&path);
            let writes = [
                durable,
                durable.backup(&backup),
                AtomicFile::volatile(&path),
                AtomicFile::concurrent(&path),
                AtomicFile::durable(&other).create_new(),
            ];
            for write in writes {
                let error = write.write(vec![1; 1 << 17]).unwrap_err();
                assert_eq!(error.to_string(), "No space left on device (os error 28)", "{write:?}");
                assert_eq!(fs::read(&path).unwrap(), b"old", "{write:?}");
                assert_eq!(names(dir), ["state"], "{write:?}");
            }
            durable.write("new").unwrap();
            assert_eq!(fs::read(&path).unwrap(), b"new");
        });
    }

    #[test]
    fn next_write_removes_what_a_crash_left_and_nothing_else() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        for name in [".state.new", "state.new"] {
            fs::write(dir.path().join(name), "the operator's").unwrap();
        }
        for write in [AtomicFile::durable(&path), AtomicFile::volatile(&path)] {
            for _crash in 0..3 {
                write.create_temporary().unwrap().keep().unwrap();
            }
            write.write("new").unwrap();
            assert_eq!(names(dir.path()), [".state.new", "state", "state.new"], "{write:?}");
        }
    }

    #[test]
    fn overlapping_writes_never_mix_their_contents() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        let overlap = |write: AtomicFile| {
            let outcome = write.write_with(|file| {
                file.write_all(b"fir")?;
                write.write("second").unwrap();
                file.write_all(b"st")
            });
            assert_eq!(names(dir.path()), ["state"]);
            (outcome.map_err(|error| error.kind()), fs::read_to_string(&path).unwrap())
        };
        let concurrent = AtomicFile::concurrent(&path);
        assert_eq!(overlap(concurrent.create_new()), (Err(io::ErrorKind::AlreadyExists), "second".to_owned()));
        assert_eq!(overlap(concurrent), (Ok(()), "first".to_owned()));
        assert_eq!(overlap(AtomicFile::durable(&path)), (Err(io::ErrorKind::NotFound), "second".to_owned()));
    }

    #[test]
    fn file_is_private_until_it_has_its_mode() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        let check_private = |file: &mut File| file.metadata().map(|metadata| assert_eq!(metadata.mode() & 0o077, 0));
        AtomicFile::durable(&path).mode(0o660).write_with(check_private).unwrap();
        let metadata = fs::metadata(&path).unwrap();
        assert_eq!(metadata.mode() & 0o7777, 0o660);
    }

    #[test]
    fn symbolic_link_is_never_followed() {
        let dir = tempfile::tempdir().unwrap();
        let [link, backup] = ["link", "link.old"].map(|name| dir.path().join(name));
        symlink("target", &link).unwrap();
        let write = AtomicFile::durable(&link);
        assert_eq!(write.create_new().write("new").unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        write.backup(&backup).write("new").unwrap();
        assert_eq!(fs::read(&link).unwrap(), b"new");
        assert!(backup.is_symlink());
        assert_eq!(names(dir.path()), ["link", "link.old"]);
    }

    #[test]
    fn unusual_names_work_and_invalid_paths_leave_nothing_behind() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("dir")).unwrap();
        for name in ["dir", "dir/..", "missing/file", "nul\0", &"x".repeat(256)] {
            assert!(AtomicFile::durable(&dir.path().join(name)).write("new").is_err(), "{name}");
            assert_eq!(names(dir.path()), ["dir"], "{name}");
        }
        for name in [&[b'x'; 255][..], b"\xff\n", b"state.new"] {
            let path = dir.path().join(OsStr::from_bytes(name));
            AtomicFile::durable(&path).write("new").unwrap();
            assert_eq!(fs::read(&path).unwrap(), b"new");
        }
        assert_eq!(parent_dir(Path::new("relative")), Path::new("."));
    }
}
