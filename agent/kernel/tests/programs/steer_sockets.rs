//! Tests flows that are known only through their TCP sockets (established, half-open and SYN
//! cookies), and the copying of fragments. The tests run in a network namespace, whose loopback is
//! the interface of a test run.

use std::{
    io::Read,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream},
    os::fd::{FromRawFd, OwnedFd},
    time::{Duration, Instant},
};

use crate::support::{
    OUR_MAC, OWNER, PEER_MAC,
    namespace::{Namespace, wait_until},
    packets::*,
    steered::{Outcome::*, *},
};
use baton_ebpf::steering::SOCKET_LOOKUP_TTL_NS;
use baton_kernel::{
    PeerPath,
    test_run::{GATE_EGRESS, GATE_OTHER, TC_NEXT},
};
use etherparse::{PacketBuilder, TcpHeader};

/// Creates a namespace with the client's address and the VIP on loopback.
fn machine() -> Namespace {
    let machine = Namespace::new();
    for address in [Ipv4Addr::from(CLIENT), Ipv4Addr::from(VIP)] {
        machine.ip(&format!("addr add {address}/32 dev lo"));
    }
    for address in [Ipv6Addr::from(client6()), Ipv6Addr::from(vip6())] {
        machine.ip(&format!("addr add {address}/128 dev lo nodad"));
    }
    machine
}

fn vip(family: Family) -> SocketAddr {
    let address: IpAddr = if family == Family::V4 { Ipv4Addr::from(VIP).into() } else { Ipv6Addr::from(vip6()).into() };
    SocketAddr::from((address, 80))
}

fn client(family: Family) -> SocketAddr {
    let address: IpAddr =
        if family == Family::V4 { Ipv4Addr::from(CLIENT).into() } else { Ipv6Addr::from(client6()).into() };
    SocketAddr::from((address, 0))
}

/// Connects from the client's address.
fn connect(family: Family) -> TcpStream {
    connect_from(family, 0)
}

/// Connects from the given client port, or from any port if it is 0.
fn connect_from(family: Family, port: u16) -> TcpStream {
    let socket = socket2::Socket::new(socket2::Domain::for_address(vip(family)), socket2::Type::STREAM, None);
    let socket = socket.expect("a socket");
    socket.set_reuse_address(true).expect("set socket option");
    socket.bind(&SocketAddr::new(client(family).ip(), port).into()).expect("bound");
    socket.connect(&vip(family).into()).expect("connected");
    socket.into()
}

#[test]
fn an_established_connection_is_known_by_its_socket() {
    machine().run(|| {
        for family in FAMILIES {
            let listener = TcpListener::bind(vip(family)).expect("bound");
            let stream = connect(family);
            let port = stream.local_addr().expect("bound").port();
            let (server, _) = listener.accept().expect("accepted");
            let node = Node::new(OWNER);
            for (role, from_client_side) in [(NEW_OWNER, true), (DRAIN, true), (NEW_OWNER, false), (RECEIVE, false)] {
                node.set_role(role);
                let outcome = |frame: &[u8]| {
                    if from_client_side { node.via_client_side(frame) } else { node.via_backplane(frame) }
                };
                let elsewhere = if from_client_side { ToPeer } else { Bounced };
                for flags in [ACK, FIN | ACK, RST] {
                    assert_eq!(outcome(&to_vip(family, port, flags)), Pass, "{family:?} {role:?}");
                }
                assert_eq!(outcome(&segment_error(family, port)), Pass);
                // A listening socket does not identify a flow.
                let other = if port == 9 { 10 } else { 9 };
                assert_eq!(outcome(&to_vip(family, other, ACK)), elsewhere);
                assert_eq!(outcome(&segment_error(family, other)), elsewhere);
            }
            // A drain tracks these flows through their sockets, so they do not update `drained_at`.
            assert_eq!(node.counters().drained_at, 0);
            // A new flow may reuse a port that is still in use or in TIME_WAIT here.
            node.set_role(DRAIN);
            assert_eq!(node.via_client_side(&to_vip(family, port, SYN)), ToPeer);
            assert_eq!(node.via_client_side(&to_vip(family, port, ACK)), ToPeer, "the flow now belongs to the peer");
            let node = Node::new(DRAIN);
            drop(server);
            let mut stream = stream;
            assert_eq!(stream.read(&mut [0; 1]).expect("closed"), 0);
            drop(stream);
            // A socket in TIME_WAIT belongs to an earlier flow. Under load, its client may have
            // reused the port on the other node.
            for role in [DRAIN, NEW_OWNER] {
                node.set_role(role);
                assert_eq!(node.via_client_side(&to_vip(family, port, ACK)), ToPeer, "TIME_WAIT claims no flow");
            }
            node.set_role(DRAIN);
            assert_eq!(
                node.via_backplane(&to_vip(family, port, ACK)),
                Pass,
                "a flow that the peer bounced is delivered locally"
            );
            assert_eq!(node.via_client_side(&to_vip(family, port, SYN)), ToPeer);
        }
    });
}

