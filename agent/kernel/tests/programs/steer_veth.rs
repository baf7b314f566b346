//! Tests a switchover on real interfaces, with two nodes, a router, a client and a container in
//! network namespaces, all with `rp_filter = 1`. Requires nftables.

use std::{
    io::Write,
    net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket},
    process::{Command, Stdio},
};

use crate::support::{
    OWNER, PORT, config,
    echo::{self, Datagrams, Stream},
    namespace::{BpfMount, Namespace, wait_until},
};
use baton_host::clock;
use baton_kernel::{
    self as kernel, Chain, Features, GroupMac, HeartbeatFields, Interface, Kernel, KernelConfig, LinkConfig, LinkHook,
    PeerPath, Tables, VipRow,
};
use baton_types::{gate::GateRole, ids::VoterId};

const SLOT: u32 = 3;
const HOUR: u64 = 3_600_000_000_000;
const VIPS: [&str; 2] = ["10.88.0.100", "fd88::100"];
const SERVED: u16 = 80;
const TRANSLATED: u16 = 8080;
/// A transfer size that spans many full TCP windows.
const LARGE: usize = 2 << 20;

struct Node {
    machine: Namespace,
    kernel: Kernel,
    me: u8,
}

/// A client behind a router, two nodes, and a container behind the first node.
struct Lab {
    first: Node,
    second: Node,
    router: Namespace,
    client: Namespace,
    _container: Namespace,
    _mount: BpfMount,
    /// The VIPs' virtual MAC address.
    mac: Option<[u8; 6]>,
}

fn client_side_mac(me: u8) -> [u8; 6] {
    [2, 0, 0, 0, 0x0f, me]
}

fn backplane_mac(me: u8) -> [u8; 6] {
    [2, 0, 0, 0, 0x0b, me]
}

fn text(mac: [u8; 6]) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

fn vips() -> [IpAddr; 2] {
    VIPS.map(|address| address.parse().expect("an address"))
}

/// Writes sysctls below /proc/sys/net in a namespace.
fn sysctls(machine: &Namespace, settings: &'static [(&'static str, &'static str)]) {
    machine.run(move || {
        for (name, value) in settings {
            std::fs::write(format!("/proc/sys/net/{name}"), value).expect("a sysctl");
        }
    });
}

/// Enables forwarding, strict reverse-path filtering, and the ARP settings that draining VIPs on
/// loopback need.
fn apply_common_sysctls(machine: &Namespace, devices: &[&str]) {
    for device in ["all", "default"].iter().chain(devices) {
        let device = (*device).to_owned();
        machine.run(move || {
            for (name, value) in [("rp_filter", "1"), ("arp_ignore", "1"), ("arp_announce", "2")] {
                std::fs::write(format!("/proc/sys/net/ipv4/conf/{device}/{name}"), value).expect("a sysctl");
            }
        });
    }
    sysctls(machine, &[("ipv4/ip_forward", "1"), ("ipv6/conf/all/forwarding", "1")]);
}

fn attach(machine: &Namespace, me: u8, mount: &BpfMount, chain: Chain, hook: LinkHook, mac: Option<[u8; 6]>) -> Kernel {
    let device = |name: &str| Interface { ifindex: machine.ifindex(name), name: name.into() };
    let interface = device("front");
    let rows = vips().map(|address| VipRow { address, slot: SLOT, ifindex: interface.ifindex });
    let config = KernelConfig {
        node: format!("node.{me}"),
        bpffs: mount.path().to_owned(),
        me: VoterId(me),
        voters: vec![VoterId(1), VoterId(2)],
        links: vec![LinkConfig { interface: device("back"), hook }],
        client_interfaces: vec![interface],
        vips: rows.to_vec(),
        macs: mac.map(|mac| GroupMac { slot: SLOT, mac }).into_iter().collect(),
        chain,
        ..config()
    };
    let kernel = machine.run(move || kernel::attach(&config)).expect("the programs attach");
    kernel.tables().control().lease_end.store(clock::now() + HOUR);
    kernel
}

impl Node {
    fn tables(&self) -> std::sync::Arc<Tables> {
        self.kernel.tables()
    }

