//! Installs files atomically, and overwrites nothing without the operator's consent.

use std::{
    fs, io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use thiserror::Error;

use baton_host::files::{AtomicFile, parent_dir};

/// The result of installing a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InstallOutcome {
    /// The file did not exist.
    New,
    /// The file already had this content.
    Unchanged,
    /// A different file was replaced, and is kept at this path.
    Replaced(PathBuf),
}

/// The reason why a file was not written.
#[derive(Debug, Error)]
pub enum FileError {
    #[error(
        "{path} already exists with different content; move it away, or use `--force` to replace it and keep \
         it as {backup}"
    )]
    Exists {
        path: PathBuf,
        /// The path at which `--force` would keep the existing file.
        backup: PathBuf,
    },
    #[error(
        "cannot write {path}{}",
        if source.kind() == io::ErrorKind::PermissionDenied { " (run this command as root)" } else { "" }
    )]
    Io { path: PathBuf, source: io::Error },
}

/// Returns the content of a file, or `None` if it does not exist.
fn read_existing(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        // A dangling symlink counts as an existing file.
        Err(error) if error.kind() == io::ErrorKind::NotFound && fs::symlink_metadata(path).is_err() => Ok(None),
        Err(error) => Err(error),
    }
}

/// Checks whether [`install`] would accept a file, without writing anything.
///
/// # Errors
/// See [`install`].
pub fn check_install(path: &Path, content: &[u8], force: bool) -> Result<(), FileError> {
    let existing = read_existing(path).map_err(|source| FileError::Io { path: path.to_owned(), source })?;
    if existing.is_none_or(|existing| existing == content) || force {
        return Ok(());
    }
    Err(FileError::Exists { path: path.to_owned(), backup: backup_path(path) })
}

/// Writes a file atomically with the given mode. Missing directories are created with mode 0700.
///
/// # Errors
/// Fails if a different file exists and `force` is not set, or on an I/O error.
pub fn install(path: &Path, content: &[u8], mode: u32, force: bool) -> Result<InstallOutcome, FileError> {
    check_install(path, content, force)?;
    let failed = |source| FileError::Io { path: path.to_owned(), source };
    if read_existing(path).map_err(failed)?.is_some_and(|existing| existing == content) {
        return Ok(InstallOutcome::Unchanged);
    }
    write(path, content, mode, force).map_err(failed)
}

/// Reverts [`install`].
///
/// # Errors
/// Fails on an I/O error.
pub fn undo(path: &Path, outcome: &InstallOutcome) -> io::Result<()> {
    match outcome {
        InstallOutcome::New => fs::remove_file(path),
        InstallOutcome::Unchanged => Ok(()),
        #[expect(clippy::disallowed_methods, reason = "restores a backup, which is already complete")]
        InstallOutcome::Replaced(old) => fs::rename(old, path),
    }
}

fn write(path: &Path, content: &[u8], mode: u32, force: bool) -> io::Result<InstallOutcome> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(parent_dir(path))?;
    let file = AtomicFile::durable(path).mode(mode);
    if force && fs::symlink_metadata(path).is_ok() {
        let backup = backup_path(path);
        file.backup(&backup).write(content)?;
        return Ok(InstallOutcome::Replaced(backup));
    }
    file.create_new().write(content)?;
    Ok(InstallOutcome::New)
}

/// Returns the first unused name among `baton.toml.old`, `baton.toml.old2` and so on.
fn backup_path(path: &Path) -> PathBuf {
    let named = |number: u32| {
        let mut name = path.as_os_str().to_owned();
        name.push(if number == 1 { ".old".to_owned() } else { format!(".old{number}") });
        PathBuf::from(name)
    };
    (1..).map(named).find(|name| fs::symlink_metadata(name).is_err()).unwrap_or_else(|| named(0))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn install_is_atomic_private_and_keeps_existing_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("etc/cluster.key");
        assert_eq!(install(&path, b"one", 0o600, false).unwrap(), InstallOutcome::New);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::metadata(path.parent().unwrap()).unwrap().permissions().mode() & 0o777, 0o700);
        assert_eq!(install(&path, b"one", 0o600, false).unwrap(), InstallOutcome::Unchanged);
        assert!(matches!(install(&path, b"two", 0o600, false), Err(FileError::Exists { .. })));
        assert_eq!(fs::read(&path).unwrap(), b"one");
        for (text, backup) in [("two", "etc/cluster.key.old"), ("three", "etc/cluster.key.old2")] {
            let backup = dir.path().join(backup);
            assert_eq!(install(&path, text.as_bytes(), 0o600, true).unwrap(), InstallOutcome::Replaced(backup));
        }
        assert_eq!(fs::read(dir.path().join("etc/cluster.key.old2")).unwrap(), b"two");
        assert_eq!(fs::read_dir(path.parent().unwrap()).unwrap().count(), 3, "no temporary files are left");
        undo(&path, &InstallOutcome::Replaced(dir.path().join("etc/cluster.key.old2"))).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"two");
        undo(&path, &InstallOutcome::New).unwrap();
        assert!(!path.exists());
    }

    #[test]
    fn symlinks_are_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("baton.toml");
        std::os::unix::fs::symlink(dir.path().join("nowhere"), &link).unwrap();
        assert!(install(&link, b"one", 0o600, false).is_err());
        assert!(!dir.path().join("nowhere").exists());
    }
}
