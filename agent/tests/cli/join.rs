//! `baton cluster init` and `baton cluster join` as users have them: two programs that talk over loopback.

use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Child, ChildStdout, Command, Output, Stdio},
};

use baton_config::ClusterKey;
use baton_joining::{
    devices,
    guest::Guest,
    message::{Hello, PROTOCOL},
    token::Token,
};
use tempfile::TempDir;

fn order(file: &Path, args: &[&str]) -> Command {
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
    /// Starts it, and waits for its token.
    fn start(file: &Path, args: &[&str]) -> Self {
        let args = [&["init", "--listen", "127.0.0.1", "--port", "0"], args].concat();
        let mut child = order(file, &args).stdout(Stdio::piped()).spawn().unwrap();
        let mut out = BufReader::new(child.stdout.take().unwrap());
        let token = loop {
            let mut line = String::new();
            assert!(out.read_line(&mut line).unwrap() > 0, "it ended without a token");
            if let Some(token) = line.trim().strip_prefix("baton cluster join ") {
                break token.to_owned();
            }
        };
        Self { child, out, token }
    }

    /// Waits for its end; its exit code, and what it said since.
    fn end(mut self) -> (Option<i32>, String) {
        let mut said = String::new();
        self.out.read_to_string(&mut said).unwrap();
        (self.child.wait().unwrap().code(), said)
    }
}

