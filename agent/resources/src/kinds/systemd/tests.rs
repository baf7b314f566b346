//! Tests against a real systemd, which runs with its own bus as process 1 of a container.

use std::{
    fs,
    path::Path,
    process::{Child, Command, Stdio},
    time::Instant,
};

use rustix::process::Signal;

use super::*;
use crate::{ResourceEvent, common::tests::*, process::cgroup};
use baton_host::process::{Process, is_alive};

const BOOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/systemd/boot.sh");

/// A container with its own systemd.
struct Machine {
    child: Child,
    init: u32,
    group: PathBuf,
    dir: tempfile::TempDir,
    events: Arc<Mutex<Vec<ResourceEvent>>>,
}

impl Machine {
    fn boot(name: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let hierarchies = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"].map(Path::new);
        let hierarchy = hierarchies.into_iter().find(|h| h.join("cgroup.controllers").exists());
        // All cgroups of the container are below this one, which is removed at the end.
        let unique = format!("baton-test-{name}-{}-{}", std::process::id(), baton_host::clock::now());
        let group = hierarchy.expect("cgroup v2 is mounted").join(unique);
        fs::create_dir(&group).unwrap();
        fs::create_dir(dir.path().join("root")).unwrap();
        let script = format!(
            "echo $$ > {}/cgroup.procs && exec unshare -mpnuiC --fork --kill-child /bin/sh {BOOT} {}/root",
            group.display(),
            dir.path().display()
        );
        let log = fs::File::create(dir.path().join("boot.log")).unwrap();
        let child = Command::new("/bin/sh")
            .args(["-c", &script])
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        let mut machine = Self { child, init: 0, group, dir, events: Arc::default() };
        let deadline = Instant::now() + 4 * TIMEOUT;
        let outer = machine.child.id();
        while machine.init == 0 || !machine.root().join("run/dbus/system_bus_socket").exists() {
            assert!(Instant::now() < deadline, "{:?}", fs::read_to_string(machine.dir.path().join("boot.log")));
            std::thread::sleep(Duration::from_millis(20));
            let children = fs::read_to_string(format!("/proc/{outer}/task/{outer}/children")).unwrap_or_default();
            machine.init = children.split_whitespace().next().and_then(|pid| pid.parse().ok()).unwrap_or(0);
            let name = fs::read_to_string(format!("/proc/{}/comm", machine.init)).unwrap_or_default();
            if name.trim() != "systemd" {
                machine.init = 0;
            }
        }
        machine
    }

    fn root(&self) -> PathBuf {
        PathBuf::from(format!("/proc/{}/root", self.init))
    }

    fn systemctl(&self) -> Vec<String> {
        ["/usr/bin/nsenter", "-t", &self.init.to_string(), "-m", "-p", "-C", "/usr/bin/systemctl"]
            .map(str::to_owned)
            .to_vec()
    }

    fn ctl(&self, arguments: &[&str]) {
        let argv = self.systemctl();
        let out = Command::new(&argv[0]).args(&argv[1..]).args(arguments).output().unwrap();
        assert!(out.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&out.stderr));
    }

    /// Installs unit files in the container.
    fn units(&self, units: &[(&str, &str)]) {
        for (name, text) in units {
            fs::write(self.root().join("run/systemd/system").join(name), text).unwrap();
        }
        self.ctl(&["daemon-reload"]);
    }

    fn resource(&self, unit: &str) -> Systemd {
        self.resource_with_systemctl(unit, self.systemctl())
    }

    fn resource_with_systemctl(&self, unit: &str, systemctl: Vec<String>) -> Systemd {
        let sink = Arc::clone(&self.events);
        let notifier = Notifier::new(move |event| sink.lock().unwrap().push(event));
        let socket = self.root().join("run/dbus/system_bus_socket");
        let roots = vec![self.root().join("sys/fs/cgroup")];
        let spec = config::Systemd { unit: unit.to_owned() };
        let address = format!("unix:path={}", socket.display());
        Systemd::with(&common(self.dir.path(), "unit"), spec, &notifier, Some(address), roots, systemctl)
    }

    fn pids(&self, unit: &str) -> Vec<u32> {
        self.resource(unit).shared.processes().unwrap()
    }

    async fn died(&self) -> String {
        until(|| !self.events.lock().unwrap().is_empty()).await;
        match self.events.lock().unwrap().remove(0).kind {
            crate::HealthEvent::Died { status, release: false } => status,
            other => panic!("{other:?}"),
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // This kills process 1 of the container, and with it all others.
        drop(self.child.kill());
        drop(self.child.wait());
        let deadline = Instant::now() + TIMEOUT;
        while is_alive(self.init) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(5));
        }
        cgroup::remove(&self.group);
    }
}

