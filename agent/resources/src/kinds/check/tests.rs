//! Tests of health checks with real loopback sockets and real commands.

use std::{
    io::{BufRead as _, BufReader},
    net::IpAddr,
    path::Path,
    process::{Command, Stdio},
};

use config::{Http, Probe, Tls};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};

use super::*;
use crate::{ResourceEvent, common::tests::*};

fn check(dir: &Path, probe: Probe, scope: Scope, timeout_ms: u64) -> (Check, Arc<Mutex<Vec<ResourceEvent>>>) {
    let events = Arc::new(Mutex::new(Vec::new()));
    let sink = Arc::clone(&events);
    let notifier = Notifier::new(move |event| sink.lock().unwrap().push(event));
    let timeout_ns = timeout_ms * 1_000_000;
    let (interval_ns, has_monitor_interval) = (1_000_000, false);
    let spec =
        config::Check { probe, fall: 2, rise: 2, interval_ns, has_monitor_interval, timeout_ns, scope, user: None };
    let mut common = common(dir, "unit");
    common.timeouts.start = Duration::from_secs(2);
    (Check::new(&common, spec, &notifier), events)
}

/// Waits until the last reported state is passing or failing, as requested.
async fn wait_for_state(events: &Mutex<Vec<ResourceEvent>>, passing: bool) {
    until(|| match events.lock().unwrap().last().map(|event| &event.kind) {
        Some(HealthEvent::Checked(CheckState::Passing)) => passing,
        Some(HealthEvent::Checked(CheckState::Failing(_))) => !passing,
        _ => false,
    })
    .await;
}

/// Starts a server that sends the same response on every connection. Returns its address and the
/// requests that it has received.
async fn server(response: &'static [u8]) -> (String, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let requests = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&requests);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut bytes = [0; 1024];
            let n = stream.read(&mut bytes).await.unwrap_or(0);
            log.lock().unwrap().push(String::from_utf8_lossy(&bytes[..n]).into_owned());
            // The client may close the connection before it has read everything.
            drop(stream.write_all(response).await);
        }
    });
    (address, requests)
}

fn page(address: &str, status: Option<u16>, contains: Option<&str>) -> Probe {
    let contains = contains.map(str::to_owned);
    let host = "web.example".into();
    Probe::Http(Http { address: address.to_owned(), host, path: "/up?x=1".into(), status, contains, tls: None })
}

async fn probe_once(dir: &Path, probe: Probe) -> Result<(), String> {
    let (check, _) = check(dir, probe, Scope::Group, 20_000);
    let prober = &check.shared.prober;
    prober.probe().await.map_err(|reason| prober.describe_failure(2, &reason))
}

/// Runs three checks with one script until each has had 10 results. Returns the runs and whether any overlapped.
async fn run_in_three_groups(script: &str) -> (usize, bool) {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("script");
    let text = format!(
        "cd {}; echo >>runs; mkdir busy || touch overlap; sleep 0.05; rmdir busy; {script}",
        dir.path().display()
    );
    std::fs::write(&file, text).unwrap();
    let probe = Probe::Command(vec!["/bin/sh".into(), file.display().to_string()]);
    let spec = config::Check {
        interval_ns: 50_000_000,
        ..check(dir.path(), probe, Scope::Node, 20_000).0.shared.prober.spec.clone()
    };
    let run = async |group: &str| {
        let prober = Prober::for_resource(
            ResourceInfo { group: baton_types::ids::GroupId::new(group), ..common(dir.path(), "unit") },
            spec.clone(),
        );
        let mut series = Series::new(1, 1, CheckState::Pending);
        for _ in 0..10 {
            series.probe(&prober, Clients::default).await.unwrap();
            series.pause(&prober, Duration::from_nanos(spec.interval_ns)).await;
        }
    };
    tokio::join!(run("a"), run("b"), run("c"));
    (std::fs::read(dir.path().join("runs")).unwrap().len(), dir.path().join("overlap").exists())
}

