//! Real guests of a libvirt of our own.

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
use crate::{ResourceEvent, What, common::tests::*};
use baton_host::process::lives;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fixtures");
const LIMIT: Duration = Duration::from_secs(60);

/// A libvirt; it is slow to start its first guest, so tests that run at once share one.
pub(super) struct Daemon {
    dir: tempfile::TempDir,
    pid: u32,
}

static DAEMON: Mutex<Weak<Daemon>> = Mutex::new(Weak::new());

impl Daemon {
    fn shared() -> Arc<Self> {
        let mut place = DAEMON.lock().unwrap_or_else(PoisonError::into_inner);
        place.upgrade().unwrap_or_else(|| {
            let daemon = Arc::new(Self::start(false));
            *place = Arc::downgrade(&daemon);
            daemon
        })
    }

    /// One on a machine apart does not see this machine's processes, and this machine does not take its guests for its own.
    pub(super) fn start(apart: bool) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new("unshare");
        command.arg("-mn");
        if apart {
            // The shell is process 1, and takes the status of what is left to it.
            command.args(["-p", "--fork", "--kill-child", "--mount-proc", "sh", "-c", "\"$@\" & wait $!", "sh"]);
        }
        command.arg(Path::new(FIXTURES).join("libvirtd")).arg(dir.path());
        let log = fs::File::create(dir.path().join("daemon.log")).unwrap();
        command.stdout(log.try_clone().unwrap()).stderr(log);
        // SAFETY: prctl(2) with numbers alone.
        unsafe {
            command.pre_exec(|| match libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) {
                0 => Ok(()),
                _ => Err(io::Error::last_os_error()),
            });
        }
        // The kernel ends it with the thread that started it, and so with this process.
        let (tell, told) = channel();
        thread::spawn(move || {
            let mut child = command.spawn().unwrap();
            tell.send(child.id()).unwrap();
            child.wait().unwrap();
        });
        let daemon = Self { pid: told.recv().unwrap(), dir };
        let deadline = std::time::Instant::now() + LIMIT;
        while daemon.virsh(&["list"]).is_err() {
            let log = || fs::read_to_string(daemon.dir.path().join("daemon.log")).unwrap();
            assert!(std::time::Instant::now() < deadline && lives(daemon.pid), "{}", log());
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
            while !process.ended() {
                thread::sleep(Duration::from_millis(5));
            }
        }
    }
}

pub(super) struct Lab {
    pub(super) dir: tempfile::TempDir,
    told: Arc<Mutex<Vec<ResourceEvent>>>,
    pub(super) guests: Vec<String>,
    pub(super) daemon: Arc<Daemon>,
}

impl Lab {
    /// Names are unique on the machine, since processes are the machine's. `odd`: a way in which these guests are (`fixtures/guests`).
    pub(super) fn new<const N: usize>(names: [&str; N], odd: Option<&str>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let guests = names.map(|name| format!("{name}-{}", std::process::id())).to_vec();
        let mut make = Command::new(Path::new(FIXTURES).join("guests"));
        make.arg(dir.path()).args(&guests).envs(odd.map(|odd| (odd, "1")));
        assert!(make.status().unwrap().success());
        Self { dir, told: Arc::default(), guests, daemon: Daemon::shared() }
    }

    pub(super) fn spec(&self, at: usize) -> kinds::Libvirt {
        kinds::Libvirt {
            guest: Guest { uri: self.daemon.uri(), domain: self.guests[at].clone() },
            definition: Some(self.file(at, "xml")),
            kill_after_ns: None,
            migrate: None,
        }
    }

    /// What the next agent has is another one of these.
    pub(super) fn resource(&self, spec: kinds::Libvirt) -> Libvirt {
        let sink = Arc::clone(&self.told);
        Libvirt::new(&common(self.dir.path(), "c"), spec, &Notifier::new(move |event| sink.lock().unwrap().push(event)))
    }

    pub(super) fn file(&self, at: usize, ending: &str) -> PathBuf {
        self.dir.path().join(format!("{}.{ending}", self.guests[at]))
    }

