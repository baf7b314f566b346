//! Tests the BPF programs on a veth pair between two namespaces. Requires root and BPF.

use std::{
    net::{Ipv4Addr, SocketAddr, UdpSocket},
    os::fd::AsRawFd,
    process::Command,
    sync::Arc,
    time::Duration,
};

use baton_backplane::responder::Responder;
use baton_host::clock;
use baton_kernel::{
    self as kernel, Chain, HeartbeatFields, Hook, Interface, Kernel, KernelConfig, KernelError, LinkConfig, LinkHook,
    Mechanism, Tables, inspect::Inspector,
};
use baton_testbed::bpf::{
    self as support, OWNER, PORT, config, echo,
    namespace::{BpfMount, Namespace, wait_until},
};
use baton_types::{
    gate::{Electorate, GateRole},
    ids::{Incarnation, VoterId},
};

use rustix::mount::{UnmountFlags, mount_bind, unmount};

const LEASE_NS: u64 = 3_600_000_000_000;
/// Voters 1 and 2. The lease outlasts any test, so that a stalled machine cannot make it expire.
const BOTH_VOTERS: Electorate = Electorate::new(0b110, LEASE_NS);

/// One end of the pair.
struct Node {
    namespace: Namespace,
    device: &'static str,
    me: u8,
}

/// A cluster of two voters, joined by a veth pair.
struct Pair {
    one: Node,
    two: Node,
    mount: BpfMount,
}

fn address(voter: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, voter)
}

/// Wraps the second voter's heartbeat socket for the responder.
fn socket_to_first_voter(socket: &UdpSocket) -> baton_backplane::heartbeat::PeerSocket {
    let socket = socket.try_clone().expect("a descriptor");
    baton_backplane::heartbeat::PeerSocket { peer: VoterId(1), link: 0, address: (address(1), PORT).into(), socket }
}

impl Pair {
    fn new() -> Self {
        let one = Node { namespace: Namespace::new(), device: "one", me: 1 };
        let two = Node { namespace: Namespace::new(), device: "two", me: 2 };
        one.namespace.connect("one", &two.namespace, "two");
        for node in [&one, &two] {
            node.namespace.ip(&format!("addr add {}/24 dev {}", address(node.me), node.device));
        }
        Self { one, two, mount: BpfMount::new() }
    }

    fn config(&self, node: &Node, incarnation: Incarnation, hook: LinkHook, chain: Chain) -> KernelConfig {
        let device = Interface { ifindex: node.namespace.ifindex(node.device), name: node.device.into() };
        KernelConfig {
            node: format!("node.{}", node.me),
            bpffs: self.mount.path().to_owned(),
            me: VoterId(node.me),
            voters: vec![VoterId(1), VoterId(2)],
            incarnation,
            links: vec![LinkConfig { interface: device, hook }],
            chain,
            ..config()
        }
    }

    fn attach(&self, node: &Node, incarnation: Incarnation, hook: LinkHook, chain: Chain) -> Kernel {
        let config = self.config(node, incarnation, hook, chain);
        let kernel = node.namespace.run(move || kernel::attach(&config)).expect("the programs attach");
        kernel.set_electorate(BOTH_VOTERS);
        kernel
    }
}

impl Node {
    /// Opens a heartbeat socket without UDP checksums.
    fn socket(&self) -> UdpSocket {
        let here = SocketAddr::from((address(self.me), PORT));
        self.namespace.run(move || {
            let socket = UdpSocket::bind(here).expect("the port is free");
            let on: libc::c_int = 1;
            // SAFETY: The socket is valid, and `on` has the given size.
            let done = unsafe {
                libc::setsockopt(
                    socket.as_raw_fd(),
                    libc::SOL_SOCKET,
                    libc::SO_NO_CHECK,
                    (&raw const on).cast(),
                    size_of_val(&on) as u32,
                )
            };
            assert_eq!(done, 0);
            socket
        })
    }
}

