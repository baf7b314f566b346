//! Tests of migrations while libvirt is slow or unresponsive.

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

/// A symbolic link to libvirt's socket, which a test removes to make libvirt unreachable.
struct SocketLink {
    path: PathBuf,
    to: PathBuf,
}

impl SocketLink {
    fn new(lab: &Lab) -> Self {
        let link = Self { path: lab.file(0, "libvirt"), to: lab.daemon.socket() };
        link.restore();
        link
    }

    fn restore(&self) {
        symlink(&self.to, &self.path).unwrap();
    }

    fn cut(&self) {
        fs::remove_file(&self.path).unwrap();
    }

    /// Creates a resource that connects through this link, with a short timeout for resuming.
    fn resource(&self, lab: &Lab, spec: config::Libvirt) -> Libvirt {
        let timeouts = Timeouts { start: Duration::from_secs(2), ..Timeouts::all(TIMEOUT) };
        let common = ResourceInfo { timeouts, ..common(lab.dir.path(), "c") };
        let uri = format!("qemu:///system?socket={}", self.path.display());
        let guest = Guest { uri, domain: lab.guests[0].clone() };
        Libvirt::new(&common, config::Libvirt { guest, ..spec }, &Notifier::new(|_| {}))
    }
}

fn state(lab: &Lab) -> String {
    lab.daemon.virsh(&["domstate", &lab.guests[0]]).unwrap()
}

#[test]
fn guest_survives_an_aborted_migration_while_libvirt_is_unreachable() {
    let lab = Lab::new(["silence"], None);
    let link = SocketLink::new(&lab);
    block_on(async {
        let mut resource = link.resource(&lab, lab.spec(0));
        done(resource.start(&context(1))).await.unwrap();
        lab.wait_for_log(0, &["start 1"]).await;
        // The last step of a migration pauses the guest.
        lab.daemon.virsh(&["suspend", &lab.guests[0]]).unwrap();
        link.cut();
        assert_eq!(done(resource.abort_migration()).await, Ok(Health::Running));
        link.restore();
        assert_eq!(done(resource.monitor()).await, Ok(Health::Running));
        assert_eq!(state(&lab), "running", "the guest resumes once libvirt responds");
        done(resource.stop(&context(1))).await.unwrap();
        assert_eq!(lab.guest_log(0), ["start 1", "halt"]);
    });
}

#[test]
fn incoming_guest_resumes_only_for_its_own_move() {
    let lab = Lab::new(["comes"], None);
    let remote = Daemon::start(true);
    let link = SocketLink::new(&lab);
    let name = lab.guests[0].as_str();
    let socket = format!("unix://{}", lab.file(0, "sock").display());
    let uri = lab.daemon.uri();
    let migrate_in = || {
        let uris = ["--desturi", &uri, "--migrateuri", &socket];
        let command = ["migrate", "--live", "--suspend", "--unsafe", "--domain", name];
        remote.virsh(&[&command[..], &uris[..]].concat()).unwrap();
        assert_eq!(state(&lab), "paused");
    };
    let begin = || remote.virsh(&["create", lab.file(0, "xml").to_str().unwrap()]).unwrap();
    block_on(async {
        begin();
        lab.wait_for_log(0, &["start 1"]).await;
        migrate_in();
        link.cut();
        let mut resource = link.resource(&lab, lab.spec(0));
        done(resource.start(&Context { migrated: true, ..context(1) })).await.unwrap();
        link.restore();
        assert_eq!(done(resource.monitor()).await, Ok(Health::Running));
        assert_eq!(state(&lab), "running");
        done(resource.stop(&context(1))).await.unwrap();
        assert_eq!(lab.guest_log(0), ["start 1", "halt"], "the guest must not have rebooted");
        // The group arrives without a migration, so the paused copy may have resumed on the source.
        begin();
        lab.wait_for_log(0, &["start 1", "halt", "start 2"]).await;
        migrate_in();
        let mut resource = lab.resource(lab.spec(0));
        done(resource.start(&context(2))).await.unwrap();
        lab.wait_for_log(0, &["start 1", "halt", "start 2", "start 3"]).await;
        done(resource.stop(&context(2))).await.unwrap();
    });
}

