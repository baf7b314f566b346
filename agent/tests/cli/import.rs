//! Tests `baton import` with the built binary.

use std::{fs, os::unix::fs::PermissionsExt as _, process::Output};

use super::commands::{baton, key_dir, text};

const NODES: [&str; 6] = ["--node", "lb1=10.99.0.1", "--node", "lb2=10.99.0.2", "--arbiter", "arb=10.99.0.3"];

const PAIR: &str = "\
vrrp_instance web {
    state MASTER
    interface eth0
    virtual_router_id 51
    priority 150
    smtp_alert
    track_bfd { uplink }
    virtual_ipaddress { 192.0.2.10/24 }
}
";

fn import(arguments: &[&str]) -> Output {
    baton(&[&["import", "keepalived"], arguments].concat())
}

#[test]
fn imported_keepalived_configuration_passes_check() {
    let dir = key_dir();
    let (conf, toml) = (dir.path().join("keepalived.conf"), dir.path().join("baton.toml"));
    fs::write(&conf, PAIR).unwrap();
    let (source, toml) = (format!("lb1={}", conf.display()), toml.to_str().unwrap());
    let out = import(&[&[source.as_str(), "--output", toml], NODES.as_slice()].concat());
    let report = text(&out.stderr);
    assert_eq!(out.status.code(), Some(0), "{report}");
    assert!(
        report.contains("keepalived.conf:1: converted") && report.contains("keepalived.conf:7: left out: "),
        "{report}"
    );
    assert_eq!(fs::metadata(toml).unwrap().permissions().mode() & 0o777, 0o644);
    let out = baton(&["check", toml, "--name", "lb1"]);
    assert_eq!(out.status.code(), Some(0), "{}", text(&out.stderr));
    // An existing output file may have been edited, so it is not overwritten.
    let out = import(&[&[source.as_str(), "--output", toml, "--name", "other"], NODES.as_slice()].concat());
    assert_eq!(out.status.code(), Some(1), "{}", text(&out.stderr));
}

#[test]
fn check_reports_each_todo_placeholder_with_its_line() {
    let dir = key_dir();
    let conf = dir.path().join("keepalived.conf");
    fs::write(&conf, PAIR).unwrap();
    let out = import(&[conf.to_str().unwrap()]);
    let (toml, report) = (text(&out.stdout), text(&out.stderr));
    assert_eq!(out.status.code(), Some(0), "{report}");
    assert!(report.contains("Missing from the original configuration:"), "{report}");
    assert!(report.contains("--arbiter arbiter=ADDRESS"), "{report}");
    let file = dir.path().join("baton.toml");
    fs::write(&file, &toml).unwrap();
    let out = baton(&["check", file.to_str().unwrap()]);
    assert_eq!(out.status.code(), Some(2));
    for (number, _) in toml.lines().enumerate().filter(|(_, line)| line.contains("TODO")) {
        let location = format!("{}:{}:", file.display(), number + 1);
        assert!(text(&out.stderr).contains(&location), "{location}\n{}", text(&out.stderr));
    }
}

#[test]
fn unreadable_input_file_is_named_in_the_error() {
    let out = import(&["/nonexistent.conf"]);
    assert_eq!(out.status.code(), Some(2));
    assert!(text(&out.stderr).contains("cannot read /nonexistent.conf: "), "{}", text(&out.stderr));
}
