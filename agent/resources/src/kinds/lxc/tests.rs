//! Tests with real busybox containers.

use std::{fs, path::PathBuf, process::Command, sync::Mutex};

use super::config::ContainerId;
use super::*;
use crate::{ResourceEvent, common::tests::*};
use baton_host::process::{Process, is_alive};

const MAKE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fixtures/containers");

struct Lab {
    dir: tempfile::TempDir,
    events: Arc<Mutex<Vec<ResourceEvent>>>,
    containers: Vec<String>,
}

impl Lab {
    /// Creates containers with names that are unique on the machine, because cgroups are
    /// machine-wide.
    fn new<const N: usize>(names: [&str; N]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let containers = names.map(|name| format!("{name}-{}", std::process::id())).to_vec();
        assert!(Command::new(MAKE).arg(dir.path()).args(&containers).status().unwrap().success());
        Self { dir, events: Arc::default(), containers }
    }

    fn spec(&self, at: usize) -> config::Lxc {
        config::Lxc {
            place: ContainerId { path: self.dir.path().to_owned(), container: self.containers[at].clone() },
            config: None,
            options: Default::default(),
            memory: None,
            kill_after_ns: None,
        }
    }

    /// Creates a resource. Calling this again simulates an agent restart.
    fn resource(&self, spec: config::Lxc) -> Lxc {
        let sink = Arc::clone(&self.events);
        Lxc::new(&common(self.dir.path(), "c"), spec, &Notifier::new(move |event| sink.lock().unwrap().push(event)))
    }

    fn file(&self, at: usize, name: &str) -> PathBuf {
        self.dir.path().join(&self.containers[at]).join("rootfs/tmp").join(name)
    }

    /// Returns how many times a container has logged this line.
    fn count(&self, at: usize, word: &str) -> usize {
        fs::read_to_string(self.file(at, "log")).map_or(0, |text| text.lines().filter(|line| *line == word).count())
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
        for container in &self.containers {
            let place = ContainerId { path: self.dir.path().to_owned(), container: container.clone() };
            if let Ok(tools::ContainerState::Running(pid)) = tools::query_state(&place) {
                let init = Process::open(pid).unwrap();
                init.signal(Signal::KILL).unwrap();
                init.terminate(TIMEOUT);
            }
            // A monitor that was killed, or that failed to start its container, leaves its cgroups
            // behind.
            let root = PathBuf::from("/sys/fs/cgroup");
            let below = fs::read_dir(&root).unwrap().flatten().map(|entry| entry.path());
            for dir in below.chain([root.clone()]) {
                for kind in ["monitor", "payload"] {
                    drop(fs::remove_dir(dir.join(format!("lxc.{kind}.{container}"))));
                }
            }
        }
    }
}

fn pid(resource: &Lxc) -> u32 {
    resource.container.known().unwrap().init.pid()
}

#[test]
fn container_starts_once_is_adopted_and_shuts_down() {
    let lab = Lab::new(["once"]);
    block_on(async {
        let mut first = lab.resource(lab.spec(0));
        assert_eq!(done(first.probe()).await, Ok(Health::Stopped));
        for _ in 0..2 {
            done(first.start(&context(1))).await.unwrap();
        }
        until(|| lab.count(0, "start") == 1).await;
        let init = pid(&first);
        drop(first);
        assert!(is_alive(init), "the container outlives the agent");
        let mut next = lab.resource(lab.spec(0));
        assert_eq!(done(next.probe()).await, Ok(Health::Running));
        done(next.start(&context(2))).await.unwrap();
        assert_eq!((pid(&next), lab.count(0, "start")), (init, 1), "the running instance should be adopted");
        for _ in 0..2 {
            done(next.stop(&context(2))).await.unwrap();
        }
        assert_eq!((is_alive(init), lab.count(0, "halt")), (false, 1));
        assert_eq!(done(next.probe()).await, Ok(Health::Stopped));
        assert_eq!(lab.died(), None, "a requested stop must not be reported");
    });
}

#[test]
fn exit_is_reported_but_a_reboot_is_not() {
    let lab = Lab::new(["dies"]);
    block_on(async {
        let mut resource = lab.resource(lab.spec(0));
        done(resource.start(&context(1))).await.unwrap();
        until(|| lab.count(0, "start") == 1).await;
        let before = pid(&resource);
        Process::open(before).unwrap().signal(Signal::USR1).unwrap();
        until(|| lab.count(0, "start") == 2 && pid(&resource) != before).await;
        assert_eq!(done(resource.monitor()).await, Ok(Health::Running));
        assert_eq!(lab.died(), None);
        Process::open(pid(&resource)).unwrap().signal(Signal::KILL).unwrap();
        until(|| lab.died().is_some()).await;
        assert_ne!(done(resource.monitor()).await, Ok(Health::Running));
        done(resource.start(&context(1))).await.unwrap();
        until(|| lab.count(0, "start") == 3).await;
        done(resource.stop(&context(1))).await.unwrap();
    });
}

