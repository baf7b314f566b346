//! What real clients of each protocol see in a move, a reboot and a crash. These tests back the table in the
//! HAProxy reference.

use std::{fs, io::Read as _, os::unix::net::UnixListener, process::Command, thread, time::Duration};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    booted_site::{NODES, TIMEOUT, VIP, client::request},
    process::Proc,
    wait,
};

use super::{BINARY, Balancers, CFG};

const SCRIPT: &str = include_str!("../../../fixtures/protocols.py");
const LISTENERS: &str = "listen grpc\n bind :81 proto h2\n server local 127.0.0.1:8081 proto h2\n\
                         listen websocket\n bind :82\n server local 127.0.0.1:8082\n\
                         listen ftp\n mode tcp\n bind :2121-2129\n server shared 192.0.2.31\n";

/// A process on the client's machine.
struct Program(Proc);

impl Program {
    fn start(pair: &Balancers, name: &str, words: &[&str]) -> Result<Self> {
        let mut command = Command::new(words[0]);
        command.args(&words[1..]);
        Proc::spawn(pair.scene.lab.dir(), &pair.scene.client()?, name, command).map(Self)
    }

    fn python(pair: &Balancers, role: &str) -> Result<Self> {
        Self::start(pair, role, &["/usr/bin/python3", "-uc", SCRIPT, role, VIP])
    }

    fn curl(pair: &Balancers, version: &str) -> Result<Self> {
        let command = format!("curl -ksSN --noproxy * --{version} --rate 5/s -w \\n https://{VIP}/[1-9999]");
        Self::start(pair, version, &command.split(' ').collect::<Vec<_>>())
    }

    /// Waits for further output that contains a text.
    fn sees(&self, text: &str) -> Result<()> {
        let before = self.0.output().matches(text).count();
        let seen = wait::until(TIMEOUT, text, || Ok(self.0.output().matches(text).count() > before));
        seen.with_context(|| format!("{}: {}", self.0.name(), self.0.output()))
    }

    /// Fails if anything but a response has followed the first response.
    fn ensure_no_error(&self) -> Result<()> {
        let output = self.0.output();
        let mut words = output.split_whitespace().skip_while(|word| !NODES.contains(word));
        ensure!(words.all(|word| NODES.contains(&word)), "{}: {output}", self.0.name());
        Ok(())
    }
}

fn pair_with(name: &str, sections: &str) -> Result<Balancers> {
    let pair = Balancers::with_haproxy_installed(name)?;
    for node in NODES {
        pair.members[node].write("/run/protocols.py", 0o644, SCRIPT)?;
        pair.run(node, &format!("systemd-run /usr/bin/python3 /run/protocols.py serve {node}"))?;
    }
    pair.run_on_nodes(&format!("echo '{LISTENERS}{sections}' >>{CFG}; systemctl restart haproxy"))?;
    let pair = pair.form("--haproxy", "")?;
    pair.set_drain_timeout(15)?;
    Ok(pair)
}

// Support: services, real: HTTP/2, gRPC, WebSocket and FTP through HAProxy
// Tested: A switchover, a stop and a crash.
#[test]
fn requests_never_fail_in_planned_work_and_streams_last_until_the_drain_ends() -> Result<()> {
    let mut pair = pair_with("protocols", "")?;
    let _server = Program::python(&pair, "serve_ftp")?;
    let ftp = Program::python(&pair, "ftp")?;
    let requests =
        [Program::curl(&pair, "http1.1")?, Program::curl(&pair, "http2")?, Program::python(&pair, "grpc_calls")?];
    let streams = [Program::python(&pair, "websocket")?, Program::python(&pair, "grpc_stream")?];
    let all_see = |node| requests.iter().chain(&streams).try_for_each(|client| client.sees(node));
    all_see("lb1")?;
    ftp.sees("listed")?;

    pair.expect("lb1", "baton move web --dry-run", 0, "only if HTTP/2 clients remain")?;
    pair.run("lb1", "baton move web --no-drain; sleep 1")?;
    all_see("lb1")?;
    streams.iter().try_for_each(Program::ensure_no_error)?;
    all_see("lb2")?;
    ensure!(ftp.0.output().contains("foreign address"), "{}", ftp.0.output());
    ftp.sees("listed")?;

    pair.run("lb2", "systemctl stop baton")?;
    all_see("lb1")?;
    requests.iter().try_for_each(Program::ensure_no_error)?;

    pair.run("lb2", "systemctl start baton")?;
    pair.await_health()?;
    pair.0.power_off("lb1")?;
    all_see("lb2")?;
    ftp.sees("listed")
}

