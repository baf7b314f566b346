//! Tests `baton plan` with the built binary.

use std::{
    fs,
    path::PathBuf,
    process::{Command, Output},
};

use tempfile::TempDir;

const FILE: &str = r#"
[cluster]
name = "stack"
key_file = "cluster.key"

[this]
name = "n1"
run_dir = "RUN"

[[voter]]
id = 1
name = "n1"
role = "node"
backplane = ["10.0.0.1"]
front = ["eth0"]
capacity = { cpu = 4, memory = "8GiB" }

[[voter]]
id = 2
name = "n2"
role = "node"
backplane = ["10.0.0.2"]
front = ["eth0"]
capacity = { cpu = 4, memory = "8GiB" }

[[voter]]
id = 3
name = "arbiter"
role = "arbiter"
backplane = ["10.0.0.3"]

[[group]]
name = "db"
prefer = { n2 = 10 }
needs = { cpu = 2, memory = "4GiB" }
vip = [{ address = "192.0.2.1/24" }]

[[group]]
name = "app"
after = ["db"]
with = ["db"]
vip = [{ address = "192.0.2.2/24" }]

[[group]]
name = "batch"
apart = ["db"]
needs = { memory = "6GiB" }
vip = [{ address = "192.0.2.3/24" }]
"#;

fn baton(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_baton")).args(args).env_remove("BATON_LOG").output().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn file() -> (TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    assert!(baton(&["keygen", dir.path().join("cluster.key").to_str().unwrap()]).status.success());
    let file = dir.path().join("baton.toml");
    fs::write(&file, FILE.replace("RUN", dir.path().to_str().unwrap())).unwrap();
    (dir, file)
}

#[test]
fn plan_shows_placement_reasons_and_steps() {
    let (_dir, file) = file();
    let out = baton(&["plan", file.to_str().unwrap()]);
    assert_eq!(out.status.code(), Some(0), "{}", text(&out.stderr));
    let expected = "\
Starting point: all nodes online and no groups running (the local agent is unreachable)

app    on n2: colocated with db
batch  on n1: best eligible node, score 0
db     on n2: best eligible node, score 10
1. start batch on n1
2. start db on n2
3. start app on n2, when db is running and db is on n2
";
    assert_eq!(text(&out.stdout), expected);
}

#[test]
fn simulated_changes_alter_the_plan() {
    let (_dir, file) = file();
    let file = file.to_str().unwrap();
    let down = text(&baton(&["plan", file, "--down", "n2"]).stdout);
    assert!(down.contains("db     on n1") && down.contains("batch  not placed"), "{down}");
    assert!(down.contains("app    on n1: colocated with db"), "{down}");
    let standby = text(&baton(&["plan", file, "--standby", "n1"]).stdout);
    assert!(standby.contains("n1: the node is in standby mode"), "{standby}");
    let json = baton(&["plan", file, "--json", "--empty"]);
    let plan: serde_json::Value = serde_json::from_slice(&json.stdout).unwrap();
    assert_eq!(plan["from"], "all nodes online and no groups running");
    assert_eq!(plan["places"]["app"]["node"], "n2");
    assert_eq!(plan["steps"][2]["waits"][0], "db is running");
    let moved = text(&baton(&["plan", file, "--down", "n1", "--move", "batch", "n2"]).stderr);
    assert!(moved.starts_with("baton: cannot move batch to n2: the group has no owner"), "{moved}");
}

#[test]
fn invalid_simulated_changes_are_refused() {
    let (_dir, file) = file();
    let file = file.to_str().unwrap();
    for (args, code, expected) in [
        (&["--down", "n3"][..], 2, "unknown node \"n3\" (did you mean \"n1\"?); the nodes are: n1, n2"),
        (&["--down", "arbiter"], 2, "unknown node \"arbiter\""),
        (&["--move", "dbb", "n1"], 2, "unknown group \"dbb\" (did you mean \"db\"?)"),
        (
            &["--move", "app", "n1"],
            3,
            "cannot move app to n1: the group must be colocated with db, which is not on the node",
        ),
        (
            &["--move", "db", "n1"],
            3,
            "cannot move db to n1: the node runs batch, which the group must be kept apart from",
        ),
        (&["--move", "app"], 2, "2 values required"),
    ] {
        let out = baton(&[&["plan", file][..], args].concat());
        assert_eq!(out.status.code(), Some(code), "{args:?}: {}", text(&out.stderr));
        assert!(text(&out.stderr).contains(expected), "{args:?}: {}", text(&out.stderr));
    }
}
