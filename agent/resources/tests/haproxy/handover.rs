//! Tests with two HAProxy instances: the transfer of runtime state, and stick table
//! synchronization.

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
frontend h
    bind 127.0.0.1:1{port}
    mode http
    acl denied src -f DIR/denied.lst
    http-request deny if denied
    http-request set-header X-A %[path,map(DIR/a.map,none)]
    http-request set-header X-B %[path,map_beg(DIR/b.map,none)]
    default_backend web
backend t
    stick-table type ip size 1k expire 10m store conn_cnt peers mesh
backend b
    mode tcp
    server s1 127.0.0.1:9001 check inter 100ms
    server s2 127.0.0.1:9002 backup weight 50
    server s3 127.0.0.1:9003 backup
    server s4 DIR/s4.sock backup
backend web
    mode http
    server s1 127.0.0.1:9004 disabled
    server s2 127.0.0.1:9005
"
    )
}

fn pair(lab: &Lab) -> (Node, Node) {
    pair_with(lab, cfg)
}

fn pair_with(lab: &Lab, cfg: impl Fn(&str, u16) -> String) -> (Node, Node) {
    echo_server(9001);
    lab.write("a.map", "/x one two\n/y three\n");
    lab.write("b.map", "/x/ first\n/x second\n");
    lab.write("denied.lst", "10.9.0.0/16\n");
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

/// Returns the columns of `show servers state` that an operator sets: name, address, admin state
/// without the bits from the configuration, and weight.
fn servers(node: &Node) -> Vec<String> {
    let text = node.query("show servers state");
    let rows = text.lines().skip(2).filter(|l| !l.is_empty()).map(|l| l.split(' ').collect::<Vec<_>>());
    rows.map(|r| format!("{}/{} {}:{} {} {}", r[1], r[3], r[4], r[18], r[6].parse::<u32>().unwrap() & 9, r[7]))
        .collect()
}

/// Returns the entries of a map or ACL with their memory addresses, which change only if an entry
/// is replaced.
fn entries(node: &Node, list: &str) -> Vec<String> {
    node.query(list).lines().filter(|l| !l.is_empty()).map(str::to_owned).collect()
}

fn without_address(entries: &[String]) -> Vec<&str> {
    entries.iter().map(|e| e.split_once(' ').unwrap().1).collect()
}

#[test]
fn import_applies_only_changed_servers_maps_and_acls() {
    isolated(|lab| {
        let (mut old, mut new) = pair(lab);
        let maps = [lab.path("a.map"), lab.path("b.map"), lab.path("denied.lst")].map(|p| p.display().to_string());
        let [a, b, denied] = &maps;
        let untouched = entries(&new, &format!("show map {b}"));
        assert_eq!(untouched.len(), 2);
        for command in [
            "set server b/s1 weight 7".to_owned(),
            "set server b/s2 state drain".into(),
            "set server b/s3 state maint".into(),
            "set server b/s3 addr 127.0.0.9 port 9009".into(),
            "set server b/s4 weight 0".into(),
            "set server web/s1 state ready".into(),
            "set server web/s2 health down".into(),
            "disable health b/s1".into(),
            format!("set map {a} /y four and five"),
            format!("add map {a} /z;show six"),
            format!("add map {a} /z six\\;seven\\\\"),
            format!("add acl {denied} 10.8.0.0/16"),
        ] {
            old.query(&command);
        }
        // Add more entries than fit in one command.
        let many: String = (0..2_000).map(|n| format!("/many/{n} value {n}\n")).collect();
        for part in many.lines().collect::<Vec<_>>().chunks(100) {
            old.query(&format!("add map {a} <<\n{}\n", part.join("\n")));
        }
        wait_for_peer_sync(lab, &mut new);
        let state = lab.complete(old.haproxy.export()).unwrap().state;
        assert_ne!(servers(&new), servers(&old));
        lab.complete(new.haproxy.import(&state)).unwrap();
        assert_eq!(servers(&new), servers(&old));
        let expected =
            ["b/s1 127.0.0.1:9001 0 7", "b/s2 127.0.0.1:9002 8 50", "b/s3 127.0.0.9:9009 1 1", "b/s4 -:0 0 0"];
        assert_eq!(servers(&new)[..4], expected);
        assert!(servers(&new).contains(&"web/s1 127.0.0.1:9004 0 1".to_owned()), "{:?}", servers(&new));
        assert!(new.query("show stat web 4 -1").contains("web,s2,"));
        let down = |node: &Node| {
            node.query("show stat web 4 -1").lines().any(|l| l.starts_with("web,s2,") && l.contains(",DOWN,"))
        };
        assert!(down(&old) && down(&new), "a forced state should be transferred for a server without checks");
        for list in [format!("show map {a}"), format!("show acl {denied}")] {
            let (theirs, ours) = (entries(&old, &list), entries(&new, &list));
            assert!(ours.len() >= 2);
            assert_eq!(without_address(&ours), without_address(&theirs));
        }
        assert!(entries(&new, &format!("show map {a}")).iter().any(|e| e.ends_with(" /z six;seven\\")));
        assert_eq!(entries(&new, &format!("show map {b}")), untouched, "an unchanged map must not be rewritten");
        // A second import changes nothing.
        let before = entries(&new, &format!("show map {a}"));
        lab.complete(new.haproxy.import(&state)).unwrap();
        assert_eq!(entries(&new, &format!("show map {a}")), before);
        // Importing in the other direction overwrites a later change on the first node.
        old.query("set server b/s1 weight 99");
        let state = lab.complete(new.haproxy.export()).unwrap().state;
        lab.complete(old.haproxy.import(&state)).unwrap();
        assert_eq!(servers(&old), servers(&new));
    });
}

#[test]
fn import_rejects_invalid_state_and_skips_unknown_servers() {
    isolated(|lab| {
        let (mut old, mut new) = pair(lab);
        let state = String::from_utf8(lab.complete(old.haproxy.export()).unwrap().state).unwrap();
        let before = servers(&new);
        for (bad, expected) in [
            ("nonsense".to_owned(), "invalid HAProxy state"),
            (state.replace("\"version\":1", "\"version\":9"), "version 9"),
            (state.replace("\"s1\"", "\"s1;disable frontend f\""), "invalid backend or server name"),
            (state.replace("\"weight\":50", "\"weight\":5000"), "b/s2 has the invalid weight 5000"),
        ] {
            let error = lab.complete(new.haproxy.import(bad.as_bytes())).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
        assert_eq!(servers(&new), before);
        // A server that exists only on the other node does not prevent the import.
        let more = state.replace("\"s3\"", "\"s33\"").replace("\"weight\":50", "\"weight\":51");
        lab.complete(new.haproxy.import(more.as_bytes())).unwrap();
        assert!(servers(&new).contains(&"b/s2 127.0.0.1:9002 0 51".to_owned()));
        // A stats socket without admin rights is reported.
        let cfg = cfg("lb3", 8003).replace(" level admin", " level user").replace("700", "701");
        lab.write("lb3.cfg", &cfg);
        let mut user = lab.node("lb3", lab.spec("lb3"));
        lab.complete(user.haproxy.start_standby()).unwrap();
        assert!(
            user.haproxy.config_warnings().iter().any(|n| n.contains("is missing `level admin`")),
            "{:?}",
            user.haproxy.config_warnings()
        );
        assert!(lab.reason(&mut user).contains("is missing `level admin`"));
        let skipped = lab.complete(user.haproxy.import(more.as_bytes())).unwrap();
        assert_eq!(skipped, ["the runtime state (the stats socket on lb3 is missing `level admin`)"]);
    });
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
