//! Tests of the keepalived import on small files.

mod fidelity;

use std::{fs, path::Path};

use tempfile::TempDir;
use toml::Value;

use super::*;

/// Returns options for two nodes and an arbiter, so that the only open questions are those under
/// test.
fn options() -> ImportOptions {
    let machine = |text: &str| text.parse().expect("a machine");
    ImportOptions {
        nodes: vec![machine("lb1=10.99.0.1"), machine("lb2=10.99.0.2")],
        arbiters: vec![machine("arb=10.99.0.3")],
        ..ImportOptions::default()
    }
}

fn files(texts: &[(&str, &str)]) -> TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    for (name, text) in texts {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().expect("a directory")).expect("a dir");
        fs::write(path, text).expect("a file");
    }
    dir
}

/// Imports `a.conf` for lb1 and, if it exists, `b.conf` for lb2.
fn import(dir: &TempDir) -> (Value, String, Vec<String>) {
    let source = |(machine, file): (&str, &str)| Source { machine: Some(machine.into()), path: dir.path().join(file) };
    let there = |(_, file): &(&str, &str)| dir.path().join(file).exists();
    let sources: Vec<Source> = [("lb1", "a.conf"), ("lb2", "b.conf")].into_iter().filter(there).map(source).collect();
    let imported = super::import(&sources, &options()).expect("a configuration");
    let key = baton_config::ClusterKey::from_bytes([1; 32]);
    if let Err(diagnostics) =
        baton_config::check_text(Path::new("baton.toml"), &imported.toml, Some("lb1"), &key, baton_resources::parsers())
    {
        panic!("{diagnostics:#}\n{}", imported.toml);
    }
    let value: toml::Table = imported.toml.parse().expect("TOML");
    let report = imported.report.render().replace(&format!("{}/", dir.path().display()), "");
    (Value::Table(value), report, imported.questions)
}

fn import_one(text: &str) -> (Value, String, Vec<String>) {
    import(&files(&[("a.conf", text)]))
}

fn toml(text: &str) -> Value {
    Value::Table(text.parse().expect("TOML"))
}

#[test]
fn two_node_files_merge_into_one_configuration() {
    let instance = |state, device, priority, more: &str| {
        format!(
            "vrrp_instance web {{\n state {state}\n interface {device}\n virtual_router_id 7\n priority {priority}\n preempt_delay 60\n \
             virtual_ipaddress {{\n 192.0.2.10/24\n {more}\n }}\n}}\n"
        )
    };
    let (a, b) = (instance("BACKUP", "eth0", 150, ""), instance("BACKUP", "ens3", 100, "192.0.2.11/24"));
    let (config, report, questions) = import(&files(&[("a.conf", &a), ("b.conf", &b)]));
    assert!(questions.is_empty(), "{questions:?}");
    let expected = "name = 'web'\nprefer = { lb1 = 150, lb2 = 100 }\nstickiness = 0\nfailback = true\nfailback_delay = '60s'\n\
                    [[vip]]\naddress = '192.0.2.10/24'\n[[vip]]\naddress = '192.0.2.11/24'";
    assert_eq!(config["group"][0], toml(expected), "{report}");
    // Each node has one client-facing interface, with a different name.
    assert_eq!(
        (&config["voter"][0]["interfaces"][0], &config["voter"][1]["interfaces"][0]),
        (&"eth0".into(), &"ens3".into())
    );
}

#[test]
fn differing_interface_names_become_a_per_node_table() {
    let file = |first, second| {
        format!(
            "vrrp_instance a {{\n interface {first}\n virtual_router_id 1\n nopreempt\n virtual_ipaddress {{ 192.0.2.1/25 }}\n}}\n\
             vrrp_instance b {{\n interface {second}\n virtual_router_id 2\n nopreempt\n virtual_ipaddress {{ 198.51.100.1/25 }}\n}}\n"
        )
    };
    let (config, ..) = import(&files(&[("a.conf", &file("eth0", "eth1")), ("b.conf", &file("eth0", "ens9"))]));
    assert_eq!(config["group"][0]["vip"][0]["device"], "eth0".into());
    assert_eq!(config["group"][1]["vip"][0]["device"], toml("lb1 = 'eth1'\nlb2 = 'ens9'"));
}

