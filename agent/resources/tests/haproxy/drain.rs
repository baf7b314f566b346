//! Tests of the soft stop after a move: open connections finish undisturbed, and no queued
//! connection is lost.

use std::{
    io::{Read as _, Write as _},
    os::unix::net::UnixStream,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    thread,
};

use baton_config::DrainMode;
use baton_host::process::Process;
use baton_resources::{Standby as _, Stateful as _};

use crate::{
    lab::{Client, Lab, Node, echo_server, isolated, until, with_grace},
    pair,
};

const CFG: &str = "global
    stats socket DIR/lb1.sock mode 600 level admin
defaults
    mode tcp
    timeout connect 1s
    timeout client 60s
    timeout server 60s
    timeout queue 60s
    option idle-close-on-response
frontend f
    bind 127.0.0.1:8001
    default_backend b
frontend narrow
    bind 127.0.0.1:8002
    maxconn 1
    backlog 128
    default_backend b
backend b
    server s1 127.0.0.1:9001 weight 5
";

fn up(lab: &Lab, drain: DrainMode) -> Node {
    echo_server(9001);
    lab.write("lb1.cfg", CFG);
    let mut spec = lab.spec("lb1");
    spec.drain = drain;
    let mut node = lab.node("lb1", spec);
    lab.complete(node.haproxy.start_standby()).unwrap();
    lab.ready(&mut node);
    node
}

#[test]
fn long_connection_survives_a_soft_stop() {
    isolated(|lab| {
        let mut node = up(lab, DrainMode::Soft);
        assert_eq!(node.haproxy.config_warnings(), Vec::<String>::new());
        node.query("set server b/s1 weight 42");
        let old = Process::open(node.worker()).unwrap();
        let mut long = Client::connect(8001);
        long.echo("before");
        lab.drain(&mut node).unwrap();
        assert_ne!(node.worker(), old.pid());
        assert_eq!(node.haproxy.draining_workers(), 1);
        lab.ready(&mut node);
        assert!(node.query("show servers state").contains(" s1 127.0.0.1 2 0 42 5 "), "runtime changes should be kept");
        long.echo("meanwhile");
        Client::connect(8001).echo("new");
        long.echo("after");
        assert!(!old.has_exited());
        drop(long);
        until(|| old.has_exited() && node.haproxy.draining_workers() == 0, || "the old worker did not exit".into());
        // The old worker's exit is not a failure, and the new worker is watched.
        assert!(node.events.try_iter().all(|e| !matches!(e.kind, baton_resources::HealthEvent::Died { .. })));
        crate::lab::kill(node.worker());
        assert!(matches!(node.lifecycle_event(), baton_resources::HealthEvent::Died { .. }));
        assert_eq!(node.lifecycle_event(), baton_resources::HealthEvent::Restarted);
    });
}

/// `grace` prolongs the overlap of two workers, which HAProxy 3.1 and later have at every reload.
#[test]
fn runtime_state_reaches_the_new_worker_while_the_old_one_still_listens() {
    isolated(|lab| {
        lab.write("lb1.cfg", &with_grace(CFG));
        let mut node = lab.node("lb1", lab.spec("lb1"));
        lab.complete(node.haproxy.start_standby()).unwrap();
        node.query("set server b/s1 weight 42");
        let old = format!("\nPid: {}\n", node.worker());
        lab.drain(&mut node).unwrap();
        for _ in 0..100 {
            assert!(!node.query("show info").contains(&old), "the old worker still responds");
            assert_eq!(node.query("get weight b/s1").trim(), "42 (initial 5)");
        }
    });
}

#[test]
fn queued_connections_pass_to_the_new_worker() {
    isolated(|lab| {
        let mut node = up(lab, DrainMode::Soft);
        let mut first = Client::connect(8002);
        first.echo("first");
        // The frontend accepts one connection, so these wait in the accept queue, each with a
        // request.
        let mut waiting: Vec<_> = (0..20).map(|_| Client::connect(8002)).collect();
        waiting.iter_mut().for_each(|c| c.send("waiting"));
        lab.drain(&mut node).unwrap();
        first.echo("first again");
        for mut client in waiting {
            assert_eq!(client.receive(7), "waiting");
        }
        first.echo("and again");
    });
}

