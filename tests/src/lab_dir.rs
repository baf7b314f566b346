//! The directory that tracks a lab's resources, and the cleanup of labs that a killed run left
//! behind.
//!
//! Every lab has a directory `ROOT/<pid>-<start>-<n>-<name>`. Its namespaces and BPF filesystems
//! are mounted there and its child processes are listed there, so any later run can remove a lab
//! whose process has died.

use std::{
    fs,
    io::{self, Write},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{
        Mutex, MutexGuard, Once, PoisonError,
        atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, Result};
use rustix::{
    mount::{MountFlags, UnmountFlags, mount, unmount},
    process::{Pid, Signal, getpid, kill_process, kill_process_group},
};

use crate::disk;

/// The parent of all lab directories. It is short enough for Unix socket paths.
const ROOT: &str = "/run/baton-lab";
/// The file that lists a lab's child processes, with one `pid start-time` pair per line.
const CHILDREN: &str = "children";
/// The mount points of cgroup v2 in the unified and hybrid layouts.
const HIERARCHIES: [&str; 2] = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"];

static SERIAL: AtomicU64 = AtomicU64::new(0);
static LIVE: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// A lab's directory. Dropping it kills the lab's processes and removes its mounts and files.
#[derive(Debug)]
pub struct LabDir {
    path: PathBuf,
}

impl LabDir {
    /// Removes the labs of dead processes and creates a new directory. The first call also installs
    /// handlers that clean up on SIGINT, SIGTERM and SIGHUP.
    ///
    /// A test's directory is in memory, because a write that is slow on the test machine's disk is a
    /// fault that the test has not injected. Benchmarks and the demo use the filesystem of `/run`.
    pub fn new(name: &str) -> Result<Self> {
        let dir = Self::create(name)?;
        if std::env::var_os("NEXTEST").is_some() && !is_kept() {
            dir.mount_tmpfs()?;
        }
        Ok(dir)
    }

    fn create(name: &str) -> Result<Self> {
        clean_up_on_signals();
        reap();
        let pid = std::process::id();
        let start = start_time(pid).context("this process has no readable /proc entry; mount /proc")?;
        let serial = SERIAL.fetch_add(1, Ordering::Relaxed);
        let path = Path::new(ROOT).join(format!("{pid}-{start}-{serial}-{name}"));
        fs::create_dir_all(&path)
            .with_context(|| format!("cannot create the lab's directory {}; the lab needs root", path.display()))?;
        live().push(path.clone());
        Ok(Self { path })
    }

    fn mount_tmpfs(&self) -> Result<()> {
        mount("tmpfs", &self.path, "tmpfs", MountFlags::empty(), Some(c"mode=755"))
            .with_context(|| format!("cannot mount a tmpfs on the lab's directory {}", self.path.display()))
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Creates a cgroup for booted machines, which is removed with the lab.
    pub fn cgroup(&self) -> Result<PathBuf> {
        let group = cgroup_path(&self.path).context("cgroup v2 is not mounted below /sys/fs/cgroup")?;
        fs::create_dir_all(&group).with_context(|| format!("cannot create the cgroup {}", group.display()))?;
        Ok(group)
    }

    /// Registers a child process, so that [`reap`] can kill it if this process dies.
    pub fn register_child(&self, pid: u32) -> Result<()> {
        let start = start_time(pid).unwrap_or(0);
        let mut file = fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.path.join(CHILDREN))
            .with_context(|| format!("cannot register a child process in {}", self.path.display()))?;
        writeln!(file, "{pid} {start}")?;
        Ok(())
    }
}

impl Drop for LabDir {
    fn drop(&mut self) {
        let mut live = live();
        live.retain(|p| *p != self.path);
        tear_down(&self.path, is_kept());
    }
}

/// Returns whether a lab's files outlive it. Its mounts and processes are always removed.
fn is_kept() -> bool {
    std::env::var_os("BATON_LAB_KEEP").is_some()
}

fn live() -> MutexGuard<'static, Vec<PathBuf>> {
    LIVE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Removes the labs of processes that have exited.
pub fn reap() {
    let Ok(entries) = fs::read_dir(ROOT) else {
        return;
    };
    for entry in entries.flatten() {
        let name = entry.file_name();
        let mut fields = name.to_str().unwrap_or("").splitn(3, '-');
        let (Some(Ok(pid)), Some(Ok(start))) =
            (fields.next().map(str::parse::<u32>), fields.next().map(str::parse::<u64>))
        else {
            continue;
        };
        if start_time(pid) != Some(start) {
            tear_down(&entry.path(), false);
        }
    }
}

/// Kills the lab's processes, unmounts everything below `path`, and removes the directory unless
/// `keep` is set.
fn tear_down(path: &Path, keep: bool) {
    // A process that is blocked on a frozen filesystem cannot be killed.
    mounts_below(path).iter().for_each(|mount| disk::thaw(mount));
    kill_children(path);
    kill_namespace_processes(path);
    // Unmount in reverse order. Retry busy mounts, because a killed process takes a moment to exit.
    for _ in 0..50 {
        let mut mounts = mounts_below(path);
        // This process may still have files open in the directory itself, so that mount is detached.
        mounts.retain(|mount| mount != path);
        if mounts.is_empty() {
            break;
        }
        for mount in mounts.iter().rev() {
            if unmount(mount, UnmountFlags::empty()).is_err() {
                std::thread::sleep(Duration::from_millis(10));
            }
        }
    }
    for mount in mounts_below(path).iter().rev() {
        log_failure(unmount(mount, UnmountFlags::DETACH).map_err(io::Error::from), "unmount", mount);
    }
    if let Some(group) = cgroup_path(path).filter(|group| group.exists()) {
        log_failure(remove_cgroup(&group), "remove", &group);
    }
    if !keep {
        log_failure(fs::remove_dir_all(path), "remove", path);
        // This succeeds only for the last lab.
        fs::remove_dir(ROOT).ok();
    }
}

fn log_failure(result: io::Result<()>, action: &str, path: &Path) {
    if let Err(error) = result
        && error.kind() != io::ErrorKind::NotFound
    {
        eprintln!("baton-lab: cannot {action} {}: {error}", path.display());
    }
}

fn kill_children(path: &Path) {
    let Ok(list) = fs::read_to_string(path.join(CHILDREN)) else {
        return;
    };
    for line in list.lines() {
        let mut fields = line.split_whitespace();
        let (Some(Ok(pid)), Some(Ok(start))) =
            (fields.next().map(str::parse::<u32>), fields.next().map(str::parse::<u64>))
        else {
            continue;
        };
        let Some(target) = i32::try_from(pid).ok().and_then(Pid::from_raw) else {
            continue;
        };
        // A process group outlives its leader, so signal it even if the leader has exited. A
        // different start time means that the PID has been reused.
        match start_time(pid) {
            Some(now) if now == start => {
                kill_process_group(target, Signal::KILL).ok();
                kill_process(target, Signal::KILL).ok();
            }
            Some(_) => {}
            None => {
                kill_process_group(target, Signal::KILL).ok();
            }
        }
    }
}

/// Kills the orphans in the lab's network namespaces, such as the processes that an agent started.
fn kill_namespace_processes(path: &Path) {
    let id = |file: &Path| fs::metadata(file).map(|meta| (meta.dev(), meta.ino())).ok();
    let files = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
    let namespaces: Vec<_> =
        files.filter(|file| file.extension().is_some_and(|e| e == "net")).filter_map(|file| id(&file)).collect();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| Pid::from_raw(name.parse().ok()?)) else { continue };
        if pid != getpid() && id(&entry.path().join("ns/net")).is_some_and(|ns| namespaces.contains(&ns)) {
            kill_process(pid, Signal::KILL).ok();
        }
    }
}