#[test]
fn identical_checks_share_their_probes_unless_the_script_asks_for_its_group() {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let (runs, has_overlapped) = run_in_three_groups("true").await;
        assert!((10..=12).contains(&runs) && !has_overlapped, "{runs} runs");
        assert_eq!(run_in_three_groups("test $BATON_GROUP").await.0, 30);
    });
}

#[test]
fn passing_check_starts_monitors_and_stops() {
    let dir = tempfile::tempdir().unwrap();
    block_on(async {
        let (address, _) = server(b"").await;
        let (mut check, events) = check(dir.path(), Probe::Tcp(address), Scope::Group, 20_000);
        assert_eq!(done(check.probe()).await, Ok(Health::Stopped));
        assert_eq!(done(check.monitor()).await, Ok(Health::Stopped));
        done(check.start(&context(1))).await.unwrap();
        assert_eq!(done(check.monitor()).await, Ok(Health::Running));
        assert_eq!(done(check.readiness()).await, Ok(Readiness::Ready));
        done(check.start_standby()).await.unwrap();
        done(check.stop(&context(1))).await.unwrap();
        assert_eq!(done(check.probe()).await, Ok(Health::Stopped));
        assert_eq!(events.lock().unwrap().len(), 1);
    });
}

#[test]
fn closed_port_fails_the_start_with_its_address() {
    let dir = tempfile::tempdir().unwrap();
    block_on(async {
        // Binding without listening reserves the port and refuses connections.
        let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
        socket.bind(&"127.0.0.1:0".parse::<std::net::SocketAddr>().unwrap().into()).unwrap();
        let address = socket.local_addr().unwrap().as_socket().unwrap().to_string();
        let (mut check, _) = check(dir.path(), Probe::Tcp(address.clone()), Scope::Group, 20_000);
        let error = done(check.start(&context(1))).await.unwrap_err().to_string();
        assert!(error.contains(&format!("connection to {address} failed")), "{error}");
        assert!(error.contains("Connection refused"), "{error}");
    });
}

#[test]
fn loopback_addresses_reply_to_a_ping() {
    let dir = tempfile::tempdir().unwrap();
    block_on(async {
        for address in ["127.0.0.1", "::1"] {
            let address: IpAddr = address.parse().unwrap();
            assert_eq!(probe_once(dir.path(), Probe::Ping(address)).await, Ok(()), "{address}");
        }
    });
}

#[test]
fn http_probe_checks_status_and_body() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    block_on(async {
        let (good, requests) = server(b"HTTP/1.0 200 OK\r\nX: all well\r\n\r\nthe site is open").await;
        assert_eq!(probe_once(dir, page(&good, None, None)).await, Ok(()));
        let request = requests.lock().unwrap()[0].clone();
        assert!(request.starts_with("GET /up?x=1 HTTP/1.1\r\nHost: web.example\r\n"), "{request}");
        assert!(request.ends_with("\r\n\r\n"));
        assert_eq!(probe_once(dir, page(&good, Some(200), Some("site is"))).await, Ok(()));
        let reason = probe_once(dir, page(&good, None, Some("all well"))).await.unwrap_err();
        assert!(reason.contains("does not contain \"all well\""), "headers must not be searched: {reason}");
        let reason = probe_once(dir, page(&good, Some(204), None)).await.unwrap_err();
        assert!(reason.contains(&good) && reason.contains("status 200, expected 204"), "{reason}");
        assert!(!reason.contains("/up") && !reason.contains("x=1"), "the URL may contain a token: {reason}");
        let hinted =
            b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 200 OK\r\nTransfer-Encoding: Chunked\r\n\r\n\
            5\r\nthe s\r\nB;x=y\r\nite is open\r\n0\r\n\r\n";
        let (chunks, _) = server(hinted).await;
        assert_eq!(probe_once(dir, page(&chunks, Some(200), Some("the site is"))).await, Ok(()));
        assert!(
            probe_once(dir, page(&chunks, None, Some("B;x=y"))).await.is_err(),
            "chunk framing must not be searched"
        );
        let (unavailable, _) = server(b"HTTP/1.1 503 Service Unavailable\r\n\r\n").await;
        assert!(
            probe_once(dir, page(&unavailable, None, None))
                .await
                .unwrap_err()
                .contains("status 503, expected 200 to 399")
        );
        assert_eq!(probe_once(dir, page(&unavailable, Some(503), None)).await, Ok(()));
        let (other, _) = server(b"SSH-2.0-OpenSSH\r\n").await;
        assert!(probe_once(dir, page(&other, None, None)).await.unwrap_err().contains("is not HTTP"));
        let (endless, _) = server(&[b'x'; 4 << 20]).await;
        assert!(probe_once(dir, page(&endless, None, None)).await.unwrap_err().contains("no status line"));
        let (empty, _) = server(b"").await;
        assert!(probe_once(dir, page(&empty, None, None)).await.is_err());
    });
}

