//! Tests each row of the steering policy on crafted packets with BPF_PROG_TEST_RUN.

use std::{
    net::{Ipv4Addr, Ipv6Addr},
    thread,
    time::Duration,
};

use crate::support::{
    OUR_MAC, OWNER, PEER_MAC,
    packets::*,
    steered::{Outcome::*, *},
};
use baton_ebpf::steering::{FLOW_AGE_NS, MARK_FROM_PEER, mac_bytes, mac_number, tunnel_mac};
use baton_host::clock;
use baton_kernel::{
    Flow, GateCounters, VipRow,
    test_run::{GATE_EGRESS, GATE_INGRESS, GATE_OTHER, STEER_INGRESS, TC_DROP, TC_NEXT, TC_REDIRECT},
};
use baton_types::{gate::GateRole, ids::VoterId};

/// Returns the flow that [`udp`] creates for a client port.
fn flow(family: Family, port: u16, age_ns: u64) -> Flow {
    let (source, destination) = match family {
        Family::V4 => (Ipv4Addr::from(CLIENT).into(), Ipv4Addr::from(VIP).into()),
        _ => (Ipv6Addr::from(client6()).into(), Ipv6Addr::from(vip6()).into()),
    };
    Flow { source, destination, source_port: port, destination_port: 5060, protocol: 17, age_ns }
}

#[test]
fn owner_without_steering_passes_and_records_flows() {
    for family in FAMILIES {
        let mut node = Node::new(OWNER);
        for frame in [to_vip(family, 1, SYN), to_vip(family, 2, ACK), udp(family, 3), echo(family), gre(family)] {
            assert_eq!(node.via_client_side(&frame), Pass, "{family:?}");
        }
        let flows = node.0.recent_flows(SLOT).expect("read");
        assert!(flows.iter().all(|flow| flow.age_ns < HOUR));
        let mut known: Vec<_> = flows.iter().map(|flow| (flow.protocol, flow.source_port)).collect();
        known.sort_unstable();
        assert_eq!(known, [(17, 3), (47, 0)]);
        assert!(node.0.recent_flows(SLOT + 1).expect("read").is_empty());
        assert_eq!(node.counters(), GateCounters::default());

        // After the move, recorded flows stay here and all others go to the new owner.
        node.set_role(DRAIN);
        assert_eq!(node.via_client_side(&to_vip(family, 1, ACK)), Pass);
        assert_eq!(node.via_client_side(&to_vip(family, 2, ACK)), ToPeer);
        assert_eq!(node.via_client_side(&udp(family, 3)), Pass);
        assert_eq!(node.via_client_side(&udp(family, 4)), ToPeer);
        assert_eq!(node.via_client_side(&gre(family)), Pass);
    }
}

#[test]
fn dns_queries_are_not_recorded_as_flows() {
    for family in FAMILIES {
        let mut node = Node::new(OWNER);
        assert_eq!([node.via_client_side(&dns(family, 3)), node.via_client_side(&dns(family, 3))], [Pass, Pass]);
        assert!(node.0.recent_flows(SLOT).expect("read").is_empty());
        node.set_role(DRAIN);
        assert_eq!(node.via_client_side(&dns(family, 3)), ToPeer);
        assert_eq!(node.counters().new_steered, 1);
    }
}

#[test]
fn new_owner_keeps_new_flows_and_steers_unknown_ones() {
    for family in FAMILIES {
        let mut node = Node::new(NEW_OWNER);
        node.0.learn_flows(SLOT, &[flow(family, 5, 1_000), flow(family, 6, FLOW_AGE_NS)]).expect("learnt");
        assert_eq!(node.via_client_side(&to_vip(family, 1, ACK)), ToPeer);
        assert_eq!(node.via_client_side(&to_vip(family, 1, SYN | ACK)), ToPeer);
        assert!(!node.has_tenure());
        assert_eq!(node.via_client_side(&to_vip(family, 1, SYN)), Pass);
        assert!(node.has_tenure());
        for flags in [ACK, FIN | ACK, RST] {
            assert_eq!(node.via_client_side(&to_vip(family, 1, flags)), Pass);
        }
        assert_eq!(node.via_client_side(&udp(family, 4)), Pass);
        assert_eq!(node.via_client_side(&udp(family, 5)), ToPeer, "a recent flow of the old owner");
        assert_eq!(node.via_client_side(&udp(family, 6)), Pass, "too old");
        assert_eq!(node.via_client_side(&echo(family)), Pass);
        let counters = node.counters();
        assert_eq!((counters.steered, counters.new_steered, counters.taken, counters.drained), (3, 0, 0, 0));
    }
}

