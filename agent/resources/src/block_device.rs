//! Block device helpers for several kinds: whether a device is readable, and what is using it.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read as _},
    os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use super::filesystem::{
    mountinfo::{self, Dev, process_name, processes},
    target::{Target, split_dev},
};

/// The maximum number of users to list.
const NAMED_MAX: usize = 8;
/// The size of a test read. Direct I/O requires whole, aligned blocks.
const BLOCK: usize = 4096;

/// Reads the first block of a device, bypassing the page cache.
pub fn read_block(device: &Path) -> io::Result<()> {
    let mut file: File = OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(device)?;
    let mut buffer = vec![0; 2 * BLOCK];
    let aligned = buffer.as_ptr().align_offset(BLOCK);
    let block = buffer.get_mut(aligned..aligned + BLOCK).ok_or(io::ErrorKind::OutOfMemory)?;
    file.read_exact(block)
}

/// Describes the users of a device: mounts in all namespaces, stacked devices, swap, and processes
/// that have it open.
///
/// # Errors
/// Fails if /proc cannot be read.
pub fn users(path: PathBuf, dev: Dev) -> io::Result<Vec<String>> {
    let target = Target::Block { path, dev };
    let mut found = target.claimants();
    for mount in mountinfo::current()?.iter().filter(|m| target.matches_mount(m)) {
        found.push(format!("a mount on {0} (run `umount {0}`)", mount.point.display()));
    }
    for namespace in mountinfo::other_namespaces()? {
        for mount in namespace.mounts.iter().filter(|m| target.matches_mount(m)) {
            let at = mount.point.display();
            let name = &namespace.name;
            let pid = namespace.pid;
            found.push(format!("a mount on {at} in the mount namespace of {name} (process {pid})"));
        }
    }
    found.extend(
        processes()?.filter(|pid| has_open(*pid, dev)).map(|pid| format!("{} (process {pid})", process_name(pid))),
    );
    let more = found.len().saturating_sub(NAMED_MAX);
    found.truncate(NAMED_MAX);
    if more > 0 {
        found.push(format!("{more} more"));
    }
    Ok(found)
}

fn has_open(pid: u32, dev: Dev) -> bool {
    let fds = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    fds.map(|fd| fd.path()).any(|fd| {
        // Do not stat files outside /dev, because their filesystem may hang.
        fs::read_link(&fd).is_ok_and(|target| target.starts_with("/dev"))
            && fs::metadata(&fd).is_ok_and(|m| m.file_type().is_block_device() && split_dev(m.rdev()) == dev)
    })
}

#[cfg(test)]
mod tests {
    use std::{fs::File, path::Path};

    use super::*;

    #[test]
    fn a_process_that_has_a_device_open_is_named() {
        let path = PathBuf::from("/dev/loop7");
        let dev = split_dev(fs::metadata(&path).unwrap().rdev());
        let me = format!("(process {})", std::process::id());
        let open = File::open(&path).unwrap();
        assert!(users(path.clone(), dev).unwrap().iter().any(|u| u.ends_with(&me)));
        drop(open);
        assert!(users(Path::new("/dev/none").to_owned(), (4_095, 1)).unwrap().is_empty());
    }
}
