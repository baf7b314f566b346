//! The reports about one group that this member sends and receives.

use std::time::Duration;

use super::{Change, GroupWatch, Stage, accounting::Evidence};
use crate::{
    ids::{Epoch, Incarnation, VoterId},
    service::{
        Downtime, Observation, Outage, Owner, Service, ServiceReport, ServiceState,
        ledger::Ledger,
        report::{Details, Version},
        watch::Arrival,
    },
    time::{Instant, nanos},
};

/// A report of this node. Its ages are computed when it is sent.
#[derive(Clone, Debug)]
pub(super) struct Statement {
    sequence: u64,
    epoch: Epoch,
    verdict: Service,
    service: ServiceState,
    /// When the group last went from served to not served, or back.
    since: Instant,
    ended: Option<Outage>,
}

/// A report of another member.
#[derive(Debug)]
pub(super) struct Received {
    pub report: ServiceReport,
    pub owned_since: Option<Instant>,
    /// The sender was absent after this report. A newer one, if any, arrives by this instant.
    doubted_until: Instant,
}

impl Received {
    /// Whether the report still describes its sender, which has neither restarted nor just returned.
    pub(super) fn is_current(&self, seen: &Observation<'_>, sender: VoterId) -> bool {
        !has_outlived_sender(seen, sender, &self.report) && seen.now >= self.doubted_until
    }

    fn is_repeated_by(&self, report: &ServiceReport) -> bool {
        let known = &self.report;
        known.version() == report.version() && known.epoch == report.epoch && known.service == report.service
    }
}

impl GroupWatch {
    /// The report of the present owner about its present epoch, if that owner is another member.
    pub(super) fn owners_report(&self) -> Option<&Received> {
        self.received.get(&self.tenure.owner?).filter(|received| received.report.epoch == self.tenure.epoch)
    }

    pub(super) fn doubt_report_of_absent_owner(&mut self, seen: &Observation<'_>) {
        let Some(owner) = self.tenure.owner else { return };
        let absence = seen.absence_of(owner);
        if absence.is_none() {
            self.awaits_report &= self.owners_report().is_none_or(|it| has_outlived_sender(seen, owner, &it.report));
            return;
        }
        self.awaits_report |= absence == Some(Owner::WithoutLease) && owner != seen.me() && seen.core.is_started();
        if let Some(received) = self.received.get_mut(&owner) {
            received.doubted_until = seen.now + seen.precision();
        }
    }

    pub(in crate::service) fn on_failure(&mut self, at: Instant, epoch: Epoch, failure: ServiceState) {
        if self.ledger.served_epoch() <= Some(epoch) {
            self.enter_failure(at, epoch, &failure);
            self.ledger.mark_detected_late(epoch);
        }
        self.state(at, epoch, Service::Failed, failure, None);
    }

    fn enter_failure(&mut self, at: Instant, epoch: Epoch, service: &ServiceState) {
        self.ledger.fail(epoch, at);
        if let Some(cause) = service.cause() {
            self.ledger.explain(cause);
        }
        // A move that follows a failure is not lossless.
        self.verdict = Service::Down;
        if self.stage == Stage::TakingOver {
            self.stage = Stage::Starting;
        }
    }

    /// Queues a report for the other members, unless it has nothing new.
    pub(super) fn state(
        &mut self,
        at: Instant,
        epoch: Epoch,
        verdict: Service,
        service: ServiceState,
        ended: Option<Outage>,
    ) {
        // The sequence must keep growing if reloads remove the group and add it again.
        let sequence = self.watched_since.as_nanos();
        let mut next = Statement { sequence, epoch, verdict, service, since: at, ended };
        if let Some(last) = &self.stated {
            let is_same_epoch = last.epoch == epoch;
            if is_same_epoch && last.verdict == verdict && last.service == next.service && next.ended.is_none() {
                return;
            }
            next.sequence = last.sequence + 1;
            if is_same_epoch && last.service.is_outage() && next.service.is_outage() {
                next.since = last.since;
            }
        }
        if next.service.is_failure() {
            self.changes.push(Change::Failed(epoch, next.service.clone()));
        }
        self.unsent.push(next.clone());
        self.stated = Some(next);
    }

    pub(in crate::service) fn take_new_reports(
        &mut self,
        now: Instant,
        incarnation: Incarnation,
    ) -> Vec<ServiceReport> {
        let unsent = std::mem::take(&mut self.unsent);
        unsent.iter().map(|statement| self.report(statement, now, incarnation)).collect()
    }

    /// Returns the last report again, while this node still owns the group.
    pub(in crate::service) fn repeated_report(&self, now: Instant, incarnation: Incarnation) -> Option<ServiceReport> {
        let stated = self.stated.as_ref()?;
        if stated.epoch != self.tenure.epoch || self.tenure.owner.is_none() || self.evidence == Evidence::Off {
            return None;
        }
        Some(self.report(stated, now, incarnation))
    }

    fn report(&self, statement: &Statement, now: Instant, incarnation: Incarnation) -> ServiceReport {
        ServiceReport {
            group: self.id.clone(),
            epoch: statement.epoch,
            service: statement.service.clone(),
            for_ns: nanos(now.since(statement.since)),
            details: Some(Details {
                version: Version { incarnation, sequence: statement.sequence },
                verdict: statement.verdict,
                owned_for: self.acquired_at.map(|at| now.since(at)),
                ended: statement.ended.clone(),
            }),
        }
    }

