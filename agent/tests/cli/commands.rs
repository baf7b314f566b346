//! Tests commands that need no agent, with the built binary and real files.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Command, Output},
};

use tempfile::TempDir;

/// Runs `baton` with these arguments.
pub(super) fn baton(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_baton")).args(args).env_remove("BATON_LOG").output().unwrap()
}

pub(super) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
fn timeline_merges_the_records_of_all_members() {
    let dir = tempfile::tempdir().unwrap();
    let record = |by: &str, epoch: u64| {
        format!(
            r#"{{"seq":1,"recorded_by":"{by}","group":"web","epoch":{epoch},"cause":"silent","from":"lb1","to":"lb2","wall_ns":{epoch},"total_ns":5,"phases":[{{"phase":"committed","at_ns":10,"took_ns":0}}]}}"#
        )
    };
    let file = |name: &str, text: String| {
        let path = dir.path().join(name);
        fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let notice = r#"{"seq":3,"what":"group_blocked"}"#;
    let first = file("a", [record("lb2", 7), record("lb2", 8), notice.to_owned()].join("\n"));
    let second = file("b", [record("arbiter", 8), "cut o".to_owned()].join("\n"));
    let picture = text(&baton(&["timeline", &first, &second]).stdout);
    assert!(picture.starts_with("<svg") && picture.contains("web@8"), "{picture}");
    assert!(picture.find(">lb2<").unwrap() < picture.find(">arbiter<").unwrap(), "{picture}");
    assert!(text(&baton(&["timeline", &first, "--group", "web", "--epoch", "7"]).stdout).contains("web@7"));
    let nothing = baton(&["timeline", &file("c", notice.to_owned())]);
    assert_eq!(nothing.status.code(), Some(2));
    assert!(text(&nothing.stderr).contains("contains no failover"));
}

fn keygen(path: &Path) -> Output {
    baton(&["keygen", path.to_str().unwrap()])
}

/// Creates a directory with one valid key and several invalid ones.
pub(super) fn key_dir() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    assert!(keygen(&dir.path().join("cluster.key")).status.success());
    let good = fs::read_to_string(dir.path().join("cluster.key")).unwrap();
    for (name, content, mode) in [
        ("open.key", good.as_str(), 0o644),
        ("short.key", &format!("baton cluster key 1\n{}\n", "ab".repeat(16)), 0o600),
        ("garbage.key", "\u{1}\u{2}\u{3}", 0o600),
    ] {
        let path = dir.path().join(name);
        fs::write(&path, content).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
    }
    dir
}

/// Removes line breaks and frames from a diagnostic report, so that it can be searched for a
/// sentence.
fn flatten(report: &str) -> String {
    let words = report.split_whitespace().filter(|w| !matches!(*w, "|" | "│" | "x" | "×" | "!" | "⚠"));
    words.collect::<Vec<_>>().join(" ")
}

fn shipped(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../config").join(name)
}

#[test]
fn every_invalid_configuration_reports_exactly_the_expected_errors() {
    let dir = key_dir();
    let bad_dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cli/bad");
    let mut files: Vec<PathBuf> = fs::read_dir(bad_dir).unwrap().map(|e| e.unwrap().path()).collect();
    files.sort();
    assert!(files.len() >= 20, "{} files", files.len());
    for source in files {
        let content = fs::read_to_string(&source).unwrap();
        let file = dir.path().join(source.file_name().unwrap());
        // The report quotes lines of the file, so remove the expectations or they would match
        // themselves.
        let bare: Vec<&str> = content.lines().map(|l| l.split("#~").next().unwrap()).collect();
        fs::write(&file, bare.join("\n")).unwrap();
        let out = baton(&["check", file.to_str().unwrap()]);
        let report = text(&out.stderr);
        assert_eq!(out.status.code(), Some(2), "{}\n{report}", source.display());
        assert!(out.stdout.is_empty());
        let blocks: Vec<&str> = report.split("\nError: ").collect();
        // Each message after `#~` must be reported for its line, and no other error may be
        // reported.
        let mut expected = 0;
        for (number, line) in content.lines().enumerate() {
            for message in line.split("#~").skip(1).map(str::trim) {
                expected += 1;
                let location = format!("{}:{}:", file.display(), number + 1);
                assert!(
                    blocks.iter().any(|b| b.contains(&location) && flatten(b).contains(message)),
                    "{}: no \"{message}\" at {location} in\n{report}",
                    source.display()
                );
            }
        }
        let head = format!("{}: {expected} error{} ", file.display(), if expected == 1 { "" } else { "s" });
        assert!(flatten(&report).contains(&head), "{}: not \"{head}\" in\n{report}", source.display());
        assert_eq!(
            report.matches("help: ").count(),
            expected,
            "{}: every error needs a help line\n{report}",
            source.display()
        );
        // The agent refuses the file with the same report.
        let agent = baton(&["agent", "--config", file.to_str().unwrap()]);
        assert_eq!((agent.status.code(), text(&agent.stderr)), (Some(2), report), "{}", source.display());
    }
}