fn kill(pid: u32, signal: Signal) {
    Process::open(pid).unwrap().signal(signal).unwrap();
}

const SLEEPER: &str = "[Unit]\nDefaultDependencies=no\n[Service]\nType=exec\nExecStart=/bin/sleep 600\n[Install]\nWantedBy=basic.target\n";

#[test]
fn a_restart_between_two_properties_does_not_hide_a_failure() {
    let machine = Machine::boot("overtaken");
    let unit = "[Unit]\nDefaultDependencies=no\nStartLimitIntervalSec=0\n\
                [Service]\nType=notify\nExecStart=/bin/sh -c 'sleep 0.05; false'\nRestart=always\nRestartSec=20ms\n";
    machine.units(&[("fails.service", unit)]);
    machine.ctl(&["start", "--no-block", "fails.service"]);
    let socket = machine.root().join("run/dbus/system_bus_socket");
    let bus = bus::Bus::new(Some(format!("unix:path={}", socket.display())), bus::REPLY_TIMEOUT);
    let deadline = Instant::now() + 4 * TIMEOUT;
    block_on(async {
        let mut overtaken = 0;
        while overtaken < 3 {
            assert!(Instant::now() < deadline, "no restart has overtaken a query");
            let state = bus.state("fails.service").await.unwrap();
            if state.sub.contains("auto-restart") && state.result == "success" {
                assert!(state.has_begun_run() && state.automatic_restarts > 0, "{state:?}");
                overtaken += 1;
            }
        }
    });
}

