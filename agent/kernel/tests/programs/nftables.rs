//! Tests the gate in nftables with real packets from a neighbor (docs/internals/safety.md, rule 16).

use std::{
    io::{Read as _, Write as _},
    net::{IpAddr, TcpListener, TcpStream, UdpSocket},
    process::{Child, Command, Stdio},
    sync::Arc,
    time::Duration,
};

use baton_host::clock;
use baton_kernel::{GateTest, Interface, Kernel, KernelConfig, VipRow};
use baton_types::{
    gate::{Electorate, GateRole},
    ids::{MILLISECOND, Nanos},
};

use crate::support::{
    OWNER, config,
    namespace::{Namespace, wait_until},
};

const LEASE: Nanos = 60_000 * MILLISECOND;
const VIPS: [&str; 2] = ["192.0.2.100", "2001:db8::100"];
const CLIENTS: [&str; 2] = ["192.0.2.2", "2001:db8::2"];

struct Node {
    ns: Namespace,
    client: Namespace,
    kernel: Arc<Kernel>,
    /// A socket of the node and one of the client, for each address family.
    sockets: [(UdpSocket, UdpSocket); 2],
}

impl Node {
    fn new() -> Self {
        let (ns, client) = (Namespace::new(), Namespace::new());
        ns.connect("front", &client, "front");
        ns.ip("address add 192.0.2.1/24 dev front");
        let sides = [(&ns, VIPS, CLIENTS, 1), (&client, CLIENTS, VIPS, 2)];
        for (side, own, others, number) in sides {
            side.ip(&format!("link set front address 02:00:00:00:00:0{number}"));
            side.ip(&format!("address add {}/24 dev front", own[0]));
            side.ip(&format!("address add {}/64 dev front nodad", own[1]));
            for other in others {
                side.ip(&format!("neighbour add {other} lladdr 02:00:00:00:00:0{} dev front", 3 - number));
            }
        }
        let bind = |side: &Namespace, address: &'static str| side.run(move || UdpSocket::bind((address, 9)).unwrap());
        let sockets = [0, 1].map(|family| (bind(&ns, VIPS[family]), bind(&client, CLIENTS[family])));
        let ifindex = ns.ifindex("front");
        let config = KernelConfig {
            client_interfaces: vec![Interface { ifindex, name: "front".into() }],
            vips: VIPS.map(|vip| VipRow { address: vip.parse().unwrap(), slot: 0, ifindex }).into(),
            ..config()
        };
        let kernel = Arc::new(ns.run(move || baton_kernel::with_nftables(&config)).unwrap());
        let node = Self { ns, client, kernel, sockets };
        node.set_electorate(0b1110, LEASE);
        node
    }

    fn set_electorate(&self, voters: u16, lease: Nanos) {
        let kernel = Arc::clone(&self.kernel);
        self.ns.run(move || kernel.set_electorate(Electorate::new(voters, lease)));
        if self.kernel.is_nftables_outdated() {
            self.repair();
        }
    }

    fn repair(&self) {
        let kernel = Arc::clone(&self.kernel);
        self.ns.run(move || GateTest::new(kernel).repair_nftables()).unwrap();
    }

    /// Makes the node the owner, and returns when its lease ends.
    fn serve_for(&self, time: Nanos) -> Nanos {
        let end = clock::now() + time;
        self.kernel.set_gate(0, 1, OWNER).unwrap();
        self.kernel.tables().control().lease_end.store(end);
        self.kernel.tables().renew_in_nftables();
        end
    }

    /// Returns how many of the four combinations of address family and direction pass.
    fn passing(&self) -> usize {
        self.sockets.iter().flat_map(|(own, other)| [passes(own, other), passes(other, own)]).filter(|it| *it).count()
    }

    fn answers_arp(&self) -> bool {
        self.client.ip("neighbour flush to 192.0.2.100 nud all");
        passes(&self.sockets[0].1, &self.sockets[0].0);
        let table = self.client.run(|| std::fs::read_to_string("/proc/thread-self/net/arp").unwrap());
        table.lines().any(|line| line.starts_with(VIPS[0]) && line.contains("0x2 "))
    }

