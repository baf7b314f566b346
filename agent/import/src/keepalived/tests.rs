//! Small files of keepalived, and what is made of them.

use std::{fs, path::Path};

use tempfile::TempDir;
use toml::Value;

use super::*;

/// Two machines and a third one, so that nothing is asked but what a test is about.
fn wishes() -> Wishes {
    let machine = |text: &str| text.parse().expect("a machine");
    Wishes {
        nodes: vec![machine("lb1=10.99.0.1"), machine("lb2=10.99.0.2")],
        arbiters: vec![machine("arb=10.99.0.3")],
        ..Wishes::default()
    }
}

fn files(texts: &[(&str, &str)]) -> TempDir {
    let folder = tempfile::tempdir().expect("a folder");
    for (name, text) in texts {
        let path = folder.path().join(name);
        fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
        fs::write(path, text).expect("a file");
    }
    folder
}

/// Imports `a.conf` of lb1, and `b.conf` of lb2 if there is one.
fn import(folder: &TempDir) -> (Value, String, Vec<String>) {
    let source =
        |(machine, file): (&str, &str)| Source { machine: Some(machine.into()), path: folder.path().join(file) };
    let there = |(_, file): &(&str, &str)| folder.path().join(file).exists();
    let sources: Vec<Source> = [("lb1", "a.conf"), ("lb2", "b.conf")].into_iter().filter(there).map(source).collect();
    let imported = super::import(&sources, &wishes()).expect("a configuration");
    let key = baton_config::ClusterKey::from_bytes([1; 32]);
    if let Err(mistakes) = baton_config::check_text(Path::new("baton.toml"), &imported.toml, Some("lb1"), &key) {
        panic!("{mistakes:#}\n{}", imported.toml);
    }
    let value: toml::Table = imported.toml.parse().expect("TOML");
    let report = imported.ledger.report().replace(&format!("{}/", folder.path().display()), "");
    (Value::Table(value), report, imported.questions)
}

fn one(text: &str) -> (Value, String, Vec<String>) {
    import(&files(&[("a.conf", text)]))
}

fn toml(text: &str) -> Value {
    Value::Table(text.parse().expect("TOML"))
}

#[test]
fn two_files_become_one() {
    let instance = |state, device, priority, more: &str| {
        format!(
            "vrrp_instance web {{\n state {state}\n interface {device}\n virtual_router_id 7\n priority {priority}\n preempt_delay 60\n \
             virtual_ipaddress {{\n 192.0.2.10/24\n {more}\n }}\n}}\n"
        )
    };
    let (a, b) = (instance("MASTER", "eth0", 150, ""), instance("BACKUP", "ens3", 100, "192.0.2.11/24"));
    let (config, report, questions) = import(&files(&[("a.conf", &a), ("b.conf", &b)]));
    assert!(questions.is_empty(), "{questions:?}");
    let expected = "name = 'web'\nprefer = { lb1 = 150, lb2 = 100 }\nstickiness = 0\nfailback = true\nfailback_delay = '60s'\n\
                    [[vip]]\naddress = '192.0.2.10/24'\n[[vip]]\naddress = '192.0.2.11/24'";
    assert_eq!(config["group"][0], toml(expected), "{report}");
    // Each has one front, under its own name.
    assert_eq!(
        (&config["voter"][0]["interfaces"][0], &config["voter"][1]["interfaces"][0]),
        (&"eth0".into(), &"ens3".into())
    );
}

