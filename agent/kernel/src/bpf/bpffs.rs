//! The pin directories on bpffs, `<bpffs>/baton/<cluster>-<node>/v<layout>/`: one per node and
//! layout version.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use baton_ebpf::layout::LAYOUT_VERSION;
use rustix::{
    fs::statfs,
    mount::{MountFlags, mount},
};

use crate::KernelError;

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

pub(crate) fn is_bpffs(path: &Path) -> io::Result<bool> {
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
