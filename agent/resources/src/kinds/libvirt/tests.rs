//! Tests with real guests on a private libvirt daemon.

use std::{
    fs,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::Command,
    sync::{Mutex, PoisonError, Weak, mpsc::channel},
    thread,
};

use rustix::process::Signal;
use tokio::time::timeout;

use super::*;
use crate::{HealthEvent, ResourceEvent, common::tests::*};
use baton_host::process::is_alive;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fixtures");
const LIMIT: Duration = Duration::from_secs(60);

/// A libvirt daemon. Concurrent tests share one, because it is slow to start its first guest.
pub(super) struct Daemon {
    dir: tempfile::TempDir,
    pid: u32,
}

static DAEMON: Mutex<Weak<Daemon>> = Mutex::new(Weak::new());

impl Daemon {
    fn shared() -> Arc<Self> {
        let mut slot = DAEMON.lock().unwrap_or_else(PoisonError::into_inner);
        slot.upgrade().unwrap_or_else(|| {
            let daemon = Arc::new(Self::start(false));
            *slot = Arc::downgrade(&daemon);
            daemon
        })
    }

    /// Starts a daemon. With `own_pid_namespace` it acts as another machine: it does not see this
    /// machine's processes, and its guests are not mistaken for local ones.
    pub(super) fn start(own_pid_namespace: bool) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new("unshare");
        command.arg("-mn");
        if own_pid_namespace {
            // The shell is process 1 and reaps orphans.
            command.args(["-p", "--fork", "--kill-child", "--mount-proc", "sh", "-c", "\"$@\" & wait $!", "sh"]);
        }
        command.arg(Path::new(FIXTURES).join("libvirtd")).arg(dir.path());
        let log = fs::File::create(dir.path().join("daemon.log")).unwrap();
        command.stdout(log.try_clone().unwrap()).stderr(log);
        // SAFETY: prctl(2) is async-signal-safe, and takes only integers here.
        unsafe {
            command.pre_exec(|| match libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) {
                0 => Ok(()),
                _ => Err(io::Error::last_os_error()),
            });
        }
        // The parent-death signal is sent when the spawning thread exits, so that thread has to
        // stay alive.
        let (sender, receiver) = channel();
        thread::spawn(move || {
            let mut child = command.spawn().unwrap();
            sender.send(child.id()).unwrap();
            child.wait().unwrap();
        });
        let daemon = Self { pid: receiver.recv().unwrap(), dir };
        let deadline = std::time::Instant::now() + LIMIT;
        while daemon.virsh(&["list"]).is_err() {
            let log = || fs::read_to_string(daemon.dir.path().join("daemon.log")).unwrap();
            assert!(std::time::Instant::now() < deadline && is_alive(daemon.pid), "{}", log());
            thread::sleep(Duration::from_millis(50));
        }
        daemon
    }

    pub(super) fn socket(&self) -> PathBuf {
        self.dir.path().join("libvirt-sock")
    }

    pub(super) fn uri(&self) -> String {
        format!("qemu:///system?socket={}", self.socket().display())
    }

    pub(super) fn virsh(&self, command: &[&str]) -> io::Result<String> {
        virsh::call(&self.uri(), command, LIMIT)
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if let Ok(process) = Process::open(self.pid) {
            process.signal(Signal::KILL).unwrap();
            while !process.has_exited() {
                thread::sleep(Duration::from_millis(5));
            }
        }
    }
}

pub(super) struct Lab {
    pub(super) dir: tempfile::TempDir,
    events: Arc<Mutex<Vec<ResourceEvent>>>,
    pub(super) guests: Vec<String>,
    pub(super) daemon: Arc<Daemon>,
}

