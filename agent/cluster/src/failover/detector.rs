//! The failure detector's memory of each peer: since when it has lacked a lease, had an unknown
//! incarnation, or sent no reports.
//!
//! Deadlines are lazy, so no timer is armed per heartbeat. At the end of a hold, the core checks
//! again and goes back to sleep.

use std::collections::BTreeMap;

use super::{crash::BRIEF_SILENCE, delay::Absence, hold::Hold};
use crate::{
    adaptation::History,
    ids::{Incarnation, Index, MILLISECOND, Nanos, VoterId},
    message::Report,
    pair::agreed_lease::AgreedLease,
    stalls::StallHistory,
    state::State,
    view::{PeerView, View},
};

/// A member without a lease for this long is cut off from the majority.
const OUTAGE: Nanos = 1_000 * MILLISECOND;

/// What this machine remembers about its peers between steps.
#[derive(Clone, Debug, Default)]
pub(crate) struct Detector {
    /// When this core started.
    pub(crate) start: Nanos,
    /// When this machine's barrier was applied here.
    pub(crate) barrier_at: Option<Nanos>,
    /// This machine's own recent stalls.
    pub(crate) stalls: StallHistory,
    /// The members that have ever reported a path for steering, as [`VoterId::bit`]s. A current
    /// report may lack the path because of the very fault that is being handled.
    pub(crate) can_steer: u16,
    pub(crate) delays: History,
    pub(crate) agreed_lease: AgreedLease,
    /// When this machine was last without a lease.
    pub(crate) lacked_lease_at: Nanos,
    /// When it had last been without one for [`OUTAGE`].
    pub(crate) outage_ended_at: Nanos,
    peers: BTreeMap<VoterId, PeerHistory>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PeerHistory {
    /// When the last conclusion about the peer was applied here.
    pub(crate) concluded_at: Nanos,
    /// Whether a heartbeat of the peer has arrived since this core started.
    pub(crate) seen: bool,
    /// Whether the peer has ever reported that it holds a lease.
    pub(crate) held_lease: bool,
    /// Since when the peer has been able to obtain a lease: its gate reflects the last conclusion,
    /// and no voter is promising about it.
    pub(crate) lease_possible_since: Option<Nanos>,
    /// Since when the peer has reported no lease although it could obtain one.
    pub(crate) no_lease_since: Option<Nanos>,
    /// Since when the peer's heartbeats have carried an incarnation whose barrier is not in the
    /// log.
    pub(crate) unknown_incarnation_since: Option<Nanos>,
    /// When the peer's last report arrived, or when its heartbeats were last missing.
    pub(crate) reported_at: Nanos,
    /// Set if the peer's heartbeats were missing at the last step.
    silence: Option<Silence>,
    /// When they first resumed after the last change of the peer's progress counter.
    pub(crate) resumed_at: Nanos,
    /// When the peer last returned from a brief silence without having restarted.
    pub(crate) briefly_silent_at: Option<Nanos>,
    pub(crate) absence: Absence,
}

/// The last heartbeat before a silence.
#[derive(Clone, Copy, Debug)]
struct Silence {
    since: Nanos,
    incarnation: Incarnation,
}

impl Detector {
    pub(crate) fn new(start: Nanos) -> Self {
        Self { start, ..Self::default() }
    }

    pub(crate) fn history(&self, peer: VoterId) -> PeerHistory {
        self.peers.get(&peer).copied().unwrap_or_default()
    }

    pub(crate) fn record_conclusion(&mut self, now: Nanos, peer: VoterId) {
        let history = self.peers.entry(peer).or_default();
        *history = PeerHistory { concluded_at: now, lease_possible_since: None, no_lease_since: None, ..*history };
    }

    pub(crate) fn record_report(&mut self, now: Nanos, peer: VoterId) {
        self.peers.entry(peer).or_default().reported_at = now;
    }

    /// Returns the times from which the hold for `peer` counts.
    pub(crate) fn hold(&self, peer: VoterId, seen: &PeerView) -> Hold {
        Hold {
            last_acknowledged: seen.last_acknowledged,
            started: self.start,
            barrier: self.barrier_at.unwrap_or(0),
            concluded: self.history(peer).concluded_at,
        }
    }