#[test]
fn unknown_flows_go_to_the_old_owner_until_its_list_arrives() {
    for family in FAMILIES {
        let mut node = Node::new(NEW_OWNER);
        let tables = node.0.tables();
        let (epoch, _) = tables.gates().state(SLOT);
        assert_eq!(node.via_client_side(&udp(family, 1)), Pass);
        tables.tenures().await_flows(SLOT, epoch, HOUR);
        assert_eq!(node.via_client_side(&udp(family, 1)), Pass, "a known flow stays local");
        assert_eq!(node.via_client_side(&udp(family, 2)), ToPeer);
        assert_eq!(node.via_client_side(&to_vip(family, 3, SYN)), Pass);
        // A packet from the backplane has already been declined by the old owner.
        assert_eq!(node.via_backplane(&udp(family, 4)), Pass);
        node.0.learn_flows(SLOT, &[flow(family, 5, 1_000)]).expect("learnt");
        tables.tenures().flows_received(SLOT, epoch + 1);
        assert_eq!(node.via_client_side(&udp(family, 6)), ToPeer, "that was another epoch");
        tables.tenures().flows_received(SLOT, epoch);
        let outcomes = [1, 2, 4, 5, 6, 7].map(|port| node.via_client_side(&udp(family, port)));
        assert_eq!(outcomes, [Pass, ToPeer, Pass, ToPeer, ToPeer, Pass], "{family:?}");
    }
}

#[test]
fn old_owner_keeps_its_flows_and_steers_new_ones() {
    for family in FAMILIES {
        let node = Node::new(OWNER);
        assert_eq!(node.via_client_side(&to_vip(family, 1, SYN)), Pass);
        assert_eq!(node.via_client_side(&udp(family, 3)), Pass);
        node.set_role(DRAIN);
        let before = clock::now();
        assert_eq!(node.via_client_side(&to_vip(family, 1, ACK)), Pass);
        assert_eq!(node.via_client_side(&udp(family, 3)), Pass);
        assert!(node.counters().drained_at >= before);
        for (frame, new) in
            [(to_vip(family, 2, SYN), 1), (to_vip(family, 2, ACK), 1), (udp(family, 4), 2), (udp(family, 4), 2)]
        {
            assert_eq!(node.via_client_side(&frame), ToPeer);
            assert_eq!(node.counters().new_steered, new);
        }
        assert_eq!(node.via_client_side(&echo(family)), ToPeer);
        // A client that reuses a port opens a new flow.
        assert_eq!(node.via_client_side(&to_vip(family, 1, SYN)), ToPeer);
        assert_eq!(node.via_client_side(&to_vip(family, 1, ACK)), ToPeer);
        let counters = node.counters();
        assert_eq!((counters.steered, counters.drained, counters.taken), (7, 2, 0));
    }
}

#[test]
fn next_owner_accepts_steered_flows_and_bounces_unknown_ones() {
    for family in FAMILIES {
        for role in [RECEIVE, NEW_OWNER] {
            let node = Node::new(role);
            assert_eq!(node.via_backplane(&to_vip(family, 1, ACK)), Bounced);
            assert_eq!(node.counters().bounced, 1);
            assert!(!node.has_tenure());
            assert_eq!(node.via_backplane(&to_vip(family, 1, SYN)), Pass);
            assert!(node.has_tenure());
            assert_eq!(node.via_backplane(&to_vip(family, 1, ACK)), Pass);
            for frame in [udp(family, 2), echo(family), gre(family), datagram_error(family, 2)] {
                assert_eq!(node.via_backplane(&frame), Pass);
            }
            assert_eq!(node.via_backplane_final(&to_vip(family, 9, ACK)), Pass, "a final packet is not bounced again");
            assert_eq!(node.counters().taken, 7);
            // A flow accepted from the backplane is recognized when it later arrives directly.
            node.set_role(NEW_OWNER);
            assert_eq!(node.via_client_side(&to_vip(family, 1, ACK)), Pass);
        }
        let node = Node::new(RECEIVE);
        for frame in [to_vip(family, 1, SYN), to_vip(family, 1, ACK), udp(family, 1), echo(family)] {
            assert_eq!(
                node.via_client_side(&frame),
                ToPeer,
                "the next owner steers packets from clients with a stale neighbor entry"
            );
        }
        assert_eq!(node.counters().steered, 4);
        assert!(!node.has_tenure());
    }
}

