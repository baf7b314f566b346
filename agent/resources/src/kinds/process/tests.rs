//! Tests with real processes, with and without cgroups.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::Mutex,
};

use super::*;
use crate::{ResourceEvent, common::tests::*};
use baton_host::process::is_alive;

struct Lab {
    dir: tempfile::TempDir,
    events: Arc<Mutex<Vec<ResourceEvent>>>,
    name: String,
    mounts: Mounts,
}

impl Lab {
    /// Makes the name unique on the machine, because cgroups are machine-wide.
    fn new(name: &str) -> Self {
        let name = format!("{name}-{}", std::process::id());
        let mounts = Mounts::find().unwrap();
        Self { dir: tempfile::tempdir().unwrap(), events: Arc::default(), name, mounts }
    }

    fn spec(&self, script: &str) -> config::Process {
        let script = format!("cd {}; {script}", self.dir.path().display());
        config::Process {
            command: ["/bin/sh", "-c", &script].map(str::to_owned).to_vec(),
            environment: BTreeMap::new(),
            user: None,
            group: None,
            directory: PathBuf::from("/"),
            stop_signal: libc::SIGTERM,
            reload_signal: None,
            kill_after_ns: None,
            ready: None,
            log: None,
            memory: None,
            pids: None,
        }
    }

