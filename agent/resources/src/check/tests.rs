//! Real sockets on the loopback, real commands.

use std::{
    io::{BufRead as _, BufReader},
    net::IpAddr,
    path::Path,
    process::{Command, Stdio},
};

use kinds::{Http, Probe, Tls};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};

use super::*;
use crate::{ResourceEvent, common::tests::*};

fn check(dir: &Path, probe: Probe, scope: Scope, timeout_ms: u64) -> (Check, Arc<Mutex<Vec<ResourceEvent>>>) {
    let told = Arc::new(Mutex::new(Vec::new()));
    let sink = Arc::clone(&told);
    let notifier = Notifier::new(move |event| sink.lock().unwrap().push(event));
    let timeout_ns = timeout_ms * 1_000_000;
    let (interval_ns, has_monitor_interval) = (1_000_000, false);
    let spec =
        kinds::Check { probe, fall: 2, rise: 2, interval_ns, has_monitor_interval, timeout_ns, scope, user: None };
    let mut common = common(dir, "unit");
    common.timeouts.start = Duration::from_secs(2);
    (Check::new(&common, spec, &notifier), told)
}

/// Waits until the last reported state is as wanted.
async fn reported(events: &Mutex<Vec<ResourceEvent>>, passing: bool) {
    until(|| match events.lock().unwrap().last().map(|event| &event.what) {
        Some(What::Checked(CheckState::Passing)) => passing,
        Some(What::Checked(CheckState::Failing(_))) => !passing,
        _ => false,
    })
    .await;
}

/// A server that gives every connection the same answer, and keeps what it was asked.
async fn server(answer: &'static [u8]) -> (String, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let asked = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&asked);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut bytes = [0; 1024];
            let n = stream.read(&mut bytes).await.unwrap_or(0);
            log.lock().unwrap().push(String::from_utf8_lossy(&bytes[..n]).into_owned());
            // A client that has seen enough has gone.
            drop(stream.write_all(answer).await);
        }
    });
    (address, asked)
}

fn page(address: &str, status: Option<u16>, contains: Option<&str>) -> Probe {
    let contains = contains.map(str::to_owned);
    let host = "web.example".into();
    Probe::Http(Http { address: address.to_owned(), host, path: "/up?x=1".into(), status, contains, tls: None })
}

async fn verdict(dir: &Path, probe: Probe) -> Result<(), String> {
    let (check, _) = check(dir, probe, Scope::Group, 20_000);
    let prober = &check.shared.prober;
    prober.probe().await.map_err(|why| prober.describe_failure(2, &why))
}

#[test]
fn a_check_is_a_resource_that_starts_while_it_holds() {
    let dir = tempfile::tempdir().unwrap();
    block_on(async {
        let (address, _) = server(b"").await;
        let (mut check, told) = check(dir.path(), Probe::Tcp(address), Scope::Group, 20_000);
        assert_eq!(done(check.probe()).await, Ok(Health::Stopped));
        assert_eq!(done(check.monitor()).await, Ok(Health::Stopped));
        done(check.start(&context(1))).await.unwrap();
        assert_eq!(done(check.monitor()).await, Ok(Health::Running));
        assert_eq!(done(check.readiness()).await, Ok(Readiness::Ready));
        done(check.attend()).await.unwrap();
        done(check.stop(&context(1))).await.unwrap();
        assert_eq!(done(check.probe()).await, Ok(Health::Stopped));
        assert_eq!(told.lock().unwrap().len(), 1);
    });
}