#[test]
fn old_owner_accepts_flows_that_neither_node_knows() {
    for family in FAMILIES {
        let node = Node::new(DRAIN);
        for frame in
            [to_vip(family, 1, ACK), to_vip(family, 1, RST), udp(family, 2), gre(family), segment_error(family, 3)]
        {
            assert_eq!(node.via_backplane(&frame), Pass);
            assert_eq!(node.via_backplane_final(&frame), Pass);
        }
        // The old owner accepts nothing new from any source.
        assert_eq!(node.via_backplane(&to_vip(family, 1, SYN)), Drop);
        assert_eq!(node.via_backplane_final(&to_vip(family, 1, SYN)), Drop);
        assert_eq!(node.via_backplane(&echo(family)), Drop, "the next owner responds to pings");
        assert!(!node.has_tenure());
        let counters = node.counters();
        assert_eq!((counters.taken, counters.drained, counters.dropped_ingress, counters.steered), (10, 10, 3, 0));
        // A datagram flow that the new owner bounced stays local, wherever it arrives.
        assert_eq!(node.via_client_side(&udp(family, 2)), Pass);
    }
}

#[test]
fn icmp_errors_follow_the_quoted_flow() {
    for family in FAMILIES {
        let mut node = Node::new(NEW_OWNER);
        node.0.learn_flows(SLOT, &[flow(family, 5, 0)]).expect("learnt");
        assert_eq!(node.via_client_side(&to_vip(family, 1, SYN)), Pass);
        assert_eq!(node.via_client_side(&segment_error(family, 1)), Pass);
        assert_eq!(node.via_client_side(&segment_error(family, 2)), ToPeer);
        assert_eq!(node.via_client_side(&datagram_error(family, 5)), ToPeer);
        assert_eq!(node.via_client_side(&datagram_error(family, 6)), Pass);
        assert_eq!(node.via_client_side(&echo_error(family)), Pass);
        assert_eq!(node.via_backplane(&segment_error(family, 2)), Bounced);
        assert_eq!(node.via_backplane(&segment_error(family, 1)), Pass);

        let node = Node::new(OWNER);
        assert_eq!(node.via_client_side(&to_vip(family, 1, SYN)), Pass);
        assert_eq!(node.via_client_side(&udp(family, 5)), Pass);
        node.set_role(DRAIN);
        assert_eq!(node.via_client_side(&segment_error(family, 1)), Pass);
        assert_eq!(node.via_client_side(&segment_error(family, 2)), ToPeer);
        assert_eq!(node.via_client_side(&datagram_error(family, 5)), Pass);
        assert_eq!(node.via_client_side(&datagram_error(family, 6)), ToPeer);
        assert_eq!(node.via_client_side(&echo_error(family)), ToPeer);
    }
}

#[test]
fn later_fragments_go_where_the_first_one_went() {
    for family in FAMILIES {
        let mut node = Node::new(NEW_OWNER);
        node.0.learn_flows(SLOT, &[flow(family, 5, 0)]).expect("learnt");
        assert_eq!(node.via_client_side(&fragment(family, 5, 77, false)), ToPeer);
        assert_eq!(node.via_client_side(&fragment(family, 5, 77, true)), ToPeer);
        assert_eq!(node.via_client_side(&fragment(family, 6, 78, false)), Pass);
        let steered = node.counters().steered;
        assert_eq!(node.via_client_side(&fragment(family, 6, 78, true)), Pass);
        assert_eq!(node.counters().steered, steered);
        // A fragment that arrives before the first one does not cross the backplane twice.
        assert_eq!(node.via_backplane(&fragment(family, 6, 79, true)), Pass);
        assert_eq!(node.via_backplane_final(&fragment(family, 6, 79, true)), Pass);
        assert_eq!(node.counters().steered, steered);

        let node = Node::new(DRAIN);
        assert_eq!(node.via_client_side(&fragment(family, 6, 80, false)), ToPeer);
        assert_eq!(node.via_client_side(&fragment(family, 6, 80, true)), ToPeer);
        assert_eq!(node.via_backplane(&fragment(family, 6, 81, true)), Pass);
    }
}

