//! A model of the BPF maps, the heartbeat programs and the gate. They keep working when the agent
//! crashes or is paused, and are lost when the machine crashes.
//!
//! The arithmetic comes from `baton_ebpf`. A BPF program is not atomic: other CPUs run after its
//! first check of the floor. A heartbeat is therefore handled in two steps
//! ([`Kernel::begin_heartbeat`], [`Kernel::finish_heartbeat`]), with any delay between them. An
//! acknowledgment takes one step, because it only computes maxima.

use std::collections::BTreeMap;

use baton_cluster::{
    command::{Electorate, GateRole},
    ids::{Epoch, Incarnation, Index, Nanos, VoterId},
    pair::{Declaration, LeaseLimit, acknowledgment_due},
    schedule::{Turn, after_rest, reported_lease_end},
    view::PeerView,
};
use baton_ebpf::{
    lease::majority_stamp,
    wire::{VOTERS_MAX, sequence_number},
};

use super::{mutation::Mutation, network::LINKS_MAX};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    pub limit: Option<LeaseLimit>,
    pub from: VoterId,
    pub incarnation: Incarnation,
    /// Increases with every heartbeat on a link.
    pub sequence: u64,
    /// The departure time of this copy, on the sender's clock.
    pub stamp: Nanos,
    /// The newest entry whose effect is in the sender's gate.
    pub gate_index: Index,
    pub holds_lease: bool,
    /// For how much longer than an interval the sender may be silent.
    pub rest: Nanos,
    /// The sender's progress counter.
    pub token: u64,
    /// The leader that the sender knows, or 0.
    pub leader: u8,
    pub term: u64,
    pub log_index: Index,
    /// A bitmask of the voters that the sender cannot reach.
    pub unreachable: u16,
}

#[derive(Clone, Copy, Debug)]
pub struct Acknowledgement {
    pub from: VoterId,
    pub from_incarnation: Incarnation,
    /// The incarnation in the acknowledged heartbeat.
    pub incarnation: Incarnation,
    /// The link, the sequence number and the departure time of the copy that arrived.
    pub link: usize,
    pub sequence: u64,
    pub stamp: Nanos,
}

/// The state that the heartbeat thread monitors. The core is woken only when it changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerSummary {
    /// For each peer: whether it is reachable, and the incarnation, lease, leader, term, last log
    /// index and unreachable voters in its newest heartbeat.
    peers: [(bool, Incarnation, bool, u8, u64, Index, u16); VOTERS_MAX],
    holds_lease: bool,
    /// The partner's declaration, and when its acknowledgments count as missing if that is near.
    partner: Option<(Option<Declaration>, Option<Nanos>)>,
}

/// A heartbeat between the two steps of the program.
#[derive(Clone, Copy, Debug)]
pub struct InFlight {
    heartbeat: Heartbeat,
    link: usize,
    /// The time that the program read when it started.
    at: Nanos,
}

impl InFlight {
    pub const fn from(&self) -> VoterId {
        self.heartbeat.from
    }
}

#[derive(Clone, Copy, Debug)]
struct Peer {
    floor: Index,
    acknowledged: Nanos,
    seen: Nanos,
    /// The sequence number of the newest heartbeat on each link.
    sequences: [u64; LINKS_MAX],
    /// The same for the newest acknowledgments.
    acknowledged_sequences: [u64; LINKS_MAX],
    newest: Option<Heartbeat>,
    progress_changed_at: Nanos,
    /// The newest of this machine's departure times that the peer has acknowledged.
    stamp: Nanos,
}

impl Peer {
    fn after_rest(&self, at: Nanos, now: Nanos) -> Nanos {
        after_rest(at, self.newest.map_or(0, |heartbeat| heartbeat.rest), now)
    }
}

impl PeerSummary {
    pub fn misses_partner(&self) -> bool {
        self.partner.is_some_and(|(_, due)| due.is_some())
    }
}

