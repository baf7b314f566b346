//! Decides what an observation proves about a group's service, and enters that in its ledger.

use std::time::Duration;

use super::{Change, Elapsed, GroupWatch, Stage, Tenure, sends_reports};
use crate::{
    entry::Cause,
    ids::VoterId,
    service::{
        Downtime, LocalGroup, Observation, Outage, Resources, Service, ServiceState, Standing,
        ledger::{Certainty, Ledger},
    },
    time::Instant,
};

/// The other members are told about an adoption only if it takes longer than this.
const QUIET_ADOPTION: Duration = Duration::from_secs(1);

/// What an observation proves. A verdict that rests on an assumption proves nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Evidence {
    Nothing,
    /// The group is not expected to run.
    Off,
    Served,
    /// The service of the previous epoch continues during a lossless move.
    StillServed,
    Down(Certainty),
}

impl GroupWatch {
    /// Carries the evidence of the previous observation forward to the present one, as far as it holds.
    /// `next` is the tenure that the present observation shows.
    pub(super) fn account_for_elapsed_time(&mut self, seen: &Observation<'_>, elapsed: &Elapsed, next: Tenure) {
        if self.is_ledger_ahead() {
            return;
        }
        match (self.evidence, self.tenure.owner) {
            (Evidence::Served | Evidence::StillServed, Some(owner)) if owner == seen.me() => {
                self.extend_own_service(seen, elapsed);
            }
            (Evidence::Served | Evidence::StillServed, Some(owner)) if !elapsed.is_behind => {
                self.extend_other_service(seen, elapsed, owner, next);
            }
            // A gate passes packets whenever its lease is renewed, even if the agent hangs.
            (Evidence::Down(_), Some(owner)) if elapsed.is_behind && owner == seen.me() => {
                if let Some(lapse) = &elapsed.lease_lapse {
                    self.ledger.count_down(lapse.start, lapse.end, Certainty::Presumed);
                }
                self.ledger.count_down(elapsed.since.max(seen.lease_end), seen.now, Certainty::Presumed);
            }
            // The group may have changed its owner while this member was paused.
            (Evidence::Down(_), _) if elapsed.is_behind => {
                self.ledger.count_down(elapsed.since, seen.now, Certainty::Presumed);
            }
            (Evidence::Down(certainty), _) => self.ledger.count_down(elapsed.since, seen.now, certainty),
            (Evidence::Nothing, _) => self.ledger.count_unseen(seen.now.since(elapsed.since)),
            _ => {}
        }
        let is_owned_elsewhere = self.tenure.owner.is_some_and(|owner| owner != seen.me());
        let may_have_missed_service = is_owned_elsewhere && (next != self.tenure || elapsed.is_behind);
        let may_have_missed_partner = seen.may_have_missed_partner() || seen.has_lost_sight_of_lone_partner();
        if may_have_missed_service || next.epoch > self.tenure.epoch + 1 || may_have_missed_partner {
            self.ledger.withdraw_presumption();
        }
        let has_missed_tenure = next.epoch > self.tenure.epoch + u64::from(next.owner.is_some());
        let has_missed_start = is_owned_elsewhere && next != self.tenure && self.evidence != Evidence::Off;
        let is_first_start = seen.core.state().awaits_first_primary(&self.id);
        let has_missed_partner = seen.may_have_missed_partner() && !seen.holds_lease();
        let has_missed_service = has_missed_tenure || has_missed_start || has_missed_partner;
        if matches!(self.ledger, Ledger::Off) && has_missed_service && !is_first_start {
            // The group may have been served in the meantime, and its next start then ends an outage.
            self.ledger = Ledger::default();
        }
        if next != self.tenure
            && let Some(owner) = self.tenure.owner
            && let Some(group) = seen.core.state().groups.get(&self.id)
            && group.epoch == next.epoch
            && seen.left_after_late_detection(owner, &self.id, group)
        {
            self.ledger.mark_detected_late(self.tenure.epoch);
        }
    }

