//! The rows of the shared maps. Every field is a [`Word`], which the BPF programs and user space
//! both access without a system call.
//!
//! Any change to these structures must increase [`LAYOUT_VERSION`], unless it only puts padding to a
//! use in which 0 means the earlier behavior. Pinned maps of another version are never adopted.
//! All timestamps are nanoseconds on `CLOCK_BOOTTIME`.

use crate::{
    histogram::Histogram,
    index::masked,
    steering::PathWords,
    wire::{LINKS_MAX, VOTERS_MAX},
    word::Word,
};

/// The version of these layouts and of the map names. It is part of the path of the pin directory.
pub const LAYOUT_VERSION: u32 = 5;
/// The number of rows in the peer table. The row index is the voter ID, and row 0 is unused.
pub const PEERS: usize = VOTERS_MAX + 1;
/// The number of rows in the gate table. Each group has one.
pub const SLOTS: usize = 256;
/// The maximum number of VIPs in the gate.
pub const VIPS_MAX: usize = 4096;
/// The size in words of the bit filter that is checked before the VIP map.
pub const VIP_FILTER_WORDS: usize = 64;
/// The number of most recent epochs for which each group keeps a tenure.
pub const TENURES_PER_GROUP: usize = 64;
/// The maximum number of processes that can be watched for early notice of their exit.
pub const WATCHED_MAX: usize = 1024;
/// The length of a test frame for the gate. Its last eight bytes are [`Control::challenge`].
pub const TEST_FRAME_BYTES: u32 = 51;
/// The floor that rejects every gate index.
pub const FLOOR_INFINITE: u64 = u64::MAX;
/// The gate role in which no packet passes.
pub const ROLE_CLOSED: u64 = 0;
/// The gate role of the owner. If the gate word names a peer, packets of unknown flows are steered
/// to it.
pub const ROLE_OWNER: u64 = 1;
/// The gate role of the old owner after a planned move. It serves its existing flows and steers new
/// ones to the peer.
pub const ROLE_DRAIN: u64 = 2;
/// The gate role of the target during a planned move. It accepts the packets that the owner steers
/// to it.
pub const ROLE_RECEIVE: u64 = 3;

/// The configuration of the programs, and the lease. The map has one row.
#[repr(C)]
#[derive(Debug)]
pub struct Control {
    /// The cluster ID (32 bits).
    pub cluster: Word,
    /// This voter's ID.
    pub me: Word,
    /// The UDP port of the heartbeats, in host byte order.
    pub port: Word,
    /// The other configured members, whose heartbeats are accepted. The bit index is the voter ID.
    pub others: Word,
    /// The voters that count for the lease, encoded by [`electorate`]. With 0, no lease is granted.
    pub electorate: Word,
    /// The lease duration.
    pub lease_ns: Word,
    /// The key that signs heartbeats.
    pub key: [Word; 2],
    /// This agent's incarnation, or 0 while the agent is starting.
    pub incarnation: Word,
    /// When the incarnation was published. Acknowledgments of earlier timestamps grant no lease.
    pub started: Word,
    /// The index of the newest log entry whose effect is in the gate.
    pub gate_index: Word,
    /// The interface index of each backplane link, or 0 if the link is unused.
    pub link_ifindex: [Word; LINKS_MAX],
    /// How many user-space threads are renewing the lease at this moment. The lease starts the next cache line.
    pub renewals: Word,
    /// When this voter's lease expires, or 0 if it never had one.
    pub lease_end: Word,
    /// When the agent last changed roles, VIPs or flow records. Older entries in the
    /// [`crate::recent`] cache are invalid. The value is `u64::MAX` while no group is steering,
    /// which disables the cache. This field shares a cache line with the lease, because they are
    /// read together.
    pub flows_changed: Word,
    /// One bit for each group's slot. See [`Control::drains_only_tcp`].
    pub only_tcp: [Word; SLOTS / 64],
    /// The length of the time slices in which nftables counts the lease, or 0 if it has no gate.
    pub slice_ns: Word,
    /// The number of groups whose gate is open in nftables.
    pub open_in_nftables: Word,
    /// For each voter, the newest of this voter's send timestamps that it has acknowledged.
    pub acked: [Word; PEERS],
    /// The second key that is accepted during a key rotation, or zeros if there is none.
    pub other_key: [Word; 2],
    /// The number in the agent's current test frame for the gate, or 0 if there is none.
    pub challenge: Word,
    /// The last such number that the gate has seen at egress, and at ingress.
    pub challenge_left: Word,
    pub challenge_arrived: Word,
    /// Roughly when this node last accepted a SYN for a VIP.
    pub last_syn: Word,
    /// When this node last closed a gate.
    pub released_at: Word,
    /// One bit for each VIP, at [`crate::vips::vip_bit`]. An address whose bit is clear is not a
    /// VIP.
    pub vip_filter: [Word; VIP_FILTER_WORDS],
}