    /// What a guest has written.
    pub(super) fn said(&self, at: usize) -> Vec<String> {
        let text = fs::read_to_string(self.file(at, "log")).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    pub(super) async fn says(&self, at: usize, lines: &[&str]) {
        until(|| self.said(at) == lines).await;
    }

    fn died(&self) -> Option<String> {
        self.told.lock().unwrap().iter().find_map(|event| match &event.what {
            What::Died { status, .. } => Some(status.clone()),
            _ => None,
        })
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        for guest in &self.guests {
            // It fails for one that does not run, and for one that is not defined.
            drop(self.daemon.virsh(&["destroy", guest]));
            drop(self.daemon.virsh(&["undefine", "--managed-save", guest]));
        }
    }
}

fn pid(resource: &Libvirt) -> u32 {
    resource.domain.known().unwrap().qemu.pid()
}

#[test]
fn it_starts_once_is_adopted_and_shuts_down() {
    let lab = Lab::new(["once"], None);
    block_on(async {
        let mut first = lab.resource(lab.spec(0));
        assert_eq!(done(first.probe()).await, Ok(Health::Stopped));
        for _ in 0..2 {
            done(first.start(&context(1))).await.unwrap();
        }
        lab.says(0, &["start 1"]).await;
        let qemu = pid(&first);
        drop(first);
        // The next agent may have lost what the one before it has remembered.
        for forgotten in [false, true] {
            if forgotten {
                fs::remove_file(lab.dir.path().join("g@c.json")).unwrap();
            }
            let mut next = lab.resource(lab.spec(0));
            assert_eq!(done(next.probe()).await, Ok(Health::Running));
            done(next.start(&context(2))).await.unwrap();
            assert_eq!(pid(&next), qemu, "it is adopted");
        }
        let mut last = lab.resource(lab.spec(0));
        for _ in 0..2 {
            done(last.stop(&context(2))).await.unwrap();
        }
        assert!(!lives(qemu));
        assert_eq!(lab.said(0), ["start 1", "halt"]);
        assert_eq!(done(last.probe()).await, Ok(Health::Stopped));
        assert_eq!(lab.died(), None, "an end that was asked for is no news");
    });
}

#[test]
fn its_death_is_told() {
    let lab = Lab::new(["dies"], None);
    block_on(async {
        let mut resource = lab.resource(lab.spec(0));
        done(resource.start(&context(1))).await.unwrap();
        lab.says(0, &["start 1"]).await;
        Process::open(pid(&resource)).unwrap().signal(Signal::KILL).unwrap();
        until(|| lab.died().is_some()).await;
        assert_eq!(done(resource.monitor()).await, Ok(Health::Stopped));
        done(resource.start(&context(1))).await.unwrap();
        lab.says(0, &["start 1", "start 2"]).await;
        done(resource.stop(&context(1))).await.unwrap();
    });
}

#[test]
fn what_happens_to_one_that_lives_on_is_told_by_libvirt() {
    let lab = Lab::new(["panics"], Some("PANICS"));
    let name = lab.guests[0].as_str();
    block_on(async {
        let mut resource = lab.resource(lab.spec(0));
        done(resource.start(&context(1))).await.unwrap();
        lab.says(0, &["start 1"]).await;
        let told_last =
            |what: fn(&What) -> bool| lab.told.lock().unwrap().last().is_some_and(|event| what(&event.what));
        let ill = || told_last(|what| matches!(what, What::Ill(why) if why.contains("virsh resume")));
        // What happens before libvirt is listened to is not told.
        let mut attempts = 0..10;
        loop {
            assert!(attempts.next().is_some(), "nothing is told of a guest that is suspended");
            lab.daemon.virsh(&["suspend", name]).unwrap();
            if timeout(Duration::from_secs(5), until(ill)).await.is_ok() {
                break;
            }
            lab.daemon.virsh(&["resume", name]).unwrap();
        }
        lab.daemon.virsh(&["resume", name]).unwrap();
        until(|| told_last(|what| *what == What::Well)).await;
        assert_eq!(lab.died(), None);
        lab.daemon.virsh(&["shutdown", name]).unwrap();
        until(|| lab.died().is_some()).await;
        assert_eq!(lab.died().unwrap(), "libvirt reports the guest as crashed (panicked)");
        done(resource.stop(&context(1))).await.unwrap();
    });
}

#[test]
fn one_that_does_not_shut_down_is_destroyed() {
    let lab = Lab::new(["deaf"], Some("DEAF"));
    block_on(async {
        let mut resource = lab.resource(kinds::Libvirt { kill_after_ns: Some(500_000_000), ..lab.spec(0) });
        done(resource.start(&context(1))).await.unwrap();
        lab.says(0, &["start 1"]).await;
        let qemu = pid(&resource);
        done(resource.stop(&context(1))).await.unwrap();
        assert!(!lives(qemu));
        assert_eq!(lab.said(0), ["start 1"]);
    });
}

#[test]
fn a_start_that_was_given_up_before_it_began_does_not_begin() {
    let dir = tempfile::tempdir().unwrap();
    let guest = Guest { uri: "qemu:///system?socket=/nowhere".to_owned(), domain: "nobody".to_owned() };
    let spec = kinds::Libvirt { guest, definition: None, kill_after_ns: None, migrate: None };
    let resource = Libvirt::new(&common(dir.path(), "c"), spec, &Notifier::new(|_| {}));
    // All threads that may wait are taken until the start was given up.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(1).build().unwrap();
    let ((free, held), (tell, told)) = (channel::<()>(), channel());
    runtime.spawn_blocking(move || held.recv());
    runtime.block_on(async {
        let start = resource.call(Operation::Start, move |domain, wanted| {
            let begun = domain.begin(wanted);
            tell.send(begun.is_ok()).unwrap();
            begun
        });
        assert!(timeout(Duration::ZERO, start).await.is_err());
    });
    drop(free);
    assert!(!told.recv().unwrap(), "it began after somebody was told that nothing runs");
}

#[test]
fn a_start_that_was_given_up_does_not_come_late() {
    let lab = Lab::new(["late"], None);
    let hold = lab.daemon.dir.path().join(format!("{}.hold", lab.guests[0]));
    fs::write(&hold, "").unwrap();
    block_on(async {
        let mut resource = lab.resource(lab.spec(0));
        // It is given up as soon as `virsh` is at it.
        let begun = lab.dir.path().join("g@c.start");
        tokio::select! {
            start = done(resource.start(&context(1))) => panic!("{start:?}"),
            () = until(|| begun.exists()) => {}
        }
        // libvirt is still at it: nobody may be told that nothing runs, the next agent neither.
        drop(resource);
        let mut next = lab.resource(lab.spec(0));
        assert!(matches!(done(next.probe()).await, Ok(Health::Failed(_))));
        let stop = next.stop(&context(1)).within(Duration::from_secs(2), "g/c", Operation::Stop).await;
        assert!(stop.is_err(), "a stop that cannot be verified is none");
        fs::remove_file(&hold).unwrap();
        done(next.stop(&context(1))).await.unwrap();
        assert_eq!(done(next.probe()).await, Ok(Health::Stopped));
        assert_eq!(ask(&lab.spec(0).guest, LIMIT).await.unwrap(), State::Unknown);
    });
}

#[test]
fn one_whose_libvirt_is_gone_is_stopped_by_the_kernel() {
    let lab = Lab::new(["orphan"], None);
    block_on(async {
        done(lab.resource(lab.spec(0)).start(&context(1))).await.unwrap();
        lab.says(0, &["start 1"]).await;
        fs::remove_file(lab.dir.path().join("g@c.json")).unwrap();
        let guest = Guest { uri: "qemu:///system?socket=/nowhere".to_owned(), domain: lab.guests[0].clone() };
        let mut next = lab.resource(kinds::Libvirt { guest, kill_after_ns: Some(100_000_000), ..lab.spec(0) });
        assert_eq!(done(next.probe()).await, Ok(Health::Running));
        let qemu = pid(&next);
        done(next.stop(&context(1))).await.unwrap();
        assert!(!lives(qemu));
    });
}

#[test]
fn one_that_the_configuration_named_before_is_stopped_first() {
    let lab = Lab::new(["old", "new"], None);
    block_on(async {
        done(lab.resource(lab.spec(0)).start(&context(1))).await.unwrap();
        lab.says(0, &["start 1"]).await;
        let mut next = lab.resource(lab.spec(1));
        assert!(matches!(done(next.probe()).await, Ok(Health::Failed(what)) if what.contains("old-")));
        done(next.start(&context(2))).await.unwrap();
        lab.says(1, &["start 1"]).await;
        assert_eq!(lab.said(0), ["start 1", "halt"]);
        done(next.stop(&context(2))).await.unwrap();
    });
}

#[test]
fn one_that_libvirt_has_defined_boots_anew_and_not_with_the_machine() {
    let lab = Lab::new(["defined"], None);
    let (name, file) = (lab.guests[0].as_str(), lab.file(0, "xml"));
    let virsh = |command: &[&str]| lab.daemon.virsh(command).unwrap();
    virsh(&["define", file.to_str().unwrap()]);
    virsh(&["autostart", name]);
    block_on(async {
        let mut resource = lab.resource(kinds::Libvirt { definition: None, ..lab.spec(0) });
        done(resource.attend()).await.unwrap();
        until(|| virsh(&["list", "--all", "--autostart", "--name"]).is_empty()).await;
        done(resource.start(&context(1))).await.unwrap();
        lab.says(0, &["start 1"]).await;
        // Its disks may have changed since: another node had it.
        virsh(&["managedsave", name]);
        until(|| lab.died().is_some()).await;
        assert!(lab.died().unwrap().contains("saved"), "{:?}", lab.died());
        done(resource.start(&context(1))).await.unwrap();
        lab.says(0, &["start 1", "start 2"]).await;
        // One that stands still is woken for its end.
        virsh(&["suspend", name]);
        assert_eq!(done(resource.monitor()).await, Ok(Health::Running));
        done(resource.stop(&context(1))).await.unwrap();
        assert_eq!(lab.said(0), ["start 1", "start 2", "halt"]);
    });
}

#[test]
fn one_that_was_migrated_by_hand_is_not_started_again() {
    let lab = Lab::new(["migrated"], None);
    let there = Daemon::start(true);
    let name = lab.guests[0].as_str();
    let virsh = |command: &[&str]| lab.daemon.virsh(command).unwrap();
    virsh(&["define", lab.file(0, "xml").to_str().unwrap()]);
    block_on(async {
        let spec = kinds::Libvirt { definition: None, ..lab.spec(0) };
        let mut resource = lab.resource(spec.clone());
        done(resource.start(&context(1))).await.unwrap();
        lab.says(0, &["start 1"]).await;
        let socket = format!("unix://{}", lab.file(0, "sock").display());
        let uri = there.uri();
        virsh(&["migrate", "--live", "--unsafe", "--domain", name, "--desturi", &uri, "--migrateuri", &socket]);
        // A monitor may notice that before it is known why.
        while done(resource.monitor()).await != Ok(Health::Stopped) {}
        done(resource.stop(&context(1))).await.unwrap();
        // The next agent knows it as well.
        for mut resource in [resource, lab.resource(spec.clone())] {
            let error = done(resource.start(&context(1))).await.unwrap_err().to_string();
            assert!(error.contains("migrated outside Baton"), "{error}");
        }
        assert_eq!(there.virsh(&["domstate", name]).unwrap(), "running");
        // It is ended there, and started here by hand: from then on it is this node's again.
        there.virsh(&["destroy", name]).unwrap();
        virsh(&["start", name]);
        lab.says(0, &["start 1", "start 2"]).await;
        let mut resource = lab.resource(spec);
        assert_eq!(done(resource.monitor()).await, Ok(Health::Running));
        virsh(&["destroy", name]);
        done(resource.start(&context(1))).await.unwrap();
        lab.says(0, &["start 1", "start 2", "start 3"]).await;
        done(resource.stop(&context(1))).await.unwrap();
    });
}

#[test]
fn the_shipped_definition_is_one() {
    let lab = Lab::new(["web1"], None);
    let shipped =
        include_str!("../../../../config/kvm-hosts.xml").replace("<name>web1<", &format!("<name>{}<", lab.guests[0]));
    // There may be no KVM here.
    let shipped = shipped.replace("type='kvm'", "type='qemu'").replace("host-passthrough", "maximum");
    fs::write(lab.file(0, "xml"), shipped).unwrap();
    lab.daemon.virsh(&["define", "--validate", lab.file(0, "xml").to_str().unwrap()]).unwrap();
}

#[test]
fn a_start_that_fails_says_why_and_so_does_a_node_without_the_guest() {
    let lab = Lab::new(["broken"], None);
    let spec = lab.spec(0);
    let undefined = kinds::Libvirt { definition: None, ..spec.clone() };
    let other = kinds::Libvirt { guest: Guest { domain: "other".into(), ..spec.guest.clone() }, ..spec.clone() };
    let missing = kinds::Libvirt { definition: Some("/nowhere.xml".into()), ..spec.clone() };
    fs::remove_file(lab.file(0, "img")).unwrap();
    block_on(async {
        let cases = [
            (spec, "Cannot access storage file"),
            (undefined.clone(), "failed to get domain"),
            (other, "the file defines \"broken-"),
            (missing, "/nowhere.xml: No such file"),
        ];
        for (spec, words) in cases {
            let mut resource = lab.resource(spec);
            let error = done(resource.start(&context(1))).await.unwrap_err().to_string();
            assert!(error.contains(words), "{error}");
            done(resource.stop(&context(1))).await.unwrap();
        }
        let mut resource = lab.resource(undefined);
        let deadline = Instant::now() + LIMIT;
        loop {
            match done(resource.readiness()).await.unwrap() {
                Readiness::NotReady(why) => {
                    break assert!(why.contains("guest \"broken-") && why.contains("is not defined"), "{why}");
                }
                Readiness::Ready => assert!(Instant::now() < deadline),
            }
            sleep(LOOK_AGAIN).await;
        }
    });
}
