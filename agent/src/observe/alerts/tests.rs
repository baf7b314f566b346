//! Delivery to receivers that the tests start on the loopback interface.

use std::{
    io::{self, BufRead as _, BufReader, Read, Write},
    net::TcpListener,
    path::Path,
    process::Command,
    sync::Mutex,
    thread,
};

use serde_json::Value;
use tokio_rustls::rustls::{
    ServerConfig, ServerConnection, StreamOwned,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
};

use super::*;
use baton_host::url::HttpUrl;

const SECOND: u64 = 1_000_000_000;
const LIFETIME: Duration = Duration::from_secs(240);

/// A receiver that responds with the given statuses in order, and then repeats the last one.
struct Server {
    port: u16,
    /// The head and the body of each request.
    requests: Arc<Mutex<Vec<(String, String)>>>,
}

impl Server {
    fn start(statuses: &'static [u16], date: Option<&'static str>, tls: Option<Arc<ServerConfig>>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = Self { port: listener.local_addr().unwrap().port(), requests: Arc::default() };
        let requests = Arc::clone(&server.requests);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let status = statuses[requests.lock().unwrap().len().min(statuses.len() - 1)];
                let date = date.map(|date| format!("Date: {date}\r\n")).unwrap_or_default();
                let response = format!(
                    "HTTP/1.1 {status} X\r\n{date}Location: /login\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
                );
                // A client that rejects the certificate closes the connection.
                drop(match &tls {
                    Some(config) => {
                        let session = ServerConnection::new(Arc::clone(config)).unwrap();
                        serve(StreamOwned::new(session, stream), &response, &requests)
                    }
                    None => serve(stream, &response, &requests),
                });
            }
        });
        server
    }

    fn webhook(&self) -> Webhook {
        Webhook::new(HttpUrl::parse(&format!("http://127.0.0.1:{}/alerts", self.port)).unwrap(), None, None)
    }

    fn requests(&self) -> Vec<(String, String)> {
        self.requests.lock().unwrap().clone()
    }

    fn last_body(&self) -> Value {
        serde_json::from_str(&self.requests().last().unwrap().1).unwrap()
    }
}

fn serve(stream: impl Read + Write, response: &str, requests: &Mutex<Vec<(String, String)>>) -> io::Result<()> {
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head)? == 0 {
            return Ok(());
        }
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    stream.read_exact(&mut body)?;
    requests.lock().unwrap().push((head, String::from_utf8(body).unwrap()));
    stream.get_mut().write_all(response.as_bytes())?;
    stream.get_mut().flush()
}

fn outage(since_ns: u64) -> Fired {
    let labels = [("alertname".to_owned(), "BatonGroupNotServed".to_owned())].into();
    Fired { alert: Alert { labels, annotations: BTreeMap::new() }, since_ns }
}

async fn send(webhook: &mut Webhook, since_ns: u64) -> Result<(), String> {
    let firing = [(outage(0).alert.labels, outage(since_ns))].into();
    webhook.send(&Message { firing: &firing, resolved: &[], lifetime: LIFETIME }).await
}

/// Runs a sender with one active alert until it has recorded the alert as delivered.
async fn run_until_delivered(receiver: Receiver, dir: &Path) {
    let to = AlertReceiver::Command { words: Vec::new(), user: None };
    let config = config::Alert { receiver: to, on: [AlertKind::Outage].into(), min_interval_ns: SECOND / 100 };
    let record = dir.join("alert-1.told");
    let sender = AlertSender { number: 1, config, receiver, record: record.clone(), names: Default::default() };
    let (active, subscription) = watch::channel(Arc::default());
    let task = tokio::spawn(sender.run(Firing::new(), subscription));
    let deadline = Instant::now() + Duration::from_secs(60);
    while !record.exists() {
        assert!(Instant::now() < deadline, "the alert was not delivered");
        active.send_replace(Arc::new(vec![(AlertKind::Outage, outage(wall_now()))]));
        sleep(Duration::from_millis(10)).await;
    }
    drop(active);
    task.await.unwrap();
}

#[tokio::test]
async fn only_a_2xx_status_counts_as_delivered_and_redirects_are_not_followed() {
    const STATUSES: [u16; 9] = [200, 204, 301, 302, 304, 307, 400, 401, 503];
    let server = Server::start(&STATUSES, None, None);
    let mut webhook = server.webhook();
    for status in STATUSES {
        match send(&mut webhook, wall_now()).await {
            Ok(()) => assert!(status < 300, "{status}"),
            Err(error) => assert!(status >= 300 && error.contains(&format!("HTTP {status}")), "{status}: {error}"),
        }
    }
    let requests = server.requests();
    assert_eq!(requests.len(), STATUSES.len());
    assert!(requests.iter().all(|(head, _)| head.starts_with("POST /alerts ")), "{requests:?}");
}