fn cgroup_path(path: &Path) -> Option<PathBuf> {
    let hierarchy = HIERARCHIES.map(Path::new).into_iter().find(|h| h.join("cgroup.controllers").exists())?;
    Some(hierarchy.join(format!("baton-lab-{}", path.file_name()?.to_str()?)))
}

/// Removes a cgroup and its descendants, retrying while killed processes are still leaving.
fn remove_cgroup(group: &Path) -> io::Result<()> {
    for entry in fs::read_dir(group)?.flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_cgroup(&entry.path())?;
        }
    }
    for _ in 0..100 {
        match fs::remove_dir(group) {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => std::thread::sleep(Duration::from_millis(10)),
            done => return done,
        }
    }
    fs::remove_dir(group)
}

fn mounts_below(path: &Path) -> Vec<PathBuf> {
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    mounts
        .lines()
        .filter_map(|line| line.split(' ').nth(4))
        .map(PathBuf::from)
        .filter(|m| m.starts_with(path))
        .collect()
}

/// Returns the start time of a process in clock ticks since boot (field 22 in proc(5)). Together
/// with the PID, it identifies the process uniquely.
pub fn start_time(pid: u32) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The second field may contain spaces and parentheses, so count from the last parenthesis.
    let rest = &stat[stat.rfind(')')? + 1..];
    let mut fields = rest.split_whitespace();
    if fields.next() == Some("Z") {
        return None;
    }
    fields.nth(18)?.parse().ok()
}