    /// Runs the commands of a file, and returns their output.
    fn nft(&self, commands: &str) -> String {
        let commands = format!("{commands}\n");
        let output = self.ns.run(move || start_nft(&commands).wait_with_output()).unwrap();
        assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }
}

fn start_nft(commands: &str) -> Child {
    let mut nft = Command::new("nft");
    let mut nft =
        nft.args(["-f", "-"]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    nft.stdin.take().unwrap().write_all(commands.as_bytes()).unwrap();
    nft
}

fn passes(from: &UdpSocket, to: &UdpSocket) -> bool {
    to.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
    // An earlier datagram may have waited for ARP.
    let (sent, mut received) = (clock::now().to_ne_bytes(), [0; 8]);
    if from.send_to(&sent, to.local_addr().unwrap()).is_ok() {
        while received != sent && to.recv(&mut received).is_ok() {}
    }
    received == sent
}

#[test]
fn packets_and_arp_need_both_the_role_and_the_lease() {
    let node = Node::new();
    node.serve_for(0);
    assert_eq!(node.passing(), 0);
    node.serve_for(LEASE);
    wait_until("all packets pass", || node.passing() == 4);
    assert!(node.answers_arp());
    node.kernel.set_gate(0, 1, GateRole::Closed).unwrap();
    assert_eq!((node.passing(), node.answers_arp()), (0, false));
}

#[test]
fn no_packet_passes_after_the_lease_although_its_elements_remain() {
    let node = Node::new();
    node.set_electorate(0b1110, 4_000 * MILLISECOND);
    let (own, client) = &node.sockets[0];
    // This is what the kernel gets from a renewal that was delayed for 3 s.
    wait_until("a packet passes", || node.serve_for(1_000 * MILLISECOND) > 0 && passes(client, own));
    let end = node.kernel.tables().lease_end();
    wait_until("the lease ends", || clock::now() >= end);
    assert_eq!((node.passing(), node.answers_arp()), (0, false));
}

#[test]
fn a_new_electorate_takes_the_lease_of_the_old_one_away() {
    let node = Node::new();
    node.serve_for(LEASE);
    wait_until("all packets pass", || node.passing() == 4);
    node.set_electorate(0b11_0010, LEASE);
    assert_eq!(node.passing(), 0);
}

#[test]
fn a_node_without_the_address_does_not_serve_it_through_dnat() {
    let node = Node::new();
    node.ns.ip("address del 192.0.2.100/24 dev front");
    node.nft("table ip x { chain x { type nat hook prerouting priority -100; udp dport 9 dnat to 192.0.2.1; }; }");
    let container = node.ns.run(|| UdpSocket::bind("192.0.2.1:9").unwrap());
    container.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
    let is_served = || node.sockets[0].1.send_to(b"x", (VIPS[0], 9)).is_ok() && container.recv(&mut [0]).is_ok();
    assert!(!is_served());
    node.serve_for(LEASE);
    wait_until("the owner serves", is_served);
}

#[test]
fn every_change_by_another_program_is_repaired() {
    let node = Node::new();
    let mut test = GateTest::new(Arc::clone(&node.kernel));
    for change in [
        "flush ruleset",
        "flush set inet baton_0000004d_1 vips6",
        "insert rule inet baton_0000004d_1 to_vip accept",
        "add table inet baton_0000004d_1 { flags dormant; }",
    ] {
        node.nft(change);
        wait_until(change, || node.passing() > 0);
        test = node.ns.run(move || {
            test.repair_nftables().unwrap();
            assert_eq!(test.send_packets(), []);
            test
        });
        assert_eq!(node.passing(), 0, "{change}");
    }
}

#[test]
fn the_gate_holds_the_largest_number_of_vips() {
    let node = Node::new();
    let further = (2..baton_ebpf::layout::VIPS_MAX as u16).map(|n| IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, n]));
    let addresses = further.chain(VIPS.map(|vip| vip.parse().unwrap()));
    node.kernel.set_vips(&Vec::from_iter(addresses.map(|address| VipRow { address, slot: 0, ifindex: 0 }))).unwrap();
    assert_eq!(node.passing(), 0);
    node.serve_for(LEASE);
    wait_until("all packets pass", || node.passing() == 4);
}