#[tokio::test]
async fn a_rejected_alert_is_retried_until_it_is_accepted() {
    let (server, dir) = (Server::start(&[302, 500, 200], None, None), tempfile::tempdir().unwrap());
    run_until_delivered(Receiver::Webhook(server.webhook()), dir.path()).await;
    assert_eq!(server.requests().len(), 3);
    assert_eq!(server.last_body()[0]["labels"]["alertname"], "BatonGroupNotServed");
}

#[tokio::test]
async fn a_command_is_retried_until_it_exits_with_0() {
    let dir = tempfile::tempdir().unwrap();
    let calls = dir.path().join("calls");
    let script = format!("echo $BATON_STATE >>{0}; test $(wc -l <{0}) = 3", calls.display());
    let caller = CommandRunner::new(dir.path().join("log"), dir.path().join("process"));
    run_until_delivered(Receiver::Command(vec!["/bin/sh".into(), "-c".into(), script], caller), dir.path()).await;
    assert_eq!(fs::read_to_string(calls).unwrap(), "firing\n".repeat(3));
}

#[tokio::test]
async fn timestamps_follow_the_clock_of_the_receiver() {
    for (date, day) in
        [("Sat, 01 Jan 2000 12:00:00 GMT", "2000-01-01"), ("Fri, 01 Jan 2100 12:00:00 GMT", "2100-01-01")]
    {
        let server = Server::start(&[200], Some(date), None);
        let mut webhook = server.webhook();
        let time = |key: &str| server.last_body()[0][key].as_str().unwrap().to_owned();
        send(&mut webhook, wall_now() - 3570 * SECOND).await.unwrap();
        assert_eq!(server.requests().len(), 2, "the first request had the wrong time");
        assert!(time("startsAt").starts_with(&format!("{day}T11:00:")), "{}", time("startsAt"));
        assert!(time("endsAt").starts_with(&format!("{day}T12:04:")), "{}", time("endsAt"));

        // The local clock has been set back since the alert began.
        let resolved = [outage(wall_now() + 3600 * SECOND)];
        webhook.send(&Message { firing: &Firing::new(), resolved: &resolved, lifetime: LIFETIME }).await.unwrap();
        assert!(time("endsAt").starts_with(&format!("{day}T12:00:")), "{}", time("endsAt"));
        assert_eq!(time("startsAt"), time("endsAt"));
    }
}

#[tokio::test]
async fn credentials_are_decoded_and_stay_out_of_errors() {
    let server = Server::start(&[401], None, None);
    for path in ["/s3cret?token=s3cret", "/s3cret<>`\u{7f}"] {
        let mut webhook = Webhook::new(
            HttpUrl::parse(&format!("http://u:p%40ss@127.0.0.1:{}{path}", server.port)).unwrap(),
            None,
            None,
        );
        let error = send(&mut webhook, wall_now()).await.unwrap_err();
        assert!(["s3cret", "p%40ss", "p@ss"].iter().all(|secret| !error.contains(secret)), "{error}");
    }
    let (head, _) = &server.requests()[0];
    assert!(head.starts_with("POST /s3cret?token=s3cret "), "{head}");
    // This is "u:p@ss".
    assert!(head.contains("authorization: Basic dTpwQHNz\r\n"), "{head}");
}

/// Creates two certificate authorities, `ca.pem` and `other.pem`, and a server certificate signed
/// by the first.
fn tls_server(dir: &Path, address: &str) -> Server {
    let script = format!(
        "new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
        $new -subj /CN=ca -keyout ca.key -out ca.pem && $new -subj /CN=other -keyout other.key -out other.pem &&
        $new -subj /CN=am -CA ca.pem -CAkey ca.key -keyout am.key -out am.pem \
            -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:{address}"
    );
    let output = Command::new("sh").args(["-c", &script]).current_dir(dir).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let certificate = CertificateDer::from_pem_file(dir.join("am.pem")).unwrap();
    let key = PrivateKeyDer::from_pem_file(dir.join("am.key")).unwrap();
    let provider =
        Arc::clone(baton_resources::check::tls::client_config(&config::Tls::Unverified).unwrap().crypto_provider());
    let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let config = builder.with_no_client_auth().with_single_cert(vec![certificate], key).unwrap();
    Server::start(&[200], None, Some(Arc::new(config)))
}

#[tokio::test]
async fn https_requires_a_trusted_certificate_for_the_host() {
    for (address, ca_file, trusted) in [
        ("127.0.0.1", Some("ca.pem"), true),
        ("127.0.0.1", Some("other.pem"), false),
        ("127.0.0.1", None, false),
        ("127.0.0.2", Some("ca.pem"), false),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let server = tls_server(dir.path(), address);
        let url = format!("https://127.0.0.1:{}/alerts", server.port);
        let mut webhook = Webhook::new(HttpUrl::parse(&url).unwrap(), ca_file.map(|name| dir.path().join(name)), None);
        match send(&mut webhook, wall_now()).await {
            Ok(()) => assert!(trusted, "{address} {ca_file:?}"),
            Err(error) => assert!(!trusted && error.contains("certificate") && error.contains("`ca_file`"), "{error}"),
        }
        assert_eq!(server.requests().len(), usize::from(trusted));
    }
}
