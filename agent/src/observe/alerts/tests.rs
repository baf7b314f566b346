//! Delivery to receivers that the tests start on the loopback interface.

use std::{
    fs,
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

use super::{webhook::Webhook, *};
use crate::testing;
use baton_config::AlertReceiver;
use baton_host::url::HttpUrl;
use baton_resources::command_runner::CommandRunner;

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
    Fired { alert: Alert { labels, annotations: BTreeMap::new() }, since_ns, occurrence: None }
}

fn message<'a>(new: &'a [Fired], resolved: &'a [Fired]) -> Message<'a> {
    Message { cluster: "lb", node: "lb1", firing: new, new, resolved, lifetime: LIFETIME }
}

async fn send(webhook: &mut Webhook, since_ns: u64) -> Result<(), String> {
    webhook.send(&message(&[outage(since_ns)], &[])).await
}

/// Runs a sender with one active alert until it has recorded the alert as delivered.
async fn run_until_delivered(receiver: Receiver, dir: &Path) {
    let to = AlertReceiver::Command { words: Vec::new(), user: None };
    let alert = baton_config::Alert { receiver: to, on: [AlertKind::Outage].into(), min_interval_ns: SECOND / 100 };
    let mut config = testing::config(&testing::cluster());
    config.this.data_dir = dir.to_owned();
    let record = ledger::file(&config, alert.id());
    let mut sender = AlertSender::new(&Arc::new(config), &alert, None);
    sender.receiver = receiver;
    let (active, subscription) = watch::channel(Arc::default());
    let task = tokio::spawn(sender.run(subscription));
    let deadline = Instant::now() + Duration::from_secs(60);
    while !record.exists() {
        assert!(Instant::now() < deadline, "the alert was not delivered");
        active.send_replace(Arc::new(vec![(AlertKind::Outage, outage(clock::wall()))]));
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
        match send(&mut webhook, clock::wall()).await {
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
    run_until_delivered(Receiver::Alertmanager(server.webhook()), dir.path()).await;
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
        send(&mut webhook, clock::wall() - 3570 * SECOND).await.unwrap();
        assert_eq!(server.requests().len(), 2, "the first request had the wrong time");
        assert!(time("startsAt").starts_with(&format!("{day}T11:00:")), "{}", time("startsAt"));
        assert!(time("endsAt").starts_with(&format!("{day}T12:04:")), "{}", time("endsAt"));

        // The local clock has been set back since the alert began.
        let resolved = [outage(clock::wall() + 3600 * SECOND)];
        webhook.send(&message(&[], &resolved)).await.unwrap();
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
        let error = send(&mut webhook, clock::wall()).await.unwrap_err();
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
    let provider = Arc::clone(
        baton_resources::check::tls::client_config(&baton_config::Tls::Unverified).unwrap().crypto_provider(),
    );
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
        match send(&mut webhook, clock::wall()).await {
            Ok(()) => assert!(trusted, "{address} {ca_file:?}"),
            Err(error) => assert!(!trusted && error.contains("certificate") && error.contains("`ca_file`"), "{error}"),
        }
        assert_eq!(server.requests().len(), usize::from(trusted));
    }
}

#[test]
fn a_member_omits_only_what_another_has_said_about_the_same_incident() {
    let active = |fired: Fired| Firing::from([(fired.alert.labels.clone(), fired)]);
    let remaining = |own: &Ledger, other: &Ledger, active: &Firing, now| {
        let mut news = own.news(active);
        other.clone().summary(now).iter().for_each(|sent| own.remove_delivered(&mut news, sent, now));
        (news.new.len(), news.resolved.len())
    };
    let (mut own, mut other, none) = (Ledger::default(), Ledger::default(), Firing::new());
    other.record(&active(outage(10)), 10);
    assert_eq!(remaining(&own, &other, &active(outage(11)), 15), (0, 0));
    own.record(&active(outage(11)), 15);
    assert_eq!(remaining(&own, &other, &none, 20), (0, 1));
    other.record(&none, 20);
    assert_eq!(remaining(&own, &other, &none, 25), (0, 0));
    own.record(&none, 25);
    assert_eq!(remaining(&own, &other, &active(outage(30)), 30), (1, 0), "a second outage");
    own.record(&active(outage(30)), 30);
    assert_eq!(remaining(&own, &other, &none, 40), (0, 1), "its end");
    other.record(&active(outage(30)), 30);
    own.record(&none, 40);
    assert_eq!(remaining(&own, &other, &active(outage(45)), 45), (1, 0), "the other has missed that end");

    let failover = |id: &str| active(Fired { occurrence: Some(id.to_owned()), ..outage(50) });
    own.record(&failover("web@2"), 50);
    assert_eq!(remaining(&own, &other, &failover("web@4"), 60), (1, 0), "another failover between the same nodes");
}

fn titled(summary: &str, since_ns: u64) -> Fired {
    let mut fired = outage(since_ns);
    fired.alert.annotations.insert("summary".to_owned(), summary.to_owned());
    fired
}

#[test]
fn an_alert_ends_under_the_title_with_which_it_began() {
    let active = |fired: Fired| Firing::from([(fired.alert.labels.clone(), fired)]);
    let (mut first, mut later) = (Ledger::default(), Ledger::default());
    first.record(&active(titled("would stop web", 10)), 10);
    first.record(&active(titled("would degrade web", 10)), 20);
    later.record(&active(titled("would degrade web", 20)), 20);
    for (own, other) in [(&first, &later), (&later, &first)] {
        let mut news = own.news(&Firing::new());
        other.clone().summary(30).iter().for_each(|sent| own.remove_delivered(&mut news, sent, 30));
        assert_eq!(message(&[], &news.resolved).subject(), "[lb] Resolved: would stop web");
    }
}

#[test]
fn a_description_that_begins_with_the_title_replaces_it() {
    let mut fired = [titled("the disk is full", 0)];
    fired[0].alert.annotations.insert("description".to_owned(), "the disk is full. Free some space.".to_owned());
    assert!(message(&fired, &[]).text().starts_with("the disk is full. Free some space.\n"));
}

#[test]
fn the_output_of_a_check_stays_text_in_a_subject_and_in_a_chat() {
    let mut fired = [outage(0)];
    fired[0].alert.annotations.insert("summary".to_owned(), "web\r\nBcc: x <!channel> @all".to_owned());
    assert!(!message(&fired, &[]).subject().contains(['\r', '\n']));
    let chat = message(&fired, &[]).for_chat();
    assert!(chat.contains("&lt;!channel&gt;") && !chat.contains("@all"), "{chat}");
    assert!(message(&[], &fired).subject().starts_with("[lb] Resolved: web"));
}

#[test]
fn a_long_subject_is_cut_after_a_word() {
    let subject = |summary: String| message(&[titled(&summary, 0)], &[]).subject();
    assert_eq!(subject("backend ".repeat(30)), format!("[lb] {}backend...", "backend ".repeat(17)));
    assert_eq!(subject(format!("a {}", "é".repeat(200))), format!("[lb] a {}...", "é".repeat(148)));
}
