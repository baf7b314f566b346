//! Connects [`baton_cluster::service::Watch`] to the snapshots, the other members and the event
//! history. It also records when the quorum is lost and restored.

mod local;

use std::{collections::BTreeMap, time::Duration};

use self::local::LocalGroups;
use crate::{
    components::{Action, Component, Context, Event},
    node::Snapshot,
    peer_message::PeerMessage,
};
use baton_cluster::{
    command::ClusterEvent,
    entry::MoveReason,
    ids::{GroupId, Nanos, VoterId},
    names,
    protocol::Protocol,
    service::{Change, Observation, Service, ServiceReport, ServiceState, Watch},
    time::{Instant, nanos},
};
use baton_config::{Group, duration::brief};
use baton_telemetry::notice::{Notice, NoticeKind};

/// Number of characters of an error that are reported.
const ERROR_MAX: usize = 500;

/// What this member knows about the service of all groups.
#[derive(Debug, Default)]
pub struct ServiceWatch {
    watch: Watch,
    local: LocalGroups,
    quorum_lost_at: Option<Instant>,
}

impl Component for ServiceWatch {
    fn on_event(&mut self, event: &Event, context: &mut Context<'_>) {
        let now = Instant::from_nanos(context.now);
        match event {
            Event::ConfigChanged => {
                let groups = &context.snapshot.config().shared.groups;
                self.watch.configure(now, groups.keys());
                self.local.retain(groups);
            }
            Event::GroupStarted(group, epoch) => self.local.record_start(group, *epoch),
            Event::GroupFailed(group, epoch, failure) => {
                let failure = match failure {
                    ServiceState::Failed(error) => ServiceState::Failed(shorten(error)),
                    ServiceState::StartFailed(error) => ServiceState::StartFailed(shorten(error)),
                    other => other.clone(),
                };
                self.watch.on_failure(now, group, *epoch, failure);
            }
            Event::Cluster(ClusterEvent::LogsDiverged(other)) => {
                let text = format!(
                    "{} had also run alone; whether both ever served at the same time is unknown",
                    other.name()
                );
                context.act(Action::Notice(Notice::new(NoticeKind::LogsDiverged, text)));
            }
            Event::Cluster(ClusterEvent::SplitBrainEnded(other)) => {
                let text = format!("both nodes served at the same time; {} has given way", other.name());
                context.act(Action::Notice(Notice::new(NoticeKind::SplitBrain, text)));
            }
            Event::Cluster(event) => {
                self.watch.on_cluster_event(event);
                record_failing_checks(context, event);
            }
            Event::Peer(from, message) => match &**message {
                PeerMessage::Service(reports) => self.receive(context, *from, reports),
                PeerMessage::MoveRequest(request) => context.act(Action::RecordMoveRequest(request.clone())),
                _ => {}
            },
            _ => {}
        }
    }

    fn update(&mut self, context: &mut Context<'_>) {
        let snapshot = context.snapshot;
        // Until then, the cluster state is being replayed.
        if snapshot.core.is_started() {
            self.observe_quorum(context);
        }
        self.local.check_vips(snapshot);
        let hosts_seen = hosts_seen(snapshot);
        self.watch
            .observe(&observation(snapshot, &hosts_seen), |id, verdict| self.local.describe(context, id, verdict));
        for (group, change) in self.watch.take_changes() {
            context.act(Action::RecordService(group, change));
        }
        // This thread may lag behind the snapshot, so the ages count until the present time.
        let reports = self.watch.take_reports(Instant::from_nanos(context.now), snapshot.core.settings().incarnation);
        if !reports.is_empty() {
            for peer in snapshot.event_receivers() {
                context.send(peer, PeerMessage::Service(reports.clone()));
            }
        }
    }
}

impl ServiceWatch {
    pub fn verdict(&self, group: &GroupId) -> Service {
        self.watch.verdict(group)
    }

    /// For how long the present owner has had the group, if this agent knows that.
    pub fn owned_for(&self, now: Nanos, group: &GroupId) -> Option<Duration> {
        Some(Instant::from_nanos(now).since(self.watch.owned_since(group)?))
    }

