//! Manages the cgroups of a process: one that tracks it and its children, so that they can be
//! listed and killed together, and those that apply limits. cgroup v2 is preferred over v1.

use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io,
    path::{Path, PathBuf},
};

use rustix::process::Signal;

use crate::filesystem::mountinfo;
use baton_host::process::{CgroupEntry, Process, is_alive};

/// The parent cgroup, directly below the root of each hierarchy. The agent's own cgroup is
/// unsuitable, because systemd empties it when the agent exits.
const PARENT: &str = "baton";
/// The maximum depth of the child cgroups that a service creates.
const DEPTH_MAX: usize = 16;
/// The upper bound of the kernel's `pid_max`.
const MEMBERS_MAX: usize = 1 << 22;

/// The mount points of the cgroup hierarchies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mounts {
    v2: Option<PathBuf>,
    /// The cgroup v1 hierarchies, by controller.
    v1: BTreeMap<String, PathBuf>,
}

/// The cgroups that were created for a process.
#[derive(Debug, Default)]
pub struct CreatedCgroups {
    /// The cgroup that tracks the process and its children. `None` if no hierarchy is writable.
    pub tracking: Option<PathBuf>,
    /// The directories of all of these cgroups.
    pub dirs: Vec<PathBuf>,
}

/// The limits of a process together with its children.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// The memory limit, in bytes.
    pub memory: Option<u64>,
    /// The maximum number of processes and threads.
    pub pids: Option<u32>,
}

impl Mounts {
    /// Finds the hierarchies of this machine.
    ///
    /// # Errors
    /// The mount table cannot be read.
    pub fn find() -> io::Result<Self> {
        Ok(Self::parse(&fs::read("/proc/self/mountinfo")?))
    }

    /// Parses a mount table (proc_pid_mountinfo(5)).
    fn parse(text: &[u8]) -> Self {
        let mut mounts = Self::default();
        // A mount of a subtree belongs to a container.
        for mount in mountinfo::parse(text).into_iter().filter(|mount| mount.root == Path::new("/")) {
            match mount.fs_type.as_str() {
                "cgroup2" => _ = mounts.v2.get_or_insert(mount.point),
                "cgroup" => {
                    for controller in mount.super_options.split(',').filter(|o| !matches!(*o, "rw" | "ro" | "xattr")) {
                        mounts.v1.entry(controller.to_owned()).or_insert_with(|| mount.point.clone());
                    }
                }
                _ => {}
            }
        }
        mounts
    }

    /// Returns the hierarchies that can track processes, in order of preference. In v1, members
    /// have to be killed one by one.
    fn tracking_hierarchies(&self) -> Vec<&PathBuf> {
        let first = ["pids", "freezer", "name=systemd", "memory"].iter().filter_map(|c| self.v1.get(*c));
        self.v2.iter().chain(first).collect()
    }

    /// Returns the tracking cgroup with this name, if it exists.
    pub fn existing(&self, name: &str) -> Option<PathBuf> {
        self.tracking_hierarchies().into_iter().map(|root| root.join(PARENT).join(name)).find(|dir| dir.is_dir())
    }

    /// Creates the cgroups of a process. The lack of a tracking cgroup is not an error.
    ///
    /// # Errors
    /// A limit cannot be set. The error names the file or controller.
    pub fn create(&self, name: &str, limits: Limits) -> Result<CreatedCgroups, (String, io::Error)> {
        let mut created = CreatedCgroups::default();
        for root in self.tracking_hierarchies() {
            let dir = root.join(PARENT).join(name);
            match fs::create_dir_all(&dir) {
                Ok(()) => {
                    created.tracking = Some(dir.clone());
                    created.dirs.push(dir);
                    break;
                }
                Err(error) => tracing::debug!(directory = %dir.display(), %error, "cannot create cgroup"),
            }
        }
        if let Some(bytes) = limits.memory {
            let file = |v2| if v2 { "memory.max" } else { "memory.limit_in_bytes" };
            self.set_limit(name, "memory", file, bytes, &mut created)?;
        }
        if let Some(pids) = limits.pids {
            self.set_limit(name, "pids", |_| "pids.max", pids.into(), &mut created)?;
        }
        Ok(created)
    }

