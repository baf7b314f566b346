//! One member's view of the service of all groups.
//!
//! Only an owner knows when a group stops and starts serving, so it reports each change to the other
//! members. A lost report is repeated later.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use super::{
    Change, LocalGroup, Observation, Service, ServiceReport, ServiceState,
    group::{Elapsed, GroupWatch},
};
use crate::{
    backoff::Backoff,
    command::ClusterEvent,
    entry::Cause,
    ids::{Epoch, GroupId, Incarnation, MILLISECOND, Nanos, VoterId},
    time::Instant,
};

/// An owner repeats its reports soon after a change, and then at growing intervals.
const REPEAT: Backoff<Nanos> = Backoff { first: 50 * MILLISECOND, longest: 10_000 * MILLISECOND };

#[derive(Debug, Default)]
pub struct Watch {
    groups: BTreeMap<GroupId, GroupWatch>,
    /// The groups that a reload has removed. While this node owns one, the others need its reports.
    removed: BTreeMap<GroupId, GroupWatch>,
    last: Option<LastObservation>,
    /// Until this instant, the messages that arrive may have waited while this member was paused.
    behind_until: Instant,
    has_lost_lease: bool,
    /// The contact with each peer. When it changes, that peer may have missed a report.
    contacts: Vec<Contact>,
    repeat_at: Instant,
    repeat_interval: Nanos,
}

#[derive(Clone, Copy, Debug)]
struct LastObservation {
    at: Instant,
    /// Whether the cluster state was current, as opposed to being replayed.
    was_started: bool,
    change: crate::ids::Index,
    stalled_in_total: Duration,
    lease: Duration,
    precision: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Contact {
    Broken,
    /// A member whose configuration has just caught up may have ignored the reports about a new group.
    With {
        incarnation: Incarnation,
        same_configuration: bool,
    },
}

impl Watch {
    /// Sets the groups to watch.
    pub fn configure<'a>(&mut self, now: Instant, groups: impl IntoIterator<Item = &'a GroupId>) {
        let mut known = std::mem::take(&mut self.groups);
        for id in groups {
            let group = known.remove(id).unwrap_or_else(|| GroupWatch::new(id.clone(), now));
            self.groups.insert(id.clone(), group);
            self.removed.remove(id);
        }
        self.removed.append(&mut known);
    }

    /// Whether the group was served at the last observation.
    pub fn verdict(&self, id: &GroupId) -> Service {
        self.groups.get(id).map_or(Service::Unknown, GroupWatch::verdict)
    }

    /// Since when the present owner has had the group, if this agent knows that.
    pub fn owned_since(&self, id: &GroupId) -> Option<Instant> {
        self.groups.get(id)?.owned_since()
    }

    /// Assesses every group, and accounts for the time since the last observation. `local` is given
    /// each group and its previous verdict.
    pub fn observe(&mut self, seen: &Observation<'_>, mut local: impl FnMut(&GroupId, Service) -> LocalGroup) {
        if self.was_paused(seen, seen.now) {
            self.behind_until = seen.now + seen.precision();
        }
        let elapsed = Elapsed {
            since: self.last.map_or(seen.now, |last| last.at),
            was_started: self.last.is_some_and(|last| last.was_started),
            is_behind: seen.now < self.behind_until,
            has_new_electorate: self.last.is_some_and(|last| last.change != seen.core.state().change.index),
            has_lost_lease: std::mem::take(&mut self.has_lost_lease)
                || self.last.is_some_and(|last| seen.lease_missed > last.at),
            lease_lapse: self.lease_lapse(seen),
        };
        for (id, group) in &mut self.groups {
            group.observe(seen, &local(id, group.verdict()), &elapsed);
        }
        self.removed.retain(|_, group| {
            group.observe(seen, &LocalGroup::default(), &elapsed);
            group.take_changes();
            group.owner() == Some(seen.me())
        });
        self.last = Some(LastObservation {
            at: seen.now,
            was_started: seen.core.is_started(),
            change: seen.core.state().change.index,
            stalled_in_total: Duration::from_nanos(seen.view.stalls.total),
            lease: seen.lease(),
            precision: seen.precision(),
        });
        let contacts = || seen.view.peers.keys().map(|peer| contact(seen, *peer));
        if !contacts().eq(self.contacts.iter().copied()) {
            let has_new_contact =
                contacts().zip(&self.contacts).any(|(new, old)| new != *old && new != Contact::Broken);
            self.contacts = contacts().collect();
            self.repeat_soon(seen.now);
            // A member that has just started or returned is waiting for the reports.
            if has_new_contact {
                self.repeat_at = seen.now;
            }
        }
    }

