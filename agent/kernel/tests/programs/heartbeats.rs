//! Tests the heartbeat programs on crafted packets with BPF_PROG_TEST_RUN.

use std::net::{Ipv4Addr, Ipv6Addr};

use crate::support::*;
use baton_ebpf::wire::{self, Heartbeat, KIND_ACK};
use baton_host::clock;
use baton_kernel::{
    Features, KernelConfig,
    test_run::{
        HEARTBEAT_EGRESS, HEARTBEAT_INGRESS, HEARTBEAT_XDP, Programs, TC_DROP, TC_NEXT, TC_REDIRECT, XDP_DROP,
        XDP_PASS, XDP_TX,
    },
};
use baton_types::ids::VoterId;
use etherparse::SlicedPacket;

/// Returns the ingress programs that this kernel supports, each with its actions for pass, drop and
/// reply.
fn ingress() -> impl Iterator<Item = (&'static str, u32, u32, u32)> {
    let features = Features::detect();
    let tc = features.atomic_exchange.then_some((HEARTBEAT_INGRESS, TC_NEXT, TC_DROP, TC_REDIRECT));
    tc.into_iter().chain(features.xdp.then_some((HEARTBEAT_XDP, XDP_PASS, XDP_DROP, XDP_TX)))
}

const SHAPES: [FrameShape; 8] = [
    FrameShape { ipv6: false, vlans: 0, no_checksum: false },
    FrameShape { ipv6: false, vlans: 0, no_checksum: true },
    FrameShape { ipv6: false, vlans: 1, no_checksum: false },
    FrameShape { ipv6: false, vlans: 2, no_checksum: true },
    FrameShape { ipv6: true, vlans: 0, no_checksum: false },
    FrameShape { ipv6: true, vlans: 0, no_checksum: true },
    FrameShape { ipv6: true, vlans: 1, no_checksum: true },
    FrameShape { ipv6: true, vlans: 2, no_checksum: false },
];

/// Returns the heartbeat in a frame, and whether the UDP checksum is valid or absent.
fn parse_heartbeat(frame: &[u8]) -> (wire::Words, bool) {
    let sliced = SlicedPacket::from_ethernet(frame).expect("the frame is whole");
    let Some(etherparse::TransportSlice::Udp(udp)) = sliced.transport else { panic!("no UDP") };
    let words = wire::from_bytes(udp.payload()).expect("a heartbeat");
    let header = udp.to_header();
    let expected = match sliced.net {
        Some(etherparse::NetSlice::Ipv4(ip)) => {
            header.calc_checksum_ipv4(&ip.header().to_header(), udp.payload()).expect("a checksum")
        }
        Some(etherparse::NetSlice::Ipv6(ip)) => {
            header.calc_checksum_ipv6(&ip.header().to_header(), udp.payload()).expect("a checksum")
        }
        _ => panic!("no IP"),
    };
    (words, header.checksum == 0 || header.checksum == expected)
}

#[test]
fn a_heartbeat_is_recorded_and_acknowledged_in_place() {
    for (program, _, _, reply) in ingress() {
        for shape in SHAPES {
            let programs = programs();
            let tables = programs.tables();
            tables.set_floor(VoterId(2), 10);
            let before = clock::now();
            let frame = udp(&wire::to_bytes(&signed(&heartbeat(1))), shape);
            let result = programs.run(program, &frame, 1).expect("test run");
            assert_eq!(result.action, reply, "{program} {shape:?}");

            let (words, checksum_ok) = parse_heartbeat(&result.packet);
            assert!(checksum_ok, "{program} {shape:?}");
            let (flags, progress) = (heartbeat(1).flags | wire::FLAG_INCARNATION, INCARNATION as u32);
            assert_eq!(
                Heartbeat::read(&words),
                Heartbeat { kind: KIND_ACK, node: 1, to: 2, flags, progress, ..heartbeat(1) }
            );
            assert_eq!(wire::tag(KEY, &words), words[8]);
            assert_eq!(result.packet[..6], PEER_MAC);
            assert_eq!(result.packet[6..12], LOOPBACK_MAC);
            assert_eq!(result.packet.len(), frame.len());

            let peer = tables.peer_view(VoterId(2));
            assert!(peer.last_acknowledged >= before && peer.last_acknowledged <= clock::now());
            assert!(peer.last_seen >= before);
            assert_eq!((peer.incarnation, peer.gate_index, peer.log_index), (3, 10, 12));
            assert_eq!((peer.token, peer.term, peer.digest, peer.unreachable), (99, 4, 0xabcd, 0b100));
            assert_eq!(peer.leader, Some(VoterId(3)));
            assert!(peer.holds_lease && peer.is_node);
            assert_eq!(tables.counters_view(0).expect("link 0").answered, 1);
        }
    }
}