#[test]
fn a_closed_port_fails_the_start_and_is_named() {
    let dir = tempfile::tempdir().unwrap();
    block_on(async {
        // Bound and not listened on: nobody else gets the port.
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
fn local_addresses_answer_a_ping() {
    let dir = tempfile::tempdir().unwrap();
    block_on(async {
        for address in ["127.0.0.1", "::1"] {
            let address: IpAddr = address.parse().unwrap();
            assert_eq!(verdict(dir.path(), Probe::Ping(address)).await, Ok(()), "{address}");
        }
    });
}

#[test]
fn a_page_is_judged_by_its_status_and_what_it_has_in_it() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    block_on(async {
        let (good, asked) = server(b"HTTP/1.0 200 OK\r\nX: all well\r\n\r\nthe site is open").await;
        assert_eq!(verdict(dir, page(&good, None, None)).await, Ok(()));
        let request = asked.lock().unwrap()[0].clone();
        assert!(request.starts_with("GET /up?x=1 HTTP/1.1\r\nHost: web.example\r\n"), "{request}");
        assert!(request.ends_with("\r\n\r\n"));
        assert_eq!(verdict(dir, page(&good, Some(200), Some("site is"))).await, Ok(()));
        let why = verdict(dir, page(&good, None, Some("all well"))).await.unwrap_err();
        assert!(why.contains("does not contain \"all well\""), "the head is not the page: {why}");
        let why = verdict(dir, page(&good, Some(204), None)).await.unwrap_err();
        assert!(why.contains(&good) && why.contains("status 200, expected 204"), "{why}");
        assert!(!why.contains("/up") && !why.contains("x=1"), "the URL may contain a token: {why}");
        let hinted =
            b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 200 OK\r\nTransfer-Encoding: Chunked\r\n\r\n\
            5\r\nthe s\r\nB;x=y\r\nite is open\r\n0\r\n\r\n";
        let (chunks, _) = server(hinted).await;
        assert_eq!(verdict(dir, page(&chunks, Some(200), Some("the site is"))).await, Ok(()));
        assert!(
            verdict(dir, page(&chunks, None, Some("B;x=y"))).await.is_err(),
            "what frames the page is not the page"
        );
        let (ill, _) = server(b"HTTP/1.1 503 Service Unavailable\r\n\r\n").await;
        assert!(verdict(dir, page(&ill, None, None)).await.unwrap_err().contains("status 503, expected 200 to 399"));
        assert_eq!(verdict(dir, page(&ill, Some(503), None)).await, Ok(()));
        let (other, _) = server(b"SSH-2.0-OpenSSH\r\n").await;
        assert!(verdict(dir, page(&other, None, None)).await.unwrap_err().contains("is not HTTP"));
        let (endless, _) = server(&[b'x'; 4 << 20]).await;
        assert!(verdict(dir, page(&endless, None, None)).await.unwrap_err().contains("no status line"));
        let (empty, _) = server(b"").await;
        assert!(verdict(dir, page(&empty, None, None)).await.is_err());
    });
}

#[test]
fn a_node_check_reports_each_change_once_and_starts_without_a_probe() {
    let dir = tempfile::tempdir().unwrap();
    let flag = dir.path().join("flag");
    block_on(async {
        let words = ["/usr/bin/test", "-e", flag.to_str().unwrap()].map(str::to_owned).to_vec();
        let (mut check, told) = check(dir.path(), Probe::Command(words), Scope::Node, 20_000);
        done(check.attend()).await.unwrap();
        reported(&told, false).await;
        let Readiness::NotReady(why) = done(check.readiness()).await.unwrap() else { panic!("it passes") };
        assert!(why.contains("failed 2 times in a row: exited with 1"), "{why}");
        std::fs::write(&flag, "").unwrap();
        reported(&told, true).await;
        assert_eq!(told.lock().unwrap().len(), 3, "pending, failing, passing");
        assert_eq!(done(check.readiness()).await, Ok(Readiness::Ready));
        assert!(matches!(check.start(&context(1)), Work::Done(Ok(()))));
    });
}

#[test]
fn a_group_check_reports_its_recovery_after_the_group_has_left() {
    let dir = tempfile::tempdir().unwrap();
    let flag = dir.path().join("flag");
    block_on(async {
        let (mut check, told) = check(dir.path(), Probe::File(flag.clone()), Scope::Group, 20_000);
        std::fs::write(&flag, "").unwrap();
        done(check.start(&context(1))).await.unwrap();
        std::fs::remove_file(&flag).unwrap();
        reported(&told, false).await;
        assert!(matches!(done(check.monitor()).await, Ok(Health::Failed(_))));
        done(check.stop(&context(1))).await.unwrap();
        std::fs::write(&flag, "").unwrap();
        reported(&told, true).await;
        until(|| check.task.as_ref().unwrap().is_finished()).await;
    });
}

#[test]
fn https_verifies_the_certificate_unless_told_otherwise() {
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
        block_on(verdict(dir, Probe::Http(Http { host: host.to_owned(), tls: Some(tls), ..page })))
    };
    let file = |name: &str| Tls::CaFile(dir.join(name));
    let accepted =
        [get("web.example:443", file("ca.pem")), get("127.0.0.1", file("web.pem")), get("x", Tls::Unverified)];
    let refused =
        [get("web.example", Tls::SystemRoots), get("x.example", file("ca.pem")), get("web.example", file("other.pem"))];
    server.kill().unwrap();
    server.wait().unwrap();
    assert_eq!(accepted, [Ok(()), Ok(()), Ok(())]);
    for why in refused.map(Result::unwrap_err) {
        assert!(why.contains("HTTPS request to") && why.contains("`ca_file`"), "{why}");
    }
}

#[test]
fn what_a_command_is_given_and_repeats_stays_secret() {
    let dir = tempfile::tempdir().unwrap();
    block_on(async {
        let script = r#"echo "login with $2 and $3 failed"; echo "token=abc" >&2; exit 1"#;
        let words =
            ["/bin/sh", "-c", script, "mysql", "x", "-ps3cret", "--password=tiger99"].map(str::to_owned).to_vec();
        let why = verdict(dir.path(), Probe::Command(words)).await.unwrap_err();
        assert!(why.contains("command /bin/sh failed 2 times in a row: exited with 1, output “login with"), "{why}");
        assert!(!why.contains("s3cret") && !why.contains("tiger99") && !why.contains("abc"), "{why}");
    });
}

#[test]
fn a_command_that_hangs_is_killed_and_named() {
    let dir = tempfile::tempdir().unwrap();
    block_on(async {
        let words = ["/bin/sleep", "600"].map(str::to_owned).to_vec();
        let (mut check, _) = check(dir.path(), Probe::Command(words), Scope::Group, 50);
        let error = done(check.start(&context(1))).await.unwrap_err().to_string();
        assert!(error.contains("command /bin/sleep failed") && error.contains("no response within 50ms"), "{error}");
        done(check.stop(&context(1))).await.unwrap();
    });
}
