//! The shared tables: heartbeats, lease and gate, read and written by plain atomics. Safe to use from any thread.

use std::sync::atomic::{Ordering, fence};

use baton_ebpf::{
    layout::{
        self, Control, Counters, FLOOR_INFINITE, GateGroup, PEERS, Peer, ROLE_CLOSED, SLOTS, TENURES_EACH, TenureRow,
        gate_epoch, gate_peer, gate_word,
    },
    lease,
    receive::{self, Verdict},
    steering::{Steer, mac_number},
    vips::{VIP_CELLS, VipCell},
    wire::{self, Beat, LINKS_MAX, Words},
};

use super::{
    GroupMac, KernelConfig,
    error::KernelError,
    region::Region,
    view::{CountersView, LinkView, PeerView},
};
use baton_cluster::{
    command::Electorate,
    ids::{Incarnation, Index, Nanos, VoterId},
};
use baton_host::clock;

/// The tables of one node.
#[derive(Debug)]
pub struct Tables {
    rows: Regions,
    in_kernel: bool,
}

/// Their memory.
#[derive(Debug)]
pub(super) struct Regions {
    pub control: Region<Control>,
    pub peers: Region<Peer>,
    pub counters: Region<Counters>,
    pub gate: Region<GateGroup>,
    pub steer: Region<Steer>,
    pub cells: Region<VipCell>,
    pub tenures: Region<TenureRow>,
}

/// What the agent says of itself in its beats.
#[derive(Clone, Copy, Debug, Default)]
pub struct BeatFields {
    /// Whose beat it is; none: the published incarnation's.
    pub incarnation: Option<Incarnation>,
    /// [`wire::FLAG_LEASE`] and [`wire::FLAG_NODE`].
    pub flags: u8,
    /// The raft leader it knows.
    pub leader: Option<VoterId>,
    /// The voters it finds silent: bit = voter number - 1.
    pub silent: u8,
    /// Its token of progress.
    pub token: u32,
    /// The digest of its configuration.
    pub digest: u32,
    /// The term it knows.
    pub term: u64,
    /// Its last log index.
    pub log_index: Index,
}

impl Tables {
    /// Tables over regions; `in_kernel` when BPF programs take the heartbeats.
    pub(super) fn new(rows: Regions, in_kernel: bool) -> Result<Self, KernelError> {
        if rows.control.rows().is_empty() || rows.peers.rows().len() != PEERS || rows.steer.rows().is_empty() {
            return Err(KernelError::Missing("the control table entry"));
        }
        Ok(Self { rows, in_kernel })
    }

    /// Tables in anonymous memory: where there is no BPF, the agent itself does what the programs would do.
    pub(super) fn in_memory() -> Result<Self, KernelError> {
        let error = |table| move |source| KernelError::Memory { table, source };
        let rows = Regions {
            control: Region::anonymous(1).map_err(error("control"))?,
            peers: Region::anonymous(PEERS).map_err(error("peer"))?,
            counters: Region::anonymous(LINKS_MAX).map_err(error("counters"))?,
            gate: Region::anonymous(SLOTS).map_err(error("gate"))?,
            steer: Region::anonymous(1).map_err(error("steering"))?,
            cells: Region::anonymous(VIP_CELLS).map_err(error("VIP"))?,
            tenures: Region::anonymous(SLOTS * TENURES_EACH).map_err(error("tenure"))?,
        };
        Self::new(rows, false)
    }

    /// Whether BPF programs stamp, check and answer; else the sender stamps and [`Tables::receive`] answers.
    pub fn in_kernel(&self) -> bool {
        self.in_kernel
    }

    /// Configuration and lease.
    pub fn control(&self) -> &Control {
        &self.rows.control.rows()[0]
    }

    /// A peer's row. A number that is no voter's gives row 0, which no heartbeat touches.
    pub fn peer(&self, voter: VoterId) -> &Peer {
        let row = usize::from(voter.0);
        &self.rows.peers.rows()[if row < PEERS { row } else { 0 }]
    }

    /// All of them, by voter number.
    pub(super) fn peers(&self) -> &[Peer] {
        self.rows.peers.rows()
    }

    /// A group's row in the gate; `None` beyond [`SLOTS`].
    pub fn gate(&self, slot: u32) -> Option<&GateGroup> {
        self.rows.gate.rows().get(slot as usize)
    }