    fn extend_own_service(&mut self, seen: &Observation<'_>, elapsed: &Elapsed) {
        // The lease was valid at the last observation. If it seems to have ended before, a change of the
        // membership has only just recomputed it. After a hang, such a change may also yield a later time.
        let is_recomputed = seen.lease_end < elapsed.since || (elapsed.is_behind && elapsed.has_new_electorate);
        let lease_end = if is_recomputed { seen.lease_end.max(seen.now) } else { seen.lease_end };
        // A stall may become known only after the recovery that followed it.
        if let Some(lapse) = elapsed.lease_lapse.as_ref().filter(|lapse| !self.ledger.has_resumed_since(lapse.end)) {
            let began = lapse.start.min(lease_end);
            // If the agent also hung, the lease may have expired for another reason before.
            if began.since(elapsed.since) <= seen.precision() {
                self.ledger.fail(self.tenure.epoch, began);
            }
            self.ledger.count_down(began, lapse.end, Certainty::Presumed);
            // If the agent hung after the stall, its gate may have been open again.
            self.ledger.count_unseen(seen.now.since(lapse.end));
            self.ledger.explain(&format!("{} was paused", seen.me().name()));
        } else if !seen.holds_lease() {
            // A late acknowledgment or a longer duration also moves the end of a lease that has long expired.
            if !elapsed.is_behind {
                self.ledger.extend_service(seen.lease_end);
            }
            self.ledger.count_down(lease_end, seen.now, Certainty::Presumed);
        } else if !elapsed.is_behind {
            self.ledger.extend_service(seen.now);
        } else if elapsed.has_lost_lease {
            // It has expired at some time during the hang.
            self.ledger.lose_sight();
            self.ledger.count_unseen(seen.now.since(elapsed.since));
            self.ledger.explain(&format!("{} lost its lease", seen.me().name()));
        }
    }

    fn extend_other_service(&mut self, seen: &Observation<'_>, elapsed: &Elapsed, owner: VoterId, next: Tenure) {
        // A heartbeat without a lease is no sign of service.
        if seen.peer(owner).holds_lease {
            self.ledger.extend_service(seen.last_sign_of_life(owner));
        }
        let cause = seen.core.state().groups.get(&self.id).map(|group| group.cause);
        let has_failed = matches!(cause, Some(Cause::Unreachable | Cause::NoLease | Cause::Hung | Cause::Restart));
        if next != self.tenure && !has_failed {
            // The owner has handed the group over, which may be long after its last heartbeat.
            self.ledger.extend_service(elapsed.since);
        }
    }

    /// Whether the report of a later owner has overtaken the Raft log.
    fn is_ledger_ahead(&self) -> bool {
        matches!(self.ledger.standing(), Standing::Served(epoch) if epoch > self.tenure.epoch)
    }

    /// Enters the present verdict in the ledger. An owner also tells the other members.
    pub(super) fn account_for_verdict(&mut self, seen: &Observation<'_>, local: &LocalGroup, elapsed: &Elapsed) {
        let is_mine = self.tenure.owner == Some(seen.me());
        self.evidence = match self.tenure.owner {
            _ if matches!(self.verdict, Service::Stopping | Service::Stopped) => Evidence::Off,
            None => self.evidence_without_owner(seen),
            Some(_) if is_mine => self.evidence_as_owner(seen, local),
            Some(_) if elapsed.is_behind => Evidence::Nothing,
            Some(owner) => self.evidence_about(seen, owner),
        };
        match self.evidence {
            Evidence::Off => self.ledger = Ledger::Off,
            Evidence::Served if is_mine => self.account_for_own_service(seen),
            _ if self.is_ledger_ahead() => {}
            Evidence::Served => {
                // If there was an outage, the owner's report has its length.
                self.ledger.resume(self.tenure.epoch, seen.now, seen.precision());
                self.stage = Stage::Established;
            }
            Evidence::StillServed => {}
            Evidence::Down(certainty) => self.account_for_outage(seen, local, certainty),
            Evidence::Nothing => self.ledger.lose_sight(),
        }
        // The other members also need the verdicts that the ledger does not count as downtime.
        let is_uncounted = match self.stage {
            Stage::Adopting(since) => seen.now.since(since) > QUIET_ADOPTION,
            Stage::AdoptingAfterLapse => self.evidence == Evidence::Nothing,
            Stage::TakingOver => is_mine,
            Stage::Inherited | Stage::Starting | Stage::Established => false,
        };
        if is_uncounted && self.verdict.is_outage() {
            self.state(seen.now, self.tenure.epoch, self.verdict, ServiceState::Off, None);
        }
    }

