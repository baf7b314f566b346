//! Guests on their way from one libvirt to another, while libvirt is slow or silent.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::{fs::symlink, net::UnixListener},
    path::PathBuf,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    thread,
};

use super::{tests::*, *};
use crate::common::tests::*;

/// A way to a libvirt that can be cut.
struct Way {
    path: PathBuf,
    to: PathBuf,
}

impl Way {
    fn new(lab: &Lab) -> Self {
        let way = Self { path: lab.file(0, "libvirt"), to: lab.daemon.socket() };
        way.mend();
        way
    }

    fn mend(&self) {
        symlink(&self.to, &self.path).unwrap();
    }

    fn cut(&self) {
        fs::remove_file(&self.path).unwrap();
    }

    /// The guest as it is reached by this way. Whoever wants it to go on does not wait long for libvirt.
    fn resource(&self, lab: &Lab, spec: kinds::Libvirt) -> Libvirt {
        let timeouts = Timeouts { start: Duration::from_secs(2), ..Timeouts::all(PATIENCE) };
        let common = Common { timeouts, ..common(lab.dir.path(), "c") };
        let uri = format!("qemu:///system?socket={}", self.path.display());
        let guest = Guest { uri, domain: lab.guests[0].clone() };
        Libvirt::new(&common, kinds::Libvirt { guest, ..spec }, &Notifier::new(|_| {}))
    }
}

fn state(lab: &Lab) -> String {
    lab.daemon.virsh(&["domstate", &lab.guests[0]]).unwrap()
}

#[test]
fn silence_ends_no_guest_whose_migration_was_given_up() {
    let lab = Lab::new(["silence"], None);
    let way = Way::new(&lab);
    block_on(async {
        let mut resource = way.resource(&lab, lab.spec(0));
        done(resource.start(&context(1))).await.unwrap();
        lab.says(0, &["start 1"]).await;
        // The last step of a migration holds it.
        lab.daemon.virsh(&["suspend", &lab.guests[0]]).unwrap();
        way.cut();
        assert_eq!(done(resource.stay()).await, Ok(Health::Running));
        way.mend();
        assert_eq!(done(resource.monitor()).await, Ok(Health::Running));
        assert_eq!(state(&lab), "running", "it is woken as soon as libvirt answers");
        done(resource.stop(&context(1))).await.unwrap();
        assert_eq!(lab.said(0), ["start 1", "halt"]);
    });
}

#[test]
fn one_that_has_come_is_woken_when_libvirt_answers_and_only_by_its_own_move() {
    let lab = Lab::new(["comes"], None);
    let (there, way) = (Daemon::start(true), Way::new(&lab));
    let name = lab.guests[0].as_str();
    let socket = format!("unix://{}", lab.file(0, "sock").display());
    let uri = lab.daemon.uri();
    let comes = || {
        let ways = ["--desturi", &uri, "--migrateuri", &socket];
        let command = ["migrate", "--live", "--suspend", "--unsafe", "--domain", name];
        there.virsh(&[&command[..], &ways[..]].concat()).unwrap();
        assert_eq!(state(&lab), "paused");
    };
    let begin = || there.virsh(&["create", lab.file(0, "xml").to_str().unwrap()]).unwrap();
    block_on(async {
        begin();
        lab.says(0, &["start 1"]).await;
        comes();
        way.cut();
        let mut resource = way.resource(&lab, lab.spec(0));
        done(resource.start(&Context { arrived: true, ..context(1) })).await.unwrap();
        way.mend();
        assert_eq!(done(resource.monitor()).await, Ok(Health::Running));
        assert_eq!(state(&lab), "running");
        done(resource.stop(&context(1))).await.unwrap();
        assert_eq!(lab.said(0), ["start 1", "halt"], "it has not noticed anything");
        // The group comes otherwise: what stands still here may have gone on there.
        begin();
        lab.says(0, &["start 1", "halt", "start 2"]).await;
        comes();
        let mut resource = lab.resource(lab.spec(0));
        done(resource.start(&context(2))).await.unwrap();
        lab.says(0, &["start 1", "halt", "start 2", "start 3"]).await;
        done(resource.stop(&context(2))).await.unwrap();
    });
}

#[test]
fn one_that_was_migrated_by_hand_while_libvirt_was_silent_is_not_started_again() {
    let lab = Lab::new(["silent"], None);
    let (there, way) = (Daemon::start(true), Way::new(&lab));
    let name = lab.guests[0].as_str();
    // What libvirt has defined it knows of also when it is gone.
    lab.daemon.virsh(&["define", lab.file(0, "xml").to_str().unwrap()]).unwrap();
    block_on(async {
        let mut resource = way.resource(&lab, kinds::Libvirt { definition: None, ..lab.spec(0) });
        done(resource.start(&context(1))).await.unwrap();
        lab.says(0, &["start 1"]).await;
        let qemu = resource.domain.known().unwrap();
        way.cut();
        let listener = UnixListener::bind(&way.path).unwrap();
        // Who asks gets no answer, until somebody has asked after its end.
        let silence = thread::spawn(move || while listener.accept().is_ok() && !qemu.qemu.ended() {});
        let (socket, uri) = (format!("unix://{}", lab.file(0, "sock").display()), there.uri());
        let ways = ["--desturi", &uri, "--migrateuri", &socket];
        lab.daemon.virsh(&[&["migrate", "--live", "--unsafe", "--domain", name][..], &ways].concat()).unwrap();
        until(|| silence.is_finished()).await;
        way.cut();
        way.mend();
        done(resource.stop(&context(1))).await.unwrap();
        let error = done(resource.start(&context(1))).await.unwrap_err().to_string();
        assert!(error.contains("migrated outside Baton"), "{error}");
    });
}

/// The processes that ask libvirt for this about a guest.
fn calls(command: &str, guest: &str) -> BTreeSet<u32> {
    let pids = fs::read_dir("/proc").unwrap().flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let asks = |pid: &u32| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let mut words = line.split(|byte| *byte == 0);
        words.any(|word| word == command.as_bytes()) && words.any(|word| word == guest.as_bytes())
    };
    pids.filter(asks).collect()
}

#[test]
fn a_migration_that_libvirt_does_not_know_yet_is_called_off_again() {
    let lab = Lab::new(["recalled"], None);
    let name = lab.guests[0].clone();
    // The other libvirt takes the call, and says nothing.
    let way = lab.file(0, "way");
    let _listener = UnixListener::bind(&way).unwrap();
    block_on(async {
        let mut resource = lab.resource(lab.spec(0));
        done(resource.start(&context(1))).await.unwrap();
        lab.says(0, &["start 1"]).await;
        let uri = format!("qemu:///system?socket={}", way.display());
        let words = virsh::words(&lab.daemon.uri(), &["migrate", "--live", "--domain", &name, "--desturi", &uri]);
        let want = Arc::new(());
        resource.domain.send(&words, &Arc::downgrade(&want)).unwrap();
        let over = Arc::new(AtomicBool::new(false));
        let attempts = thread::spawn({
            let (name, over) = (name.clone(), Arc::clone(&over));
            move || {
                let mut attempts = BTreeSet::new();
                while attempts.len() < 2 && !over.load(SeqCst) {
                    attempts.extend(calls("domjobabort", &name));
                }
                attempts.len()
            }
        });
        assert_eq!(done(resource.stay()).await, Ok(Health::Running));
        over.store(true, SeqCst);
        assert!(attempts.join().unwrap() > 1, "it was tried once");
        done(resource.stop(&context(1))).await.unwrap();
        assert_eq!(lab.said(0), ["start 1", "halt"]);
    });
}
