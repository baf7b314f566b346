//! Runs `baton doctor` on the test machine.

use std::{
    fs,
    process::{Command, Output},
};

use baton_doctor::{Finding, Proposal, Verdict};

fn baton(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_baton")).args(args).env_remove("BATON_LOG").output().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Runs `baton` in a new network namespace that has the configured interfaces.
fn baton_in_namespace(args: &[&str]) -> Output {
    const SETUP: &str = "ip link add bp0 type veth peer name far0 && ip link add front0 type veth peer name far1 && \
                           ip address add 10.9.0.1/24 dev bp0 && for d in bp0 far0 front0 far1; do ip link set $d up; done && exec \"$@\"";
    let baton = env!("CARGO_BIN_EXE_baton");
    let mut command = Command::new("unshare");
    command.args(["--net", "sh", "-c", SETUP, "sh", baton]).args(args).env_remove("BATON_LOG").output().unwrap()
}

/// Writes a configuration in which this machine is the first node.
fn configuration(dir: &std::path::Path) -> String {
    assert!(baton(&["keygen", dir.join("cluster.key").to_str().unwrap()]).status.success());
    let voter = |id: u8, role: &str, front: &str| {
        format!("[[voter]]\nid = {id}\nname = \"n{id}\"\nrole = \"{role}\"\nbackplane = [\"10.9.0.{id}\"]\n{front}\n")
    };
    let head = format!(
        "[cluster]\nname = \"doctor\"\nkey_file = \"cluster.key\"\n[this]\nname = \"n1\"\ndata_dir = \"{0}/data\"\nrun_dir = \"{0}\"\n",
        dir.display()
    );
    let voters =
        [voter(1, "node", "front = [\"front0\"]"), voter(2, "node", "front = [\"front0\"]"), voter(3, "arbiter", "")];
    let file = dir.join("baton.toml");
    fs::write(&file, head + &voters.concat() + "[[group]]\nname = \"web\"\nvip = [{ address = \"192.0.2.1/24\" }]\n")
        .unwrap();
    file.to_str().unwrap().to_owned()
}

#[test]
fn doctor_checks_and_measures_without_an_agent() {
    let dir = tempfile::tempdir().unwrap();
    let file = configuration(dir.path());
    let out = baton_in_namespace(&["--config", &file, "doctor", "--seconds", "1", "--json"]);
    let json: serde_json::Value =
        serde_json::from_slice(&out.stdout).unwrap_or_else(|e| panic!("{e}: {}", text(&out.stderr)));
    let findings: Vec<Finding> = serde_json::from_value(json["findings"].clone()).unwrap();
    let finding = |thing: &str| {
        findings.iter().find(|f| f.subject.starts_with(thing)).unwrap_or_else(|| panic!("no {thing} in {findings:?}"))
    };
    assert_eq!(finding("Linux").verdict, Verdict::Good, "{findings:?}");
    for thing in [
        "bpffs",
        "time namespace",
        "clock source",
        "real-time scheduling",
        "locked memory",
        "data_dir",
        "interface front0",
        "XDP on interface front0",
    ] {
        finding(thing);
    }
    assert_eq!(finding("backplane links").verdict, Verdict::Doubtful, "one link is a single point of failure");
    // Two nodes and an arbiter is the standard setup. It gets advice, not a warning.
    let probe = finding("VIP reachability probe");
    assert!(probe.verdict == Verdict::Good && probe.remedy.contains("probe_interface"), "{probe:?}");
    assert!(findings.iter().all(|f| f.verdict == Verdict::Good || !f.remedy.is_empty()), "{findings:?}");
    let bad = findings.iter().any(|f| f.verdict == Verdict::Bad);
    assert_eq!(out.status.code(), Some(if bad { 2 } else { 0 }), "{findings:?}");
    let proposal: Proposal = serde_json::from_value(json["proposal"].clone()).unwrap();
    assert!(proposal.lease >= 3 * proposal.interval && proposal.stall > 0, "{proposal:?}");
    assert!(!dir.path().join("data").exists(), "doctor must not leave files behind");
}

#[test]
fn doctor_reports_configuration_errors() {
    let dir = tempfile::tempdir().unwrap();
    let file = configuration(dir.path());
    let wrong = fs::read_to_string(&file).unwrap().replace("10.9.0.1", "203.0.113.77");
    fs::write(&file, wrong).unwrap();
    let out = baton_in_namespace(&["--config", &file, "doctor", "--seconds", "0"]);
    assert_eq!(out.status.code(), Some(2));
    let output = text(&out.stdout);
    assert!(output.contains("FAIL  network interfaces: backplane address 203.0.113.77"), "{output}");
    fs::write(&file, "[cluster]\n").unwrap();
    let out = baton(&["--config", &file, "doctor", "--seconds", "0"]);
    assert_eq!(out.status.code(), Some(2));
    assert!(text(&out.stderr).contains("key_file") && text(&out.stdout).contains("Linux"), "{}", text(&out.stderr));
    let out = baton(&["doctor", "--false-failovers-per-year", "0"]);
    assert!(out.status.code() == Some(2) && text(&out.stderr).contains("above 0"));
}
