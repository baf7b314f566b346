//! Tests the command line against the agent's control and HTTP servers, and both servers against
//! malformed input.

mod groups;
mod operator;
mod page;
mod servers;

use std::{
    io::{Read as _, Write as _},
    os::unix::{fs::PermissionsExt as _, net::UnixStream},
    path::Path,
    process::{Command, Stdio},
    sync::mpsc,
    thread,
    time::Duration,
};

use baton_api::{
    control::{ControlError, ControlSocket},
    status::StatusReport,
};
use baton_cluster::ids::GroupId;
use baton_resources::Operation;
use baton_telemetry::{
    event::Event,
    notice::{Notice, NoticeKind},
};
use rand::{Rng as _, RngExt as _, SeedableRng as _, rngs::StdRng};

use self::servers::{Servers, record, report};

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Joins the lines that `baton status` wraps at 80 columns.
fn unwrapped(text: &str) -> String {
    text.replace("\n  ", " ")
}

#[test]
fn status_prints_a_table_or_json() {
    let servers = Servers::start();
    let out = servers.baton(&["status"]);
    let table = text(&out.stdout);
    assert_eq!(out.status.code(), Some(0), "{}", text(&out.stderr));
    for expected in [
        "Cluster: lb   Seen from: lb1",
        "3/3 members online",
        "192.0.2.10/24",
        "warning: the lease is not enforced",
        "warning: configuration mismatch with lb2",
    ] {
        assert!(table.contains(expected), "no \"{expected}\" in\n{table}");
    }
    assert!(!table.contains('\u{1b}'), "output to a pipe must not be colored");
    let verbose = text(&servers.baton(&["status", "--verbose"]).stdout);
    for expected in ["45ms of 50ms remaining", "(not enforced)", "192.0.2.10/24 (eth0)", "120us/400us", "10 of 1000"] {
        assert!(verbose.contains(expected), "no \"{expected}\" in\n{verbose}");
    }
    let json = servers.baton(&["status", "--json"]);
    let parsed: StatusReport = serde_json::from_slice(&json.stdout).unwrap();
    assert_eq!(parsed.groups, report().groups);

    servers.backend.status.lock().unwrap().quorum = false;
    let out = servers.baton(&["status"]);
    assert_eq!(out.status.code(), Some(4));
    assert!(text(&out.stdout).contains("Quorum: lost"));
}

#[test]
fn command_output_is_shown_in_the_cli_but_not_over_http() {
    let servers = Servers::start();
    let message = format!("the check failed: {}", baton_host::secrets::quote_output("s3cret\u{1b}[2J is wrong"));
    servers.backend.status.lock().unwrap().groups[0].why = message.clone();
    servers
        .backend
        .status
        .lock()
        .unwrap()
        .findings
        .push(baton_cluster::health::catalog::RESOURCE_WARNING.on_machine("lb1", message));
    for path in ["/", "/status"] {
        let page = servers.get(path, "*/*");
        assert!(
            page.contains("the check failed: (see the agent log on that node)") && !page.contains("s3cret"),
            "{page}"
        );
    }
    let table = text(&servers.baton(&["status"]).stdout);
    assert!(table.contains("“s3cret is wrong”") && !table.contains('\u{1b}'), "{table}");
}

#[test]
fn requests_are_executed_or_refused_with_a_reason() {
    let servers = Servers::start();
    let moved = servers.baton(&["move", "web", "lb2"]);
    assert_eq!(moved.status.code(), Some(0), "{}", text(&moved.stderr));
    assert_eq!(text(&moved.stdout), "web is running on lb2\n");
    for (args, code, expected) in [
        (["move", "webb", "lb2"], 3, "unknown group \"webb\" (did you mean \"web\"?); the groups are: web"),
        (["move", "web", "lb9"], 3, "unknown member \"lb9\" (did you mean \"lb1\"?)"),
        (["move", "web", "arbiter"], 3, "arbiter owns nothing"),
    ] {
        let out = servers.baton(&args);
        assert_eq!(out.status.code(), Some(code));
        assert!(text(&out.stderr).contains(expected), "{}", text(&out.stderr));
    }
    assert_eq!(servers.baton(&["standby", "lb2"]).status.code(), Some(0));
    assert_eq!(servers.backend.status.lock().unwrap().groups[0].owner.as_deref(), Some("lb1"));
    let status = unwrapped(&text(&servers.baton(&["status"]).stdout));
    assert!(status.contains("lb2 is in standby mode and cannot run groups. Run `baton online lb2`"), "{status}");
    assert_eq!(servers.baton(&["online", "lb2"]).status.code(), Some(0));
    servers.backend.status.lock().unwrap().quorum = false;
    assert_eq!(servers.baton(&["move", "web", "lb1"]).status.code(), Some(4));
}