/// Returns whether a lookup at the given time is still cached. It may have expired if the machine
/// stalled.
fn is_cache_valid(looked_up_at: Instant) -> bool {
    looked_up_at.elapsed() < Duration::from_nanos(SOCKET_LOOKUP_TTL_NS)
}

/// Resets a connection, so that no socket remains.
fn abort(server: TcpStream, client: TcpStream) {
    socket2::SockRef::from(&server).set_linger(Some(Duration::ZERO)).expect("set socket option");
    drop((server, client));
}

#[test]
fn socket_lookup_is_cached_for_a_limited_time() {
    machine().run(|| {
        for family in FAMILIES {
            let listener = TcpListener::bind(vip(family)).expect("bound");
            let (port, other) = (4_000, 4_001);
            let node = Node::new(NEW_OWNER);
            let segment = || node.via_client_side(&to_vip(family, port, ACK));
            let mut looked_up_at = Instant::now();
            assert_eq!(segment(), ToPeer);
            // Open the connection locally, bypassing the gate.
            let stream = connect_from(family, port);
            let (server, _) = listener.accept().expect("accepted");
            let outcome = segment();
            assert!(outcome == ToPeer || !is_cache_valid(looked_up_at), "the lookup was not cached: {outcome:?}");
            wait_until("the socket is looked up again", || {
                looked_up_at = Instant::now();
                segment() == Pass
            });
            abort(server, stream);
            let outcome = segment();
            assert!(outcome == Pass || !is_cache_valid(looked_up_at), "the lookup was not cached: {outcome:?}");
            // The client may have reused the port on the other node.
            wait_until("the cached lookup expires", || segment() == ToPeer);

            let stream = connect_from(family, other);
            let (server, _) = listener.accept().expect("accepted");
            assert_eq!(node.via_client_side(&to_vip(family, other, ACK)), Pass);
            abort(server, stream);
            node.set_role(DRAIN);
            assert_eq!(
                node.via_client_side(&to_vip(family, other, ACK)),
                ToPeer,
                "a lookup from an earlier role is not reused"
            );
        }
    });
}

#[test]
fn reply_to_an_outgoing_connection_stays_local() {
    for family in [Family::V4, Family::V6] {
        let node = Node::new(NEW_OWNER);
        assert_eq!(node.via_client_side(&to_vip(family, 5, ACK)), ToPeer);
        for program in [GATE_EGRESS, GATE_OTHER] {
            let sent = node.0.run(program, &tcp(family, Direction::FromVip, 5, SYN), 1).expect("test run");
            assert_eq!(sent.action, TC_NEXT);
        }
        assert_eq!(node.via_client_side(&to_vip(family, 5, SYN | ACK)), Pass);
        assert_eq!(node.via_client_side(&to_vip(family, 6, SYN | ACK)), ToPeer);
    }
}

/// Opens a raw IPv4 socket.
fn raw(protocol: i32) -> socket2::Socket {
    // SAFETY: The call takes only integers.
    let fd = unsafe { libc::socket(libc::AF_INET, libc::SOCK_RAW | libc::SOCK_CLOEXEC, protocol) };
    assert!(fd >= 0, "a raw socket: run as root");
    // SAFETY: The descriptor is new and has no other owner.
    unsafe { OwnedFd::from_raw_fd(fd) }.into()
}

/// Builds an IPv4 SYN packet with valid checksums.
fn syn(source: [u8; 4], port: u16) -> Vec<u8> {
    let mut packet = Vec::new();
    let builder = PacketBuilder::ipv4(source, VIP, 64).tcp(port, 80, 1, 1000).syn();
    builder.write(&mut packet, &[]).expect("built");
    packet
}

fn send(packet: &[u8]) {
    let to = SocketAddr::from((VIP, 0));
    raw(libc::IPPROTO_RAW).send_to(packet, &to.into()).expect("sent");
}