impl Lab {
    /// Creates guests with names that are unique on the machine, because they are found by command
    /// line. `quirk` selects a special behavior (see `fixtures/guests`).
    pub(super) fn new<const N: usize>(names: [&str; N], quirk: Option<&str>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let guests = names.map(|name| format!("{name}-{}", std::process::id())).to_vec();
        let mut make = Command::new(Path::new(FIXTURES).join("guests"));
        make.arg(dir.path()).args(&guests).envs(quirk.map(|quirk| (quirk, "1")));
        assert!(make.status().unwrap().success());
        Self { dir, events: Arc::default(), guests, daemon: Daemon::shared() }
    }

    pub(super) fn spec(&self, at: usize) -> config::Libvirt {
        config::Libvirt {
            guest: Guest { uri: self.daemon.uri(), domain: self.guests[at].clone() },
            definition: Some(self.file(at, "xml")),
            kill_after_ns: None,
            migrate: None,
        }
    }

    /// Creates a resource. Calling this again simulates an agent restart.
    pub(super) fn resource(&self, spec: config::Libvirt) -> Libvirt {
        let sink = Arc::clone(&self.events);
        Libvirt::new(&common(self.dir.path(), "c"), spec, &Notifier::new(move |event| sink.lock().unwrap().push(event)))
    }

    pub(super) fn file(&self, at: usize, ending: &str) -> PathBuf {
        self.dir.path().join(format!("{}.{ending}", self.guests[at]))
    }