/// Writes a configuration of the fake cluster with an additional group `db`, and returns its path.
fn config_with_db(servers: &Servers) -> String {
    let key = servers.dir.path().join("cluster.key");
    assert_eq!(servers.baton(&["keygen", key.to_str().unwrap()]).status.code(), Some(0));
    let file = servers.dir.path().join("plan.toml");
    let voter = |id: u8, name: &str, rest: &str| {
        format!("[[voter]]\nid = {id}\nname = \"{name}\"\nbackplane = [\"10.0.0.{id}\"]\n{rest}\n")
    };
    let node = "role = \"node\"\nfront = [\"eth0\"]";
    let group =
        |name: &str, id: u8| format!("[[group]]\nname = \"{name}\"\nvip = [{{ address = \"192.0.2.{id}/24\" }}]\n");
    let head = "[cluster]\nname = \"lb\"\nkey_file = \"cluster.key\"\n[this]\nname = \"lb1\"\n".to_owned();
    let voters = [voter(1, "lb1", node), voter(2, "lb2", node), voter(3, "arbiter", "role = \"arbiter\"")].concat();
    std::fs::write(&file, head + &voters + &group("web", 10) + &group("db", 11) + "after = [\"web\"]\n").unwrap();
    file.to_str().unwrap().to_owned()
}

#[test]
fn a_plan_starts_from_the_running_cluster() {
    let servers = Servers::start();
    let file = config_with_db(&servers);
    let out = servers.baton(&["plan", &file]);
    assert_eq!(out.status.code(), Some(0), "{}", text(&out.stderr));
    // The configuration of lb2 differs, so it is the last choice.
    let expected = "Starting point: the running cluster lb, as seen by lb1\n\n\
        db   on lb1: best eligible node, score 0\nweb  on lb1: unchanged\n1. start db on lb1\n";
    assert_eq!(text(&out.stdout), expected);
    let out = text(&servers.baton(&["plan", &file, "--down", "lb1"]).stdout);
    assert!(out.contains("1. start web on lb2\n2. start db on lb2, when web is running\n"), "{out}");
    let out = text(&servers.baton(&["plan", &file, "--move", "web", "lb2"]).stdout);
    assert!(out.contains("1. move web from lb1 to lb2\n2. start db on lb1, when web is running\n"), "{out}");
    servers.backend.status.lock().unwrap().voters[1].liveness = baton_api::status::Liveness::Unreachable;
    let out = servers.baton(&["plan", &file, "--move", "web", "lb2"]);
    assert_eq!(out.status.code(), Some(3));
    assert!(text(&out.stderr).contains("cannot move web to lb2: the node is unreachable"), "{}", text(&out.stderr));
    servers.backend.status.lock().unwrap().cluster = "other".into();
    let out = text(&servers.baton(&["plan", &file]).stdout);
    let expected = "Starting point: all nodes online and no groups running (the local agent belongs to cluster other)";
    assert!(out.starts_with(expected), "{out}");
}

#[test]
fn events_are_listed_and_streamed() {
    let servers = Servers::start();
    assert!(text(&servers.baton(&["events"]).stderr).contains("no matching events"));
    servers.backend.history.add(record(1));
    servers.backend.history.add(record(2));
    let output = text(&servers.baton(&["events"]).stdout);
    let expected = "#1 2024-12-31 23:59:59.999Z failover web@1: lb2 -> lb1, downtime 71 ms, \
        because the owner was unreachable";
    assert!(output.contains(expected), "{output}");
    assert_eq!(output.lines().count(), 2, "{output}");
    let output = text(&servers.baton(&["events", "--verbose"]).stdout);
    assert!(
        output.lines().any(|l| l.contains("71ms") && l.contains("+71ms") && l.contains("gratuitous ARP sent")),
        "{output}"
    );
    let json = text(&servers.baton(&["events", "--json", "--since", "1"]).stdout);
    assert_eq!(json.lines().count(), 1);
    assert_eq!(serde_json::from_str::<Event>(&json).unwrap().seq(), 2);

    let mut follower = Command::new(env!("CARGO_BIN_EXE_baton"))
        .args(["events", "--follow", "--json", "--socket", servers.socket().to_str().unwrap()])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let out = follower.stdout.take().unwrap();
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        for line in std::io::BufRead::lines(std::io::BufReader::new(out)) {
            if sender.send(serde_json::from_str::<Event>(&line.unwrap()).unwrap().seq()).is_err() {
                return;
            }
        }
    });
    let limit = Duration::from_secs(20);
    assert_eq!((receiver.recv_timeout(limit), receiver.recv_timeout(limit)), (Ok(1), Ok(2)));
    servers.backend.history.add(record(3));
    assert_eq!(receiver.recv_timeout(limit), Ok(3));
    follower.kill().unwrap();
    follower.wait().unwrap();
}

