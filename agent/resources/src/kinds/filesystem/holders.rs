//! Finds what keeps a filesystem busy: processes with open files, directories or executables on it,
//! and users in the kernel.
//!
//! Open files are matched by mount ID (/proc/PID/fdinfo). This accesses no filesystem, so an
//! unrelated hung mount cannot block the search.

use std::{
    collections::{BTreeMap, HashSet},
    fmt, fs, io,
    path::{Path, PathBuf},
};

use baton_host::process::terminal_of;

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use super::mountinfo::{Dev, Mount, process_name, processes};

/// The maximum number of holders in a message.
const LISTED_MAX: usize = 8;

/// The mounts and devices whose holders are searched for.
#[derive(Clone, Debug, Default)]
pub struct SearchScope {
    /// The mount IDs.
    ids: HashSet<u64>,
    /// The device numbers of the files.
    devs: HashSet<Dev>,
    /// The mount points.
    points: HashSet<PathBuf>,
    /// Whether to include files on mounts that are no longer in any mount table.
    include_detached: bool,
}

impl SearchScope {
    /// Creates the scope for these mounts. The device number of a network filesystem is ignored,
    /// because unrelated mounts can share it.
    pub fn of_mounts<'m>(mounts: impl Iterator<Item = &'m Mount>, network: bool) -> Self {
        let mut scope = Self::default();
        for mount in mounts {
            scope.ids.insert(mount.id);
            scope.points.insert(mount.point.clone());
            if !network {
                scope.devs.insert(mount.dev);
            }
        }
        scope
    }

    /// Creates the scope for a device that is busy although no mount of it is visible.
    pub fn hidden(dev: Dev) -> Self {
        Self { devs: HashSet::from([dev]), include_detached: true, ..Self::default() }
    }

    fn has(&self, path: &Path) -> bool {
        let flags = AtFlags::STATX_DONT_SYNC | AtFlags::NO_AUTOMOUNT;
        let mask = StatxFlags::TYPE | StatxFlags::MNT_ID;
        statx(CWD, path, flags, mask)
            .is_ok_and(|s| self.ids.contains(&s.stx_mnt_id) || self.devs.contains(&(s.stx_dev_major, s.stx_dev_minor)))
    }

    /// Returns whether the target of a link in /proc is in scope. To avoid hung mounts, the target
    /// is accessed only if its path could match.
    fn has_link(&self, link: &Path) -> bool {
        let Ok(target) = fs::read_link(link) else { return false };
        (self.include_detached || self.points.iter().any(|p| target.starts_with(p))) && self.has(link)
    }

    fn has_fd(&self, pid: u32, fd: &str) -> bool {
        if self.include_detached {
            return self.has(Path::new(&format!("/proc/{pid}/fd/{fd}")));
        }
        let info = fs::read_to_string(format!("/proc/{pid}/fdinfo/{fd}")).unwrap_or_default();
        let id = info.lines().find_map(|line| line.strip_prefix("mnt_id:")?.trim().parse().ok());
        id.is_some_and(|id: u64| self.ids.contains(&id))
    }

    fn has_map(&self, pid: u32) -> bool {
        let maps = fs::read_to_string(format!("/proc/{pid}/maps")).unwrap_or_default();
        maps.lines().any(|line| {
            // The fields are address range, permissions, offset, device, inode and path.
            let mut fields = line.split_ascii_whitespace();
            let (Some(range), Some(dev)) = (fields.next(), fields.nth(2)) else { return false };
            let hex = |text: &str| u64::from_str_radix(text, 16).ok();
            let dev = dev.split_once(':').and_then(|(major, minor)| {
                Some((u32::from_str_radix(major, 16).ok()?, u32::from_str_radix(minor, 16).ok()?))
            });
            if dev.is_some_and(|dev| self.devs.contains(&dev)) {
                return true;
            }
            let path = fields.nth(1).map(Path::new);
            let near = self.devs.is_empty() && path.is_some_and(|p| self.points.iter().any(|at| p.starts_with(at)));
            let range = range.split_once('-').and_then(|(from, to)| Some((hex(from)?, hex(to)?)));
            // The names in `map_files` have no leading zeros.
            near && range
                .is_some_and(|(from, to)| self.has(Path::new(&format!("/proc/{pid}/map_files/{from:x}-{to:x}"))))
        })
    }
}

