//! The executor's reports about this node's groups.

use super::Core;
use crate::{
    entry::DrainSummary,
    ids::{Epoch, GroupId, Index, Nanos},
    message::Veto,
    settings::FAILURE_EXPIRES,
};

impl Core {
    /// Records that all resources of the group have started.
    pub fn on_started(&mut self, now: Nanos, group: &GroupId, epoch: Epoch) {
        self.wake = Some(now);
        self.transitions.started(group, epoch);
    }

    /// Records that the group's resources are ready to receive for a planned move.
    pub fn on_received(&mut self, now: Nanos, group: &GroupId, movement: Index) {
        self.wake = Some(now);
        self.transitions.received(group, movement);
    }

    /// Records that the group's resources cannot receive. This node then refuses the planned move.
    pub fn on_receive_failed(&mut self, now: Nanos, group: &GroupId, movement: Index, reason: String) {
        self.wake = Some(now);
        self.transitions.receive_failed(now, group, movement, reason);
    }

    /// Records that the draining flows have ended, or that the drain has timed out.
    pub fn on_drained(&mut self, now: Nanos, group: &GroupId, epoch: Epoch, summary: DrainSummary) {
        self.wake = Some(now);
        self.transitions.drained(group, epoch, summary);
    }

    /// Records whether the group's resources are ready for a takeover here. `Some` gives the reason
    /// why they are not.
    pub fn on_readiness(&mut self, now: Nanos, group: &GroupId, unready: Option<String>) {
        self.wake = Some(now);
        self.transitions.set_readiness(group, unready);
    }

    /// Sets or clears the veto with which a health check keeps the group off this node. An owner
    /// releases a vetoed group.
    pub fn on_veto(&mut self, now: Nanos, group: &GroupId, check: &str, veto: Option<(Veto, String)>) {
        self.wake = Some(now);
        self.transitions.set_veto(group, check, veto);
    }

    /// Sets or removes the warning about a subject, which this node's reports carry to the other members.
    pub fn on_warning(&mut self, now: Nanos, subject: &str, text: Option<String>) {
        self.wake = Some(now);
        self.warnings.remove(subject);
        self.warnings.extend(text.map(|text| (subject.to_owned(), text)));
    }

    /// Records what weighted checks add to this node's score for the group.
    pub fn on_check_weight(&mut self, now: Nanos, group: &GroupId, weight: i64) {
        self.wake = Some(now);
        self.transitions.set_check_weight(group, weight);
    }

    /// Returns the voters that report a group that they could not stop in time, as
    /// [`VoterId::bit`]s.
    pub fn cannot_stop_mask(&self) -> u16 {
        self.reports
            .iter()
            .filter(|(_, report)| !report.cannot_stop.is_empty())
            .fold(0, |mask, (voter, _)| mask | voter.bit())
    }

    /// The nodes that other voters report as powered off by an operator, as [`VoterId::bit`]s. The
    /// last report of a dead voter counts only for that voter itself, because it is never updated.
    pub fn kept_off_elsewhere(&self) -> u16 {
        let ctx = self.context(self.now);
        let reports = self.reports.iter().filter(|(voter, _)| **voter != self.settings.me);
        reports.fold(0, |mask, (voter, report)| {
            mask | report.kept_off & if ctx.is_reachable(*voter) { u16::MAX } else { voter.bit() }
        })
    }

    /// Records a description of the group's weighted checks that are flapping on this node.
    pub fn on_flapping(&mut self, now: Nanos, group: &GroupId, which: Option<String>) {
        self.wake = Some(now);
        self.transitions.set_flapping(group, which);
    }

    /// Records that all resources of the group have stopped. The executor retries until it can
    /// report this.
    pub fn on_stopped(&mut self, now: Nanos, group: &GroupId, epoch: Epoch) {
        self.wake = Some(now);
        self.transitions.stopped(group, epoch);
    }

    /// Records that the group failed to start, or failed later in a way that a local restart does
    /// not fix.
    pub fn on_start_failed(&mut self, now: Nanos, group: &GroupId, epoch: Epoch) {
        self.wake = Some(now);
        self.transitions.failed(now, group, epoch, self.refused_for(group), true);
    }

    /// Releases the group because another machine on the client network claims its VIPs.
    pub fn on_yielded(&mut self, now: Nanos, group: &GroupId, epoch: Epoch) {
        self.wake = Some(now);
        self.transitions.failed(now, group, epoch, self.refused_for(group), false);
    }

    fn refused_for(&self, group: &GroupId) -> Nanos {
        self.settings.group(group).map_or(FAILURE_EXPIRES, |g| g.refused_for)
    }
}
