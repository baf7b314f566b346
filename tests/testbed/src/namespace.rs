//! Private network namespaces, each with a thread that runs closures in it.

#![allow(dead_code, reason = "each test uses only some helpers")]

use std::{
    path::{Path, PathBuf},
    process::Command,
    sync::{
        atomic::{AtomicU32, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

type Job = Box<dyn FnOnce() + Send>;

/// A network namespace that is destroyed, with its interfaces, on drop.
pub struct Namespace {
    jobs: Option<mpsc::Sender<Job>>,
    thread: Option<thread::JoinHandle<()>>,
    task: i32,
}

impl Namespace {
    /// Creates a namespace with loopback up.
    #[expect(clippy::new_without_default, reason = "creating a namespace is a side effect, not a default")]
    pub fn new() -> Self {
        let (jobs, queue) = mpsc::channel::<Job>();
        let (ready, started) = mpsc::channel();
        let thread = thread::spawn(move || {
            // SAFETY: The call takes only flags and affects only this thread.
            let done = unsafe { libc::unshare(libc::CLONE_NEWNET) };
            assert_eq!(done, 0, "a network namespace: run as root");
            // SAFETY: The call takes no arguments.
            ready.send(unsafe { libc::gettid() }).expect("the creator waits");
            for job in queue {
                job();
            }
        });
        let task = started.recv().expect("the thread lives");
        let namespace = Self { jobs: Some(jobs), thread: Some(thread), task };
        namespace.ip("link set lo up");
        namespace
    }

    /// Runs a closure in the namespace and returns its result. A panic is propagated.
    pub fn run<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        let (done, outcome) = mpsc::channel();
        let job = Box::new(move || {
            let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(job));
            done.send(result).ok();
        });
        self.jobs.as_ref().expect("open").send(job).expect("the thread lives");
        match outcome.recv().expect("the job ends") {
            Ok(value) => value,
            Err(panic) => std::panic::resume_unwind(panic),
        }
    }

    /// Runs `ip` with space-separated arguments.
    pub fn ip(&self, arguments: &str) {
        let arguments: Vec<String> = arguments.split(' ').map(str::to_owned).collect();
        self.run(move || {
            let output = Command::new("ip").args(&arguments).output().expect("iproute2 is installed");
            let error = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.success(), "ip {arguments:?}: {error}");
        });
    }

    /// Connects two namespaces with a veth pair and brings both ends up.
    pub fn connect(&self, interface: &str, other: &Self, other_interface: &str) {
        self.ip(&format!("link add {interface} type veth peer name {other_interface} netns {}", other.task));
        self.ip(&format!("link set {interface} up"));
        other.ip(&format!("link set {other_interface} up"));
    }

    pub fn ifindex(&self, interface: &str) -> u32 {
        let name = std::ffi::CString::new(interface).expect("no NUL");
        // SAFETY: `name` is NUL-terminated.
        self.run(move || unsafe { libc::if_nametoindex(name.as_ptr()) })
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        drop(self.jobs.take());
        if let Some(thread) = self.thread.take() {
            thread.join().ok();
        }
    }
}

/// A private BPF file system that is unmounted on drop.
pub struct BpfMount(PathBuf);

impl BpfMount {
    /// Chooses an unused path. The code under test creates and mounts it.
    #[expect(clippy::new_without_default, reason = "each call returns another path")]
    pub fn new() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let name = format!("baton-test-{}-{number}-{}", std::process::id(), baton_host::clock::now());
        Self(std::env::temp_dir().join(name))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for BpfMount {
    fn drop(&mut self) {
        if self.0.exists() {
            rustix::mount::unmount(&self.0, rustix::mount::UnmountFlags::DETACH).ok();
            std::fs::remove_dir(&self.0).ok();
        }
    }
}

/// Waits until a condition holds, and fails the test after 20 seconds.
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(20);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out: {what}");
        thread::sleep(Duration::from_millis(1));
    }
}
