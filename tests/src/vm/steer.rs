//! Tests a switchover between two guests that use SYN cookies, each with its own secret.
//!
//! Namespaces on one machine share the cookie secret, so only guests can show that a cookie is
//! recognized by the node that issued it. The client and the guests are connected by taps with
//! checksum and segmentation offload, like real hardware.
//!
//! ```text
//!              front 10.9.0.0/24                       back 10.9.1.0/24
//! client .250 ──────┬─────────────┐              ┌──────────────┐
//!                 A .1          B .2            A .1           B .2          VIP 10.9.0.100
//! ```

use std::{
    io::{Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    path::Path,
    time::Duration,
};

use anyhow::{Context, Result, anyhow, bail, ensure};

use super::{
    guest::{Guest, Spec},
    image::Image,
    kernel::Kernel,
    network::Network,
};
use crate::{lab_dir::LabDir, netns::NetNs, topology::Mac, wait};

const VIP: Ipv4Addr = Ipv4Addr::new(10, 9, 0, 100);
const PORT: u16 = 9000;
const MODULES: [&str; 2] = ["sch_ingress", "cls_bpf"];
/// The timeout for starting a command or attaching the gate under emulation.
const START_TIMEOUT: Duration = Duration::from_secs(240);
/// The client's timeout for a response from the server.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of bytes to echo on each connection, which is enough for large segments in both
/// directions.
const BULK: usize = 2 << 20;
/// The byte that the client sends before the bulk data.
const FIRST_BYTE: u8 = 0xba;
/// An nftables table that lets only the client's SYNs out, so that its handshakes stay incomplete.
const HOLD: &str = "table ip hold { chain out { type filter hook output priority 0;
    tcp dport 9000 tcp flags & (syn | ack) != syn counter drop; }; }";

/// A guest that runs the gate.
struct Node {
    guest: Guest,
    name: char,
    client_mac: Mac,
    gate: usize,
    commands_sent: usize,
}

/// A gate's counts of packets: sent to the peer, returned to the peer as final, and accepted from
/// the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SteerCounters {
    steered: u64,
    bounced: u64,
    taken: u64,
}

impl Node {
    /// Configures the guest's network, and starts the server and the gate.
    fn start(mut guest: Guest, name: char, host: u8, client_mac: Mac, peer_mac: Mac) -> Result<Self> {
        guest.shell(&format!(
            "sysctl -q -w net.ipv4.tcp_syncookies=2 net.ipv4.conf.all.arp_ignore=1 net.ipv4.conf.all.arp_announce=2
             ip link set lo up
             for device in eth0 eth1; do ip link set $device up; done
             ip addr add 10.9.0.{host}/24 dev eth0
             ip addr add 10.9.1.{host}/24 dev eth1
             mkfifo /tmp/orders"
        ))?;
        let server = guest.start(&["baton-gate", "serve", &name.to_string(), &PORT.to_string()])?;
        let line = format!("exec baton-gate gate {host} eth0 eth1 {} {VIP} <>/tmp/orders", format_mac(peer_mac));
        let gate = guest.start(&["sh", "-c", &line])?;
        let mut node = Self { guest, name, client_mac, gate, commands_sent: 0 };
        node.await_line(server, "listening")?;
        node.await_line(gate, "0 ")?;
        Ok(node)
    }

    /// Sends a command to the gate and returns the response.
    fn command(&mut self, command: &str) -> Result<String> {
        self.commands_sent += 1;
        self.guest.shell(&format!("echo {command} >/tmp/orders"))?;
        let response = self.await_line(self.gate, &format!("{} ", self.commands_sent))?;
        ensure!(!response.starts_with("error"), "{} failed to execute `{command}`: {response}", self.name);
        Ok(response)
    }

    fn counters(&mut self) -> Result<SteerCounters> {
        let response = self.command("counters")?;
        let numbers: Vec<u64> = response.split_whitespace().map(str::parse).collect::<Result<_, _>>()?;
        let [steered, bounced, taken] = numbers[..] else { bail!("invalid counters: {response}") };
        Ok(SteerCounters { steered, bounced, taken })
    }

    /// Adds the VIP to an interface or removes it. `verb` is `add` or `del`.
    fn vip(&mut self, verb: &str, interface: &str) -> Result<()> {
        self.guest.run_checked(&["ip", "addr", verb, &format!("{VIP}/32"), "dev", interface]).map(drop)
    }