#[test]
fn http_probe_accepts_the_incomplete_responses_of_scripts() {
    let dir = tempfile::tempdir().unwrap();
    block_on(async {
        for (response, contains) in [
            ("HTTP/1.1 200 OK\n", None),
            ("HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\n", None),
            ("HTTP/1.1 200 OK\r\nContent-Length: \r\n\r\nok", None),
            ("HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nnode is synced", Some("synced")),
        ] {
            let (address, _) = server(response.as_bytes()).await;
            assert_eq!(probe_once(dir.path(), page(&address, None, contains)).await, Ok(()), "{response:?}");
        }
    });
}

#[test]
fn http_probe_stops_reading_oversized_responses() {
    let dir = tempfile::tempdir().unwrap();
    let interim = "HTTP/1.1 100 Continue\r\n\r\n".repeat(10_000);
    let padded_chunks = format!("1;{}\r\na\r\n", "x".repeat(1_000)).repeat(9_000);
    let chunked = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
    block_on(async {
        for (response, expected) in [
            (format!("{interim}HTTP/1.1 200 OK\r\n\r\nok"), "only 1xx responses"),
            (format!("HTTP/1.1 200 OK\r\n\r\n{}ok", "a".repeat(2 << 20)), "does not contain"),
            (format!("{chunked}{padded_chunks}2\r\nok\r\n0\r\n\r\n"), "does not contain"),
        ] {
            let (address, _) = server(response.leak().as_bytes()).await;
            let reason = probe_once(dir.path(), page(&address, None, Some("ok"))).await.unwrap_err();
            assert!(reason.contains(expected), "{reason}");
        }
    });
}

#[test]
fn a_node_check_reports_each_change_once_and_starts_without_a_probe() {
    let dir = tempfile::tempdir().unwrap();
    let flag = dir.path().join("flag");
    block_on(async {
        let argv = ["/usr/bin/test", "-e", flag.to_str().unwrap()].map(str::to_owned).to_vec();
        let (mut check, events) = check(dir.path(), Probe::Command(argv), Scope::Node, 20_000);
        done(check.start_standby()).await.unwrap();
        wait_for_state(&events, false).await;
        let Readiness::NotReady(reason) = done(check.readiness()).await.unwrap() else {
            panic!("the check should be failing")
        };
        assert!(reason.contains("failed 2 times in a row: exited with 1"), "{reason}");
        std::fs::write(&flag, "").unwrap();
        wait_for_state(&events, true).await;
        assert_eq!(events.lock().unwrap().len(), 3, "pending, failing, passing");
        assert_eq!(done(check.readiness()).await, Ok(Readiness::Ready));
        assert!(matches!(check.start(&context(1)), Work::Done(Ok(()))));
    });
}

