//! The kernel side of a machine: the maps, the program that acknowledges beats, the program that takes acknowledgements,
//! and the gate. It survives a crash of the agent and goes on while the agent is paused, never a crash of the machine.
//!
//! The arithmetic is that of crate `baton_ebpf`. A program is not atomic: between its first look at the floor and the
//! rest of it other processors run, so a beat is taken in two steps ([`Kernel::beat_first`], [`Kernel::beat_second`])
//! with any length of time between them. An acknowledgement is taken in one step: all it does are maxima.

use std::collections::BTreeMap;

use baton_cluster::{
    command::{Electorate, GateRole},
    ids::{Epoch, Incarnation, Index, Nanos, VoterId},
    view::PeerView,
};
use baton_ebpf::{
    lease::majority_stamp,
    wire::{VOTERS_MAX, sequence_number},
};

use super::{mutation::Mutation, network::LINKS_MAX};

/// A heartbeat on the wire.
#[derive(Clone, Copy, Debug)]
pub struct Heartbeat {
    /// The sender.
    pub from: VoterId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// Grows with every beat of a link.
    pub order: u64,
    /// The departure stamp of this copy, on the sender's clock.
    pub stamp: Nanos,
    /// The newest entry whose effect is in the sender's gate.
    pub gate_index: Index,
    /// Whether the sender holds a lease.
    pub holds_lease: bool,
    /// The sender's token of progress.
    pub token: u64,
    /// The leader that the sender knows (0: none).
    pub leader: u8,
    /// The term that the sender knows.
    pub term: u64,
    /// The last log index of the sender.
    pub log_index: Index,
    /// Whom the sender finds silent.
    pub silent: u16,
}

/// An acknowledgement on the wire.
#[derive(Clone, Copy, Debug)]
pub struct Acknowledgement {
    /// The voter that acknowledges.
    pub from: VoterId,
    /// The incarnation of the beat.
    pub incarnation: Incarnation,
    /// The stamp of the very copy that arrived.
    pub stamp: Nanos,
}

/// What the pulse watches: the core is woken when any of it changes, never by a beat that says the same as the last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerSummary {
    /// Of each peer, whether it is heard, and what its newest beat said: incarnation, lease, leader, term and last log index.
    peers: [(bool, Incarnation, bool, u8, u64, Index, u16); VOTERS_MAX],
    /// Whether this machine holds its lease.
    holds_lease: bool,
}

/// A beat between the two halves of the program.
#[derive(Clone, Copy, Debug)]
pub struct InFlight {
    heartbeat: Heartbeat,
    /// The clock, as the program read it at its start.
    at: Nanos,
}

impl InFlight {
    /// Whose beat it is.
    pub const fn from(&self) -> VoterId {
        self.heartbeat.from
    }
}

/// The row of one peer.
#[derive(Clone, Copy, Debug)]
struct Peer {
    floor: Index,
    acknowledged: Nanos,
    seen: Nanos,
    /// Per link, the order of the newest beat.
    orders: [u64; LINKS_MAX],
    newest: Option<Heartbeat>,
    token_since: Nanos,
    /// The newest stamp of this machine that the peer acknowledged.
    stamp: Nanos,
}

/// What the agent tells the pulse, through the control map.
#[derive(Clone, Copy, Debug, Default)]
pub struct Control {
    /// The agent's incarnation.
    pub incarnation: Incarnation,
    /// The gate index.
    pub gate_index: Index,
    /// The token of progress.
    pub token: u64,
    /// The raft leader known (0: none).
    pub leader: u8,
    /// The term known.
    pub term: u64,
    /// The last log index.
    pub log_index: Index,
    /// Whom this machine finds silent.
    pub silent: u16,
    /// The newest entry that the core has applied (no part of the protocol; a mutation beats this instead of the gate index).
    pub applied: Index,
    /// The stalls that the pulse has noticed.
    pub stalls: baton_cluster::stalls::Stalls,
    /// The instant until which this machine holds its lease.
    pub lease_end: Nanos,
}