#[test]
fn events_are_selected_by_age_and_by_time() {
    let servers = Servers::start();
    servers.backend.history.add(record(1));
    let wall_ns = baton_host::clock::unix_time().as_unix_seconds() * 1_000_000_000;
    servers.backend.history.add(Notice { wall_ns, ..Notice::new(NoticeKind::ReloadFailed, "two\nlines".into()) });
    for options in [&[][..], &["--json"], &["--cluster"], &["--local"]] {
        let lines =
            |since| text(&servers.baton(&[&["events", "--since", since], options].concat()).stdout).lines().count();
        assert_eq!([lines("1h"), lines("2025-01-01"), lines("2024-12-31 23:59")], [1, 1, 2], "{options:?}");
    }
    for (since, expected) in [("soon", "expected an age"), ("1", "cannot be used with an event number")] {
        let refused = servers.baton(&["events", "--cluster", "--since", since]);
        assert_eq!(refused.status.code(), servers.baton(&["events", "--cluster", "--local"]).status.code());
        assert!(text(&refused.stderr).contains(expected), "{refused:?}");
    }
}

#[test]
fn events_include_notices_as_well_as_failovers() {
    let servers = Servers::start();
    let (web, db) = (GroupId::new("web"), GroupId::new("db"));
    servers.backend.history.add(record(1));
    // Events are listed by time.
    let add = |notice: Notice| servers.backend.history.add(Notice { wall_ns: record(1).wall_ns + 1, ..notice });
    add(Notice::failed(&db, "data", Operation::Start, "start of db/data: it is busy; end it"));
    add(Notice::for_group(NoticeKind::GroupStopped, &web, ""));
    let output = text(&servers.baton(&["events"]).stdout);
    let last: Vec<&str> = output.lines().rev().take(2).collect();
    assert!(
        last[1].contains("db/data failed on") && last[1].ends_with("(start): start of db/data: it is busy; end it")
    );
    assert!(last[0].contains("#3 ") && last[0].ends_with("an operator stopped web"), "{output}");
    let lines = |options: &[&str]| {
        let arguments = [&["events", "--json"], options].concat();
        text(&servers.baton(&arguments).stdout).lines().count()
    };
    assert_eq!(
        [lines(&[]), lines(&["--failovers"]), lines(&["--group", "web"]), lines(&["--since", "2"])],
        [3, 1, 2, 1]
    );
    let metrics = servers.get("/metrics", "text/plain");
    let sample = "baton_events_total{event=\"resource_failed\",group=\"db\",resource=\"data\"} 1";
    assert!(metrics.contains(sample), "{metrics}");
    assert!(servers.get("/", "text/html").contains("an operator stopped web"));
}