#[test]
fn devices_are_named_by_node_where_they_differ() {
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
fn a_script_vetoes_or_weighs_as_it_did() {
    let (config, report, questions) = one("\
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
");
    let group = &config["group"][0];
    assert_eq!(group["track"][0], toml("name = 'alive'\nprocess = 'haproxy'\nweight = 20\ninterval = '2s'\nfall = 3"));
    assert_eq!(
        group["resource"][0],
        toml(
            "name = 'ready'\nkind = 'check'\ncommand = ['/x/ready.sh', 'now']\nuser = 'haproxy'\nscope = 'node'\n\
             on_failure = 'move'\nfall = 2\ninterval = '5s'\ntimeout = '5s'\nmonitor_interval = '5s'"
        )
    );
    // A failure of `alive` moves the group, and its end moves it back: that is what the guess is for.
    assert_eq!(group["prefer"], toml("lb1 = 100\nlb2 = 99"));
    assert!(questions.len() == 2 && questions[0].contains("--priority lb2="), "{questions:?}");
    assert!(report.contains("a.conf:22: left out: \"absent\" is not defined"), "{report}");
}

#[test]
fn one_file_for_both_machines_is_read_for_each() {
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
    let (config, report, questions) = one(text);
    assert_eq!(config["group"][0]["prefer"], toml("lb1 = 110\nlb2 = 90"), "{report}");
    assert!(questions.is_empty(), "{questions:?}");
    assert!(report.contains("a.conf:7: left out: applies to lb3, which is not one of the nodes"), "{report}");
    // Under other names than the machines': in their order.
    let (config, report, _) = one(&text.replace("lb2", "left").replace("lb1", "right"));
    assert_eq!(config["group"][0]["prefer"], toml("lb1 = 90\nlb2 = 110"), "{report}");
    assert!(report.contains("a.conf:1: converted: macro, expanded where it is used; @left is lb1"), "{report}");
}

#[test]
fn what_moves_together_is_one_group_unless_it_has_mac_addresses() {
    let text = |vmac: &str| {
        let instance = |name, number| {
            format!(
                "vrrp_instance {name} {{\n interface eth0\n virtual_router_id {number}\n nopreempt\n {vmac}\n \
                 virtual_ipaddress {{ 192.0.2.{number}/24 }}\n}}\n"
            )
        };
        format!("vrrp_sync_group both {{\n group {{\n a\n b\n }}\n}}\n{}{}", instance("a", 10), instance("b", 11))
    };
    let (config, ..) = one(&text(""));
    assert_eq!(config["group"].as_array().map(Vec::len), Some(1));
    assert_eq!(config["group"][0]["name"], "both".into());
    let (config, ..) = one(&text("use_vmac"));
    let expected = "name = 'b'\nwith = ['a']\nvirtual_mac = '00:00:5e:00:01:0b'\n[[vip]]\naddress = '192.0.2.11/24'";
    assert_eq!(config["group"][1], toml(expected));
}

#[test]
fn included_files_are_found_beside_the_copy_and_end() {
    let instance = "vrrp_instance web {\n interface eth0\n include /etc/keepalived/prio.conf\n virtual_ipaddress { 192.0.2.10 }\n}\n";
    let folder = files(&[
        ("a.conf", &format!("{instance}include a.conf\ninclude more/*.conf\ninclude none.conf\n")),
        ("prio.conf", "priority 77\nstate MASTER\n"),
        ("more/x.conf", "static_routes {\n 10.0.0.0/8 via 192.0.2.1\n}\n"),
    ]);
    let (config, report, _) = import(&folder);
    assert_eq!(config["group"][0]["prefer"], toml("lb1 = 77\nlb2 = 76"), "{report}");
    for told in [
        "prio.conf:1: converted",
        "more/x.conf:1-2: left out",
        "a.conf:6: left out: a.conf includes itself",
        "a.conf:8: left out: none.conf",
    ] {
        assert!(report.contains(told), "{told}: {report}");
    }
}

#[test]
fn missing_and_surplus_braces_are_mended() {
    let (config, report, _) = one("\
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
");
    assert_eq!(config["group"].as_array().map(Vec::len), Some(2), "{report}");
    assert!(report.contains("a.conf:7: changed: added a missing closing brace"), "{report}");
}

#[test]
fn what_is_no_configuration_is_refused_in_a_sentence() {
    let refused = |text: &str| {
        let folder = files(&[("a.conf", text)]);
        let source = Source { machine: None, path: folder.path().join("a.conf") };
        super::import(&[source], &wishes()).err().map(|error| error.to_string()).unwrap_or_default()
    };
    assert!(refused("").contains("is empty"));
    assert!(refused("<cib/>").contains("baton import pacemaker"));
    assert!(refused("frontend web\n bind :80\n").contains("no keepalived section"));
    assert!(refused(&"a {\n".repeat(100_000)).contains("nested too deeply"));
    assert!(refused("$A=$B$B\n$B=$A\n$A\n").contains("does not terminate"));
}

/// An instance with what a test is about.
fn instance(name: &str, number: u8, more: &str) -> String {
    format!("vrrp_instance {name} {{\n interface eth0\n virtual_router_id {number}\n{more}\n}}\n")
}

#[test]
fn what_stands_for_an_address_is_asked_for_and_not_lost() {
    let text = instance("web", 7, "priority {{ prio }}\n virtual_ipaddress {\n {{ vip }}/24 dev eth0 label eth0:1\n }");
    let folder = files(&[("a.conf", &text)]);
    let source = [Source { machine: Some("lb1".into()), path: folder.path().join("a.conf") }];
    let imported = super::import(&source, &wishes()).expect("a configuration");
    assert!(imported.toml.contains("address = \"TODO\"\nlabel = \"eth0:1\""), "{}", imported.toml);
    let asked = |text: &str| imported.questions.iter().any(|question| question.contains(text));
    assert!(asked("--replace '{{ vip }}/24=192.0.2.10/24'") && asked("--priority lb1="), "{:?}", imported.questions);
    let replacements = vec![("{{ vip }}".into(), "192.0.2.7".into()), ("{{ prio }}".into(), "120".into())];
    let answered = super::import(&source, &Wishes { replacements, ..wishes() }).expect("a configuration");
    let config: toml::Table = answered.toml.parse().expect("TOML");
    assert_eq!(config["group"][0]["vip"][0]["address"], "192.0.2.7/24".into());
    assert_eq!(config["group"][0]["prefer"]["lb1"], 120.into());
}

#[test]
fn what_one_machine_alone_calls_is_called_there_alone() {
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
    // keepalived adds the weight while the check holds: 120 against 110.
    assert_eq!(group["prefer"], toml("lb1 = 120\nlb2 = 110"), "{report}");
    let only = |node: &str| format!("case $BATON_NODE in {node}) exec \"$@\";; esac");
    assert_eq!(group["track"][0]["command"][2], only("lb1").into());
    assert_eq!(
        (&group["resource"][0]["command"][2], &group["resource"][1]["command"][2]),
        (&only("lb1").into(), &only("lb2").into())
    );
    assert_eq!(group["resource"][1]["command"][8], "/sys/class/net/right9/carrier".into());
    let told: Vec<&Value> = group["notify"].as_array().expect("programs").iter().map(|n| &n["command"]).collect();
    assert_eq!(
        (told.len(), &told[0][2], &told[0][5], &told[1][0]),
        (3, &only("lb1").into(), &"left".into(), &"/x/stop.sh".into())
    );
}

#[test]
fn scripts_that_stop_keepalived_have_to_fail_instead() {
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
fn addresses_on_the_loopback_device_are_for_clients() {
    let (config, report, _) =
        one(&instance("web", 7, "virtual_ipaddress {\n 192.0.2.10/24 dev lo\n 192.0.2.11/24 use_vmac\n }"));
    assert_eq!(config["voter"][0]["interfaces"], Value::Array(vec!["eth0".into()]), "{report}");
    assert_eq!(config["group"][0]["virtual_mac"], "00:00:5e:00:01:07".into());
    assert!(report.contains("a.conf:5: changed: the VIP is assigned to the client-facing interface"), "{report}");
}

#[test]
fn programs_without_quotes_have_a_user_or_arguments() {
    let (config, ..) =
        one(&instance("web", 7, "notify_master /x/a.sh MASTER 5\n notify_backup /x/b.sh haproxy haproxy"));
    let told = &config["group"][0]["notify"];
    assert_eq!(told[0]["command"], Value::Array(["/x/a.sh", "MASTER", "5"].map(Value::from).into()));
    assert_eq!((&told[1]["command"][0], &told[1]["user"]), (&"/x/b.sh".into(), &"haproxy".into()));
}

#[test]
fn macros_of_several_lines_have_lines_for_some_machines() {
    let text = "$PRIO=\\\n@lb1 priority 120 \\\n@lb2 priority 90\n$N=2\n$NONE= # nothing\nvrrp_instance web {\n interface eth0\n $PRIO\n $NONE \
                smtp_alert\n virtual_ipaddress {\n ~SEQ(I, 1, $N) 192.0.2.$I/24\n }\n}\n";
    let (config, report, _) = one(text);
    assert_eq!(config["group"][0]["prefer"], toml("lb1 = 120\nlb2 = 90"), "{report}");
    assert_eq!(config["group"][0]["vip"][1]["address"], "192.0.2.2/24".into(), "{report}");
    assert!(report.contains("a.conf:9: converted: the macro expands to nothing"), "{report}");
}

#[test]
fn the_report_says_which_addresses_the_backplane_has() {
    let text = instance(
        "web",
        7,
        "unicast_src_ip 10.0.0.1\n unicast_peer {\n 10.0.0.2\n }\n virtual_ipaddress { 192.0.2.10/24 }",
    );
    let (_, report, _) = one(&text);
    assert!(report.contains("a.conf:4-6: not needed: `backplane` uses the addresses from `--node`"), "{report}");
    let folder = files(&[("a.conf", &text)]);
    let source = Source { machine: None, path: folder.path().join("a.conf") };
    let imported = super::import(&[source], &Wishes::default()).expect("a configuration");
    assert!(imported.ledger.report().contains("a.conf:4-6: converted: `backplane`"), "{}", imported.ledger.report());
    assert!(imported.toml.contains("backplane = [\"10.0.0.2\"]"), "{}", imported.toml);
}

#[test]
fn routes_go_by_the_same_device_under_its_name_there() {
    let file = |device: &str, route: &str| {
        let block = format!("virtual_ipaddress {{ 192.0.2.10/24 }}\n virtual_routes {{\n {route}\n }}");
        instance("web", 7, &block).replace("eth0", device)
    };
    let (a, b) = (file("eth0", "10.0.0.0/8 via 192.0.2.1 dev eth0"), file("ens9", ""));
    let (config, report, _) = import(&files(&[("a.conf", &a), ("b.conf", &b)]));
    assert_eq!(config["group"][0]["route"][0], toml("to = '10.0.0.0/8'\nvia = '192.0.2.1'"), "{report}");
}

#[test]
fn a_router_leaves_for_the_devices_that_it_watches() {
    let router = |n: u8, more: &str| {
        format!(
            "vrrp_instance r{n} {{\ninterface eth{n}\nvirtual_router_id {n}\nvirtual_ipaddress {{\n10.{n}.0.1/24\n}}\n{more}}}\n"
        )
    };
    let (config, report, _) = one(&(router(1, "") + &router(2, "track_interface {\neth1\n}\n")));
    assert_eq!(config["group"][0].get("fronts"), Some(&"own".into()), "{report}");
    assert_eq!(config["group"][1].get("fronts"), None, "{report}");
    assert_eq!(one(&router(1, "")).0["group"][0].get("fronts"), None, "there is only one");
}
