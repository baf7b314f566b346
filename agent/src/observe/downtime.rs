//! Observes whether each group is served and whether there is a quorum, for the event history.
//!
//! Only the owner knows when a group stops and starts serving, so it reports each change to the
//! other members. Nothing here influences a decision, and a lost report is repeated later.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::lease_log::{self, Loss};
use crate::{
    components::{Action, Component, Context, Event},
    node::Snapshot,
    peer_message::PeerMessage,
};
use baton_cluster::{
    backoff::Backoff,
    command::{ClusterEvent, GateRole},
    entry::Cause,
    ids::{Epoch, GroupId, MILLISECOND, Nanos, VoterId},
    names,
    protocol::Protocol,
    state::GroupState,
    timing::majority,
};
use baton_config::{Group, duration::brief};
use baton_telemetry::{
    notice::{Notice, NoticeKind},
    outage::ServiceState,
    run::{ResourceClass, ResourceState, RunState},
};

/// The owner repeats its reports soon after a change, and then at growing intervals.
const REPEAT: Backoff<Nanos> = Backoff { first: 250 * MILLISECOND, longest: 10_000 * MILLISECOND };
/// Number of characters of an error that are reported.
const ERROR_MAX: usize = 500;
const NO_QUORUM: &str = "no quorum";

/// An owner's report about one group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ServiceReport {
    group: GroupId,
    epoch: Epoch,
    service: ServiceState,
    /// For how long the group has been served, or not served. The members' clocks are not
    /// comparable.
    for_ns: Nanos,
}

/// What this member knows about the service of all groups.
#[derive(Debug, Default)]
pub struct ServiceWatch {
    groups: BTreeMap<GroupId, Known>,
    /// Changes that the other members have not been sent yet. Their ages are computed when they are
    /// sent, because this thread may lag behind the events.
    unsent: Vec<(GroupId, Known)>,
    /// A summary of the peers' state. When it changes, a peer may have missed a report.
    peers: (u16, u16, u64),
    repeat_at: Nanos,
    repeat_interval: Nanos,
    quorum_lost_at: Option<Nanos>,
    /// Whether the lease ended for lack of a quorum. `None` while it is held.
    is_cut_off: Option<bool>,
}

#[derive(Clone, Debug, Default)]
struct Known {
    epoch: Epoch,
    service: ServiceState,
    /// When the group last went from served to not served, or back.
    since: Nanos,
    /// The last epoch whose start finished on this node.
    started: Epoch,
    /// The last epoch that began with a lossless move. Clients are served while such a start is in
    /// progress.
    lossless: Epoch,
}