    fn process(&self, spec: config::Process) -> Process {
        let sink = Arc::clone(&self.events);
        let notifier = Notifier::new(move |event| sink.lock().unwrap().push(event));
        Process::with(&common(self.dir.path(), &self.name), spec, &notifier, self.mounts.clone())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn text(&self, name: &str) -> Option<String> {
        fs::read_to_string(self.path(name)).ok().map(|t| t.trim().to_owned()).filter(|t| !t.is_empty())
    }

    fn pid(&self, name: &str) -> Option<u32> {
        self.text(name)?.parse().ok()
    }

    fn record(&self) -> PathBuf {
        self.path(&format!("g@{}.json", self.name))
    }

    async fn next_event(&self) -> HealthEvent {
        until(|| !self.events.lock().unwrap().is_empty()).await;
        self.events.lock().unwrap().remove(0).kind
    }
}

/// A service with a child that has left its process group, as the children of daemons do.
const SERVICE: &str = "setsid sleep 600 & echo $! > child; echo $$ > main; wait";

#[test]
fn process_is_started_and_stopped_with_its_children() {
    let lab = Lab::new("whole");
    block_on(async {
        let mut process = lab.process(lab.spec(SERVICE));
        assert_eq!(done(process.probe()).await, Ok(Health::Stopped));
        done(process.start(&context(1))).await.unwrap();
        until(|| lab.pid("main").is_some() && lab.pid("child").is_some()).await;
        let (main, child) = (lab.pid("main").unwrap(), lab.pid("child").unwrap());
        assert_eq!(process.pid(), Some(main));
        assert_eq!(done(process.monitor()).await, Ok(Health::Running));
        done(process.start(&context(1))).await.unwrap();
        assert_eq!(process.pid(), Some(main), "a running process must not be restarted");
        let score = fs::read_to_string(format!("/proc/{main}/oom_score_adj")).unwrap();
        assert_eq!(score.trim(), "0");
        done(process.stop(&context(1))).await.unwrap();
        assert!(!is_alive(main) && !is_alive(child));
        assert_eq!(done(process.probe()).await, Ok(Health::Stopped));
        assert!(!lab.record().exists() && lab.mounts.existing(&format!("g@{}", lab.name)).is_none());
        done(process.stop(&context(1))).await.unwrap();
        assert!(lab.events.lock().unwrap().is_empty(), "no exit should be reported");
    });
}

#[test]
fn process_that_ignores_the_stop_signal_is_killed() {
    let lab = Lab::new("deaf");
    block_on(async {
        let mut spec =
            lab.spec("trap '' TERM INT; (trap '' TERM; sleep 600) & echo $! > child; while :; do wait; done");
        spec.kill_after_ns = Some(50_000_000);
        spec.stop_signal = libc::SIGINT;
        let mut process = lab.process(spec);
        done(process.start(&context(1))).await.unwrap();
        until(|| lab.pid("child").is_some()).await;
        let (main, child) = (process.pid().unwrap(), lab.pid("child").unwrap());
        done(process.stop(&context(1))).await.unwrap();
        assert!(!is_alive(main) && !is_alive(child));
    });
}

#[test]
fn start_after_a_cancelled_stop_spawns_a_new_process() {
    let lab = Lab::new("again");
    block_on(async {
        let mut process = lab.process(
            lab.spec("trap '[ -e term ] && exit; echo > term' TERM; echo $$ > main; while :; do sleep 0.01; done"),
        );
        done(process.start(&context(1))).await.unwrap();
        until(|| lab.pid("main").is_some()).await;
        let before = process.pid().unwrap();
        tokio::select! {
            stopped = done(process.stop(&context(1))) => panic!("the process should ignore the signal: {stopped:?}"),
            () = until(|| lab.path("term").exists()) => {}
        }
        let Health::Failed(reason) = done(process.monitor()).await.unwrap() else {
            panic!("a stopping process should count as failed")
        };
        assert!(reason.contains("is stopping"), "{reason}");
        done(process.start(&context(2))).await.unwrap();
        assert!(!is_alive(before) && process.pid().is_some_and(|pid| pid != before));
        done(process.stop(&context(2))).await.unwrap();
    });
}

#[test]
fn the_stop_signal_is_the_configured_one() {
    let lab = Lab::new("signal");
    block_on(async {
        let mut spec = lab.spec("trap 'echo usr2 > got; exit 0' USR2; echo $$ > main; while :; do sleep 0.01; done");
        spec.stop_signal = libc::SIGUSR2;
        let mut process = lab.process(spec);
        done(process.start(&context(1))).await.unwrap();
        until(|| lab.pid("main").is_some()).await;
        done(process.stop(&context(1))).await.unwrap();
        assert_eq!(lab.text("got").as_deref(), Some("usr2"));
    });
}

#[test]
fn exit_is_reported_and_the_next_start_kills_leftovers() {
    let lab = Lab::new("dies");
    block_on(async {
        let mut process = lab.process(lab.spec(&format!("echo it is broken; {SERVICE}")));
        done(process.start(&context(1))).await.unwrap();
        until(|| lab.pid("main").is_some() && lab.pid("child").is_some()).await;
        let (main, child) = (process.pid().unwrap(), lab.pid("child").unwrap());
        baton_host::process::Process::open(main).unwrap().signal(Signal::KILL).unwrap();
        let status = format!("process {main} killed by signal 9");
        assert_eq!(lab.next_event().await, HealthEvent::Died { status, release: false });
        let Health::Failed(reason) = done(process.monitor()).await.unwrap() else {
            panic!("the monitor should fail after the exit")
        };
        assert!(reason.contains(&format!("process {child} (")), "{reason}");
        done(process.start(&context(1))).await.unwrap();
        assert!(!is_alive(child) && process.pid().is_some_and(|pid| pid != main));
        done(process.stop(&context(1))).await.unwrap();
        assert_eq!(done(process.monitor()).await, Ok(Health::Stopped));
        assert!(lab.events.lock().unwrap().is_empty());
    });
}

#[test]
fn monitor_reports_exit_status_and_last_output() {
    let lab = Lab::new("ends");
    block_on(async {
        let mut process = lab.process(lab.spec("until [ -e go ]; do sleep 0.01; done; echo no disk >&2; exit 3"));
        done(process.start(&context(1))).await.unwrap();
        let pid = process.pid().unwrap();
        fs::write(lab.path("go"), "").unwrap();
        assert_eq!(
            lab.next_event().await,
            HealthEvent::Died { status: format!("process {pid} exited with 3"), release: false }
        );
        let reason = format!("process {pid} exited with 3, output “no disk”");
        assert_eq!(done(process.monitor()).await, Ok(Health::Failed(reason)));
        assert_eq!(done(process.probe()).await, Ok(Health::Stopped));
        done(process.stop(&context(1))).await.unwrap();
    });
}

#[test]
fn restarted_agent_adopts_the_process_and_detects_its_exit() {
    let lab = Lab::new("adopted");
    block_on(async {
        let spec = lab.spec(SERVICE);
        let mut before = lab.process(spec.clone());
        done(before.start(&context(1))).await.unwrap();
        until(|| lab.pid("child").is_some()).await;
        let pid = before.pid().unwrap();
        drop(before);
        let mut process = lab.process(spec);
        assert_eq!(done(process.probe()).await, Ok(Health::Running));
        done(process.start(&context(2))).await.unwrap();
        assert_eq!(process.pid(), Some(pid), "the process should be adopted");
        baton_host::process::Process::open(pid).unwrap().signal(Signal::KILL).unwrap();
        assert!(matches!(lab.next_event().await, HealthEvent::Died { release: false, .. }));
        // A third agent finds only the child.
        let mut process = lab.process(lab.spec(SERVICE));
        assert!(matches!(done(process.probe()).await, Ok(Health::Failed(_))));
        done(process.stop(&context(2))).await.unwrap();
        assert!(!is_alive(lab.pid("child").unwrap()));
    });
}

#[test]
fn outdated_process_is_reported_by_probe_and_replaced_by_start() {
    let lab = Lab::new("changed");
    block_on(async {
        let mut before = lab.process(lab.spec(SERVICE));
        done(before.start(&context(1))).await.unwrap();
        let pid = before.pid().unwrap();
        drop(before);
        let mut spec = lab.spec(SERVICE);
        spec.kill_after_ns = Some(1_000_000_000);
        assert_eq!(
            done(lab.process(spec.clone()).probe()).await,
            Ok(Health::Running),
            "stop settings must not affect the digest"
        );
        spec.environment.insert("NEW".into(), "1".into());
        let mut process = lab.process(spec);
        let Health::Failed(reason) = done(process.probe()).await.unwrap() else {
            panic!("outdated settings should fail the probe")
        };
        assert!(reason.contains(&format!("process {pid} is running with outdated settings")), "{reason}");
        assert!(is_alive(pid));
        done(process.start(&context(1))).await.unwrap();
        assert!(!is_alive(pid) && process.pid().is_some());
        done(process.stop(&context(1))).await.unwrap();
    });
}

#[test]
fn readiness_notification_from_another_user_is_ignored() {
    let lab = Lab::new("notify");
    block_on(async {
        let mut spec = lab.spec("echo $NOTIFY_SOCKET > socket; exec sleep 600");
        spec.ready = Some(Ready::Notify);
        let mut process = lab.process(spec.clone());
        let send = async {
            until(|| lab.text("socket").is_some()).await;
            let name = lab.text("socket").unwrap();
            // Send the notification first as an unrelated user, and then as the process's user.
            for user in ["nobody", "root"] {
                let expected =
                    ["/usr/sbin/runuser", "-u", user, "--", "/usr/bin/systemd-notify", "--ready"].map(str::to_owned);
                let caller = CommandRunner::new(lab.path("sent.log"), lab.path("sent"));
                caller.call(expected.to_vec(), vec![("NOTIFY_SOCKET".into(), name.clone())]).await.unwrap();
                fs::write(lab.path("by"), user).unwrap();
            }
        };
        let start = async {
            done(process.start(&context(1))).await.unwrap();
            assert!(lab.text("by").is_some(), "the start finished before a trusted notification");
        };
        tokio::join!(start, send);
        assert_eq!(done(process.monitor()).await, Ok(Health::Running));
        done(process.stop(&context(1))).await.unwrap();
    });
}

#[test]
fn start_waits_for_the_ready_port_or_command() {
    let lab = Lab::new("ready");
    block_on(async {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut spec = lab.spec("sleep 600");
        spec.ready = Some(Ready::Tcp(listener.local_addr().unwrap().to_string()));
        let mut process = lab.process(spec);
        done(process.start(&context(1))).await.unwrap();
        done(process.stop(&context(1))).await.unwrap();
        let mut spec = lab.spec("sleep 0.1; echo > up; sleep 600");
        spec.ready = Some(Ready::Command(["/usr/bin/test", "-e"].map(str::to_owned).to_vec()));
        if let Some(Ready::Command(expected)) = &mut spec.ready {
            expected.push(lab.path("up").display().to_string());
        }
        let mut process = lab.process(spec);
        done(process.start(&context(1))).await.unwrap();
        assert!(lab.path("up").exists());
        done(process.stop(&context(1))).await.unwrap();
    });
}

#[test]
fn start_fails_with_the_reason_if_never_ready() {
    let lab = Lab::new("unready");
    block_on(async {
        let mut spec = lab.spec("echo bad configuration; exit 78");
        spec.ready = Some(Ready::Notify);
        let mut process = lab.process(spec.clone());
        let error = done(process.start(&context(1))).await.unwrap_err().to_string();
        assert!(
            error.contains("terminated before it was ready (process")
                && error.contains("exited with 78, output “bad configuration”"),
            "{error}"
        );
        spec.command[2] = "exec sleep 600".into();
        let mut slow = lab.process(spec);
        Arc::get_mut(&mut slow.unit).unwrap().common.timeouts.start = Duration::from_millis(200);
        let error = done(slow.start(&context(1))).await.unwrap_err().to_string();
        assert!(error.contains("not ready in time (no READY=1 received on NOTIFY_SOCKET)"), "{error}");
        done(slow.stop(&context(1))).await.unwrap();
        assert!(lab.events.lock().unwrap().is_empty(), "a failed start must not be reported as an exit");
    });
}

#[test]
fn spawn_failure_names_the_cause() {
    let lab = Lab::new("cannot");
    block_on(async {
        for (change, expected) in [
            ((|s| s.command = vec!["/nonexistent/daemon".into()]) as fn(&mut config::Process), "/nonexistent/daemon"),
            (|s| s.user = Some("nobody-at-all".into()), "user \"nobody-at-all\" does not exist"),
            (|s| s.directory = "/nonexistent".into(), "No such file or directory"),
            (|s| s.log = Some("/proc/nothing.log".into()), "/proc/nothing.log"),
        ] {
            let mut spec = lab.spec("sleep 600");
            change(&mut spec);
            let mut process = lab.process(spec);
            let error = done(process.start(&context(1))).await.unwrap_err().to_string();
            assert!(error.contains(expected) && error.contains("docs/reference/resources/process.md"), "{error}");
            done(process.stop(&context(1))).await.unwrap();
        }
    });
}

#[test]
fn a_user_its_home_and_the_log_are_as_configured() {
    let lab = Lab::new("user");
    block_on(async {
        fs::set_permissions(lab.dir.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
        let mut spec = lab.spec("id -un; echo $HOME $USER $BATON_RESOURCE $A; echo done; exec sleep 600");
        spec.user = Some("daemon".into());
        spec.environment.insert("A".into(), "b".into());
        spec.log = Some(lab.path("own.log"));
        let mut process = lab.process(spec);
        done(process.start(&context(1))).await.unwrap();
        until(|| lab.text("own.log").is_some_and(|t| t.ends_with("done"))).await;
        let text = lab.text("own.log").unwrap();
        assert_eq!(text, format!("daemon\n/usr/sbin daemon {} b\ndone", lab.name));
        done(process.stop(&context(1))).await.unwrap();
    });
}

#[test]
fn oom_kill_or_missing_memory_controller_is_reported() {
    let lab = Lab::new("memory");
    block_on(async {
        let mut spec = lab.spec("until [ -e go ]; do sleep 0.01; done; exec tail /dev/zero");
        (spec.memory, spec.pids) = (Some(16 << 20), Some(50));
        let mut process = lab.process(spec);
        match done(process.start(&context(1))).await {
            Ok(()) => {
                fs::write(lab.path("go"), "").unwrap();
                let HealthEvent::Died { status, .. } = lab.next_event().await else { panic!("expected an exit event") };
                assert!(status.ends_with("killed by signal 9 (out of memory)"), "{status}");
            }
            // The memory controller is missing or cannot be enabled.
            Err(error) => assert!(error.to_string().contains("memory"), "{error}"),
        }
        done(process.stop(&context(1))).await.unwrap();
    });
}

#[test]
fn stop_after_a_cancelled_start_leaves_no_process() {
    let lab = Lab::new("given-up");
    block_on(async {
        for turn in 0..20 {
            let mut spec = lab.spec(SERVICE);
            spec.ready = Some(Ready::Notify);
            let mut process = lab.process(spec);
            // Cancel the start after a different number of steps in each round.
            let mut start = Box::pin(done(process.start(&context(1))));
            for _ in 0..turn {
                assert!(futures::poll!(&mut start).is_pending());
                tokio::time::sleep(Duration::from_micros(200 * turn)).await;
            }
            drop(start);
            done(process.stop(&context(1))).await.unwrap();
            if let Some(pid) = lab.pid("main") {
                until(|| !is_alive(pid)).await;
            }
            assert_eq!(done(process.probe()).await, Ok(Health::Stopped));
            drop(fs::remove_file(lab.path("main")));
        }
        until(|| lab.pid("main").is_none_or(|pid| !is_alive(pid))).await;
    });
}

#[test]
fn without_cgroups_the_session_is_tracked() {
    let mut lab = Lab::new("session");
    lab.mounts = Mounts::default();
    block_on(async {
        let spec = lab.spec("sleep 600 & echo $! > child; echo $$ > main; trap '' TERM; while :; do wait; done");
        let mut before = lab.process(config::Process { kill_after_ns: Some(50_000_000), ..spec.clone() });
        done(before.start(&context(1))).await.unwrap();
        until(|| lab.pid("main").is_some()).await;
        drop(before);
        let mut process = lab.process(config::Process { kill_after_ns: Some(50_000_000), ..spec });
        assert_eq!(done(process.probe()).await, Ok(Health::Running));
        done(process.stop(&context(1))).await.unwrap();
        assert!(!is_alive(lab.pid("main").unwrap()) && !is_alive(lab.pid("child").unwrap()));
        let mut limited = lab.spec("sleep 600");
        limited.pids = Some(5);
        let error = done(lab.process(limited).start(&context(1))).await.unwrap_err().to_string();
        assert!(error.contains("cgroup controller pids"), "{error}");
    });
}

#[test]
fn corrupt_or_stale_record_kills_nothing() {
    let lab = Lab::new("record");
    block_on(async {
        fs::write(lab.record(), b"\xff{").unwrap();
        let mut process = lab.process(lab.spec(SERVICE));
        assert_eq!(done(process.probe()).await, Ok(Health::Stopped));
        done(process.start(&context(1))).await.unwrap();
        let record = fs::read_to_string(lab.record()).unwrap();
        done(process.stop(&context(1))).await.unwrap();
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
        let me = format!("\"pid\":{}", std::process::id());
        let (before, after) = record.split_once("\"pid\":").unwrap();
        let after = after.split_once(',').unwrap().1;
        fs::write(lab.record(), format!("{before}{me},{after}").replace(boot.trim(), "another")).unwrap();
        let mut process = lab.process(lab.spec(SERVICE));
        assert_eq!(done(process.probe()).await, Ok(Health::Stopped), "a reused PID must be ignored");
        done(process.stop(&context(1))).await.unwrap();
        assert!(!Path::new(&lab.record()).exists());
    });
}
