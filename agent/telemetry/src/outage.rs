//! Downtime accounting: turns changes in the service state of each group into outages.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use baton_cluster::ids::{Epoch, GroupId, MILLISECOND, Nanos};

/// How long a finished outage waits for the failover record that will report it.
const CLAIM_TIMEOUT: Nanos = 500 * MILLISECOND;
/// Number of failures that are remembered per group, for records that are not finished yet.
const FAILURES_MAX: usize = 8;
/// Number of finished outages that may wait. The oldest is dropped, but stays in the totals.
const ENDED_MAX: usize = 4_096;

/// Whether the clients of a group are served.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServiceState {
    /// The group is not expected to run: an operator stopped it, or it has not started yet.
    #[default]
    Off,
    /// Clients are served.
    Up,
    /// The group is being assigned or started.
    Starting,
    /// Clients are not served, for this reason.
    Down(String),
    /// A resource failed on the owner, with this error.
    Failed(String),
    /// The owner could not start the group, with this error.
    StartFailed(String),
}

impl ServiceState {
    /// Whether time in this state counts as downtime.
    pub const fn is_outage(&self) -> bool {
        !matches!(self, Self::Off | Self::Up)
    }

    fn cause(&self) -> Option<&str> {
        match self {
            Self::Off | Self::Up | Self::Starting => None,
            Self::Down(cause) | Self::Failed(cause) | Self::StartFailed(cause) => Some(cause),
        }
    }
}

/// Cumulative downtime of one group.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DowntimeCounter {
    finished: Nanos,
    since: Option<Nanos>,
    /// The part of the current outage that was already read. A counter must not decrease, even if
    /// the outage later turns out to have been shorter.
    published: Nanos,
}

impl DowntimeCounter {
    /// Returns the total, including the current outage.
    pub fn read(&mut self, now: Nanos) -> Nanos {
        self.published = self.published.max(self.since.map_or(0, |since| now.saturating_sub(since)));
        self.finished + self.published
    }

    pub fn apply(&mut self, change: DowntimeChange) {
        match change {
            DowntimeChange::DownSince(since) => self.since = Some(since),
            DowntimeChange::Ended(downtime) => {
                self.finished += downtime.max(std::mem::take(&mut self.published));
                self.since = None;
            }
        }
    }
}

/// The effect of an observation on a group's counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DowntimeChange {
    /// An outage is in progress, and began at this instant.
    DownSince(Nanos),
    /// No outage is in progress. The one that just ended, if any, had this length.
    Ended(Nanos),
}

/// A group is served again, or by a new owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Ended {
    pub group: GroupId,
    pub epoch: Epoch,
    pub at: Nanos,
    /// Zero after a lossless move.
    pub downtime: Nanos,
    pub cause: Option<String>,
    /// The time at which this member learned of the recovery.
    noticed: Nanos,
}

#[derive(Debug, Default)]
struct GroupAvailability {
    epoch: Epoch,
    service: ServiceState,
    /// When the group was last known to become available. No outage can begin earlier.
    up_since: Nanos,
    outage: Option<(Nanos, Option<String>)>,
    failures: VecDeque<(Epoch, ServiceState)>,
}

/// The outages of all groups, as one member sees them.
#[derive(Debug, Default)]
pub(super) struct OutageTracker {
    groups: BTreeMap<GroupId, GroupAvailability>,
    ended: VecDeque<Ended>,
}

impl OutageTracker {
    /// Records that a group has been in a state since `at`, which may be earlier than `now`.
    pub fn observe(
        &mut self,
        now: Nanos,
        at: Nanos,
        id: &GroupId,
        epoch: Epoch,
        service: ServiceState,
    ) -> DowntimeChange {
        let group = self.groups.entry(id.clone()).or_default();
        let was_off = group.service == ServiceState::Off;
        let new_owner = std::mem::replace(&mut group.epoch, epoch) != epoch;
        group.service = service.clone();
        if service.is_outage() {
            let at = at.max(group.up_since);
            let (since, cause) = group.outage.get_or_insert((at, None));
            *since = at.min(*since);
            *cause = cause.take().or_else(|| service.cause().map(str::to_owned));
            if matches!(service, ServiceState::Failed(_) | ServiceState::StartFailed(_)) {
                if group.failures.len() == FAILURES_MAX {
                    group.failures.pop_front();
                }
                group.failures.push_back((epoch, service));
            }
            return DowntimeChange::DownSince(*since);
        }
        let outage = group.outage.take();
        let downtime = outage.as_ref().map_or(0, |(since, _)| at.saturating_sub(*since));
        group.up_since = group.up_since.max(at);
        if service == ServiceState::Up && !was_off && (new_owner || outage.is_some()) {
            if self.ended.len() == ENDED_MAX {
                self.ended.pop_front();
            }
            let cause = outage.and_then(|(_, cause)| cause);
            self.ended.push_back(Ended { group: id.clone(), epoch, at, downtime, cause, noticed: now });
        }
        DowntimeChange::Ended(downtime)
    }

    /// Whether finished outages are waiting to be reported.
    pub fn has_pending(&self) -> bool {
        !self.ended.is_empty()
    }

    /// Whether it is still unknown if the owner of this epoch will serve the group.
    pub fn is_undecided(&self, id: &GroupId, epoch: Epoch) -> bool {
        let served = self.ended.iter().any(|ended| ended.group == *id && ended.epoch == epoch);
        let waiting = |group: &GroupAvailability| {
            group.service != ServiceState::Off
                && (group.epoch < epoch || group.epoch == epoch && group.outage.is_some())
        };
        !served && self.start_error(id, epoch).is_none() && self.groups.get(id).is_some_and(waiting)
    }

