//! Tests of HAProxy's start, adoption, exit, invalid configurations and readiness.

use std::fs;

use baton_config::HaproxyFailurePolicy;
use baton_host::process::Process;
use baton_netlink::{
    RequestSocket,
    address::{Address, AddressSet},
};
use baton_resources::{
    Health, HealthEvent, NodeService as _, ReloadStep, Reloadable as _, Resource as _, Standby as _,
};

use rustix::process::Signal;

use crate::{
    lab::{Lab, Node, context, echo_server, isolated, kill, until},
    reloads::reload,
};

pub const CFG: &str = "global
    stats socket DIR/lb1.sock mode 600 level admin
defaults
    mode tcp
    timeout connect 1s
    timeout client 60s
    timeout server 60s
frontend f
    bind 127.0.0.1:8001
    default_backend b
backend b
    server s1 127.0.0.1:9001
";

pub fn up(lab: &Lab, change: impl FnOnce(&mut baton_config::Haproxy)) -> Node {
    lab.write("lb1.cfg", CFG);
    let mut spec = lab.spec("lb1");
    change(&mut spec);
    let mut node = lab.node("lb1", spec);
    lab.complete(node.haproxy.start_standby()).unwrap();
    node
}

/// A worker whose table has to grow stalls for tens of milliseconds at each doubling.
#[test]
fn an_idle_worker_has_a_large_descriptor_table_also_after_a_reload() {
    isolated(|lab| {
        let mut node = up(lab, |_| {});
        lab.ready(&mut node);
        let table_size = |pid: u32| {
            let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
            status.lines().find_map(|line| line.strip_prefix("FDSize:")).unwrap().trim().parse::<u32>().unwrap()
        };
        assert!(table_size(node.worker()) >= 1024);
        assert!(table_size(reload(lab, &node)) >= 1024);
    });
}

#[test]
fn haproxy_outlives_the_agent_and_is_adopted() {
    isolated(|lab| {
        let mut node = up(lab, |_| {});
        lab.ready(&mut node);
        assert_eq!(node.haproxy.health().outage(), None);
        assert_eq!(lab.health(&mut node).outage(), None);
        let worker = node.worker();
        // Stopping the group leaves HAProxy running as a standby.
        assert_eq!(lab.complete(node.haproxy.stop(&context())), Ok(()));
        drop(node);
        let process = Process::open(worker).expect("HAProxy should keep running");
        let mut again = lab.node("lb1", lab.spec("lb1"));
        assert!(lab.reason(&mut again).contains("not supervised"));
        lab.complete(again.haproxy.start_standby()).unwrap();
        assert_eq!((again.worker(), process.has_exited()), (worker, false));
        // An adopted process is watched like a child.
        kill(worker);
        assert!(matches!(again.lifecycle_event(), HealthEvent::Died { release: true, .. }));
        assert_eq!(again.lifecycle_event(), HealthEvent::Restarted);
        assert_ne!(again.worker(), worker);
    });
}

#[test]
fn exit_of_master_or_worker_is_detected_and_restarted() {
    assert_exit_is_detected(true);
}

#[test]
fn exit_is_detected_without_early_notification() {
    assert_exit_is_detected(false);
}

fn assert_exit_is_detected(early: bool) {
    isolated(move |lab| {
        lab.exits.take_if(|_| !early);
        let mut node = up(lab, |_| {});
        let worker = node.worker();
        kill(worker);
        let HealthEvent::Died { status, release } = node.lifecycle_event() else { panic!("expected an exit event") };
        assert!(release && status.contains(&format!("worker (process {worker})")), "{status}");
        assert_eq!(node.lifecycle_event(), HealthEvent::Restarted);
        lab.ready(&mut node);
        let master = Process::open(node.worker()).unwrap().parent().unwrap();
        kill(master);
        let HealthEvent::Died { status, .. } = node.lifecycle_event() else { panic!("expected an exit event") };
        assert!(status.contains("killed by signal 9") || status.contains("worker"), "{status}");
        assert_eq!(node.lifecycle_event(), HealthEvent::Restarted);
        lab.ready(&mut node);
        assert_eq!(node.haproxy.health().outage(), None);
    });
}