/// Sends heartbeats until `condition` is true. Returns the last sequence number.
fn send_heartbeats_until(
    tables: &Tables,
    socket: &UdpSocket,
    to: u8,
    from: u64,
    what: &str,
    mut condition: impl FnMut() -> bool,
) -> u64 {
    let mut sequence = from;
    wait_until(what, || {
        sequence += 1;
        let heartbeat = tables.heartbeat(
            VoterId(to),
            0,
            sequence,
            &HeartbeatFields { token: sequence as u32, ..HeartbeatFields::default() },
        );
        socket.send_to(&heartbeat, (address(to), PORT)).expect("send");
        condition()
    });
    sequence
}

/// Asserts that the acknowledgments of voter 2 renew the lease of voter 1 until voter 2 raises its
/// floor.
fn assert_lease_is_renewed_until_floor_rises(hook: LinkHook, chain: Chain, mechanism: Mechanism) {
    let pair = Pair::new();
    let one = pair.attach(&pair.one, 1, hook, chain);
    let two = pair.attach(&pair.two, 1, hook, chain);
    assert_eq!(
        one.hooks().iter().filter(|hook| hook.mechanism == mechanism).count(),
        if hook == LinkHook::Xdp { 1 } else { 4 }
    );
    assert!(one.hooks().iter().all(|hook| hook.fallback.is_none()));
    let socket = pair.one.socket();
    let (mine, theirs) = (one.tables(), two.tables());

    // Floors start at infinity, so heartbeats are recorded but not acknowledged.
    let sent = send_heartbeats_until(&mine, &socket, 2, 0, "heartbeats arrive", || {
        theirs.link_view(VoterId(1), 0).expect("link 0").received >= 20
    });
    assert_eq!(mine.lease_end(), 0);
    assert!(theirs.counters_view(0).expect("link 0").refused >= 20);
    assert_eq!(theirs.peer_view(VoterId(1)).last_acknowledged, 0);

    // With the floor lowered, the kernel of voter 2 acknowledges without any process reading the
    // socket.
    theirs.set_floor(VoterId(1), 0);
    let sent = send_heartbeats_until(&mine, &socket, 2, sent, "a lease", || mine.lease_end() > 0);
    assert!(mine.lease_end() > clock::now() && mine.lease_end() <= clock::now() + LEASE_NS);
    let link = mine.link_view(VoterId(2), 0).expect("link 0");
    assert!(link.acknowledged >= 1 && link.rtt.iter().sum::<u64>() == link.acknowledged);
    assert!(mine.peer_view(VoterId(2)).host_seen > 0);

    // With the floor raised, the lease is no longer renewed once the packets in flight have
    // arrived.
    theirs.set_floor(VoterId(1), u64::MAX);
    let acknowledged = theirs.peer_view(VoterId(1)).last_acknowledged;
    let sent = send_heartbeats_until(&mine, &socket, 2, sent, "the acknowledgments stop", {
        let received = theirs.link_view(VoterId(1), 0).expect("link 0").received;
        let theirs = Arc::clone(&theirs);
        move || theirs.link_view(VoterId(1), 0).expect("link 0").received >= received + 20
    });
    let end = mine.lease_end();
    send_heartbeats_until(&mine, &socket, 2, sent, "more heartbeats", {
        let received = theirs.link_view(VoterId(1), 0).expect("link 0").received;
        let theirs = Arc::clone(&theirs);
        move || theirs.link_view(VoterId(1), 0).expect("link 0").received >= received + 20
    });
    assert_eq!(mine.lease_end(), end);
    assert_eq!(theirs.peer_view(VoterId(1)).last_acknowledged, acknowledged);
    one.unpin_all().expect("unpin");
    two.unpin_all().expect("unpin");
}

/// Returns whether this kernel has TCX (Linux 6.6). Older kernels attach programs through clsact.
fn has_tcx() -> bool {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").expect("proc is mounted");
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map_while(|word| word.parse::<u32>().ok());
    (numbers.next(), numbers.next()) >= (Some(6), Some(6))
}

