//! The pin directories on bpffs, `<bpffs>/baton/<cluster>-<node>/v<layout>/`: one per node and
//! layout version.

use std::{
    fs, io,
    path::{Path, PathBuf},
    thread,
};

use baton_ebpf::layout::LAYOUT_VERSION;
use baton_host::files::private_view;
use rustix::{
    fs::{Access, access, major, minor, stat, statfs},
    mount::{MountFlags, mount},
};

use crate::{KernelError, host};

/// From linux/magic.h.
const BPF_FS_MAGIC: u64 = 0xcafe_4a11;

/// Returns the directory that contains all layout versions of a node.
pub(crate) fn node_dir(bpffs: &Path, cluster: &str, node: &str) -> PathBuf {
    bpffs.join("baton").join(format!("{}-{}", sanitize_name(cluster), sanitize_name(node)))
}

/// Returns the subdirectory for this agent's layout version.
pub(crate) fn version_dir(node: &Path) -> PathBuf {
    node.join(format!("v{LAYOUT_VERSION}"))
}

/// bpffs reserves names with dots, and a slash would escape the directory.
fn sanitize_name(name: &str) -> String {
    name.chars().map(|c| if c.is_ascii_alphanumeric() || c == '_' { c } else { '_' }).collect()
}

/// Mounts a BPF file system at `path` unless one is already mounted.
pub(crate) fn ensure_mounted(path: &Path) -> Result<(), KernelError> {
    let error = |source: io::Error| KernelError::Bpffs { path: path.to_owned(), source };
    fs::create_dir_all(path).map_err(error)?;
    if is_bpffs(path).map_err(error)? {
        return Ok(());
    }
    mount("bpf", path, "bpf", MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC, None)
        .map_err(|errno| error(errno.into()))
}

/// Checks that programs could be pinned at `path`, without changing anything.
pub(crate) fn try_mount(path: &Path) -> Result<(), KernelError> {
    let mount_privately = || {
        private_view::unshare_mounts()?;
        let existing = path.ancestors().find(|dir| dir.exists()).unwrap_or(path);
        Ok(mount("bpf", existing, "bpf", MountFlags::empty(), None)?)
    };
    if is_bpffs(path).unwrap_or(false) {
        return access(path, Access::WRITE_OK).map_err(|errno| pin_error(path, "written")(errno.into()));
    }
    let mounted = thread::scope(|scope| scope.spawn(mount_privately).join());
    let mounted = mounted.unwrap_or_else(|_| Err(io::Error::other("the test panicked")));
    mounted.map_err(|source| KernelError::Bpffs { path: path.to_owned(), source })
}

/// Returns whether the pins may vanish with the agent's container, while its addresses remain on the host.
pub(crate) fn is_transient(path: &Path) -> bool {
    if !host::is_initial_pid_namespace() && !host::is_system_container() {
        return true;
    }
    let (Ok(own), Ok(mounts)) = (stat(path), fs::read_to_string("/proc/1/mountinfo")) else { return true };
    let device = format!("{}:{}", major(own.st_dev), minor(own.st_dev));
    !mounts.lines().any(|mount| mount.split(' ').nth(2) == Some(&device))
}

fn is_bpffs(path: &Path) -> io::Result<bool> {
    Ok(statfs(path)?.f_type as u64 & 0xffff_ffff == BPF_FS_MAGIC)
}

/// Creates a directory and its parents.
pub(crate) fn create(path: &Path) -> Result<(), KernelError> {
    fs::create_dir_all(path).map_err(pin_error(path, "created"))
}

/// Removes a pin or a directory of pins. A missing path is not an error.
pub(crate) fn remove(path: &Path) -> Result<(), KernelError> {
    let outcome = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    match outcome {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(pin_error(path, "removed")(error)),
        _ => Ok(()),
    }
}

pub(crate) fn list_dir(dir: &Path) -> Result<Vec<String>, KernelError> {
    let entries = fs::read_dir(dir).map_err(pin_error(dir, "read"))?;
    Ok(entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect())
}

/// Removes the directories of other layout versions, whose programs would keep the gate closed
/// forever.
pub(crate) fn remove_other_versions(node: &Path) -> Result<(), KernelError> {
    let current = format!("v{LAYOUT_VERSION}");
    for name in list_dir(node)? {
        if name != current {
            remove(&node.join(name))?;
        }
    }
    Ok(())
}

fn pin_error(path: &Path, action: &'static str) -> impl FnOnce(io::Error) -> KernelError + use<> {
    let path = path.to_owned();
    move |source| KernelError::Pin { path, action, source }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cannot_escape_the_dir() {
        let dir = node_dir(Path::new("/b"), "../up", "web.1");
        assert_eq!(dir, Path::new("/b/baton/___up-web_1"));
    }
}
