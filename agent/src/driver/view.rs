//! The world as the core sees it at one step: read anew from the kernel's maps, raft and the pulse.

use std::sync::atomic::Ordering::Relaxed;

use super::Driver;
use baton_cluster::{
    ids::{Nanos, VoterId},
    view::{PeerView, View},
};
use baton_host::clock;

impl Driver {
    /// The world as it is now. Taken after every floor that was set: [`Kernel::tables`]' `set_floor` fences.
    pub(super) fn view(&self) -> View {
        // Before anything else, and in this order: what is seen later can only delay a promise.
        let raw = clock::raw();
        let now = clock::now();
        let pulse = &self.backplane.pulse;
        pulse.hold.fetch_max(self.core.hold_ns(), Relaxed);
        let gained = pulse.clock_gain(now, raw);
        let raft = self.raft.quorum.view();
        // A leader whose disk hangs commits nothing: its beats deny that it leads, and the others elect another one.
        let leader = raft.leader.filter(|leader| *leader != self.me || !self.raft.quorum.is_disk_hung());
        self.backplane.pulse.leader.store(leader.map_or(0, |l| u32::from(l.0)), Relaxed);
        self.backplane.pulse.term.store(raft.term, Relaxed);
        self.backplane.pulse.log_index.store(raft.log_index, Relaxed);
        let tables = self.gate.kernel.tables();
        let peers = self.facts.peers.iter().map(|peer| (*peer, peer_view(&tables.peer_view(*peer), self.me))).collect();
        View {
            now,
            clock_gain: gained,
            configuration_differs: self.configuration_differs(now),
            peers,
            lease_end: tables.lease_end(),
            stalls: pulse.stalls(now, pulse.interval(self.facts.config.shared.timing.interval_ns)),
            interfaces_up: self.gate.network.all_interfaces_up(),
            unaffected_groups: self.gate.network.unaffected_groups(&self.facts.config),
            steers: self.backplane.steers,
            routers: self.observed.routers.clone(),
            disk_hangs: self.raft.quorum.is_disk_hung(),
            withholds_disputed_vips: self.gate.withheld_vips.covers_disputed(),
            cannot_fence: self.raft.power.unusable.load(Relaxed),
            kept_off: self.raft.power.kept_off.mask(),
            wall_clock: clock::unix_time(),
            raft,
            tie_breaker: self.seat_view(),
        }
    }

    /// Whether most voters that are heard have another configuration than this one.
    pub(super) fn configuration_differs(&self, now: Nanos) -> bool {
        let tables = self.gate.kernel.tables();
        let mine = self.facts.config.digest as u32;
        let heard = self.facts.peers.iter().map(|peer| tables.peer_view(*peer)).filter(|row| {
            row.last_seen != 0 && now.saturating_sub(row.last_seen) <= self.facts.config.shared.timing.hold_ns()
        });
        let (mut same, mut other) = (1, 0);
        heard.for_each(|row| if row.digest == mine { same += 1 } else { other += 1 });
        other > same
    }
}

/// The part of a peer's row that the core decides by.
fn peer_view(row: &baton_kernel::PeerView, me: VoterId) -> PeerView {
    PeerView {
        last_acknowledged: row.last_acknowledged,
        floor: row.floor,
        last_seen: row.last_seen,
        incarnation: row.incarnation,
        holds_lease: row.holds_lease,
        gate_index: row.gate_index,
        log_index: row.log_index,
        progress_changed_at: row.token_since,
        leader: row.leader,
        term: row.term,
        // In a beat a voter's bit is its number less one.
        cannot_reach_me: u16::from(row.unreachable) << 1 & me.bit() != 0,
    }
}
