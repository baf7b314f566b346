//! Opens files for root in folders where others may write. A link that another user has put into the way could lead to any file of the
//! machine, so only links of root's, and of the agent's own user, are followed.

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

/// As many as the kernel follows (path_resolution(7)).
const LINKS_MAX: usize = 40;
/// To look at something, and not to open it: neither a device nor a pipe notices.
const LOOK: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// Opens a file by its whole path. With `OFlags::CREATE` it is made where it is missing, and so are its folders. A named pipe that nobody
/// reads is an error, and not waited for.
///
/// # Errors
/// The kernel's; `PermissionDenied` for a link that another user has made.
pub fn open(path: &Path, flags: OFlags, mode: Mode) -> io::Result<File> {
    let root = || open_path("/", LOOK | OFlags::DIRECTORY, Mode::empty());
    let mut folder = root()?;
    let mut ahead = names(path);
    let mut links = 0;
    while let Some(name) = ahead.pop() {
        let found = match openat(&folder, &name, LOOK, Mode::empty()) {
            Ok(found) => found,
            Err(Errno::NOENT) if ahead.is_empty() => return open_last(&folder, &name, flags, mode),
            Err(Errno::NOENT) if flags.contains(OFlags::CREATE) => {
                match mkdirat(&folder, &name, Mode::from_raw_mode(0o777)) {
                    Ok(()) | Err(Errno::EXIST) => ahead.push(name),
                    Err(e) => return Err(e.into()),
                }
                continue;
            }
            Err(e) => return Err(e.into()),
        };
        let stat = fstat(&found)?;
        if FileType::from_raw_mode(stat.st_mode) == FileType::Symlink {
            if !is_trusted(&stat) {
                return Err(refused(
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
                folder = root()?;
            }
            ahead.extend(names(Path::new(&target)));
        } else if ahead.is_empty() {
            return open_last(&folder, &name, flags, mode);
        } else {
            folder = found;
        }
    }
    Err(Errno::ISDIR.into())
}

/// The last step: what has become a link meanwhile is refused by the kernel.
fn open_last(folder: &OwnedFd, name: &OsString, flags: OFlags, mode: Mode) -> io::Result<File> {
    let opened =
        flags.difference(OFlags::TRUNC) | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let file = File::from(openat(folder, name, opened, mode)?);
    let (stat, place) = (fstat(&file)?, fstat(folder)?);
    // A second name of a file elsewhere, where others may give names.
    let open_to_others = !is_trusted(&place) || place.st_mode & 0o022 != 0;
    if FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile && stat.st_nlink > 1 && open_to_others {
        return Err(refused(name, "has multiple hard links and cannot be trusted"));
    }
    // Whoever gets it expects to wait.
    fcntl_setfl(&file, flags & OFlags::APPEND)?;
    if flags.contains(OFlags::TRUNC) {
        file.set_len(0)?;
    }
    Ok(file)
}

fn is_trusted(stat: &Stat) -> bool {
    stat.st_uid == 0 || stat.st_uid == geteuid().as_raw()
}

fn refused(name: &OsString, why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, format!("{} {why}", name.display()))
}

/// The names of a path, the first one last.
fn names(path: &Path) -> Vec<OsString> {
    let names = path.components().filter(|c| matches!(c, Component::Normal(_) | Component::ParentDir));
    names.rev().map(|name| name.as_os_str().to_owned()).collect()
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
    fn files_are_opened_and_made_as_usual() {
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