    /// Notes a lapse of the lease, and the very first owner of a group. The cluster state alone does not tell that
    /// start, which ends no outage, from a start after a power cut.
    pub fn on_cluster_event(&mut self, event: &ClusterEvent) {
        self.has_lost_lease |= matches!(event, ClusterEvent::LeaseExpired);
        if let ClusterEvent::OwnerChanged { group, from: None, cause: Cause::Initial, .. } = event
            && let Some(group) = self.groups.get_mut(group)
        {
            group.on_first_owner();
        }
    }

    /// Records that a group failed on this node at `at`. The next observation may already show another
    /// owner.
    pub fn on_failure(&mut self, at: Instant, id: &GroupId, epoch: Epoch, failure: ServiceState) {
        if let Some(group) = self.groups.get_mut(id) {
            group.on_failure(at, epoch, failure);
        }
    }

    /// Handles a report that arrived at `at`.
    pub fn on_report(&mut self, seen: &Observation<'_>, at: Instant, from: VoterId, report: &ServiceReport) {
        let may_be_old = at < self.behind_until || self.was_paused(seen, at);
        let arrival = if may_be_old { Arrival::Delayed(at) } else { Arrival::Prompt(at) };
        if let Some(group) = self.groups.get_mut(&report.group) {
            group.on_report(seen, arrival, from, report);
        }
    }

    /// Takes what the event history must record. The driver calls this after each observation.
    pub fn take_changes(&mut self) -> Vec<(GroupId, Change)> {
        let mut changes = Vec::new();
        for (id, group) in &mut self.groups {
            changes.extend(group.take_changes().into_iter().map(|change| (id.clone(), change)));
        }
        changes
    }

    /// Takes the reports for the other members. The driver calls this after each observation. `now`
    /// is the time of sending, which may be later than the observation.
    pub fn take_reports(&mut self, now: Instant, incarnation: Incarnation) -> Vec<ServiceReport> {
        let mut reports = Vec::new();
        for group in self.groups.values_mut().chain(self.removed.values_mut()) {
            reports.extend(group.take_new_reports(now, incarnation));
        }
        if !reports.is_empty() {
            self.repeat_soon(now);
        } else if now >= self.repeat_at {
            let groups = self.groups.values().chain(self.removed.values());
            reports.extend(groups.filter_map(|group| group.repeated_report(now, incarnation)));
            self.repeat_interval = REPEAT.after(self.repeat_interval.max(REPEAT.first));
            self.repeat_at = now + Duration::from_nanos(self.repeat_interval);
        }
        reports
    }

    fn repeat_soon(&mut self, now: Instant) {
        self.repeat_interval = REPEAT.first;
        self.repeat_at = now + Duration::from_nanos(REPEAT.first);
    }

    /// Whether the last observation is too long before `now`. A healthy event loop runs more often than
    /// the timeout after which it counts as hung.
    fn was_paused(&self, seen: &Observation<'_>, now: Instant) -> bool {
        let limit = Duration::from_nanos(seen.core.hang_timeout_ns()).max(seen.precision());
        self.last.is_some_and(|last| now.since(last.at) > limit)
    }

    /// Returns the time since the last observation in which a stall left this node without a lease. The
    /// lease may have been renewed already.
    fn lease_lapse(&self, seen: &Observation<'_>) -> Option<Range<Instant>> {
        let last = self.last?;
        let ended = Instant::from_nanos(seen.view.stalls.last_end);
        let stalled = Duration::from_nanos(seen.view.stalls.total).saturating_sub(last.stalled_in_total);
        // Several short stalls are harmless, but a short one may also have followed a long one.
        let was_long = seen.stall_ended == Some(ended) || stalled > last.precision;
        // The stall itself may have made the cluster lengthen the lease since.
        if !was_long || stalled <= last.lease {
            return None;
        }
        Some(ended.saturating_sub(stalled - last.lease)..ended)
    }
}

/// When a report arrived, and whether the ages in it can be trusted.
#[derive(Clone, Copy, Debug)]
pub(super) enum Arrival {
    Prompt(Instant),
    /// The report may have waited while this member was paused.
    Delayed(Instant),
}

fn contact(seen: &Observation<'_>, peer: VoterId) -> Contact {
    let Some(report) = seen.core.report_of(peer) else { return Contact::Broken };
    let is_heard = seen.is_reachable(peer) && seen.core.disconnected_mask() & peer.bit() == 0;
    let hears_me = (report.unreachable | report.disconnected) & seen.me().bit() == 0;
    if !is_heard || !hears_me {
        return Contact::Broken;
    }
    Contact::With { incarnation: report.incarnation, same_configuration: report.same_configuration }
}

#[cfg(test)]
mod tests;
