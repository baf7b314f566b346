//! Matches the outages that [`baton_protocol::service`] has accounted for with the records of failovers,
//! and adds them up for the metrics.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

pub use baton_protocol::service::ServiceState;
use baton_protocol::service::{Change, Downtime, Outage, Standing};
use baton_types::{
    ids::{Epoch, GroupId},
    time::Instant,
};

/// How long a finished outage waits for the failover record that will report it.
const CLAIM_TIMEOUT: Duration = Duration::from_millis(500);
/// Number of failures that are remembered per group, for records that are not finished yet.
const FAILURES_MAX: usize = 8;
/// Number of finished outages that may wait. The oldest is dropped, but stays in the totals.
const ENDED_MAX: usize = 4_096;

/// The total time for which a group is known to have been down.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DowntimeCounter {
    finished: Duration,
    standing: Standing,
    /// The part of the current outage that was already read. A counter must not decrease, even if
    /// the outage later turns out to have been shorter.
    published: Duration,
    /// The number of outages that may have been longer than what was counted.
    pub unmeasured: u64,
}

impl DowntimeCounter {
    /// Returns the total, including the current outage.
    pub fn read(&mut self, now: Instant) -> Duration {
        self.published = self.published.max(self.standing.downtime_so_far(now));
        self.finished + self.published
    }

    pub fn apply(&mut self, now: Instant, change: &Change) {
        match change {
            Change::Recovered(_, outage) => {
                self.finish(outage.downtime.at_least());
                self.standing = Standing::Served(outage.epoch);
                if !matches!(outage.downtime, Downtime::Measured(_)) {
                    self.unmeasured += 1;
                }
            }
            Change::Standing(standing) => {
                match standing {
                    Standing::Off => self.finish(self.standing.downtime_so_far(now)),
                    // The owner has reported no outage.
                    Standing::Served(_) => self.finish(Duration::ZERO),
                    Standing::Down { .. } | Standing::Uncertain { .. } => {}
                }
                self.standing = *standing;
            }
            Change::Failed(..) => {}
        }
    }

    fn finish(&mut self, downtime: Duration) {
        self.finished += downtime.max(self.published);
        self.published = Duration::ZERO;
    }
}

/// A group is served again, or by a new owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Ended {
    pub group: GroupId,
    pub at: Instant,
    pub outage: Outage,
    /// The time at which this member learned of the recovery.
    noticed: Instant,
}

impl Ended {
    fn is_first_service_of(&self, id: &GroupId, epoch: Epoch) -> bool {
        self.group == *id && self.outage.epoch == epoch && !self.outage.is_within_epoch()
    }
}

#[derive(Debug, Default)]
struct GroupAvailability {
    standing: Standing,
    failures: VecDeque<(Epoch, ServiceState)>,
}

/// The outages of all groups, as one member sees them.
#[derive(Debug, Default)]
pub(super) struct OutageTracker {
    groups: BTreeMap<GroupId, GroupAvailability>,
    ended: VecDeque<Ended>,
}

impl OutageTracker {
    pub fn observe(&mut self, now: Instant, id: &GroupId, change: Change) {
        let group = self.groups.entry(id.clone()).or_default();
        match change {
            Change::Standing(standing) => group.standing = standing,
            Change::Failed(epoch, failure) => {
                if group.failures.len() == FAILURES_MAX {
                    group.failures.pop_front();
                }
                group.failures.push_back((epoch, failure));
            }
            Change::Recovered(at, outage) => {
                if self.ended.len() == ENDED_MAX {
                    self.ended.pop_front();
                }
                self.ended.push_back(Ended { group: id.clone(), at, outage, noticed: now });
            }
        }
    }

    /// Whether finished outages are waiting to be reported.
    pub fn has_pending(&self) -> bool {
        !self.ended.is_empty()
    }

    pub fn standing(&self, id: &GroupId) -> Standing {
        self.groups.get(id).map_or(Standing::Off, |group| group.standing)
    }

    /// Whether it is still unknown if the owner of this epoch will serve the group.
    pub fn is_undecided(&self, id: &GroupId, epoch: Epoch) -> bool {
        if self.ended.iter().any(|ended| ended.is_first_service_of(id, epoch)) {
            return false;
        }
        match self.standing(id) {
            Standing::Off => false,
            Standing::Served(served) => served < epoch,
            Standing::Down { .. } | Standing::Uncertain { .. } => self.start_error(id, epoch).is_none(),
        }
    }

    /// Takes the downtime that ended when the owner of this epoch began to serve.
    pub fn claim(&mut self, id: &GroupId, epoch: Epoch) -> Option<Downtime> {
        let position = self.ended.iter().position(|ended| ended.is_first_service_of(id, epoch))?;
        self.ended.remove(position).map(|ended| ended.outage.downtime)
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
    pub fn take_unclaimed(&mut self, now: Instant, has_record: impl Fn(&GroupId, Epoch) -> bool) -> Vec<Ended> {
        let is_due = |ended: &Ended, wait| now >= ended.noticed + wait && !has_record(&ended.group, ended.outage.epoch);
        if !self.ended.iter().any(|ended| is_due(ended, CLAIM_TIMEOUT)) {
            return Vec::new();
        }
        let (mut due, waiting): (Vec<_>, Vec<_>) = self.ended.drain(..).partition(|e| is_due(e, CLAIM_TIMEOUT / 2));
        self.ended = waiting.into();
        due.retain(|ended| ended.outage.downtime != Downtime::NONE);
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn at(seconds: u32) -> Instant {
        Instant::BOOT + seconds * SECOND
    }

    fn recovered(previous_epoch: Epoch, downtime: Downtime) -> Change {
        Change::Recovered(at(9), Outage { previous_epoch: Some(previous_epoch), epoch: 2, downtime, cause: None })
    }

    #[test]
    fn a_failover_claims_only_the_outage_that_it_ended() {
        let web = GroupId::new("web");
        let mut outages = OutageTracker::default();
        outages.observe(at(9), &web, Change::Standing(Standing::Served(1)));
        outages.observe(at(9), &web, recovered(2, Downtime::UNKNOWN));
        assert!(outages.is_undecided(&web, 2));
        outages.observe(at(9), &web, recovered(1, Downtime::NONE));
        assert_eq!(outages.claim(&web, 2), Some(Downtime::NONE));
        assert_eq!(outages.take_unclaimed(at(9), |_, _| false), []);
        assert_eq!(outages.take_unclaimed(at(10), |_, _| true), []);
        assert_eq!(outages.take_unclaimed(at(10), |_, _| false)[0].outage.downtime, Downtime::UNKNOWN);
    }

    #[test]
    fn the_counter_has_only_known_downtime_and_never_decreases() {
        let mut counter = DowntimeCounter::default();
        counter.apply(at(1), &Change::Standing(Standing::Down { since: at(1) }));
        assert_eq!(counter.read(at(3)), 2 * SECOND);
        counter.apply(at(4), &Change::Standing(Standing::Uncertain { so_far: 3 * SECOND }));
        assert_eq!(counter.read(at(8)), 3 * SECOND);
        counter.apply(at(9), &recovered(1, Downtime::UNKNOWN));
        assert_eq!((counter.read(at(99)), counter.unmeasured), (3 * SECOND, 1));
    }

    #[test]
    fn an_operators_stop_ends_the_downtime() {
        let mut counter = DowntimeCounter::default();
        counter.apply(at(1), &Change::Standing(Standing::Down { since: at(1) }));
        counter.apply(at(4), &Change::Standing(Standing::Off));
        assert_eq!(counter.read(at(99)), 3 * SECOND);
    }
}
