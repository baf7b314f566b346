//! The reachability of this node for one group, as its owner or as a standby.
//!
//! Each assessment has three steps: [`GroupWatch::observe`] updates the state, [`GroupWatch::verdict`]
//! reads it, and [`GroupWatch::follow_up`] starts whatever is due as a result.

use std::time::Duration;

use super::{
    Evidence, Finding,
    host::{Action, Confirmation, Examination, GroupLayout, Host, RoutingFault, Run},
    owner::Ownership,
    probes::{Advice, ProbeSummary},
    timers::{Health, Query},
};
use crate::{entry::Cause, ids::Epoch, time::Instant};

/// How long a provider must fail before that counts, because single calls are throttled.
pub(super) const PROVIDER_TOLERANCE: Duration = Duration::from_secs(2);
/// A node forgets its failed takeover after this long without a report of an unreachable owner.
const FAILURE_MEMORY: Duration = Duration::from_secs(300);

/// After this long without a busy owner, the clients may have given up.
const BUSY_MEMORY: Duration = Duration::from_secs(60);

/// The inputs of one assessment of a group.
pub(super) struct Facts<'a> {
    pub now: Instant,
    pub group: &'a GroupLayout,
    /// The evidence of the interface that is decisive for the group.
    pub link: Evidence,
    pub routing: Option<RoutingFault>,
    pub probe: ProbeSummary,
}

#[derive(Debug, Default)]
enum Role {
    /// The VIPs are not up on this node. That includes an owner while it starts or restarts.
    #[default]
    Standby,
    Owner(Ownership),
}

/// Whether the cloud providers accept the calls with which a standby tests its access.
#[derive(Debug, Default)]
enum ProviderAccess {
    #[default]
    Untested,
    Accepted,
    /// Calls have failed for less than [`PROVIDER_TOLERANCE`].
    Doubtful {
        since: Instant,
    },
    Rejected {
        error: String,
    },
}

/// An ownership in which the network did not deliver the VIPs. A standby cannot test for that fault,
/// so it remembers it.
#[derive(Debug)]
struct FailedTakeover {
    reason: String,
    forget_at: Instant,
}

#[derive(Debug, Default)]
pub(super) struct GroupWatch {
    role: Role,
    /// Whether a BGP session could export the group's routes.
    sessions: Health,
    provider_access: ProviderAccess,
    provider_test: Query,
    failed_takeover: Option<FailedTakeover>,
    /// When another node was last known to be a busy owner.
    busy_at: Option<Instant>,
    /// The last epoch that was reported with [`Action::Uncontested`] or [`Action::ServedElsewhere`].
    settled: Option<Epoch>,
}

impl GroupWatch {
    /// Forgets what a reload may have changed: the credentials, and what the announcer was told.
    pub fn on_reload(&mut self) {
        self.provider_access = ProviderAccess::Untested;
        self.provider_test = Query::Due;
        self.settled = None;
    }

    pub fn on_provider_result(&mut self, now: Instant, group: &GroupLayout, result: Result<(), String>) {
        let Some(mut interval) = group.provider_interval else { return };
        self.provider_access = match (&self.provider_access, result) {
            (_, Ok(())) => ProviderAccess::Accepted,
            (ProviderAccess::Untested | ProviderAccess::Accepted, Err(_)) => {
                interval = PROVIDER_TOLERANCE;
                ProviderAccess::Doubtful { since: now }
            }
            (&ProviderAccess::Doubtful { since }, Err(_)) if now < since + PROVIDER_TOLERANCE => {
                ProviderAccess::Doubtful { since }
            }
            (_, Err(error)) => ProviderAccess::Rejected { error },
        };
        self.provider_test = Query::Scheduled { at: now + interval };
    }

    pub fn observe(&mut self, host: &dyn Host, facts: &Facts<'_>) {
        match &facts.routing {
            Some(RoutingFault::NoSession(error)) => self.sessions.record_failure(facts.now, error),
            Some(RoutingFault::NotExported(_)) | None => self.sessions = Health::Working,
        }
        match host.run(&facts.group.id) {
            Run::Running(epoch, confirmation) if host.owns(&facts.group.id, epoch) => {
                self.observe_as_owner(host, facts, epoch, &confirmation);
            }
            _ => self.observe_as_standby(host, facts),
        }
    }

    fn observe_as_owner(&mut self, host: &dyn Host, facts: &Facts<'_>, epoch: Epoch, confirmation: &Confirmation) {
        let mut ownership = match std::mem::take(&mut self.role) {
            Role::Owner(ownership) if ownership.epoch == epoch => ownership,
            _ => Ownership::new(facts.now, epoch),
        };
        if let Some(busy_at) = self.busy_at.take() {
            ownership.delivery.expects_clients = facts.now < busy_at + BUSY_MEMORY;
        }
        ownership.observe(host, facts, confirmation);
        self.role = Role::Owner(ownership);
    }