#[test]
fn control_socket_rejects_malformed_requests() {
    let servers = Servers::start();
    let bad = |bytes: &[u8]| {
        let response = servers.send_raw(bytes);
        assert!(
            response.contains("\"kind\":\"bad_request\""),
            "{:?} -> {response}",
            text(&bytes[..bytes.len().min(60)])
        );
        response
    };
    bad(b"\n");
    bad(b"{\"request\":\"stat");
    bad(b"{\"request\":\"frobnicate\"}\n");
    bad(b"{\"request\":\"move\",\"group\":\"web\"}\n");
    bad(b"{\"request\":\"move\",\"group\":\"web\",\"node\":\"lb2\",\"farce\":true}\n");
    bad(b"{\"request\":\"events\",\"since\":-1}\n");
    bad(&[b"[".repeat(4000), b"\n".to_vec()].concat());
    assert!(bad(&b"x".repeat(1 << 20)).contains("the limit is 4096 bytes"));
    assert_eq!(servers.send_raw(b""), "");
    // A connection stays usable after an invalid request, and requests can be pipelined.
    let response = servers.send_raw(b"nonsense\n{\"request\":\"status\"}\n{\"request\":\"events\"}\n");
    let lines: Vec<&str> = response.lines().collect();
    assert_eq!(lines.len(), 3, "{response}");
    for (line, start) in
        lines.iter().zip(["{\"response\":\"error\"", "{\"response\":\"status\"", "{\"response\":\"end\""])
    {
        assert!(line.starts_with(start), "{line}");
    }
    let seed = rand::make_rng::<StdRng>().random();
    let mut random = StdRng::seed_from_u64(seed);
    for _ in 0..200 {
        let mut bytes = vec![0; random.random_range(0..8_000)];
        random.fill_bytes(&mut bytes);
        let response = servers.send_raw(&bytes);
        assert!(response.lines().all(|l| l.contains("bad_request")), "seed {seed}: {response}");
    }
    servers.assert_responsive();
}

#[test]
fn idle_clients_do_not_block_the_control_socket_permanently() {
    let servers = Servers::start();
    let clients: Vec<UnixStream> = (0..40).map(|_| servers.connect()).collect();
    // Clients above the connection limit get a `busy` error. The others are disconnected when they
    // time out.
    let output: Vec<String> = clients
        .into_iter()
        .map(|mut stream| {
            let mut response = String::new();
            drop(stream.read_to_string(&mut response));
            response
        })
        .collect();
    assert_eq!(output.iter().filter(|a| a.contains("\"kind\":\"busy\"")).count(), 8, "{output:?}");
    servers.assert_responsive();
}

#[test]
fn control_socket_is_root_only_and_exclusive_to_one_agent() {
    let servers = Servers::start();
    let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o7777;
    assert_eq!(mode(&servers.socket()), 0o600);
    assert_eq!(mode(servers.socket().parent().unwrap()), 0o700);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let _inside = runtime.enter();
    assert!(matches!(ControlSocket::bind(&servers.socket()), Err(ControlError::InUse { .. })));
    let file = servers.dir.path().join("file");
    std::fs::write(&file, "precious").unwrap();
    assert!(matches!(ControlSocket::bind(&file), Err(ControlError::NotASocket { .. })));
    assert_eq!(std::fs::read(&file).unwrap(), b"precious");
    // A stale socket of a crashed agent is replaced.
    let stale = servers.dir.path().join("stale.sock");
    drop(std::os::unix::net::UnixListener::bind(&stale).unwrap());
    // A child process of another test may hold a copy of the descriptor until it calls `exec`.
    while std::os::unix::net::UnixStream::connect(&stale).is_ok() {
        std::thread::sleep(std::time::Duration::from_millis(1));
    }
    assert!(stale.exists());
    let control = ControlSocket::bind(&stale).unwrap();
    drop(control);
    assert!(!stale.exists(), "dropping the server must remove the socket");
}

/// Sends requests as an unprivileged user in group `gid`. Linux keeps credentials per thread, so
/// only a temporary thread changes its identity.
fn send_with_gid(gid: u32, socket: std::path::PathBuf, requests: &'static str) -> std::io::Result<String> {
    std::thread::spawn(move || {
        rustix::thread::set_thread_groups(&[])?;
        rustix::thread::set_thread_gid(rustix::fs::Gid::from_raw(gid))?;
        rustix::thread::set_thread_uid(rustix::fs::Uid::from_raw(65_533))?;
        let mut stream = std::os::unix::net::UnixStream::connect(socket)?;
        stream.write_all(requests.as_bytes())?;
        stream.shutdown(std::net::Shutdown::Write)?;
        let mut responses = String::new();
        stream.read_to_string(&mut responses)?;
        Ok(responses)
    })
    .join()
    .unwrap()
}

