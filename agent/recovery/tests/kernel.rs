//! Tests with the real kernel: two nodes and a client in network namespaces. The gate and the
//! channel between the nodes are fakes. These tests need root.

#![expect(clippy::unwrap_used, reason = "the helpers of tests may panic")]

use std::{
    fs::File,
    io::{ErrorKind, Read, Write},
    net::{IpAddr, SocketAddr, TcpListener, TcpStream},
    os::fd::{AsFd, AsRawFd},
    process::Command,
    sync::{Arc, Mutex, OnceLock},
    thread,
    time::{Duration, Instant},
};

use baton_recovery::{Agent, CONNECTIONS_MAX, Group, GroupStatus, Outcome, Recovery, Report, Settings};
use baton_types::{
    gate::GateRole,
    ids::{Epoch, GroupId, VoterId},
};
use bytes::Bytes;

const VIPS: [&str; 2] = ["192.0.2.100", "2001:db8::100"];
const TIMEOUT: Duration = Duration::from_secs(20);

struct Namespace(File);

impl Namespace {
    fn new() -> Self {
        let create = thread::spawn(|| {
            // SAFETY: the call takes only flags, and affects only this thread.
            assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNET) }, 0, "run as root");
            File::open("/proc/thread-self/ns/net").unwrap()
        });
        let namespace = Self(create.join().unwrap());
        namespace.shell("ip link set lo up; echo 0 >/proc/sys/net/ipv6/conf/default/accept_dad");
        namespace
    }

    fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let inside = || {
            rustix::thread::move_into_link_name_space(self.0.as_fd(), None).unwrap();
            work()
        };
        thread::scope(|scope| scope.spawn(inside).join().unwrap())
    }

    fn shell(&self, script: &str) {
        let output = self.run(|| Command::new("sh").args(["-ec", script]).output().unwrap());
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    }

    /// Connects the namespace to the bridge in `client`, with addresses that end in `host`.
    fn plug_into(&self, client: &Self, host: u8) {
        let path = format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd());
        client.shell(&format!(
            "ip link add port{host} type veth peer eth0 netns {path}; ip link set port{host} master br0 up"
        ));
        self.shell(&format!(
            "ip link set eth0 up; ip a add 192.0.2.{host}/24 dev eth0; ip a add 2001:db8::{host}/64 dev eth0"
        ));
    }
}

#[derive(Default)]
struct FakeState {
    gate: Mutex<(Epoch, GateRole)>,
    peer: OnceLock<Recovery>,
    reports: Mutex<Vec<Report>>,
}

struct FakeAgent(VoterId, Arc<FakeState>);

impl Agent for FakeAgent {
    fn gate(&self, _slot: u32) -> (Epoch, GateRole) {
        *self.1.gate.lock().unwrap()
    }

    fn holds_lease(&self) -> bool {
        true
    }

    fn send(&self, _peer: VoterId, message: &[u8]) {
        self.1.peer.get().unwrap().deliver(self.0, Bytes::copy_from_slice(message));
    }

    fn send_early(&mut self, _peer: VoterId, _message: &[u8]) -> bool {
        false
    }

    fn take_early(&mut self) -> Vec<(VoterId, Vec<u8>)> {
        Vec::new()
    }

    fn report(&self, report: Report) {
        self.1.reports.lock().unwrap().push(report);
    }
}

struct Node {
    ns: Namespace,
    state: Arc<FakeState>,
    recovery: Recovery,
}

impl Node {
    fn start(ns: Namespace, id: u8) -> Self {
        let vips = VIPS.map(|vip| vip.parse().unwrap()).into();
        let interfaces = VIPS.map(|vip| (vip.parse().unwrap(), "eth0".to_owned())).into();
        let groups = vec![Group {
            id: GroupId::new("web"),
            slot: 0,
            vips,
            interfaces,
            can_relay: true,
            nodes: vec![VoterId(1), VoterId(2)],
        }];
        let settings = Settings { me: VoterId(id), incarnation: 1, connections_max: CONNECTIONS_MAX, realtime: true };
        let state = Arc::<FakeState>::default();
        let recovery = ns.run(|| Recovery::start(settings, FakeAgent(VoterId(id), Arc::clone(&state)), None).unwrap());
        recovery.set_groups(groups);
        Self { ns, state, recovery }
    }

