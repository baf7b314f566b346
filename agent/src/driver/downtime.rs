//! Observes whether each group is served and whether there is a quorum, for the event history.
//!
//! Only the owner knows when a group stops and starts serving, so it reports each change to the other members.
//! Nothing here influences a decision, and a lost report is repeated later.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Driver;
use crate::peer_message::PeerMessage;
use baton_cluster::{
    command::GateRole,
    entry::Cause,
    ids::{Epoch, GroupId, MILLISECOND, Nanos, VoterId},
    names,
    protocol::Protocol,
    state::GroupState,
    timing::majority,
};
use baton_config::duration::brief;
use baton_telemetry::{
    notice::{Notice, NoticeKind},
    outage::ServiceState,
    recorder::MoveRequest,
    run::RunState,
};

/// The owner repeats its reports soon after a change, and then at growing intervals.
const REPEAT_MIN: Nanos = 250 * MILLISECOND;
const REPEAT_MAX: Nanos = 10_000 * MILLISECOND;
/// Number of characters of an error that are reported.
const ERROR_MAX: usize = 500;
const NO_QUORUM: &str = "no quorum";

/// An owner's report about one group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ServiceReport {
    group: GroupId,
    epoch: Epoch,
    service: ServiceState,
    /// For how long the group has been served, or not served. The members' clocks are not comparable.
    for_ns: Nanos,
}

/// What this member knows about the service of all groups.
#[derive(Debug, Default)]
pub struct ServiceWatch {
    groups: BTreeMap<GroupId, Known>,
    /// Changes that the other members have not been sent yet.
    unsent: Vec<ServiceReport>,
    /// A summary of the peers' state. When it changes, a peer may have missed a report.
    peers: (u16, u16, u64),
    repeat_at: Nanos,
    repeat_interval: Nanos,
    quorum_lost_at: Option<Nanos>,
}

#[derive(Debug, Default)]
struct Known {
    epoch: Epoch,
    service: ServiceState,
    /// When the group last went from served to not served, or back.
    since: Nanos,
    /// The last epoch whose start finished on this node.
    started: Epoch,
    /// The last epoch that began with a lossless move. Clients are served while such a start is in progress.
    lossless: Epoch,
}

impl Known {
    /// Takes an observation, and returns whether it is new.
    fn update(&mut self, at: Nanos, epoch: Epoch, service: &ServiceState) -> bool {
        // A first start, a start after `baton group stop` and the adoption after a reload are not outages.
        let expected = self.service == ServiceState::Off && *service == ServiceState::Starting;
        if expected || epoch < self.epoch || (epoch == self.epoch && *service == self.service) {
            return false;
        }
        self.since = if self.service.is_outage() && service.is_outage() { self.since.min(at) } else { at };
        (self.epoch, self.service) = (epoch, service.clone());
        true
    }

    fn report(&self, now: Nanos, group: &GroupId) -> ServiceReport {
        let for_ns = now.saturating_sub(self.since);
        ServiceReport { group: group.clone(), epoch: self.epoch, service: self.service.clone(), for_ns }
    }

    /// An outage with this cause, unless the epoch already has one. The first cause is the interesting one.
    fn down(&self, epoch: Epoch, at: Nanos, cause: impl FnOnce() -> ServiceState) -> Option<(Nanos, ServiceState)> {
        (self.epoch != epoch || !self.service.is_outage()).then(|| (at, cause()))
    }
}

impl ServiceWatch {
    /// Creates the watch for the configured groups.
    pub fn new<'a>(groups: impl IntoIterator<Item = &'a GroupId>) -> Self {
        Self { groups: groups.into_iter().map(|id| (id.clone(), Known::default())).collect(), ..Self::default() }
    }

    /// Records that the executor has started all resources of a group.
    pub(super) fn started(&mut self, group: &GroupId, epoch: Epoch) {
        if let Some(known) = self.groups.get_mut(group) {
            known.started = epoch;
        }
    }
}

