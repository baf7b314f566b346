//! The tables that the agent shares with the BPF programs. They consist of atomics and can be used
//! from any thread.
//!
//! [`Tables`] owns the memory and handles heartbeats, floors and the lease. [`Gates`], [`Tenures`]
//! and [`Steering`] each borrow the rows that they are responsible for.

mod gates;
pub mod inspect;
mod memory;
pub(crate) mod region;
mod renewals;
mod steering;
mod tenures;
mod view;

use std::{
    fs::File,
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering, fence},
    },
};

use baton_ebpf::{
    last_flow::LastFlow,
    layout::{self, Control, Counters, FLOOR_INFINITE, GateGroup, PEERS, Peer, TenureRow},
    lease,
    receive::{self, Verdict},
    steering::Steer,
    vips::VipCell,
    wire::{self, Heartbeat, Words},
};
use baton_host::clock;
use baton_types::{
    gate::Electorate,
    ids::{Incarnation, Index, Nanos, VoterId},
};

use self::region::Region;
pub use self::{
    gates::{GateCounters, Gates},
    steering::{PeerPath, Steering},
    tenures::{Deliveries, Tenures},
    view::{Buckets, CountersView, LinkView, PeerView},
};
use crate::{KernelConfig, KernelError, nftables::Renewer};

/// The shared tables of one node.
#[derive(Debug)]
pub struct Tables {
    rows: Regions,
    in_kernel: bool,
    /// The file behind the rows, unless they are BPF maps.
    memory: Option<File>,
    renewer: OnceLock<Renewer>,
    /// For how long a peer rests if it may.
    peer_rest: AtomicU64,
}

/// The memory behind the tables.
#[derive(Debug)]
pub(crate) struct Regions {
    pub control: Region<Control>,
    pub peers: Region<Peer>,
    pub counters: Region<Counters>,
    pub gate: Region<GateGroup>,
    pub steer: Region<Steer>,
    pub cells: Region<VipCell>,
    pub tenures: Region<TenureRow>,
    /// `None` if no program writes them.
    pub last_flows: Option<Region<LastFlow>>,
}

/// The fields of a heartbeat that the agent supplies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeartbeatFields {
    /// The sender's incarnation, or `None` for the published one.
    pub incarnation: Option<Incarnation>,
    /// [`wire::FLAG_LEASE`] and [`wire::FLAG_NODE`].
    pub flags: u16,
    /// The Raft leader that the sender knows.
    pub leader: Option<VoterId>,
    /// The voters that the sender cannot reach. Voter n is bit n - 1.
    pub unreachable: u8,
    pub may_rest: bool,
    /// The progress counter.
    pub token: u32,
    /// The digest of the configuration.
    pub digest: u32,
    pub term: u64,
    /// The last Raft log index.
    pub log_index: Index,
}

impl Tables {
    /// Copies the tables in which all CPUs use the same rows.
    pub fn shared_words(&self) -> Vec<u64> {
        let Regions { control, peers, counters, gate, steer, cells, tenures, last_flows: _ } = &self.rows;
        let all = [
            control.words(),
            peers.words(),
            counters.words(),
            gate.words(),
            steer.words(),
            cells.words(),
            tenures.words(),
        ];
        all.into_iter().flatten().map(|word| word.load(std::sync::atomic::Ordering::Relaxed)).collect()
    }

    /// `in_kernel` is true if BPF programs handle the heartbeats.
    pub(crate) fn new(rows: Regions, in_kernel: bool) -> Result<Self, KernelError> {
        if rows.control.rows().is_empty() || rows.peers.rows().len() != PEERS || rows.steer.rows().is_empty() {
            return Err(KernelError::Missing("the control table entry"));
        }
        Ok(Self { rows, in_kernel, memory: None, renewer: OnceLock::new(), peer_rest: AtomicU64::new(0) })
    }

