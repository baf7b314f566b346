//! Disks for lab machines: loop devices that can be shared under a reservation, filled, frozen and
//! made to fail.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::{fd::AsRawFd as _, unix::fs::MetadataExt as _},
    path::{Path, PathBuf},
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use rustix::{
    fs::{MemfdFlags, Mode, OFlags, major, memfd_create, minor, open},
    mount::MountFlags,
};

use crate::{baton::Baton, booted::Booted, topology::Lab};

/// `EXT4_IOC_SHUTDOWN` and `XFS_IOC_GOINGDOWN`, which are both `_IOR('X', 125, __u32)`.
const SHUTDOWN: libc::Ioctl = 0x8004_587d;
/// `FIFREEZE` and `FITHAW` from linux/fs.h: `_IOWR('X', 119, int)` and `_IOWR('X', 120, int)`.
const FREEZE: libc::Ioctl = 0xc004_5877;
const THAW: libc::Ioctl = 0xc004_5878;
/// The shutdown flag that discards all unwritten data, including the tail of the journal.
const NOLOGFLUSH: u32 = 2;
/// Enough space for the Raft log's files and a snapshot.
const LOG_BYTES: u64 = 48 << 20;
/// A size in bytes that exceeds that of any disk for a Raft log.
const FILL_MAX: u64 = 1 << 30;
/// How often a reservation checks which machine has the disk mounted.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A loop device with a filesystem.
#[derive(Debug)]
pub struct Disk {
    device: PathBuf,
    /// Keeps the device alive. The kernel releases it and its backing file on the last close.
    _held: File,
}

impl Disk {
    /// Creates a disk and formats it with `mkfs.<fs_type>`. Its image is in memory, so that it is slow only
    /// when a test makes it so, and a killed run leaves nothing behind.
    pub fn new(fs_type: &str, bytes: u64) -> Result<Self> {
        let image = File::from(memfd_create("baton-disk", MemfdFlags::CLOEXEC)?);
        image.set_len(bytes)?;
        let path = format!("/proc/{}/fd/{}", std::process::id(), image.as_raw_fd());
        run(Command::new(format!("mkfs.{fs_type}")).args(["-q", &path]))?;
        let device = run(Command::new("losetup").args(["--find", "--show", &path]))?;
        let device = PathBuf::from(device.trim());
        let held = File::open(&device)?;
        run(Command::new("losetup").arg("--detach").arg(&device))?;
        Ok(Self { device, _held: held })
    }

    pub fn device(&self) -> &Path {
        &self.device
    }

    /// Mounts the disk on a directory below /srv in a private mount namespace, and runs a shell
    /// script.
    pub fn populate(&self, dir: &str, script: &str) -> Result<()> {
        let all = format!(
            "set -e\nmount -t tmpfs tmpfs /srv\nmkdir -p {dir}\nmount {} {dir}\n{script}\numount {dir}\n",
            self.device.display()
        );
        run(Command::new("unshare").args(["--mount", "--propagation", "private", "sh", "-c", &all])).map(drop)
    }

    /// Mounts a small disk on the data directory of each voter. The disks must live as long as the
    /// lab.
    pub fn for_raft_logs(lab: &Lab) -> Result<Vec<Self>> {
        let one = |machine| {
            let disk = Self::new("ext4", LOG_BYTES)?;
            disk.mount(&Baton::data_dir(lab, machine))?;
            Ok(disk)
        };
        lab.voters().map(one).collect()
    }

    /// Creates a directory in the lab and mounts the disk on it. Dropping the lab unmounts it.
    pub fn mount(&self, dir: &Path) -> Result<()> {
        fs::create_dir_all(dir)?;
        mount(&self.device, dir)
    }

    /// Returns lines for a machine's setup script that create the device node at `path`.
    pub fn device_node_script(&self, path: &str) -> String {
        let path = path.trim_start_matches('/');
        let dir = Path::new(path).parent().unwrap_or(Path::new("dev"));
        format!("mkdir -p {}\ncp -a {} {path}\n", dir.display(), self.device.display())
    }