    /// Returns the number of SYN cookies that the guest has sent.
    fn cookies(&mut self) -> Result<u64> {
        let text = self.guest.shell("cat /proc/net/netstat")?;
        counter(&text, "TcpExt:", "SyncookiesSent").with_context(|| format!("no SYN cookie counter in {}", self.name))
    }

    /// Waits for a line of a job's output that starts with `prefix`, and returns the rest of it.
    fn await_line(&mut self, job: usize, prefix: &str) -> Result<String> {
        wait::until_some(START_TIMEOUT, &format!("`{prefix}` in {}", self.name), || {
            let status = self.guest.job_status(job)?;
            // Ignore a last line that is still incomplete.
            let complete = status.output.rsplit_once('\n').map_or("", |(lines, _)| lines);
            let found = complete.lines().find_map(|line| line.strip_prefix(prefix)).map(str::to_owned);
            if found.is_none() && !status.running {
                bail!("a job in {} exited: {}", self.name, status.output);
            }
            Ok(found)
        })
    }
}

/// A client that sends its frames for the VIP to a selected node.
struct Client(NetNs);

impl Client {
    fn new(lab_dir: &LabDir, network: &Network) -> Result<Self> {
        let ns = NetNs::new(lab_dir.path().join("client.net"))?;
        ns.ip(&format!("link add client type veth peer name wire netns {}", network.ns.path().display()))?;
        network.ns.ip("link set wire master front up")?;
        ns.ip("addr add 10.9.0.250/24 dev client\nlink set client up")?;
        Ok(Self(ns))
    }

    fn send_via(&self, node: &Node) -> Result<()> {
        self.0.ip(&format!("neigh replace {VIP} lladdr {} dev client nud permanent", format_mac(node.client_mac)))
    }

    /// Opens a connection without waiting for the greeting.
    fn connect(&self) -> Result<TcpStream> {
        let to = SocketAddr::from((VIP, PORT));
        let stream =
            self.0.run(move || TcpStream::connect_timeout(&to, RESPONSE_TIMEOUT))?.context("cannot connect")?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        stream.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
        Ok(stream)
    }

    /// Opens connections that are established on the client, while the server still waits for the
    /// final ACK.
    fn half_open(&self, number: usize) -> Result<Vec<TcpStream>> {
        self.0.run_with_input("nft", &["-f", "-"], HOLD)?;
        let opened = (0..number).map(|_| self.connect()).collect();
        self.0.run_with_input("nft", &["-f", "-"], "delete table ip hold")?;
        opened
    }
}

/// Completes the handshake with a single segment, because only the first segment can validate a
/// cookie. Returns the node that sent the greeting.
fn read_greeting(stream: &mut TcpStream) -> Result<char> {
    stream.write_all(&[FIRST_BYTE])?;
    let mut greeting = [0];
    stream.read_exact(&mut greeting).context("no greeting")?;
    Ok(char::from(greeting[0]))
}

/// Sends enough data for large segments and verifies the echo.
fn exercise(stream: &mut TcpStream) -> Result<()> {
    let sent: Vec<u8> = (0..BULK).map(|n| (n % 251) as u8).collect();
    let mut writer = stream.try_clone()?;
    let copy = sent.clone();
    let writing = std::thread::spawn(move || writer.write_all(&copy));
    let mut back = vec![0; 1 + BULK];
    stream.read_exact(&mut back).context("no response")?;
    writing.join().map_err(|_panic| anyhow!("the writer panicked"))??;
    ensure!(back[0] == FIRST_BYTE && back[1..] == sent, "the echo does not match");
    Ok(())
}

fn expect(what: &str, mut stream: TcpStream, node: char) -> Result<()> {
    let who = read_greeting(&mut stream).with_context(|| what.to_owned())?;
    ensure!(who == node, "{what}: answered by {who}, not {node}");
    exercise(&mut stream).with_context(|| format!("{what}: by {who}"))?;
    println!("  {node}: {what}");
    Ok(())
}