#[test]
fn without_a_path_neither_node_lets_its_kernel_reset_a_connection() {
    for family in FAMILIES {
        for cut in [true, false] {
            let node = Node::new(NEW_OWNER);
            let tables = node.0.tables();
            let break_off = || {
                if cut {
                    tables.steering().set_path(PEER, None);
                } else {
                    // The peer was last seen more than 1.25 lease durations ago.
                    tables.peer(PEER).host_seen.store(clock::now() - 63_500_000);
                }
            };
            assert_eq!(node.via_client_side(&to_vip(family, 1, ACK)), ToPeer);
            break_off();
            assert_eq!(node.via_client_side(&to_vip(family, 1, ACK)), Drop);
            assert_eq!(node.via_backplane(&to_vip(family, 1, ACK)), Drop);
            assert_eq!([SYN, ACK].map(|flags| node.via_client_side(&to_vip(family, 2, flags))), [Pass, Pass]);
            assert_eq!(node.counters().no_path, 2);
            node.set_role(DRAIN);
            assert_eq!(node.via_client_side(&to_vip(family, 1, ACK)), Drop);
            assert_eq!(node.via_client_side(&to_vip(family, 1, SYN)), Drop);
            assert_eq!(node.counters().no_path, 4);
            // A heartbeat, like an acknowledgment, shows that the host is alive.
            if !cut {
                tables.peer(PEER).last_seen.store(clock::now() + HOUR);
                assert_eq!(node.via_client_side(&to_vip(family, 1, ACK)), ToPeer);
            }
        }
    }
}

#[test]
fn tagged_and_foreign_frames_are_not_steered() {
    for family in FAMILIES {
        let other = {
            let mut frame = to_vip(family, 1, ACK);
            frame[..6].copy_from_slice(&OUR_MAC);
            frame
        };
        // The kernel hands this frame to a macvlan, which has its own gate, or drops it.
        for role in [NEW_OWNER, DRAIN, RECEIVE] {
            assert_eq!(Node::new(role).via_client_side(&other), Pass);
        }
        for frame in [tagged(to_vip(family, 1, ACK)), tagged(udp(family, 1))] {
            assert_eq!(Node::new(NEW_OWNER).via_client_side(&frame), Pass);
            assert_eq!(Node::new(DRAIN).via_client_side(&frame), Drop);
            assert_eq!(Node::new(RECEIVE).via_client_side(&frame), Drop);
        }
    }
}

#[test]
fn cached_flow_decision_holds_until_role_or_lease_changes() {
    for (family, role) in FAMILIES.into_iter().flat_map(|family| [NEW_OWNER, DRAIN, RECEIVE].map(|role| (family, role)))
    {
        let node = Node::new(OWNER);
        assert_eq!(
            (node.via_client_side(&to_vip(family, 1, SYN)), node.via_client_side(&udp(family, 2))),
            (Pass, Pass)
        );
        node.set_role(role);
        // Decisions made immediately after a change are not cached.
        thread::sleep(Duration::from_millis(3));
        let frames = [to_vip(family, 1, ACK), udp(family, 2), to_vip(family, 3, ACK), udp(family, 4)];
        let outcomes = frames.each_ref().map(|frame| node.via_client_side(frame));
        assert!(outcomes.contains(&ToPeer) && outcomes.contains(&Pass), "{role:?} {outcomes:?}");
        for (frame, outcome) in frames.iter().zip(outcomes) {
            let before = node.counters();
            (0..5).for_each(|_| assert_eq!(node.via_client_side(frame), outcome, "{family:?} {role:?}"));
            let after = node.counters();
            let counted = (after.steered - before.steered, after.drained - before.drained);
            let expected =
                (if outcome == ToPeer { 5 } else { 0 }, if outcome == Pass && role == DRAIN { 5 } else { 0 });
            assert_eq!((counted, after.new_steered), (expected, before.new_steered), "{family:?} {role:?}");
        }
        let tables = node.0.tables();
        let lease = &tables.control().lease_end;
        let end = lease.load();
        lease.store(clock::now());
        assert!(frames.iter().all(|frame| node.via_client_side(frame) == Drop));
        lease.store(end);
        assert_eq!(frames.each_ref().map(|frame| node.via_client_side(frame)), outcomes);
        node.set_role(GateRole::Closed);
        assert!(frames.iter().all(|frame| node.via_client_side(frame) == Drop));
    }
}