#[test]
fn group_is_released_when_the_restart_budget_is_spent() {
    isolated(|lab| {
        let mut node = up(lab, |spec| {
            spec.on_failure = HaproxyFailurePolicy::Restart;
            spec.restarts = 1;
        });
        kill(node.worker());
        assert!(matches!(node.lifecycle_event(), HealthEvent::Died { release: false, .. }));
        assert_eq!(node.lifecycle_event(), HealthEvent::Restarted);
        kill(node.worker());
        assert!(matches!(node.lifecycle_event(), HealthEvent::Died { release: true, .. }));
        until(|| node.haproxy.worker().is_none(), || "HAProxy was restarted".into());
        let error = lab.complete(node.haproxy.start_standby()).unwrap_err().to_string();
        assert!(error.contains("already been restarted 1 times within 60s"), "{error}");
        assert!(matches!(node.haproxy.health(), baton_resources::ServiceHealth::Down(_)));
        assert_eq!(lab.complete(node.haproxy.monitor()), Ok(Health::Stopped));
    });
}

#[test]
fn invalid_configuration_is_reported_with_haproxy_output() {
    isolated(|lab| {
        lab.write("lb1.cfg", &CFG.replace("default_backend b", "default_backend nowhere"));
        let mut node = lab.node("lb1", lab.spec("lb1"));
        let expected = "unable to find required default_backend: 'nowhere'";
        let error = lab.complete(node.haproxy.start_standby()).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        assert!(lab.reason(&mut node).contains(expected));
        lab.write("lb1.cfg", CFG);
        lab.complete(node.haproxy.start_standby()).unwrap();
        lab.ready(&mut node);
        // An invalid file does not affect a running HAProxy. It only prevents the soft stop.
        lab.write("lb1.cfg", &CFG.replace("default_backend b", "default_backend nowhere"));
        lab.ready(&mut node);
        lab.complete(node.haproxy.examine()).unwrap();
        let error = lab.drain(&mut node).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        lab.write("lb1.cfg", CFG);
        lab.complete(node.haproxy.examine()).unwrap();
        // Try a missing file, and a file without a stats socket.
        let mut other = lab.node("lb2", lab.spec("lb2"));
        assert!(
            lab.complete(other.haproxy.start_standby())
                .unwrap_err()
                .to_string()
                .contains("cannot read the HAProxy configuration")
        );
        lab.write("lb2.cfg", &CFG.replace("stats socket", "#"));
        assert!(lab.complete(other.haproxy.start_standby()).unwrap_err().to_string().contains("has no `stats socket`"));
        // HAProxy detects an address that is in use only when it starts.
        let taken = std::net::TcpListener::bind("127.0.0.1:8002").unwrap();
        lab.write("lb2.cfg", &CFG.replace("lb1.sock", "lb2.sock").replace("8001", "8002"));
        let error = lab.complete(other.haproxy.start_standby()).unwrap_err().to_string();
        assert!(error.contains("cannot bind socket"), "{error}");
        drop(taken);
        lab.complete(other.haproxy.start_standby()).unwrap();
    });
}

#[test]
fn a_haproxy_that_baton_has_no_record_of_is_adopted() {
    isolated(|lab| {
        let node = up(lab, |_| {});
        let worker = node.worker();
        drop(node);
        fs::remove_file(lab.path("run/web-haproxy-lb1.json")).unwrap();
        let mut node = lab.node("lb1", lab.spec("lb1"));
        lab.complete(node.haproxy.start_standby()).unwrap();
        assert_eq!(node.worker(), worker);
    });
}

#[test]
fn servers_that_are_down_make_a_node_unready_until_they_are_up() {
    isolated(|lab| {
        lab.write("lb1.cfg", &CFG.replace("9001", "9001 check inter 50ms fall 1 rise 1"));
        let mut node = lab.node("lb1", lab.spec("lb1"));
        lab.complete(node.haproxy.start_standby()).unwrap();
        until(
            || lab.reason(&mut node) == "backend b has 0 of 1 servers up",
            || "the server was not reported as down".into(),
        );
        assert_eq!(lab.health(&mut node).outage(), None, "HAProxy itself is healthy");
        assert!(matches!(node.event(), HealthEvent::Degraded(_)));
        assert!(
            matches!(node.event(), HealthEvent::Warning(Some(text)) if text.contains("no server up in any backend"))
        );
        echo_server(9001);
        lab.ready(&mut node);
        assert_eq!(node.event(), HealthEvent::Recovered);
        lab.complete(node.haproxy.examine()).unwrap();
        // A frontend that an operator has disabled accepts no connections.
        node.query("disable frontend f");
        assert!(lab.reason(&mut node).contains("frontend f is"), "{}", lab.reason(&mut node));
        node.query("enable frontend f");
        lab.ready(&mut node);
        // A stopped process is reported as unresponsive after the timeout.
        let process = Process::open(node.worker()).unwrap();
        process.signal(Signal::STOP).unwrap();
        until(|| lab.reason(&mut node).contains("makes no progress"), || "HAProxy is still responding".into());
        process.signal(Signal::CONT).unwrap();
        lab.ready(&mut node);
    });
}