    /// Updates the history of each peer in the view.
    pub(crate) fn observe(
        &mut self,
        now: Nanos,
        view: &View,
        state: &State,
        reports: &BTreeMap<VoterId, Report>,
        hold_ns: Nanos,
    ) {
        for (id, _) in reports.iter().filter(|(_, report)| report.steers != 0) {
            self.can_steer |= id.bit();
        }
        for (&id, peer) in &view.peers {
            let Some(on_record) = state.voters.get(&id) else {
                continue;
            };
            let is_reachable = is_reachable(now, peer, hold_ns);
            let can_obtain_lease = is_reachable
                && peer.incarnation == on_record.incarnation
                && Some(peer.gate_index) >= state.floor(id)
                && !promised_about(id, on_record.concluded, state, reports);
            let has_unknown_incarnation = is_reachable && peer.incarnation > on_record.incarnation;

            let history = self.peers.entry(id).or_default();
            history.seen |= peer.last_seen > self.start;
            if is_reachable {
                history.record_heartbeat(now, peer);
            } else {
                history.reported_at = now;
                history.silence = Some(Silence { since: peer.last_seen, incarnation: peer.incarnation });
            }
            track_since(&mut history.lease_possible_since, can_obtain_lease, now);
            track_since(&mut history.no_lease_since, can_obtain_lease && !peer.holds_lease, now);
            track_since(&mut history.unknown_incarnation_since, has_unknown_incarnation, now);
        }
    }

    /// Updates for how long each member has been unable to serve.
    pub(crate) fn observe_absences(&mut self, now: Nanos, view: &View, hold_ns: Nanos, hang_timeout_ns: Nanos) {
        if now >= view.lease_end {
            self.lacked_lease_at = now;
        }
        if now >= view.lease_end.saturating_add(OUTAGE) {
            self.outage_ended_at = now;
        }
        for (id, peer) in &view.peers {
            let Some(history) = self.peers.get_mut(id) else { continue };
            let served_until = if now >= peer.last_acknowledged + hold_ns {
                Some(peer.last_acknowledged.max(self.start))
            } else if now >= peer.progress_changed_at + hang_timeout_ns {
                Some(peer.progress_changed_at.max(self.start))
            } else if !peer.holds_lease {
                Some(now)
            } else {
                None
            };
            history.absence.observe(now, served_until);
        }
    }
}

impl PeerHistory {
    fn record_heartbeat(&mut self, now: Nanos, peer: &PeerView) {
        self.held_lease |= peer.holds_lease;
        let Some(silence) = self.silence.take() else { return };
        // A paused machine can make no progress. Only one pause is excused, so that a hung agent on
        // a lossy network is still detected.
        if self.resumed_at <= peer.progress_changed_at {
            self.resumed_at = now;
        }
        if silence.incarnation == peer.incarnation && now < silence.since + BRIEF_SILENCE {
            self.briefly_silent_at = Some(now);
        }
    }
}

/// Keeps the time since which a condition has been true without interruption.
pub(crate) fn track_since(since: &mut Option<Nanos>, is_true: bool, now: Nanos) {
    if !is_true {
        *since = None;
    } else if since.is_none() {
        *since = Some(now);
    }
}

/// Whether a valid heartbeat of the peer has arrived within the last hold, acknowledged or not.
pub(crate) fn is_reachable(now: Nanos, peer: &PeerView, hold_ns: Nanos) -> bool {
    peer.last_seen > 0 && now < peer.last_seen.saturating_add(hold_ns)
}

/// Whether any voter reports a promise about `node` in the current round. Reports from before the
/// last conclusion do not count, and neither do reports of machines that no longer vote.
pub(crate) fn promised_about(
    node: VoterId,
    concluded: Index,
    state: &State,
    reports: &BTreeMap<VoterId, Report>,
) -> bool {
    let promises = |r: &Report| r.promising & node.bit() != 0 && r.applied >= concluded;
    reports.iter().any(|(voter, r)| promises(r) && state.voters.contains_key(voter))
}