    /// The fronts.
    pub(super) fn steer(&self) -> &Steer {
        &self.rows.steer.rows()[0]
    }

    /// The VIPs that need no look into their map.
    pub(super) fn cells(&self) -> &[VipCell] {
        self.rows.cells.rows()
    }

    /// What the gate let through, by [`baton_ebpf::layout::tenure_row`].
    pub(super) fn tenure_rows(&self) -> &[TenureRow] {
        self.rows.tenures.rows()
    }

    /// A link's counters; `None` beyond [`LINKS_MAX`].
    pub fn counters(&self, link: usize) -> Option<&Counters> {
        self.rows.counters.rows().get(link)
    }

    /// When this voter's lease ends; 0 when it never had one.
    pub fn lease_end(&self) -> Nanos {
        self.control().lease_end.load()
    }

    /// The gate index that beats carry.
    pub fn gate_index(&self) -> Index {
        self.control().gate_index.load()
    }

    /// Sets the floor for a peer, then fences: R is to be read after this returns (rule 3).
    pub fn set_floor(&self, voter: VoterId, floor: Index) {
        self.peer(voter).floor.store(floor);
        fence(Ordering::SeqCst);
    }

    /// Closes every gate, each at its epoch.
    pub fn close_gates(&self) {
        self.close_gates_but(|_| false);
    }

    /// Closes the gates of all rows but these.
    pub(super) fn close_gates_but(&self, goes_on: impl Fn(u32) -> bool) {
        for (_, group) in (0..).zip(self.rows.gate.rows()).filter(|(row, _)| !goes_on(*row)) {
            group.word.store(gate_word(gate_epoch(group.word.load()), ROLE_CLOSED, 0));
        }
        fence(Ordering::SeqCst);
    }

    /// Publishes the gate index: every gate change up to this entry is done and visible before it.
    pub fn set_gate_index(&self, index: Index) {
        fence(Ordering::SeqCst);
        self.control().gate_index.store(index);
    }

    /// After a change of roles, VIPs or flows: the programs look again, whatever they found a moment ago.
    pub(super) fn flows_changed(&self) {
        let steers = self.rows.gate.rows().iter().any(|group| gate_peer(group.word.load()) != 0);
        self.control().flows_changed.store(if steers { clock::now() } else { u64::MAX });
    }

    /// What the heartbeats show of a peer.
    pub fn peer_view(&self, voter: VoterId) -> PeerView {
        PeerView::of(self.peer(voter))
    }

    /// What was measured of a peer on a link; `None` beyond [`LINKS_MAX`].
    pub fn link_view(&self, voter: VoterId, link: usize) -> Option<LinkView> {
        self.peer(voter).links.get(link).map(LinkView::of)
    }

    /// What was counted on a link; `None` beyond [`LINKS_MAX`].
    pub fn counters_view(&self, link: usize) -> Option<CountersView> {
        self.counters(link).map(CountersView::of)
    }

    /// The datagram of a beat, ready to send: with BPF the egress program stamps and signs it, else it is done here.
    pub fn beat(&self, to: VoterId, link: u8, sequence: u64, said: &BeatFields) -> [u8; wire::BYTES] {
        let control = self.control();
        let mut words = Beat {
            cluster: control.cluster.load() as u32,
            kind: wire::KIND_BEAT,
            node: control.me.load() as u8,
            to: to.0,
            link,
            flags: said.flags,
            leader: said.leader.map_or(0, |leader| leader.0),
            silent: said.silent,
            order: wire::order(said.incarnation.unwrap_or_else(|| control.incarnation.load()), sequence),
            stamp: 0,
            gate_index: control.gate_index.load(),
            token: said.token,
            digest: said.digest,
            term: said.term,
            log_index: said.log_index,
        }
        .words();
        if !self.in_kernel {
            wire::seal(&mut words, self.key(), clock::now());
        }
        wire::to_bytes(&words)
    }

    /// The programs' part, in user space: checks and records one datagram. `Some`: the answer to send back.
    /// A datagram of another length is counted as malformed.
    pub fn receive(&self, link: usize, datagram: &[u8]) -> Option<[u8; wire::BYTES]> {
        let counters = self.counters(link)?;
        let Some(mut words): Option<Words> = wire::from_bytes(datagram) else {
            counters.malformed.add(1);
            return None;
        };
        let peers = self.peers();
        let verdict =
            receive::receive(self.control(), counters, link, 0, |node| peers.get(node), &mut words, clock::now());
        (verdict == Verdict::Answer).then(|| wire::to_bytes(&words))
    }