#[test]
fn halt_signal_comes_from_the_configured_file() {
    let lab = Lab::new(["elsewhere"]);
    let own = lab.dir.path().join(&lab.containers[0]).join("config");
    let text = fs::read_to_string(&own).unwrap();
    let other = lab.dir.path().join("other.conf");
    fs::write(&other, format!("{text}lxc.signal.halt = SIGPWR\n")).unwrap();
    fs::write(&own, format!("{text}lxc.signal.halt = SIGWINCH\n")).unwrap();
    block_on(async {
        let mut resource = lab.resource(config::Lxc { config: Some(other), ..lab.spec(0) });
        done(resource.start(&context(1))).await.unwrap();
        until(|| lab.count(0, "start") == 1).await;
        done(resource.stop(&context(1))).await.unwrap();
        assert_eq!(lab.count(0, "halt"), 1);
    });
}

#[test]
fn container_that_ignores_shutdown_is_killed() {
    let lab = Lab::new(["deaf"]);
    fs::write(lab.file(0, "deaf"), "").unwrap();
    block_on(async {
        let mut resource = lab.resource(config::Lxc { kill_after_ns: Some(50_000_000), ..lab.spec(0) });
        done(resource.start(&context(1))).await.unwrap();
        let init = pid(&resource);
        done(resource.stop(&context(1))).await.unwrap();
        assert_eq!((is_alive(init), lab.count(0, "halt")), (false, 0));
    });
}

#[test]
fn container_without_its_monitor_is_not_started_twice() {
    let lab = Lab::new(["orphan"]);
    block_on(async {
        // By default, the container is killed when its monitor dies.
        let options = [("lxc.monitor.signal.pdeath".to_owned(), "0".to_owned())].into();
        let mut first = lab.resource(config::Lxc { options, ..lab.spec(0) });
        done(first.start(&context(1))).await.unwrap();
        until(|| lab.count(0, "start") == 1).await;
        let running = first.container.known().unwrap();
        let monitor = running.monitor.as_ref().unwrap();
        monitor.signal(Signal::KILL).unwrap();
        monitor.exited().await.unwrap();
        assert_eq!(
            tools::query_state(&lab.spec(0).place).unwrap(),
            tools::ContainerState::Stopped,
            "LXC has forgotten it"
        );
        let mut next = lab.resource(lab.spec(0));
        assert_eq!(done(next.probe()).await, Ok(Health::Running));
        done(next.start(&context(2))).await.unwrap();
        assert_eq!(lab.count(0, "start"), 1);
        done(next.stop(&context(2))).await.unwrap();
        assert!(running.init.has_exited());
    });
}

#[test]
fn previously_configured_container_is_stopped_first() {
    let lab = Lab::new(["old", "new"]);
    block_on(async {
        done(lab.resource(lab.spec(0)).start(&context(1))).await.unwrap();
        until(|| lab.count(0, "start") == 1).await;
        let mut next = lab.resource(lab.spec(1));
        assert!(matches!(done(next.probe()).await, Ok(Health::Failed(what)) if what.contains("old-")));
        done(next.start(&context(2))).await.unwrap();
        until(|| lab.count(1, "start") == 1).await;
        assert_eq!(lab.count(0, "halt"), 1);
        assert_eq!(tools::query_state(&lab.spec(0).place).unwrap(), tools::ContainerState::Stopped);
        done(next.stop(&context(2))).await.unwrap();
    });
}

#[test]
fn memory_limit_is_applied() {
    let lab = Lab::new(["memory"]);
    block_on(async {
        let mut resource = lab.resource(config::Lxc { memory: Some(64 << 20), ..lab.spec(0) });
        done(resource.start(&context(1))).await.unwrap();
        let own = fs::read_to_string(format!("/proc/{}/cgroup", pid(&resource))).unwrap();
        let (root, file) = match resource.container.mounts.v2_with("memory") {
            Some(root) => (root.clone(), "memory.max"),
            None => (PathBuf::from("/sys/fs/cgroup/memory"), "memory.limit_in_bytes"),
        };
        let controller = if file == "memory.max" { "0::" } else { ":memory:" };
        let group = own.lines().find_map(|line| Some(line.split_once(controller)?.1)).unwrap();
        let limit = fs::read_to_string(root.join(group.trim_start_matches('/')).join(file)).unwrap();
        assert_eq!(limit.trim(), (64 << 20).to_string());
        done(resource.stop(&context(1))).await.unwrap();
    });
}

#[test]
fn failed_start_reports_the_cause() {
    let lab = Lab::new(["broken"]);
    fs::remove_file(lab.dir.path().join(&lab.containers[0]).join("rootfs/init")).unwrap();
    let nobody = config::Lxc { place: ContainerId { container: "nobody".into(), ..lab.spec(0).place }, ..lab.spec(0) };
    block_on(async {
        for (spec, expected) in [(lab.spec(0), "Failed to exec \"/init\""), (nobody, "No container config specified")] {
            let mut resource = lab.resource(spec);
            let error = done(resource.start(&context(1))).await.unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
            done(resource.stop(&context(1))).await.unwrap();
        }
    });
}