#[test]
fn guest_migrated_manually_while_libvirt_hangs_is_not_restarted() {
    let lab = Lab::new(["silent"], None);
    let remote = Daemon::start(true);
    let link = SocketLink::new(&lab);
    let name = lab.guests[0].as_str();
    // libvirt remembers a persistent domain after it has migrated away.
    lab.daemon.virsh(&["define", lab.file(0, "xml").to_str().unwrap()]).unwrap();
    block_on(async {
        let mut resource = link.resource(&lab, config::Libvirt { definition: None, ..lab.spec(0) });
        done(resource.start(&context(1))).await.unwrap();
        lab.wait_for_log(0, &["start 1"]).await;
        let qemu = resource.domain.known().unwrap();
        link.cut();
        let listener = UnixListener::bind(&link.path).unwrap();
        // Leave all queries unanswered, until one arrives after QEMU has exited.
        let silence = thread::spawn(move || while listener.accept().is_ok() && !qemu.qemu.has_exited() {});
        let socket = format!("unix://{}", lab.file(0, "sock").display());
        let uri = remote.uri();
        let uris = ["--desturi", &uri, "--migrateuri", &socket];
        lab.daemon.virsh(&[&["migrate", "--live", "--unsafe", "--domain", name][..], &uris].concat()).unwrap();
        until(|| silence.is_finished()).await;
        link.cut();
        link.restore();
        done(resource.stop(&context(1))).await.unwrap();
        let error = done(resource.start(&context(1))).await.unwrap_err().to_string();
        assert!(error.contains("migrated outside Baton"), "{error}");
    });
}

/// Returns the processes that are running this `virsh` command for a guest.
fn calls(command: &str, guest: &str) -> BTreeSet<u32> {
    let pids = fs::read_dir("/proc").unwrap().flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let matches = |pid: &u32| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let mut argv = line.split(|byte| *byte == 0);
        argv.any(|arg| arg == command.as_bytes()) && argv.any(|arg| arg == guest.as_bytes())
    };
    pids.filter(matches).collect()
}

#[test]
fn abort_is_retried_until_libvirt_knows_the_migration() {
    let lab = Lab::new(["recalled"], None);
    let name = lab.guests[0].clone();
    // The target accepts the connection and never responds.
    let link = lab.file(0, "way");
    let _listener = UnixListener::bind(&link).unwrap();
    block_on(async {
        let mut resource = lab.resource(lab.spec(0));
        done(resource.start(&context(1))).await.unwrap();
        lab.wait_for_log(0, &["start 1"]).await;
        let uri = format!("qemu:///system?socket={}", link.display());
        let argv = virsh::command_line(&lab.daemon.uri(), &["migrate", "--live", "--domain", &name, "--desturi", &uri]);
        let token = Arc::new(());
        resource.domain.begin_migration(&argv, &Arc::downgrade(&token)).unwrap();
        let finished = Arc::new(AtomicBool::new(false));
        let attempts = thread::spawn({
            let name = name.clone();
            let finished = Arc::clone(&finished);
            move || {
                let mut attempts = BTreeSet::new();
                while attempts.len() < 2 && !finished.load(SeqCst) {
                    attempts.extend(calls("domjobabort", &name));
                }
                attempts.len()
            }
        });
        assert_eq!(done(resource.abort_migration()).await, Ok(Health::Running));
        finished.store(true, SeqCst);
        assert!(attempts.join().unwrap() > 1, "the abort was not retried");
        done(resource.stop(&context(1))).await.unwrap();
        assert_eq!(lab.guest_log(0), ["start 1", "halt"]);
    });
}