#[test]
fn scripts_become_required_or_weighted_checks() {
    let (config, report, questions) = import_one(
        "\
vrrp_script alive {
  script \"/usr/bin/killall -0 haproxy\"
  interval 2
  weight -20
  fall 3
}
vrrp_script ready {
  script \"/x/ready.sh now\"
  user haproxy
  interval 5
  fall 2
}
vrrp_instance web {
  interface eth0
  virtual_router_id 7
  priority 100
  state MASTER
  virtual_ipaddress { 192.0.2.10/24 }
  track_script {
    alive
    ready
    absent
  }
}
",
    );
    let group = &config["group"][0];
    assert_eq!(group["track"][0], toml("name = 'alive'\nprocess = 'haproxy'\nweight = 20\ninterval = '2s'\nfall = 3"));
    assert_eq!(
        group["resource"][0],
        toml(
            "name = 'ready'\nkind = 'check'\ncommand = ['/x/ready.sh', 'now']\nuser = 'haproxy'\nscope = 'node'\n\
             on_failure = 'move'\nfall = 2\ninterval = '5s'\ntimeout = '5s'\nmonitor_interval = '5s'"
        )
    );
    // The guessed priority lets a failure of `alive` move the group, and its recovery move it back.
    assert_eq!(group["prefer"], toml("lb1 = 100\nlb2 = 99"));
    assert!(questions.len() == 2 && questions[0].contains("--priority lb2="), "{questions:?}");
    assert!(report.contains("a.conf:22: left out: \"absent\" is not defined"), "{report}");
}

#[test]
fn conditional_lines_are_evaluated_per_node() {
    let text = "\
@lb2 $PRIO=90
@lb1 $PRIO=110
vrrp_instance web {
  interface eth0
  virtual_router_id 7
  priority $PRIO
@lb3 interface eth9
  virtual_ipaddress { 192.0.2.10/24 }
}
";
    let (config, report, questions) = import_one(text);
    assert_eq!(config["group"][0]["prefer"], toml("lb1 = 110\nlb2 = 90"), "{report}");
    assert!(questions.is_empty(), "{questions:?}");
    assert!(report.contains("a.conf:7: left out: applies to lb3, which is not one of the nodes"), "{report}");
    // Configuration IDs that differ from the node names are assigned in order.
    let (config, report, _) = import_one(&text.replace("lb2", "left").replace("lb1", "right"));
    assert_eq!(config["group"][0]["prefer"], toml("lb1 = 90\nlb2 = 110"), "{report}");
    assert!(report.contains("a.conf:1: converted: macro, expanded where it is used; @left is lb1"), "{report}");
}

#[test]
fn sync_group_becomes_one_group_unless_it_uses_vmacs() {
    let text = |vmac: &str| {
        let instance = |name, number| {
            format!(
                "vrrp_instance {name} {{\n interface eth0\n virtual_router_id {number}\n nopreempt\n {vmac}\n \
                 virtual_ipaddress {{ 192.0.2.{number}/24 }}\n}}\n"
            )
        };
        format!("vrrp_sync_group both {{\n group {{\n a\n b\n }}\n}}\n{}{}", instance("a", 10), instance("b", 11))
    };
    let (config, ..) = import_one(&text(""));
    assert_eq!(config["group"].as_array().map(Vec::len), Some(1));
    assert_eq!(config["group"][0]["name"], "both".into());
    let (config, ..) = import_one(&text("use_vmac"));
    let expected = "name = 'b'\nwith = ['a']\nvirtual_mac = '00:00:5e:00:01:0b'\n[[vip]]\naddress = '192.0.2.11/24'";
    assert_eq!(config["group"][1], toml(expected));
}