/// Moves the VIP from A to B, and checks which node completes each handshake.
pub fn run(kernel: &Kernel, guest: &Path, gate: &Path) -> Result<()> {
    let lab_dir = LabDir::new("steer")?;
    let mut network = Network::new(&lab_dir, &["front", "back"])?;
    let client = Client::new(&lab_dir, &network)?;
    let (mut a, mut b) = guests(&lab_dir, &mut network, kernel, guest, gate)?;

    // A serves, but its gate does not know the VIP yet, so only the cookies identify these flows.
    a.vip("add", "eth0")?;
    client.send_via(&a)?;
    let early = client.half_open(2)?;
    let [first, second]: [TcpStream; 2] = early.try_into().map_err(|_| anyhow!("expected two connections"))?;
    ensure!(a.cookies()? >= 2, "A did not answer with cookies");
    // From here on, A's gate records new flows.
    a.command("vip")?;
    a.command("role 1 owner")?;
    let established = client.connect()?;
    let late = client.half_open(1)?.pop().context("expected one connection")?;

    // Perform the steps of a switchover (docs/internals/architecture.md).
    b.vip("add", "lo")?;
    b.command("vip")?;
    b.command("role 1 receive")?;
    b.command("role 2 steer")?;
    a.command("role 1 drain")?;
    a.vip("add", "lo")?;
    a.vip("del", "eth0")?;
    b.vip("add", "eth0")?;

    // The client still sends to A. New flows must be forwarded to B, and flows with A's cookie must
    // stay.
    expect("untracked cookie from before the move, sent to A", first, 'A')?;
    let counters = a.counters()?;
    ensure!((counters.steered, counters.bounced) == (0, 0), "A forwarded its own flow: {counters:?}");
    expect("new connection, sent to A", client.connect()?, 'B')?;
    ensure!(a.counters()?.steered > 0 && b.counters()?.taken > 0, "the new flow was not steered");
    ensure!(b.cookies()? >= 1, "B did not answer with a cookie");

    // The client now sends to B. B has also issued cookies, so it needs its secret to tell them
    // from A's.
    client.send_via(&b)?;
    expect("new connection, sent to B", client.connect()?, 'B')?;
    let before = b.counters()?.steered;
    expect("untracked cookie from before the move, sent to B", second, 'A')?;
    ensure!(b.counters()?.steered > before, "B did not steer A's flow");
    expect("tracked cookie from before the move, sent to B", late, 'A')?;
    expect("connection from before the move, sent to B", established, 'A')?;
    let bounced = [a.counters()?.bounced, b.counters()?.bounced];
    ensure!(bounced == [0, 0], "packets were sent back: {bounced:?}");
    Ok(())
}

/// Boots both guests in sequence, and starts their servers and gates.
fn guests(lab_dir: &LabDir, network: &mut Network, kernel: &Kernel, guest: &Path, gate: &Path) -> Result<(Node, Node)> {
    let mut image = Image::new(kernel, guest)?;
    image.modules(&MODULES).binary("/usr/bin/baton-gate", gate)?.program("ip")?;
    let initramfs = lab_dir.path().join("initramfs");
    image.write(&initramfs)?;
    let mut boot = |name: char| {
        let mut spec = Spec::new(&name.to_string(), kernel, initramfs.clone());
        spec.nics = vec![network.nic("front")?, network.nic("back")?];
        eprintln!("vm: {}: {name}", kernel.release);
        let guest = Guest::boot(lab_dir, &network.ns, &spec)?;
        Ok::<_, anyhow::Error>((guest, spec.nics[0].mac, spec.nics[1].mac))
    };
    let ((a, a_client, a_back), (b, b_client, b_back)) = (boot('A')?, boot('B')?);
    Ok((Node::start(a, 'A', 1, a_client, b_back)?, Node::start(b, 'B', 2, b_client, a_back)?))
}

fn format_mac(mac: Mac) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

/// Parses a counter from /proc/net/netstat, which has a line of names and a line of values with the
/// same prefix.
fn counter(text: &str, prefix: &str, name: &str) -> Option<u64> {
    let mut lines = text.lines().filter(|line| line.starts_with(prefix));
    let (names, numbers) = (lines.next()?, lines.next()?);
    let at = names.split_whitespace().position(|known| known == name)?;
    numbers.split_whitespace().nth(at)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_found_by_name() {
        let text = "TcpExt: SyncookiesSent SyncookiesRecv\nTcpExt: 3 4\nIpExt: InOctets\nIpExt: 9\n";
        assert_eq!(counter(text, "TcpExt:", "SyncookiesRecv"), Some(4));
        assert_eq!(counter(text, "IpExt:", "SyncookiesRecv"), None);
    }
}