    /// Returns the lines that a guest has logged.
    pub(super) fn guest_log(&self, at: usize) -> Vec<String> {
        let text = fs::read_to_string(self.file(at, "log")).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    pub(super) async fn wait_for_log(&self, at: usize, lines: &[&str]) {
        until(|| self.guest_log(at) == lines).await;
    }

    fn died(&self) -> Option<String> {
        self.events.lock().unwrap().iter().find_map(|event| match &event.kind {
            HealthEvent::Died { status, .. } => Some(status.clone()),
            _ => None,
        })
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        for guest in &self.guests {
            // These commands fail for a guest that is not running or not defined.
            drop(self.daemon.virsh(&["destroy", guest]));
            drop(self.daemon.virsh(&["undefine", "--managed-save", guest]));
        }
    }
}

fn pid(resource: &Libvirt) -> u32 {
    resource.domain.known().unwrap().qemu.pid()
}

#[test]
fn guest_starts_once_is_adopted_and_shuts_down() {
    let lab = Lab::new(["once"], None);
    block_on(async {
        let mut first = lab.resource(lab.spec(0));
        assert_eq!(done(first.probe()).await, Ok(Health::Stopped));
        for _ in 0..2 {
            done(first.start(&context(1))).await.unwrap();
        }
        lab.wait_for_log(0, &["start 1"]).await;
        let qemu = pid(&first);
        drop(first);
        // The next agent may have lost the state file.
        for forgotten in [false, true] {
            if forgotten {
                fs::remove_file(lab.dir.path().join("g@c.json")).unwrap();
            }
            let mut next = lab.resource(lab.spec(0));
            assert_eq!(done(next.probe()).await, Ok(Health::Running));
            done(next.start(&context(2))).await.unwrap();
            assert_eq!(pid(&next), qemu, "the running instance should be adopted");
        }
        let mut last = lab.resource(lab.spec(0));
        for _ in 0..2 {
            done(last.stop(&context(2))).await.unwrap();
        }
        assert!(!is_alive(qemu));
        assert_eq!(lab.guest_log(0), ["start 1", "halt"]);
        assert_eq!(done(last.probe()).await, Ok(Health::Stopped));
        assert_eq!(lab.died(), None, "a requested stop must not be reported");
    });
}

#[test]
fn qemu_exit_is_reported() {
    let lab = Lab::new(["dies"], None);
    block_on(async {
        let mut resource = lab.resource(lab.spec(0));
        done(resource.start(&context(1))).await.unwrap();
        lab.wait_for_log(0, &["start 1"]).await;
        Process::open(pid(&resource)).unwrap().signal(Signal::KILL).unwrap();
        until(|| lab.died().is_some()).await;
        assert_eq!(done(resource.monitor()).await, Ok(Health::Stopped));
        done(resource.start(&context(1))).await.unwrap();
        lab.wait_for_log(0, &["start 1", "start 2"]).await;
        done(resource.stop(&context(1))).await.unwrap();
    });
}

#[test]
fn pause_resume_and_panic_are_reported_from_libvirt_events() {
    let lab = Lab::new(["panics"], Some("PANICS"));
    let name = lab.guests[0].as_str();
    block_on(async {
        let mut resource = lab.resource(lab.spec(0));
        done(resource.start(&context(1))).await.unwrap();
        lab.wait_for_log(0, &["start 1"]).await;
        let last_event_is =
            |what: fn(&HealthEvent) -> bool| lab.events.lock().unwrap().last().is_some_and(|event| what(&event.kind));
        let unhealthy =
            || last_event_is(|what| matches!(what, HealthEvent::Degraded(cause) if cause.contains("virsh resume")));
        // Retry, because events are missed until `virsh event` is listening.
        let mut attempts = 0..10;
        loop {
            assert!(attempts.next().is_some(), "the paused guest was never reported");
            lab.daemon.virsh(&["suspend", name]).unwrap();
            if timeout(Duration::from_secs(5), until(unhealthy)).await.is_ok() {
                break;
            }
            lab.daemon.virsh(&["resume", name]).unwrap();
        }
        lab.daemon.virsh(&["resume", name]).unwrap();
        until(|| last_event_is(|what| *what == HealthEvent::Recovered)).await;
        assert_eq!(lab.died(), None);
        lab.daemon.virsh(&["shutdown", name]).unwrap();
        until(|| lab.died().is_some()).await;
        assert_eq!(lab.died().unwrap(), "libvirt reports the guest as crashed (panicked)");
        done(resource.stop(&context(1))).await.unwrap();
    });
}

#[test]
fn guest_that_ignores_shutdown_is_destroyed() {
    let lab = Lab::new(["deaf"], Some("DEAF"));
    block_on(async {
        let mut resource = lab.resource(config::Libvirt { kill_after_ns: Some(500_000_000), ..lab.spec(0) });
        done(resource.start(&context(1))).await.unwrap();
        lab.wait_for_log(0, &["start 1"]).await;
        let qemu = pid(&resource);
        done(resource.stop(&context(1))).await.unwrap();
        assert!(!is_alive(qemu));
        assert_eq!(lab.guest_log(0), ["start 1"]);
    });
}

#[test]
fn start_cancelled_before_spawning_does_not_run_virsh() {
    let dir = tempfile::tempdir().unwrap();
    let guest = Guest { uri: "qemu:///system?socket=/nowhere".to_owned(), domain: "nobody".to_owned() };
    let spec = config::Libvirt { guest, definition: None, kill_after_ns: None, migrate: None };
    let resource = Libvirt::new(&common(dir.path(), "c"), spec, &Notifier::new(|_| {}));
    // Occupy the only blocking thread until the start has been cancelled.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(1).build().unwrap();
    let ((free, held), (sender, receiver)) = (channel::<()>(), channel());
    runtime.spawn_blocking(move || held.recv());
    runtime.block_on(async {
        let start = resource.call(Operation::Start, move |domain, wanted| {
            let begun = domain.begin_start(wanted);
            sender.send(begun.is_ok()).unwrap();
            begun
        });
        assert!(timeout(Duration::ZERO, start).await.is_err());
    });
    drop(free);
    assert!(!receiver.recv().unwrap(), "virsh was spawned after the cancellation");
}

#[test]
fn stop_waits_for_a_cancelled_start() {
    let lab = Lab::new(["late"], None);
    let hold = lab.daemon.dir.path().join(format!("{}.hold", lab.guests[0]));
    fs::write(&hold, "").unwrap();
    block_on(async {
        let mut resource = lab.resource(lab.spec(0));
        // Cancel the start as soon as `virsh` is running.
        let begun = lab.dir.path().join("g@c.start");
        tokio::select! {
            start = done(resource.start(&context(1))) => panic!("{start:?}"),
            () = until(|| begun.exists()) => {}
        }
        // libvirt is still starting the guest, so not even the next agent may report it as stopped.
        drop(resource);
        let mut next = lab.resource(lab.spec(0));
        assert!(matches!(done(next.probe()).await, Ok(Health::Failed(_))));
        let stop = next.stop(&context(1)).within(Duration::from_secs(2), "g/c", Operation::Stop).await;
        assert!(stop.is_err(), "an unverified stop must fail");
        fs::remove_file(&hold).unwrap();
        done(next.stop(&context(1))).await.unwrap();
        assert_eq!(done(next.probe()).await, Ok(Health::Stopped));
        assert_eq!(query_state(&lab.spec(0).guest, LIMIT).await.unwrap(), State::Unknown);
    });
}

#[test]
fn guest_is_killed_when_libvirt_is_unreachable() {
    let lab = Lab::new(["orphan"], None);
    block_on(async {
        done(lab.resource(lab.spec(0)).start(&context(1))).await.unwrap();
        lab.wait_for_log(0, &["start 1"]).await;
        fs::remove_file(lab.dir.path().join("g@c.json")).unwrap();
        let guest = Guest { uri: "qemu:///system?socket=/nowhere".to_owned(), domain: lab.guests[0].clone() };
        let mut next = lab.resource(config::Libvirt { guest, kill_after_ns: Some(100_000_000), ..lab.spec(0) });
        assert_eq!(done(next.probe()).await, Ok(Health::Running));
        let qemu = pid(&next);
        done(next.stop(&context(1))).await.unwrap();
        assert!(!is_alive(qemu));
    });
}

#[test]
fn previously_configured_guest_is_stopped_first() {
    let lab = Lab::new(["old", "new"], None);
    block_on(async {
        done(lab.resource(lab.spec(0)).start(&context(1))).await.unwrap();
        lab.wait_for_log(0, &["start 1"]).await;
        let mut next = lab.resource(lab.spec(1));
        assert!(matches!(done(next.probe()).await, Ok(Health::Failed(what)) if what.contains("old-")));
        done(next.start(&context(2))).await.unwrap();
        lab.wait_for_log(1, &["start 1"]).await;
        assert_eq!(lab.guest_log(0), ["start 1", "halt"]);
        done(next.stop(&context(2))).await.unwrap();
    });
}

#[test]
fn persistent_guest_cold_boots_and_loses_autostart() {
    let lab = Lab::new(["defined"], None);
    let (name, file) = (lab.guests[0].as_str(), lab.file(0, "xml"));
    let virsh = |command: &[&str]| lab.daemon.virsh(command).unwrap();
    virsh(&["define", file.to_str().unwrap()]);
    virsh(&["autostart", name]);
    block_on(async {
        let mut resource = lab.resource(config::Libvirt { definition: None, ..lab.spec(0) });
        done(resource.start_standby()).await.unwrap();
        until(|| virsh(&["list", "--all", "--autostart", "--name"]).is_empty()).await;
        done(resource.start(&context(1))).await.unwrap();
        lab.wait_for_log(0, &["start 1"]).await;
        // The saved memory image must be discarded, because another node may have changed the
        // disks.
        virsh(&["managedsave", name]);
        until(|| lab.died().is_some()).await;
        assert!(lab.died().unwrap().contains("saved"), "{:?}", lab.died());
        done(resource.start(&context(1))).await.unwrap();
        lab.wait_for_log(0, &["start 1", "start 2"]).await;
        // A paused guest is resumed so that it can shut down.
        virsh(&["suspend", name]);
        assert_eq!(done(resource.monitor()).await, Ok(Health::Running));
        done(resource.stop(&context(1))).await.unwrap();
        assert_eq!(lab.guest_log(0), ["start 1", "start 2", "halt"]);
    });
}

#[test]
fn manually_migrated_guest_is_not_restarted() {
    let lab = Lab::new(["migrated"], None);
    let remote = Daemon::start(true);
    let name = lab.guests[0].as_str();
    let virsh = |command: &[&str]| lab.daemon.virsh(command).unwrap();
    virsh(&["define", lab.file(0, "xml").to_str().unwrap()]);
    block_on(async {
        let spec = config::Libvirt { definition: None, ..lab.spec(0) };
        let mut resource = lab.resource(spec.clone());
        done(resource.start(&context(1))).await.unwrap();
        lab.wait_for_log(0, &["start 1"]).await;
        let socket = format!("unix://{}", lab.file(0, "sock").display());
        let uri = remote.uri();
        virsh(&["migrate", "--live", "--unsafe", "--domain", name, "--desturi", &uri, "--migrateuri", &socket]);
        // The monitor may detect the exit before its reason is known.
        while done(resource.monitor()).await != Ok(Health::Stopped) {}
        done(resource.stop(&context(1))).await.unwrap();
        // The record survives an agent restart.
        for mut resource in [resource, lab.resource(spec.clone())] {
            let error = done(resource.start(&context(1))).await.unwrap_err().to_string();
            assert!(error.contains("migrated outside Baton"), "{error}");
        }
        assert_eq!(remote.virsh(&["domstate", name]).unwrap(), "running");
        // After a manual stop on the target and a manual start here, the guest belongs to this node
        // again.
        remote.virsh(&["destroy", name]).unwrap();
        virsh(&["start", name]);
        lab.wait_for_log(0, &["start 1", "start 2"]).await;
        let mut resource = lab.resource(spec);
        assert_eq!(done(resource.monitor()).await, Ok(Health::Running));
        virsh(&["destroy", name]);
        done(resource.start(&context(1))).await.unwrap();
        lab.wait_for_log(0, &["start 1", "start 2", "start 3"]).await;
        done(resource.stop(&context(1))).await.unwrap();
    });
}

#[test]
fn shipped_definition_is_valid() {
    let lab = Lab::new(["web1"], None);
    let shipped = include_str!("../../../../../config/kvm-hosts.xml")
        .replace("<name>web1<", &format!("<name>{}<", lab.guests[0]));
    // KVM may be unavailable.
    let shipped = shipped.replace("type='kvm'", "type='qemu'").replace("host-passthrough", "maximum");
    fs::write(lab.file(0, "xml"), shipped).unwrap();
    lab.daemon.virsh(&["define", "--validate", lab.file(0, "xml").to_str().unwrap()]).unwrap();
}

#[test]
fn failed_start_and_undefined_guest_report_the_cause() {
    let lab = Lab::new(["broken"], None);
    let spec = lab.spec(0);
    let undefined = config::Libvirt { definition: None, ..spec.clone() };
    let other = config::Libvirt { guest: Guest { domain: "other".into(), ..spec.guest.clone() }, ..spec.clone() };
    let missing = config::Libvirt { definition: Some("/nowhere.xml".into()), ..spec.clone() };
    fs::remove_file(lab.file(0, "img")).unwrap();
    block_on(async {
        let cases = [
            (spec, "Cannot access storage file"),
            (undefined.clone(), "failed to get domain"),
            (other, "the file defines \"broken-"),
            (missing, "/nowhere.xml: No such file"),
        ];
        for (spec, expected) in cases {
            let mut resource = lab.resource(spec);
            let error = done(resource.start(&context(1))).await.unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
            done(resource.stop(&context(1))).await.unwrap();
        }
        let mut resource = lab.resource(undefined);
        let deadline = Instant::now() + LIMIT;
        loop {
            match done(resource.readiness()).await.unwrap() {
                Readiness::NotReady(cause) => {
                    break assert!(cause.contains("guest \"broken-") && cause.contains("is not defined"), "{cause}");
                }
                Readiness::Ready => assert!(Instant::now() < deadline),
            }
            sleep(POLL_INTERVAL).await;
        }
    });
}
