//! Tests `baton fence` with a fake fence agent that keeps the power state in a file.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::{Duration, Instant},
};

use baton_config::ClusterKey;

const AGENT: &str = r#"#!/bin/sh
off="$(dirname "$0")/off"
while IFS='=' read -r name value; do
    [ "$name" != action ] || action=$value
done
case "$action" in
off) touch "$off" ;;
on) rm -f "$off" ;;
*) if [ -e "$off" ]; then echo "Status: OFF"; exit 2; fi; echo "Status: ON" ;;
esac
"#;

const CONFIGURATION: &str = r#"[cluster]
name = "lb"
key_file = "cluster.key"

[this]
name = "lb1"
run_dir = "RUN_DIR"
data_dir = "RUN_DIR/data"

[[voter]]
id = 1
name = "lb1"
role = "node"
backplane = ["198.51.100.1"]
front = ["lo"]

[[voter]]
id = 2
name = "lb2"
role = "node"
backplane = ["198.51.100.2"]
front = ["lo"]

[[voter]]
id = 3
name = "arb"
role = "arbiter"
backplane = ["198.51.100.3"]

[[fence_device]]
name = "strip"
agent = "AGENT"
plugs = { lb2 = "2" }

[[group]]
name = "web"
vip = [{ address = "192.0.2.1/24" }]
"#;

/// Runs a subcommand, and returns its exit code and output.
fn fence(file: &Path, arguments: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_baton"));
    let out = command.arg("--config").arg(file).arg("fence").args(arguments).env_remove("BATON_LOG").output().unwrap();
    (out.status.code(), String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned())
}

/// Creates a directory with a configuration and the given fence agent.
fn fixture(agent: &str) -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let (program, file) = (dir.path().join("fence_strip"), dir.path().join("baton.toml"));
    fs::write(&program, agent).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    let text = CONFIGURATION.replace("AGENT", program.to_str().unwrap());
    fs::write(&file, text.replace("RUN_DIR", dir.path().to_str().unwrap())).unwrap();
    ClusterKey::generate(&dir.path().join("cluster.key")).unwrap();
    (dir, file)
}

#[test]
fn fence_commands_query_and_change_the_power_state() {
    let (dir, file) = fixture(AGENT);
    let off = dir.path().join("off");

    for (arguments, code, expected) in [
        (&["list"][..], 0, "strip"),
        (&["test"], 0, "strip is usable: lb2 is on"),
        (&["status"], 0, "lb2 is on"),
        (&["status", "lb9"], 2, "unknown node \"lb9\""),
        (&["off", "lb1", "--yes"], 2, "lb1"),
        // Without a running agent, the command cannot check whether the node owns groups.
        (&["off", "lb2", "--yes"], 3, "--force"),
        (&["off", "lb2", "--force"], 2, "add --yes"),
    ] {
        let result = fence(&file, arguments);
        assert!(result.0 == Some(code) && result.1.contains(expected), "{arguments:?}: {result:?}");
        assert!(!off.exists(), "{arguments:?}");
    }
    for (arguments, expected, is_off) in [
        (&["off", "lb2", "--force", "--yes"][..], "lb2 was powered off by strip", true),
        (&["status", "lb2"], "lb2 is off", true),
        (&["on", "lb2", "--yes"], "lb2 is powered on", false),
        (&["reboot", "lb2", "--force", "--yes"], "lb2 is powered on", false),
    ] {
        let result = fence(&file, arguments);
        assert!(result.0 == Some(0) && result.1.contains(expected), "{arguments:?}: {result:?}");
        assert_eq!(off.exists(), is_off, "{arguments:?}");
    }
}

#[test]
fn a_reboot_postpones_the_automatic_power_on_and_never_keeps_a_node_off() {
    let observe = r#"off) d=$(dirname "$0")/data; flock -n "$d/power-off-2.lock" true || ls "$d" >"$off.seen"; "#;
    let (dir, file) = fixture(&AGENT.replace("off) ", observe));
    let result = fence(&file, &["reboot", "lb2", "--force", "--yes"]);
    assert_eq!(result.0, Some(0), "{}", result.1);
    // Other members would copy a marker, and keep the node off after a later fence.
    assert_eq!(fs::read_to_string(dir.path().join("off.seen")).unwrap(), "power-off-2.lock\n");
    assert!(!dir.path().join("off").exists());
}

/// A fence agent that works in a child process with its own session, as agents that drive a
/// terminal do. The child blocks until something is written to the FIFO `go`.
const SLOW_AGENT: &str = r#"#!/bin/sh
dir=$(dirname "$0")
mkfifo "$dir/go"
setsid sh -c 'touch "$1/begun"; read -r word <"$1/go"; touch "$1/off"' sh "$dir" &
wait
"#;

fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(20);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn killing_baton_terminates_the_fence_agent_and_its_children() {
    let (dir, file) = fixture(SLOW_AGENT);
    let dir_name = dir.path().to_str().unwrap().to_owned();
    let mut command = Command::new(env!("CARGO_BIN_EXE_baton"));
    let mut baton =
        command.arg("--config").arg(&file).args(["fence", "off", "lb2", "--force", "--yes"]).spawn().unwrap();
    wait_until("the fence agent has started", || dir.path().join("begun").exists());
    baton.kill().unwrap();
    baton.wait().unwrap();
    let is_running = || {
        let lines =
            fs::read_dir("/proc").unwrap().filter_map(|entry| fs::read(entry.ok()?.path().join("cmdline")).ok());
        lines.into_iter().any(|line| String::from_utf8_lossy(&line).contains(&dir_name))
    };
    wait_until("the fence agent and its children have exited", || !is_running());
    assert!(!dir.path().join("off").exists());
}

#[test]
fn validation_starts_a_slow_agent_once_and_warns_about_it() {
    let (dir, file) = fixture("#!/bin/sh\necho \"$*\" >>\"$0.calls\"\nsleep 5\n");
    let program = dir.path().join("fence_strip");
    let second = format!("[[fence_device]]\nname = 'other'\nagent = '{}'\nplugs.lb1 = '1'\n", program.display());
    fs::write(&file, fs::read_to_string(&file).unwrap() + &second).unwrap();

    let out = Command::new(env!("CARGO_BIN_EXE_baton")).arg("--config").arg(&file).arg("check").output().unwrap();
    let text = String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned();
    assert_eq!(fs::read_to_string(program.with_extension("calls")).unwrap(), "-o metadata\n", "{text}");
    assert_eq!(text.matches("/etc/hosts").count(), 1, "{text}");
}