#[test]
fn without_lease_no_role_passes_anything() {
    for role in [NEW_OWNER, DRAIN, RECEIVE, OWNER] {
        let node = Node::new(role);
        node.0.tables().control().lease_end.store(clock::now());
        for family in FAMILIES {
            for frame in [to_vip(family, 1, SYN), to_vip(family, 1, ACK), udp(family, 1)] {
                assert_eq!(node.0.run(GATE_INGRESS, &frame, 1).expect("test run").action, TC_DROP);
                assert_eq!(node.0.run_marked(GATE_INGRESS, &frame, MARK_FROM_PEER).expect("test run").action, TC_DROP);
            }
        }
    }
}

#[test]
fn only_the_owner_claims_the_address_and_opens_connections_from_it() {
    let leaves = |node: &Node, frame: &[u8]| {
        let outcomes = [GATE_EGRESS, GATE_OTHER].map(|program| node.0.run(program, frame, 1).expect("test run").action);
        assert_eq!(outcomes[0], outcomes[1]);
        outcomes[0] == TC_NEXT
    };
    let claims = [
        arp(2, VIP, CLIENT),
        arp(1, VIP, VIP),
        arp(1, VIP, CLIENT),
        discovery(Direction::FromVip, 136, vip6()),
        discovery(Direction::FromVip, 135, client6()),
        discovery(Direction::ToVip, 136, vip6()),
    ];
    for role in [DRAIN, RECEIVE] {
        let node = Node::new(role);
        for claim in &claims {
            assert!(!leaves(&node, claim), "{role:?} {claim:?}");
        }
        for family in FAMILIES {
            assert!(leaves(&node, &tcp(family, Direction::FromVip, 1, SYN | ACK)));
            assert!(leaves(&node, &tcp(family, Direction::FromVip, 1, ACK)));
            assert!(!leaves(&node, &tcp(family, Direction::FromVip, 1, SYN)));
        }
        assert_eq!(node.0.run(GATE_INGRESS, &arp(1, CLIENT, VIP), 1).expect("test run").action, TC_DROP);
        let solicitation = discovery(Direction::ToVip, 135, vip6());
        assert_eq!(node.0.run(GATE_INGRESS, &solicitation, 1).expect("test run").action, TC_DROP);
        let counters = node.counters();
        assert_eq!((counters.dropped_neighbour, counters.dropped_egress), (2 * claims.len() as u64 + 2, 9));
        assert!(!node.has_tenure());
        node.set_role(NEW_OWNER);
        assert!(claims.iter().all(|claim| leaves(&node, claim)));
        assert!(leaves(&node, &tcp(Family::V4, Direction::FromVip, 1, SYN)));
    }
}

#[test]
fn tcp_records_from_an_earlier_tenure_are_ignored() {
    let node = Node::new(OWNER);
    assert_eq!(node.via_client_side(&to_vip(Family::V4, 1, SYN)), Pass);
    let tables = node.0.tables();
    // An agent restart continues the same tenure.
    tables.gates().close_all();
    node.set_role(OWNER);
    node.set_role(NEW_OWNER);
    assert_eq!(node.via_client_side(&to_vip(Family::V4, 1, ACK)), Pass);
    // The client may have reopened the flow on another node.
    assert!(tables.gates().set(SLOT, 8, GateRole::Closed));
    assert!(tables.gates().set(SLOT, 9, NEW_OWNER));
    assert_eq!(node.via_client_side(&to_vip(Family::V4, 1, ACK)), ToPeer);
}

#[test]
fn learning_flows_keeps_newer_local_records() {
    let mut node = Node::new(OWNER);
    for family in [Family::V4, Family::V6] {
        assert_eq!(node.via_client_side(&udp(family, 1)), Pass);
        let own = node.0.recent_flows(SLOT).expect("read");
        node.0.learn_flows(SLOT, &[flow(family, 1, HOUR / 60)]).expect("learnt");
        assert_eq!(node.0.recent_flows(SLOT).expect("read").len(), own.len(), "the local record is newer");
        node.0.learn_flows(SLOT, &[flow(family, 2, 5), flow(family, 1, 0)]).expect("learnt");
        node.0.learn_flows(SLOT, &[flow(family, 2, 5)]).expect("learnt twice");
        assert_eq!(node.0.recent_flows(SLOT).expect("read").len(), own.len() - 1);
    }
}