#[test]
fn units_are_started_watched_adopted_and_stopped() {
    let machine = Machine::boot("units");
    machine.units(&[
        ("good.service", SLEEPER),
        ("again.service", "[Unit]\nDefaultDependencies=no\n[Service]\nType=exec\nExecStart=/bin/sleep 600\nRestart=always\nRestartSec=0\n"),
        ("slow.service", "[Unit]\nDefaultDependencies=no\n[Service]\nType=notify\nExecStart=/bin/sleep 600\n"),
        ("waits.service", "[Unit]\nDefaultDependencies=no\nWants=slow.service\nAfter=slow.service\n[Service]\nType=exec\nExecStart=/bin/sleep 600\n"),
        ("oneshot.service", "[Unit]\nDefaultDependencies=no\n[Service]\nType=oneshot\nExecStart=/bin/true\n"),
        ("broken.service", "[Unit]\nDefaultDependencies=no\n[Service]\nType=oneshot\nExecStart=/bin/false\n"),
        ("inst@.service", SLEEPER),
    ]);
    std::os::unix::fs::symlink("/dev/null", machine.root().join("run/systemd/system/masked.service")).unwrap();
    block_on(async {
        let mut good = machine.resource("good.service");
        assert_eq!(done(good.probe()).await, Ok(Health::Stopped));
        assert_eq!(done(good.readiness()).await, Ok(Readiness::Ready));
        done(good.start(&context(1))).await.unwrap();
        assert_eq!(done(good.monitor()).await, Ok(Health::Running));
        let pids = machine.pids("good.service");
        assert_eq!(pids.len(), 1);
        // The next agent adopts the unit and detects its exit.
        drop(good);
        let mut good = machine.resource("good.service");
        assert_eq!(done(good.probe()).await, Ok(Health::Running));
        done(good.start(&context(1))).await.unwrap();
        assert_eq!(machine.pids("good.service"), pids, "the unit should be adopted");
        kill(pids[0], Signal::KILL);
        let status = machine.died().await;
        assert!(status.starts_with("good.service is ") && status.contains("signal, status 9"), "{status}");
        until(|| machine.pids("good.service").is_empty()).await;
        let Health::Failed(reason) = done(good.monitor()).await.unwrap() else { panic!("the monitor should fail") };
        assert!(reason.contains("good.service is failed"), "{reason}");
        done(good.start(&context(1))).await.unwrap();
        // The unit is restarted outside Baton.
        machine.ctl(&["restart", "good.service"]);
        let status = machine.died().await;
        assert!(status.contains("good.service"), "{status}");
        done(good.stop(&context(1))).await.unwrap();
        assert!(machine.pids("good.service").is_empty());
        assert_eq!(done(good.probe()).await, Ok(Health::Stopped));
        done(good.stop(&context(1))).await.unwrap();

        // An automatic restart by systemd is reported too, and a stop still stops the unit.
        let mut again = machine.resource("again.service");
        done(again.start(&context(1))).await.unwrap();
        kill(machine.pids("again.service")[0], Signal::KILL);
        assert!(machine.died().await.contains("again.service"));
        done(again.stop(&context(1))).await.unwrap();
        assert!(machine.pids("again.service").is_empty());

        // A stop cancels the job of a cancelled start that does not finish.
        let mut slow = machine.resource("slow.service");
        tokio::select! {
            done = done(slow.start(&context(1))) => panic!("the unit should never become ready: {done:?}"),
            () = until(|| !machine.pids("slow.service").is_empty()) => {}
        }
        done(slow.stop(&context(1))).await.unwrap();
        assert!(machine.pids("slow.service").is_empty());

        // A unit that waits for a dependency is "inactive" and has no process, but a stop must
        // still cancel its start.
        let mut waits = machine.resource("waits.service");
        machine.ctl(&["start", "--no-block", "waits.service"]);
        let Health::Failed(reason) = done(waits.probe()).await.unwrap() else {
            panic!("a pending job should fail the probe")
        };
        assert!(reason.contains("waits.service is inactive (dead), with a pending job"), "{reason}");
        done(waits.stop(&context(1))).await.unwrap();
        assert_eq!(done(waits.probe()).await, Ok(Health::Stopped));
        machine.ctl(&["stop", "slow.service"]);

        // An instance is in the slice of its template, and is found there without the bus.
        let mut instance = machine.resource("inst@a.service");
        done(instance.start(&context(1))).await.unwrap();
        assert_eq!(machine.pids("inst@a.service").len(), 1);
        done(instance.stop(&context(1))).await.unwrap();

        for (unit, expected) in [
            ("nowhere.service", "unit nowhere.service not found; install it on this node"),
            ("masked.service", "masked.service is masked; run `systemctl unmask masked.service`"),
        ] {
            let mut unusable = machine.resource(unit);
            let error = done(unusable.start(&context(1))).await.unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
            let Readiness::NotReady(reason) = done(unusable.readiness()).await.unwrap() else { panic!("{unit}") };
            assert!(reason.contains(expected), "{reason}");
            done(unusable.stop(&context(1))).await.unwrap();
        }
        let error = done(machine.resource("broken.service").start(&context(1))).await.unwrap_err().to_string();
        assert!(
            error.contains("systemd job finished with result \"failed\"") && error.contains("exit-code, status 1"),
            "{error}"
        );
        let error = done(machine.resource("oneshot.service").start(&context(1))).await.unwrap_err().to_string();
        assert!(error.contains("RemainAfterExit=yes"), "{error}");

        machine.ctl(&["enable", "--runtime", "good.service"]);
        let mut good = machine.resource("good.service");
        assert_eq!(done(good.readiness()).await, Ok(Readiness::Ready));
        assert!(good.warned, "an enabled unit should cause a warning");
        assert!(machine.events.lock().unwrap().is_empty(), "{:?}", machine.events);
    });
}