#[test]
fn heartbeat_is_acknowledged_with_the_key_that_signed_it() {
    let next = [11, 12];
    for (program, _, drop, reply) in ingress() {
        for (other, answered) in [(None, false), (Some([11, 13]), false), (Some(next), true)] {
            let programs = Programs::load(&KernelConfig { other_key: other, ..config() }).expect("load programs");
            programs.tables().set_floor(VoterId(2), 0);
            let run = |sequence, key| {
                let mut words = heartbeat(sequence).words();
                words[8] = wire::tag(key, &words);
                programs.run(program, &udp(&wire::to_bytes(&words), FrameShape::default()), 1).expect("test run")
            };
            let result = run(1, next);
            assert_eq!(result.action, if answered { reply } else { drop }, "{program} {other:?}");
            if answered {
                let (words, checksum_ok) = parse_heartbeat(&result.packet);
                assert!(checksum_ok && wire::tag(next, &words) == words[8]);
            }
            let result = run(2, KEY);
            assert_eq!(result.action, reply);
            assert_eq!(wire::tag(KEY, &parse_heartbeat(&result.packet).0), parse_heartbeat(&result.packet).0[8]);
            // An all-zero key is never accepted, even though an unused key slot contains zeros.
            assert_eq!(run(3, [0, 0]).action, drop);
        }
    }
}

#[test]
fn below_the_floor_a_heartbeat_is_recorded_but_not_acknowledged() {
    for (program, _, drop, _) in ingress() {
        let programs = programs();
        let tables = programs.tables();
        for floor in [u64::MAX, 11] {
            tables.set_floor(VoterId(2), floor);
            let frame = udp(&wire::to_bytes(&signed(&heartbeat(floor & 7))), FrameShape::default());
            assert_eq!(programs.run(program, &frame, 1).expect("test run").action, drop);
        }
        let peer = tables.peer_view(VoterId(2));
        assert_eq!(peer.last_acknowledged, 0);
        assert!(peer.last_seen != 0);
        assert_eq!(tables.counters_view(0).expect("link 0").answered, 0);
    }
}