/// A process that keeps the filesystem busy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    pub pid: u32,
    pub name: String,
    /// How the process uses the filesystem, such as "open files".
    pub uses: Vec<&'static str>,
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (process {}: {})", self.name, self.pid, self.uses.join(", "))
    }
}

/// Returns all processes that use the filesystem.
///
/// # Errors
/// /proc cannot be read.
pub fn holders(scope: &SearchScope) -> io::Result<Vec<Holder>> {
    let found = processes()?.filter_map(|pid| {
        let uses = uses_of(pid, scope);
        (!uses.is_empty()).then(|| Holder { pid, name: process_name(pid), uses })
    });
    Ok(found.collect())
}

/// Returns the ways in which a process uses the filesystem, if any.
pub fn uses_of(pid: u32, scope: &SearchScope) -> Vec<&'static str> {
    let mut uses = Vec::new();
    for (link, meaning) in [("cwd", "working directory"), ("root", "root directory"), ("exe", "executable")] {
        if scope.has_link(Path::new(&format!("/proc/{pid}/{link}"))) {
            uses.push(meaning);
        }
    }
    let fds = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    if fds.filter_map(|fd| fd.file_name().into_string().ok()).any(|fd| scope.has_fd(pid, &fd)) {
        uses.push("open files");
    }
    if scope.has_map(pid) {
        uses.push("mapped files");
    }
    uses
}

/// Returns whether a process belongs to someone's terminal session on this machine. The console of
/// a container does not count, and neither does a terminal that the agent itself was started from.
pub fn is_interactive(pid: u32) -> bool {
    let namespace = |pid: u32| fs::read_link(format!("/proc/{pid}/ns/pid")).ok();
    let agent = std::process::id();
    terminal_of(pid).is_some_and(|device| Some(device) != terminal_of(agent)) && namespace(pid) == namespace(agent)
}

/// Describes the swap files, loop devices and kernel NFS exports on the filesystem, each with the
/// command that releases it.
pub fn kernel_holders(scope: &SearchScope) -> Vec<String> {
    let beneath = |path: &Path| scope.points.iter().any(|p| path.starts_with(p)) && scope.has(path);
    let mut found = Vec::new();
    for line in fs::read_to_string("/proc/swaps").unwrap_or_default().lines().skip(1) {
        let path = line.split_ascii_whitespace().next().unwrap_or_default();
        if beneath(Path::new(path)) {
            found.push(format!("swap on {path} (run `swapoff {path}`)"));
        }
    }
    for device in fs::read_dir("/sys/block").into_iter().flatten().flatten() {
        let name = device.file_name().to_string_lossy().into_owned();
        let backing = fs::read_to_string(device.path().join("loop/backing_file")).unwrap_or_default();
        let backing = backing.trim_end_matches('\n');
        if !backing.is_empty() && beneath(Path::new(backing)) {
            found.push(format!("/dev/{name}, which is backed by {backing} (run `losetup -d /dev/{name}`)"));
        }
    }
    for line in fs::read_to_string("/proc/fs/nfsd/exports").unwrap_or_default().lines() {
        let path = line.split_ascii_whitespace().next().unwrap_or_default();
        if path.starts_with('/') && scope.points.iter().any(|p| Path::new(path).starts_with(p)) {
            found.push(format!("the kernel NFS server, which exports {path} (run `exportfs -u`)"));
        }
    }
    found
}

/// Describes the holders in one line. Processes with the same name are grouped.
pub fn describe_holders(holders: &[Holder], kernel_users: &[String]) -> String {
    let mut descriptions: Vec<String> = kernel_users.to_vec();
    let mut by_name: BTreeMap<&str, Vec<&Holder>> = BTreeMap::new();
    for holder in holders {
        by_name.entry(&holder.name).or_default().push(holder);
    }
    for (name, same) in by_name {
        match same.as_slice() {
            [one] => descriptions.push(one.to_string()),
            [first, ..] => descriptions.push(format!("{name} ({} processes, including {})", same.len(), first.pid)),
            [] => {}
        }
    }
    let more = descriptions.len().saturating_sub(LISTED_MAX);
    descriptions.truncate(LISTED_MAX);
    if more > 0 {
        descriptions.push(format!("{more} more"));
    }
    descriptions.join("; ")
}
