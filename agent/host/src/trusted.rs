//! Opens files as root in directories that other users can write to. A link planted by another user
//! could lead to any file on the machine, so only links owned by root or the agent's user are
//! followed.

use std::{
    ffi::OsString,
    fs::File,
    io,
    os::{fd::OwnedFd, unix::ffi::OsStringExt as _},
    path::{Component, Path},
};

use rustix::{
    fs::{FileType, Mode, OFlags, Stat, fcntl_setfl, fstat, mkdirat, open as open_path, openat, readlinkat},
    io::Errno,
    process::geteuid,
};

/// The kernel's own limit (path_resolution(7)).
const LINKS_MAX: usize = 40;
/// Flags to inspect a file without opening it, which has no side effects on devices or pipes.
const PATH_ONLY: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// Opens a file by its absolute path. With `OFlags::CREATE`, the file and its parent directories
/// are created if necessary. Opening a named pipe without a reader fails instead of blocking.
///
/// # Errors
/// Returns `PermissionDenied` for a link owned by another user.
pub fn open(path: &Path, flags: OFlags, mode: Mode) -> io::Result<File> {
    let root = || open_path("/", PATH_ONLY | OFlags::DIRECTORY, Mode::empty());
    let mut dir = root()?;
    let mut remaining = reversed_components(path);
    let mut links = 0;
    while let Some(name) = remaining.pop() {
        let found = match openat(&dir, &name, PATH_ONLY, Mode::empty()) {
            Ok(found) => found,
            Err(Errno::NOENT) if remaining.is_empty() => return open_last(&dir, &name, flags, mode),
            Err(Errno::NOENT) if flags.contains(OFlags::CREATE) => {
                match mkdirat(&dir, &name, Mode::from_raw_mode(0o777)) {
                    Ok(()) | Err(Errno::EXIST) => remaining.push(name),
                    Err(e) => return Err(e.into()),
                }
                continue;
            }
            Err(e) => return Err(e.into()),
        };
        let stat = fstat(&found)?;
        if FileType::from_raw_mode(stat.st_mode) == FileType::Symlink {
            if !is_trusted(&stat) {
                return Err(permission_denied(
                    &name,
                    &format!("is a symbolic link owned by user {} and cannot be trusted", stat.st_uid),
                ));
            }
            links += 1;
            if links > LINKS_MAX {
                return Err(Errno::LOOP.into());
            }
            let target = OsString::from_vec(readlinkat(&found, "", Vec::new())?.into_bytes());
            if Path::new(&target).is_absolute() {
                dir = root()?;
            }
            remaining.extend(reversed_components(Path::new(&target)));
        } else if remaining.is_empty() {
            return open_last(&dir, &name, flags, mode);
        } else {
            dir = found;
        }
    }
    Err(Errno::ISDIR.into())
}

/// Opens the last component. The kernel refuses it if it has been replaced by a symbolic link in
/// the meantime.
fn open_last(dir: &OwnedFd, name: &OsString, flags: OFlags, mode: Mode) -> io::Result<File> {
    let opened =
        flags.difference(OFlags::TRUNC) | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let file = File::from(openat(dir, name, opened, mode)?);
    let (stat, dir_stat) = (fstat(&file)?, fstat(dir)?);
    // In a directory that others can write to, the file could be a hard link to a file elsewhere.
    let writable_by_others = !is_trusted(&dir_stat) || dir_stat.st_mode & 0o022 != 0;
    if FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile && stat.st_nlink > 1 && writable_by_others {
        return Err(permission_denied(name, "has multiple hard links and cannot be trusted"));
    }
    // Clear O_NONBLOCK, because the caller expects blocking I/O.
    fcntl_setfl(&file, flags & OFlags::APPEND)?;
    if flags.contains(OFlags::TRUNC) {
        file.set_len(0)?;
    }
    Ok(file)
}

fn is_trusted(stat: &Stat) -> bool {
    stat.st_uid == 0 || stat.st_uid == geteuid().as_raw()
}

fn permission_denied(name: &OsString, reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, format!("{} {reason}", name.display()))
}

fn reversed_components(path: &Path) -> Vec<OsString> {
    let reversed_components = path.components().filter(|c| matches!(c, Component::Normal(_) | Component::ParentDir));
    reversed_components.rev().map(|name| name.as_os_str().to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        io::{Read as _, Write as _},
        os::unix::fs::{chown, lchown, symlink},
    };

    use super::*;

    const APPEND: OFlags = OFlags::WRONLY.union(OFlags::APPEND).union(OFlags::CREATE);

    fn opened(path: &Path, flags: OFlags) -> io::Result<File> {
        open(path, flags, Mode::from_raw_mode(0o600))
    }

    #[test]
    fn links_of_another_user_are_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        fs::write(path("secret"), "s").unwrap();
        fs::create_dir(path("theirs")).unwrap();
        chown(path("theirs"), Some(1), Some(1)).unwrap();
        for (name, target) in [("theirs/log", path("secret")), ("theirs/folder", dir.path().to_owned())] {
            symlink(target, path(name)).unwrap();
            lchown(path(name), Some(1), Some(1)).unwrap();
        }
        #[expect(clippy::disallowed_methods, reason = "the test needs a file with two names")]
        fs::hard_link(path("secret"), path("theirs/second")).unwrap();
        for name in ["theirs/log", "theirs/folder/secret", "theirs/folder/new/log", "theirs/second"] {
            for flags in [APPEND, OFlags::RDONLY, APPEND | OFlags::TRUNC] {
                let error = opened(&path(name), flags).unwrap_err();
                assert_eq!(error.kind(), io::ErrorKind::PermissionDenied, "{name}: {error}");
            }
        }
        assert_eq!(fs::read(path("secret")).unwrap(), b"s");
        assert!(!path("new").exists());
    }

    #[test]
    fn ordinary_files_are_opened_and_created() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        symlink("real/../real", path("link")).unwrap();
        for part in [b"a", b"b"] {
            opened(&path("link/below/log"), APPEND).unwrap().write_all(part).unwrap();
        }
        let mut text = String::new();
        opened(&path("real/below/log"), OFlags::RDONLY).unwrap().read_to_string(&mut text).unwrap();
        assert_eq!(text, "ab");
        opened(Path::new("/dev/null"), APPEND).unwrap().write_all(b"x").unwrap();
        assert_eq!(opened(dir.path(), OFlags::WRONLY).unwrap_err().raw_os_error(), Some(libc::EISDIR));
        assert_eq!(opened(&path("nothing"), OFlags::RDONLY).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