#[test]
fn foreign_packets_pass_and_invalid_heartbeats_are_counted() {
    for (program, pass, drop, _) in ingress() {
        let programs = programs();
        let tables = programs.tables();
        tables.set_floor(VoterId(2), 0);
        let counters = || tables.counters_view(0).expect("link 0");
        let run = |frame: &[u8]| programs.run(program, frame, 1).expect("test run").action;
        let good = wire::to_bytes(&signed(&heartbeat(1)));

        // These pass: another port, another protocol, fragments, ARP, and a truncated frame.
        assert_eq!(run(&udp_ports(&good, FrameShape::default(), PORT, 1)), pass);
        let mut tcp = udp(&good, FrameShape::default());
        tcp[23] = 6;
        assert_eq!(run(&tcp), pass);
        let mut fragment = udp(&good, FrameShape::default());
        fragment[20] = 0x20;
        assert_eq!(run(&fragment), pass);
        fragment[20] = 0x00;
        fragment[21] = 0x10;
        assert_eq!(run(&fragment), pass);
        let mut arp = vec![0; 42];
        arp[12..14].copy_from_slice(&[8, 6]);
        assert_eq!(run(&arp), pass);
        assert_eq!(run(&udp(&good, FrameShape::default())[..38]), pass);
        assert_eq!(counters(), Default::default());

        // Wrong payload lengths and a truncated datagram are malformed. They may be for a machine behind this one.
        for length in [0, 1, 7, 71, 73, 400] {
            let mut payload = good.to_vec();
            payload.resize(length, 0);
            assert_eq!(run(&udp(&payload, FrameShape::default())), pass, "{length}");
        }
        let whole = udp(&good, FrameShape::default());
        assert_eq!(run(&whole[..whole.len() - 1]), pass);
        assert_eq!(counters().malformed, 7);

        // The signature covers every bit of the datagram.
        let (mut forged, mut other) = (0, 0);
        for bit in 0..8 * wire::BYTES {
            let mut payload = good;
            payload[bit / 8] ^= 1 << (bit % 8);
            let action = run(&udp(&payload, FrameShape::default()));
            if (32..64).contains(&bit) {
                other += 1;
                assert_eq!(action, pass, "another cluster's, bit {bit}");
            } else {
                forged += 1;
                // A changed magic number or member ID may make it somebody else's datagram.
                let may_be_foreign = bit < 32 || (72..88).contains(&bit);
                assert!(action == drop || (may_be_foreign && action == pass), "bit {bit}");
            }
        }
        let counted = counters();
        assert_eq!(counted.other_cluster, other);
        assert_eq!(counted.forged + counted.malformed - 7 + counted.stray, forged);
        assert_eq!(tables.peer_view(VoterId(2)).last_seen, 0);
        assert_eq!(
            run(&udp(&good, FrameShape::default())),
            if program == HEARTBEAT_XDP { XDP_TX } else { TC_REDIRECT }
        );
    }
}

#[test]
fn datagram_to_a_vip_on_the_heartbeat_port_passes() {
    for (program, pass, _, _) in ingress() {
        let mut programs = programs();
        let vips = [vip(Ipv4Addr::new(10, 0, 0, 1), 0), vip(Ipv6Addr::from(address6(1)), 0)];
        programs.set_vips(&vips).expect("two VIPs");
        programs.tables().set_floor(VoterId(2), 0);
        for shape in SHAPES {
            let frame = udp(&wire::to_bytes(&signed(&heartbeat(1))), shape);
            assert_eq!(programs.run(program, &frame, 1).expect("test run").action, pass, "{program} {shape:?}");
        }
        assert_eq!(programs.tables().counters_view(0).expect("link 0"), Default::default());
    }
}

#[test]
fn replays_and_reordering_are_counted_and_not_answered() {
    for (program, _, drop, reply) in ingress() {
        let programs = programs();
        let tables = programs.tables();
        tables.set_floor(VoterId(2), 0);
        let run = |heartbeat: &Heartbeat| {
            let frame = udp(&wire::to_bytes(&signed(heartbeat)), FrameShape::default());
            programs.run(program, &frame, 1).expect("test run").action
        };
        assert_eq!(run(&heartbeat(5)), reply);
        assert_eq!(run(&heartbeat(5)), drop);
        assert_eq!(run(&heartbeat(9)), reply);
        assert_eq!(run(&heartbeat(7)), drop);
        assert_eq!(run(&Heartbeat { sequence: wire::sequence_number(2, 100), ..heartbeat(1) }), drop);
        assert_eq!(run(&Heartbeat { link: 1, ..heartbeat(5) }), reply);
        let link = tables.link_view(VoterId(2), 0).expect("link 0");
        assert_eq!((link.received, link.replayed, link.reordered, link.lost), (2, 2, 1, 2));
        assert_eq!(link.gap.iter().sum::<u64>(), 1);
        assert_eq!(tables.link_view(VoterId(2), 1).expect("link 1").received, 1);
        assert_eq!(tables.counters_view(0).expect("link 0").miswired, 1);

        // A new incarnation restarts its sequence numbers and its clock.
        assert_eq!(
            run(&Heartbeat { sequence: wire::sequence_number(4, 1), stamp: 1, progress: 1, ..heartbeat(1) }),
            reply
        );
        let peer = tables.peer_view(VoterId(2));
        assert_eq!((peer.incarnation, peer.token), (4, 1));
        assert_eq!(run(&heartbeat(50)), drop);
    }
}