impl Drop for Init {
    fn drop(&mut self) {
        // It has ended by itself unless the test failed.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// A folder for each machine; in the first one's a configuration, whose nodes have a front that any machine has.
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
    order(file, &[&["join", token], args].concat()).output().unwrap()
}

/// Joins, and is refused with this exit code and these words.
fn refused(file: &Path, token: &str, args: &[&str], code: i32, words: &str) {
    let out = join(file, token, args);
    let said = text(&out.stderr);
    assert_eq!(out.status.code(), Some(code), "{said}");
    assert!(said.contains(words), "not \"{words}\" in {said}");
}

fn key_beside(file: &Path) -> PathBuf {
    file.with_file_name("cluster.key")
}

/// What `baton check` says of a file: its digest is the last word.
fn digest(file: &Path) -> String {
    let out = Command::new(env!("CARGO_BIN_EXE_baton")).arg("check").arg(file).output().unwrap();
    assert_eq!(out.status.code(), Some(0), "{}", text(&out.stderr));
    text(&out.stdout).split_whitespace().last().unwrap().to_owned()
}

#[test]
fn machines_join_a_configuration_that_is_there() {
    let (_dir, [lb1, lb2, arb, other]) = machines();
    let written = fs::read_to_string(&lb1).unwrap();
    let init = Init::start(&lb1, &[]);
    let token = init.token.clone();

    // Who is not invited, or not clear, gets nothing.
    let known: Token = token.parse().unwrap();
    let wrong = Token::new(known.addresses.clone(), known.port).unwrap().to_string();
    refused(&other, &wrong, &["--as", "lb2"], 3, "rejected the token");
    refused(&other, &token, &[], 3, "none of the cluster's backplane addresses");
    refused(&other, &token, &["--as", "lb3"], 3, "no member \"lb3\" (not joined yet: lb2, arb)");
    refused(&other, &token, &["--as", "lb1"], 3, "lb1 is not invited");
    refused(&other, &token, &["--as", "lb2", "--front", "eth77"], 3, "the interfaces of lb2 to lo");
    refused(&other, &token[..20], &[], 2, "the token is incomplete or mistyped");
    assert!(!other.parent().unwrap().exists(), "nothing was written");

    // Another configuration in the way stays, and so does the place for a key.
    fs::create_dir(lb2.parent().unwrap()).unwrap();
    fs::write(&lb2, "# mine\n").unwrap();
    refused(&lb2, &token, &["--as", "lb2"], 1, "already exists with different content");
    assert_eq!(fs::read_to_string(&lb2).unwrap(), "# mine\n");
    assert!(!key_beside(&lb2).exists());
    refused(&other, &token, &["--as", "lb2"], 3, "another machine has already joined as lb2");
    let out = join(&lb2, &token, &["--as", "lb2", "--force"]);
    assert_eq!(out.status.code(), Some(0), "{}", text(&out.stderr));
    assert!(
        text(&out.stdout).contains("This machine has joined cluster lb as lb2. Next, run: baton agent --config"),
        "{}",
        text(&out.stdout)
    );
    assert_eq!(fs::read_to_string(lb2.with_file_name("baton.toml.old")).unwrap(), "# mine\n");
    assert_eq!(fs::read_to_string(&lb2).unwrap(), written.replace("\"lb1\" # the", "\"lb2\" # the"));
    for file in [&lb2, &key_beside(&lb2), &key_beside(&lb1)] {
        assert_eq!(fs::metadata(file).unwrap().permissions().mode() & 0o7777, 0o600, "{}", file.display());
    }
    assert_eq!(fs::read(key_beside(&lb1)).unwrap(), fs::read(key_beside(&lb2)).unwrap());
    assert_eq!(digest(&lb1), digest(&lb2));

    // Once more does no harm.
    let again = join(&lb2, &token, &["--as", "lb2"]);
    assert_eq!(again.status.code(), Some(0), "{}", text(&again.stderr));
    assert!(text(&again.stdout).contains("baton.toml is already up to date"));

    // A connection that breaks before the files are written keeps the place for the same machine.
    let hello = Hello {
        protocol: PROTOCOL,
        claim: devices::claim(&arb),
        name: Some("arb".into()),
        front: Vec::new(),
        devices: Vec::new(),
    };
    let (guest, welcome) = Guest::ask(&known, &hello, |_| {}).unwrap();
    assert_eq!(welcome.name, "arb");
    drop(guest);
    refused(&other, &token, &["--as", "arb"], 3, "another machine has already joined as arb");
    assert_eq!(join(&arb, &token, &["--as", "arb"]).status.code(), Some(0));
    assert_eq!(digest(&arb), digest(&lb1));

    let (code, said) = init.end();
    assert_eq!(code, Some(0), "{said}");
    for words in
        ["without a valid token (1 so far)", "lb2 has joined", "arb has joined", "All members have joined. Next"]
    {
        assert!(said.contains(words), "not \"{words}\" in {said}");
    }
    refused(&other, &token, &["--as", "lb2"], 4, "cannot connect to the first member");
}

#[test]
fn a_configuration_is_written_when_all_nodes_have_said_where_their_clients_are() {
    let (_dir, [_, lb1, lb2, arb]) = machines();
    let nodes = ["--node", "lb1=198.51.100.1", "--node", "lb2=198.51.100.2", "--arbiter", "arb=198.51.100.3"];
    let own = ["--as", "lb1", "--interface", "lo", "--set", "metrics=127.0.0.1:9421"];
    let init = Init::start(&lb1, &[&nodes[..], &["--vip", "web=192.0.2.1/24"], &own].concat());
    let token = init.token.clone();
    let waits = order(&arb, &["join", &token, "--as", "arb"]).stderr(Stdio::piped()).stdout(Stdio::null()).spawn();
    let mut waits = waits.unwrap();
    let mut line = String::new();
    BufReader::new(waits.stderr.as_mut().unwrap()).read_line(&mut line).unwrap();
    assert!(line.contains("waiting for lb2 to join"), "{line}");
    assert!(!lb1.exists() && !arb.exists(), "nothing is written before it is complete");

    let out = join(&lb2, &token, &["--as", "lb2", "--front", "lo"]);
    assert_eq!(out.status.code(), Some(0), "{}", text(&out.stderr));
    assert_eq!(waits.wait().unwrap().code(), Some(0));
    let (code, said) = init.end();
    assert_eq!(code, Some(0), "{said}");
    assert_eq!([digest(&lb1), digest(&lb2)], [digest(&arb), digest(&arb)]);
    assert!(fs::read_to_string(&lb1).unwrap().contains("metrics = \"127.0.0.1:9421\""));
    // The same command goes on; another one does not change a cluster that is there.
    let again = Init::start(&lb1, &[&nodes[..], &["--vip", "web=192.0.2.1/24", "--within", "1ms"], &own].concat());
    assert_eq!(again.end().0, Some(5));
    let again = order(&lb1, &[&["init"], &nodes[..]].concat()).output().unwrap();
    assert_eq!(again.status.code(), Some(2));
    assert!(text(&again.stderr).contains("already exists and was not changed"), "{}", text(&again.stderr));
}

#[test]
fn two_machines_try_the_devices_that_switch_the_other_off() {
    let (dir, [_, lb1, lb2, _]) = machines();
    let agent = dir.path().join("fence_strip");
    let script =
        "#!/bin/sh\nwhile read -r line; do case \"$line\" in ip=127.0.0.2) exit 1 ;; esac; done\necho 'Status: ON'\n";
    fs::write(&agent, script).unwrap();
    fs::set_permissions(&agent, fs::Permissions::from_mode(0o755)).unwrap();
    let fence = |node: &str, ip: &str| format!("{node}={},ip={ip}", agent.display());
    // The first machine's device does not answer the second one.
    let (first, second) = (fence("lb1", "127.0.0.2"), fence("lb2", "127.0.0.1"));
    let nodes = ["--node", "lb1=198.51.100.1", "--node", "lb2=198.51.100.2", "--vip", "web=192.0.2.1/24"];
    let own = ["--as", "lb1", "--front", "lo", "--fence", &first, "--fence", &second];
    let init = Init::start(&lb1, &[&nodes[..], &own].concat());
    let out = join(&lb2, &init.token, &["--as", "lb2", "--front", "lo"]);
    let said = text(&out.stderr);
    assert_eq!(out.status.code(), Some(0), "{said}");
    assert!(said.contains("power-lb1") && said.contains("then run `baton fence test`"), "{said}");
    let (code, said) = init.end();
    assert_eq!(code, Some(0), "{said}");
    assert!(said.contains("power-lb2 is usable: lb2 is on\nAll members have joined"), "{said}");
}

#[test]
fn a_token_ends_with_its_time_and_the_rest_is_invited_anew() {
    let (_dir, [lb1, lb2, arb, _]) = machines();
    let init = Init::start(&lb1, &["--timeout", "1ms"]);
    let token = init.token.clone();
    let (code, _) = init.end();
    assert_eq!(code, Some(5));
    refused(&arb, &token, &["--as", "arb"], 4, "`baton cluster init` is still running there");

    let init = Init::start(&lb1, &["--only", "arb"]);
    assert_ne!(init.token, token);
    refused(&lb2, &init.token, &["--as", "lb2"], 3, "lb2 is not invited");
    assert_eq!(join(&arb, &init.token, &["--as", "arb"]).status.code(), Some(0));
    assert_eq!(init.end().0, Some(0));
}

#[test]
fn what_is_wrong_with_the_options_is_said_before_anybody_is_invited() {
    let (_dir, [lb1, new, ..]) = machines();
    for (file, args, words) in [
        (&new, &["--as", "lb1"][..], "--node lb1=10.0.0.1 --node lb2=10.0.0.2"),
        (&new, &["--node", "lb1=10.0.0.1", "--node", "lb2=10.0.0.2"], "a small cloud VM"),
        (&new, &["--node", "lb1"], "expected NAME=ADDRESS"),
        (&lb1, &["--only", "lb2"], "copy it from a member that has already joined"),
        (&lb1, &["--only", "lb9"], "invalid `--only lb9`"),
    ] {
        if words.contains("lb9") {
            ClusterKey::generate(&key_beside(&lb1)).unwrap();
        }
        let out = order(file, &[&["init"], args].concat()).output().unwrap();
        let said = text(&out.stderr);
        assert_eq!(out.status.code(), Some(2), "{said}");
        assert!(said.contains(words), "not \"{words}\" in {said}");
    }
    assert!(!new.exists() && !key_beside(&new).exists());
}

#[test]
fn the_commands_of_the_documentation_are_understood() {
    let (_dir, [_, new, ..]) = machines();
    for page in ["README.md", "docs/getting-started/quick-start.md", "docs/operations/create-a-cluster.md"] {
        let page = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(page)).unwrap();
        let page = page.replace("\\\n", " ");
        let line =
            page.lines().find_map(|line| line.trim_start().strip_prefix("baton cluster init ")).expect("an example");
        // On this machine, which has none of the addresses, and without anybody who would join.
        let here = ["--as", "lb1", "--front", "lo", "--listen", "127.0.0.1", "--port", "0", "--within", "1ms"];
        let out = order(&new, &["init"]).args(line.split_whitespace()).args(here).output().unwrap();
        let said = text(&out.stderr);
        assert_eq!(out.status.code(), Some(5), "{said}");
        assert!(said.contains("lb2, arb did not join within 1ms; nothing was written"), "{said}");
    }
}