#[test]
fn default_hook_renews_the_lease_until_the_floor_rises() {
    let mechanism = if has_tcx() { Mechanism::Tcx } else { Mechanism::Clsact };
    assert_lease_is_renewed_until_floor_rises(LinkHook::Tc, Chain::Auto, mechanism);
}

#[test]
fn clsact_renews_the_lease_until_the_floor_rises() {
    assert_lease_is_renewed_until_floor_rises(LinkHook::Auto, Chain::Clsact, Mechanism::Clsact);
}

#[test]
fn native_xdp_renews_the_lease_until_the_floor_rises() {
    assert_lease_is_renewed_until_floor_rises(LinkHook::Xdp, Chain::Auto, Mechanism::Xdp);
}

#[test]
fn member_without_bpf_sends_and_receives_acknowledgments() {
    let pair = Pair::new();
    let one = pair.attach(&pair.one, 1, LinkHook::Tc, Chain::Auto);
    let two = kernel::in_memory(&pair.config(&pair.two, 1, LinkHook::Tc, Chain::Auto)).expect("in-memory tables");
    two.set_electorate(BOTH_VOTERS);
    let (first, second) = (pair.one.socket(), pair.two.socket());
    let responder = Responder::start(two.tables(), &[socket_to_first_voter(&second)], None).expect("a thread");
    one.tables().set_floor(VoterId(2), 0);
    two.tables().set_floor(VoterId(1), 0);
    send_heartbeats_until(&one.tables(), &first, 2, 0, "a lease acknowledged by user space", || {
        one.tables().lease_end() > 0
    });
    send_heartbeats_until(&two.tables(), &second, 1, 0, "a lease acknowledged by the kernel", || {
        two.tables().lease_end() > 0
    });
    drop(responder);
    one.unpin_all().expect("unpin");
}

#[test]
fn new_incarnation_adopts_pins_without_lease_or_roles() {
    for chain in [Chain::Auto, Chain::Clsact] {
        let pair = Pair::new();
        let one = pair.attach(&pair.one, 1, LinkHook::Tc, chain);
        let two = pair.attach(&pair.two, 1, LinkHook::Tc, chain);
        let socket = pair.one.socket();
        two.tables().set_floor(VoterId(1), 0);
        let sent = send_heartbeats_until(&one.tables(), &socket, 2, 0, "a lease", || one.tables().lease_end() > 0);
        assert!(one.tables().gates().set(3, 9, OWNER));
        one.tables().set_gate_index(44);
        let received = two.tables().link_view(VoterId(1), 0).expect("link 0").received;
        drop(one);

        // The programs stay attached without their agent.
        let inspector = Inspector::for_node(pair.mount.path(), "test", "node.1").expect("pinned");
        assert!(inspector.lease_end() > 0);
        assert_eq!(inspector.gates().len(), 1);
        assert!(inspector.gate(3).expect("slot 3").is_owner());

        let one = pair.attach(&pair.one, 2, LinkHook::Tc, chain);
        assert_eq!(inspector.incarnation(), 2);
        assert_eq!((inspector.lease_end(), inspector.gate_index()), (0, 0));
        let gate = inspector.gate(3).expect("slot 3");
        assert_eq!((gate.epoch, gate.role), (9, GateRole::Closed));
        assert_eq!(one.tables().peer_view(VoterId(2)).floor, u64::MAX);
        assert_eq!(one.tables().link_view(VoterId(2), 0), inspector.link(VoterId(2), 0));
        let hooks = one.hooks().to_vec();
        let first: Vec<_> = pair.one.namespace.run(move || hooks.iter().map(Hook::is_first).collect());
        assert_eq!(first, [Some(true); 4]);
        // The new incarnation obtains a lease with its own heartbeats, and the peer learns of it.
        send_heartbeats_until(&one.tables(), &socket, 2, 0, "a lease for the new incarnation", || {
            one.tables().lease_end() > 0
        });
        assert_eq!(two.tables().peer_view(VoterId(1)).incarnation, 2);
        assert!(two.tables().link_view(VoterId(1), 0).expect("link 0").received > received);
        assert!(sent > 0);

        // The programs are detached from an interface that is no longer configured.
        drop(one);
        let mut bare = pair.config(&pair.one, 3, LinkHook::Tc, chain);
        bare.links.clear();
        let one = pair.one.namespace.run(move || kernel::attach(&bare)).expect("attach");
        assert!(one.hooks().is_empty());
        one.unpin_all().expect("unpin");
        assert!(Inspector::for_node(pair.mount.path(), "test", "node.1").is_err());
    }
}