static WAKE: AtomicI32 = AtomicI32::new(-1);
static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Never returns once a signal has begun to remove the labs, which then ends the process.
pub(crate) fn halt_if_interrupted() {
    while IS_INTERRUPTED.load(Ordering::SeqCst) {
        std::thread::park();
    }
}

extern "C" fn on_signal(signal: libc::c_int) {
    let byte = u8::try_from(signal).unwrap_or(0);
    // SAFETY: write(2) is async-signal-safe, and `byte` outlives the call.
    unsafe {
        libc::write(WAKE.load(Ordering::Relaxed), std::ptr::from_ref(&byte).cast(), 1);
    }
}

/// Makes SIGINT, SIGTERM and SIGHUP remove the running labs before the process exits.
fn clean_up_on_signals() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let mut ends = [0; 2];
        // SAFETY: pipe2(2) writes two descriptors into the array.
        if unsafe { libc::pipe2(ends.as_mut_ptr(), libc::O_CLOEXEC) } != 0 {
            return;
        }
        WAKE.store(ends[1], Ordering::Relaxed);
        std::thread::spawn(move || {
            let mut byte = 0u8;
            // SAFETY: The read end is never closed, and the buffer has the one byte that is
            // requested.
            while unsafe { libc::read(ends[0], std::ptr::from_mut(&mut byte).cast(), 1) } != 1 {}
            IS_INTERRUPTED.store(true, Ordering::SeqCst);
            for path in live().drain(..) {
                tear_down(&path, false);
            }
            std::process::exit(128 + i32::from(byte));
        });
        for signal in [libc::SIGINT, libc::SIGTERM, libc::SIGHUP] {
            // SAFETY: The handler calls only write(2), which is async-signal-safe.
            unsafe {
                libc::signal(signal, on_signal as *const () as libc::sighandler_t);
            }
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_in_memory_is_removed_although_a_file_is_open() {
        let dir = LabDir::create("memory-test").unwrap();
        dir.mount_tmpfs().unwrap();
        let path = dir.path().to_owned();
        let file = fs::File::create(path.join("log")).unwrap();
        assert_ne!(file.metadata().unwrap().dev(), fs::metadata(ROOT).unwrap().dev());
        tear_down(&path, false);
        assert!(!path.exists() && mounts_below(&path).is_empty());
    }
}
