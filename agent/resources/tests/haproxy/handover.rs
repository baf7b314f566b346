//! Tests of the stick tables of two HAProxy instances.

use baton_resources::{NodeService as _, Standby as _, Stateful as _};

use crate::lab::{Client, Lab, Node, echo_server, isolated, kill, until};

/// Returns a node's configuration. The nodes differ in socket and port, and Baton sets their local
/// peer names.
fn cfg(node: &str, port: u16) -> String {
    format!(
        "global
    stats socket DIR/{node}.sock mode 600 level admin
defaults
    timeout connect 1s
    timeout client 60s
    timeout server 60s
peers mesh
    peer lb1 127.0.0.1:7001
    peer lb2 127.0.0.1:7002
frontend f
    bind 127.0.0.1:{port}
    mode tcp
    tcp-request connection track-sc0 src table t
    default_backend b
backend t
    stick-table type ip size 1k expire 10m store conn_cnt peers mesh
backend b
    mode tcp
    server s1 127.0.0.1:9001 check inter 100ms
"
    )
}

fn pair(lab: &Lab) -> (Node, Node) {
    pair_with(lab, cfg)
}

fn pair_with(lab: &Lab, cfg: impl Fn(&str, u16) -> String) -> (Node, Node) {
    echo_server(9001);
    let up = |name: &str, port| {
        lab.write(&format!("{name}.cfg"), &cfg(name, port));
        let mut node = lab.node(name, with_peers(lab, name));
        lab.complete(node.haproxy.start_standby()).unwrap();
        lab.ready(&mut node);
        node
    };
    (up("lb1", 8001), up("lb2", 8002))
}

fn with_peers(lab: &Lab, node: &str) -> baton_config::Haproxy {
    baton_config::Haproxy { peers: Some("mesh".to_owned()), ..lab.spec(node) }
}

/// Waits until a node can receive a move. Two instances that have just started need a few seconds
/// to finish their initial synchronization.
fn wait_for_peer_sync(lab: &Lab, node: &mut Node) {
    let last = std::cell::RefCell::new(None);
    until(
        || {
            let refused = lab.complete(node.haproxy.examine()).map_err(|e| e.to_string()).err();
            assert!(
                refused.iter().all(|r| r.contains("still synchronizing") || r.contains("no session")),
                "{refused:?}"
            );
            last.replace(refused).is_none() && last.borrow().is_none()
        },
        || format!("{:?}", last.borrow()),
    );
}

#[test]
fn entries_that_expired_while_the_peer_was_down_do_not_block_a_move() {
    isolated(|lab| {
        let brief = |name: &str, port| cfg(name, port).replace("expire 10m", "expire 500ms");
        let (mut old, mut new) = pair_with(lab, brief);
        wait_for_peer_sync(lab, &mut new);
        let master = baton_host::process::Process::open(new.worker()).unwrap().parent().unwrap();
        drop(new);
        kill(master);
        until(
            || !old.query("show peers").contains("last_status=ESTA"),
            || "the peer session is still established".into(),
        );
        for _ in 0..3 {
            Client::connect(8001).echo("x");
        }
        until(|| old.query("show table t").contains("used:0"), || "the entry did not expire".into());
        let mut new = lab.node("lb2", with_peers(lab, "lb2"));
        lab.complete(new.haproxy.start_standby()).unwrap();
        lab.ready(&mut new);
        wait_for_peer_sync(lab, &mut new);
        lab.complete(old.haproxy.export()).unwrap();
    });
}

#[test]
fn move_requires_synchronized_stick_tables_and_a_peer_session() {
    isolated(|lab| {
        let (mut old, mut new) = pair(lab);
        for _ in 0..20 {
            Client::connect(8001).echo("x");
        }
        wait_for_peer_sync(lab, &mut new);
        lab.complete(old.haproxy.export()).unwrap();
        let table = new.query("show table t");
        assert!(table.contains("key=127.0.0.1") && table.contains("conn_cnt=20"), "{table}");
        // The tables cannot be in sync once the other node is gone.
        let worker = new.worker();
        let master = baton_host::process::Process::open(worker).unwrap().parent().unwrap();
        drop(new);
        kill(master);
        until(
            || !old.query("show peers").contains("last_status=ESTA"),
            || "the peer session is still established".into(),
        );
        let error = lab.complete(old.haproxy.export()).unwrap().skipped.concat();
        assert!(error.contains("peers mesh: no session with another node (lb2 is "), "{error}");
        // A dead peer does not affect this node's readiness.
        lab.ready(&mut old);
        let mut spec = lab.spec("lb1");
        spec.peers = Some("other".into());
        let mut misnamed = lab.node("lb1", spec);
        drop(old);
        lab.complete(misnamed.haproxy.start_standby()).unwrap();
        let error = lab.complete(misnamed.haproxy.examine()).unwrap_err().to_string();
        assert!(error.contains("no section \"peers other\""), "{error}");
    });
}