#[test]
fn gate_blocks_a_vip_without_role_and_lease() {
    [Chain::Auto, Chain::Clsact].into_iter().for_each(assert_gate_blocks_vip);
}

fn assert_gate_blocks_vip(chain: Chain) {
    let vip = Ipv4Addr::new(10, 77, 0, 100);
    let pair = Pair::new();
    let node = &pair.one;
    node.namespace.ip(&format!("addr add {vip}/32 dev one"));
    let interface = Interface { ifindex: node.namespace.ifindex("one"), name: "one".into() };
    // The VIPs are passed to `attach`, because a gate that learned them later would pass their
    // packets until then.
    let config = KernelConfig {
        links: Vec::new(),
        client_interfaces: vec![interface],
        vips: vec![support::vip(vip, 7)],
        ..pair.config(node, 1, LinkHook::Tc, chain)
    };
    let kernel = node.namespace.run(move || kernel::attach(&config)).expect("the gate attaches");
    let tables = kernel.tables();
    let server = node.namespace.run(move || UdpSocket::bind((vip, 9000)).expect("bound"));
    server.set_nonblocking(true).expect("non-blocking");
    let client = pair.two.namespace.run(|| UdpSocket::bind((address(2), 0)).expect("bound"));
    let inspector = Inspector::for_node(pair.mount.path(), "test", "node.1").expect("pinned");
    let gate = || inspector.gate(7).expect("slot 7");
    let arrived = || server.recv_from(&mut [0; 16]).is_ok();
    let send = || drop(client.send_to(b"hello", (vip, 9000)));

    // A foreign XDP program on a client-facing interface is reported, and our own programs are not.
    let (kernel, bypasses) = node.namespace.run(move || {
        let bypasses = kernel.xdp_bypasses().expect("netlink query");
        (kernel, bypasses)
    });
    assert!(bypasses.is_empty());
    let foreign = KernelConfig {
        node: "stranger".into(),
        me: VoterId(2),
        client_interfaces: Vec::new(),
        ..pair.config(node, 1, LinkHook::Xdp, chain)
    };
    let (kernel, bypasses) = node.namespace.run(move || {
        let foreign = kernel::attach(&foreign).expect("attach");
        let bypasses = kernel.xdp_bypasses().expect("netlink query");
        foreign.unpin_all().expect("unpin");
        (kernel, bypasses)
    });
    assert_eq!(bypasses.len(), 1);
    assert_eq!(bypasses[0].0.name, "one");

    // While the gate is closed, even the client's ARP request is dropped.
    wait_until("ARP requests are dropped", || {
        send();
        gate().counters.dropped_neighbour >= 1
    });
    // Neither the owner role without a lease nor a lease without the role is enough.
    tables.gates().set(7, 1, OWNER);
    let held = gate().counters.dropped_ingress;
    wait_until("packets are dropped without a lease", || {
        send();
        gate().counters.dropped_ingress > held
    });
    tables.gates().set(7, 1, GateRole::Closed);
    tables.control().lease_end.store(clock::now() + LEASE_NS);
    let held = gate().counters.dropped_ingress;
    wait_until("packets are dropped without a role", || {
        send();
        gate().counters.dropped_ingress > held
    });
    assert!(!arrived());
    assert!(tables.tenures().all().is_empty());

    // With both, packets pass and the tenure is recorded.
    tables.gates().set(7, 2, OWNER);
    wait_until("packets pass", || {
        send();
        arrived()
    });
    let tenures = inspector.tenures();
    let [(7, 2, tenure)] = tenures[..] else { panic!("{tenures:?}") };
    assert!(tenure.first_answer > 0 && tenure.first_flow >= tenure.first_answer, "{tenure:?}");

    // After the lease expires, the gate drops incoming packets and those sent from the VIP.
    tables.control().lease_end.store(clock::now());
    while arrived() {}
    let held = gate().counters.dropped_ingress;
    wait_until("packets are dropped after the lease expired", || {
        send();
        gate().counters.dropped_ingress > held
    });
    assert!(!arrived());
    let held = gate().counters.dropped_egress;
    server.send_to(b"late", (address(2), 9)).ok();
    wait_until("egress is dropped", || gate().counters.dropped_egress > held);

    // The gate does not affect other addresses on the interface.
    let own = node.namespace.run(|| UdpSocket::bind((address(1), 9001)).expect("bound"));
    own.set_read_timeout(Some(Duration::from_secs(20))).expect("set the timeout");
    client.send_to(b"own", (address(1), 9001)).expect("sent");
    assert_eq!(echo::receive(&own, &mut [0; 16]).expect("receive"), 3);
    kernel.unpin_all().expect("unpin");
}