/// The control map, which the agent shares with the heartbeat thread.
#[derive(Clone, Copy, Debug, Default)]
pub struct Control {
    pub limit: Option<LeaseLimit>,
    pub may_alternate: bool,
    pub rest: Nanos,
    pub incarnation: Incarnation,
    pub gate_index: Index,
    /// The progress counter.
    pub token: u64,
    /// The known Raft leader, or 0.
    pub leader: u8,
    pub term: u64,
    pub log_index: Index,
    /// A bitmask of the voters that this machine cannot reach.
    pub unreachable: u16,
    /// The core's applied index. It is not part of the protocol; a mutation sends it instead of the
    /// gate index.
    pub applied: Index,
    /// The stalls that the heartbeat thread has detected.
    pub stalls: baton_cluster::stalls::Stalls,
    /// When the heartbeat thread last found no lease.
    pub lease_missed: Nanos,
    /// When the lease expires.
    pub lease_end: Nanos,
}

/// A machine's maps and programs during one boot.
pub struct Kernel {
    me: VoterId,
    electorate: Electorate,
    mutation: Option<Mutation>,
    peers: BTreeMap<VoterId, Peer>,
    pub control: Control,
    /// The epoch and role of each gate, by slot.
    pub gates: Vec<(Epoch, GateRole)>,
}

impl Kernel {
    /// Creates newly loaded programs. Every floor is infinite and every gate is closed before the
    /// first packet arrives.
    pub fn new(me: VoterId, voters: &[VoterId], groups: usize, mutation: Option<Mutation>) -> Self {
        let floor = if mutation == Some(Mutation::Core("floor_zero_after_restart")) { 0 } else { Index::MAX };
        let row = Peer {
            floor,
            acknowledged: 0,
            seen: 0,
            sequences: [0; LINKS_MAX],
            acknowledged_sequences: [0; LINKS_MAX],
            newest: None,
            progress_changed_at: 0,
            stamp: 0,
        };
        Self {
            me,
            electorate: Electorate::default(),
            mutation,
            peers: voters.iter().filter(|&&voter| voter != me).map(|&voter| (voter, row)).collect(),
            control: Control::default(),
            gates: vec![(0, GateRole::Closed); groups],
        }
    }

    /// Forgets the lease of the previous incarnation, with its acknowledgments and its gate index.
    pub fn clear_lease(&mut self) {
        self.peers.values_mut().for_each(|peer| peer.stamp = 0);
        self.control.lease_end = 0;
        self.control.gate_index = 0;
    }

    /// The first step in handling a heartbeat. Returns `None` if it must not be acknowledged.
    pub fn begin_heartbeat(&mut self, link: usize, heartbeat: Heartbeat, now: Nanos) -> Option<InFlight> {
        let peer = self.peers.get_mut(&heartbeat.from)?;
        if heartbeat.sequence <= peer.sequences[link] {
            return None;
        }
        peer.sequences[link] = heartbeat.sequence;
        peer.seen = peer.seen.max(now);
        if peer.newest.is_none_or(|known| (known.incarnation, known.stamp) <= (heartbeat.incarnation, heartbeat.stamp))
        {
            if peer
                .newest
                .is_none_or(|known| known.incarnation != heartbeat.incarnation || known.token != heartbeat.token)
            {
                peer.progress_changed_at = now;
            }
            peer.newest = Some(heartbeat);
        }
        (heartbeat.gate_index >= peer.floor).then_some(InFlight { heartbeat, link, at: now })
    }