impl Driver {
    /// Records changes since the last call. Runs after the core's commands have been carried out.
    pub(super) fn observe_service(&mut self, now: Nanos) {
        // Until then the cluster state is being replayed.
        if !self.core.is_started() {
            return;
        }
        self.observe_quorum(now);
        let mut groups = std::mem::take(&mut self.observed.service.groups);
        for (id, known) in &mut groups {
            let Some(group) = self.core.state().groups.get(id) else { continue };
            if group.drain.is_some() {
                known.lossless = group.epoch;
            }
            let is_mine = group.owner == Some(self.me);
            let observed = if self.core.state().must_stop(id) {
                Some((now, ServiceState::Off))
            } else if is_mine {
                self.own_service(now, id, group, known)
            } else {
                self.remote_service(now, id, group, known)
            };
            if let Some((at, service)) = observed
                && known.update(at, group.epoch, &service)
            {
                if is_mine && service != ServiceState::Off {
                    self.observed.service.unsent.push(known.report(now, id));
                }
                self.recorder.service(at, id.clone(), group.epoch, service);
            }
        }
        self.observed.service.groups = groups;
        self.send_service_reports(now);
    }

    /// The state of a group that this node owns, and since when; `None` if it is unchanged.
    fn own_service(
        &self,
        now: Nanos,
        id: &GroupId,
        group: &GroupState,
        known: &Known,
    ) -> Option<(Nanos, ServiceState)> {
        let (tables, epoch) = (self.gate.kernel.tables(), group.epoch);
        let was_up = known.epoch == epoch && known.service == ServiceState::Up;
        let lease_end = tables.lease_end();
        if lease_end <= now && known.service != ServiceState::Off {
            return known.down(epoch, lease_end, || match self.observed.lease_log.cut_off {
                true => ServiceState::Down(NO_QUORUM.to_owned()),
                false => ServiceState::Down(format!("{} lost its lease", self.me.name())),
            });
        }
        let runs = known.started == epoch && (was_up || self.core.is_running(id));
        match tables.gates().state(self.gate.slots.of(id)?).1 {
            GateRole::Drain { .. } => None,
            GateRole::Owner { .. } if runs && lease_end > now => {
                let run = self.observed.runs.get(id).filter(|run| run.epoch == Some(epoch));
                let is_up = |state| matches!(state, RunState::Running | RunState::Replica | RunState::Unmanaged);
                let missing = run.into_iter().flat_map(|run| &run.resources).filter(|r| !r.optional && !is_up(r.state));
                // Prefer the resource that failed to those that are only restarted with it.
                let Some(resource) = missing.min_by_key(|r| r.last_error.is_none()) else {
                    return Some((now, ServiceState::Up));
                };
                known.down(epoch, now, || match &resource.last_error {
                    Some(error) if resource.failures > 0 => ServiceState::Failed(shorten(error)),
                    _ => ServiceState::Down(format!("{id}/{} was not running", resource.name)),
                })
            }
            _ if was_up => Some((now, ServiceState::Down(format!("{id} was stopped on {}", self.me.name())))),
            _ if known.lossless == epoch => None,
            _ => known.down(epoch, now, || ServiceState::Starting),
        }
    }

    /// What can be concluded about another node's group without a report; `None` if nothing can.
    fn remote_service(
        &self,
        now: Nanos,
        id: &GroupId,
        group: &GroupState,
        known: &Known,
    ) -> Option<(Nanos, ServiceState)> {
        let Some(owner) = group.owner else {
            return known.down(group.epoch, now, || match group.cause {
                Cause::Initial | Cause::Order => ServiceState::Starting,
                _ => ServiceState::Down("no node was eligible".to_owned()),
            });
        };
        if self.observed.service.quorum_lost_at.is_some() {
            let row = self.gate.kernel.tables().peer_view(owner);
            let is_heard = self.is_heard(now, owner);
            // The kernels of members whose agents have died keep renewing the owner's lease.
            if !is_heard || !row.holds_lease {
                let since = if is_heard { now } else { self.served_until(now, owner) };
                return known.down(group.epoch, since, || ServiceState::Down(NO_QUORUM.to_owned()));
            }
        }
        // An older agent sends no reports, so its start is taken to be immediate.
        let is_older = self.core.report_of(owner).is_some() && !self.supports_events(owner);
        (is_older && self.core.state().unfenced(id).is_none()).then_some((now, ServiceState::Up))
    }

