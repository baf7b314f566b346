//! Lets a process change directories in a way that only it and its children see.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    ffi::OsString,
    fs::{self, File},
    io,
    os::unix::fs::{chroot, symlink},
    path::{Path, PathBuf},
};

use rustix::{
    mount::{MountFlags, MountPropagationFlags, mount, mount_bind_recursive, mount_change},
    thread::{UnshareFlags, unshare_unsafe},
};

use super::path_of_descriptor;

/// Moves the calling thread to a mount namespace in which these absolute paths do not exist, and
/// in which whatever it creates there stays in memory. Everything else remains the real file or socket.
///
/// # Errors
/// After an error, the caller must not write to the paths. Without `CAP_SYS_ADMIN`, the error is
/// `PermissionDenied`.
pub fn detach<'p>(paths: impl IntoIterator<Item = &'p PathBuf>) -> io::Result<()> {
    let mut hidden: BTreeMap<PathBuf, BTreeSet<OsString>> = BTreeMap::new();
    for path in paths {
        let top = path.ancestors().find_map(|top| Some((top.parent()?.canonicalize().ok()?, top.file_name()?)));
        let (dir, name) = top.ok_or(io::ErrorKind::InvalidFilename)?;
        hidden.entry(dir).or_default().insert(name.to_owned());
    }
    unshare_mounts()?;
    let working_dir = env::current_dir();
    // The map has parents before their children.
    hidden.iter().try_for_each(|(dir, names)| replace_with_copy(dir, names))?;
    working_dir.map_or(Ok(()), env::set_current_dir)
}

/// Makes the calling thread's future mounts invisible to everyone else.
pub fn unshare_mounts() -> io::Result<()> {
    // SAFETY: only CLONE_FILES could invalidate the descriptors of other threads, and it is not set.
    unsafe { unshare_unsafe(UnshareFlags::NEWNS) }?;
    // Unmounts must still arrive, or this namespace would keep a group's storage busy.
    Ok(mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?)
}

/// Mounts a tmpfs on a directory, and binds the former entries into it.
fn replace_with_copy(dir: &Path, except: &BTreeSet<OsString>) -> io::Result<()> {
    let original = File::open(dir)?;
    mount("baton", dir, "tmpfs", MountFlags::empty(), c"mode=0755")?;
    // A mount on the root directory is visible only through "..".
    let is_root = dir.parent().is_none();
    let copy = if is_root { Path::new("/..") } else { dir };
    for entry in fs::read_dir(path_of_descriptor(&original))? {
        let entry = entry?;
        if !except.contains(&entry.file_name()) {
            match bind(&entry, &copy.join(entry.file_name())) {
                // Another program has just removed the entry.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                result => result?,
            }
        }
    }
    if is_root { chroot(copy) } else { Ok(()) }
}

fn bind(entry: &fs::DirEntry, target: &Path) -> io::Result<()> {
    match entry.file_type()? {
        kind if kind.is_symlink() => return symlink(fs::read_link(entry.path())?, target),
        kind if kind.is_dir() => fs::create_dir(target)?,
        _ => drop(File::create_new(target)?),
    }
    Ok(mount_bind_recursive(entry.path(), target)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_private_and_other_files_stay_visible() {
        let dir = tempfile::tempdir().unwrap();
        let top_level = Path::new("/").join(dir.path().file_name().unwrap());
        let paths = [dir.path().join("old"), dir.path().join("new/file"), top_level.join("file")];
        let other = dir.path().join("other");
        [&paths[0], &other].iter().for_each(|path| fs::write(path, "real").unwrap());
        std::thread::scope(|scope| {
            scope.spawn(|| {
                detach(&paths).unwrap();
                for path in &paths {
                    fs::create_dir_all(path.parent().unwrap()).unwrap();
                    File::create_new(path).unwrap();
                }
                assert_eq!(fs::read_to_string(&other).unwrap(), "real");
            });
        });
        assert_eq!(fs::read_to_string(&paths[0]).unwrap(), "real");
        assert!(!paths[1].exists() && !top_level.exists());
    }
}