    /// The second step: updates R, checks the floor again, and acknowledges.
    ///
    /// R is updated to the maximum, because with programs running on two links a plain exchange
    /// could decrease it.
    pub fn finish_heartbeat(&mut self, in_flight: InFlight) -> Option<Acknowledgement> {
        let InFlight { heartbeat, link, at } = in_flight;
        let peer = self.peers.get_mut(&heartbeat.from)?;
        peer.acknowledged = if self.mutation == Some(Mutation::PlainExchange) { at } else { peer.acknowledged.max(at) };
        if heartbeat.gate_index < peer.floor && self.mutation != Some(Mutation::SkipSecondFloorCheck) {
            return None;
        }
        Some(Acknowledgement {
            from: self.me,
            from_incarnation: self.control.incarnation,
            incarnation: heartbeat.incarnation,
            link,
            sequence: heartbeat.sequence,
            stamp: heartbeat.stamp,
        })
    }

    /// Handles an acknowledgment, and returns whether it has extended the lease.
    pub fn acknowledged(&mut self, acknowledgement: Acknowledgement, now: Nanos) -> bool {
        let first = self.electorate.first_incarnations[usize::from(acknowledgement.from.0)];
        if acknowledgement.incarnation != self.control.incarnation
            || acknowledgement.from_incarnation < first
            || acknowledgement.stamp > now
        {
            return false;
        }
        let Some(peer) = self.peers.get_mut(&acknowledgement.from) else {
            return false;
        };
        let sequence = &mut peer.acknowledged_sequences[acknowledgement.link];
        *sequence = acknowledgement.sequence.max(*sequence);
        if acknowledgement.stamp <= peer.stamp {
            return false;
        }
        peer.stamp = acknowledgement.stamp;
        let end = self.lease_from_acknowledgments();
        let grows = end > self.control.lease_end;
        self.control.lease_end = self.control.lease_end.max(end);
        grows
    }