#[test]
fn handshake_completes_on_the_node_where_it_began() {
    let machine = machine();
    // Route the replies to loopback, where no client answers them.
    machine.ip("route add 198.51.100.0/24 dev lo");
    machine.run(|| {
        let _listener = TcpListener::bind(vip(Family::V4)).expect("bound");
        let source = [198, 51, 100, 7];
        let frame = |flags| {
            let mut frame = to_vip(Family::V4, 4000, flags);
            frame[26..30].copy_from_slice(&source);
            frame
        };
        let node = Node::new(DRAIN);
        assert_eq!(node.via_client_side(&frame(SYN)), ToPeer, "nothing is half open yet");
        let node = Node::new(DRAIN);
        send(&syn(source, 4000));
        wait_until("the connection is half open", || node.via_client_side(&frame(ACK)) == Pass);
        assert_eq!(node.via_client_side(&frame(SYN)), Pass, "a retransmitted SYN stays local");
        assert_eq!(node.via_client_side(&frame(ACK)), Pass);
    });
}

#[test]
fn a_syn_cookie_that_comes_back_is_known() {
    let machine = machine();
    machine.run(|| {
        // Always use SYN cookies, so that no socket records the SYN.
        std::fs::write("/proc/sys/net/ipv4/tcp_syncookies", "2").expect("written");
        let _listener = TcpListener::bind(vip(Family::V4)).expect("bound");
        let answers = raw(libc::IPPROTO_TCP);
        answers.set_read_timeout(Some(Duration::from_secs(20))).expect("set timeout");
        send(&syn(CLIENT, 4000));
        let cookie = loop {
            let mut packet = [0; 128];
            let length = (&answers).read(&mut packet).expect("the answer");
            let (tcp, _) = TcpHeader::from_slice(&packet[20..length]).expect("a TCP header");
            if tcp.syn && tcp.ack && tcp.destination_port == 4000 {
                break tcp.sequence_number;
            }
        };
        for (role, unknown) in [(NEW_OWNER, ToPeer), (DRAIN, ToPeer)] {
            let acknowledgement = |number: u32, flags| {
                let mut frame = to_vip(Family::V4, 4000, flags);
                frame[38..42].copy_from_slice(&2u32.to_be_bytes());
                frame[42..46].copy_from_slice(&number.to_be_bytes());
                frame
            };
            let node = Node::new(role);
            let looked_up_at = Instant::now();
            assert_eq!(node.via_client_side(&acknowledgement(cookie.wrapping_add(1), ACK)), Pass);
            // A segment in the same batch arrives before the socket exists.
            let outcome = node.via_client_side(&acknowledgement(cookie ^ 0x80_0000, ACK));
            assert!(outcome == Pass || !is_cache_valid(looked_up_at), "{outcome:?}");
            assert_eq!(Node::new(role).via_client_side(&acknowledgement(cookie ^ 0x80_0000, ACK)), unknown);
            assert_eq!(Node::new(role).via_client_side(&acknowledgement(cookie.wrapping_add(1), RST)), unknown);
        }
    });
}

#[test]
fn a_later_fragment_without_a_first_one_goes_both_ways() {
    let machine = machine();
    machine.ip("link add out type veth peer name in");
    machine.ip("link set out up");
    machine.ip("link set in up");
    let ifindex = machine.ifindex("out");
    machine.run(move || {
        // Capture everything that leaves the other end.
        // SAFETY: The call takes only integers.
        let fd = unsafe { libc::socket(libc::AF_PACKET, libc::SOCK_RAW | libc::SOCK_CLOEXEC, i32::from(3u16.to_be())) };
        assert!(fd >= 0, "a packet socket: run as root");
        // SAFETY: The descriptor is new and has no other owner.
        let capture: socket2::Socket = unsafe { OwnedFd::from_raw_fd(fd) }.into();
        capture.set_read_timeout(Some(Duration::from_secs(20))).expect("set timeout");
        for role in [NEW_OWNER, DRAIN] {
            for family in FAMILIES {
                let node = Node::new(role);
                node.0
                    .tables()
                    .steering()
                    .set_path(PEER, Some(PeerPath { ifindex, peer_mac: PEER_MAC, own_mac: OUR_MAC }));
                let frame = fragment(family, 6, 80, true);
                assert_eq!(node.via_client_side(&frame), Pass);
                assert_eq!(node.counters().steered, 1);
                let expected = [&PEER_MAC[..], &OUR_MAC, &frame[12..]].concat();
                loop {
                    let mut packet = [0; 2048];
                    let length = (&capture).read(&mut packet).expect("a copy");
                    if packet[..length] == expected {
                        break;
                    }
                }
                // Without a path, the fragment is not copied.
                node.0.tables().steering().set_path(PEER, None);
                assert_eq!(node.via_client_side(&frame), Pass);
                assert_eq!(node.counters().steered, 1);
            }
        }
    });
}
