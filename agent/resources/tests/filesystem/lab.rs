//! The fixture for filesystem tests: a mount namespace with loop devices.

use std::{
    fs,
    ops::Deref,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use baton_resources::filesystem::config::{self, Busy, Fsck};
use baton_resources::{Context, Health, PeerNodes, Resource, ResourceInfo, filesystem::Filesystem};
use baton_types::ids::GroupId;

use crate::resource_support::{self, Harness, timeouts};
pub use crate::resource_support::{TIMEOUT, output, text, until};

/// Runs a test in its own namespaces.
pub fn isolated(test: impl FnOnce(&mut Lab)) {
    resource_support::isolated(&[], || test(&mut Lab::new()));
}

/// The files, devices and processes of a test. Dropping it removes them all.
pub struct Lab {
    bench: Harness,
    devices: Vec<PathBuf>,
    children: Vec<Child>,
}

impl Deref for Lab {
    type Target = Harness;

    fn deref(&self) -> &Harness {
        &self.bench
    }
}

impl Lab {
    fn new() -> Self {
        Self { bench: Harness::new(), devices: Vec::new(), children: Vec::new() }
    }

    /// Returns a path in the test's temporary directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.bench.dir.path().join(name)
    }

    /// Creates a loop device, and formats it if a type is given.
    pub fn device(&mut self, fs_type: Option<&str>) -> PathBuf {
        let image = self.path(&format!("image{}", self.devices.len()));
        let size = if fs_type == Some("xfs") { 320 << 20 } else { 32 << 20 };
        fs::File::create(&image).unwrap().set_len(size).unwrap();
        let device = PathBuf::from(output("losetup", &["--find", "--show", text(&image)]).trim());
        self.devices.push(device.clone());
        match fs_type {
            Some("ext4") => run("mkfs.ext4", &["-q", text(&device)]),
            Some("xfs") => run("mkfs.xfs", &["-q", text(&device)]),
            Some("btrfs") => run("mkfs.btrfs", &["-q", "--mixed", text(&device)]),
            Some("swap") => run("mkswap", &["-q", text(&device)]),
            other => assert_eq!(other, None, "unsupported filesystem type"),
        }
        device
    }

    /// Returns a filesystem configuration that mounts on "srv" in the temporary directory.
    pub fn spec(&self, device: &Path, fs_type: &str) -> config::Filesystem {
        config::Filesystem {
            device: text(device).to_owned(),
            mount: self.path("srv"),
            fs_type: fs_type.to_owned(),
            options: Vec::new(),
            fsck: if fs_type == "ext4" { Fsck::Preen } else { Fsck::Never },
            busy: Busy::Kill,
            create: true,
            monitor_write: false,
        }
    }

    /// Returns the settings that all resource kinds share.
    pub fn common(&self, limit: Duration) -> ResourceInfo {
        ResourceInfo {
            group: GroupId::new("files"),
            name: "data".into(),
            node: "n1".into(),
            nodes: vec!["n1".into(), "n2".into()],
            peers: PeerNodes::default(),
            timeouts: timeouts(limit),
            monitor_interval: None,
            run_dir: self.path("run"),
            data_dir: self.path("data"),
            realtime: false,
        }
    }

    pub fn resource_with_timeout(&self, spec: &config::Filesystem, limit: Duration) -> Filesystem {
        Filesystem::new(&self.common(limit), spec)
    }

    /// Creates the resource with a generous timeout.
    pub fn resource(&self, spec: &config::Filesystem) -> Filesystem {
        self.resource_with_timeout(spec, TIMEOUT)
    }

    pub fn start(&self, resource: &mut Filesystem) {
        self.complete(resource.start(&context())).unwrap();
        assert_eq!(self.complete(resource.monitor()), Ok(Health::Running));
    }

    pub fn stop(&self, resource: &mut Filesystem) {
        self.complete(resource.stop(&context())).unwrap();
        assert_eq!(self.complete(resource.probe()), Ok(Health::Stopped));
    }

    /// Runs a start that must fail, and returns its error message.
    pub fn start_error(&self, resource: &mut Filesystem) -> String {
        self.complete(resource.start(&context())).unwrap_err().to_string()
    }

    /// Mounts a writable overlay on /usr/sbin, in this namespace only.
    pub fn overlay_sbin(&self) {
        let memory = self.path("memory");
        fs::create_dir(&memory).unwrap();
        run("mount", &["-t", "tmpfs", "programs", text(&memory)]);
        let (upper, work) = (memory.join("upper"), memory.join("work"));
        for dir in [&upper, &work] {
            fs::create_dir(dir).unwrap();
        }
        let options = format!("lowerdir=/usr/sbin,upperdir={},workdir={}", upper.display(), work.display());
        run("mount", &["-t", "overlay", "overlay", "-o", &options, "/usr/sbin"]);
    }

    /// Replaces a command in /usr/sbin with a shell script.
    pub fn fake_command(&self, name: &str, script: &str) {
        let path = Path::new("/usr/sbin").join(name);
        // The existing file may be a symbolic link.
        drop(fs::remove_file(&path));
        fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// Spawns a process that is killed at the end of the test, and waits until it prints "ready".
    pub fn spawn_holder(&mut self, program: &str, args: &[&str]) -> u32 {
        let mut child = Command::new(program).args(args).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        std::io::BufRead::read_line(&mut std::io::BufReader::new(child.stdout.take().unwrap()), &mut line).unwrap();
        assert_eq!(line, "ready\n");
        let pid = child.id();
        self.children.push(child);
        pid
    }

    /// Returns whether a spawned process has exited, and reaps it if so.
    pub fn has_exited(&mut self, pid: u32) -> bool {
        let child = self.children.iter_mut().find(|c| c.id() == pid).unwrap();
        child.try_wait().unwrap().is_some()
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        for child in &mut self.children {
            drop(child.kill());
            drop(child.wait());
        }
        let mounts = fs::read_to_string("/proc/thread-self/mountinfo").unwrap_or_default();
        let points =
            mounts.lines().filter_map(|l| l.split(' ').nth(4)).filter(|p| p.starts_with(text(self.bench.dir.path())));
        for point in points.collect::<Vec<_>>().iter().rev() {
            rustix::mount::unmount(*point, rustix::mount::UnmountFlags::DETACH).ok();
        }
        for device in self.devices.iter().rev() {
            drop(Command::new("losetup").args(["-d", text(device)]).status());
        }
    }
}

pub fn context() -> Context {
    Context::new(GroupId::new("files"), 7)
}

/// Runs a command that must succeed.
pub fn run(program: &str, args: &[&str]) {
    output(program, args);
}