#[test]
fn shared_interface_gets_all_hooks_and_detached_hooks_are_not_first() {
    let pair = Pair::new();
    let node = &pair.one;
    let both = |name: &str| {
        let config = pair.config(node, 1, LinkHook::Tc, Chain::Auto);
        let interfaces = vec![config.links[0].interface.clone()];
        KernelConfig { node: name.into(), client_interfaces: interfaces, ..config }
    };
    let (config, foreign) = (both("node"), both("stranger"));
    let first = |kernel: &Kernel| kernel.hooks().iter().map(Hook::is_first).collect::<Vec<_>>();
    node.namespace.run(move || {
        let kernel = kernel::attach(&config).expect("attach");
        assert_eq!(first(&kernel), [Some(true); 3]);
        kernel.unpin_all().expect("unpin");
        // A detached hook no longer counts as first.
        let kernel = kernel::attach(&foreign).expect("attach");
        let hooks = kernel.hooks().to_vec();
        kernel.unpin_all().expect("unpin");
        wait_until("the links are released", || hooks.iter().all(|hook| hook.is_first() == Some(false)));
    });
}

/// Leftover programs would block the VIPs with a gate that is never opened, and would acknowledge
/// heartbeats despite the new agent's promises.
#[test]
fn renaming_a_voter_removes_its_old_programs() {
    for hook in [LinkHook::Tc, LinkHook::Xdp] {
        let pair = Pair::new();
        let node = &pair.one;
        let named = |name: &str, me| {
            let config = pair.config(node, 1, hook, Chain::Auto);
            KernelConfig {
                node: name.into(),
                me: VoterId(me),
                client_interfaces: vec![config.links[0].interface.clone()],
                ..config
            }
        };
        let attached = |config: KernelConfig| node.namespace.run(move || kernel::attach(&config)).expect("attach");
        // The programs of another voter must stay, even on the same interface. An interface can
        // have only one XDP program.
        if hook == LinkHook::Tc {
            drop(attached(named("other", 2)));
        }
        drop(attached(named("before", 1)));
        let kernel = attached(named("after", 1));
        assert!(kernel.hooks().iter().all(|hook| hook.fallback.is_none()), "{:?}", kernel.hooks());
        let left = |name| Inspector::for_node(pair.mount.path(), "test", name).is_ok();
        assert_eq!([left("other"), left("before"), left("after")], [hook == LinkHook::Tc, false, true]);
        kernel.unpin_all().expect("unpin");
    }
}