    /// Returns the v2 hierarchy if it has this controller.
    pub fn v2_with(&self, controller: &str) -> Option<&PathBuf> {
        let has = |root: &&PathBuf| {
            fs::read_to_string(root.join("cgroup.controllers"))
                .is_ok_and(|list| list.split_whitespace().any(|c| c == controller))
        };
        self.v2.as_ref().filter(has)
    }

    fn set_limit(
        &self,
        name: &str,
        controller: &str,
        file: impl Fn(bool) -> &'static str,
        value: u64,
        created: &mut CreatedCgroups,
    ) -> Result<(), (String, io::Error)> {
        fn with_path(what: &Path) -> impl Fn(io::Error) -> (String, io::Error) + use<> {
            let what = what.display().to_string();
            move |e| (what.clone(), e)
        }
        let (dir, v2) = if let Some(root) = self.v2_with(controller) {
            for above in [root.clone(), root.join(PARENT)] {
                let subtree_control = above.join("cgroup.subtree_control");
                fs::write(&subtree_control, format!("+{controller}")).map_err(with_path(&subtree_control))?;
            }
            (root.join(PARENT).join(name), true)
        } else if let Some(root) = self.v1.get(controller) {
            (root.join(PARENT).join(name), false)
        } else {
            return Err((format!("cgroup controller {controller}"), io::ErrorKind::NotFound.into()));
        };
        fs::create_dir_all(&dir).map_err(with_path(&dir))?;
        let file = dir.join(file(v2));
        fs::write(&file, value.to_string()).map_err(with_path(&file))?;
        if !created.dirs.contains(&dir) {
            created.dirs.push(dir);
        }
        Ok(())
    }
}

/// Opens cgroups so that a new process can be started in them.
///
/// # Errors
/// A cgroup cannot be opened.
pub fn open_entries(dirs: &[PathBuf]) -> io::Result<Vec<CgroupEntry>> {
    let open_entry = |dir: &PathBuf| {
        let procs = OpenOptions::new().write(true).open(dir.join("cgroup.procs"))?;
        // Only v2 cgroups have `cgroup.type`.
        let dir = dir.join("cgroup.type").exists().then(|| File::open(dir)).transpose()?;
        Ok(CgroupEntry { procs, dir })
    };
    dirs.iter().map(open_entry).collect()
}

/// Returns the live processes in a cgroup and its descendants. A missing cgroup has none.
///
/// # Errors
/// A cgroup cannot be read.
pub fn members(dir: &Path) -> io::Result<Vec<u32>> {
    let mut found = Vec::new();
    visit_bottom_up(dir, 0, &mut |dir| {
        let text = match fs::read_to_string(dir.join("cgroup.procs")) {
            Ok(text) => text,
            Err(e) if is_removed(&e) => return Ok(()),
            Err(e) => return Err(e),
        };
        // cgroup v1 also lists zombies.
        found.extend(text.lines().filter_map(|pid| pid.parse().ok()).filter(|pid| is_alive(*pid)).take(MEMBERS_MAX));
        Ok(())
    })?;
    Ok(found)
}

/// Kills all processes in a cgroup, atomically if the kernel supports it (Linux 5.14), and
/// otherwise one by one. Call it until the cgroup is empty.
///
/// # Errors
/// The cgroup cannot be accessed, or a signal cannot be sent.
pub fn kill(dir: &Path) -> io::Result<()> {
    match OpenOptions::new().write(true).open(dir.join("cgroup.kill")) {
        Ok(mut file) => io::Write::write_all(&mut file, b"1"),
        Err(_) => kill_all(&members(dir)?),
    }
}