#[test]
fn status_group_has_read_only_access() {
    let servers = Servers::start();
    std::fs::set_permissions(servers.dir.path(), std::fs::Permissions::from_mode(0o711)).unwrap();
    let socket = servers.dir.path().join("shown/control.sock");
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let inside = runtime.enter();
    let control = ControlSocket::bind(&socket).unwrap();
    assert!(matches!(
        ControlSocket::bind(&servers.dir.path().join("x")).unwrap().allow_read_access("no-such-group"),
        Err(ControlError::UnknownGroup { .. })
    ));
    let mut control = control;
    control.allow_read_access("daemon").unwrap();
    let backend = servers.backend.clone();
    runtime.spawn(async move { control.serve(backend).await });
    drop(inside);
    const REQUESTS: &str = "{\"request\":\"status\"}\n{\"request\":\"standby\",\"node\":\"lb1\",\"on\":true}\n";
    // On Debian, the group "daemon" has GID 1.
    let responses = send_with_gid(1, socket.clone(), REQUESTS).unwrap();
    let [status, standby] = responses.lines().collect::<Vec<_>>()[..] else { panic!("{responses}") };
    assert!(status.contains("\"response\":\"status\""), "{status}");
    assert!(
        standby.contains("\"kind\":\"refused\"") && standby.contains("only root can change the cluster"),
        "{standby}"
    );
    let unauthorized = send_with_gid(65_533, socket, REQUESTS);
    assert_eq!(unauthorized.unwrap_err().kind(), std::io::ErrorKind::PermissionDenied);
}

#[test]
fn http_serves_metrics_status_and_a_page() {
    let servers = Servers::start();
    servers.backend.history.add(record(1));
    let body = |response: String| response.split_once("\r\n\r\n").unwrap().1.to_owned();
    let classic = servers.get("/metrics", "text/plain");
    assert!(classic.contains("content-type: text/plain; version=0.0.4"), "{classic}");
    let mut promtool = Command::new("promtool")
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    promtool.stdin.take().unwrap().write_all(body(classic.clone()).as_bytes()).unwrap();
    let checked = promtool.wait_with_output().unwrap();
    assert!(
        checked.status.success() && checked.stdout.is_empty() && checked.stderr.is_empty(),
        "{}{}",
        text(&checked.stdout),
        text(&checked.stderr)
    );
    assert!(classic.contains("baton_failovers_total{cause=\"silent\"} 1"));
    let open = servers.get("/metrics", "application/openmetrics-text; version=1.0.0");
    assert!(open.contains("content-type: application/openmetrics-text") && open.ends_with("# EOF\n"), "{open}");
    let status: StatusReport = serde_json::from_str(&body(servers.get("/status", "*/*"))).unwrap();
    assert_eq!(status.node, "lb1");
    let page = servers.get("/", "text/html");
    assert!(
        page.contains("default-src 'none'")
            && page.contains(r#"<th>web<td><b class="well">serving</b>"#)
            && page.contains("lb2 → lb1"),
        "{page}"
    );
    assert_eq!(page.matches("src=").count(), 1, "the page must load only its script");
    assert!(servers.get("/live.js", "*/*").contains("EventSource"));
    assert!(servers.get("/nothing", "*/*").starts_with("HTTP/1.1 404"));
}

#[test]
fn http_server_survives_malformed_requests() {
    let servers = Servers::start();
    let seed = rand::make_rng::<StdRng>().random();
    let mut random = StdRng::seed_from_u64(seed);
    for _ in 0..100 {
        let mut bytes = vec![0; random.random_range(0..8_000)];
        random.fill_bytes(&mut bytes);
        let response = servers.http(&bytes);
        assert!(!response.starts_with("HTTP/1.1 200"), "seed {seed}: {response}");
    }
    let long = "x".repeat(1 << 20);
    let post = format!(
        "POST /status HTTP/1.1\r\nHost: x\r\nContent-Length: 1000000\r\nConnection: close\r\n\r\n{}",
        &long[..100_000]
    );
    for (bytes, code) in [
        (format!("GET /{long} HTTP/1.1\r\nHost: x\r\n\r\n"), "HTTP/1.1 4"),
        (format!("GET / HTTP/1.1\r\nHost: x\r\nX: {long}\r\n\r\n"), "HTTP/1.1 431"),
        (post, "HTTP/1.1 405"),
        ("GET / HTTP/9.9\r\n\r\n".to_owned(), "HTTP/1.1 400"),
    ] {
        let response = servers.http(bytes.as_bytes());
        assert!(response.is_empty() || response.starts_with(code), "{}", &response[..response.len().min(80)]);
    }
    assert!(!servers.http(b"GET / HTTP/1.1\r\nHos").starts_with("HTTP/1.1 200"));
    servers.assert_responsive();
}