#[test]
fn the_shipped_example_is_accepted_by_haproxy() {
    isolated(|lab| {
        let example = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../config/haproxy-pair.cfg");
        let text = fs::read_to_string(example).unwrap().replace("/run/haproxy/admin.sock", "DIR/lb1.sock");
        lab.write("lb1.cfg", &text);
        let mut spec = lab.spec("lb1");
        spec.backends_min = 0;
        let mut node = lab.node("lb1", spec);
        // `transparent` binds the VIPs although they are not assigned. The local peer address has
        // to exist, so add it.
        let here = Address::vip("10.0.0.1".parse().unwrap(), 24, "lo", 1);
        let mut kernel = RequestSocket::open().unwrap();
        AddressSet::new(vec![here]).unwrap().add(&mut kernel).unwrap();
        lab.complete(node.haproxy.start_standby()).unwrap();
        lab.ready(&mut node);
        assert_eq!(node.haproxy.config_warnings(), Vec::<String>::new());
        let peers = node.query("show peers");
        assert!(peers.contains("id=lb1(local") && peers.contains("id=lb2(remote"), "{peers}");
    });
}

#[test]
fn an_adopted_haproxy_is_validated_with_all_its_files_and_its_environment() {
    isolated(|lab| {
        let (main, backend) = CFG.split_at(CFG.rfind("backend b").unwrap());
        for dir in ["conf.d", "run"] {
            fs::create_dir(lab.path(dir)).unwrap();
        }
        let part = lab.write("conf.d/b.cfg", &backend.replace("9001", "\"$BACKEND_PORT\""));
        let mut command = std::process::Command::new(lab.spec("lb1").binary);
        command.args(["-W", "-D", "-f"]).arg(lab.write("lb1.cfg", main)).arg("-f").arg(lab.path("conf.d"));
        assert!(command.env("BACKEND_PORT", "9001").status().unwrap().success());
        let mut node = lab.node("lb1", lab.spec("lb1"));
        lab.complete(node.haproxy.start_standby()).unwrap();
        lab.complete(node.haproxy.reload(ReloadStep::Validate)).unwrap();
        fs::write(part, "nonsense\n").unwrap();
        let error = lab.complete(node.haproxy.reload(ReloadStep::Validate)).unwrap_err().to_string();
        assert!(error.contains("b.cfg"), "{error}");
    });
}

#[test]
fn a_haproxy_that_does_not_respond_is_adopted_and_judged_by_its_worker() {
    isolated(|lab| {
        let worker = Process::open(up(lab, |_| {}).worker()).unwrap();
        worker.signal(Signal::STOP).unwrap();
        let mut node = lab.node("lb1", lab.spec("lb1"));
        lab.complete(node.haproxy.start_standby()).unwrap();
        until(|| node.haproxy.worker() == Some(worker.pid()), || "HAProxy was not adopted".into());
        until(|| lab.reason(&mut node).contains("makes no progress"), || "the hang was not detected".into());
        worker.signal(Signal::CONT).unwrap();
        lab.ready(&mut node);
    });
}

#[test]
fn an_old_worker_that_hangs_is_named() {
    isolated(|lab| {
        let mut node = up(lab, |_| {});
        let old = Process::open(node.worker()).unwrap();
        echo_server(9001);
        let mut client = std::net::TcpStream::connect("127.0.0.1:8001").unwrap();
        std::io::Write::write_all(&mut client, b"x").unwrap();
        std::io::Read::read_exact(&mut client, &mut [0]).unwrap();
        lab.drain(&mut node).unwrap();
        old.signal(Signal::STOP).unwrap();
        let mut events = std::iter::from_fn(|| node.events.recv_timeout(3 * crate::lab::TIMEOUT).ok());
        let expected = format!("kill -KILL {}", old.pid());
        let is_named =
            events.any(|event| matches!(event.kind, HealthEvent::Warning(Some(text)) if text.contains(&expected)));
        old.signal(Signal::KILL).unwrap();
        assert!(is_named);
    });
}
