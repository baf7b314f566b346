//! Reads the mount tables (proc_pid_mountinfo(5)) of this mount namespace and of all others.

use std::{
    collections::HashSet,
    ffi::OsString,
    fs, io,
    os::unix::ffi::OsStringExt as _,
    path::{Path, PathBuf},
};

/// The major and minor number of a device.
pub type Dev = (u32, u32);

/// One entry of a mount table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// The mount ID, which is unique on the machine.
    pub id: u64,
    /// The ID of the parent mount.
    pub parent: u64,
    /// The device number. It is an anonymous one for btrfs, and for in-memory and network
    /// filesystems.
    pub dev: Dev,
    /// The directory of the filesystem that is the root of this mount.
    pub root: PathBuf,
    /// The mount point.
    pub point: PathBuf,
    /// The per-mount options.
    pub options: String,
    pub fs_type: String,
    /// The source, as it was passed to mount(2).
    pub source: String,
    /// The per-superblock options.
    pub super_options: String,
}

impl Mount {
    /// Returns whether the mount or its superblock has this option.
    pub fn has_option(&self, option: &str) -> bool {
        self.options.split(',').chain(self.super_options.split(',')).any(|o| o == option)
    }

    /// Returns whether the mount is backed by a block device. Anonymous device numbers have major
    /// number 0.
    pub fn is_on_device(&self) -> bool {
        self.dev.0 != 0 || self.source.starts_with("/dev/")
    }
}

/// Another mount namespace, as one of its processes sees it.
#[derive(Clone, Debug)]
pub struct Namespace {
    pub pid: u32,
    /// The name of the process.
    pub name: String,
    pub mounts: Vec<Mount>,
}

/// Returns the mounts of the calling thread's namespace.
///
/// # Errors
/// The mount table cannot be read.
pub fn current() -> io::Result<Vec<Mount>> {
    // A thread can be in a different namespace than its process.
    Ok(parse(&fs::read("/proc/thread-self/mountinfo")?))
}

/// Returns all other mount namespaces that contain a process.
///
/// # Errors
/// /proc cannot be read.
pub fn other_namespaces() -> io::Result<Vec<Namespace>> {
    let mut seen = HashSet::from([fs::read_link("/proc/thread-self/ns/mnt")?]);
    let mut found = Vec::new();
    for pid in processes()? {
        // This fails for kernel threads and for processes that have exited.
        let Ok(namespace) = fs::read_link(format!("/proc/{pid}/ns/mnt")) else { continue };
        if seen.contains(&namespace) {
            continue;
        }
        let Ok(text) = fs::read(format!("/proc/{pid}/mountinfo")) else { continue };
        seen.insert(namespace);
        found.push(Namespace { pid, name: process_name(pid), mounts: parse(&text) });
    }
    Ok(found)
}

/// Returns the IDs of all processes.
///
/// # Errors
/// /proc cannot be read.
pub fn processes() -> io::Result<impl Iterator<Item = u32>> {
    Ok(fs::read_dir("/proc")?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok()))
}

/// Returns the name of a process, as `ps` shows it.
pub fn process_name(pid: u32) -> String {
    fs::read_to_string(format!("/proc/{pid}/comm")).map_or_else(|_| "?".to_owned(), |n| n.trim().to_owned())
}

/// Returns the topmost mount at a directory, which is the visible one.
pub fn top_at<'m>(mounts: &'m [Mount], point: &Path) -> Option<&'m Mount> {
    let at: Vec<&Mount> = mounts.iter().filter(|m| m.point == point).collect();
    at.iter().rev().find(|m| !at.iter().any(|above| above.parent == m.id)).copied()
}

/// Parses a mount table, skipping invalid lines. Paths need not be UTF-8.
pub fn parse(text: &[u8]) -> Vec<Mount> {
    text.split(|b| *b == b'\n').filter_map(parse_line).collect()
}

fn parse_line(line: &[u8]) -> Option<Mount> {
    let mut fields = line.split(|b| *b == b' ');
    let mut next = || fields.next();
    let number = |f: &[u8]| std::str::from_utf8(f).ok()?.parse::<u64>().ok();
    let text = |f: &[u8]| String::from_utf8_lossy(&unescape(f)).into_owned();
    let id = number(next()?)?;
    let parent = number(next()?)?;
    let (major, minor) = std::str::from_utf8(next()?).ok()?.split_once(':')?;
    let dev = (major.parse().ok()?, minor.parse().ok()?);
    let root = unescape(next()?);
    let point = unescape(next()?);
    let options = text(next()?);
    // Skip the optional fields, which end with a single dash.
    while next()? != b"-" {}
    let fs_type = text(next()?);
    let source = text(next()?);
    let super_options = next().map(text).unwrap_or_default();
    let path = |bytes| PathBuf::from(OsString::from_vec(bytes));
    Some(Mount { id, parent, dev, root: path(root), point: path(point), options, fs_type, source, super_options })
}

/// Decodes the octal escapes that the kernel uses for spaces, tabs, newlines, backslashes and "#".
fn unescape(field: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(field.len());
    let mut rest = field;
    while let Some((first, after)) = rest.split_first() {
        let octal = after.get(..3).filter(|d| *first == b'\\' && d.iter().all(|b| (b'0'..=b'7').contains(b)));
        let value = octal.map(|d| d.iter().fold(0_u32, |v, b| v * 8 + u32::from(b - b'0')));
        match value.and_then(|v| u8::try_from(v).ok()) {
            Some(byte) => {
                bytes.push(byte);
                rest = &after[3..];
            }
            None => {
                bytes.push(*first);
                rest = after;
            }
        }
    }
    bytes
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("mounts", |bytes| {
    let mounts = parse(bytes);
    top_at(&mounts, Path::new("/srv"));
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_escapes_and_optional_fields() {
        let text =
            b"36 35 98:0 /mnt1 /mnt\\0402 rw,noatime master:1 shared:2 - ext3 /dev/root\\134x rw,errors=continue\n\
                     bad line\n37 36 0:44 / /x rw - tmpfs none rw\n";
        let mounts = parse(text);
        assert_eq!(mounts.len(), 2);
        assert_eq!((mounts[0].id, mounts[0].parent, mounts[0].dev), (36, 35, (98, 0)));
        assert_eq!((mounts[0].point.to_str(), mounts[0].source.as_str()), (Some("/mnt 2"), "/dev/root\\x"));
        assert!(
            mounts[0].has_option("noatime") && mounts[0].has_option("errors=continue") && !mounts[0].has_option("ro")
        );
        assert_eq!(mounts[1].fs_type, "tmpfs");
        assert_eq!(unescape(b"a\\9\\777"), b"a\\9\\777");
    }

    #[test]
    fn mount_point_that_is_not_utf8_is_preserved() {
        let mounts = parse(b"37 35 8:2 / /media/caf\xe9 rw - vfat /dev/b rw\n");
        assert_eq!(mounts[0].point.as_os_str().as_encoded_bytes(), b"/media/caf\xe9");
    }

    #[test]
    fn topmost_of_stacked_mounts_is_visible() {
        let text = b"40 41 8:1 / /srv rw - ext4 /dev/a rw\n41 30 8:2 / /srv rw - ext4 /dev/b rw\n";
        let mounts = parse(text);
        assert_eq!(top_at(&mounts, Path::new("/srv")).map(|m| m.id), Some(40), "the line order must not matter");
        assert_eq!(top_at(&mounts, Path::new("/sr")), None);
        assert!(!current().unwrap().is_empty());
    }
}