#[test]
fn second_packet_is_recorded_while_steering() {
    let node = Node::new(NEW_OWNER);
    // Decisions made immediately after a change are not cached.
    thread::sleep(Duration::from_millis(3));
    (0..3).for_each(|_| assert_eq!(node.via_client_side(&udp(Family::V4, 1)), Pass));
    assert!(node.0.last_multi_packet_flow(SLOT).expect("read").is_some());
}

#[test]
fn flows_from_an_earlier_tenure_are_not_reported() {
    let mut node = Node::new(OWNER);
    assert_eq!(node.via_client_side(&udp(Family::V4, 1)), Pass);
    let tables = node.0.tables();
    assert!(tables.gates().set(SLOT, 8, GateRole::Closed));
    assert!(tables.gates().set(SLOT, 9, OWNER));
    assert_eq!(node.0.recent_flows(SLOT).expect("read"), []);
    assert_eq!(node.via_client_side(&udp(Family::V4, 2)), Pass);
    let reported = node.0.recent_flows(SLOT).expect("read");
    assert_eq!(reported.iter().map(|flow| flow.source_port).collect::<Vec<_>>(), [2]);
}

#[test]
fn flows_stay_with_their_vip_when_the_vip_list_changes() {
    let mut node = Node::new(OWNER);
    let row = |address| VipRow { address, slot: SLOT, ifindex: CLIENT_IFINDEX };
    let (vip, others) =
        (row(Ipv4Addr::from(VIP).into()), [1, 254].map(|last| row(Ipv4Addr::new(10, 0, 0, last).into())));
    assert_eq!(node.via_client_side(&udp(Family::V4, 1)), Pass);
    for vips in [&[others[0], vip, others[1]][..], &[vip]] {
        node.0.set_vips(vips).expect("VIPs");
        let known = node.0.recent_flows(SLOT).expect("read");
        assert_eq!(known.iter().map(|flow| flow.destination).collect::<Vec<_>>(), [vip.address]);
    }
    node.0.set_vips(&others).expect("VIPs");
    assert_eq!(node.0.recent_flows(SLOT).expect("read"), []);
}

#[test]
fn tens_of_thousands_of_flows_are_read() {
    let node = Node::new(OWNER);
    for port in 1..=20_000 {
        // Send two packets per flow, because single-packet flows expire within a second.
        assert_eq!(node.0.run(GATE_INGRESS, &udp(Family::V4, port), 2).expect("test run").action, TC_NEXT);
    }
    let mut node = node;
    let mut ports: Vec<_> = node.0.recent_flows(SLOT).expect("read").iter().map(|flow| flow.source_port).collect();
    ports.sort_unstable();
    assert_eq!(ports, (1..=20_000).collect::<Vec<_>>());
}