/// The maps and programs of one boot of one machine.
pub struct Kernel {
    me: VoterId,
    electorate: Electorate,
    mutation: Option<Mutation>,
    peers: BTreeMap<VoterId, Peer>,
    /// The control map.
    pub control: Control,
    /// Group slot → epoch and role.
    pub gates: Vec<(Epoch, GateRole)>,
}

impl Kernel {
    /// Freshly loaded programs: every floor is infinite, every gate closed, before the first packet can arrive.
    pub fn new(me: VoterId, voters: &[VoterId], groups: usize, mutation: Option<Mutation>) -> Self {
        let floor = if mutation == Some(Mutation::Core("floor_zero_after_restart")) { 0 } else { Index::MAX };
        let row =
            Peer { floor, acknowledged: 0, seen: 0, orders: [0; LINKS_MAX], newest: None, token_since: 0, stamp: 0 };
        Self {
            me,
            electorate: Electorate::default(),
            mutation,
            peers: voters.iter().filter(|&&voter| voter != me).map(|&voter| (voter, row)).collect(),
            control: Control::default(),
            gates: vec![(0, GateRole::Closed); groups],
        }
    }

    /// The first half of the program at a beat's arrival. `None`: nothing more to do with it.
    pub fn begin_heartbeat(&mut self, link: usize, heartbeat: Heartbeat, now: Nanos) -> Option<InFlight> {
        let peer = self.peers.get_mut(&heartbeat.from)?;
        if heartbeat.order <= peer.orders[link] {
            return None;
        }
        peer.orders[link] = heartbeat.order;
        peer.seen = peer.seen.max(now);
        if peer.newest.is_none_or(|known| known.order < heartbeat.order) {
            if peer
                .newest
                .is_none_or(|known| known.incarnation != heartbeat.incarnation || known.token != heartbeat.token)
            {
                peer.token_since = now;
            }
            peer.newest = Some(heartbeat);
        }
        (heartbeat.gate_index >= peer.floor).then_some(InFlight { heartbeat, at: now })
    }

    /// The second half: exchange R, look at the floor again, answer.
    ///
    /// R takes the larger of two programs that run at once on two links: a plain exchange could set it back.
    pub fn finish_heartbeat(&mut self, in_flight: InFlight) -> Option<Acknowledgement> {
        let InFlight { heartbeat, at } = in_flight;
        let peer = self.peers.get_mut(&heartbeat.from)?;
        peer.acknowledged = if self.mutation == Some(Mutation::PlainExchange) { at } else { peer.acknowledged.max(at) };
        if heartbeat.gate_index < peer.floor && self.mutation != Some(Mutation::SkipSecondFloorCheck) {
            return None;
        }
        Some(Acknowledgement { from: self.me, incarnation: heartbeat.incarnation, stamp: heartbeat.stamp })
    }

    /// An acknowledgement arrived. Returns whether the lease grew.
    pub fn acknowledged(&mut self, acknowledgement: Acknowledgement, now: Nanos) -> bool {
        if acknowledgement.incarnation != self.control.incarnation || acknowledgement.stamp > now {
            return false;
        }
        let Some(peer) = self.peers.get_mut(&acknowledgement.from) else {
            return false;
        };
        if acknowledgement.stamp <= peer.stamp {
            return false;
        }
        peer.stamp = acknowledgement.stamp;
        let end = self.lease_from_acknowledgments();
        let grows = end > self.control.lease_end;
        self.control.lease_end = self.control.lease_end.max(end);
        grows
    }

    /// Until when the acknowledgements of the electorate are good; 0 without a majority.
    fn lease_from_acknowledgments(&self) -> Nanos {
        if self.electorate.voters == self.me.bit() {
            // Nobody else has to acknowledge: the pulse renews.
            return 0;
        }
        // This machine counts in the majority, so the others have to bring one less.
        let Some(others) = self.electorate.others_needed() else {
            return 0;
        };
        let mut stamps = [0; VOTERS_MAX];
        for (peer, row) in self.peers.iter().filter(|(peer, _)| self.electorate.voters & peer.bit() != 0) {
            stamps[usize::from(peer.0) - 1] = row.stamp;
        }
        let newest = majority_stamp(&stamps, others as u64);
        if newest == 0 { 0 } else { newest + self.electorate.lease_ns }
    }