#[test]
fn shipped_examples_are_valid() {
    let dir = key_dir();
    let key = dir.path().join("cluster.key");
    let examples = fs::read_dir(shipped("")).unwrap().map(|entry| entry.unwrap().path());
    let examples: Vec<PathBuf> = examples.filter(|path| path.extension().is_some_and(|e| e == "toml")).collect();
    assert!(examples.len() >= 6, "{examples:?}");
    // Checking a DRBD resource requires DRBD's own configuration, which this machine does not have.
    // The tests of the resource kinds load these examples.
    let on_drbd = |path: &PathBuf| fs::read_to_string(path).unwrap().contains("kind = \"drbd\"");
    for example in examples.into_iter().filter(|path| !on_drbd(path)) {
        let content = fs::read_to_string(&example).unwrap().replace("/etc/baton/cluster.key", key.to_str().unwrap());
        let (_, second) = content.split_once("id = 2\nname = \"").unwrap();
        let (second, _) = second.split_once('"').unwrap();
        let file = dir.path().join("baton.toml");
        // An example may contain a password.
        baton_host::files::AtomicFile::volatile(&file).mode(0o600).write(&content).unwrap();
        let out = baton(&["check", file.to_str().unwrap(), "--name", second]);
        let (example, output) = (example.display(), text(&out.stdout));
        assert_eq!(out.status.code(), Some(0), "{example}: {}", text(&out.stderr));
        // The only expected warnings are about a shared volume without a fence, and about commands
        // and addresses that this machine does not have.
        let unsafe_volume = content.contains("fence = [\"unsafe\"]");
        let warnings = text(&out.stderr).lines().filter(|line| !line.contains(" this machine")).count();
        assert_eq!(warnings == 0, !unsafe_volume, "{example}: {}", text(&out.stderr));
        let voters = format!(" {} members, ", content.matches("\n[[voter]]\n").count());
        assert!(output.contains("is valid: cluster ") && output.contains(&voters), "{example}: {output}");
        assert!(output.contains(&format!("this member is {second}")), "{example}: {output}");
    }
}

#[test]
fn check_advises_a_failover_delay_until_the_operator_has_chosen_one() {
    let dir = key_dir();
    let example = fs::read_to_string(shipped("replicated-postgresql.toml")).unwrap();
    let example = example.replace("/etc/baton", dir.path().to_str().unwrap());
    let file = dir.path().join("baton.toml");
    let advises = |cluster: &str, group: &str| {
        let content = example.replace("failover_delay = \"3s\"", group);
        fs::write(&file, content.replace("[cluster]\n", &format!("[cluster]\n{cluster}\n"))).unwrap();
        let out = baton(&["check", file.to_str().unwrap(), "--name", "db1"]);
        assert_eq!(out.status.code(), Some(0), "{}", text(&out.stderr));
        text(&out.stderr).contains("stateful_failover_delay")
    };
    assert!(advises("", ""));
    assert!(!advises("", "failover_delay = \"0s\""));
    assert!(!advises("stateful_failover_delay = \"3s\"", ""));
    assert!(!advises("interval = \"1s\"\nlease = \"5s\"", ""));
}