    fn set_role(&self, epoch: u64, role: GateRole) {
        assert!(self.tables().gates().set(SLOT, epoch, role));
    }

    /// Adds the VIPs to an interface, or deletes them.
    fn vips(&self, action: &str, device: &str) {
        for (address, bits) in VIPS.iter().zip(["32", "128 nodad"]) {
            let bits = if action == "del" { bits.trim_end_matches(" nodad") } else { bits };
            self.machine.ip(&format!("addr {action} {address}/{bits} dev {device}"));
        }
    }

    fn serve(&self) {
        let name = if self.me == 1 { b'A' } else { b'B' };
        self.machine.run(move || vips().map(|vip| echo::start((vip, SERVED).into(), name)));
    }
}

impl Lab {
    fn new(chain: Chain, hook: LinkHook, mac: Option<[u8; 6]>) -> Self {
        let mount = BpfMount::new();
        let [first, second, router, client, container] = [(); 5].map(|()| Namespace::new());
        // The router's bridge is the client network.
        router.ip("link add segment type bridge");
        router.ip("link set segment up");
        for (machine, me) in [(&first, 1), (&second, 2)] {
            machine.connect("front", &router, &format!("node{me}"));
            router.ip(&format!("link set node{me} master segment"));
            machine.ip(&format!("link set front address {}", text(client_side_mac(me))));
            machine.ip(&format!("addr add 10.88.0.{me}/24 dev front"));
            machine.ip(&format!("addr add fd88::{me}/64 dev front nodad"));
        }
        first.connect("back", &second, "back");
        for (machine, me) in [(&first, 1), (&second, 2)] {
            machine.ip(&format!("link set back address {}", text(backplane_mac(me))));
            machine.ip(&format!("addr add 10.77.0.{me}/24 dev back"));
            apply_common_sysctls(machine, &["front", "back"]);
            machine.ip("route add default via 10.88.0.254");
            machine.ip("-6 route add default via fd88::254");
        }
        router.ip("addr add 10.88.0.254/24 dev segment");
        router.ip("addr add fd88::254/64 dev segment nodad");
        router.connect("client", &client, "eth");
        router.ip("addr add 10.99.0.254/24 dev client");
        router.ip("addr add fd99::254/64 dev client nodad");
        apply_common_sysctls(&router, &["segment", "client"]);
        // The path MTU to the client is smaller than its advertised MSS implies, so servers must
        // learn it through ICMP.
        router.ip("link set client mtu 1300");
        client.ip("link set eth mtu 1300");
        client.ip("addr add 10.99.0.3/24 dev eth");
        client.ip("addr add fd99::3/64 dev eth nodad");
        client.ip("route add default via 10.99.0.254 advmss 1460");
        client.ip("-6 route add default via fd99::254 advmss 1440");

        first.connect("inner", &container, "eth");
        first.ip("addr add 10.66.0.1/24 dev inner");
        apply_common_sysctls(&first, &["inner"]);
        container.ip("addr add 10.66.0.2/24 dev eth");
        container.ip("route add default via 10.66.0.1");
        let inside = SocketAddr::from((Ipv4Addr::new(10, 66, 0, 2), SERVED));
        container.run(move || echo::start(inside, b'C'));
        add_dnat_rule(&first);

        let kernels = [(&first, 1), (&second, 2)].map(|(machine, me)| attach(machine, me, &mount, chain, hook, mac));
        let [kernel, other] = kernels;
        let first = Node { machine: first, kernel, me: 1 };
        let second = Node { machine: second, kernel: other, me: 2 };
        learn_path(&first, &second);
        learn_path(&second, &first);
        Self { first, second, router, client, _container: container, _mount: mount, mac }
    }

    /// Simulates the effect of a gratuitous ARP and an unsolicited NA on the router or, with a
    /// virtual MAC address, on the switch.
    fn announce(&self, node: &Node) {
        for (vip, router) in VIPS.iter().zip(["10.88.0.254", "fd88::254"]) {
            let mac = self.mac.unwrap_or(client_side_mac(node.me));
            self.router.ip(&format!("neigh replace {vip} lladdr {} dev segment nud permanent", text(mac)));
            if self.mac.is_some() {
                node.machine.run(move || {
                    let ping = Command::new("ping").args(["-c1", "-W5", "-I", vip, router]).output();
                    assert!(ping.expect("iputils is installed").status.success(), "no answer to {vip}");
                });
            }
        }
    }