#[test]
fn a_closed_gate_passes_the_end_of_a_connection_but_no_data() {
    let node = Node::new();
    for (vip, data) in [(VIPS[0], ""), (VIPS[1], ""), (VIPS[0], "late")] {
        node.serve_for(LEASE);
        let listener = node.ns.run(move || TcpListener::bind((vip, 0))).unwrap();
        let address = listener.local_addr().unwrap();
        let mut client = node.client.run(move || TcpStream::connect(address)).unwrap();
        let mut server = listener.accept().unwrap().0;
        node.kernel.set_gate(0, 1, GateRole::Closed).unwrap();
        server.write_all(data.as_bytes()).unwrap();
        drop(server);
        client.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
        assert_eq!(client.read(&mut [0]).ok(), data.is_empty().then_some(0), "{vip} {data}");
    }
}

#[test]
fn a_saved_ruleset_loads_and_neither_opens_the_gate_nor_keeps_it_closed() {
    let node = Node::new();
    node.serve_for(LEASE);
    wait_until("all packets pass", || node.passing() == 4);
    let saved = format!("flush ruleset\n{}", node.nft("list ruleset"));

    node.nft(&saved);
    node.repair();
    wait_until("the owner serves", || node.passing() == 4 && node.answers_arp());

    node.kernel.set_gate(0, 1, GateRole::Closed).unwrap();
    node.nft(&saved);
    // The node still holds the lease, and renews it for another group.
    node.kernel.set_gate(1, 1, OWNER).unwrap();
    assert_eq!((node.passing(), node.answers_arp()), (0, false));
}

#[test]
fn a_copy_from_another_member_is_removed_but_the_gate_of_another_cluster_stays() {
    let node = Node::new();
    node.serve_for(LEASE);
    let saved = node.nft("list ruleset");
    node.nft(&saved.replace("baton_0000004d_1", "baton_0000004d_2"));
    node.nft(&saved.replace("baton_0000004d_1", "baton_0000004e_1").replace(".100", ".200").replace(":100", ":200"));
    assert_eq!(node.passing(), 0);
    node.repair();
    wait_until("the owner serves", || node.passing() == 4 && node.answers_arp());
    assert_eq!(node.nft("list tables").matches("baton_0000004e_1").count(), 2);
}

/// Every transaction waits for those of other programs, and starts a new generation of the ruleset.
#[test]
fn roles_and_electorates_change_without_a_transaction() {
    let node = Node::new();
    let generation = || node.ns.run(|| baton_netlink::nftables::Nftables::open()?.generation()).unwrap();
    let first = generation();
    for _ in 0..3 {
        node.serve_for(LEASE);
        wait_until("the owner serves", || node.passing() == 4 && node.answers_arp());
        node.kernel.set_gate(0, 1, GateRole::Closed).unwrap();
        assert_eq!((node.passing(), node.answers_arp()), (0, false));
    }
    node.serve_for(LEASE);
    node.set_electorate(0b11_0010, LEASE);
    assert_eq!((node.passing(), node.answers_arp()), (0, false));
    node.serve_for(LEASE);
    wait_until("the new electorate's lease counts", || node.passing() == 4);
    assert_eq!(generation(), first);
}

#[test]
fn a_gate_closes_although_its_tables_have_just_been_deleted_or_restored() {
    let node = Node::new();
    for is_restored in [false, true] {
        node.serve_for(LEASE);
        node.nft(&format!("flush ruleset\n{}", if is_restored { node.nft("list ruleset") } else { String::new() }));
        node.kernel.set_gate(0, 1, GateRole::Closed).unwrap();
        assert_eq!((node.passing(), node.answers_arp(), node.kernel.is_nftables_outdated()), (0, false, false));
    }
}

#[test]
fn an_owner_serves_between_a_longer_lease_and_the_new_rules() {
    let node = Node::new();
    node.kernel.set_electorate(Electorate::new(0b1110, 8 * LEASE));
    assert!(node.kernel.is_nftables_outdated());
    node.serve_for(8 * LEASE);
    wait_until("all packets pass", || node.passing() == 4);
    node.repair();
    assert_eq!((node.passing(), node.kernel.is_nftables_outdated()), (4, false));
}