impl Control {
    /// Whether the group's old owner keeps only its TCP connections. This is so after a failover,
    /// because the new owner has taken the connectionless flows while the old one was away.
    #[inline(always)]
    pub fn drains_only_tcp(&self, slot: u32) -> bool {
        let word = self.only_tcp.get(masked(slot as usize / 64, SLOTS / 64 - 1));
        word.is_some_and(|word| word.load() >> (slot % 64) & 1 != 0)
    }
}

/// The state of one peer on one backplane link.
#[repr(C)]
#[derive(Debug)]
pub struct PeerLink {
    /// The highest accepted sequence number, including its incarnation.
    pub sequence: Word,
    /// When the heartbeat with that sequence number arrived.
    pub last_seen: Word,
    /// The number of accepted heartbeats.
    pub received: Word,
    /// The number of skipped sequence numbers. A heartbeat that arrives late is also counted in
    /// `reordered`.
    pub lost: Word,
    /// The number of heartbeats that arrived after a later one.
    pub reordered: Word,
    /// The number of heartbeats that arrived twice or came from an earlier incarnation.
    pub replayed: Word,
    /// The highest of this voter's sequence numbers that the peer has acknowledged on this link.
    pub acked: Word,
    /// The number of accepted acknowledgments.
    pub ack_received: Word,
    /// The number of acknowledgments that arrived twice or after a later one.
    pub ack_stale: Word,
    /// The sum of the round-trip times in nanoseconds.
    pub rtt_sum: Word,
    /// The sum of the inter-arrival times in nanoseconds.
    pub gap_sum: Word,
    /// The number of acknowledgments sent to the peer.
    pub acks_sent: Word,
    /// The source MAC address of the newest heartbeat, encoded by [`crate::steering::mac_number`],
    /// or 0 if none was seen.
    pub mac: Word,
    /// 1 if `mac` may be a router's, so that it identifies the peer only if it equals `proven_mac`.
    pub needs_proof: Word,
    /// The source MAC address of the newest [path probe](crate::path_probe) from the peer.
    pub proven_mac: Word,
    /// The path probes that have returned over this link; see [`crate::path_probe::echoes`].
    pub echoes: Word,
    /// The round-trip times.
    pub rtt: Histogram,
    /// The inter-arrival times.
    pub gap: Histogram,
}

/// The state of one peer. The row index is its voter ID.
#[repr(C)]
#[derive(Debug)]
pub struct Peer {
    /// The lowest gate index that is acknowledged. With [`FLOOR_INFINITE`], nothing is
    /// acknowledged.
    pub floor: Word,
    /// R in the safety argument: when this machine last acknowledged a heartbeat of the peer.
    pub acknowledged: Word,
    /// The newest incarnation seen.
    pub incarnation: Word,
    /// The newest send timestamp of that incarnation, on the peer's clock.
    pub stamp: Word,
    /// The flags of the newest heartbeat.
    pub flags: Word,
    /// The gate index in the newest heartbeat.
    pub gate_index: Word,
    /// The last log index in the newest heartbeat.
    pub log_index: Word,
    /// The progress counter in the newest heartbeat.
    pub progress: Word,
    /// When the progress counter last changed.
    pub progress_changed_at: Word,
    /// The leader that the peer knows, or 0 for none.
    pub leader: Word,
    /// The Raft term that the peer knows.
    pub term: Word,
    /// The digest of the peer's configuration.
    pub digest: Word,
    /// The voters that the peer cannot reach. The bit index is the voter ID minus 1.
    pub unreachable: Word,
    /// When a valid heartbeat last arrived on any link.
    pub last_seen: Word,
    /// When a valid acknowledgment last arrived on any link. This shows that the host is running,
    /// even if its agent is not.
    pub host_seen: Word,
    /// The path on which packets are steered to the peer.
    pub path: PathWords,
    /// The lowest incarnation whose acknowledgments count, or 0 if the peer was never replaced.
    pub first_incarnation: Word,
    /// The path probes that have returned through the tunnel.
    pub tunnel_echoes: Word,
    pub reserved: [Word; 4],
    pub links: [PeerLink; LINKS_MAX],
}

/// The packet counters of one backplane link. The row index is the link number.
#[repr(C)]
#[derive(Debug)]
pub struct Counters {
    /// Datagrams with an invalid authentication tag.
    pub forged: Word,
    /// Datagrams on the heartbeat port that are not heartbeats.
    pub malformed: Word,
    /// Heartbeats of another cluster, which are passed on.
    pub other_cluster: Word,
    /// Heartbeats addressed to another member or sent by an unknown peer.
    pub stray: Word,
    /// Acknowledgments for another incarnation, or with a timestamp that is out of range.
    pub outdated: Word,
    /// Heartbeats that were not acknowledged because their gate index was below the floor.
    pub refused: Word,
    /// Heartbeats that were not acknowledged because an atomic update lost to other CPUs.
    pub busy: Word,
    pub acks_sent: Word,
    /// Heartbeats that were timestamped and signed at egress.
    pub signed: Word,
    /// Heartbeats that arrived on a different link than the one they name.
    pub miswired: Word,
    pub reserved: [Word; 6],
}