    /// Returns the end of the lease that the electorate's acknowledgments grant, or 0 without a
    /// majority.
    fn lease_from_acknowledgments(&self) -> Nanos {
        if self.electorate.voters == self.me.bit() {
            // No acknowledgments are needed, and the heartbeat thread renews the lease.
            return 0;
        }
        // This machine counts toward the majority.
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

    /// Renews the lease of a node that is its own electorate, as in a pair. Returns whether an
    /// expired lease was regained.
    pub fn renew_alone(&mut self, limit: Option<LeaseLimit>, now: Nanos) -> bool {
        let before = self.control.lease_end;
        let limit = limit.map_or(Nanos::MAX, |limit| {
            self.view(now).get(&limit.partner).map_or(0, |peer| limit.until(peer.lease_basis, peer.is_alone))
        });
        if self.electorate.voters == self.me.bit() {
            self.control.lease_end = before.max(limit.min(now + self.electorate.lease_ns));
        }
        before <= now && self.control.lease_end > now
    }

    /// Changes the voters whose acknowledgments count. Returns whether that has extended the lease.
    pub fn set_electorate(&mut self, electorate: Electorate) -> bool {
        let first = |of: &Electorate, peer: &VoterId| of.first_incarnations[usize::from(peer.0)];
        for (peer, row) in &mut self.peers {
            if first(&electorate, peer) > first(&self.electorate, peer)
                && self.mutation != Some(Mutation::KeepReplacedLease)
            {
                row.stamp = 0;
            }
        }
        self.electorate = electorate;
        let before = self.control.lease_end;
        let keeps = electorate.voters == self.me.bit() || self.mutation == Some(Mutation::KeepLease);
        self.control.lease_end =
            if keeps { before.max(self.lease_from_acknowledgments()) } else { self.lease_from_acknowledgments() };
        self.control.lease_end > before
    }

    /// Builds the next heartbeat.
    pub fn heartbeat(&self, number: u64, now: Nanos) -> Heartbeat {
        let control = &self.control;
        let late = self.mutation == Some(Mutation::HeartbeatClaimsApplied);
        Heartbeat {
            from: self.me,
            incarnation: control.incarnation,
            sequence: sequence_number(control.incarnation, number),
            stamp: now,
            gate_index: if late { control.applied } else { control.gate_index },
            holds_lease: now < self.reported_lease_end(),
            rest: control.rest,
            token: control.token,
            limit: control.limit,
            leader: control.leader,
            term: control.term,
            log_index: control.log_index,
            unreachable: control.unreachable,
        }
    }

    /// A peer is unreachable if it has sent no heartbeat for a hold, not counting this machine's
    /// last stall.
    pub fn summary(&self, now: Nanos, hold_ns: Nanos, interval_ns: Nanos) -> PeerSummary {
        let mut summary = PeerSummary { holds_lease: now < self.reported_lease_end(), ..PeerSummary::default() };
        summary.partner = self.control.limit.and_then(|limit| self.peers.get(&limit.partner)).map(|row| {
            let due = acknowledgment_due(self.electorate.lease_ns, row.stamp, row.seen, self.control.rest);
            let declaration = row.newest.and_then(|heartbeat| heartbeat.limit).map(|limit| limit.declaration);
            (declaration, (due < now + interval_ns).then_some(due))
        });
        for (peer, row) in &self.peers {
            if let Some(heartbeat) = row.newest {
                let reachable =
                    now.saturating_sub(row.seen.max(self.control.stalls.last_end)) <= hold_ns + heartbeat.rest;
                summary.peers[usize::from(peer.0) - 1] = (
                    reachable,
                    heartbeat.incarnation,
                    heartbeat.holds_lease,
                    heartbeat.leader,
                    heartbeat.term,
                    heartbeat.log_index,
                    heartbeat.unreachable,
                );
            }
        }
        summary
    }

    /// Returns the first instant at which a hold would expire without more heartbeats.
    pub fn first_hold_end(&self, now: Nanos, hold_ns: Nanos) -> Nanos {
        let answers = self.peers.values().map(|row| row.after_rest(row.acknowledged.min(row.seen), now));
        answers.min().map_or(Nanos::MAX, |at| at + hold_ns)
    }

    pub const fn reported_lease_end(&self) -> Nanos {
        reported_lease_end(self.control.lease_end, self.control.rest)
    }

    pub const fn lease_ns(&self) -> Nanos {
        self.electorate.lease_ns
    }

    pub fn set_floor(&mut self, peer: VoterId, floor: Index) {
        if let Some(row) = self.peers.get_mut(&peer) {
            row.floor = floor;
        }
    }

    pub fn floor(&self, peer: VoterId) -> Index {
        self.peers.get(&peer).map_or(Index::MAX, |row| row.floor)
    }

    pub fn is_acknowledged(&self, peer: VoterId, turn: Turn) -> bool {
        let sequence = sequence_number(self.control.incarnation, turn.sequence);
        self.peers.get(&peer).is_some_and(|row| row.acknowledged_sequences[turn.link] >= sequence)
    }

    /// Returns the departure time of the newest heartbeat that a peer has acknowledged.
    pub fn newest_acknowledged(&self, peer: VoterId) -> Nanos {
        self.peers.get(&peer).map_or(0, |row| row.stamp)
    }

    /// Returns the core's view of the peers.
    pub fn view(&self, now: Nanos) -> BTreeMap<VoterId, PeerView> {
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
                    limits_lease: heartbeat.limit.is_some(),
                    is_alone: heartbeat.limit.is_some_and(|limit| limit.is_alone),
                    declaration: heartbeat.limit.map(|limit| limit.declaration),
                    cannot_reach_me: heartbeat.unreachable & self.me.bit() != 0,
                    ..PeerView::default()
                });
                let row_view = PeerView {
                    last_acknowledged: row.after_rest(row.acknowledged, now),
                    floor: row.floor,
                    last_seen: row.after_rest(row.seen, now),
                    rested: row.after_rest(row.seen, now) - row.seen,
                    last_seen_on_link: [row.seen; baton_cluster::view::LINKS_MAX],
                    lease_basis: row.stamp,
                    progress_changed_at: row.progress_changed_at,
                    ..view
                };
                (voter, row_view)
            })
            .collect()
    }
}