/// Sends SIGKILL to each process, ignoring those that have exited.
///
/// # Errors
/// A signal cannot be sent.
pub fn kill_all(pids: &[u32]) -> io::Result<()> {
    for pid in pids {
        match Process::open(*pid).and_then(|process| process.signal(Signal::KILL)) {
            Ok(()) => {}
            Err(e) if e.kind() == io::ErrorKind::NotFound || e.raw_os_error() == Some(libc::ESRCH) => {}
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

/// Removes an empty cgroup and its descendants. Errors are only logged, because an empty cgroup is
/// harmless.
pub fn remove(dir: &Path) {
    let removed = visit_bottom_up(dir, 0, &mut |dir| {
        fs::remove_dir(dir).or_else(|e| if is_removed(&e) { Ok(()) } else { Err(e) })
    });
    if let Err(error) = removed {
        tracing::debug!(directory = %dir.display(), %error, "cannot remove cgroup");
    }
}

/// Returns whether the OOM killer has killed a process in any of these cgroups.
pub fn had_oom_kill(dirs: &[PathBuf]) -> bool {
    let counts = |name: &'static str| dirs.iter().filter_map(move |f| fs::read_to_string(f.join(name)).ok());
    // cgroup v2 and v1 have the same line in different files.
    let texts = counts("memory.events").chain(counts("memory.oom_control"));
    let mut kills = texts
        .flat_map(|text| text.lines().filter_map(|l| l.strip_prefix("oom_kill ")?.parse().ok()).collect::<Vec<u64>>());
    kills.any(|n| n > 0)
}

/// Calls a function for a cgroup and all of its descendants, children first.
fn visit_bottom_up(dir: &Path, depth: usize, work: &mut impl FnMut(&Path) -> io::Result<()>) -> io::Result<()> {
    if depth < DEPTH_MAX {
        match fs::read_dir(dir) {
            Ok(entries) => {
                for entry in entries {
                    let entry = entry?;
                    if entry.file_type().is_ok_and(|t| t.is_dir()) {
                        visit_bottom_up(&entry.path(), depth + 1, work)?;
                    }
                }
            }
            Err(e) if is_removed(&e) => return Ok(()),
            Err(e) => return Err(e),
        }
    }
    work(dir)
}

/// A cgroup that has just been removed causes either of these errors.
fn is_removed(e: &io::Error) -> bool {
    e.kind() == io::ErrorKind::NotFound || e.raw_os_error() == Some(libc::ENODEV)
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_host::process::{Launch, launch};

    #[test]
    fn finds_v1_and_v2_mount_points() {
        let text = b"30 24 0:26 / /sys/fs/cgroup rw,nosuid shared:9 - cgroup2 cgroup2 rw,nsdelegate\n\
                    31 24 0:27 / /sys/fs/cgroup/pids rw - cgroup cgroup rw,pids\n\
                    32 24 0:28 / /sys/fs/cgroup/c\\040d rw - cgroup cgroup rw,cpu,cpuacct\n\
                    33 24 0:28 /docker/1 /elsewhere rw - cgroup cgroup rw,memory\n\
                    35 24 8:2 / /media/caf\xe9 rw - vfat /dev/vdb rw\n\
                    34 24 0:29 / / rw - ext4 /dev/vda rw\nnonsense";
        let mounts = Mounts::parse(text);
        assert_eq!(mounts.v2.as_deref(), Some(Path::new("/sys/fs/cgroup")));
        let v1: Vec<&str> = mounts.v1.keys().map(String::as_str).collect();
        assert_eq!(v1, ["cpu", "cpuacct", "pids"]);
        assert_eq!(mounts.v1["cpu"], Path::new("/sys/fs/cgroup/c d"));
        assert_eq!(Mounts::parse(b""), Mounts::default());
    }

    #[test]
    fn process_starts_inside_its_cgroups() {
        let name = format!("test-{}", std::process::id());
        let created = Mounts::find().unwrap().create(&name, Limits { memory: None, pids: Some(50) }).unwrap();
        let entries = open_entries(&created.dirs).unwrap();
        let output = tempfile::NamedTempFile::new().unwrap();
        let with_path = ["cat", "/proc/self/cgroup"].map(str::to_owned);
        let process = launch(Launch {
            argv: &with_path,
            environment: &[],
            directory: Path::new("/"),
            account: None,
            session: true,
            cgroups: &entries,
            output: output.reopen().unwrap(),
        });
        process.unwrap().terminate(std::time::Duration::from_secs(20));
        created.dirs.iter().for_each(|dir| remove(dir));
        let output = fs::read_to_string(output).unwrap();
        let place = format!("/{PARENT}/{name}");
        assert_eq!(output.lines().filter(|line| line.ends_with(&place)).count(), created.dirs.len(), "{output}");
        assert!(!created.dirs.is_empty() && !created.dirs[0].exists());
    }

    #[test]
    fn limit_without_its_controller_names_the_controller() {
        let (what, error) = Mounts::default().create("x", Limits { memory: Some(1 << 20), pids: None }).unwrap_err();
        assert_eq!((what.as_str(), error.kind()), ("cgroup controller memory", io::ErrorKind::NotFound));
        assert_eq!(Mounts::default().create("x", Limits::default()).unwrap().tracking, None);
    }
}