    /// Takes the downtime that ended when the owner of this epoch began to serve.
    pub fn claim(&mut self, id: &GroupId, epoch: Epoch) -> Option<Nanos> {
        let position = self.ended.iter().position(|ended| ended.group == *id && ended.epoch == epoch)?;
        self.ended.remove(position).map(|ended| ended.downtime)
    }

    /// The length of the group's current outage.
    pub fn ongoing(&self, now: Nanos, id: &GroupId) -> Option<Nanos> {
        self.groups.get(id)?.outage.as_ref().map(|(since, _)| now.saturating_sub(*since))
    }

    /// The error with which the start of this epoch failed.
    pub fn start_error(&self, id: &GroupId, epoch: Epoch) -> Option<&str> {
        let mut failures = self.groups.get(id)?.failures.iter();
        failures.find(|(of, failure)| *of == epoch && matches!(failure, ServiceState::StartFailed(_)))?.1.cause()
    }

    /// The last error that was reported in an epoch.
    pub fn error(&self, id: &GroupId, epoch: Epoch) -> Option<&str> {
        self.groups.get(id)?.failures.iter().rfind(|(of, _)| *of == epoch)?.1.cause()
    }

    /// Takes the outages that no failover record will report. Those that ended together are
    /// returned together.
    pub fn take_unclaimed(&mut self, now: Nanos, has_record: impl Fn(&GroupId, Epoch) -> bool) -> Vec<Ended> {
        let is_due = |ended: &Ended, wait| now >= ended.noticed + wait && !has_record(&ended.group, ended.epoch);
        if !self.ended.iter().any(|ended| is_due(ended, CLAIM_TIMEOUT)) {
            return Vec::new();
        }
        let (mut due, waiting): (Vec<_>, Vec<_>) = self.ended.drain(..).partition(|e| is_due(e, CLAIM_TIMEOUT / 2));
        self.ended = waiting.into();
        due.retain(|ended| ended.downtime > 0);
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn web() -> GroupId {
        GroupId::new("web")
    }

    fn observed(changes: &[(Nanos, Epoch, ServiceState)]) -> (OutageTracker, DowntimeCounter) {
        let (mut outages, mut counter) = (OutageTracker::default(), DowntimeCounter::default());
        for (at, epoch, service) in changes {
            counter.apply(outages.observe(*at, *at, &web(), *epoch, service.clone()));
        }
        (outages, counter)
    }

    #[test]
    fn a_lossless_move_has_no_downtime_and_a_first_start_has_no_figure() {
        let (mut outages, mut counter) = observed(&[(10, 1, ServiceState::Up), (50, 2, ServiceState::Up)]);
        assert_eq!((outages.claim(&web(), 1), outages.claim(&web(), 2), counter.read(99)), (None, Some(0), 0));
    }

    #[test]
    fn an_outage_lasts_through_failed_starts_until_the_group_is_served() {
        let (mut outages, mut counter) = observed(&[
            (10, 1, ServiceState::Up),
            (100, 1, ServiceState::Failed("web/app exited".into())),
            (110, 2, ServiceState::Starting),
            (120, 2, ServiceState::StartFailed("no disk".into())),
            (500, 3, ServiceState::Starting),
        ]);
        assert_eq!((counter.read(550), outages.ongoing(550, &web())), (450, Some(450)));
        assert_eq!((outages.is_undecided(&web(), 2), outages.is_undecided(&web(), 3)), (false, true));
        assert_eq!(outages.error(&web(), 1), Some("web/app exited"));
        assert_eq!((outages.start_error(&web(), 1), outages.start_error(&web(), 2)), (None, Some("no disk")));
        counter.apply(outages.observe(600, 600, &web(), 3, ServiceState::Up));
        assert_eq!((outages.claim(&web(), 3), counter.read(9_000)), (Some(500), 500));
    }

    #[test]
    fn an_outage_without_a_failover_is_reported_with_its_first_cause() {
        let down = |cause: &str| ServiceState::Down(cause.into());
        let (mut outages, _) = observed(&[
            (10, 1, ServiceState::Up),
            (100, 1, down("no quorum")),
            (150, 1, down("x")),
            (400, 1, ServiceState::Up),
        ]);
        assert_eq!(outages.take_unclaimed(401, |_, _| false), []);
        assert_eq!(outages.take_unclaimed(400 + CLAIM_TIMEOUT, |_, _| true), []);
        let ended = outages.take_unclaimed(400 + CLAIM_TIMEOUT, |_, _| false);
        assert_eq!((ended.len(), ended[0].downtime, ended[0].cause.as_deref()), (1, 300, Some("no quorum")));
        assert!(!outages.has_pending());
    }

    #[test]
    fn a_member_that_was_cut_off_reports_no_outage_and_its_counter_does_not_decrease() {
        let (mut outages, mut counter) =
            observed(&[(10, 1, ServiceState::Up), (100, 1, ServiceState::Down("no quorum".into()))]);
        assert_eq!(counter.read(300), 200);
        // The owner reports that it has been serving all along.
        counter.apply(outages.observe(400, 10, &web(), 1, ServiceState::Up));
        assert_eq!((counter.read(500), outages.take_unclaimed(Nanos::MAX, |_, _| false)), (200, Vec::new()));
    }

    #[test]
    fn an_operators_stop_ends_the_downtime() {
        let failed = ServiceState::Failed("x".into());
        let (_, mut counter) = observed(&[(10, 1, ServiceState::Up), (100, 1, failed), (130, 1, ServiceState::Off)]);
        assert_eq!(counter.read(9_000), 30);
    }
}