    /// Simulates a storage reservation. The device is visible at `path` on all nodes while it is
    /// unmounted, and otherwise only on the node that has mounted it.
    ///
    /// All lab machines share one kernel, which prevents one from mounting what another has
    /// mounted. On separate machines, only the storage can enforce that.
    pub fn reserve(&self, lab: &Lab, path: &str) -> Result<Reservation> {
        let number = fs::metadata(&self.device)?.rdev();
        let (device, number) = (self.device.clone(), format!("{}:{}", major(number), minor(number)));
        let path = path.trim_start_matches('/').to_owned();
        let roots = lab.nodes.iter().map(|machine| Ok(Booted::of(lab, machine)?.root()));
        let roots = roots.collect::<Result<Vec<PathBuf>>>()?;
        let stop = Arc::<AtomicBool>::default();
        let stopped = Arc::clone(&stop);
        let thread = thread::spawn(move || {
            let mut holder = None;
            while !stopped.load(Ordering::Relaxed) {
                let mounted = roots.iter().position(|root| has_mounted(root, &number));
                // After an unmount, the holder keeps the reservation until the kernel releases the
                // device.
                holder = mounted.or(holder.filter(|_| is_claimed(&device)));
                for (node, root) in roots.iter().enumerate() {
                    // This fails for a machine that is down.
                    drop(set_visible(&root.join(&path), holder.is_none_or(|holder| holder == node)));
                }
                thread::sleep(POLL_INTERVAL);
            }
        });
        Ok(Reservation { stop, thread: Some(thread) })
    }

    /// Simulates a power failure of the filesystem that is mounted on a directory. It rejects all
    /// further writes and loses those in the page cache.
    pub fn cut_power(dir: &Path) -> Result<()> {
        let file = File::open(dir).with_context(|| format!("cannot open {}", dir.display()))?;
        // SAFETY: The kernel reads one `u32`, which outlives the call.
        let done = unsafe { libc::ioctl(file.as_raw_fd(), SHUTDOWN, std::ptr::from_ref(&NOLOGFLUSH)) };
        ensure!(done == 0, "{} cannot be shut down: {}", dir.display(), io::Error::last_os_error());
        Ok(())
    }
}

/// Mounts with Debian's default of becoming read-only after an error.
fn mount(device: &Path, dir: &Path) -> Result<()> {
    rustix::mount::mount(device, dir, "ext4", MountFlags::empty(), Some(c"errors=remount-ro"))
        .with_context(|| format!("cannot mount {} on {}", device.display(), dir.display()))
}

/// Triggers an ext4 error, which makes the filesystem read-only.
pub fn fail(dir: &Path) -> Result<()> {
    let trigger = Path::new("/sys/fs/ext4").join(backing_device(dir)?).join("trigger_fs_error");
    fs::write(&trigger, "1").with_context(|| format!("cannot write {}", trigger.display()))
}

/// Unmounts a filesystem and mounts it read-write again. No file on it may be open.
pub fn remount(dir: &Path) -> Result<()> {
    let device = Path::new("/dev").join(backing_device(dir)?);
    crate::wait::until(Duration::from_secs(20), "the disk to be free", || {
        match rustix::mount::unmount(dir, rustix::mount::UnmountFlags::empty()) {
            Err(rustix::io::Errno::BUSY) => Ok(false),
            done => Ok(done.map(|()| true)?),
        }
    })?;
    // Every mount namespace that was created meanwhile has a copy of the mount, which keeps the failed filesystem
    // alive. Removing the directory ends those copies.
    fs::remove_dir(dir).with_context(|| format!("cannot remove {}", dir.display()))?;
    fs::create_dir(dir)?;
    crate::wait::until(Duration::from_secs(20), "the filesystem to end", || Ok(!is_claimed(&device)))?;
    mount(&device, dir)
}

/// Returns the name of the block device that holds a directory.
fn backing_device(dir: &Path) -> Result<PathBuf> {
    let number = fs::metadata(dir)?.dev();
    let entry = fs::read_link(format!("/sys/dev/block/{}:{}", major(number), minor(number)))?;
    entry.file_name().map(PathBuf::from).context("the block device has no name")
}

/// Fills the small disk that holds a directory. Returns the file to delete to free the space.
pub fn fill(dir: &Path) -> Result<PathBuf> {
    let path = dir.join("filler");
    let mut file = File::create(&path)?;
    // Use smaller and smaller writes to fill the remaining space.
    for size in [1 << 16, 1 << 12, 1] {
        let block = vec![1; size];
        while file.write_all(&block).is_ok() {
            ensure!(file.metadata()?.len() < FILL_MAX, "{} is not on a small dedicated disk", path.display());
        }
    }
    Ok(path)
}

/// A filesystem on which all writes block until this guard is dropped.
#[derive(Debug)]
pub struct FrozenFilesystem(PathBuf);

impl FrozenFilesystem {
    /// Freezes the filesystem that is mounted on a directory.
    pub fn new(dir: &Path) -> Result<Self> {
        let done = freeze(dir, FREEZE);
        done.with_context(|| format!("cannot freeze what is mounted on {}", dir.display()))?;
        Ok(Self(dir.to_owned()))
    }
}

