//! Tests which flows a draining node keeps.

use std::{thread, time::Duration};

use crate::support::{
    OWNER,
    packets::*,
    steered::{Outcome::*, *},
};

#[test]
fn a_flow_whose_second_packet_arrives_during_the_drain_is_handed_over() {
    let mut node = Node::new(OWNER);
    assert_eq!([3, 4].map(|port| node.via_client_side(&udp(Family::V4, port))), [Pass, Pass]);
    node.set_role(DRAIN);
    assert_eq!(node.via_client_side(&udp(Family::V4, 3)), Pass);
    // A flow with one packet counts as finished after this time.
    thread::sleep(Duration::from_millis(400));
    let flows = node.0.recent_flows(SLOT).expect("read");
    assert_eq!(flows.iter().map(|flow| flow.source_port).collect::<Vec<_>>(), [3]);
}

#[test]
fn after_a_failover_the_owner_has_all_connectionless_flows() {
    for family in FAMILIES {
        let node = Node::new(OWNER);
        assert_eq!([udp(family, 3), to_vip(family, 1, SYN)].map(|frame| node.via_client_side(&frame)), [Pass, Pass]);
        node.0.tables().gates().set_only_tcp(SLOT, true);
        node.set_role(DRAIN);
        assert_eq!(node.via_client_side(&udp(family, 3)), ToPeer);
        assert_eq!(node.via_backplane(&udp(family, 3)), Drop);
        assert_eq!(node.via_backplane(&to_vip(family, 1, ACK)), Pass);

        // The other node fails in turn.
        node.set_role(NEW_OWNER);
        assert_eq!(node.via_client_side(&udp(family, 3)), Pass);
    }
}

#[test]
fn an_active_translated_connection_stays_when_the_group_returns() {
    for family in FAMILIES {
        let node = Node::new(DRAIN);
        assert_eq!(node.via_backplane(&to_vip(family, 1, ACK)), Pass);
        node.set_role(NEW_OWNER);
        assert_eq!([1, 2].map(|port| node.via_client_side(&to_vip(family, port, ACK))), [Pass, ToPeer]);
    }
}
