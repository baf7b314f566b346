//! Shared test fixtures: a configuration, heartbeats, and frames that carry them.

pub mod echo;
pub mod foreign_program;
pub mod packets;
pub mod steered;

use std::net::IpAddr;

pub use crate::namespace;
use baton_ebpf::wire::{self, Heartbeat, KIND_ACK, KIND_HEARTBEAT, Words};
use baton_kernel::{Chain, KernelConfig, VipRow, test_run::Programs};
use baton_types::{
    gate::{Electorate, GateRole},
    ids::VoterId,
};
use etherparse::PacketBuilder;

pub const CLUSTER: u32 = 77;
/// The heartbeat port.
pub const PORT: u16 = 7700;
/// The signing key.
pub const KEY: [u64; 2] = [0x0123_4567_89ab_cdef, 0xfeed_f00d_dead_beef];
/// The MAC address of the machine under test.
pub const OUR_MAC: [u8; 6] = [2, 0, 0, 0, 0, 1];
/// A test run receives its packet on loopback, so a frame to any other address is for another interface.
pub const LOOPBACK_MAC: [u8; 6] = [0; 6];
pub const PEER_MAC: [u8; 6] = [2, 0, 0, 0, 0, 2];
/// The incarnation of the machine under test.
pub const INCARNATION: u64 = 5;

pub const LEASE_NS: u64 = 50_000_000;

/// Returns the configuration of voter 1 of three.
pub fn config() -> KernelConfig {
    KernelConfig {
        cluster: "test".into(),
        cluster_id: CLUSTER,
        node: "one".into(),
        bpffs: "/sys/fs/bpf".into(),
        me: VoterId(1),
        voters: vec![VoterId(1), VoterId(2), VoterId(3)],
        key: KEY,
        other_key: None,
        port: PORT,
        incarnation: INCARNATION,
        links: Vec::new(),
        client_interfaces: Vec::new(),
        others: Vec::new(),
        vips: Vec::new(),
        macs: Vec::new(),
        chain: Chain::Auto,
        realtime: false,
    }
}

/// The role of an owner that does not steer.
pub const OWNER: GateRole = GateRole::Owner { steer: None };

/// Returns a VIP without a client-facing interface.
pub fn vip(address: impl Into<IpAddr>, slot: u32) -> VipRow {
    VipRow { address: address.into(), slot, ifindex: 0 }
}

/// Loads the programs with private tables.
pub fn programs() -> Programs {
    let programs = Programs::load(&config()).expect("the BPF programs must load: run as root on Linux 5.10 or later");
    programs.tables().set_electorate(Electorate::new(0b1110, LEASE_NS));
    programs
}

/// Returns a heartbeat from voter 2, in its incarnation 3, to voter 1.
pub fn heartbeat(sequence: u64) -> Heartbeat {
    Heartbeat {
        cluster: CLUSTER,
        kind: KIND_HEARTBEAT,
        node: 2,
        to: 1,
        link: 0,
        flags: wire::FLAG_LEASE | wire::FLAG_NODE,
        leader: 3,
        unreachable: 0b100,
        sequence: wire::sequence_number(3, sequence),
        stamp: 1_000_000 + sequence,
        gate_index: 10,
        progress: 99,
        digest: 0xabcd,
        term: 4,
        log_index: 12,
    }
}

/// Returns the acknowledgment by `node` of our heartbeat with this sequence number and timestamp.
pub fn ack(node: u8, sequence: u64, stamp: u64) -> Heartbeat {
    Heartbeat { kind: KIND_ACK, node, sequence: wire::sequence_number(INCARNATION, sequence), stamp, ..heartbeat(0) }
}

/// Signs a heartbeat that already has its timestamp.
pub fn signed(heartbeat: &Heartbeat) -> Words {
    let mut words = heartbeat.words();
    words[8] = wire::tag(KEY, &words);
    words
}

#[derive(Clone, Copy, Debug, Default)]
pub struct FrameShape {
    pub ipv6: bool,
    /// The number of in-line VLAN tags.
    pub vlans: u8,
    pub no_checksum: bool,
}

/// Builds a UDP frame from the peer to the heartbeat port.
pub fn udp(payload: &[u8], shape: FrameShape) -> Vec<u8> {
    udp_ports(payload, shape, PORT, PORT)
}

/// Builds a UDP frame from the peer with the given ports.
pub fn udp_ports(payload: &[u8], shape: FrameShape, source: u16, destination: u16) -> Vec<u8> {
    let builder = PacketBuilder::ethernet2(PEER_MAC, LOOPBACK_MAC);
    let mut frame = Vec::new();
    if shape.ipv6 {
        let builder = builder.ipv6(address6(2), address6(1), 64).udp(source, destination);
        builder.write(&mut frame, payload).expect("the frame is built");
    } else {
        let builder = builder.ipv4([10, 0, 0, 2], [10, 0, 0, 1], 64).udp(source, destination);
        builder.write(&mut frame, payload).expect("the frame is built");
    }
    if shape.no_checksum {
        let at = if shape.ipv6 { 14 + 40 + 6 } else { 14 + 20 + 6 };
        frame[at..at + 2].fill(0);
    }
    for _ in 0..shape.vlans {
        frame.splice(12..12, [0x81, 0x00, 0x00, 0x0a]);
    }
    frame
}

/// Returns `fd00::n`.
pub fn address6(n: u8) -> [u8; 16] {
    let mut address = [0; 16];
    address[0] = 0xfd;
    address[15] = n;
    address
}
