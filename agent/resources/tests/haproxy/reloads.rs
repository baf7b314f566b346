//! Tests of reloads that another program requests, including slow and failed ones.

use std::{
    fs,
    net::TcpListener,
    process::{Child, Command, Stdio},
    time::Duration,
};

use baton_host::process::Process;
use baton_resources::{
    HealthEvent, NodeService as _, ReloadStep, Reloadable as _, ServiceHealth, Standby as _, Stateful as _,
};
use rustix::process::Signal;

use crate::{
    lab::{Client, Lab, Node, echo_server, isolated, kill, until, with_grace},
    lifecycle::{CFG, up},
};

/// The delay of a fork on a loaded machine.
const SLOW_FORK: Duration = Duration::from_millis(300);

/// Reloads HAProxy as an operator would, and returns the PID of the new worker.
pub fn reload(lab: &Lab, node: &Node) -> u32 {
    let before = node.worker();
    begin_reload(lab, before);
    until(|| node.haproxy.worker().is_some_and(|worker| worker != before), || "the worker was not replaced".into());
    node.worker()
}

/// Signals the master of a worker, and waits until it is loading or has loaded the configuration.
fn begin_reload(lab: &Lab, worker: u32) {
    let count = |text| log(lab).matches(text).count();
    let results = || count("Loading success") + count("Loading failure") + count("Failed to load");
    let master = idle_master(worker);
    let (begun, ended) = (count("Reloading HAProxy"), results());
    master.signal(Signal::USR2).unwrap();
    // The master logs the reload before it blocks the signal.
    until(|| count("Reloading HAProxy") > begun, || log(lab));
    until(|| !accepts_reload(&master) || results() > ended, || log(lab));
}

/// Returns the master of a worker once it accepts a reload. A worker can respond while its master is
/// still starting.
fn idle_master(worker: u32) -> Process {
    let master = Process::open(Process::open(worker).unwrap().parent().unwrap()).unwrap();
    until(|| accepts_reload(&master), || "the master did not finish loading".into());
    master
}

fn accepts_reload(master: &Process) -> bool {
    let status = fs::read_to_string(format!("/proc/{}/status", master.pid())).unwrap();
    let has_signal = |field: &str| {
        let mask = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
        u64::from_str_radix(mask.trim(), 16).unwrap() & (1 << (Signal::USR2.as_raw() - 1)) != 0
    };
    has_signal("SigCgt:") && !has_signal("SigBlk:")
}

fn log(lab: &Lab) -> String {
    fs::read_to_string(lab.path("run/web-haproxy-lb1.log")).unwrap()
}

/// Delays each fork of the master until this is dropped.
struct SlowMaster(Child);

impl SlowMaster {
    fn of(worker: u32, delay: Duration) -> Self {
        let master = idle_master(worker).pid();
        let mut strace = Command::new("strace");
        let inject = format!("inject=clone,clone3,fork,vfork:delay_enter={}", delay.as_micros());
        strace.args(["-e", "trace=clone,clone3,fork,vfork", "-e", &inject]);
        let child = strace.args(["-o", "/dev/null", "-p", &master.to_string()]).stderr(Stdio::null()).spawn().unwrap();
        let traced = || {
            fs::read_to_string(format!("/proc/{master}/status"))
                .unwrap()
                .contains(&format!("TracerPid:\t{}", child.id()))
        };
        until(traced, || "strace did not attach".into());
        Self(child)
    }
}

impl Drop for SlowMaster {
    fn drop(&mut self) {
        // strace detaches on SIGTERM.
        Process::open(self.0.id()).unwrap().signal(Signal::TERM).unwrap();
        self.0.wait().unwrap();
    }
}

#[test]
fn old_worker_exit_after_an_external_reload_is_not_a_failure() {
    isolated(|lab| {
        echo_server(9001);
        let mut node = up(lab, |_| {});
        lab.ready(&mut node);
        // The first worker has no connections, so it exits before the agent has identified its
        // successor.
        let first = node.worker();
        let slow = SlowMaster::of(first, SLOW_FORK);
        let second = reload(lab, &node);
        drop(slow);
        until(|| Process::open(first).is_err(), || "the old worker did not exit".into());
        // The second worker has a connection, and is still running when the third dies.
        let mut client = Client::connect(8001);
        client.echo("before");
        let third = reload(lab, &node);
        client.echo("after");
        assert!(Process::open(second).is_ok());
        kill(third);
        let HealthEvent::Died { status, .. } = node.lifecycle_event() else { panic!("expected an exit event") };
        assert!(status.contains(&format!("worker (process {third})")), "{status}");
    });
}

