//! Tests the virtual MAC egress program on crafted packets.

use std::net::IpAddr;

use crate::support::{OUR_MAC, OWNER, PEER_MAC, programs, vip};
use baton_host::clock;
use baton_kernel::{
    GroupMac,
    test_run::{MAC_EGRESS, Programs, TC_NEXT},
};
use baton_netlink::{frame::Frame, link::Mac};
use baton_types::{gate::GateRole, ids::VoterId};
use etherparse::PacketBuilder;

const SLOT: u32 = 4;
const GROUP_MAC: [u8; 6] = [0, 0, 0x5e, 0, 1, 0x33];
const VIPS: [&str; 3] = ["192.0.2.10", "2001:db8::10", "2001:db8::ffff:10"];

fn vips() -> [IpAddr; 3] {
    VIPS.map(|text| text.parse().expect("an address"))
}

/// Loads the programs with a group that uses [`GROUP_MAC`] and has the given role.
fn programs_with_role(role: GateRole) -> Programs {
    let mut programs = programs();
    programs.set_vips(&vips().map(|address| vip(address, SLOT))).expect("three VIPs");
    programs.set_macs(&[GroupMac { slot: SLOT, mac: GROUP_MAC }]).expect("a MAC address");
    assert!(programs.tables().gates().set(SLOT, 3, role));
    programs.tables().control().lease_end.store(clock::now() + 3_600_000_000_000);
    programs
}

/// Builds outgoing frames that contain the given MAC address.
fn outgoing_frames(mac: [u8; 6]) -> Vec<Vec<u8>> {
    let announced = vips().map(|address| Frame::announcement(address, Mac(mac), false).as_bytes().to_vec());
    let mut datagram = Vec::new();
    let builder = PacketBuilder::ethernet2(mac, PEER_MAC).ipv4([192, 0, 2, 10], [198, 51, 100, 1], 64).udp(53, 1234);
    builder.write(&mut datagram, b"data").expect("built");
    // A solicitation contains the sender's MAC address too.
    let solicitation = Frame::probe(
        "2001:db8::99".parse().expect("an address"),
        Mac(mac),
        "2001:db8::10".parse().expect("an address"),
    )
    .expect("one family");
    announced.into_iter().chain([datagram, solicitation.as_bytes().to_vec()]).collect()
}

fn run_egress(programs: &Programs, frame: &[u8]) -> Vec<u8> {
    let result = programs.run(MAC_EGRESS, frame, 1).expect("test run");
    assert_eq!(result.action, TC_NEXT);
    result.packet
}

#[test]
fn owner_sends_from_the_group_mac() {
    let programs = programs_with_role(OWNER);
    for (own, groups) in outgoing_frames(OUR_MAC).iter().zip(outgoing_frames(GROUP_MAC)) {
        // The rewritten frame must equal one built with the group's address, including the
        // checksum.
        assert_eq!(run_egress(&programs, own), groups);
    }
}

#[test]
fn other_roles_and_other_frames_are_unchanged() {
    for role in [GateRole::Closed, GateRole::Drain { to: VoterId(2) }, GateRole::Receive { from: VoterId(2) }] {
        let programs = programs_with_role(role);
        for own in outgoing_frames(OUR_MAC) {
            assert_eq!(run_egress(&programs, &own), own, "{role:?}");
        }
    }
    let mut programs = programs_with_role(OWNER);
    let other = Frame::announcement("192.0.2.99".parse().expect("an address"), Mac(OUR_MAC), false);
    assert_eq!(run_egress(&programs, other.as_bytes()), other.as_bytes());
    programs.set_macs(&[]).expect("none");
    for own in outgoing_frames(OUR_MAC) {
        assert_eq!(run_egress(&programs, &own), own);
    }
}
