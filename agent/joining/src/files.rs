//! Puts whole files in their places: never half of one, and nothing is overwritten that an operator did not give up.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use thiserror::Error;

/// What became of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Placed {
    /// It is new.
    New,
    /// It was there with the same content.
    Same,
    /// Another one was there, and is kept here.
    Replaced(PathBuf),
}

/// Why a file was not written.
#[derive(Debug, Error)]
pub enum FileError {
    /// Another one is there.
    #[error(
        "{path} already exists with different content; move it away, or use `--force` to replace it and keep \
         it as {backup}"
    )]
    Exists {
        /// The file.
        path: PathBuf,
        /// What it would be called.
        backup: PathBuf,
    },
    /// The file system refuses.
    #[error(
        "cannot write {path}{}",
        if source.kind() == io::ErrorKind::PermissionDenied { " (run this command as root)" } else { "" }
    )]
    Io {
        /// The file.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
}

/// Ctrl-C and its like are ignored as long as this lives: for the moment in which files are written.
pub struct Undisturbed([(libc::c_int, libc::sighandler_t); 3]);

impl Undisturbed {
    /// From now on.
    pub fn begin() -> Self {
        // SAFETY: ignoring a signal runs no code of ours; the old handlers are put back as they were.
        Self([libc::SIGINT, libc::SIGTERM, libc::SIGHUP].map(|s| (s, unsafe { libc::signal(s, libc::SIG_IGN) })))
    }
}

impl Drop for Undisturbed {
    fn drop(&mut self) {
        for (signal, handler) in self.0 {
            if handler != libc::SIG_ERR {
                // SAFETY: the handler is the one that was there before.
                unsafe { libc::signal(signal, handler) };
            }
        }
    }
}

/// What stands in a file now, if it is there.
fn present(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        // A link to nowhere is there too.
        Err(error) if error.kind() == io::ErrorKind::NotFound && fs::symlink_metadata(path).is_err() => Ok(None),
        Err(error) => Err(error),
    }
}

/// Whether [`place`] would write a file, before anything is written.
///
/// # Errors
/// As [`place`].
pub fn may_place(path: &Path, content: &[u8], force: bool) -> Result<(), FileError> {
    let there = present(path).map_err(|source| FileError::Io { path: path.to_owned(), source })?;
    if there.is_none_or(|there| there == content) || force {
        return Ok(());
    }
    Err(FileError::Exists { path: path.to_owned(), backup: free_name(path) })
}

/// Writes a file with this mode, or leaves the place as it was. Missing folders are made, for root alone.
///
/// # Errors
/// When another file is there and `force` is not given, or the file system refuses.
pub fn place(path: &Path, content: &[u8], mode: u32, force: bool) -> Result<Placed, FileError> {
    may_place(path, content, force)?;
    let failed = |source| FileError::Io { path: path.to_owned(), source };
    if present(path).map_err(failed)?.is_some_and(|there| there == content) {
        return Ok(Placed::Same);
    }
    write(path, content, mode, force).map_err(failed)
}

/// Makes it as if [`place`] had not been called.
///
/// # Errors
/// When the file system refuses.
pub fn undo(path: &Path, placed: &Placed) -> io::Result<()> {
    match placed {
        Placed::New => fs::remove_file(path),
        Placed::Same => Ok(()),
        Placed::Replaced(old) => fs::rename(old, path),
    }
}

fn write(path: &Path, content: &[u8], mode: u32, force: bool) -> io::Result<Placed> {
    let folder = path.parent().filter(|f| !f.as_os_str().is_empty()).unwrap_or(Path::new("."));
    fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?.to_string_lossy();
    // What a power cut has left is of no use.
    let draft = folder.join(format!(".{name}.new"));
    drop(fs::remove_file(&draft));
    let placed = fill(&draft, content, mode).and_then(|()| {
        if force && fs::symlink_metadata(path).is_ok() {
            let backup = free_name(path);
            fs::hard_link(path, &backup)?;
            fs::rename(&draft, path)?;
            return Ok(Placed::Replaced(backup));
        }
        // Unlike a rename it fails where something has come meanwhile.
        fs::hard_link(&draft, path)?;
        Ok(Placed::New)
    });
    // After a rename it is gone.
    drop(fs::remove_file(&draft));
    File::open(folder)?.sync_all()?;
    placed
}

fn fill(draft: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(draft)?;
    file.write_all(content)?;
    // Whatever the umask says.
    file.set_permissions(fs::Permissions::from_mode(mode))?;
    file.sync_all()
}

/// `baton.toml.old`, `baton.toml.old2`, …
fn free_name(path: &Path) -> PathBuf {
    let named = |number: u32| {
        let mut name = path.as_os_str().to_owned();
        name.push(if number == 1 { ".old".to_owned() } else { format!(".old{number}") });
        PathBuf::from(name)
    };
    (1..).map(named).find(|name| fs::symlink_metadata(name).is_err()).unwrap_or_else(|| named(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_whole_private_and_never_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("etc/cluster.key");
        assert_eq!(place(&path, b"one", 0o600, false).unwrap(), Placed::New);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::metadata(path.parent().unwrap()).unwrap().permissions().mode() & 0o777, 0o700);
        assert_eq!(place(&path, b"one", 0o600, false).unwrap(), Placed::Same);
        assert!(matches!(place(&path, b"two", 0o600, false), Err(FileError::Exists { .. })));
        assert_eq!(fs::read(&path).unwrap(), b"one");
        for (text, backup) in [("two", "etc/cluster.key.old"), ("three", "etc/cluster.key.old2")] {
            let backup = dir.path().join(backup);
            assert_eq!(place(&path, text.as_bytes(), 0o600, true).unwrap(), Placed::Replaced(backup));
        }
        assert_eq!(fs::read(dir.path().join("etc/cluster.key.old2")).unwrap(), b"two");
        assert_eq!(fs::read_dir(path.parent().unwrap()).unwrap().count(), 3, "no drafts are left");
        undo(&path, &Placed::Replaced(dir.path().join("etc/cluster.key.old2"))).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"two");
        undo(&path, &Placed::New).unwrap();
        assert!(!path.exists());
    }

    #[test]
    fn links_are_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("baton.toml");
        std::os::unix::fs::symlink(dir.path().join("nowhere"), &link).unwrap();
        assert!(place(&link, b"one", 0o600, false).is_err());
        assert!(!dir.path().join("nowhere").exists());
    }
}