impl Known {
    /// Takes an observation, and returns whether it is new.
    fn update(&mut self, at: Nanos, epoch: Epoch, service: &ServiceState) -> bool {
        // A first start, a start after `baton group stop` and the adoption after a reload are not
        // outages.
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

    /// An outage with this cause, unless the epoch already has one. The first cause is the
    /// interesting one.
    fn down(&self, epoch: Epoch, at: Nanos, cause: impl FnOnce() -> ServiceState) -> Option<(Nanos, ServiceState)> {
        (self.epoch != epoch || !self.service.is_outage()).then(|| (at, cause()))
    }
}

impl Component for ServiceWatch {
    fn on_event(&mut self, event: &Event, context: &mut Context<'_>) {
        let (snapshot, now) = (context.snapshot, context.now);
        match event {
            Event::ConfigChanged => {
                let mut previous = std::mem::take(&mut self.groups);
                let configured = snapshot.config().shared.groups.keys();
                self.groups = configured.map(|id| (id.clone(), previous.remove(id).unwrap_or_default())).collect();
            }
            Event::GroupStarted(group, epoch) => {
                self.groups.get_mut(group).into_iter().for_each(|known| known.started = *epoch)
            }
            Event::GroupFailed(group, epoch, service) => {
                let service = match service {
                    ServiceState::Failed(error) => ServiceState::Failed(shorten(error)),
                    ServiceState::StartFailed(error) => ServiceState::StartFailed(shorten(error)),
                    other => other.clone(),
                };
                if self.set(now, group, *epoch, service, context) {
                    self.unsent.extend(self.groups.get(group).map(|known| (group.clone(), known.clone())));
                }
            }
            Event::Cluster(ClusterEvent::SplitBrainEnded(other)) => {
                let text = format!("both nodes ran alone; {} sets its Raft log aside", other.name());
                context.act(Action::Notice(Notice::new(NoticeKind::SplitBrain, text)));
            }
            // An unreachable owner cannot report its outage.
            Event::Cluster(ClusterEvent::OwnerChanged {
                group,
                epoch,
                from: Some(owner),
                cause: Cause::Unreachable,
                ..
            }) if *owner != snapshot.me() => {
                let service = ServiceState::Down(format!("{} was unreachable", owner.name()));
                self.set(served_until(snapshot, *owner).min(now), group, epoch.saturating_sub(1), service, context);
            }
            Event::Peer(from, message) => match &**message {
                PeerMessage::Service(reports) => {
                    for report in reports.iter().filter(|report| !snapshot.core.state().must_stop(&report.group)) {
                        if report.service == ServiceState::Up
                            && snapshot.config().shared.groups.get(&report.group).is_some_and(Group::has_confirmed_path)
                            && !snapshot.supports(*from, Protocol::OPERATIONS)
                        {
                            // Later versions report their reachability instead.

                            context.act(Action::Announced(report.group.clone(), report.epoch));
                        }
                        self.set(
                            now.saturating_sub(report.for_ns),
                            &report.group,
                            report.epoch,
                            report.service.clone(),
                            context,
                        );
                    }
                }
                PeerMessage::MoveRequest(request) => context.act(Action::RecordMoveRequest(request.clone())),
                _ => {}
            },
            _ => {}
        }
    }

    fn update(&mut self, context: &mut Context<'_>) {
        let (snapshot, now) = (context.snapshot, context.snapshot.now());
        if snapshot.holds_lease() {
            self.is_cut_off = None;
        } else if self.is_cut_off.is_none() {
            self.is_cut_off = Some(matches!(lease_log::cause(snapshot), Loss::CutOff(_)));
        }
        // Until then the cluster state is being replayed.
        if !snapshot.core.is_started() {
            return;
        }
        self.observe_quorum(context);
        for (id, known) in &mut self.groups {
            let Some(group) = snapshot.core.state().groups.get(id) else { continue };
            if group.drain.is_some() {
                known.lossless = group.epoch;
            }
            let is_mine = group.owner == Some(snapshot.me());
            let observed = if snapshot.core.state().must_stop(id) {
                Some((now, ServiceState::Off))
            } else if is_mine {
                own_service(context, id, group.epoch, known, self.is_cut_off == Some(true))
            } else {
                remote_service(snapshot, id, group, known, self.quorum_lost_at.is_none())
            };
            if let Some((at, service)) = observed
                && known.update(at, group.epoch, &service)
            {
                if is_mine && service != ServiceState::Off {
                    self.unsent.push((id.clone(), known.clone()));
                }
                context.act(Action::RecordService(at, id.clone(), group.epoch, service));
            }
        }
        self.send_reports(context);
    }
}

impl ServiceWatch {
    /// Records a group's state, and returns whether it is new.
    fn set(
        &mut self,
        at: Nanos,
        group: &GroupId,
        epoch: Epoch,
        service: ServiceState,
        context: &mut Context<'_>,
    ) -> bool {
        let is_new = self.groups.get_mut(group).is_some_and(|known| known.update(at, epoch, &service));
        if is_new {
            context.act(Action::RecordService(at, group.clone(), epoch, service));
        }
        is_new
    }