    fn receive(&mut self, context: &mut Context<'_>, from: VoterId, reports: &[ServiceReport]) {
        let snapshot = context.snapshot;
        let hosts_seen = hosts_seen(snapshot);
        let seen = observation(snapshot, &hosts_seen);
        for report in reports {
            self.watch.on_report(&seen, Instant::from_nanos(context.now), from, report);
            // Later versions report their reachability instead.
            if report.service == ServiceState::Up
                && !snapshot.supports(from, Protocol::OPERATIONS)
                && !snapshot.core.state().must_stop(&report.group)
                && snapshot.config().shared.groups.get(&report.group).is_some_and(Group::has_confirmed_path)
            {
                context.act(Action::Announced(report.group.clone(), report.epoch));
            }
        }
    }

    /// Records the loss and the return of the majority. A leader election alone is not a loss of
    /// quorum.
    fn observe_quorum(&mut self, context: &mut Context<'_>) {
        let snapshot = context.snapshot;
        let now = Instant::from_nanos(snapshot.now());
        match (snapshot.core.quorum().has_majority(), self.quorum_lost_at) {
            (false, None) => {
                self.quorum_lost_at = Some(now);
                let missing: Vec<_> = snapshot.peers().filter(|peer| !snapshot.receives_heartbeats(*peer)).collect();
                let text = if missing.is_empty() {
                    "too few agents respond".to_owned()
                } else {
                    format!("cannot reach {}", names::list(missing))
                };
                context.act(Action::Notice(Notice::new(NoticeKind::QuorumLost, text)));
            }
            (true, Some(lost_at)) => {
                self.quorum_lost_at = None;
                let text = format!("there was no quorum for {}", brief(nanos(now.since(lost_at))));
                context.act(Action::Notice(Notice::new(NoticeKind::QuorumRestored, text)));
            }
            (true, None) | (false, Some(_)) => {}
        }
    }
}

/// Names the checks from which a group escapes, for the record of that move.
fn record_failing_checks(context: &mut Context<'_>, event: &ClusterEvent) {
    let core = &context.snapshot.core;
    let (ClusterEvent::Moving { group: id, .. } | ClusterEvent::OwnerChanged { group: id, .. }) = event else { return };
    let Some(group) = core.state().groups.get(id) else { return };
    // The snapshot may show the move in progress, or already complete.
    let (owner, epoch) = match (event, group.movement) {
        (_, Some(movement)) if movement.reason == MoveReason::Checks => (movement.from, group.epoch),
        (ClusterEvent::OwnerChanged { from: Some(from), epoch, .. }, _) if group.reason == MoveReason::Checks => {
            (*from, epoch.saturating_sub(1))
        }
        _ => return,
    };
    let mut checks = Vec::new();
    for check in core.failing_checks(owner, id) {
        checks.push(format!("{id}/{}", check.name));
    }
    if !checks.is_empty() {
        let failure = ServiceState::Failed(shorten(&checks.join(", ")));
        context.act(Action::RecordService(id.clone(), Change::Failed(epoch, failure)));
    }
}

fn hosts_seen(snapshot: &Snapshot) -> BTreeMap<VoterId, Instant> {
    snapshot.datapath.peers.iter().map(|(id, peer)| (*id, Instant::from_nanos(peer.host_seen))).collect()
}

fn observation<'a>(snapshot: &'a Snapshot, hosts_seen: &'a BTreeMap<VoterId, Instant>) -> Observation<'a> {
    Observation {
        now: Instant::from_nanos(snapshot.now()),
        core: &snapshot.core,
        view: &snapshot.view,
        lease_end: Instant::from_nanos(snapshot.datapath.lease_end),
        lease_missed: Instant::from_nanos(snapshot.datapath.lease_missed),
        stall_ended: snapshot.datapath.stall_ended.map(Instant::from_nanos),
        hosts_seen,
    }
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
    use baton_cluster::ids::MILLISECOND;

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
}