#[test]
fn includes_resolve_next_to_the_file_and_cycles_stop() {
    let instance = "vrrp_instance web {\n interface eth0\n include /etc/keepalived/prio.conf\n virtual_ipaddress { 192.0.2.10 }\n}\n";
    let dir = files(&[
        ("a.conf", &format!("{instance}include a.conf\ninclude more/*.conf\ninclude none.conf\n")),
        ("prio.conf", "priority 77\nstate MASTER\n"),
        ("more/x.conf", "static_routes {\n 10.0.0.0/8 via 192.0.2.1\n}\n"),
    ]);
    let (config, report, _) = import(&dir);
    assert_eq!(config["group"][0]["prefer"], toml("lb1 = 77\nlb2 = 76"), "{report}");
    for expected_text in [
        "prio.conf:1: converted",
        "more/x.conf:1-2: left out",
        "a.conf:6: left out: a.conf includes itself",
        "a.conf:8: left out: none.conf",
    ] {
        assert!(report.contains(expected_text), "{expected_text}: {report}");
    }
}

#[test]
fn unbalanced_braces_are_repaired() {
    let (config, report, _) = import_one(
        "\
 smtp_server 127.0.0.1
}
vrrp_instance a {
  interface eth0
  virtual_ipaddress {
    192.0.2.10/24
vrrp_instance b {
  interface eth0
  virtual_router_id 2
  virtual_ipaddress
  {
    192.0.2.11/24
  }
",
    );
    assert_eq!(config["group"].as_array().map(Vec::len), Some(2), "{report}");
    assert!(report.contains("a.conf:7: changed: added a missing closing brace"), "{report}");
}

#[test]
fn invalid_input_is_refused_with_a_reason() {
    let refused = |text: &str| {
        let dir = files(&[("a.conf", text)]);
        let source = Source { machine: None, path: dir.path().join("a.conf") };
        super::import(&[source], &options()).err().map(|error| error.to_string()).unwrap_or_default()
    };
    assert!(refused("").contains("is empty"));
    assert!(refused("<cib/>").contains("baton import pacemaker"));
    assert!(refused("frontend web\n bind :80\n").contains("no keepalived section"));
    assert!(refused(&"a {\n".repeat(100_000)).contains("nested too deeply"));
    assert!(refused("$A=$B$B\n$B=$A\n$A\n").contains("does not terminate"));
}

/// Returns an instance with the statements under test.
fn instance(name: &str, number: u8, more: &str) -> String {
    format!("vrrp_instance {name} {{\n interface eth0\n virtual_router_id {number}\n{more}\n}}\n")
}

#[test]
fn address_placeholder_becomes_a_question() {
    let text = instance("web", 7, "priority {{ prio }}\n virtual_ipaddress {\n {{ vip }}/24 dev eth0 label eth0:1\n }");
    let dir = files(&[("a.conf", &text)]);
    let source = [Source { machine: Some("lb1".into()), path: dir.path().join("a.conf") }];
    let imported = super::import(&source, &options()).expect("a configuration");
    assert!(imported.toml.contains("address = \"TODO\"\nlabel = \"eth0:1\""), "{}", imported.toml);
    let asked = |text: &str| imported.questions.iter().any(|question| question.contains(text));
    assert!(asked("--replace '{{ vip }}/24=192.0.2.10/24'") && asked("--priority lb1="), "{:?}", imported.questions);
    let replacements = vec![("{{ vip }}".into(), "192.0.2.7".into()), ("{{ prio }}".into(), "120".into())];
    let answered = super::import(&source, &ImportOptions { replacements, ..options() }).expect("a configuration");
    let config: toml::Table = answered.toml.parse().expect("TOML");
    assert_eq!(config["group"][0]["vip"][0]["address"], "192.0.2.7/24".into());
    assert_eq!(config["group"][0]["prefer"]["lb1"], 120.into());
}

#[test]
fn scripts_of_one_node_run_only_on_that_node() {
    let file = |name: &str, priority, tracked: &str| {
        format!(
            "vrrp_script run {{\n script \"/x/run.sh\"\n weight 20\n}}\n{}",
            instance(
                "web",
                7,
                &format!(
                    "priority {priority}\n virtual_ipaddress {{ 192.0.2.10/24 }}\n track_interface {{ eth0\n {name}9 }}\n{tracked}\n notify \
                     \"/x/tell.sh {name}\"\n notify_stop /x/stop.sh"
                )
            )
        )
    };
    let (a, b) = (file("left", 100, "track_script { run }"), file("right", 110, ""));
    let (config, report, _) = import(&files(&[("a.conf", &a), ("b.conf", &b)]));
    let group = &config["group"][0];
    // keepalived adds the weight while the check passes: 120 against 110.
    assert_eq!(group["prefer"], toml("lb1 = 120\nlb2 = 110"), "{report}");
    let only = |node: &str| format!("case $BATON_NODE in {node}) exec \"$@\";; esac");
    assert_eq!(group["track"][0]["command"][2], only("lb1").into());
    assert_eq!(
        (&group["resource"][0]["command"][2], &group["resource"][1]["command"][2]),
        (&only("lb1").into(), &only("lb2").into())
    );
    assert_eq!(group["resource"][1]["command"][8], "/sys/class/net/right9/carrier".into());
    let commands: Vec<&Value> = group["notify"].as_array().expect("scripts").iter().map(|n| &n["command"]).collect();
    assert_eq!(
        (commands.len(), &commands[1][2], &commands[1][5], &commands[0][0]),
        (3, &only("lb1").into(), &"left".into(), &"/x/stop.sh".into())
    );
}

#[test]
fn scripts_that_stop_keepalived_are_reported() {
    let text = format!(
        "vrrp_script a {{\n script /etc/keepalived/a.sh\n}}\nvrrp_script b {{\n script /etc/keepalived/b.sh\n}}\nvrrp_script c {{\n script \
         \"killall -0 keepalived\"\n}}\nvrrp_script d {{\n script /x/d.sh\n}}\n{}",
        instance("web", 7, "virtual_ipaddress { 192.0.2.10/24 }\n track_script {\n a\n b\n c\n }")
    );
    let script = "#!/bin/sh\npidof nginx || systemctl stop keepalived\n";
    let (config, report, questions) = import(&files(&[("a.conf", &text), ("a.sh", script)]));
    assert!(report.contains("a.conf:18: changed: /etc/keepalived/a.sh stops keepalived"), "{report}");
    assert!(questions.iter().any(|question| question.contains("whether /etc/keepalived/b.sh stops")), "{questions:?}");
    assert!(report.contains("a.conf:20: left out: this checks whether keepalived is running"), "{report}");
    assert!(report.contains("a.conf:10-11: not needed: nothing tracks this check"), "{report}");
    assert_eq!(config["group"][0]["resource"].as_array().map(Vec::len), Some(2));
}

#[test]
fn loopback_vip_moves_to_the_client_interface() {
    let (config, report, _) =
        import_one(&instance("web", 7, "virtual_ipaddress {\n 192.0.2.10/24 dev lo\n 192.0.2.11/24 use_vmac\n }"));
    assert_eq!(config["voter"][0]["interfaces"], Value::Array(vec!["eth0".into()]), "{report}");
    assert_eq!(config["group"][0]["virtual_mac"], "00:00:5e:00:01:07".into());
    assert!(report.contains("a.conf:5: changed: the VIP is assigned to the client-facing interface"), "{report}");
}

#[test]
fn unquoted_notify_script_takes_a_user_or_arguments() {
    let (config, ..) =
        import_one(&instance("web", 7, "notify_master /x/a.sh MASTER 5\n notify_backup /x/b.sh haproxy haproxy"));
    let expected_text = &config["group"][0]["notify"];
    assert_eq!(expected_text[0]["command"], Value::Array(["/x/a.sh", "MASTER", "5"].map(Value::from).into()));
    assert_eq!((&expected_text[1]["command"][0], &expected_text[1]["user"]), (&"/x/b.sh".into(), &"haproxy".into()));
}

#[test]
fn multi_line_macros_may_contain_conditional_lines() {
    let text = "$PRIO=\\\n@lb1 priority 120 \\\n@lb2 priority 90\n$N=2\n$NONE= # nothing\nvrrp_instance web {\n interface eth0\n $PRIO\n $NONE\n virtual_ipaddress {\n ~SEQ(I, 1, $N) 192.0.2.$I/24\n }\n}\n";
    let (config, report, _) = import_one(text);
    assert_eq!(config["group"][0]["prefer"], toml("lb1 = 120\nlb2 = 90"), "{report}");
    assert_eq!(config["group"][0]["vip"][1]["address"], "192.0.2.2/24".into(), "{report}");
    assert!(report.contains("a.conf:9: converted: the macro expands to nothing"), "{report}");
}

#[test]
fn report_shows_the_source_of_backplane_addresses() {
    let text = instance(
        "web",
        7,
        "unicast_src_ip 10.0.0.1\n unicast_peer {\n 10.0.0.2\n }\n virtual_ipaddress { 192.0.2.10/24 }",
    );
    let (config, report, _) = import_one(&text);
    assert!(report.contains("a.conf:4-6: converted: the last link in `backplane`"), "{report}");
    assert_eq!(config["voter"][1]["backplane"], Value::from(vec!["10.99.0.2", "10.0.0.2"]));
    let dir = files(&[("a.conf", &text)]);
    let source = Source { machine: None, path: dir.path().join("a.conf") };
    let imported = super::import(&[source], &ImportOptions::default()).expect("a configuration");
    assert!(imported.report.render().contains("a.conf:4-6: converted: `backplane`"), "{}", imported.report.render());
    assert!(imported.toml.contains("backplane = [\"10.0.0.2\"]"), "{}", imported.toml);
}

#[test]
fn routes_follow_the_interface_name_of_each_node() {
    let file = |device: &str, route: &str| {
        let block = format!("virtual_ipaddress {{ 192.0.2.10/24 }}\n virtual_routes {{\n {route}\n }}");
        instance("web", 7, &block).replace("eth0", device)
    };
    let (a, b) = (file("eth0", "10.0.0.0/8 via 192.0.2.1 dev eth0"), file("ens9", ""));
    let (config, report, _) = import(&files(&[("a.conf", &a), ("b.conf", &b)]));
    assert_eq!(config["group"][0]["route"][0], toml("to = '10.0.0.0/8'\nvia = '192.0.2.1'"), "{report}");
}

#[test]
fn group_fails_over_only_for_tracked_interfaces() {
    let router = |n: u8, more: &str| {
        format!(
            "vrrp_instance r{n} {{\ninterface eth{n}\nvirtual_router_id {n}\nvirtual_ipaddress {{\n10.{n}.0.1/24\n}}\n{more}}}\n"
        )
    };
    let (config, report, _) = import_one(&(router(1, "") + &router(2, "track_interface {\neth1\n}\n")));
    assert_eq!(config["group"][0].get("fronts"), Some(&"own".into()), "{report}");
    assert_eq!(config["group"][1].get("fronts"), None, "{report}");
    assert_eq!(import_one(&router(1, "")).0["group"][0].get("fronts"), None, "there is only one interface");
}

#[test]
fn the_longest_tolerance_becomes_the_grace_period() {
    for (global, own, expected) in [
        ("", "advert_int 1", None),
        ("", "advert_int 5", Some("15s")),
        ("global_defs {\n vrrp_down_timer_adverts 10\n}\n", "advert_int 0.5", Some("5s")),
        ("interface_up_down_delays {\n eth0 8\n}\n", "advert_int 2", Some("8s")),
    ] {
        let text = instance("web", 7, &format!("{own}\n virtual_ipaddress {{ 192.0.2.10/24 }}"));
        let (config, report, _) = import_one(&format!("{global}{text}"));
        assert_eq!(config["group"][0].get("connection_grace").and_then(Value::as_str), expected, "{report}");
        assert_eq!(report.contains("increase `lease`"), expected.is_some(), "{report}");
    }
}

#[test]
fn the_promised_failover_time_depends_on_the_tie_breaker() {
    let pair = ImportOptions { arbiters: Vec::new(), network_tie_breaker: true, ..options() };
    for interval in [1, 5] {
        let text = instance("web", 7, &format!("advert_int {interval}\n virtual_ipaddress {{ 192.0.2.10/24 }}"));
        let dir = files(&[("a.conf", &text)]);
        let sources = [Source { machine: Some("lb1".into()), path: dir.path().join("a.conf") }];
        let report =
            |options: &ImportOptions| super::import(&sources, options).expect("a configuration").report.render();
        assert!(report(&options()).contains("after 66 ms"));
        let for_pair = report(&pair);
        assert!(for_pair.contains("after 70 ms") && !for_pair.contains("66 ms"), "{for_pair}");
    }
}