    pub(in crate::service) fn on_report(
        &mut self,
        seen: &Observation<'_>,
        arrival: Arrival,
        from: VoterId,
        report: &ServiceReport,
    ) {
        // The sender has another log, even if a restarted agent has not applied its own yet.
        if seen.runs_alone() || seen.view.tie_breaker.alone == Some(seen.me()) {
            return;
        }
        let known = self.received.get(&from);
        if report.version().is_some() && known.is_some_and(|known| known.report.version() > report.version()) {
            return;
        }
        let is_new = known.is_none_or(|known| !known.is_repeated_by(report));
        let (Arrival::Prompt(at) | Arrival::Delayed(at)) = arrival;
        let owned_since = match (report.details.as_ref().and_then(|details| details.owned_for), known) {
            // An instant cannot be earlier than this machine's boot.
            (Some(age), _) if age <= at.since(Instant::BOOT) => Some(at.saturating_sub(age)),
            // The owner forgets the time when its agent reloads.
            (None, Some(known)) if known.report.epoch == report.epoch => known.owned_since,
            _ => None,
        };
        self.received.insert(from, Received { report: report.clone(), owned_since, doubted_until: Instant::BOOT });

        if is_new && report.service.is_failure() {
            self.changes.push(Change::Failed(report.epoch, report.service.clone()));
        }
        if seen.core.state().must_stop(&self.id) {
            return;
        }
        let since = at.saturating_sub(Duration::from_nanos(report.for_ns));
        let is_superseded = self.ledger.served_epoch() > Some(report.epoch);
        let is_usable =
            matches!(arrival, Arrival::Prompt(_)) && !is_superseded && !has_outlived_sender(seen, from, report);
        if report.service.is_outage() && is_usable {
            self.on_reported_outage(seen, since, from, report);
        } else if report.service == ServiceState::Up && is_new {
            let mut own = None;
            // A report that the log or the heartbeats have overtaken was held up, so its ages are too small.
            if is_usable && report.epoch >= self.tenure.epoch && seen.peer(from).holds_lease {
                own = self.measure_reported_recovery(seen, since, report);
                self.ledger.extend_service(at);
            } else if !is_superseded {
                // The outage is over, but this member does not know since when.
                self.ledger = Ledger::default();
            }
            self.record_reported_recovery(seen, since, report, own);
        }
    }

    fn on_reported_outage(&mut self, seen: &Observation<'_>, since: Instant, from: VoterId, report: &ServiceReport) {
        let was_served = matches!(self.ledger, Ledger::Served(_));
        if matches!(self.ledger, Ledger::Off) && !report.service.is_failure() {
            return;
        }
        self.enter_failure(since, report.epoch, &report.service);
        if was_served && self.is_detected_late(seen, from, report.verdict(), &report.service) {
            self.ledger.mark_detected_late(report.epoch);
        }
    }

    /// Ends the interruption in this member's ledger, and returns its own account of it.
    fn measure_reported_recovery(
        &mut self,
        seen: &Observation<'_>,
        since: Instant,
        report: &ServiceReport,
    ) -> Option<Outage> {
        let is_lossless = self.verdict == Service::Serving && self.is_draining(seen);
        self.evidence = Evidence::Nothing;
        let mut outage = self.ledger.resume(report.epoch, since, seen.precision())?;
        if is_lossless && outage.previous_epoch.is_some() && !outage.is_within_epoch() {
            outage.downtime = self.downtime_of_lossless_move(seen);
        }
        Some(outage)
    }

    /// Records the outage that another member has ended. `own` is this member's account of it.
    fn record_reported_recovery(
        &mut self,
        seen: &Observation<'_>,
        since: Instant,
        report: &ServiceReport,
        own: Option<Outage>,
    ) {
        // An earlier agent on this machine may have recorded it already.
        if since < self.watched_since {
            return;
        }
        let outage = match &report.details {
            Some(Details { ended: Some(owners), .. }) => Some(complete(owners.clone(), own)),
            // An owner whose agent has reloaded does not know whether the group was down before.
            Some(_) => own.filter(|own| own.downtime.at_least() > seen.precision()),
            // An earlier version sends no figure, and this member may merely have lost sight of it.
            None => own.filter(|own| own.downtime != Downtime::UNKNOWN),
        };
        if let Some(outage) = outage {
            self.changes.push(Change::Recovered(since, outage));
        }
    }
}

/// Whether the sender of a report has since become unreachable or restarted. The network has then held
/// the report up, and the ages in it are too small.
fn has_outlived_sender(seen: &Observation<'_>, sender: VoterId, report: &ServiceReport) -> bool {
    !seen.is_reachable(sender) || report.version().is_some_and(|it| it.incarnation < seen.peer(sender).incarnation)
}

/// Returns the owner's account of an outage, with what only this member has seen of it.
fn complete(owners: Outage, own: Option<Outage>) -> Outage {
    let Some(own) = own else { return owners };
    let has_missed_service = owners.is_within_epoch() || owners.previous_epoch > own.previous_epoch;
    let is_other_outage = own.downtime.at_most().is_some_and(|at_most| at_most < owners.downtime.at_least());
    // An owner that knows the beginning has doubts only about its own service, which nobody knows better.
    if has_missed_service || is_other_outage || owners.downtime.at_most().is_some() {
        return owners;
    }
    Outage { downtime: owners.downtime.completed_by(own.downtime), ..owners }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_figure_that_contradicts_the_owners_does_not_replace_it() {
        let outage = |previous_epoch, downtime| Outage { previous_epoch, epoch: 8, downtime, cause: None };
        let owners = outage(None, Downtime::Unknown { at_least: Duration::from_millis(290), at_most: None });
        let [short, long] = [18, 300].map(|millis| Downtime::Measured(Duration::from_millis(millis)));
        assert_eq!(complete(owners.clone(), Some(outage(Some(7), short))), owners);
        assert_eq!(complete(owners, Some(outage(Some(7), long))).downtime, long);
    }
}