    fn observe_as_standby(&mut self, host: &dyn Host, facts: &Facts<'_>) {
        self.role = Role::Standby;
        if let Some(evidence) = owners_evidence(host, facts.group).filter(|evidence| evidence.epoch.is_some()) {
            self.busy_at = evidence.is_busy.then_some(facts.now);
        }
        let Some(failed) = &mut self.failed_takeover else { return };
        if owners_evidence(host, facts.group).is_some_and(Evidence::is_unreachable) {
            // Otherwise the group would move back and forth between two nodes that both fail.
            failed.forget_at = facts.now + FAILURE_MEMORY;
        } else if facts.now >= failed.forget_at {
            self.failed_takeover = None;
        }
    }

    pub fn verdict(&self, facts: &Facts<'_>) -> Evidence {
        // A failed interface explains every other failure.
        if facts.link.is_unreachable() {
            return facts.link.clone();
        }
        match &self.role {
            Role::Standby => self.standby_verdict(facts),
            Role::Owner(ownership) => match ownership.verdict(facts, &self.sessions) {
                Some(evidence) => {
                    let is_busy = facts.group.has_provider() && ownership.delivery.is_busy(facts.now);
                    Evidence { epoch: Some(ownership.epoch), is_busy, ..evidence }
                }
                None => facts.link.clone(),
            },
        }
    }

    fn standby_verdict(&self, facts: &Facts<'_>) -> Evidence {
        if let Health::Failing { error, .. } = &self.sessions {
            return Evidence::new(Finding::NoRoute, error);
        }
        if let ProviderAccess::Rejected { error } = &self.provider_access {
            return Evidence::new(Finding::ProviderFails, error);
        }
        if let Some(failed) = &self.failed_takeover {
            return Evidence::new(Finding::FailedBefore, format!("its last takeover failed: {}", failed.reason));
        }
        if facts.group.uses_bgp() {
            return Evidence::new(Finding::Connected, "the routing daemon can export a route");
        }
        if let ProviderAccess::Doubtful { .. } = self.provider_access {
            return Evidence::new(Finding::Connected, "one call to the provider has failed, and is being repeated");
        }
        if let ProviderAccess::Accepted = self.provider_access {
            return Evidence::new(Finding::Connected, "the provider accepts the node's calls");
        }
        facts.link.clone()
    }

    /// Returns what the probes of an owner need to know.
    pub fn probe_advice(&self, host: &dyn Host, facts: &Facts<'_>, verdict: &Evidence) -> Option<Advice> {
        let Role::Owner(ownership) = &self.role else { return None };
        let state = host.core().state().groups.get(&facts.group.id)?;
        let was_moved_here = matches!(state.cause, Cause::Request | Cause::Standby);
        let move_awaits_result = was_moved_here && verdict.finding == Finding::Confirming;
        Some(Advice {
            clients: ownership.delivery.clients(facts.now),
            is_urgent: move_awaits_result || self.sessions.is_failing(),
        })
    }

    pub fn follow_up(&mut self, host: &dyn Host, facts: &Facts<'_>, verdict: &Evidence, actions: &mut Vec<Action>) {
        let Facts { now, group, .. } = *facts;
        let state = host.core().state().groups.get(&group.id);
        let epoch = state.map_or(0, |state| state.epoch);
        let is_settled = self.settled == Some(epoch);
        match &self.role {
            Role::Owner(ownership) => {
                if !is_settled && group.uses_bgp() && ownership.is_uncontested(now) {
                    self.settled = Some(epoch);
                    actions.push(Action::Uncontested(group.id.clone(), epoch));
                }
                // The move that undoes a failed takeover changes the traffic, and so the verdict.
                if state.is_some_and(|state| state.movement.is_none()) {
                    self.remember_takeover(now, verdict);
                }
            }
            Role::Standby => {
                if group.has_provider() && self.provider_test.is_due(now) {
                    self.provider_test = Query::Running;
                    actions.push(Action::Examine(Examination::Providers(group.id.clone(), epoch)));
                }
                if !is_settled && owner_has_confirmed(host, group, epoch) {
                    self.settled = Some(epoch);
                    actions.push(Action::ServedElsewhere(group.id.clone(), epoch));
                }
            }
        }
    }

    fn remember_takeover(&mut self, now: Instant, verdict: &Evidence) {
        self.failed_takeover = if verdict.finding == Finding::NotDelivered {
            Some(FailedTakeover { reason: verdict.reason.clone(), forget_at: now + FAILURE_MEMORY })
        } else {
            None
        };
    }
}

fn owners_evidence<'a>(host: &'a dyn Host, group: &GroupLayout) -> Option<&'a Evidence> {
    let owner = host.core().state().groups.get(&group.id)?.owner?;
    host.reported(owner, &group.id)
}

/// Whether the owner has finished waiting for the network to follow it, and has found no fault.
fn owner_has_confirmed(host: &dyn Host, group: &GroupLayout, epoch: Epoch) -> bool {
    let Some(evidence) = owners_evidence(host, group) else { return false };
    evidence.epoch == Some(epoch) && matches!(evidence.finding, Finding::Delivered | Finding::Unverified)
}