#[test]
fn a_client_facing_link_has_one_filter_in_each_direction() {
    let pair = Pair::new();
    let node = &pair.one;
    let filters = |direction: &'static str| {
        node.namespace.run(move || {
            let tc = Command::new("tc").args(["filter", "show", "dev", "one", direction]).output();
            let text = tc.expect("iproute2 is installed").stdout;
            let mut programs = Vec::new();
            for name in ["gate_ingress", "gate_egress", "beat_ingress", "beat_egress", "steer_ingress"] {
                programs.extend(vec![
                    name;
                    String::from_utf8_lossy(&text).matches(&format!("{name} direct-action")).count()
                ]);
            }
            programs
        })
    };
    // The second agent finds the filters of the first and replaces their programs.
    for incarnation in 1..=2 {
        let config = pair.config(node, incarnation, LinkHook::Tc, Chain::Clsact);
        let config = KernelConfig { client_interfaces: vec![config.links[0].interface.clone()], ..config };
        let kernel = node.namespace.run(move || kernel::attach(&config)).expect("attach");
        assert_eq!(filters("ingress"), ["gate_ingress"]);
        assert_eq!(filters("egress"), ["gate_egress"]);
        if incarnation == 2 {
            node.namespace.run(move || kernel.unpin_all()).expect("unpin");
        }
    }
    assert!(filters("ingress").is_empty() && filters("egress").is_empty());
}

#[test]
fn non_ethernet_interface_is_rejected_by_name() {
    let pair = Pair::new();
    let mut config = pair.config(&pair.one, 1, LinkHook::Tc, Chain::Auto);
    config.client_interfaces = vec![Interface { ifindex: 1, name: "lo".into() }];
    let refused = config.clone();
    let error = pair.one.namespace.run(move || kernel::attach(&refused).err()).expect("loopback is refused");
    assert!(error.to_string().contains("lo is not an Ethernet interface"), "{error}");
    config.client_interfaces[0].ifindex = 4_000;
    let error = pair.one.namespace.run(move || kernel::attach(&config).err()).expect("a missing interface is refused");
    assert!(error.to_string().contains("cannot query interface lo"), "{error}");
}

#[test]
fn user_space_responder_replaces_leftover_programs() {
    for chain in [Chain::Auto, Chain::Clsact] {
        let pair = Pair::new();
        let one = pair.attach(&pair.one, 1, LinkHook::Tc, Chain::Auto);
        drop(pair.attach(&pair.two, 1, LinkHook::Tc, chain));
        let config = pair.config(&pair.two, 2, LinkHook::Tc, chain);
        let two = pair.two.namespace.run(move || kernel::in_memory(&config)).expect("in-memory tables");
        two.set_electorate(BOTH_VOTERS);
        let (first, second) = (pair.one.socket(), pair.two.socket());
        let _responder = Responder::start(two.tables(), &[socket_to_first_voter(&second)], None).expect("a thread");
        two.tables().set_floor(VoterId(1), 0);
        send_heartbeats_until(&one.tables(), &first, 2, 0, "a lease acknowledged by user space", || {
            one.tables().lease_end() > 0
        });
        one.unpin_all().expect("unpin");
    }
}

#[test]
fn user_space_mode_fails_if_leftover_programs_cannot_be_removed() {
    let pair = Pair::new();
    drop(pair.attach(&pair.two, 1, LinkHook::Tc, Chain::Auto));
    let config = pair.config(&pair.two, 2, LinkHook::Tc, Chain::Auto);
    // A mount point cannot be removed, so the programs would keep acknowledging according to their
    // own floors.
    let pins = pair.mount.path().join("baton/test-node_2");
    mount_bind(&pins, &pins).expect("mounted");
    let refused = config.clone();
    let error = pair.two.namespace.run(move || kernel::in_memory(&refused).err());
    unmount(&pins, UnmountFlags::DETACH).expect("unmounted");
    let error = error.expect("refused");
    assert!(matches!(error, KernelError::Pin { .. }), "{error}");
    pair.two.namespace.run(move || kernel::in_memory(&config)).expect("start after the unmount");
}