#[test]
fn a_group_check_reports_its_recovery_after_the_group_has_left() {
    let dir = tempfile::tempdir().unwrap();
    let flag = dir.path().join("flag");
    block_on(async {
        let (mut check, events) = check(dir.path(), Probe::File(flag.clone()), Scope::Group, 20_000);
        std::fs::write(&flag, "").unwrap();
        done(check.start(&context(1))).await.unwrap();
        std::fs::remove_file(&flag).unwrap();
        wait_for_state(&events, false).await;
        assert!(matches!(done(check.monitor()).await, Ok(Health::Failed(_))));
        done(check.stop(&context(1))).await.unwrap();
        std::fs::write(&flag, "").unwrap();
        wait_for_state(&events, true).await;
        until(|| check.task.as_ref().unwrap().is_finished()).await;
    });
}

#[test]
fn https_verifies_the_certificate_unless_disabled() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let script = "new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
        $new -subj /CN=ca -keyout ca.key -out ca.pem && $new -subj /CN=other -keyout other.key -out other.pem &&
        $new -subj /CN=web -CA ca.pem -CAkey ca.key -keyout web.key -out web.pem \
            -addext subjectAltName=DNS:web.example -addext basicConstraints=CA:FALSE";
    assert!(Command::new("sh").args(["-c", script]).current_dir(dir).output().unwrap().status.success());
    let mut server = Command::new("openssl");
    server.args(["s_server", "-www", "-accept", "127.0.0.1:0", "-cert", "web.pem", "-key", "web.key"]);
    let mut server = server.current_dir(dir).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut lines = BufReader::new(server.stdout.take().unwrap()).lines();
    let address = lines.find_map(|line| Some(line.unwrap().strip_prefix("ACCEPT ")?.to_owned())).unwrap();
    let get = |host: &str, tls| {
        let Probe::Http(page) = page(&address, Some(200), Some("s_server")) else { unreachable!() };
        block_on(probe_once(dir, Probe::Http(Http { host: host.to_owned(), tls: Some(tls), ..page })))
    };
    let file = |name: &str| Tls::CaFile(dir.join(name));
    let accepted =
        [get("web.example:443", file("ca.pem")), get("127.0.0.1", file("web.pem")), get("x", Tls::Unverified)];
    let refused =
        [get("web.example", Tls::SystemRoots), get("x.example", file("ca.pem")), get("web.example", file("other.pem"))];
    server.kill().unwrap();
    server.wait().unwrap();
    assert_eq!(accepted, [Ok(()), Ok(()), Ok(())]);
    for reason in refused.map(Result::unwrap_err) {
        assert!(reason.contains("HTTPS request to") && reason.contains("`ca_file`"), "{reason}");
    }
}

#[test]
fn command_secrets_are_redacted_from_the_failure() {
    let dir = tempfile::tempdir().unwrap();
    block_on(async {
        let script = r#"echo "login with $2 and $3 failed"; echo "token=abc" >&2; exit 1"#;
        let argv =
            ["/bin/sh", "-c", script, "mysql", "x", "-ps3cret", "--password=tiger99"].map(str::to_owned).to_vec();
        let reason = probe_once(dir.path(), Probe::Command(argv)).await.unwrap_err();
        assert!(
            reason.contains("command /bin/sh failed 2 times in a row: exited with 1, output “login with"),
            "{reason}"
        );
        assert!(!reason.contains("s3cret") && !reason.contains("tiger99") && !reason.contains("abc"), "{reason}");
    });
}

#[test]
fn hung_command_is_killed_and_reported() {
    let dir = tempfile::tempdir().unwrap();
    block_on(async {
        let argv = ["/bin/sleep", "600"].map(str::to_owned).to_vec();
        let (mut check, _) = check(dir.path(), Probe::Command(argv), Scope::Group, 50);
        let error = done(check.start(&context(1))).await.unwrap_err().to_string();
        assert!(error.contains("command /bin/sleep failed") && error.contains("no response within 50ms"), "{error}");
        done(check.stop(&context(1))).await.unwrap();
    });
}
