//! Finds the control group of a unit without asking systemd.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// Where control groups are mounted: version 2, both, version 1 alone.
pub(crate) const GROUP_ROOTS: [&str; 3] = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified", "/sys/fs/cgroup/systemd"];
/// How deep slices lie in one another.
const SLICES_MAX: usize = 8;

/// The control group of a unit, below the folder where a hierarchy is mounted. It lies in slices: `system.slice`, the one of its template
/// in that, or one that the unit names.
pub(crate) fn find_folder(root: &Path, unit: &str) -> Option<PathBuf> {
    find_below(&root.join("system.slice"), unit, 0).or_else(|| find_below(root, unit, 0))
}

fn find_below(slice: &Path, name: &str, depth: usize) -> Option<PathBuf> {
    let here = slice.join(name);
    if here.is_dir() {
        return Some(here);
    }
    let slices = fs::read_dir(slice)
        .ok()?
        .filter_map(Result::ok)
        .filter(|e| e.file_name().to_string_lossy().ends_with(".slice"));
    slices.filter(|_| depth < SLICES_MAX).find_map(|entry| find_below(&entry.path(), name, depth + 1))
}
