//! A node in the middle of a switchover, whose programs run on crafted packets.

#![allow(dead_code, reason = "each test uses only some helpers")]

use std::net::{Ipv4Addr, Ipv6Addr};

use baton_ebpf::steering::{HOP_LIMIT_FINAL, MARK_FROM_PEER, mac_number};
use baton_host::clock;
use baton_kernel::{
    GateCounters, Interface, KernelConfig, LinkConfig, LinkHook, PeerPath, VipRow,
    test_run::{GATE_INGRESS, Programs, TC_DROP, TC_NEXT, TC_REDIRECT},
};
use baton_types::{gate::GateRole, ids::VoterId};

use super::{
    OUR_MAC, PEER_MAC, config,
    packets::{VIP, vip6},
};

pub const SLOT: u32 = 4;
pub const PEER: VoterId = VoterId(2);
pub const CLIENT_IFINDEX: u32 = 300;
pub const CLIENT_SIDE_MAC: [u8; 6] = [2, 0, 0, 0, 0, 0x0f];
/// The ifindex of the backplane link. A test run sees every packet as arriving on `LOOPBACK`.
pub const LINK: u32 = 200;
pub const LOOPBACK: u32 = 1;
pub const HOUR: u64 = 3_600_000_000_000;

pub const NEW_OWNER: GateRole = GateRole::Owner { steer: Some(PEER) };
pub const DRAIN: GateRole = GateRole::Drain { to: PEER };
pub const RECEIVE: GateRole = GateRole::Receive { from: PEER };

/// What the gate did with a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Pass,
    Drop,
    ToPeer,
    /// The packet was sent to the peer and marked as final.
    Bounced,
}
use Outcome::{Bounced, Drop, Pass, ToPeer};

pub struct Node(pub Programs);

/// Flips the bit of a source MAC address that earlier versions flip in a frame that they send back.
pub fn flipped(mut mac: [u8; 6]) -> [u8; 6] {
    mac[0] ^= 2;
    mac
}

/// Returns an untagged frame with the hop limit of a packet that was sent back.
pub fn as_final(frame: &[u8]) -> Vec<u8> {
    let mut frame = frame.to_vec();
    if frame[12..14] == [8, 0] {
        // The checksum changes as in RFC 1624.
        let word = |frame: &[u8], at: usize| u16::from_be_bytes([frame[at], frame[at + 1]]);
        let mut sum = u32::from(!word(&frame, 24)) + u32::from(!word(&frame, 22));
        frame[22] = HOP_LIMIT_FINAL;
        sum += u32::from(word(&frame, 22));
        frame[24..26].copy_from_slice(&(!((sum % 0xffff) as u16)).to_be_bytes());
    } else {
        frame[21] = HOP_LIMIT_FINAL;
    }
    frame
}

impl Node {
    /// Creates a node with a lease and a path to a live peer.
    pub fn new(role: GateRole) -> Self {
        Self::with_link(role, LINK)
    }

    pub fn with_link(role: GateRole, link: u32) -> Self {
        let device = |ifindex| Interface { ifindex, name: format!("device{ifindex}") };
        let link = LinkConfig { interface: device(link), hook: LinkHook::Tc };
        let config = KernelConfig {
            client_interfaces: vec![device(CLIENT_IFINDEX), device(LOOPBACK)],
            links: vec![link],
            ..config()
        };
        let mut programs =
            Programs::load(&config).expect("the BPF programs must load: run as root on Linux 5.10 or later");
        let tables = programs.tables();
        let row = |address, front| VipRow { address, slot: SLOT, ifindex: front };
        let vips =
            [row(Ipv4Addr::from(VIP).into(), CLIENT_IFINDEX), row(Ipv6Addr::from(vip6()).into(), CLIENT_IFINDEX)];
        programs.set_vips(&vips).expect("two VIPs");
        assert!(tables.steering().set_client_interface(0, CLIENT_IFINDEX, CLIENT_SIDE_MAC));
        tables.steering().set_path(PEER, Some(PeerPath { ifindex: LINK, peer_mac: PEER_MAC, own_mac: OUR_MAC }));
        tables.peer(PEER).links[0].mac.store(mac_number(PEER_MAC));
        tables.peer(PEER).host_seen.store(clock::now() + HOUR);
        tables.control().lease_end.store(clock::now() + HOUR);
        let node = Self(programs);
        node.set_role(role);
        node
    }

    pub fn set_role(&self, role: GateRole) {
        assert!(self.0.tables().gates().set(SLOT, 7, role));
    }

    pub fn run_ingress(&self, frame: &[u8], mark: u32) -> Outcome {
        let result = self.0.run_marked(GATE_INGRESS, frame, mark).expect("test run");
        assert_eq!(result.mark, 0, "the mark is taken off");
        match result.action {
            TC_NEXT => {
                assert_eq!(result.packet, frame, "a passed packet is unchanged");
                Pass
            }
            TC_DROP => Drop,
            TC_REDIRECT => {
                assert_eq!(result.packet[..6], PEER_MAC);
                assert_eq!(result.packet[6..12], OUR_MAC, "a node sends only from its own MAC address");
                if result.packet[12..] == frame[12..] {
                    return ToPeer;
                }
                assert_eq!(result.packet[12..], as_final(frame)[12..]);
                Bounced
            }
            other => panic!("action {other}"),
        }
    }

    pub fn via_client_side(&self, frame: &[u8]) -> Outcome {
        self.run_ingress(frame, 0)
    }

    pub fn via_backplane(&self, frame: &[u8]) -> Outcome {
        self.run_ingress(frame, MARK_FROM_PEER)
    }

    pub fn via_backplane_final(&self, frame: &[u8]) -> Outcome {
        self.run_ingress(&as_final(frame), MARK_FROM_PEER)
    }

    pub fn counters(&self) -> GateCounters {
        self.0.tables().gates().counters(SLOT).expect("the slot")
    }

    pub fn has_tenure(&self) -> bool {
        !self.0.tables().tenures().all().is_empty()
    }
}
