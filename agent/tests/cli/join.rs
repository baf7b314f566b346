//! Tests `baton cluster init` and `baton cluster join` as separate processes that communicate over
//! loopback.

use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Child, ChildStdout, Command, Output, Stdio},
};

use baton_config::ClusterKey;
use baton_joining::{
    client::JoinClient,
    machine,
    message::{Hello, PROTOCOL},
    token::Token,
};
use tempfile::TempDir;

fn cluster_command(file: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_baton"));
    command.arg("--config").arg(file).arg("cluster").args(args).env_remove("BATON_LOG").stdin(Stdio::null());
    command
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// A running `baton cluster init`.
struct Init {
    child: Child,
    out: BufReader<ChildStdout>,
    token: String,
}

impl Init {
    /// Starts the command and waits for its token.
    fn start(file: &Path, args: &[&str]) -> Self {
        let args = [&["init", "--listen", "127.0.0.1", "--port", "0"], args].concat();
        let mut child = cluster_command(file, &args).stdout(Stdio::piped()).spawn().unwrap();
        let mut out = BufReader::new(child.stdout.take().unwrap());
        let token = loop {
            let mut line = String::new();
            assert!(out.read_line(&mut line).unwrap() > 0, "init exited without a token");
            if let Some(token) = line.trim().strip_prefix("baton cluster join ") {
                break token.to_owned();
            }
        };
        Self { child, out, token }
    }

    /// Waits for the command to exit. Returns its exit code and the output after the token.
    fn wait(mut self) -> (Option<i32>, String) {
        let mut output = String::new();
        self.out.read_to_string(&mut output).unwrap();
        (self.child.wait().unwrap().code(), output)
    }
}

impl Drop for Init {
    fn drop(&mut self) {
        // The process has already exited, unless the test failed.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Returns a configuration path for each machine. Only the first file exists. Its nodes use the
/// interface `lo`, which every test machine has.
fn machines() -> (TempDir, [PathBuf; 4]) {
    let dir = tempfile::tempdir().unwrap();
    let files = ["lb1", "lb2", "arb", "other"].map(|name| dir.path().join(name).join("baton.toml"));
    let voter = |id: u8, name: &str, rest: &str| {
        format!("[[voter]]\nid = {id}\nname = \"{name}\"\nbackplane = [\"198.51.100.{id}\"]\n{rest}\n")
    };
    let node = "role = \"node\"\nfront = [\"lo\"]\n";
    let text = [
        "# Ours.\n[cluster]\nname = \"lb\"\nkey_file = \"cluster.key\"\n\n[this]\nname = \"lb1\" # the first\n\n"
            .to_owned(),
        voter(1, "lb1", node),
        voter(2, "lb2", node),
        voter(3, "arb", "role = \"arbiter\"\n"),
        "[[group]]\nname = \"web\"\nvip = [{ address = \"192.0.2.1/24\" }]\n".to_owned(),
    ];
    fs::create_dir(files[0].parent().unwrap()).unwrap();
    fs::write(&files[0], text.concat()).unwrap();
    (dir, files)
}

fn join(file: &Path, token: &str, args: &[&str]) -> Output {
    cluster_command(file, &[&["join", token], args].concat()).output().unwrap()
}

/// Asserts that joining fails with this exit code and message.
fn assert_join_refused(file: &Path, token: &str, args: &[&str], code: i32, expected: &str) {
    let out = join(file, token, args);
    let output = text(&out.stderr);
    assert_eq!(out.status.code(), Some(code), "{output}");
    assert!(output.contains(expected), "not \"{expected}\" in {output}");
}

fn key_file(file: &Path) -> PathBuf {
    file.with_file_name("cluster.key")
}

/// Returns the configuration digest, which is the last word that `baton check` prints.
fn digest(file: &Path) -> String {
    let out = Command::new(env!("CARGO_BIN_EXE_baton")).arg("check").arg(file).output().unwrap();
    assert_eq!(out.status.code(), Some(0), "{}", text(&out.stderr));
    text(&out.stdout).split_whitespace().last().unwrap().to_owned()
}

#[test]
fn machines_join_with_an_existing_configuration() {
    let (_dir, [lb1, lb2, arb, other]) = machines();
    let written = fs::read_to_string(&lb1).unwrap();
    let init = Init::start(&lb1, &[]);
    let token = init.token.clone();

    // A machine that is not invited, or cannot be identified, receives nothing.
    let known: Token = token.parse().unwrap();
    let wrong = Token::new(known.addresses.clone(), known.port).unwrap().to_string();
    assert_join_refused(&other, &wrong, &["--as", "lb2"], 3, "rejected the token");
    assert_join_refused(&other, &token, &[], 3, "none of the cluster's backplane addresses");
    assert_join_refused(&other, &token, &["--as", "lb3"], 3, "no member \"lb3\" (not joined yet: lb2, arb)");
    assert_join_refused(&other, &token, &["--as", "lb1"], 3, "lb1 is not invited");
    assert_join_refused(&other, &token, &["--as", "lb2", "--front", "eth77"], 3, "the interfaces of lb2 to lo");
    assert_join_refused(&other, &token[..20], &[], 2, "the token is incomplete or mistyped");
    assert_join_refused(&other, &token, &["--as", "lb2", "--start"], 2, "no systemd unit uses");
    assert!(!other.parent().unwrap().exists(), "nothing may be written");

    // A conflicting configuration is kept, and no key is written.
    fs::create_dir(lb2.parent().unwrap()).unwrap();
    fs::write(&lb2, "# mine\n").unwrap();
    assert_join_refused(&lb2, &token, &["--as", "lb2"], 1, "already exists with different content");
    assert_eq!(fs::read_to_string(&lb2).unwrap(), "# mine\n");
    assert!(!key_file(&lb2).exists());
    assert_join_refused(&other, &token, &["--as", "lb2"], 3, "another machine has already joined as lb2");
    let out = join(&lb2, &token, &["--as", "lb2", "--force"]);
    assert_eq!(out.status.code(), Some(0), "{}", text(&out.stderr));
    assert!(
        text(&out.stdout).contains("This machine has joined cluster lb as lb2. Next, run: baton agent --config"),
        "{}",
        text(&out.stdout)
    );
    assert_eq!(fs::read_to_string(lb2.with_file_name("baton.toml.old")).unwrap(), "# mine\n");
    assert_eq!(fs::read_to_string(&lb2).unwrap(), written.replace("\"lb1\" # the", "\"lb2\" # the"));
    for file in [&lb2, &key_file(&lb2), &key_file(&lb1)] {
        assert_eq!(fs::metadata(file).unwrap().permissions().mode() & 0o7777, 0o600, "{}", file.display());
    }
    assert_eq!(fs::read(key_file(&lb1)).unwrap(), fs::read(key_file(&lb2)).unwrap());
    assert_eq!(digest(&lb1), digest(&lb2));

    // Joining again is harmless.
    let again = join(&lb2, &token, &["--as", "lb2"]);
    assert_eq!(again.status.code(), Some(0), "{}", text(&again.stderr));
    assert!(text(&again.stdout).contains("baton.toml is already up to date"));

    // If the connection breaks before the files are written, the name stays reserved for the same
    // machine.
    let hello = Hello {
        protocol: PROTOCOL,
        keepalived: None,
        claim: machine::claim_id(&arb),
        name: Some("arb".into()),
        client_interfaces: Vec::new(),
        interfaces: Vec::new(),
    };
    let (guest, welcome) = JoinClient::request(&known, &hello, |_| {}).unwrap();
    assert_eq!(welcome.name, "arb");
    drop(guest);
    assert_join_refused(&other, &token, &["--as", "arb"], 3, "another machine has already joined as arb");
    assert_eq!(join(&arb, &token, &["--as", "arb"]).status.code(), Some(0));
    assert_eq!(digest(&arb), digest(&lb1));

    let (code, output) = init.wait();
    assert_eq!(code, Some(0), "{output}");
    for expected in
        ["without a valid token (1 so far)", "lb2 has joined", "arb has joined", "All members have joined. Next"]
    {
        assert!(output.contains(expected), "not \"{expected}\" in {output}");
    }
    assert_join_refused(&other, &token, &["--as", "lb2"], 4, "cannot connect to the inviting member");
}

#[test]
fn configuration_is_written_after_all_nodes_report_their_interfaces() {
    let (_dir, [_, lb1, lb2, arb]) = machines();
    let nodes = ["--node", "lb1=198.51.100.1", "--node", "lb2=198.51.100.2", "--arbiter", "arb=198.51.100.3"];
    let own = ["--as", "lb1", "--interface", "lo", "--set", "metrics=127.0.0.1:9421"];
    let init = Init::start(&lb1, &[&nodes[..], &["--vip", "web=192.0.2.1/24"], &own].concat());
    let token = init.token.clone();
    let waiting =
        cluster_command(&arb, &["join", &token, "--as", "arb"]).stderr(Stdio::piped()).stdout(Stdio::null()).spawn();
    let mut waiting = waiting.unwrap();
    let mut line = String::new();
    BufReader::new(waiting.stderr.as_mut().unwrap()).read_line(&mut line).unwrap();
    assert!(line.contains("waiting for lb2 to join"), "{line}");
    assert!(!lb1.exists() && !arb.exists(), "nothing may be written before the configuration is complete");

    let out = join(&lb2, &token, &["--as", "lb2", "--front", "lo"]);
    assert_eq!(out.status.code(), Some(0), "{}", text(&out.stderr));
    assert_eq!(waiting.wait().unwrap().code(), Some(0));
    let (code, output) = init.wait();
    assert_eq!(code, Some(0), "{output}");
    assert_eq!([digest(&lb1), digest(&lb2)], [digest(&arb), digest(&arb)]);
    assert!(fs::read_to_string(&lb1).unwrap().contains("metrics = \"127.0.0.1:9421\""));
    // The same command resumes, but different options do not change an existing cluster.
    let again = Init::start(&lb1, &[&nodes[..], &["--vip", "web=192.0.2.1/24", "--within", "1ms"], &own].concat());
    assert_eq!(again.wait().0, Some(5));
    let again = cluster_command(&lb1, &[&["init"], &nodes[..]].concat()).output().unwrap();
    assert_eq!(again.status.code(), Some(2));
    assert!(text(&again.stderr).contains("already exists and was not changed"), "{}", text(&again.stderr));
}

#[test]
fn init_names_the_keys_that_an_existing_file_needs_to_accept_changes() {
    let (_dir, [lb1, ..]) = machines();
    let options = ["--accept-changes", "--admin-key", "--within", "1ms"];
    let (refused, original) =
        (cluster_command(&lb1, &["init"]).args(options).output().unwrap(), fs::read_to_string(&lb1).unwrap());
    let (accept, key) = ("accept_changes = true", "admin_key_file = \"admin.key\"");
    assert_eq!(refused.status.code(), Some(2));
    assert!([accept, key].iter().all(|line| text(&refused.stderr).contains(line)), "{refused:?}");

    fs::write(&lb1, original.replace("[this]", &format!("{key}\n[this]\n{accept}"))).unwrap();
    assert_eq!(Init::start(&lb1, &options).wait().0, Some(5), "only the wait for the members may fail");
    assert!(lb1.with_file_name("admin.key").exists());
}

#[test]
fn each_node_of_a_pair_tests_the_fence_device_of_its_peer() {
    let (dir, [_, lb1, lb2, _]) = machines();
    let agent = dir.path().join("fence_strip");
    let script =
        "#!/bin/sh\nwhile read -r line; do case \"$line\" in ip=127.0.0.2) exit 1 ;; esac; done\necho 'Status: ON'\n";
    fs::write(&agent, script).unwrap();
    fs::set_permissions(&agent, fs::Permissions::from_mode(0o755)).unwrap();
    let fence = |node: &str, ip: &str| format!("{node}={},ip={ip}", agent.display());
    // The fence device of lb1 fails when lb2 tests it.
    let (first, second) = (fence("lb1", "127.0.0.2"), fence("lb2", "127.0.0.1"));
    let nodes = ["--node", "lb1=198.51.100.1", "--node", "lb2=198.51.100.2", "--vip", "web=192.0.2.1/24"];
    let own = ["--as", "lb1", "--front", "lo", "--fence", &first, "--fence", &second];
    let init = Init::start(&lb1, &[&nodes[..], &own].concat());
    let out = join(&lb2, &init.token, &["--as", "lb2", "--front", "lo"]);
    let output = text(&out.stderr);
    assert_eq!(out.status.code(), Some(0), "{output}");
    assert!(output.contains("power-lb1") && output.contains("then run `baton fence test`"), "{output}");
    let (code, output) = init.wait();
    assert_eq!(code, Some(0), "{output}");
    assert!(output.contains("power-lb2 is usable: lb2 is on\nAll members have joined"), "{output}");
}

#[test]
fn token_expires_and_remaining_members_can_be_invited_again() {
    let (_dir, [lb1, lb2, arb, _]) = machines();
    let init = Init::start(&lb1, &["--timeout", "1ms"]);
    let token = init.token.clone();
    let (code, _) = init.wait();
    assert_eq!(code, Some(5));
    assert_join_refused(&arb, &token, &["--as", "arb"], 4, "`baton member add` is still running there");

    let init = Init::start(&lb1, &["--only", "arb"]);
    assert_ne!(init.token, token);
    assert_join_refused(&lb2, &init.token, &["--as", "lb2"], 3, "lb2 is not invited");
    assert_eq!(join(&arb, &init.token, &["--as", "arb"]).status.code(), Some(0));
    assert_eq!(init.wait().0, Some(0));
}

#[test]
fn invalid_options_are_rejected_before_a_token_is_issued() {
    let (_dir, [lb1, new, ..]) = machines();
    for (file, args, expected) in [
        (&new, &["--as", "lb1"][..], "--node lb1=10.0.0.1 --node lb2=10.0.0.2"),
        (&new, &["--node", "lb1=10.0.0.1", "--node", "lb2=10.0.0.2"], "--tie-breaker network"),
        (&new, &["--node", "lb1"], "expected NAME=ADDRESS"),
        (&lb1, &["--only", "lb2"], "copy it from a member that has already joined"),
        (&lb1, &["--only", "lb9"], "invalid `--only lb9`"),
    ] {
        if expected.contains("lb9") {
            ClusterKey::generate(&key_file(&lb1)).unwrap();
        }
        let out = cluster_command(file, &[&["init"], args].concat()).output().unwrap();
        let output = text(&out.stderr);
        assert_eq!(out.status.code(), Some(2), "{output}");
        assert!(output.contains(expected), "not \"{expected}\" in {output}");
    }
    assert!(!new.exists() && !key_file(&new).exists());
}

#[test]
fn documented_init_commands_are_accepted() {
    let (_dir, [_, new, ..]) = machines();
    for page in ["README.md", "docs/getting-started/quick-start.md", "docs/operations/create-a-cluster.md"] {
        let page = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(page)).unwrap();
        let page = page.replace("\\\n", " ");
        let line =
            page.lines().find_map(|line| line.trim_start().strip_prefix("baton cluster init ")).expect("an example");
        // This machine has none of the documented addresses, and no other member will join.
        let here = ["--as", "lb1", "--front", "lo", "--listen", "127.0.0.1", "--port", "0", "--within", "1ms"];
        let out = cluster_command(&new, &["init"]).args(line.split_whitespace()).args(here).output().unwrap();
        let output = text(&out.stderr);
        assert_eq!(out.status.code(), Some(5), "{output}");
        let absent = if line.contains("--arbiter") { "lb2, arb" } else { "lb2" };
        assert!(output.contains(&format!("{absent} did not join within 1ms; nothing was written")), "{output}");
    }
}