#[test]
fn no_new_connection_fails_during_soft_stops() {
    isolated(|lab| {
        let mut node = up(lab, DrainMode::Soft);
        let (stop, served) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
        let clients: Vec<_> = (0..2)
            .map(|_| {
                let (stop, served) = (Arc::clone(&stop), Arc::clone(&served));
                thread::spawn(move || {
                    while !stop.load(SeqCst) {
                        Client::connect(8001).echo("request");
                        served.fetch_add(1, SeqCst);
                    }
                })
            })
            .collect();
        for round in 1..=5 {
            // Drain twice in a row, because a master that has just reloaded may miss the second
            // signal.
            lab.drain(&mut node).unwrap();
            lab.drain(&mut node).unwrap();
            until(|| served.load(SeqCst) > round * 50, || "the clients made no progress".into());
        }
        stop.store(true, SeqCst);
        clients.into_iter().for_each(|c| c.join().expect("every connection was served"));
    });
}

#[test]
fn drain_mode_leave_keeps_the_worker() {
    isolated(|lab| {
        let mut node = up(lab, DrainMode::Leave);
        let worker = node.worker();
        let mut client = Client::connect(8001);
        lab.drain(&mut node).unwrap();
        client.echo("x");
        assert_eq!((node.worker(), node.haproxy.draining_workers()), (worker, 0));
    });
}

#[test]
fn settings_that_disrupt_a_drain_are_reported() {
    isolated(|lab| {
        echo_server(9001);
        let rough = CFG
            .replace("    option idle-close-on-response\n", "")
            .replace("level admin", "level admin\n    hard-stop-after 5s");
        lab.write("lb1.cfg", &rough);
        let mut node = lab.node("lb1", lab.spec("lb1"));
        lab.complete(node.haproxy.start_standby()).unwrap();
        let notes = node.haproxy.config_warnings();
        assert!(notes.iter().any(|n| n.contains("option idle-close-on-response")), "{notes:?}");
        assert!(notes.iter().any(|n| n.contains("`hard-stop-after 5s` closes")), "{notes:?}");
        assert_eq!(notes.len(), 2);
    });
}

/// Drains with the default setting and one idle HTTP client. The dry run must give `reason` if there is no reload.
fn drain_by_default(cfg: String, prepare: fn(&Lab, &Node), reason: Option<&'static str>) {
    isolated(move |lab| {
        lab.write_data();
        lab.write("lb1.cfg", &cfg.replace("NODE", "lb1"));
        let mut node =
            lab.serving(lab.adopt("lb1", baton_config::Haproxy { drain: DrainMode::Auto, ..lab.spec("lb1") }));
        let mut client = UnixStream::connect(lab.path("lb1.http")).unwrap();
        let mut request = || {
            let mut response = [0; 1024];
            client.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
            let length = client.read(&mut response).unwrap();
            String::from_utf8_lossy(&response[..length]).into_owned()
        };
        request();
        prepare(lab, &node);
        let worker = node.worker();
        let changes = node.changes();
        let said = lab.complete(node.haproxy.forecast()).unwrap().notes.concat();
        assert!(said.contains(reason.unwrap_or("would be reloaded")), "{said}");
        lab.drain(&mut node).unwrap();
        assert_eq!(node.worker() == worker, reason.is_some(), "{said}");
        assert_eq!(node.changes(), changes);
        let response = request();
        assert!(response.contains(" 200 ") && response.contains("close") == reason.is_none(), "{response}");
    });
}

#[test]
fn by_default_a_soft_stop_is_used_if_it_costs_nothing() {
    drain_by_default(
        pair::CFG.into(),
        |lab, node| drop(lab.api(node, "disable server b/s2;clear acl DIR/a.acl")),
        None,
    );
}

#[test]
fn by_default_no_soft_stop_closes_a_connection() {
    drain_by_default(pair::CFG.replace("option idle-close-on-response", ""), |_, _| {}, Some("frontend f has no"));
    drain_by_default(pair::CFG.replace("global", "global\nhard-stop-after 1ms"), |_, _| {}, Some("hard-stop-after"));
}

#[test]
fn by_default_no_soft_stop_loses_state_or_loads_a_changed_file() {
    let cfg = format!("{}backend t\n stick-table type ip size 1k store gpc0\n", pair::CFG);
    let check = |prepare, reason| drain_by_default(cfg.clone(), prepare, Some(reason));
    check(|_, node| drop(node.query("experimental-mode on;add server b/new 127.0.0.1:1")), "server b/new");
    check(|_, node| drop(node.query("set table t key 10.0.0.1 data.gpc0 1")), "stick table t");
    check(|_, node| drop(node.query("set maxconn frontend f 77")), "limits");
    check(|_, node| drop(node.query("set maxconn server b/s2 77")), "limits");
    check(|lab, _| lab.edit("a.map", "/ staged\n"), "a.map");
    let renew = |lab: &Lab, node: &Node| {
        lab.api(node, &format!("set ssl cert DIR/site.pem <<\n{}", pair::certificate()));
        lab.api(node, "commit ssl cert DIR/site.pem");
    };
    check(renew, "site.pem");
}