    fn stream(&self, vip: IpAddr, port: u16) -> Stream {
        self.client.run(move || Stream::open((vip, port).into()))
    }

    fn datagrams(&self, vip: IpAddr) -> Datagrams {
        self.client.run(move || Datagrams::open((vip, SERVED).into()))
    }
}

/// Translates a port of the VIP to the container's service.
fn add_dnat_rule(machine: &Namespace) {
    let rules = format!(
        "table ip nat {{\nchain front {{\ntype nat hook prerouting priority dstnat;\n\
         iifname front ip daddr {} tcp dport {TRANSLATED} dnat to 10.66.0.2:{SERVED}\n}}\n}}\n",
        VIPS[0]
    );
    machine.run(move || {
        let mut nft =
            Command::new("nft").args(["-f", "-"]).stdin(Stdio::piped()).spawn().expect("nftables is installed");
        nft.stdin.take().expect("piped").write_all(rules.as_bytes()).expect("written");
        assert!(nft.wait().expect("wait for nft").success());
    });
}

/// Sends heartbeats until `other` has learned the node's MAC address, and then sets its path to the
/// node.
fn learn_path(node: &Node, other: &Node) {
    let (from, to) = (SocketAddr::from(([10, 77, 0, node.me], PORT)), SocketAddr::from(([10, 77, 0, other.me], PORT)));
    let socket = node.machine.run(move || UdpSocket::bind(from).expect("bound"));
    let (tables, theirs) = (node.tables(), other.tables());
    let mut sequence = 0;
    wait_until("a heartbeat", || {
        sequence += 1;
        let heartbeat = tables.heartbeat(VoterId(other.me), 0, sequence, &HeartbeatFields::default());
        socket.send_to(&heartbeat, to).expect("sent");
        theirs.steering().peer_mac(VoterId(node.me), 0).is_some()
    });
    assert_eq!(theirs.steering().peer_mac(VoterId(node.me), 0), Some(backplane_mac(node.me)));
    let ifindex = other.machine.ifindex("back");
    let path = PeerPath { ifindex, peer_mac: backplane_mac(node.me), own_mac: backplane_mac(other.me) };
    theirs.steering().set_path(VoterId(node.me), Some(path));
    theirs.peer(VoterId(node.me)).host_seen.store(clock::now() + HOUR);
}