    fn own(&self, epoch: Epoch) {
        *self.state.gate.lock().unwrap() = (epoch, GateRole::Owner { steer: None });
        self.ns.shell(&format!("ip a replace {}/32 dev eth0; ip a replace {}/128 dev eth0 nodad", VIPS[0], VIPS[1]));
        self.recovery.announced(GroupId::new("web"), epoch);
    }

    fn status(&self) -> GroupStatus {
        self.recovery.status().groups.into_values().next().unwrap_or_default()
    }
}

struct Lab {
    client: Namespace,
    a: Node,
    b: Node,
}

impl Lab {
    /// Creates two nodes, of which `a` owns the VIPs. `prepare` runs before they start.
    fn new(prepare: impl FnOnce(&Namespace, &Namespace, &Namespace)) -> Self {
        let [client, a, b] = [(); 3].map(|()| Namespace::new());
        client.shell(
            "ip link add br0 address 02:00:00:00:00:09 type bridge mcast_snooping 0; ip link set br0 up
             ip a add 192.0.2.9/24 dev br0; ip a add 2001:db8::9/64 dev br0",
        );
        a.plug_into(&client, 1);
        b.plug_into(&client, 2);
        prepare(&client, &a, &b);
        let (a, b) = (Node::start(a, 1), Node::start(b, 2));
        a.state.peer.set(b.recovery.clone()).unwrap();
        b.state.peer.set(a.recovery.clone()).unwrap();
        a.recovery.set_peers([(VoterId(2), 1)].into());
        a.own(1);
        Self { client, a, b }
    }

    fn wait_for_replica(&self, count: usize) {
        wait_until(&format!("{count} replicated connections"), || self.b.status().replicated == count);
    }

    fn fail_over(&self) -> Outcome {
        self.client.shell("ip link set port1 nomaster; ip neigh flush all");
        self.b.own(2);
        wait_until("a report", || !self.b.state.reports.lock().unwrap().is_empty());
        self.b.state.reports.lock().unwrap()[0].outcome
    }
}

fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        thread::sleep(Duration::from_millis(5));
    }
}

/// Opens `count` connections to each VIP, and returns the client's and the server's ends.
fn connect(client: &Namespace, listener: &TcpListener, port: u16, count: usize) -> Vec<[TcpStream; 2]> {
    let targets = VIPS.map(|vip| SocketAddr::new(vip.parse::<IpAddr>().unwrap(), port)).repeat(count);
    let open = |target| [TcpStream::connect_timeout(target, TIMEOUT).unwrap(), listener.accept().unwrap().0];
    client.run(|| targets.iter().map(open).collect())
}

fn listen(ns: &Namespace, address: &str) -> TcpListener {
    ns.run(|| TcpListener::bind(address).unwrap())
}

fn assert_reset(connections: &mut [[TcpStream; 2]]) {
    for [client, _] in connections {
        client.set_read_timeout(Some(TIMEOUT)).unwrap();
        assert_eq!(client.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset, "{client:?}");
    }
}

/// Translates port 80 of the VIPs to port 8080 of `server`, and makes the replies return.
fn forward_to_server(node: &Namespace) {
    node.shell(
        "echo 1 >/proc/sys/net/ipv4/ip_forward; echo 1 >/proc/sys/net/ipv6/conf/all/forwarding
         nft 'table inet nat { chain pre { type nat hook prerouting priority dstnat;
              tcp dport 80 dnat ip to 192.0.2.3:8080; tcp dport 80 dnat ip6 to [2001:db8::3]:8080; }
              chain post { type nat hook postrouting priority srcnat;
              tcp dport 8080 snat ip to 192.0.2.100; tcp dport 8080 snat ip6 to 2001:db8::100; }; }'",
    );
}