#[test]
fn a_response_from_a_stopping_worker_does_not_fail_the_monitor() {
    isolated(|lab| {
        lab.write("lb1.cfg", &with_grace(CFG));
        let mut node = lab.node("lb1", lab.spec("lb1"));
        lab.complete(node.haproxy.start_standby()).unwrap();
        let old = Process::open(node.worker()).unwrap();
        begin_reload(lab, old.pid());
        until(
            || {
                assert_eq!(lab.health(&mut node).outage(), None);
                old.has_exited()
            },
            || format!("the old worker did not exit: {}", log(lab)),
        );
    });
}

#[test]
fn a_soft_stop_waits_for_an_external_reload() {
    isolated(|lab| {
        let mut node = up(lab, |_| {});
        let _slow = SlowMaster::of(node.worker(), SLOW_FORK);
        begin_reload(lab, node.worker());
        lab.drain(&mut node).unwrap();
        let log = log(lab);
        assert_eq!(log.matches("Reloading HAProxy").count(), 2, "{log}");
        assert!(!log.contains("Failed to get"), "{log}");
    });
}

/// Before HAProxy 3.1, an idle worker exits before its successor is started.
#[test]
fn a_slow_reload_is_not_a_failure() {
    isolated(|lab| {
        let mut node = up(lab, |_| {});
        let first = node.worker();
        let _slow = SlowMaster::of(first, Duration::from_secs(4));
        begin_reload(lab, first);
        until(
            || {
                assert!(matches!(lab.health(&mut node), ServiceHealth::Up(_) | ServiceHealth::Restarting));
                node.haproxy.worker() != Some(first)
            },
            || "the worker was not replaced".into(),
        );
        assert!(!node.events.try_iter().any(|event| matches!(event.kind, HealthEvent::Died { .. })));
    });
}

#[test]
fn a_reload_that_hangs_without_a_worker_is_an_outage() {
    isolated(|lab| {
        let node = up(lab, |_| {});
        let worker = Process::open(node.worker()).unwrap();
        let _hung = SlowMaster::of(worker.pid(), Duration::from_secs(600));
        begin_reload(lab, worker.pid());
        // Depending on the version, the worker has already exited.
        assert!(worker.signal(Signal::KILL).is_ok() || worker.has_exited());
        until(|| node.haproxy.health().outage().is_some(), || "HAProxy still counts as serving".into());
    });
}

/// After one failed reload, HAProxy 3.2 binds a new stats socket instead of taking over the old one.
#[test]
fn failed_reloads_leave_haproxy_healthy_and_can_be_repaired() {
    isolated(|lab| {
        let mut node = up(lab, |_| {});
        let (worker, _taken) = (node.worker(), TcpListener::bind("127.0.0.1:8002").unwrap());
        for (line, error) in [("no-such-keyword", "unknown keyword"), ("bind 127.0.0.1:8002", "cannot bind socket")] {
            lab.write("lb1.cfg", &CFG.replace("default_backend", &format!("{line}\n    default_backend")));
            begin_reload(lab, worker);
            let mut is_healthy = || lab.health(&mut node).outage().is_none();
            until(
                || {
                    assert!(is_healthy(), "{}", log(lab));
                    log(lab).contains(error)
                },
                || log(lab),
            );
            assert!(is_healthy(), "{}", log(lab));
        }
        lab.write("lb1.cfg", CFG);
        lab.complete(node.haproxy.reload(ReloadStep::Apply)).unwrap();
        assert_ne!(node.worker(), worker);
        assert!(node.query("show info").contains(&format!("Pid: {}\n", node.worker())));
    });
}

#[test]
fn a_second_haproxy_that_fails_to_start_does_not_block_a_move() {
    isolated(|lab| {
        let mut node = up(lab, |_| {});
        lab.ready(&mut node);
        let _taken = TcpListener::bind("127.0.0.1:8002").unwrap();
        let other = lab.write("other.cfg", &CFG.replace("8001", "8002"));
        assert!(!Command::new(lab.spec("lb1").binary).args(["-db", "-f"]).arg(other).status().unwrap().success());
        assert!(std::os::unix::net::UnixStream::connect(lab.path("lb1.sock")).is_err());

        assert_eq!(lab.health(&mut node).outage(), None);
        lab.complete(node.haproxy.examine()).unwrap();
        assert!(!lab.complete(node.haproxy.export()).unwrap().state.is_empty());
        let is_warning =
            |event| matches!(event, HealthEvent::Warning(Some(text)) if text.contains("removed or replaced"));
        while !is_warning(node.event()) {}
    });
}