    /// Of two machines each keeps its own lease, as long as its pulse runs. Returns whether it grew.
    pub fn renew_alone(&mut self, now: Nanos) -> bool {
        let before = self.control.lease_end;
        if self.electorate.voters == self.me.bit() {
            self.control.lease_end = before.max(now + self.electorate.lease_ns);
        }
        before <= now && self.control.lease_end > now
    }

    /// The lease counts by others from now on, or by nobody. Returns whether it grew.
    pub fn set_electorate(&mut self, electorate: Electorate) -> bool {
        self.electorate = electorate;
        let before = self.control.lease_end;
        let keeps = electorate.voters == self.me.bit() || self.mutation == Some(Mutation::KeepLease);
        self.control.lease_end =
            if keeps { before.max(self.lease_from_acknowledgments()) } else { self.lease_from_acknowledgments() };
        self.control.lease_end > before
    }

    /// The beat that leaves now.
    pub fn heartbeat(&self, number: u64, now: Nanos) -> Heartbeat {
        let control = &self.control;
        let late = self.mutation == Some(Mutation::HeartbeatClaimsApplied);
        Heartbeat {
            from: self.me,
            incarnation: control.incarnation,
            order: sequence_number(control.incarnation, number),
            stamp: now,
            gate_index: if late { control.applied } else { control.gate_index },
            holds_lease: now < control.lease_end,
            token: control.token,
            leader: control.leader,
            term: control.term,
            log_index: control.log_index,
            silent: control.silent,
        }
    }

    /// What the pulse finds now. Who has said nothing for a hold, but for the time that this machine stood still, is not heard.
    pub fn summary(&self, now: Nanos, hold_ns: Nanos) -> PeerSummary {
        let mut summary = PeerSummary { holds_lease: now < self.control.lease_end, ..PeerSummary::default() };
        for (peer, row) in &self.peers {
            if let Some(heartbeat) = row.newest {
                let heard = now.saturating_sub(row.seen.max(self.control.stalls.last_end)) <= hold_ns;
                summary.peers[usize::from(peer.0) - 1] = (
                    heard,
                    heartbeat.incarnation,
                    heartbeat.holds_lease,
                    heartbeat.leader,
                    heartbeat.term,
                    heartbeat.log_index,
                    heartbeat.silent,
                );
            }
        }
        summary
    }

    /// Returns the first instant at which a hold or the lease would expire without more heartbeats.
    pub fn next_expiry(&self, hold_ns: Nanos) -> Nanos {
        let holds = self.peers.values().map(|row| row.acknowledged.min(row.seen) + hold_ns);
        holds.fold(self.control.lease_end, Nanos::min)
    }

    /// Sets a floor.
    pub fn set_floor(&mut self, peer: VoterId, floor: Index) {
        if let Some(row) = self.peers.get_mut(&peer) {
            row.floor = floor;
        }
    }

    /// The floor in force for a peer.
    pub fn floor(&self, peer: VoterId) -> Index {
        self.peers.get(&peer).map_or(Index::MAX, |row| row.floor)
    }

    /// What the core sees of the peers.
    pub fn view(&self) -> BTreeMap<VoterId, PeerView> {
        self.peers
            .iter()
            .map(|(&voter, row)| {
                let view = row.newest.map_or_else(PeerView::default, |heartbeat| PeerView {
                    incarnation: heartbeat.incarnation,
                    holds_lease: heartbeat.holds_lease,
                    gate_index: heartbeat.gate_index,
                    log_index: heartbeat.log_index,
                    leader: (heartbeat.leader != 0).then_some(VoterId(heartbeat.leader)),
                    term: heartbeat.term,
                    cannot_reach_me: heartbeat.silent & self.me.bit() != 0,
                    ..PeerView::default()
                });
                let row_view = PeerView {
                    last_acknowledged: row.acknowledged,
                    floor: row.floor,
                    last_seen: row.seen,
                    progress_changed_at: row.token_since,
                    ..view
                };
                (voter, row_view)
            })
            .collect()
    }
}
