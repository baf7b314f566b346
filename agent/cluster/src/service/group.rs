//! One member's view of one group. Each observation yields a verdict, and evidence for the ledger.

mod accounting;
mod exchange;

use std::{collections::BTreeMap, ops::Range};

use self::exchange::{Received, Statement};
use super::{
    Change, LocalGroup, Observation, Owner, OwnerFacts, Resources, Service, ServiceState, Situation, Standing, assess,
    ledger::Ledger,
};
use crate::{
    command::GateRole,
    ids::{Epoch, GroupId, VoterId},
    protocol::Protocol,
    time::Instant,
};

/// The time between the previous observation and the present one.
#[derive(Clone, Debug)]
pub(super) struct Elapsed {
    /// The time of the previous observation.
    pub since: Instant,
    /// Whether the cluster state was already current then.
    pub was_started: bool,
    /// Whether this member was paused just now, so that its news of the others may be old.
    pub is_behind: bool,
    /// Whether the members or the lease's duration have changed, which recomputes the lease.
    pub has_new_electorate: bool,
    /// Whether the lease was found expired. The node may have regained it since.
    pub has_lost_lease: bool,
    /// The time in which a stall left this node without a lease.
    pub lease_lapse: Option<Range<Instant>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Tenure {
    epoch: Epoch,
    owner: Option<VoterId>,
}

/// How far the owner has come with taking up the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The tenure began before this agent did, or before a reload gave it the group.
    Inherited,
    /// This agent has been adopting the running group since this instant, after a reload.
    Adopting(Instant),
    /// The lease has lapsed during the adoption, which has not stopped the resources.
    AdoptingAfterLapse,
    /// The tenure began with a gap in the service.
    Starting,
    /// The tenure began with a lossless move. Clients are served while the new owner starts.
    TakingOver,
    /// The owner has finished its start, or failed.
    Established,
}

#[derive(Debug)]
pub(super) struct GroupWatch {
    id: GroupId,
    watched_since: Instant,
    tenure: Tenure,
    stage: Stage,
    /// When the tenure began, if this node is the owner and saw that.
    acquired_at: Option<Instant>,
    verdict: Service,
    /// What the last observation proved.
    evidence: accounting::Evidence,
    ledger: Ledger,
    /// The newest report of each other member.
    received: BTreeMap<VoterId, Received>,
    /// The owner has been without its lease, and its present agent has not reported on this tenure.
    awaits_report: bool,
    /// What this node last told the others, and what it has yet to send.
    stated: Option<Statement>,
    unsent: Vec<Statement>,
    /// The standing that the event history knows, and the changes that it does not.
    recorded: Standing,
    changes: Vec<Change>,
}

impl GroupWatch {
    pub(super) fn new(id: GroupId, now: Instant) -> Self {
        Self {
            id,
            watched_since: now,
            tenure: Tenure::default(),
            stage: Stage::Inherited,
            acquired_at: None,
            verdict: Service::Unknown,
            evidence: accounting::Evidence::Nothing,
            ledger: Ledger::default(),
            received: BTreeMap::new(),
            awaits_report: false,
            stated: None,
            unsent: Vec::new(),
            recorded: Standing::Off,
            changes: Vec::new(),
        }
    }

    pub(super) fn verdict(&self) -> Service {
        self.verdict
    }

    pub(super) fn owner(&self) -> Option<VoterId> {
        self.tenure.owner
    }

    pub(super) fn owned_since(&self) -> Option<Instant> {
        match self.owners_report() {
            Some(received) => received.owned_since,
            None => self.acquired_at,
        }
    }

    pub(super) fn on_first_owner(&mut self) {
        if self.ledger.served_epoch().is_none() {
            self.ledger = Ledger::Off;
        }
    }

    pub(super) fn take_changes(&mut self) -> Vec<Change> {
        let standing = self.ledger.standing();
        if standing != self.recorded {
            self.recorded = standing;
            self.changes.push(Change::Standing(standing));
        }
        std::mem::take(&mut self.changes)
    }

    pub(super) fn observe(&mut self, seen: &Observation<'_>, local: &LocalGroup, elapsed: &Elapsed) {
        if seen.runs_alone() {
            self.received.clear();
        }
        let tenure = self.newest_tenure(seen);
        self.account_for_elapsed_time(seen, elapsed, tenure);
        if tenure != self.tenure || !elapsed.was_started {
            self.begin_tenure(seen, elapsed, tenure);
        }
        self.doubt_report_of_absent_owner(seen);
        self.verdict = assess(&self.situation(seen, local));
        if seen.core.is_started() {
            self.account_for_verdict(seen, local, elapsed);
        } else {
            // The cluster state is being replayed, or this machine is not a member.
            self.evidence = accounting::Evidence::Nothing;
            self.ledger.lose_sight();
        }
    }

