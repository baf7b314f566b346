//! What the executor reports of this node's groups.

use super::Core;
use crate::{
    entry::DrainSummary,
    ids::{Epoch, GroupId, Index, Nanos},
    message::Veto,
    settings::FAILURE_EXPIRES,
};

impl Core {
    /// The executor has started all resources of the group.
    pub fn on_started(&mut self, now: Nanos, group: &GroupId, epoch: Epoch) {
        self.wake = Some(now);
        self.transitions.started(group, epoch);
    }

    /// The executor has made the group's resources able to receive, for a planned move.
    pub fn on_received(&mut self, now: Nanos, group: &GroupId, movement: Index) {
        self.wake = Some(now);
        self.transitions.received(group, movement);
    }

    /// The group's resources cannot receive: this node refuses the planned move, for this reason.
    pub fn on_receive_failed(&mut self, now: Nanos, group: &GroupId, movement: Index, reason: String) {
        self.wake = Some(now);
        self.transitions.receive_failed(now, group, movement, reason);
    }

    /// The flows that drained here have ended, or their time is over.
    pub fn on_drained(&mut self, now: Nanos, group: &GroupId, epoch: Epoch, summary: DrainSummary) {
        self.wake = Some(now);
        self.transitions.drained(group, epoch, summary);
    }

    /// Whether the group's resources could be taken over here; `Some` says why not.
    pub fn on_readiness(&mut self, now: Nanos, group: &GroupId, unready: Option<String>) {
        self.wake = Some(now);
        self.transitions.readiness(group, unready);
    }

    /// A health check keeps the group from this node for a reason, or no longer does. An owner releases the group.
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

    /// What checks that weigh add to this node's score as the group's owner.
    pub fn on_checks(&mut self, now: Nanos, group: &GroupId, weight: i64) {
        self.wake = Some(now);
        self.transitions.weigh(group, weight);
    }

    /// The voters that say that they could not stop a group in time, as [`VoterId::bit`]s.
    pub fn stuck(&self) -> u16 {
        self.reports
            .iter()
            .filter(|(_, report)| !report.cannot_stop.is_empty())
            .fold(0, |mask, (voter, _)| mask | voter.bit())
    }

    /// The nodes that other voters report as powered off by an operator, as [`VoterId::bit`]s. The
    /// last report of a dead voter counts only for that voter itself, because it is never updated.
    pub fn kept_off_elsewhere(&self) -> u16 {
        let situation = self.situation(self.now);
        let reports = self.reports.iter().filter(|(voter, _)| **voter != self.settings.me);
        reports.fold(0, |mask, (voter, report)| {
            mask | report.kept_off & if situation.heard(*voter) { u16::MAX } else { voter.bit() }
        })
    }

    /// Which of these checks come and go here, in words.
    pub fn on_flapping(&mut self, now: Nanos, group: &GroupId, which: Option<String>) {
        self.wake = Some(now);
        self.transitions.flap(group, which);
    }

    /// The executor has stopped all resources of the group; it goes on trying until it can say so.
    pub fn on_stopped(&mut self, now: Nanos, group: &GroupId, epoch: Epoch) {
        self.wake = Some(now);
        self.transitions.stopped(group, epoch);
    }

    /// The group could not be started, or failed later beyond what a restart in place mends.
    pub fn on_start_failed(&mut self, now: Nanos, group: &GroupId, epoch: Epoch) {
        self.wake = Some(now);
        self.transitions.failed(now, group, epoch, self.refused_for(group), true);
    }

    /// The group is given up to somebody else on the front, who claims its VIPs.
    pub fn on_yielded(&mut self, now: Nanos, group: &GroupId, epoch: Epoch) {
        self.wake = Some(now);
        self.transitions.failed(now, group, epoch, self.refused_for(group), false);
    }

    fn refused_for(&self, group: &GroupId) -> Nanos {
        self.settings.group(group).map_or(FAILURE_EXPIRES, |g| g.refused_for)
    }
}
