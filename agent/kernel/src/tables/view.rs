//! Snapshots of the tables as plain numbers, for the core, the metrics and the status page.

use baton_ebpf::{
    histogram::{BUCKETS, Histogram},
    layout::{Counters, Peer, PeerLink},
    wire,
};

use baton_host::clock;
use baton_types::ids::{Incarnation, Index, Nanos, VoterId};
use baton_types::timing::after_rest;

/// A peer's state according to its heartbeats. Times are on this machine's boot clock, and 0 means
/// never.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerView {
    pub floor: Index,
    /// When this machine last acknowledged the peer (R in the safety argument).
    pub last_acknowledged: Nanos,
    /// When the last valid heartbeat arrived.
    pub last_seen: Nanos,
    /// Whether the peer may rest between its heartbeats. The two times above then include that rest.
    pub may_rest: bool,
    /// How much of it `last_seen` includes.
    pub rested: Nanos,
    /// When the last valid acknowledgment arrived. It shows that the host is alive, even if its
    /// agent is not.
    pub host_seen: Nanos,
    pub incarnation: Incarnation,
    /// Whether the peer reported holding a lease in its latest heartbeat.
    pub holds_lease: bool,
    /// Whether the peer is a node rather than an arbiter.
    pub is_node: bool,
    /// See [`wire::FLAG_LIMITED`] and [`wire::FLAG_ALONE`].
    pub limits_lease: bool,
    pub is_alone: bool,
    /// See [`wire::DECLARATION_SHIFT`].
    pub declaration: u16,
    /// See [`wire::FLAG_PROBES`].
    pub returns_probes: bool,
    pub gate_index: Index,
    /// The peer's last Raft log index.
    pub log_index: Index,
    /// The peer's progress counter.
    pub token: u32,
    /// When the progress counter last changed.
    pub progress_changed_at: Nanos,
    /// The Raft leader that the peer knows.
    pub leader: Option<VoterId>,
    pub term: u64,
    /// The digest of the peer's configuration.
    pub digest: u32,
    /// The voters that the peer cannot reach. Voter n is bit n - 1.
    pub unreachable: u8,
}

impl PeerView {
    pub(crate) fn of(id: VoterId, peer: &Peer, rest: Nanos) -> Self {
        let unreachable = peer.unreachable.load() as u8;
        let may_rest = unreachable & resting_mark(id) != 0;
        let (rest, now) = if may_rest { (rest, clock::now()) } else { (0, 0) };
        let arrived_at = peer.last_seen.load();
        let last_seen = after_rest(arrived_at, rest, now);
        let flags = peer.flags.load() as u16;
        let leader = peer.leader.load() as u8;
        Self {
            floor: peer.floor.load(),
            last_acknowledged: after_rest(peer.acknowledged.load(), rest, now),
            last_seen,
            may_rest,
            rested: last_seen - arrived_at,
            host_seen: peer.host_seen.load(),
            incarnation: peer.incarnation.load(),
            holds_lease: flags & wire::FLAG_LEASE != 0,
            is_node: flags & wire::FLAG_NODE != 0,
            returns_probes: flags & wire::FLAG_PROBES != 0,
            limits_lease: flags & wire::FLAG_LIMITED != 0,
            is_alone: flags & wire::FLAG_ALONE != 0,
            declaration: flags >> wire::DECLARATION_SHIFT,
            gate_index: peer.gate_index.load(),
            log_index: peer.log_index.load(),
            token: peer.progress.load() as u32,
            progress_changed_at: peer.progress_changed_at.load(),
            leader: (leader != 0).then_some(VoterId(leader)),
            term: peer.term.load(),
            digest: peer.digest.load() as u32,
            unreachable: unreachable & !resting_mark(id),
        }
    }
}

/// A member declares that it may rest by listing itself as unreachable, which earlier versions ignore.
pub(super) const fn resting_mark(member: VoterId) -> u8 {
    (member.bit() >> 1) as u8
}

/// A histogram in which bucket b counts values in [2^b, 2^(b+1)) ns. The last bucket also counts
/// all larger values.
pub type Buckets = [u64; BUCKETS];

/// The heartbeat statistics of a peer on one link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkView {
    /// When the last heartbeat arrived.
    pub last_seen: Nanos,
    /// The number of accepted heartbeats.
    pub received: u64,
    /// The number of heartbeats that never arrived.
    pub lost: u64,
    /// The number of heartbeats that arrived after a later one.
    pub reordered: u64,
    /// The number of heartbeats that were duplicates or from a past incarnation.
    pub replayed: u64,
    /// The number of acknowledgments sent.
    pub answered: u64,
    /// The number of acknowledgments accepted.
    pub acknowledged: u64,
    /// The sum of the round-trip times in nanoseconds.
    pub rtt_sum: u64,
    /// The sum of the inter-arrival times in nanoseconds.
    pub gap_sum: u64,
    /// The histogram of round-trip times.
    pub rtt: Buckets,
    /// The histogram of inter-arrival times.
    pub gap: Buckets,
}

impl LinkView {
    pub(crate) fn of(link: &PeerLink) -> Self {
        let reordered = link.reordered.load();
        Self {
            last_seen: link.last_seen.load(),
            received: link.received.load(),
            // A reordered heartbeat was counted as lost when a later one overtook it.
            lost: link.lost.load().saturating_sub(reordered),
            reordered,
            replayed: link.replayed.load(),
            answered: link.acks_sent.load(),
            acknowledged: link.ack_received.load(),
            rtt_sum: link.rtt_sum.load(),
            gap_sum: link.gap_sum.load(),
            rtt: buckets(&link.rtt),
            gap: buckets(&link.gap),
        }
    }
}

fn buckets(histogram: &Histogram) -> Buckets {
    std::array::from_fn(|bucket| histogram.buckets[bucket].load())
}

/// A snapshot of a backplane link's [`Counters`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CountersView {
    pub forged: u64,
    pub malformed: u64,
    pub other_cluster: u64,
    pub stray: u64,
    pub outdated: u64,
    pub refused: u64,
    pub busy: u64,
    pub answered: u64,
    pub signed: u64,
    pub miswired: u64,
}

impl CountersView {
    pub(crate) fn of(counters: &Counters) -> Self {
        Self {
            forged: counters.forged.load(),
            malformed: counters.malformed.load(),
            other_cluster: counters.other_cluster.load(),
            stray: counters.stray.load(),
            outdated: counters.outdated.load(),
            refused: counters.refused.load(),
            busy: counters.busy.load(),
            answered: counters.acks_sent.load(),
            signed: counters.signed.load(),
            miswired: counters.miswired.load(),
        }
    }
}
