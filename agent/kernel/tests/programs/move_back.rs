//! Tests the tenures of two nodes when a group moves back before its drain has ended.

use baton_types::gate::GateRole;

use crate::support::{
    OWNER,
    packets::*,
    steered::{Outcome::*, *},
};

/// The epoch that the first move begins.
const EPOCH: u64 = 8;
const OLD_PORT: u16 = 1;

/// Returns an owner that waits for the list of flows, and the old owner, which has passed through
/// `roles` and is now the target of the move back.
fn owner_and_target(family: Family, roles: &[GateRole]) -> (Node, Node) {
    let target = Node::new(OWNER);
    assert_eq!(target.via_client_side(&udp(family, OLD_PORT)), Pass);
    for role in roles {
        target.set_role(*role);
    }
    target.0.tables().gates().set(SLOT, EPOCH, RECEIVE);

    let owner = Node::new(RECEIVE);
    owner.0.tables().gates().set(SLOT, EPOCH, NEW_OWNER);
    owner.0.tables().tenures().await_flows(SLOT, EPOCH, HOUR);
    (owner, target)
}

#[test]
fn drained_datagrams_do_not_begin_the_tenure_of_the_target() {
    // In the second case, the drain has ended, but the owner has not applied that entry yet.
    for (family, roles) in [(Family::V4, &[DRAIN][..]), (Family::V6, &[DRAIN, GateRole::Closed])] {
        let (owner, target) = owner_and_target(family, roles);
        for port in [OLD_PORT, 2] {
            assert_eq!(owner.via_client_side(&udp(family, port)), ToPeer);
            assert_eq!(target.via_backplane(&udp(family, port)), Pass);
            assert_eq!(target.via_client_side(&udp(family, port)), Pass, "the flow stays on the target");
        }
        assert_eq!(owner.via_client_side(&to_vip(family, 3, SYN)), Pass);

        owner.0.tables().gates().set(SLOT, EPOCH, DRAIN);
        assert_eq!(owner.via_client_side(&to_vip(family, 4, SYN)), ToPeer);
        assert_eq!(target.via_backplane(&to_vip(family, 4, SYN)), Pass);

        let ended = owner.0.tables().tenures().get(SLOT, EPOCH).expect("the owner accepted a flow").last_flow;
        let began = target.0.tables().tenures().get(SLOT, EPOCH).expect("the target accepted a flow").first_flow;
        assert!(ended < began, "the tenures overlap by {} ns", ended - began);
    }
}

#[test]
fn every_packet_that_a_draining_node_would_refuse_begins_the_tenure() {
    for frame in [to_vip(Family::V4, 1, SYN), echo(Family::V4), dns(Family::V4, 1)] {
        let target = Node::new(DRAIN);
        assert_eq!(target.via_backplane(&frame), Drop);
        target.set_role(RECEIVE);
        assert_eq!(target.via_backplane(&frame), Pass);
        assert!(target.has_tenure());
    }
}

#[test]
fn a_datagram_begins_the_tenure_of_a_target_that_was_not_draining() {
    let target = Node::new(RECEIVE);
    assert_eq!(target.via_backplane(&udp(Family::V4, 1)), Pass);
    assert!(target.has_tenure());
}

#[test]
fn an_abandoned_move_leaves_no_tenure_within_that_of_the_owner() {
    let target = Node::new(RECEIVE);
    assert_eq!(target.via_backplane(&to_vip(Family::V4, 1, SYN)), Pass);
    assert!(target.has_tenure());
    target.set_role(GateRole::Closed);
    assert!(!target.has_tenure());
}