#[test]
fn even_number_of_members_is_only_a_warning() {
    let dir = key_dir();
    let key = dir.path().join("cluster.key");
    let fourth =
        "\n[[voter]]\nid = 4\nname = \"second\"\nrole = \"arbiter\"\nbackplane = [\"10.0.0.4\", \"10.1.0.4\"]\n";
    let content =
        fs::read_to_string(shipped("lb-pair.toml")).unwrap().replace("/etc/baton/cluster.key", key.to_str().unwrap());
    let file = dir.path().join("baton.toml");
    fs::write(&file, content + fourth).unwrap();
    let out = baton(&["check", file.to_str().unwrap()]);
    assert_eq!(out.status.code(), Some(0));
    assert!(
        flatten(&text(&out.stderr)).contains("an even number of members (4) tolerates no more failures than 3 members"),
        "{}",
        text(&out.stderr)
    );
}

#[test]
fn ineffective_settings_cause_warnings() {
    let dir = key_dir();
    let key = dir.path().join("cluster.key");
    let content =
        fs::read_to_string(shipped("lb-pair.toml")).unwrap().replace("/etc/baton/cluster.key", key.to_str().unwrap());
    let file = dir.path().join("baton.toml");
    let track = "\n[[group.track]]\nname = \"up\"\nweight = 50\ncommand = [\"/nonexistent/check\"]\n";
    for (changed, words) in [
        (content.replace("failback = false", "failback = true"), "group \"web\" never fails back"),
        (content.replace("failback = false", "failback_delay = \"60s\""), "`failback` is not enabled"),
        (content.clone() + track, "the weighted checks never move group \"web\""),
        (content.clone() + track, "web/up: /nonexistent/check cannot be found"),
    ] {
        fs::write(&file, changed).unwrap();
        let out = baton(&["check", file.to_str().unwrap()]);
        assert_eq!(out.status.code(), Some(0), "{}", text(&out.stderr));
        assert!(flatten(&text(&out.stderr)).contains(words), "no \"{words}\" in {}", text(&out.stderr));
    }
}

#[test]
fn files_that_are_not_configurations_are_rejected() {
    let dir = key_dir();
    let binary = dir.path().join("binary.toml");
    fs::write(&binary, [0xff, 0xfe, 0, 1]).unwrap();
    let huge = dir.path().join("huge.toml");
    fs::write(&huge, "#".repeat(5 << 20)).unwrap();
    let latin = dir.path().join("latin.toml");
    fs::write(&latin, b"[cluster]\nname = \"B\xfcro\"\n").unwrap();
    let keepalived = dir.path().join("keepalived.conf");
    fs::write(&keepalived, "vrrp_instance web {\n  state MASTER\n}\n").unwrap();
    let empty = dir.path().join("empty.toml");
    fs::write(&empty, "").unwrap();
    for (path, words) in [
        (binary.as_path(), "the file is encoded as UTF-16"),
        (&latin, "latin.toml:2:"),
        (&keepalived, "this looks like a configuration file for keepalived"),
        (&huge, "the file is larger than 4 MiB"),
        (&empty, "missing section [cluster]"),
        (dir.path(), "not a regular file"),
        (Path::new("/nonexistent/baton.toml"), "cannot read the file"),
    ] {
        let out = baton(&["check", path.to_str().unwrap()]);
        assert_eq!(out.status.code(), Some(2));
        assert!(flatten(&text(&out.stderr)).contains(words), "{}", text(&out.stderr));
    }
}

#[test]
fn keygen_creates_a_private_key_and_never_overwrites() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("cluster.key");
    assert_eq!(keygen(&path).status.code(), Some(0));
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o7777, 0o600);
    let first = fs::read(&path).unwrap();
    let again = keygen(&path);
    assert_eq!(again.status.code(), Some(1));
    assert!(text(&again.stderr).contains("already exists and was not overwritten"));
    assert_eq!(fs::read(&path).unwrap(), first);
    // A dangling symbolic link is not followed.
    let link = dir.path().join("link.key");
    std::os::unix::fs::symlink(dir.path().join("target"), &link).unwrap();
    assert_eq!(keygen(&link).status.code(), Some(1));
    assert!(!dir.path().join("target").exists());
    let other = dir.path().join("other.key");
    assert!(baton(&["key", "generate", other.to_str().unwrap()]).status.success());
    assert_ne!(fs::read(&other).unwrap(), first, "keys are random");
}