#[test]
fn majority_ack_extends_the_lease_from_the_send_time() {
    for (program, _, drop, _) in ingress() {
        let programs = programs();
        let tables = programs.tables();
        let run = |heartbeat: &Heartbeat| {
            let frame = udp(&wire::to_bytes(&signed(heartbeat)), FrameShape::default());
            assert_eq!(programs.run(program, &frame, 1).expect("test run").action, drop);
        };
        let stamp = clock::now();
        run(&ack(2, 1, stamp));
        assert_eq!(tables.lease_end(), stamp + LEASE_NS);
        let link = tables.link_view(VoterId(2), 0).expect("link 0");
        assert_eq!((link.acknowledged, link.rtt.iter().sum::<u64>()), (1, 1));

        // The lease is not extended by an older timestamp, another incarnation, a future timestamp,
        // or one from before the start.
        run(&ack(3, 1, stamp - 1));
        run(&Heartbeat { sequence: wire::sequence_number(INCARNATION + 1, 9), ..ack(2, 9, clock::now()) });
        run(&Heartbeat { sequence: wire::sequence_number(INCARNATION - 1, 9), ..ack(2, 9, clock::now()) });
        run(&ack(2, 9, clock::now() + 1_000_000_000));
        run(&ack(3, 9, 1));
        assert_eq!(tables.lease_end(), stamp + LEASE_NS);
        assert_eq!(tables.counters_view(0).expect("link 0").outdated, 4);

        let later = clock::now();
        run(&ack(3, 2, later));
        assert_eq!(tables.lease_end(), later + LEASE_NS);
    }
}

#[test]
fn egress_stamps_and_signs_only_local_heartbeats() {
    if !Features::detect().atomic_exchange {
        return;
    }
    let programs = programs();
    let tables = programs.tables();
    let unsigned = tables.heartbeat(VoterId(2), 0, 8, &Default::default());
    for shape in SHAPES {
        let before = clock::now();
        let result = programs.run(HEARTBEAT_EGRESS, &udp(&unsigned, shape), 1).expect("test run");
        assert_eq!(result.action, TC_NEXT);
        let (words, checksum_ok) = parse_heartbeat(&result.packet);
        assert!(checksum_ok, "{shape:?}");
        assert!(words[3] >= before && words[3] <= clock::now());
        assert_eq!(words[8], wire::tag(KEY, &words));
        assert_eq!(Heartbeat::read(&words).sequence, wire::sequence_number(INCARNATION, 8));
    }
    let signed_already = signed(&heartbeat(1));
    let acknowledgement = ack(2, 1, 0).words();
    for untouched in [
        udp(&wire::to_bytes(&signed_already), FrameShape::default()),
        udp(&wire::to_bytes(&acknowledgement), FrameShape::default()),
        udp_ports(&unsigned, FrameShape::default(), 1, PORT),
        udp(&unsigned[..71], FrameShape::default()),
        udp(&unsigned, FrameShape::default())[..113].to_vec(),
        vec![0; 14],
    ] {
        let result = programs.run(HEARTBEAT_EGRESS, &untouched, 1).expect("test run");
        assert_eq!((result.action, &result.packet), (TC_NEXT, &untouched));
    }
    // A forwarded packet that looks like a local heartbeat must not be signed, because that would
    // make it valid.
    let forged = udp(&unsigned, FrameShape::default());
    let result = programs.run_forwarded(HEARTBEAT_EGRESS, &forged, 1).expect("test run");
    assert_eq!((result.action, &result.packet), (TC_NEXT, &forged));
    assert_eq!(tables.counters_view(0).expect("link 0").signed, SHAPES.len() as u64);
}