#[test]
fn sockets_are_tracked_by_events_and_reset_through_firewalls() {
    let lab = Lab::new(|client, _, b| {
        let firewall = "nft 'table inet filter { chain in { type filter hook input priority 0;
            meta l4proto tcp ct state invalid drop; tcp flags != syn ct state new drop; }; }'";
        [client, b].iter().for_each(|ns| ns.shell(firewall));
    });
    let listener = listen(&lab.a.ns, "[::]:80");
    let mut kept = connect(&lab.client, &listener, 80, 50);
    lab.wait_for_replica(100);
    // The only scan is over by now, so that only events can report the following changes.
    thread::sleep(Duration::from_millis(600));
    let ipv4_listener = listen(&lab.a.ns, "0.0.0.0:81");
    let ipv4 = lab.client.run(|| [TcpStream::connect((VIPS[0], 81)).unwrap(), ipv4_listener.accept().unwrap().0]);
    let _not_to_a_vip = lab.client.run(|| TcpStream::connect("192.0.2.1:81").unwrap());
    kept.push(ipv4);
    let closed = connect(&lab.client, &listener, 80, 10);
    lab.wait_for_replica(121);
    drop(closed);
    lab.wait_for_replica(101);
    assert_eq!((lab.a.recovery.status().polling_reason, lab.b.status().tracked), (None, 0));
    assert_eq!(lab.fail_over(), Outcome { reset: 101, ..Outcome::default() });
    assert_reset(&mut kept);
}

#[test]
fn connections_from_before_the_start_are_found() {
    let mut earlier = Vec::new();
    let lab = Lab::new(|client, a, _| {
        a.shell(&format!("ip a add {}/32 dev eth0; ip a add {}/128 dev eth0 nodad", VIPS[0], VIPS[1]));
        earlier = connect(client, &listen(a, "[::]:80"), 80, 3);
    });
    lab.wait_for_replica(6);
    lab.fail_over();
    assert_reset(&mut earlier);
}

#[test]
fn half_open_connections_create_no_entries() {
    let lab = Lab::new(|client, a, _| {
        client.shell(
            "nft 'table inet filter { chain in { type filter hook input priority 0; tcp sport { 81, 82 } drop; }; }'",
        );
        a.shell("nft 'table inet nat { chain pre { type nat hook prerouting priority dstnat; tcp dport 82 redirect to :81; }; }'");
    });
    let (listener, _flooded) = (listen(&lab.a.ns, "[::]:80"), listen(&lab.a.ns, "[::]:81"));
    lab.client.run(|| {
        for port in [81, 82].repeat(150) {
            let target = SocketAddr::new(VIPS[0].parse().unwrap(), port);
            TcpStream::connect_timeout(&target, Duration::from_millis(2)).unwrap_err();
        }
    });
    let _established = connect(&lab.client, &listener, 80, 1);
    lab.wait_for_replica(2);
    // Each node publishes its status on its own schedule, so the owner's may be the older one.
    wait_until("the owner's status", || lab.a.status().tracked >= 2);
    assert_eq!(lab.a.status().tracked, 2);
}

#[test]
fn translated_connections_are_reset_unless_the_new_owner_has_their_state() {
    let server = Namespace::new();
    let lab = Lab::new(|client, a, b| {
        server.plug_into(client, 3);
        [a, b].into_iter().for_each(forward_to_server);
        b.shell("echo 0 >/proc/sys/net/netfilter/nf_conntrack_tcp_loose");
    });
    let listener = listen(&server, "[::]:8080");
    let mut lost = connect(&lab.client, &listener, 80, 5);
    lab.wait_for_replica(10);
    thread::sleep(Duration::from_millis(600));
    let closed = connect(&lab.client, &listener, 80, 2);
    let mut carried = connect(&lab.client, &listener, 80, 1);
    lab.wait_for_replica(16);
    drop(closed);
    lab.wait_for_replica(12);
    // Insert the entries as conntrackd would.
    lab.b.ns.shell("echo 1 >/proc/sys/net/netfilter/nf_conntrack_tcp_be_liberal");
    for ([client, _], backend) in carried.iter().zip(["192.0.2.3", "[2001:db8::3]"]) {
        let (from, to) = (client.local_addr().unwrap(), client.peer_addr().unwrap().ip());
        lab.b.ns.shell(&format!(
            "conntrack -I -p tcp -s {} --sport {} -d {to} --dport 80 --dst-nat {backend}:8080 --src-nat {to} \
             --state ESTABLISHED -u SEEN_REPLY,ASSURED -t 600",
            from.ip(),
            from.port()
        ));
    }
    server.shell("ip neigh flush all");
    assert_eq!(lab.fail_over(), Outcome { reset: 10, alive: 2, unanswered: 0 });
    assert_reset(&mut lost);
    for [client, server] in &mut carried {
        client.write_all(b"x").unwrap();
        server.set_read_timeout(Some(TIMEOUT)).unwrap();
        server.read_exact(&mut [0]).unwrap();
    }
}