#[test]
fn backplane_injects_only_the_peers_packets() {
    for family in FAMILIES {
        let node = Node::new(NEW_OWNER);
        let run = |frame: &[u8]| node.0.run_marked(STEER_INGRESS, frame, 0).expect("test run");
        for source in [PEER_MAC, flipped(PEER_MAC), mac_bytes(tunnel_mac(PEER.0))] {
            for frame in [to_vip(family, 1, SYN), udp(family, 1), echo(family), fragment(family, 1, 5, true)] {
                let frame = from(frame, source);
                let result = run(&frame);
                assert_eq!((result.action, result.mark), (TC_REDIRECT, MARK_FROM_PEER));
                assert_eq!(result.packet[..6], CLIENT_SIDE_MAC);
                assert_eq!(result.packet[6..], frame[6..]);
            }
        }
        assert_eq!(node.counters().dropped_backplane, 0);
        // On a link, the gate decides on the clients' packets.
        node.0.tables().control().link_ifindex[1].store(LOOPBACK.into());
        assert_eq!(run(&to_vip(family, 1, SYN)).action, TC_NEXT);
        node.0.tables().control().link_ifindex[1].store(0);
        // In the tunnel, packets from other senders, and packets while there is no steering peer, are dropped.
        assert_eq!(run(&to_vip(family, 1, SYN)).action, TC_DROP);
        for role in [OWNER, GateRole::Closed, GateRole::Drain { to: VoterId(3) }] {
            node.set_role(role);
            assert_eq!(run(&from(to_vip(family, 1, SYN), PEER_MAC)).action, TC_DROP);
        }
        assert_eq!(node.counters().dropped_backplane, 4);
        // Unrelated traffic passes.
        node.set_role(NEW_OWNER);
        let untouched = [
            tcp(family, Direction::FromVip, 1, SYN),
            tagged(from(to_vip(family, 1, SYN), PEER_MAC)),
            arp(1, CLIENT, VIP),
            {
                let mut frame = from(to_vip(family, 1, SYN), PEER_MAC);
                frame[..6].copy_from_slice(&OUR_MAC);
                frame
            },
        ];
        for frame in untouched {
            assert_eq!(run(&frame).action, TC_NEXT);
        }
        // Without a client-facing interface for the VIP, the packet cannot be injected.
        assert!(node.0.tables().steering().set_client_interface(0, 0, [0; 6]));
        assert_eq!(run(&from(to_vip(family, 1, SYN), PEER_MAC)).action, TC_DROP);
    }
}

#[test]
fn shared_interface_classifies_by_source_mac() {
    // Loopback is both the backplane link and the VIPs' interface.
    let mut node = Node::with_link(DRAIN, LOOPBACK);
    let row = |address| VipRow { address, slot: SLOT, ifindex: LOOPBACK };
    node.0.set_vips(&[row(Ipv4Addr::from(VIP).into()), row(Ipv6Addr::from(vip6()).into())]).expect("two VIPs");
    for (port, family) in (10..).zip(FAMILIES) {
        let (client, peer) = (to_vip(family, port, ACK), from(to_vip(family, port, ACK), PEER_MAC));
        let last = as_final(&peer);
        for frame in [&client, &peer, &last] {
            let result = node.0.run_marked(STEER_INGRESS, frame, 0).expect("test run");
            assert_eq!((result.action, result.mark, &result.packet), (TC_NEXT, 0, frame));
        }
        node.set_role(DRAIN);
        assert_eq!(
            [node.via_client_side(&client), node.via_client_side(&peer), node.via_client_side(&last)],
            [ToPeer, Pass, Pass]
        );
        // The first flow is now recorded as this node's.
        let client = to_vip(family, 2, ACK);
        let (peer, last) = (from(client.clone(), PEER_MAC), as_final(&from(client.clone(), PEER_MAC)));
        node.set_role(NEW_OWNER);
        assert_eq!(
            [node.via_client_side(&client), node.via_client_side(&peer), node.via_client_side(&last)],
            [ToPeer, Bounced, Pass]
        );
        node.set_role(RECEIVE);
        assert_eq!(
            [node.via_client_side(&client), node.via_client_side(&peer), node.via_client_side(&last)],
            [ToPeer, Bounced, Pass]
        );
    }
}

/// Across a router, the peer's heartbeats have the same source MAC address as the clients' packets.
#[test]
fn a_target_accepts_no_connection_from_a_mac_address_that_is_not_proven_to_be_the_owners() {
    let node = Node::with_link(RECEIVE, LOOPBACK);
    let syn = from(to_vip(Family::V4, 1, SYN), PEER_MAC);
    node.0.tables().steering().set_needs_proof(PEER, 0, true);
    assert_eq!(node.via_client_side(&syn), ToPeer);
    assert!(!node.has_tenure());
    node.0.tables().peer(PEER).links[0].proven_mac.store(mac_number(PEER_MAC));
    // The link is not the VIP's interface, so the packet is injected there.
    assert_eq!(node.0.run_marked(GATE_INGRESS, &syn, 0).expect("test run").mark, MARK_FROM_PEER);
}

#[test]
fn a_client_gains_nothing_from_the_hop_limit_of_a_final_packet() {
    for family in FAMILIES {
        for role in [RECEIVE, DRAIN] {
            assert_eq!(Node::new(role).via_client_side(&as_final(&to_vip(family, 1, SYN))), ToPeer);
        }
    }
}