    fn evidence_without_owner(&self, seen: &Observation<'_>) -> Evidence {
        let cause = seen.core.state().groups.get(&self.id).map(|group| group.cause);
        match cause {
            // The group is new, or an operator has just ended its stop.
            None | Some(Cause::Initial | Cause::Request) => Evidence::Off,
            Some(_) if seen.has_lost_sight_of_lone_partner() => Evidence::Nothing,
            Some(_) if seen.is_in_minority() => Evidence::Down(Certainty::Presumed),
            Some(_) => Evidence::Down(Certainty::Known),
        }
    }

    fn evidence_as_owner(&self, seen: &Observation<'_>, local: &LocalGroup) -> Evidence {
        let is_starting = local.resources == Resources::Starting || local.is_unannounced;
        match (self.verdict, self.stage) {
            (Service::Serving, Stage::TakingOver) if is_starting => Evidence::StillServed,
            // Clients cannot reach this node yet, but the previous owner forwards their packets.
            (Service::Unreachable, Stage::TakingOver) if local.is_unannounced && self.is_draining(seen) => {
                Evidence::StillServed
            }
            (Service::Serving, _) => Evidence::Served,
            // The resources keep running while the agent reloads.
            (Service::Starting | Service::Unreachable, Stage::Adopting(_) | Stage::AdoptingAfterLapse)
                if is_starting =>
            {
                Evidence::Nothing
            }
            _ if !seen.holds_lease() => Evidence::Down(Certainty::Presumed),
            _ => Evidence::Down(Certainty::Known),
        }
    }

    fn evidence_about(&self, seen: &Observation<'_>, owner: VoterId) -> Evidence {
        if self.verdict == Service::Unknown {
            return Evidence::Nothing;
        }
        if self.verdict == Service::Fencing || seen.absence_of(owner).is_some() {
            return if seen.is_in_minority() { Evidence::Nothing } else { Evidence::Down(Certainty::Known) };
        }
        let is_serving = self.verdict == Service::Serving;
        match self.owners_report() {
            Some(received) if !received.is_current(seen, owner) => Evidence::Nothing,
            Some(received) if received.report.service == ServiceState::Off => Evidence::Nothing,
            Some(_) if is_serving => Evidence::Served,
            // The outage may have ended while no agent could report that.
            Some(_) if seen.may_be_reloading(owner) => Evidence::Nothing,
            Some(_) => Evidence::Down(Certainty::Known),
            None if is_serving && !sends_reports(seen, owner) => Evidence::Served,
            None if is_serving && self.stage == Stage::TakingOver && self.is_draining(seen) => Evidence::StillServed,
            None => Evidence::Nothing,
        }
    }

    fn account_for_own_service(&mut self, seen: &Observation<'_>) {
        let ended = self.measure_outage(seen, seen.now);
        self.ledger.extend_service(seen.now);
        if let Some(outage) = &ended {
            self.changes.push(Change::Recovered(seen.now, outage.clone()));
        }
        self.state(seen.now, self.tenure.epoch, Service::Serving, ServiceState::Up, ended);
        self.stage = Stage::Established;
    }