    /// Estimates when an unreachable node stopped serving. If only its agent died, its kernel served until the
    /// lease expired. Otherwise the last heartbeat is the last sign of life.
    fn served_until(&self, now: Nanos, node: VoterId) -> Nanos {
        let row = self.gate.kernel.tables().peer_view(node);
        let lease_end = row.last_seen + self.core.state().lease_ns;
        if row.last_seen == 0 { now } else { row.host_seen.clamp(row.last_seen, lease_end).min(now) }
    }

    /// Records that a group was taken from an unreachable owner, which could not report the outage.
    pub(super) fn owner_lost(&mut self, now: Nanos, group: &GroupId, ended: Epoch, owner: VoterId) {
        if owner != self.me {
            let service = ServiceState::Down(format!("{} was unreachable", owner.name()));
            self.set_service(self.served_until(now, owner), group, ended, service);
        }
    }

    /// Records a failure that makes this node release a group.
    pub(super) fn group_failed(
        &mut self,
        now: Nanos,
        group: &GroupId,
        epoch: Epoch,
        kind: fn(String) -> ServiceState,
        error: &str,
    ) {
        if self.set_service(now, group, epoch, kind(shorten(error))) {
            let watch = &mut self.observed.service;
            watch.unsent.extend(watch.groups.get(group).map(|known| known.report(now, group)));
        }
    }

    /// Takes the reports of another node.
    pub(super) fn service_reported(&mut self, now: Nanos, reports: Vec<ServiceReport>) {
        for ServiceReport { group, epoch, service, for_ns } in reports {
            if !self.core.state().must_stop(&group) {
                self.set_service(now.saturating_sub(for_ns), &group, epoch, service);
            }
        }
    }

    fn set_service(&mut self, at: Nanos, group: &GroupId, epoch: Epoch, service: ServiceState) -> bool {
        let known = self.observed.service.groups.get_mut(group);
        let is_new = known.is_some_and(|known| known.update(at, epoch, &service));
        if is_new {
            self.recorder.service(at, group.clone(), epoch, service);
        }
        is_new
    }

    fn send_service_reports(&mut self, now: Nanos) {
        let reports = self.facts.peers.iter().filter_map(|peer| self.core.report_of(*peer));
        let incarnations = reports.fold(0, |sum, report| report.incarnation.wrapping_add(sum));
        let peers = (self.core.unreachable_mask(), self.core.disconnected_mask(), incarnations);
        let watch = &mut self.observed.service;
        let mut reports = std::mem::take(&mut watch.unsent);
        if std::mem::replace(&mut watch.peers, peers) != peers || !reports.is_empty() {
            (watch.repeat_at, watch.repeat_interval) = (now + REPEAT_MIN, REPEAT_MIN);
        } else if now >= watch.repeat_at {
            watch.repeat_interval = (2 * watch.repeat_interval).clamp(REPEAT_MIN, REPEAT_MAX);
            watch.repeat_at = now + watch.repeat_interval;
            let is_mine = |id: &GroupId, known: &Known| {
                let group = self.core.state().groups.get(id);
                group.is_some_and(|group| group.owner == Some(self.me) && group.epoch == known.epoch)
            };
            let mine =
                watch.groups.iter().filter(|(id, known)| known.service != ServiceState::Off && is_mine(id, known));
            reports.extend(mine.map(|(id, known)| known.report(now, id)));
        }
        if !reports.is_empty() {
            self.broadcast(now, &PeerMessage::Service(reports));
        }
    }

