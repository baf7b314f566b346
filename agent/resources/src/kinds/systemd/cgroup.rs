//! Finds the cgroup of a unit without querying systemd.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// The mount points of the hierarchy that systemd uses in unified, hybrid and legacy mode.
pub(crate) const CGROUP_ROOTS: [&str; 3] = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified", "/sys/fs/cgroup/systemd"];
/// The maximum nesting depth of slices.
const SLICES_MAX: usize = 8;

/// Finds the cgroup of a unit in the hierarchy at `root`. The unit may be in `system.slice`, in the
/// slice of its template, or in a slice that it configures.
pub(crate) fn find_unit_cgroup(root: &Path, unit: &str) -> Option<PathBuf> {
    find_below(&root.join("system.slice"), unit, 0).or_else(|| find_below(root, unit, 0))
}

fn find_below(slice: &Path, name: &str, depth: usize) -> Option<PathBuf> {
    let here = slice.join(name);
    if here.is_dir() {
        return Some(here);
    }
    if depth >= SLICES_MAX {
        return None;
    }
    let mut slices = fs::read_dir(slice)
        .ok()?
        .filter_map(Result::ok)
        .filter(|e| e.file_name().to_string_lossy().ends_with(".slice"));
    slices.find_map(|entry| find_below(&entry.path(), name, depth + 1))
}