    /// Returns the tenure in this member's log, or a later one whose owner is ahead of that log.
    fn newest_tenure(&self, seen: &Observation<'_>) -> Tenure {
        let state = seen.core.state();
        let Some(group) = state.groups.get(&self.id) else { return Tenure::default() };
        let mut newest = Tenure { epoch: group.epoch, owner: group.owner };
        for (&member, received) in &self.received {
            let is_ahead = seen.is_reachable(member) && seen.peer(member).gate_index > state.applied;
            if is_ahead && received.report.epoch > newest.epoch {
                newest = Tenure { epoch: received.report.epoch, owner: Some(member) };
            }
        }
        newest
    }

    fn begin_tenure(&mut self, seen: &Observation<'_>, elapsed: &Elapsed, tenure: Tenure) {
        let is_mine = tenure.owner == Some(seen.me());
        let is_adopted = match seen.core.settings().adopted.get(&self.id) {
            Some((epoch, role)) => is_mine && *epoch == tenure.epoch && *role != GateRole::Closed,
            None => false,
        };
        self.stage = if is_adopted {
            Stage::Adopting(seen.now)
        } else if !elapsed.was_started || (!is_mine && self.watched_since > elapsed.since) {
            Stage::Inherited
        } else if self.verdict == Service::Serving && self.is_draining(seen) {
            Stage::TakingOver
        } else {
            Stage::Starting
        };
        self.acquired_at = if is_mine && elapsed.was_started { Some(seen.now) } else { None };
        self.awaits_report = false;
        self.tenure = tenure;
    }

    /// Whether the previous owner forwards packets after a planned move.
    fn is_draining(&self, seen: &Observation<'_>) -> bool {
        seen.core.state().groups.get(&self.id).is_some_and(|group| group.drain.is_some())
    }

    fn situation(&self, seen: &Observation<'_>, local: &LocalGroup) -> Situation {
        let owner = match self.tenure.owner {
            None if seen.has_lost_sight_of_lone_partner() => Owner::OutOfSight,
            None => Owner::Nobody,
            Some(node) if node == seen.me() => self.this_owner(seen, local),
            Some(node) => self.other_owner(seen, local, node),
        };
        let is_owned_elsewhere = self.tenure.owner.is_some_and(|node| node != seen.me());
        Situation {
            must_stop: seen.core.state().must_stop(&self.id),
            is_blocked: local.is_blocked && !is_owned_elsewhere,
            awaits_fence: seen.core.state().unfenced(&self.id).is_some(),
            owner,
        }
    }

    fn this_owner(&self, seen: &Observation<'_>, local: &LocalGroup) -> Owner {
        if !seen.holds_lease() {
            return Owner::WithoutLease;
        }
        // The target of a lossless move has been serving what the previous owner forwards to it.
        let is_taking_over = self.stage == Stage::TakingOver;
        // A target that has restarted drops what a diverted gate forwards to it.
        let movement = seen.core.state().groups.get(&self.id).and_then(|group| group.movement);
        let has_lost_target = matches!(local.gate, GateRole::Drain { .. })
            && movement.is_some_and(|it| seen.peer(it.to).incarnation > it.to_incarnation);
        Owner::Observed(OwnerFacts {
            is_gate_open: local.gate != GateRole::Closed && !has_lost_target,
            resources: match local.resources {
                Resources::Starting if is_taking_over => Resources::Running,
                resources => resources,
            },
            check_fails: seen.check_fails(seen.me(), &self.id),
            is_cut_off: local.lacks_vip
                || local.is_unannounced
                || seen.is_cut_off(seen.me(), &self.id, self.tenure.epoch, local),
        })
    }

    fn other_owner(&self, seen: &Observation<'_>, local: &LocalGroup, owner: VoterId) -> Owner {
        if let Some(absence) = seen.absence_of(owner) {
            return absence;
        }
        // The restart helper sends no reports, and holds the lease whether or not a start was completed.
        let is_reloading = seen.may_be_reloading(owner) && sends_reports(seen, owner);
        let resources = match self.owners_report() {
            // Its agent may have restarted, and the restart helper then holds the lease for a closed gate.
            _ if self.awaits_report && self.stage != Stage::Starting && sends_reports(seen, owner) => {
                return Owner::OutOfSight;
            }
            // An earlier version reports a group as up even if clients cannot reach it.
            Some(received) if received.report.details.is_none() && received.report.service == ServiceState::Up => {
                Resources::Running
            }
            Some(received) if is_reloading && received.report.verdict() == Service::Starting => {
                return Owner::OutOfSight;
            }
            Some(received) => return Owner::Reports(received.report.verdict()),
            None if is_reloading => return Owner::OutOfSight,
            None if self.stage == Stage::Starting && sends_reports(seen, owner) => Resources::Starting,
            // Until its report arrives, an owner that holds its lease is taken to run the group.
            None => Resources::Running,
        };
        Owner::Observed(OwnerFacts {
            is_gate_open: true,
            resources,
            check_fails: seen.check_fails(owner, &self.id),
            is_cut_off: seen.is_cut_off(owner, &self.id, self.tenure.epoch, local),
        })
    }
}

/// Whether a member runs a version that reports the service of its groups.
fn sends_reports(seen: &Observation<'_>, member: VoterId) -> bool {
    seen.core.report_of(member).is_none_or(|report| report.protocol >= Protocol::EVENTS)
}