impl Drop for FrozenFilesystem {
    fn drop(&mut self) {
        if let Err(error) = freeze(&self.0, THAW) {
            eprintln!("baton-lab: cannot thaw {}: {error}", self.0.display());
        }
    }
}

/// Thaws a filesystem that a killed process has left frozen.
pub(crate) fn thaw(dir: &Path) {
    // This normally fails because the filesystem is not frozen.
    freeze(dir, THAW).ok();
}

fn freeze(dir: &Path, request: libc::Ioctl) -> io::Result<()> {
    let file = File::open(dir)?;
    // SAFETY: Neither request accesses this process's memory.
    match unsafe { libc::ioctl(file.as_raw_fd(), request, 0) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// A storage reservation that is enforced until it is dropped.
#[derive(Debug)]
pub struct Reservation {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}

/// Returns whether a machine has mounted a device. `root` is `/proc/PID/root` of its init process.
fn has_mounted(root: &Path, number: &str) -> bool {
    let mounts = fs::read_to_string(root.with_file_name("mountinfo")).unwrap_or_default();
    mounts.lines().any(|line| line.split(' ').nth(2) == Some(number))
}

fn is_claimed(device: &Path) -> bool {
    open(device, OFlags::RDONLY | OFlags::EXCL | OFlags::CLOEXEC, Mode::empty()).is_err()
}

#[expect(clippy::disallowed_methods, reason = "moves an existing file aside")]
fn set_visible(path: &Path, visible: bool) -> io::Result<()> {
    let aside = path.with_extension("aside");
    match visible {
        true if !path.exists() => fs::rename(aside, path),
        false if path.exists() => fs::rename(path, aside),
        _ => Ok(()),
    }
}

/// Runs a command that must succeed, and returns its standard output.
fn run(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

#[cfg(test)]
mod tests {
    use std::{io::Read as _, process::Stdio};

    use rustix::mount::{UnmountFlags, mount, unmount};

    use super::*;

    /// A mount that is unmounted on drop.
    struct Mounted<'a>(&'a Path);

    impl<'a> Mounted<'a> {
        /// Mounts with a long commit interval, so that the journal is not flushed during the test.
        fn new(disk: &Disk, dir: &'a Path) -> Self {
            mount(&disk.device, dir, "ext4", MountFlags::empty(), Some(c"commit=300")).unwrap();
            Self(dir)
        }
    }

    fn retry_while_busy(done: impl Fn() -> rustix::io::Result<()>) -> Result<()> {
        crate::wait::until(std::time::Duration::from_secs(20), "the disk to be free", || match done() {
            Err(rustix::io::Errno::BUSY) => Ok(false),
            done => Ok(done.map(|()| true)?),
        })
    }

    impl Drop for Mounted<'_> {
        fn drop(&mut self) {
            // A child that another test has just forked holds our open files until it calls exec.
            retry_while_busy(|| unmount(self.0, UnmountFlags::empty())).ok();
        }
    }

    #[test]
    fn a_failed_disk_is_repaired_although_another_namespace_has_it_mounted() {
        let disk = Disk::new("ext4", 32 << 20).unwrap();
        let dir = tempfile::tempdir().unwrap();
        disk.mount(dir.path()).unwrap();
        let _mounted = Mounted(dir.path());
        let mut other = Command::new("unshare");
        other.args(["--mount", "--propagation", "private", "sh", "-c", "echo; exec cat"]);
        let mut other = other.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        other.stdout.take().unwrap().read_exact(&mut [0]).unwrap();

        fail(dir.path()).unwrap();
        assert!(fs::write(dir.path().join("file"), "1").is_err());
        let repaired = remount(dir.path()).and_then(|()| Ok(fs::write(dir.path().join("file"), "2")?));
        other.wait().unwrap();
        repaired.unwrap();
    }

    #[test]
    fn power_cut_loses_unsynced_writes() {
        let disk = Disk::new("ext4", 32 << 20).unwrap();
        let dir = tempfile::tempdir().unwrap();
        assert!(!is_claimed(&disk.device));
        let _mounted = Mounted::new(&disk, dir.path());
        assert!(is_claimed(&disk.device));
        fs::write(dir.path().join("synced"), "1").unwrap();
        File::open(dir.path().join("synced")).unwrap().sync_all().unwrap();
        fs::write(dir.path().join("late"), "2").unwrap();
        Disk::cut_power(dir.path()).unwrap();
        assert!(fs::write(dir.path().join("after"), "3").is_err());
        remount(dir.path()).unwrap();
        let visible = |name: &str| dir.path().join(name).exists();
        assert_eq!([visible("synced"), visible("late"), visible("after")], [true, false, false]);
    }
}