    /// Returns whether BPF programs timestamp, verify and acknowledge heartbeats. Otherwise, the
    /// sender timestamps them and [`Tables::receive`] acknowledges them.
    pub fn in_kernel(&self) -> bool {
        self.in_kernel
    }

    /// Returns the row with the configuration and the lease.
    pub fn control(&self) -> &Control {
        &self.rows.control.rows()[0]
    }

    /// Returns a peer's row. An invalid ID yields row 0, which no heartbeat updates.
    pub fn peer(&self, voter: VoterId) -> &Peer {
        let row = usize::from(voter.0);
        &self.rows.peers.rows()[if row < PEERS { row } else { 0 }]
    }

    /// Returns all peer rows, indexed by voter ID.
    fn peers(&self) -> &[Peer] {
        self.rows.peers.rows()
    }

    pub fn gates(&self) -> Gates<'_> {
        Gates::new(self.rows.gate.rows(), self.control(), self.tenures())
    }

    pub fn tenures(&self) -> Tenures<'_> {
        Tenures::new(self.rows.tenures.rows(), self.rows.last_flows.as_ref().map_or(&[], Region::rows))
    }

    pub fn steering(&self) -> Steering<'_> {
        Steering::new(self.peers(), &self.rows.steer.rows()[0])
    }

    /// Returns the cells in which the programs find most VIPs without a map lookup.
    pub(crate) fn cells(&self) -> &[VipCell] {
        self.rows.cells.rows()
    }

    /// Returns a link's counters, or `None` if the link number is out of range.
    pub fn counters(&self, link: usize) -> Option<&Counters> {
        self.rows.counters.rows().get(link)
    }

    /// Returns when this voter's lease expires, or 0 if it never had one.
    pub fn lease_end(&self) -> Nanos {
        self.control().lease_end.load()
    }

    /// Returns the gate index that heartbeats carry.
    pub fn gate_index(&self) -> Index {
        self.control().gate_index.load()
    }

    /// Sets the floor for a peer, followed by a fence. R must be read after this returns (rule 3).
    pub fn set_floor(&self, voter: VoterId, floor: Index) {
        self.peer(voter).floor.store(floor);
        fence(Ordering::SeqCst);
    }

    /// Publishes the gate index. All gate changes up to this log entry become visible before it.
    pub fn set_gate_index(&self, index: Index) {
        fence(Ordering::SeqCst);
        self.control().gate_index.store(index);
    }

    pub fn peer_view(&self, voter: VoterId) -> PeerView {
        PeerView::of(voter, self.peer(voter), self.peer_rest.load(Ordering::Relaxed))
    }

    pub fn set_peer_rest(&self, rest: Nanos) {
        self.peer_rest.store(rest, Ordering::Relaxed);
    }

    /// Returns the send time of the newest heartbeat that a peer has acknowledged.
    pub fn lease_basis(&self, voter: VoterId) -> Nanos {
        self.control().acked.get(usize::from(voter.0)).map_or(0, |stamp| stamp.load())
    }

    /// Returns a peer's statistics on a link, or `None` if the link number is out of range.
    pub fn link_view(&self, voter: VoterId, link: usize) -> Option<LinkView> {
        self.peer(voter).links.get(link).map(LinkView::of)
    }

    /// Returns a snapshot of a link's counters, or `None` if the link number is out of range.
    pub fn counters_view(&self, link: usize) -> Option<CountersView> {
        self.counters(link).map(CountersView::of)
    }

    /// Builds a heartbeat datagram. The egress program gives it a more precise timestamp, but it is also
    /// valid if another program has taken that one's place.
    pub fn heartbeat(&self, to: VoterId, link: u8, sequence: u64, fields: &HeartbeatFields) -> [u8; wire::BYTES] {
        let control = self.control();
        let me = VoterId(control.me.load() as u8);
        let mut words = Heartbeat {
            cluster: control.cluster.load() as u32,
            kind: wire::KIND_HEARTBEAT,
            node: me.0,
            to: to.0,
            link,
            flags: fields.flags,
            leader: fields.leader.map_or(0, |leader| leader.0),
            unreachable: fields.unreachable | if fields.may_rest { view::resting_mark(me) } else { 0 },
            sequence: wire::sequence_number(fields.incarnation.unwrap_or_else(|| control.incarnation.load()), sequence),
            stamp: 0,
            gate_index: control.gate_index.load(),
            progress: fields.token,
            digest: fields.digest,
            term: fields.term,
            log_index: fields.log_index,
        }
        .words();
        wire::seal(&mut words, self.key(), clock::now());
        wire::to_bytes(&words)
    }

    /// Verifies and records a datagram in user space, as the BPF programs would. Returns the
    /// acknowledgment to send, if any. A datagram of the wrong length is counted as malformed.
    pub fn receive(&self, link: usize, datagram: &[u8]) -> Option<[u8; wire::BYTES]> {
        let counters = self.counters(link)?;
        let Some(mut words): Option<Words> = wire::from_bytes(datagram) else {
            counters.malformed.add(1);
            return None;
        };
        let peers = self.peers();
        let _renewal = self.begin_renewal();
        let lease_end = self.lease_end();
        let verdict =
            receive::receive(self.control(), counters, link, 0, |node| peers.get(node), &mut words, clock::now());
        if self.lease_end() != lease_end {
            self.renew_in_nftables();
        }
        (verdict == Verdict::Acknowledge).then(|| wire::to_bytes(&words))
    }

    /// Returns whether this machine's lease needs no acknowledgments.
    pub(crate) fn is_alone(&self) -> bool {
        self.control().electorate.load() == layout::electorate(0, 1)
    }

    fn key(&self) -> [u64; 2] {
        let control = self.control();
        [control.key[0].load(), control.key[1].load()]
    }

    /// Sets all floors to infinity, so that no peer is acknowledged.
    pub(crate) fn stop_acknowledging(&self) {
        for peer in self.peers() {
            peer.floor.store(FLOOR_INFINITE);
        }
        fence(Ordering::SeqCst);
    }

    /// Disables everything that a previous incarnation could still do: it raises the floors, closes
    /// the gates, and stops accepting that incarnation's acknowledgments.
    pub(crate) fn quiesce(&self) {
        self.stop_acknowledging();
        self.gates().close_all();
        self.control().incarnation.store(0);
        self.control().slice_ns.store(0);
        self.clear_lease();
    }

    /// Clears the lease of a previous incarnation. This must be repeated after all running program
    /// invocations have returned.
    pub(crate) fn clear_lease(&self) {
        let control = self.control();
        for acked in &control.acked {
            acked.store(0);
        }
        control.lease_end.store(0);
        control.gate_index.store(0);
        fence(Ordering::SeqCst);
    }

    /// Sets the voters whose acknowledgments renew the lease. Returns whether they replace a
    /// different electorate, by which running program invocations may still extend the lease (see
    /// [`crate::Kernel::set_electorate`]).
    pub fn set_electorate(&self, electorate: Electorate) -> bool {
        let control = self.control();
        let me = 1 << control.me.load();
        let majority = electorate.others_needed().map_or(0, |others| others as u8 + 1);
        let word = layout::electorate(electorate.voters & !me, majority);
        let before = (control.electorate.load(), control.lease_ns.load());
        control.lease_ns.store(electorate.lease_ns);
        control.electorate.store(word);
        fence(Ordering::SeqCst);
        if before.0 == 0 {
            lease::renew(control);
        }
        // A self-renewed lease is not based on acknowledgments. Recomputing it would make it expire
        // until the next heartbeat.
        before.0 != 0 && before != (word, electorate.lease_ns) && !self.is_alone()
    }

    /// Ignores the acknowledgments of replaced machines from now on. Returns the IDs whose machine
    /// is new, and whose earlier acknowledgments must be discarded.
    pub(crate) fn set_first_incarnations(&self, electorate: &Electorate) -> Vec<usize> {
        let mut replaced = Vec::new();
        for (id, (peer, first)) in self.peers().iter().zip(electorate.first_incarnations).enumerate() {
            replaced.extend((peer.first_incarnation.load() != first).then_some(id));
            peer.first_incarnation.store(first);
        }
        fence(Ordering::SeqCst);
        replaced
    }

    pub(crate) fn discard_acknowledgments(&self, voters: &[usize]) {
        voters.iter().filter_map(|id| self.control().acked.get(*id)).for_each(|acked| acked.store(0));
        fence(Ordering::SeqCst);
    }

    /// Recomputes the lease from the acknowledgments of the current electorate.
    pub(crate) fn recompute_lease(&self) {
        let control = self.control();
        // A renewal between the read and the write is at most one heartbeat newer, and the next
        // acknowledgment restores it.
        control.lease_end.store(lease::lease_expiry(control));
        fence(Ordering::SeqCst);
    }

    /// Sets the members whose heartbeats are accepted.
    pub(crate) fn set_others(&self, config: &KernelConfig) {
        let others = config.voters.iter().filter(|voter| **voter != config.me);
        self.control().others.store(others.fold(0, |mask, voter| mask | u64::from(voter.bit())));
        fence(Ordering::SeqCst);
    }

    /// Sets the keys that sign and verify heartbeats. A program that reads a half-written key loses
    /// one heartbeat.
    pub(crate) fn set_keys(&self, config: &KernelConfig) {
        let control = self.control();
        let pairs = [(&control.other_key, config.other_key.unwrap_or_default()), (&control.key, config.key)];
        for (row, key) in pairs {
            for (word, value) in row.iter().zip(key) {
                word.store(value);
            }
        }
        fence(Ordering::SeqCst);
    }

    /// Writes the configuration. The incarnation stays 0 until [`Tables::publish`].
    pub(crate) fn configure(&self, config: &KernelConfig) {
        let control = self.control();
        self.set_others(config);
        control.cluster.store(u64::from(config.cluster_id));
        control.me.store(u64::from(config.me.0));
        // The Raft log determines the electorate (rule 9). Until then, no lease can be earned.
        control.electorate.store(0);
        self.set_keys(config);
        self.set_links(config);
        self.steering().configure(config);
        control.port.store(u64::from(config.port));
        fence(Ordering::SeqCst);
    }

    pub(crate) fn set_links(&self, config: &KernelConfig) {
        for (link, word) in self.control().link_ifindex.iter().enumerate() {
            word.store(config.links.get(link).map_or(0, |link| u64::from(link.interface.ifindex)));
        }
    }

    /// Publishes the new incarnation. From now on, acknowledgments of its heartbeats renew the
    /// lease.
    pub(crate) fn publish(&self, incarnation: Incarnation) {
        let control = self.control();
        control.started.store(clock::now());
        fence(Ordering::SeqCst);
        control.incarnation.store(incarnation);
        fence(Ordering::SeqCst);
    }
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("heartbeat", |bytes| {
    static TABLES: std::sync::LazyLock<Option<Tables>> = std::sync::LazyLock::new(|| {
        let tables = Tables::in_memory().ok()?;
        let control = tables.control();
        control.me.store(1);
        control.others.store(u64::MAX);
        control.incarnation.store(1);
        Some(tables)
    });
    let Some(tables) = &*TABLES else { return };
    tables.receive(0, bytes);
    // Repeat with a valid signature, as if the sender had the key.
    if let Some(mut words) = wire::from_bytes(bytes) {
        let stamp = words[3];
        wire::seal(&mut words, tables.key(), stamp);
        tables.receive(0, &wire::to_bytes(&words));
    }
});