// Support: services, real: HTTP/3 through HAProxy
// Tested: A switchover, if HAProxy has QUIC, as that of Debian 13 does.
#[test]
fn without_a_reload_connections_stay_open_and_then_end_in_order() -> Result<()> {
    // Debian 12 builds HAProxy without QUIC, so only `cargo xtask haproxy` has the HTTP/3 client there.
    let has_quic = String::from_utf8(Command::new(BINARY).arg("-vv").output()?.stdout)?.contains("+QUIC ");
    let quic = "frontend quic\n bind quic4@:443 ssl crt /var/lib/haproxy/site.pem alpn h3\n default_backend here\n";
    let pair = pair_with(
        "gentle",
        &if has_quic { format!("global\n limited-quic\n{quic}") } else { "global\n hard-stop-after 1s".to_owned() },
    )?;
    let worker = pair.worker("lb1")?;
    let clients = [Program::curl(&pair, "http1.1")?, Program::curl(&pair, "http2")?];
    clients.iter().try_for_each(|client| client.sees("lb1"))?;
    let mut idle = pair.connect_to(&format!("{VIP}:80"), "lb1")?;
    let bystander = pair.connect_to("192.0.2.11:80", "lb1")?;
    pair.expect("lb1", "baton move web --dry-run", 0, "would be closed between requests")?;
    let mut http3 = None;
    if has_quic {
        let words = ["gtlsclient", "--delay-stream=8s", VIP, "443", "https://lab/"];
        let client = http3.insert(Program::start(&pair, "http3", &words)?);
        wait::until(TIMEOUT, "a QUIC handshake", || Ok(client.0.output().contains("handshake has been confirmed")))?;
    }

    pair.run("lb1", "baton move web --no-drain; sleep 2")?;
    request(&idle, "lb1")?;
    ensure!(idle.read(&mut [0])? == 0, "the connection should end without a reset");
    for client in &clients {
        client.sees("lb2")?;
        client.ensure_no_error()?;
    }
    if let Some(client) = http3 {
        ensure!(client.0.output().contains("|lb1|"), "{}", client.0.output());
    }
    ensure!(pair.worker("lb1")? == worker);
    request(&bystander, "lb1")
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a socket has no content to sync")]
fn a_drain_ends_in_order_if_the_stats_socket_returns_only_in_its_last_seconds() -> Result<()> {
    let pair = Balancers::haproxy("late-socket", "drain = 'leave'")?;
    pair.set_drain_timeout(10)?;
    let socket = pair.socket("lb1");
    let hidden = socket.with_extension("hidden");
    fs::rename(&socket, &hidden)?;
    let silent = UnixListener::bind(&socket)?;
    thread::spawn(move || -> Result<()> {
        let mut unanswered = Vec::new();
        let mut command = String::new();
        while !command.contains("show fd") {
            let (mut session, _) = silent.accept()?;
            session.read_to_string(&mut command)?;
            unanswered.push(session);
        }
        Ok(fs::rename(hidden, socket)?)
    });
    pair.await_output("lb1", "baton status", "stats socket")?;

    let mut idle = pair.connect_to(&format!("{VIP}:80"), "lb1")?;
    pair.run("lb1", "baton move web --no-drain")?;
    ensure!(idle.read(&mut [0])? == 0, "the connection should end without a reset");
    Ok(())
}

#[test]
fn a_slow_haproxy_is_reloaded_before_the_drain_ends_or_not_at_all() -> Result<()> {
    let pair = pair_with("slow-goaway", "backend named\n server one localhost:8080 init-addr libc,127.0.0.1\n")?;
    pair.set_drain_timeout(26)?;
    // Each load waits twice for a name server, for 8 s in total.
    pair.run_on_nodes(
        "systemd-run /usr/bin/python3 -c 'import signal, socket; s = socket.socket(type=socket.SOCK_DGRAM); \
         s.bind((\"127.0.0.9\", 53)); signal.pause()'; rm -f /etc/resolv.conf; echo 'hosts: dns' >/etc/nsswitch.conf; \
         printf 'nameserver 127.0.0.9\\noptions timeout:4 attempts:1\\n' >/etc/resolv.conf",
    )?;
    let workers = [pair.worker("lb1")?, pair.worker("lb2")?];
    let client = Program::curl(&pair, "http2")?;
    client.sees("lb1")?;
    pair.expect("lb1", "baton move web --dry-run", 0, "only if HTTP/2 clients remain")?;
    pair.run("lb1", "baton move web --no-drain")?;
    client.sees("lb2")?;
    ensure!(pair.worker("lb1")? != workers[0], "{}\nthe client has left without a GOAWAY", pair.journals());

    pair.set_drain_timeout(10)?;
    let mut idle = pair.connect_to(&format!("{VIP}:80"), "lb2")?;
    pair.run("lb2", "baton move web --no-drain")?;
    ensure!(idle.read(&mut [0])? == 0, "the connection should end without a reset");
    client.sees("lb1")?;
    thread::sleep(Duration::from_secs(12));
    ensure!(pair.worker("lb2")? == workers[1], "HAProxy was reloaded after the drain");
    client.ensure_no_error()
}
