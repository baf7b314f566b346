//! Durable and atomic file operations.

mod atomic;
pub mod private_view;

use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::fd::AsRawFd as _,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

pub use atomic::AtomicFile;

/// Creates a directory with mode 0700, along with missing parents. An existing directory keeps its
/// mode.
pub fn create_private_dir(dir: &Path) -> io::Result<()> {
    let parent = dir.parent().map_or(Ok(()), fs::create_dir_all);
    match parent.and_then(|()| fs::DirBuilder::new().mode(0o700).create(dir)) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && dir.is_dir() => Ok(()),
        result => result,
    }
}

/// Checks that a directory has room for `bytes` by writing and removing a file of that size.
pub fn check_free_space(dir: &Path, bytes: usize) -> io::Result<()> {
    let probe_path = dir.join("space.new");
    let write = || -> io::Result<()> {
        let mut file = File::create(&probe_path)?;
        file.write_all(&vec![0; bytes])?;
        file.sync_all()
    };
    let written = write();
    fs::remove_file(&probe_path).or_else(|error| if written.is_err() { Ok(()) } else { Err(error) })?;
    written
}

/// Makes earlier creations, renames and removals in a directory durable.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Returns a path that keeps referring to an open file, whatever happens to its name.
pub fn path_of_descriptor(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Returns the directory that contains a file, which is `.` for a bare name.
pub fn parent_dir(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn new_dir_is_private_and_existing_dir_keeps_its_mode() {
        let dir = tempfile::tempdir().unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        let new = dir.path().join("above/data");
        create_private_dir(&new).unwrap();
        assert_eq!(mode(&new), 0o700);
        fs::set_permissions(&new, fs::Permissions::from_mode(0o750)).unwrap();
        create_private_dir(&new).unwrap();
        assert_eq!(mode(&new), 0o750);
        fs::write(dir.path().join("file"), "").unwrap();
        assert!(create_private_dir(&dir.path().join("file")).is_err());
    }

    #[test]
    fn full_disk_is_detected_and_probe_file_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        check_free_space(dir.path(), 4_096).unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        // Every write to /dev/full fails with ENOSPC.
        std::os::unix::fs::symlink("/dev/full", dir.path().join("space.new")).unwrap();
        assert_eq!(check_free_space(dir.path(), 4_096).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