    /// Records that this node has served since `at`, and returns the outage before that, if any.
    fn measure_outage(&mut self, seen: &Observation<'_>, at: Instant) -> Option<Outage> {
        let outage = self.ledger.resume(self.tenure.epoch, at, seen.precision())?;
        match self.stage {
            Stage::Adopting(_) => None,
            // The previous owner also forwards packets for a group that it has not been running.
            Stage::TakingOver if outage.previous_epoch.is_some() => {
                Some(Outage { downtime: self.downtime_of_lossless_move(seen), ..outage })
            }
            _ => Some(outage),
        }
    }

    /// The move itself loses nothing, but clients may have suffered from the fault that caused it.
    pub(super) fn downtime_of_lossless_move(&self, seen: &Observation<'_>) -> Downtime {
        match seen.core.state().groups.get(&self.id) {
            Some(group) if group.reason.is_fault() => Downtime::SinceDetection(Duration::ZERO),
            _ => Downtime::NONE,
        }
    }

    fn account_for_outage(&mut self, seen: &Observation<'_>, local: &LocalGroup, certainty: Certainty) {
        let was_served = matches!(self.ledger, Ledger::Served(_));
        self.ledger.count_down(seen.now, seen.now, certainty);
        self.stage = match self.stage {
            Stage::Starting => Stage::Starting,
            Stage::Adopting(_) | Stage::AdoptingAfterLapse if !seen.holds_lease() => Stage::AdoptingAfterLapse,
            _ => Stage::Established,
        };
        let service = self.describe_outage(seen, local);
        if let Some(cause) = service.cause() {
            self.ledger.explain(cause);
        }
        let Some(owner) = self.tenure.owner else { return };
        if was_served && self.is_detected_late(seen, owner, self.verdict, &service) {
            self.ledger.mark_detected_late(self.tenure.epoch);
        }
        if owner == seen.me() {
            let since = if was_served { seen.lease_end.min(seen.now) } else { seen.now };
            let service = if matches!(self.ledger, Ledger::Off) { ServiceState::Off } else { service };
            self.state(since, self.tenure.epoch, self.verdict, service, None);
        }
    }

    /// Whether a fault of the owner is of a kind that only a check, a monitor or a probe may find.
    pub(super) fn is_detected_late(
        &self,
        seen: &Observation<'_>,
        owner: VoterId,
        verdict: Service,
        service: &ServiceState,
    ) -> bool {
        match verdict {
            Service::Failed => true,
            Service::Unreachable => !seen.has_link_down(owner, &self.id),
            _ => service.is_failure(),
        }
    }

    fn describe_outage(&self, seen: &Observation<'_>, local: &LocalGroup) -> ServiceState {
        let Some(owner) = self.tenure.owner else { return ServiceState::Down("no node was eligible".to_owned()) };
        let name = owner.name();
        let id = &self.id;
        if owner != seen.me() {
            return match self.owners_report() {
                _ if !seen.is_reachable(owner) => ServiceState::Down(format!("{name} was unreachable")),
                Some(received) if received.report.service.is_outage() => received.report.service.clone(),
                _ => ServiceState::Starting,
            };
        }
        let has_restarted = matches!(self.ledger, Ledger::Interrupted(_)) && self.ledger.served_epoch().is_none();
        if has_restarted && local.resources == Resources::Starting {
            return ServiceState::Down(format!("the agent on {name} had restarted"));
        }
        if !seen.holds_lease() {
            let cause = if seen.is_losing_quorum() { "no quorum".to_owned() } else { format!("{name} lost its lease") };
            return ServiceState::Down(cause);
        }
        match (self.verdict, &local.fault) {
            (Service::Failed | Service::Starting, Some(error)) if local.has_failed => {
                ServiceState::Failed(error.clone())
            }
            (Service::Down | Service::Blocked, _) => ServiceState::Down(format!("{id} was stopped on {name}")),
            (_, Some(fault)) => ServiceState::Down(fault.clone()),
            (Service::Failed, None) => ServiceState::Down(format!("a health check failed on {name}")),
            (Service::Unreachable, None) => ServiceState::Down(format!("clients could not reach {name}")),
            _ => ServiceState::Starting,
        }
    }
}