    fn send_reports(&mut self, context: &mut Context<'_>) {
        let (snapshot, core, now) = (context.snapshot, &context.snapshot.core, context.now);
        let reports = snapshot.peers().filter_map(|peer| core.report_of(peer));
        let incarnations = reports.fold(0, |sum, report| report.incarnation.wrapping_add(sum));
        let peers = (core.unreachable_mask(), core.disconnected_mask(), incarnations);
        let mut reports: Vec<_> = self.unsent.drain(..).map(|(id, known)| known.report(now, &id)).collect();
        if std::mem::replace(&mut self.peers, peers) != peers || !reports.is_empty() {
            (self.repeat_at, self.repeat_interval) = (now + REPEAT.first, REPEAT.first);
        } else if now >= self.repeat_at {
            self.repeat_interval = REPEAT.after(self.repeat_interval);
            self.repeat_at = now + self.repeat_interval;
            let owned = self.groups.iter().filter(|(id, known)| snapshot.owned_epoch(id) == Some(known.epoch));
            reports.extend(
                owned.filter(|(_, known)| known.service != ServiceState::Off).map(|(id, known)| known.report(now, id)),
            );
        }
        for peer in snapshot.event_receivers().filter(|_| !reports.is_empty()) {
            context.send(peer, PeerMessage::Service(reports.clone()));
        }
    }