    /// Records the loss and the return of the majority. A leader election alone is not a loss of quorum.
    fn observe_quorum(&mut self, now: Nanos) {
        let members = || self.core.state().members();
        let unreachable = || members().filter(|member| *member != self.me && !self.is_heard(now, *member));
        let all = members().count();
        let has_quorum = all - unreachable().count() >= majority(all) || self.raft.quorum.holds_tie_breaker();
        match (has_quorum, self.observed.service.quorum_lost_at) {
            (false, None) => {
                let text = format!("cannot reach {}", names::list(unreachable()));
                self.recorder.notice(Notice::new(NoticeKind::QuorumLost, text));
                self.observed.service.quorum_lost_at = Some(now);
            }
            (true, Some(lost_at)) => {
                let text = format!("there was no quorum for {}", brief(now.saturating_sub(lost_at)));
                self.recorder.notice(Notice::new(NoticeKind::QuorumRestored, text));
                self.observed.service.quorum_lost_at = None;
            }
            _ => {}
        }
    }

    /// Whether a member's heartbeats arrive, by the same measure as in `baton status`.
    fn is_heard(&self, now: Nanos, member: VoterId) -> bool {
        let timing = &self.facts.config.shared.timing;
        let last_seen = self.gate.kernel.tables().peer_view(member).last_seen;
        now.saturating_sub(last_seen.max(self.facts.started)) <= self.core.hold_ns().max(5 * timing.interval_ns)
    }

    /// Whether a member's agent can read the messages about downtime and events.
    fn supports_events(&self, member: VoterId) -> bool {
        self.core.report_of(member).is_some_and(|report| report.protocol >= Protocol::EVENTS)
    }

    fn broadcast(&self, now: Nanos, message: &PeerMessage) {
        for peer in self.facts.peers.iter().filter(|peer| self.supports_events(**peer) && self.is_heard(now, **peer)) {
            self.send(*peer, message);
        }
    }

    /// Tells all members who is about to move groups, so that their records name the operator.
    pub(super) fn announce_move(&self, now: Nanos, request: MoveRequest) {
        self.broadcast(now, &PeerMessage::MoveRequest(request.clone()));
        self.recorder.request(request);
    }

    /// The other members, each with the reason why it cannot be asked for its events, if there is one.
    pub(super) fn event_sources(&self, now: Nanos) -> Vec<(VoterId, Option<&'static str>)> {
        let obstacle = |peer: VoterId| {
            if !self.is_heard(now, peer) || self.core.report_of(peer).is_none() {
                Some("unreachable")
            } else {
                (!self.supports_events(peer)).then_some("runs an older version")
            }
        };
        self.facts.peers.iter().map(|peer| (*peer, obstacle(*peer))).collect()
    }
}

/// Limits the length of an error. Quoted program output that is cut off stays hidden on the status page.
fn shorten(error: &str) -> String {
    error.chars().take(ERROR_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_is_an_outage_only_if_the_group_was_served_before() {
        let mut known = Known::default();
        assert!(!known.update(10, 1, &ServiceState::Starting));
        assert!(known.update(20, 1, &ServiceState::Up) && !known.update(30, 1, &ServiceState::Up));
        assert!(known.update(40, 2, &ServiceState::Starting));
    }

    #[test]
    fn a_report_covers_the_whole_outage_and_an_old_epoch_is_ignored() {
        let mut known = Known::default();
        known.update(10, 1, &ServiceState::Up);
        known.update(100, 1, &ServiceState::Down(NO_QUORUM.into()));
        assert_eq!(known.down(1, 120, || ServiceState::Starting), None);
        known.update(150, 2, &ServiceState::Starting);
        assert!(!known.update(160, 1, &ServiceState::Up));
        let report = known.report(200, &GroupId::new("web"));
        assert_eq!((report.epoch, report.service, report.for_ns), (2, ServiceState::Starting, 100));
    }
}