#[test]
fn a_stop_lets_a_short_start_finish() {
    let machine = Machine::boot("starting");
    // The start waits for one file, and leaves another if it has not been interrupted.
    let unit = "[Unit]\nDefaultDependencies=no\n[Service]\nType=oneshot\nRemainAfterExit=yes\n\
                ExecStart=/bin/sh -c 'until [ -e /run/go ]; do sleep 0.02; done; touch /run/started'\n";
    machine.units(&[("starting.service", unit)]);
    machine.ctl(&["start", "--no-block", "starting.service"]);
    block_on(async {
        let mut starting = machine.resource("starting.service");
        Arc::get_mut(&mut starting.shared).unwrap().common.timeouts.stop = Duration::from_secs(600);
        until(|| !machine.pids("starting.service").is_empty()).await;
        let release = async {
            sleep(Duration::from_millis(500)).await;
            fs::write(machine.root().join("run/go"), "").unwrap();
        };
        tokio::join!(done(starting.stop(&context(1))), release).0.unwrap();
        assert!(machine.root().join("run/started").exists());
        assert_eq!(done(starting.probe()).await, Ok(Health::Stopped));
    });
}

#[test]
fn hung_or_missing_bus_neither_blocks_operations_nor_fails_the_unit() {
    let machine = Machine::boot("bus");
    machine.units(&[("good.service", SLEEPER)]);
    block_on(async {
        let mut good = machine.resource("good.service");
        done(good.start(&context(1))).await.unwrap();
        let [bus] = machine.pids("dbus.service")[..] else { panic!("expected one bus process") };
        kill(bus, Signal::STOP);
        assert_eq!(done(good.monitor()).await, Ok(Health::Running), "the unit's processes are still running");
        done(good.stop(&context(1))).await.unwrap();
        assert!(machine.pids("good.service").is_empty());
        // Without the bus, the state comes from the cgroup.
        assert_eq!(done(good.probe()).await, Ok(Health::Stopped));
        let error = done(good.start(&context(1))).await.unwrap_err().to_string();
        assert!(
            error.contains("did not respond over D-Bus within") && error.contains("systemctl status dbus"),
            "{error}"
        );
        kill(bus, Signal::CONT);
        done(good.start(&context(1))).await.unwrap();

        machine.ctl(&["stop", "dbus.socket", "dbus.service"]);
        assert_eq!(done(good.monitor()).await, Ok(Health::Running));
        let Readiness::NotReady(reason) = done(good.readiness()).await.unwrap() else {
            panic!("the node should not be ready without a bus")
        };
        assert!(reason.contains("cannot reach systemd over D-Bus"), "{reason}");
        let pid = machine.pids("good.service")[0];
        // If both the bus and systemctl fail, the stop fails and lists the remaining processes.
        let mut helpless = machine.resource_with_systemctl("good.service", vec!["/bin/false".to_owned()]);
        let error = done(helpless.stop(&context(1))).await.unwrap_err().to_string();
        assert!(error.contains(&format!("process {pid} (sleep, state S) is still running")), "{error}");
        assert!(is_alive(pid));
        done(good.stop(&context(1))).await.unwrap();
        assert!(!is_alive(pid));
        done(helpless.stop(&context(1))).await.unwrap();
        // The watch reconnects when the bus returns.
        machine.ctl(&["start", "dbus.socket"]);
        until(|| machine.root().join("run/dbus/system_bus_socket").exists()).await;
        done(good.start(&context(1))).await.unwrap();
        let before = machine.events.lock().unwrap().len();
        machine.ctl(&["restart", "dbus.service"]);
        kill(machine.pids("good.service")[0], Signal::KILL);
        until(|| machine.events.lock().unwrap().len() > before).await;
        done(good.stop(&context(1))).await.unwrap();
    });
}