    /// Records the loss and the return of the majority. A leader election alone is not a loss of
    /// quorum.
    fn observe_quorum(&mut self, context: &mut Context<'_>) {
        let (snapshot, now) = (context.snapshot, context.snapshot.now());
        let members = || snapshot.core.state().members().chain(snapshot.core.state().being_replaced());
        let unreachable =
            || members().filter(|member| *member != snapshot.me() && !snapshot.receives_heartbeats(*member));
        let all = members().count();
        let has_quorum = all - unreachable().count() >= majority(all) || snapshot.view.tie_breaker.mine;
        let (kind, text) = match (has_quorum, self.quorum_lost_at) {
            (false, None) => (NoticeKind::QuorumLost, format!("cannot reach {}", names::list(unreachable()))),
            (true, Some(lost_at)) => {
                (NoticeKind::QuorumRestored, format!("there was no quorum for {}", brief(now - lost_at)))
            }
            _ => return,
        };
        self.quorum_lost_at = (!has_quorum).then_some(now);
        context.act(Action::Notice(Notice::new(kind, text)));
    }
}

fn has_providers(snapshot: &Snapshot, group: &GroupId) -> bool {
    snapshot.config().shared.groups.get(group).is_some_and(|group| !group.providers.is_empty())
}

/// Returns the state of a group that this node owns and when it began, or `None` if it is
/// unchanged.
fn own_service(
    context: &Context<'_>,
    id: &GroupId,
    epoch: Epoch,
    known: &Known,
    is_cut_off: bool,
) -> Option<(Nanos, ServiceState)> {
    let (snapshot, now, me) = (context.snapshot, context.snapshot.now(), context.snapshot.me().name());
    let was_up = known.epoch == epoch && known.service == ServiceState::Up;
    if !snapshot.holds_lease() && known.service != ServiceState::Off {
        let cause = if is_cut_off { NO_QUORUM.to_owned() } else { format!("{me} lost its lease") };
        return known.down(epoch, snapshot.datapath.lease_end, || ServiceState::Down(cause));
    }
    let runs = known.started == epoch && (was_up || snapshot.core.is_running(id));
    match snapshot.gate(id) {
        GateRole::Drain { .. } => None,
        GateRole::Owner { .. } if runs && snapshot.holds_lease() => {
            let run = context.runs.get(id).filter(|run| run.epoch == Some(epoch));
            if has_providers(snapshot, id) && run.is_none_or(|run| run.unconfirmed().is_some()) {
                // Until the first confirmation, the state from before the change of owner continues.
                let problem = run.and_then(|run| run.unconfirmed()).filter(|_| was_up)?;
                return known.down(epoch, now, || ServiceState::Down(shorten(&problem.to_string())));
            }
            let is_up = |state| matches!(state, RunState::Running | RunState::Replica | RunState::Unmanaged);
            // A check that a reload has added starts while the group is served.
            let is_new_check = |r: &ResourceState| was_up && r.class() == ResourceClass::Check && r.failures == 0;
            let resources = run.into_iter().flat_map(|run| &run.resources);
            let missing = resources.filter(|r| !r.optional && !is_up(r.state) && !is_new_check(r));
            // Prefer the resource that failed to those that are only restarted with it.
            let Some(resource) = missing.min_by_key(|resource| resource.last_error.is_none()) else {
                return Some((now, ServiceState::Up));
            };
            known.down(epoch, now, || match &resource.last_error {
                Some(error) if resource.failures > 0 => ServiceState::Failed(shorten(error)),
                _ => ServiceState::Down(format!("{id}/{} was not running", resource.name)),
            })
        }
        _ if was_up => Some((now, ServiceState::Down(format!("{id} was stopped on {me}")))),
        _ if known.lossless == epoch => None,
        _ => known.down(epoch, now, || ServiceState::Starting),
    }
}

/// Returns what can be concluded about another node's group without a report from that node.
fn remote_service(
    snapshot: &Snapshot,
    id: &GroupId,
    group: &GroupState,
    known: &Known,
    has_quorum: bool,
) -> Option<(Nanos, ServiceState)> {
    let now = snapshot.now();
    let Some(owner) = group.owner else {
        return known.down(group.epoch, now, || match group.cause {
            Cause::Initial | Cause::Request => ServiceState::Starting,
            _ => ServiceState::Down("no node was eligible".to_owned()),
        });
    };
    let is_reachable = snapshot.receives_heartbeats(owner);
    // The kernels of members whose agents have died keep renewing the owner's lease.
    if !(has_quorum || is_reachable && snapshot.peer(owner).holds_lease) {
        let since = if is_reachable { now } else { served_until(snapshot, owner) };
        return known.down(group.epoch, since, || ServiceState::Down(NO_QUORUM.to_owned()));
    }
    // An older agent sends no reports, so its start is taken to be immediate.
    let is_older = snapshot.core.report_of(owner).is_some() && !snapshot.supports(owner, Protocol::EVENTS);
    (is_older && snapshot.core.state().unfenced(id).is_none()).then_some((now, ServiceState::Up))
}

/// Estimates when an unreachable node stopped serving. If only its agent died, its kernel served
/// until the lease expired. Otherwise the last heartbeat is the last sign of life.
fn served_until(snapshot: &Snapshot, node: VoterId) -> Nanos {
    let (row, now) = (snapshot.peer(node), snapshot.now());
    let lease_end = row.last_seen + snapshot.core.state().lease_ns;
    if row.last_seen == 0 { now } else { row.host_seen.clamp(row.last_seen, lease_end).min(now) }
}

/// Limits the length of an error. Quoted program output that is cut off stays hidden on the status
/// page.
fn shorten(error: &str) -> String {
    error.chars().take(ERROR_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::components::testing::{Fixture, cluster, sent, web};

    #[test]
    fn a_report_includes_the_delay_of_the_thread_that_sends_it() {
        const DELAY: Nanos = 700 * MILLISECOND;
        let (mut node, mut watch) = (Fixture::new(&cluster()), ServiceWatch::default());
        node.deliver(&mut watch, Event::ConfigChanged);
        for event in [Event::GroupStarted(web(), 1), Event::GroupFailed(web(), 1, ServiceState::Failed("gone".into()))]
        {
            let ((), actions) = node.call(|context| {
                watch.on_event(&event, context);
                context.now += DELAY;
                watch.update(context);
            });
            let age = sent(actions).into_iter().find_map(|(_, message)| match message {
                PeerMessage::Service(reports) => Some(reports[0].for_ns),
                _ => None,
            });
            assert_eq!(age, Some(DELAY));
        }
    }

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