/// Moves the VIPs from the first node to the second. Open connections must stay intact, and new
/// ones must reach the new owner immediately, whether or not the announcement has arrived.
fn check_switchover(chain: Chain, hook: LinkHook, mac: Option<[u8; 6]>) {
    // The path to a peer is learned by the heartbeat programs.
    if !Features::detect().atomic_exchange {
        return;
    }
    let lab = Lab::new(chain, hook, mac);
    let (a, b) = (&lab.first, &lab.second);
    a.set_role(1, OWNER);
    a.vips("add", "front");
    a.serve();
    lab.announce(a);
    let mut streams = vips().map(|vip| lab.stream(vip, SERVED));
    let mut translated = lab.stream(vips()[0], TRANSLATED);
    let datagrams = vips().map(|vip| lab.datagrams(vip));
    streams.iter_mut().for_each(|stream| assert_eq!(stream.request(10, 10), 'A'));
    // A datagram flow expires after 30 seconds, and a slow machine can take that long for a few
    // large transfers.
    let keep = || datagrams.iter().for_each(|datagrams| assert_eq!(datagrams.request(100), 'A'));
    keep();
    assert_eq!(translated.request(10, 10), 'C');

    // The next owner is prepared and already serves, which clients do not notice.
    b.vips("add", "lo");
    b.serve();
    b.set_role(1, GateRole::Receive { from: VoterId(1) });
    streams.iter_mut().for_each(|stream| assert_eq!(stream.request(10, 10), 'A'));

    // From now on, new flows belong to the second node, although all packets still arrive at the
    // first.
    a.set_role(2, GateRole::Drain { to: VoterId(2) });
    a.vips("add", "lo");
    let mut taken = vips().map(|vip| lab.stream(vip, SERVED));
    for stream in &mut taken {
        assert_eq!(stream.request(LARGE, LARGE), 'B');
        keep();
    }
    let taken_datagrams = vips().map(|vip| lab.datagrams(vip));
    taken_datagrams.iter().for_each(|datagrams| assert_eq!(datagrams.request(100), 'B'));
    streams.iter_mut().for_each(|stream| assert_eq!(stream.request(1000, 1000), 'A'));
    datagrams.iter().for_each(|datagrams| assert_eq!(datagrams.request(4000), 'A'));
    assert_eq!(translated.request(1000, 1000), 'C');
    assert!(b.tables().gates().counters(SLOT).expect("the slot").taken > 0);

    // The second node learns the first node's recent flows, becomes the owner, and announces the
    // VIPs.
    let known = a.kernel.recent_flows(SLOT).expect("read");
    assert_eq!(known.iter().filter(|flow| flow.protocol == 17).count(), 2);
    b.kernel.learn_flows(SLOT, &known).expect("learnt");
    b.set_role(2, GateRole::Owner { steer: Some(VoterId(1)) });
    b.vips("add", "front");
    a.vips("del", "front");
    lab.announce(b);
    let before = a.tables().gates().counters(SLOT).expect("the slot");
    for (stream, taken) in streams.iter_mut().zip(&mut taken) {
        assert_eq!(stream.request(LARGE, LARGE), 'A');
        keep();
        assert_eq!(taken.request(LARGE, LARGE), 'B');
        keep();
    }
    datagrams.iter().for_each(|datagrams| assert_eq!(datagrams.request(4000), 'A', "in fragments"));
    taken_datagrams.iter().for_each(|datagrams| assert_eq!(datagrams.request(4000), 'B'));
    vips().iter().for_each(|vip| assert_eq!(lab.stream(*vip, SERVED).request(10, 10), 'B'));
    vips().iter().for_each(|vip| assert_eq!(lab.datagrams(*vip).request(10), 'B'));
    let socketless = a.tables().gates().counters(SLOT).expect("the slot").drained_at;
    assert_eq!(translated.request(LARGE, LARGE), 'C', "translated to the container");
    let after = a.tables().gates().counters(SLOT).expect("the slot");
    assert!(after.taken > before.taken && after.drained > before.drained && after.drained_at > socketless);
    assert!(b.tables().gates().counters(SLOT).expect("the slot").steered > 0);

    // Both nodes learned the path MTU, although the ICMP errors for all flows arrived at the second
    // node.
    for node in [a, b] {
        let cached = node.machine.run(|| {
            let routes =
                Command::new("ip").args(["route", "get", "10.99.0.3"]).output().expect("iproute2 is installed");
            String::from_utf8_lossy(&routes.stdout).contains("mtu 1300")
        });
        assert!(cached, "node {} knows no path MTU", node.me);
    }

    // After the drain, the new owner stops steering and the old owner's gate closes.
    b.set_role(2, OWNER);
    a.set_role(2, GateRole::Closed);
    a.vips("del", "lo");
    taken.iter_mut().for_each(|stream| assert_eq!(stream.request(10, 10), 'B'));
    let Lab { first, second, .. } = lab;
    for node in [first, second] {
        let kernel = node.kernel;
        node.machine.run(move || kernel.unpin_all()).expect("unpin all");
    }
}

#[test]
fn a_move_keeps_every_flow_by_tcx() {
    check_switchover(Chain::Auto, LinkHook::Tc, None);
}

#[test]
fn a_move_keeps_every_flow_by_clsact() {
    check_switchover(Chain::Clsact, LinkHook::Tc, None);
}

#[test]
fn a_move_keeps_every_flow_with_xdp_heartbeats() {
    check_switchover(Chain::Auto, LinkHook::Xdp, None);
}

#[test]
fn a_move_keeps_every_flow_with_a_virtual_mac() {
    for chain in [Chain::Auto, Chain::Clsact] {
        check_switchover(chain, LinkHook::Tc, Some([0, 0, 0x5e, 0, 1, 0x33]));
    }
}
