//! The manual's receivers for mail and chat, with real servers for SMTP and HTTPS.

use std::{fs, process::Command, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_lab::{manual_page::Page, process::Proc, wait};

use crate::site::{NODES, Site, TIMEOUT};

const PASSWORD: &str = "correct-horse";
const CERTIFICATES: &str = "new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
$new -subj /CN=ca -keyout ca.key -out ca.pem
$new -subj /CN=server -CA ca.pem -CAkey ca.key -keyout server.key -out server.pem \
    -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:mail.example.com,DNS:chat.example.com";
/// Prints the subject of each mail, and the first line of each chat message.
const SERVERS: &str = r#"
import aiosmtpd.controller, aiosmtpd.smtp, email, email.policy, http.server, json, ssl, sys
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("server.pem", "server.key")
class Mail:
    async def handle_DATA(self, server, session, envelope):
        print("mail:", email.message_from_bytes(envelope.content, policy=email.policy.default)["Subject"])
        return "250 OK"
class Chat(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        print("chat:", json.loads(self.rfile.read(int(self.headers["Content-Length"])))["text"].splitlines()[0])
        self.send_response(204)
        self.end_headers()
def login(*arguments):
    return aiosmtpd.smtp.AuthResult(success=arguments[-1].password.decode() == sys.argv[1], handled=False)
aiosmtpd.controller.Controller(Mail(), "192.0.2.31", 587, server_hostname="mail", ready_timeout=60,
    tls_context=tls, require_starttls=True, authenticator=login, auth_required=True).start()
chat = http.server.socketserver.TCPServer(("", 443), Chat)
chat.socket = tls.wrap_socket(chat.socket, server_side=True)
print("listening")
chat.serve_forever()
"#;
/// All members have had their turn after this time.
const QUIET_TIME: Duration = Duration::from_secs(15);

#[test]
fn a_failover_is_reported_once_by_mail_and_by_chat() -> Result<()> {
    let site = Site::in_trial("alerts", "nopreempt")?;
    let dir = site.scene.lab.dir();
    ensure!(Command::new("sh").args(["-ec", CERTIFICATES]).current_dir(dir.path()).output()?.status.success());
    let mut python = Command::new("/usr/bin/python3");
    python.args(["-uc", SERVERS, PASSWORD]).current_dir(dir.path());
    let servers = Proc::spawn(dir, &site.scene.client()?, "servers", python)?;
    let await_message = |text: &str| {
        wait::until(TIMEOUT, text, || Ok(servers.output().contains(text)))
            .with_context(|| site.journals() + &servers.output())
    };
    await_message("listening")?;
    for node in NODES {
        site.run(node, "echo 192.0.2.31 mail.example.com chat.example.com >>/etc/hosts")?;
        site.members[node].write("/etc/baton/smtp.password", 0o600, format!("{PASSWORD}\r\n"))?;
    }
    site.expect("lb1", "baton alert test", 1, "no alert receiver")?;
    let mut page = Page::new(include_str!("../../../docs/operations/send-alerts.md"));
    let test = page.take("baton alert test")?;
    let shown = site.append(&(page.take("mail_to")? + &page.take("chat")?))?;
    ensure!(!shown.contains("TOKEN"), "{shown}");
    site.expect("lb1", test.trim(), 1, "certificate")?;
    for node in NODES {
        site.members[node].write("/etc/ssl/certs/ca-certificates.crt", 0o644, fs::read(dir.path().join("ca.pem"))?)?;
        site.run(node, "baton restart")?;
    }
    site.expect("lb1", test.trim(), 0, "lb2 sent a test alert to ops@example.com")?;
    await_message("mail: [baton] Test alert from lb2")?;

    // The first member cannot send mail, so the second one must.
    site.run(
        "lb1",
        "echo wrong >/etc/baton/smtp.password; baton cutover --yes; baton drill --yes --only crash || test $? = 1",
    )?;
    await_message("mail: [baton] web failed over from lb1 to lb2")?;
    await_message("chat: [baton] web failed over from lb1 to lb2")?;
    site.expect("lb1", test.trim(), 1, "lb1 cannot send alerts to ops@example.com")?;
    // A reboot empties the run directory.
    site.run("lb2", "systemctl stop baton; rm -r /run/baton; systemctl start baton")?;
    thread::sleep(QUIET_TIME);
    ensure!(servers.output().matches("failed over").count() == 2, "{}", servers.output());
    let visible = site.journals() + &site.status("lb1")?.to_string();
    ensure!(!visible.contains(PASSWORD) && !visible.contains("TOKEN"));
    Ok(())
}

/// Refuses a short name in the greeting, and an unknown recipient.
const STRICT_RELAY: &str = r#"
import aiosmtpd.controller, ssl, time
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("relay.pem", "relay.key")
class Mail:
    async def handle_RCPT(self, server, session, envelope, address, options):
        if "." not in session.host_name: return "504 5.5.2 need a full host name"
        if address.startswith("gone@"): return "550 5.1.1 no such user"
        envelope.rcpt_tos.append(address)
        return "250 OK"
    async def handle_DATA(self, server, session, envelope):
        print("mail:", *envelope.rcpt_tos)
        return "250 OK"
aiosmtpd.controller.Controller(Mail(), "192.0.2.31", 465, server_hostname="mail", ready_timeout=60, ssl_context=tls).start()
print("listening")
time.sleep(3600)
"#;

#[test]
fn a_strict_relay_with_its_own_certificate_delivers_to_the_recipients_that_it_knows() -> Result<()> {
    let site = Site::in_trial("relay", "nopreempt")?;
    let dir = site.scene.lab.dir();
    let certificates = "for name in relay other; do openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 \
                        -nodes -subj /CN=$name -keyout $name.key -out $name.pem; done";
    ensure!(Command::new("sh").args(["-ec", certificates]).current_dir(dir.path()).output()?.status.success());
    let mut python = Command::new("/usr/bin/python3");
    python.args(["-uc", STRICT_RELAY]).current_dir(dir.path());
    let relay = Proc::spawn(dir, &site.scene.client()?, "relay", python)?;
    wait::until(TIMEOUT, "the relay", || Ok(relay.output().contains("listening"))).with_context(|| relay.output())?;
    let trust = |name: &str| {
        let certificate = fs::read(dir.path().join(name))?;
        NODES.iter().try_for_each(|node| site.members[*node].write("/etc/baton/relay.pem", 0o644, &certificate))
    };
    trust("other.pem")?;
    site.append(
        "[[alert]]\nmail_to = ['gone@example.com', 'On call <ops@example.com>', 'root']\nmail_from = 'root'\n\
         smtp_server = '192.0.2.31:465'\nca_file = '/etc/baton/relay.pem'\n",
    )?;
    site.expect("lb1", "baton alert test", 1, "certificate")?;
    ensure!(!relay.output().contains("mail:"), "{}", relay.output());
    trust("relay.pem")?;
    site.expect("lb1", "baton alert test", 1, "the server refuses gone@example.com")?;
    ensure!(relay.output().matches("mail: ops@example.com root@localhost").count() == 2, "{}", relay.output());
    Ok(())
}