#[test]
fn commands_exit_with_code_4_without_an_agent() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("control.sock");
    for command in [
        &["status"][..],
        &["events"],
        &["move", "web", "lb2"],
        &["standby", "lb1"],
        &["online", "lb1"],
        &["move", "web"],
        &["standby"],
        &["online"],
        &["reload"],
        &["restart"],
    ] {
        let args = [command, &["--socket", socket.to_str().unwrap()]].concat();
        let out = baton(&args);
        assert_eq!(out.status.code(), Some(4), "{args:?}");
        assert!(text(&out.stderr).contains("cannot connect to the agent at"), "{}", text(&out.stderr));
    }
}

#[test]
fn wrong_usage_is_code_2_and_help_is_code_0() {
    assert_eq!(baton(&["move"]).status.code(), Some(2));
    assert_eq!(baton(&["frobnicate"]).status.code(), Some(2));
    assert_eq!(baton(&[]).status.code(), Some(2));
    let help = baton(&["--help"]);
    assert_eq!(help.status.code(), Some(0));
    for word in ["agent", "status", "events", "move", "standby", "online", "check", "keygen", "Exit codes"] {
        assert!(text(&help.stdout).contains(word), "{word}");
    }
    assert!(text(&help.stdout).contains("\nMonitoring:\n  status  "), "{}", text(&help.stdout));
    assert!(text(&baton(&["help", "move"]).stdout).contains("\nExamples:\n"));
    let version = text(&baton(&["--version"]).stdout);
    assert_eq!(
        version,
        format!(
            "baton {} ({})\n",
            env!("CARGO_PKG_VERSION"),
            option_env!("BATON_COMMIT").unwrap_or(baton_commit::checked_out!())
        )
    );
}

#[test]
fn oversized_input_is_refused_briefly() {
    let many = |count: usize, line: &dyn Fn(usize) -> String| (0..count).map(line).collect::<String>();
    let ip = |n: usize| format!("172.16.{}.{}", n >> 8, n & 255);
    let instance = |body: &str| format!("vrrp_instance v {{\ninterface eth0\nvirtual_ipaddress {{\n{body}\n}}\n}}\n");
    let names = many(256, &|n| format!("\"g{n}\","));
    let routes = many(10_000, &|n| format!("[[group.route]]\nto = \"{}\"\n", ip(n)));
    let primitives = many(5_000, &|n| format!("<primitive id=\"r{n}\" class=\"systemd\" type=\"u\"/>"));
    let (check, keepalived, pacemaker) = (&["check"][..], &["import", "keepalived"][..], &["import", "pacemaker"][..]);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("input");
    for (command, text) in [
        (check, many(50_000, &|n| format!("k{n} = 1\n"))),
        (check, format!("{} = 1\n", "x".repeat(1_000_000))),
        (check, format!("[[group]]\nnames = [{names}]\n{routes}")),
        (keepalived, instance("~SEQ(a,4096) ~SEQ(b,4096) ~SEQ(c,4096) # none")),
        (keepalived, instance(&"~SEQ(a,1) ".repeat(5_000))),
        (keepalived, instance(&many(5_000, &|n| ip(n) + "\n"))),
        (pacemaker, format!("<cib><configuration><resources>{primitives}</resources></configuration></cib>")),
    ] {
        fs::write(&file, &text).unwrap();
        let output = std::process::Command::new(env!("CARGO_BIN_EXE_baton")).args(command).arg(&file).output().unwrap();
        let (code, bytes) = (output.status.code(), output.stdout.len() + output.stderr.len());
        assert!(matches!(code, Some(1 | 2)) && bytes < 100_000, "{}: {code:?}, {bytes} bytes", &text[..60]);
    }
}