/// The gate state of one group. The row index is the group's slot.
#[repr(C)]
#[derive(Debug)]
pub struct GateGroup {
    /// `epoch << 16 | peer << 8 | role`, in one word so that it is read atomically.
    pub word: Word,
    /// Since when this node has continuously had a role for the group. Older flow records are
    /// invalid.
    pub since: Word,
    /// Packets to a VIP of the group that were dropped at ingress.
    pub dropped_ingress: Word,
    /// Packets from a VIP of the group that were dropped at egress.
    pub dropped_egress: Word,
    /// Packets that were dropped on interfaces that are not client-facing.
    pub dropped_other: Word,
    /// The ARP and neighbor discovery packets among the dropped packets.
    pub dropped_neighbour: Word,
    /// Packets to a VIP of the group that were dropped on arrival from the backplane.
    pub dropped_backplane: Word,
    /// When this node last began or ceased to drain. An older TCP flow record is checked again.
    pub role_changed_at: Word,
    /// Packets sent to the peer.
    pub steered: Word,
    /// Packets from the peer that were sent back to it, marked as final.
    pub bounced: Word,
    /// Packets that arrived from the backplane and were passed.
    pub taken: Word,
    /// The steered packets that opened a flow.
    pub new_steered: Word,
    /// Packets that were passed while draining.
    pub drained: Word,
    /// When the last drained packet without a local TCP socket arrived. Such packets belong to
    /// other protocols or to flows that end in NAT.
    pub drained_at: Word,
    /// Packets that could not be steered, because there was no path or the peer's host was
    /// unreachable.
    pub no_path: Word,
    /// The group's virtual MAC address, encoded by `mac_number`, or 0 for none.
    pub mac: Word,
}

/// What the gate passed for one group in one epoch. The row index is [`tenure_row`].
#[repr(C)]
#[derive(Debug, Default)]
pub struct TenureRow {
    /// The epoch that the row describes. Rows are reused, so it is set together with the role.
    pub epoch: Word,
    pub first_answer: Word,
    pub last_answer: Word,
    pub first_flow: Word,
    /// Later times are in the words of the [CPUs](crate::last_flow).
    pub last_flow: Word,
    /// Until this time, the new owner waits for the old owner's list of the connectionless flows
    /// that it keeps.
    pub flows_awaited: Word,
    /// Roughly when a client's packet last arrived without being steered. The value is odd until the
    /// owner sends a packet from the VIP. ICMP counts for neither.
    pub last_delivery: Word,
    /// When an ICMP packet last arrived without being steered.
    pub last_echo: Word,
}

/// A copy of the timestamps in a [`TenureRow`]. A value of 0 means never.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tenure {
    /// When the first ARP or neighbor discovery response or announcement was sent.
    pub first_answer: u64,
    /// When the last such packet was sent.
    pub last_answer: u64,
    /// When the first packet arrived that opened a flow or belonged to a connectionless protocol.
    pub first_flow: u64,
    /// When the last such packet arrived.
    pub last_flow: u64,
}

/// Returns the row index of a group's tenure in an epoch.
#[inline(always)]
pub const fn tenure_row(slot: u32, epoch: u64) -> u32 {
    slot.wrapping_mul(TENURES_PER_GROUP as u32).wrapping_add(epoch as u32 & (TENURES_PER_GROUP as u32 - 1))
}

/// Encodes an electorate: the other voters (the bit index is the voter ID), and the size of a
/// majority that includes this voter. Both are in one word, so that no lease is computed from a
/// mixture of two electorates.
#[inline(always)]
pub const fn electorate(others: u16, majority: u8) -> u64 {
    (majority as u64) << 16 | others as u64
}

/// Encodes a gate word. `peer` is a voter ID, or 0 for none.
#[inline(always)]
pub const fn gate_word(epoch: u64, role: u64, peer: u8) -> u64 {
    epoch << 16 | (peer as u64) << 8 | role & 0xff
}

#[inline(always)]
pub const fn gate_epoch(word: u64) -> u64 {
    word >> 16
}

#[inline(always)]
pub const fn gate_role(word: u64) -> u64 {
    word & 0xff
}

/// Returns the peer in a gate word, or 0 for none.
#[inline(always)]
pub const fn gate_peer(word: u64) -> u8 {
    (word >> 8) as u8
}

// The rows must consist of whole words to match the stride of the maps, and the lease must start
// its own cache line.
const _: () = assert!(size_of::<Control>() == (40 + VIP_FILTER_WORDS) * 8);
const _: () = assert!(core::mem::offset_of!(Control, lease_end) == 128);
const _: () = assert!(size_of::<PeerLink>() == (16 + 64) * 8);
const _: () = assert!(size_of::<Peer>() == (24 + 4 * 80) * 8);
const _: () = assert!(size_of::<Counters>() == 128);
const _: () = assert!(size_of::<GateGroup>() == 128);
const _: () = assert!(size_of::<TenureRow>() == 64);
const _: () = assert!(TENURES_PER_GROUP.is_power_of_two());
