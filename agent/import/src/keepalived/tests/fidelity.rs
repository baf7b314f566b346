//! Tests that every setting either keeps its effect or is reported.

use std::{
    fs,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use toml::Value;

use super::{files, import, import_one, instance, options, toml};
use crate::keepalived::import_text;

const VIP: &str = "virtual_ipaddress {\n 192.0.2.10/24\n }";

/// Returns a file with one tracker and an instance that tracks it.
fn tracking(kind: &str, definition: &str, entry: &str) -> String {
    let block = if kind == "script" { "vrrp_script".to_owned() } else { format!("vrrp_track_{kind}") };
    let tracked = format!("priority 150\n state MASTER\n {VIP}\n track_{kind} {{\n t {entry}\n }}");
    format!("{block} t {{\n{definition}\n}}\n{}", instance("web", 7, &tracked))
}

fn command(section: &Value) -> Command {
    let mut argv = section["command"].as_array().expect("a command").iter().filter_map(Value::as_str);
    let mut command = Command::new(argv.next().expect("a program"));
    command.args(argv).env("BATON_NODE", "lb1");
    command
}

/// Runs the only check of a file.
fn passes(text: &str) -> bool {
    let (config, report, _) = import_one(text);
    let group = &config["group"][0];
    let check = &group.get("resource").or(group.get("track")).unwrap_or_else(|| panic!("{report}"))[0];
    command(check).stdout(Stdio::null()).status().expect("a command").success()
}

/// Asserts that exactly the lines marked with `# HERE` are reported as changed or left out.
fn assert_reported(text: &str) {
    let (_, report, _) = import_one(text);
    let mut reported = Vec::new();
    for entry in report.lines().filter(|entry| entry.contains(": changed") || entry.contains(": left out")) {
        let mut bounds =
            entry.split(':').nth(1).expect("a range").split('-').map(|n| n.parse::<usize>().expect("a line"));
        let first = bounds.next().expect("a line");
        reported.extend(first..=bounds.next().unwrap_or(first));
    }
    let marked: Vec<usize> =
        (1..).zip(text.lines()).filter(|(_, line)| line.ends_with("# HERE")).map(|(n, _)| n).collect();
    assert_eq!(reported, marked, "{text}\n{report}");
}

#[test]
fn an_unknown_word_is_reported_on_every_kind_of_line() {
    let text = format!(
        "global_defs {{\n script_user root root\n default_interface eth0\n vrrp_garp_master_refresh 9\n}}\n\
         vrrp_script s {{\n script /bin/true\n interval 2\n timeout 1\n weight 5\n rise 2\n fall 2\n user root root\n}}\n\
         vrrp_track_process p {{\n full_command\n quorum 2\n quorum_max 3\n delay 1\n process \"x\" # \n}}\n{}",
        instance(
            "web",
            7,
            &format!(
                "state BACKUP\n priority 9\n preempt_delay 4\n garp_master_refresh 9\n {VIP}\n track_script {{\n s weight 3\n }}\n \
                 track_process {{\n p\n }}\n virtual_routes {{\n 10.0.0.0/8 via 192.0.2.1\n }}\n virtual_rules {{\n \
                 from 192.0.2.10 table 5 priority 7\n }}\n notify_master /bin/true root root"
            )
        )
    );
    assert_reported(&text);
    let lines: Vec<&str> = text.lines().collect();
    for number in (0..lines.len()).filter(|n| !lines[*n].contains(['}', '#'])) {
        let mut changed = lines.clone();
        let (words, brace) = lines[number].strip_suffix('{').map_or((lines[number], ""), |words| (words, "{"));
        let line = format!("{words} surprise {brace} # HERE");
        changed[number] = &line;
        assert_reported(&changed.join("\n"));
    }
}

#[test]
fn settings_without_an_equivalent_are_reported() {
    for body in [
        "virtual_ipaddress {\n 192.0.2.11/24 no_track # HERE\n 192.0.2.12/24 noprefixroute # HERE\n }",
        "virtual_routes {\n 10.0.0.0/8 via 192.0.2.1 proto 99 # HERE\n 10.1.0.0/16 dev eth0 scope link\n }",
        "virtual_routes {\n 10.0.0.0/8 via 192.0.2.1\n 10.0.0.0/8 via 192.0.2.2 # HERE\n }",
        "virtual_routes {\n 10.0.0.0/8 via 192.0.2.1 tos 4 # HERE\n 10.1.0.0/16 dev eth0 src 192.0.2.99 # HERE\n }",
        "virtual_rules {\n from 192.0.2.10 table 5 # HERE\n }",
        "state MASTER\n nopreempt # HERE\n preempt_delay 5 # HERE",
        "garp_master_delay 10 # HERE\n strict_mode # HERE\n track_src_ip # HERE",
        "strict_mode off\n smtp_alert no",
        "smtp_alert # HERE",
        "notify_master \"/x/up.sh | logger\" # HERE",
        "notify_backup /x/down.sh www adm # HERE",
    ] {
        assert_reported(&instance("web", 7, &format!("{VIP}\n {body}")));
    }
    assert_reported(&tracking("script", "script /x/check.sh argument # HERE\n init_fail # HERE", ""));
    assert_reported(&tracking("file", "file /run/n # HERE\n init_file 1 overwrite # HERE", ""));
    assert_reported(&tracking("file", "file /run/n\n init_file", "weight 0"));
    assert_reported("vrrp_instance a {\n interface eth9 # HERE\n virtual_ipaddress {\n 192.0.2.1/24 dev eth0\n }\n}");
}

#[test]
fn imported_scripts_keep_their_result() {
    for (definition, entry, expected) in [
        ("script 'test -d /'", "", true),
        ("script \"test ${_BANG} -d /\"", "", false),
        ("script \"test '$HOME' = $HOME\"", "", true),
        ("script /bin/false\n weight 0 reverse", "", true),
        ("script /bin/false\n weight 0 reverse", "weight 0 reverse", true),
        ("script /bin/false\n weight 0 reverse", "weight 0 noreverse", false),
        ("script \"pgrep -f no-process-has-this-pattern\"\n weight 0 reverse", "", true),
    ] {
        assert_eq!(passes(&tracking("script", definition, entry)), expected, "{definition} / {entry}");
    }
}

#[test]
fn tracked_processes_are_matched_and_counted_like_keepalived() {
    let duration = format!("600.{}", std::process::id());
    let mut child = Command::new("sleep").arg(&duration).spawn().expect("a process");
    let results = [
        (format!("process sleep {duration}"), true),
        (format!("process sleep {duration}0"), false),
        (format!("process sleep {}", &duration[..duration.len() - 1]), false),
        (format!("process sleep {}\n param_match initial", &duration[..duration.len() - 1]), true),
        (format!("process sleep {duration}\n quorum 2"), false),
        (format!("process sleep {duration}\n quorum_max 1"), true),
        (format!("process sleep {duration}\n quorum_max 0"), false),
        (format!("process sleep {duration}\n weight 0 reverse"), false),
        (format!("process sleep {duration}0\n weight 0 reverse"), true),
        ("process no-such-name\n weight 0 reverse".to_owned(), true),
    ]
    .map(|(definition, expected)| (passes(&tracking("process", &definition, "")) == expected, definition));
    child.kill().and_then(|()| child.wait()).expect("the process exits");
    assert!(results.iter().all(|(is_right, _)| *is_right), "{results:?}");
}

#[test]
fn the_number_in_a_tracked_file_decides_the_check() {
    let dir = files(&[]);
    let file = dir.path().join("n");
    let text = |entry| tracking("file", &format!("file {}", file.display()), entry);
    assert!(passes(&text("weight 0")), "a missing file counts as 0");
    for (entry, factor) in [("", 1), ("weight -50", -50), ("weight 50 reverse", -50)] {
        let group = &import_one(&text(entry)).0["group"][0];
        assert_eq!(group["track"][0]["score_file"].as_str(), file.to_str(), "{entry}");
        assert_eq!(group["track"][0]["weight"].as_integer(), Some(factor), "{entry}");
    }
    for (content, entry, expected) in [
        ("0\n", "weight 0", true),
        ("text\n", "weight 0", true),
        ("3\n", "weight 0", false),
        ("3\n", "weight 0 reverse", true),
        ("1\n", "weight -254", false),
    ] {
        fs::write(&file, content).expect("a file");
        assert_eq!(passes(&text(entry)), expected, "{content} {entry}");
    }
}

#[test]
fn weights_move_a_group_only_where_keepalived_would() {
    let script = "vrrp_script t {\n script /bin/true\n weight -200\n}\n";
    let tracked = |more: &str| instance("web", 7, &format!("{VIP}\n track_script {{\n t\n }}\n {more}"));
    let (config, ..) = import_one(&format!("{script}{}", tracked("nopreempt")));
    assert_eq!((&config["group"][0]["stickiness"], config["group"][0].get("failback")), (&200.into(), None));
    let sync_group = |more: &str| format!("vrrp_sync_group g {{\n group {{\n web\n }}\n {more}\n}}\n");
    for (text, is_tracked) in [
        (tracked("priority 255"), false),
        (sync_group("") + &tracked(""), false),
        (sync_group("sync_group_tracking_weight") + &tracked(""), true),
    ] {
        let (config, report, _) = import_one(&format!("{script}{text}"));
        assert_eq!(config["group"][0].get("track").is_some(), is_tracked, "{report}");
    }
}

#[test]
fn notify_scripts_receive_the_names_of_their_instance_or_sync_group() {
    let member = |name, id| instance(name, id, "priority 150\n nopreempt\n notify \"/bin/echo 'a b'\"");
    let group = "vrrp_sync_group both {\n group {\n in\n out\n }\n notify /bin/echo\n}\n";
    let (config, report, _) = import_one(&format!("{group}{}{}", member("in", 1), member("out", 2)));
    let call = |script: &Value| {
        let output = command(script).args(["INSTANCE", "both", "MASTER", "150"]).output().expect("a command");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let calls: String = config["group"][0]["notify"].as_array().expect("scripts").iter().map(call).collect();
    assert_eq!(calls, "a b INSTANCE in MASTER 150\na b INSTANCE out MASTER 150\nGROUP both MASTER 0\n", "{report}");
    assert_eq!(config["group"][0]["prefer"], toml("lb1 = 150\nlb2 = 150"));
}

#[test]
fn routes_keep_their_family_and_the_gateway_of_each_node() {
    let file = |gateway| {
        let routes = format!("virtual_routes {{\n 10.0.0.0/8 via {gateway}\n inet6 default dev eth0 metric 5\n }}");
        instance("web", 7, &format!("{VIP}\n {routes}\n garp_master_refresh 60"))
    };
    let (config, report, _) = import(&files(&[("a.conf", &file("192.0.2.1")), ("b.conf", &file("192.0.2.2"))]));
    let group = &config["group"][0];
    assert_eq!(group["route"][0]["via"], toml("lb1 = '192.0.2.1'\nlb2 = '192.0.2.2'"), "{report}");
    assert_eq!((&group["route"][1]["to"], &group["announce_interval"]), (&"::/0".into(), &"60s".into()));
    assert!(report.contains(" 0 changed, 0 left out"), "{report}");
}

#[test]
fn references_to_a_macvlan_interface_use_its_parent() {
    let body = "use_vmac vrrp7 02:00:00:00:01\n virtual_ipaddress {\n 192.0.2.10/24 dev vrrp7\n }\n track_interface {\n vrrp7\n }";
    let (config, report, _) = import_one(&instance("web", 7, body));
    assert_eq!(config["voter"][0]["interfaces"], Value::Array(vec!["eth0".into()]), "{report}");
    assert_eq!(
        (&config["group"][0]["virtual_mac"], config["group"][0].get("resource")),
        (&"02:00:00:00:01:07".into(), None)
    );
}

#[test]
fn a_group_ignores_the_interfaces_that_keepalived_did_not_track() {
    let router = |n: u8, more: &str| {
        instance(&format!("r{n}"), n, &format!("virtual_ipaddress {{\n 10.{n}.0.1/24\n }}\n{more}"))
            .replace("eth0", &format!("eth{n}"))
    };
    let (config, report, _) =
        import_one(&(router(1, "track_interface {\n eth2\n }") + &router(2, "") + &router(3, "")));
    let group = &config["group"][0];
    assert_eq!((&group["fronts"], &group["resource"][0]["link"]), (&"own".into(), &"eth2".into()), "{report}");
}

#[test]
fn nested_multi_line_macros_see_their_own_definitions() {
    let text = "$ADDRESS= \\\n  192.0.${NET}.${HOST}/24 \\\n  ! a comment\n  192.0.${NET}.1${HOST}/24\n\
                $ROUTER= \\\n vrrp_instance r${NET} { \\\n  interface eth0 # a comment \\\n  virtual_router_id ${NET} \\\n  \
                virtual_ipaddress { \\\n   $HOST=1 \\\n   $ADDRESS \\\n   $HOST=2 \\\n   $ADDRESS \\\n  } \\\n }\n\
                ~LST(NET, 2, 3) $ROUTER\n";
    let (config, report, _) = import_one(text);
    let vips = |group: &Value| {
        let addresses = group["vip"].as_array().expect("VIPs").iter().filter_map(|vip| vip["address"].as_str());
        format!("{} {}", group["name"], addresses.collect::<Vec<_>>().join(" "))
    };
    assert_eq!(vips(&config["group"][1]), "\"r3\" 192.0.3.1/24 192.0.3.11/24 192.0.3.2/24 192.0.3.12/24", "{report}");
}

#[test]
fn pwd_is_the_directory_of_the_file_only_if_the_script_is_there() {
    let text = tracking("script", "script \"${_PWD}/check ${_INSTANCE}\"", "");
    let dir = files(&[("a.conf", &text), ("check", "")]);
    let script = |config: Value| config["group"][0]["resource"][0]["command"].clone();
    assert_eq!(script(import(&dir).0)[0], format!("{}/check", dir.path().display()).into());
    assert_eq!(script(import_one(&text).0), Value::Array(vec!["/etc/keepalived/check".into(), "lb1".into()]));
}

#[test]
fn nested_sequences_are_refused_quickly() {
    let started = Instant::now();
    let text = instance("web", 7, "virtual_ipaddress {\n~SEQ(a,4096) ~SEQ(b,4096) ~SEQ(c,4096) # none\n}");
    let error = import_text(&text, &options()).expect_err("too much text").to_string();
    assert!(error.contains("expand to too much text") && started.elapsed() < Duration::from_secs(60), "{error}");
}

#[test]
fn virtual_servers_stay_with_keepalived_in_the_group_of_their_address() {
    let other = instance("other", 8, "virtual_ipaddress {\n 192.0.2.9/24\n }");
    let server = "virtual_server 192.0.2.10 80 { # HERE\n lb_kind DR\n real_server 10.0.0.1 80 {\n weight 1\n }\n}\n";
    let text = format!("global_defs {{\n lvs_timeouts tcp 5\n}}\n{other}{}{server}", instance("web", 7, VIP));
    assert_reported(&text);
    let (config, ..) = import_one(&text);
    let resource = &config["group"][1]["resource"][0];
    assert_eq!((&resource["command"][1], &resource["everywhere"]), (&"--check".into(), &true.into()));
}

#[test]
fn email_notifications_become_an_alert_receiver() {
    let globals = "global_defs {\n notification_email {\n a@example.org\n b@example.org\n }\n \
         notification_email_from lb@example.org\n smtp_server 127.0.0.1 2525\n smtp_helo_name lb.example.org\n}\n";
    let text = |more: &str| format!("{globals}{}", instance("web", 7, &format!("{VIP}\n {more}")));
    assert_eq!(import_one(&text("")).0.get("alert"), None, "keepalived sends nothing without smtp_alert");
    let alert = &import_one(&text("smtp_alert")).0["alert"][0];
    assert_eq!(alert["mail_to"][1].as_str(), Some("b@example.org"));
    assert_eq!(alert["smtp_helo_name"].as_str(), Some("lb.example.org"));
    assert_eq!(alert["mail_from"].as_str(), Some("lb@example.org"));
    assert_eq!((alert["smtp_server"].as_str(), alert["smtp_tls"].as_str()), (Some("127.0.0.1:2525"), Some("none")));
}