    /// Whether this machine's lease counts by itself.
    pub(super) fn is_alone(&self) -> bool {
        self.control().electorate.load() == layout::electorate(0, 1)
    }

    /// A cluster of one voter is its own majority: the pulse renews by this. Does nothing in a larger one.
    pub fn renew_alone(&self) {
        // A keeper that was left by one of three may see its successor become one of two.
        if self.rows.control.is_writable() {
            lease::renew_alone(self.control(), clock::now());
        }
    }

    /// By which MAC address each group's VIPs speak: one of these, or the front's own.
    pub(super) fn set_macs(&self, macs: &[GroupMac]) {
        for (slot, group) in (0..).zip(self.rows.gate.rows()) {
            let own = macs.iter().find(|row| row.slot == slot);
            group.mac.store(own.map_or(0, |row| mac_number(row.mac)));
        }
    }

    fn key(&self) -> [u64; 2] {
        let control = self.control();
        [control.key[0].load(), control.key[1].load()]
    }

    /// Makes all floors infinite: nobody is acknowledged.
    pub(super) fn refuse_all(&self) {
        for peer in self.peers() {
            peer.floor.store(FLOOR_INFINITE);
        }
        fence(Ordering::SeqCst);
    }

    /// Stops everything that a former incarnation could still do: floors, gates, then its right to acknowledgements.
    pub(super) fn quiesce(&self) {
        self.refuse_all();
        self.close_gates();
        self.control().incarnation.store(0);
        self.forget_lease();
    }

    /// Takes back what a former incarnation earned. To be repeated when no program of before is running any more.
    pub(super) fn forget_lease(&self) {
        let control = self.control();
        for acked in &control.acked {
            acked.store(0);
        }
        control.lease_end.store(0);
        control.gate_index.store(0);
        fence(Ordering::SeqCst);
    }

    /// The lease counts by these voters from now on. Returns whether it counted by others before: then programs that began earlier may
    /// still extend it by those: see [`super::Kernel::set_electorate`].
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
        // A lease that this machine keeps by itself rests on no acknowledgement: counted anew, it would lapse until the next beat.
        before.0 != 0 && before != (word, electorate.lease_ns) && !self.is_alone()
    }

    /// Forgets the lease that was earned so far, but for what it is worth by the present electorate.
    pub(super) fn recount(&self) {
        let control = self.control();
        // What is renewed between the two is a beat newer at most: the next acknowledgement brings it back.
        control.lease_end.store(lease::earned(control));
        fence(Ordering::SeqCst);
    }

    /// The machines whose heartbeats are taken.
    pub(super) fn set_others(&self, config: &KernelConfig) {
        let others = config.voters.iter().filter(|voter| **voter != config.me);
        self.control().others.store(others.fold(0, |mask, voter| mask | u64::from(voter.bit())));
        fence(Ordering::SeqCst);
    }

    /// By which keys beats are signed and taken. Whoever reads half of one meanwhile refuses or loses a beat.
    pub(super) fn set_keys(&self, config: &KernelConfig) {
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
    pub(super) fn configure(&self, config: &KernelConfig) {
        let control = self.control();
        self.set_others(config);
        control.cluster.store(u64::from(config.cluster_id));
        control.me.store(u64::from(config.me.0));
        // By whom the lease counts says the log (rule 9): until then by nobody.
        control.electorate.store(0);
        self.set_keys(config);
        for (link, word) in control.link_ifindex.iter().enumerate() {
            word.store(config.links.get(link).map_or(0, |link| u64::from(link.device.ifindex)));
        }
        self.configure_steering(config);
        control.port.store(u64::from(config.port));
        fence(Ordering::SeqCst);
    }

    /// Publishes the new incarnation: from here on acknowledgements of its beats earn it a lease.
    pub(super) fn publish(&self, incarnation: Incarnation) {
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
    // And as if whoever sent it had the key.
    if let Some(mut words) = wire::from_bytes(bytes) {
        let stamp = words[3];
        wire::seal(&mut words, tables.key(), stamp);
        tables.receive(0, &wire::to_bytes(&words));
    }
});
