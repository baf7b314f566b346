//! The thread that runs the components and performs their actions.

use std::{collections::BTreeMap, io, sync::Arc};

use tokio::{
    sync::{OwnedSemaphorePermit, mpsc, watch},
    task::coop,
};
use tracing::warn;

use super::{Action, Bulletin, Component, Context, Event, Facts, Sources, facts::GroupFacts};
use crate::{
    drains::{Drains, StaleConnections},
    groups::attributes::InstanceWatch,
    health::{
        rejected_traffic::{self, RejectedTraffic},
        scores::Scores,
    },
    node::{NodeHandle, Snapshot},
    reachability::{Assessor, Conflicts, NeighborListener, examine, probe_vips, read_traffic},
    recovery::ConnectionRecovery,
    requests::{resource_requests::ResourceRequests, run_queries::RunQueries},
    service_watch::ServiceWatch,
};
use baton_backplane::heartbeat::HeartbeatState;
use baton_cluster::{
    ids::{GroupId, MILLISECOND, Nanos},
    service::Service,
};
use baton_host::{clock, tasks, timer::Timer, workers};
use baton_kernel::Enforcement;
use baton_node::Input;
use baton_telemetry::{recorder::Recorder, run::GroupRun};

/// The most updates in flight. If the queue is full, the core thread skips snapshots and keeps the
/// events and calls for a later one.
const UPDATES_MAX: usize = 16;
/// The longest time for which an update without news waits.
const IDLE_WAIT: Nanos = 1_000 * MILLISECOND;

/// A function that another thread runs on the components; see [`NodeHandle::call`].
pub type Call = Box<dyn FnOnce(&mut Components, &mut Context<'_>) + Send>;

/// A snapshot, with the events and calls that preceded it.
pub struct Update {
    pub snapshot: Arc<Snapshot>,
    pub events: Vec<(Nanos, Event)>,
    pub calls: Vec<(Call, OwnedSemaphorePermit)>,
}

/// The way to the components' thread, which exits when this is dropped.
pub struct Updates {
    pub queue: mpsc::Sender<Update>,
    /// Wakes the thread, which the queue does not.
    pub news: watch::Sender<()>,
}

pub struct Components {
    service: ServiceWatch,
    rejected_traffic: RejectedTraffic,
    reachability: Assessor,
    conflicts: Conflicts,
    scores: Scores,
    stale_connections: StaleConnections,
    recovery: ConnectionRecovery,
    instances: InstanceWatch,
    pub resource_requests: ResourceRequests,
    pub run_queries: RunQueries,
    sources: Arc<Sources>,
}

impl Components {
    fn new(sources: Sources) -> Self {
        let (tables, channel) = (sources.kernel.tables(), Arc::clone(&sources.channel));
        let gate = (sources.kernel.enforcement() == Enforcement::Bpf).then(|| Arc::clone(&tables));
        let traffic = move |slot, epoch| read_traffic(gate.as_ref()?, slot, epoch);
        Self {
            service: ServiceWatch::default(),
            rejected_traffic: RejectedTraffic::new(move || rejected_traffic::count(&tables, &channel)),
            reachability: Assessor::new(traffic),
            conflicts: Conflicts::default(),
            scores: Scores::default(),
            stale_connections: StaleConnections::default(),
            recovery: ConnectionRecovery::new(sources.recovery.clone()),
            instances: InstanceWatch::default(),
            resource_requests: ResourceRequests::default(),
            run_queries: RunQueries::default(),
            sources: Arc::new(sources),
        }
    }

    fn all(&mut self) -> [&mut dyn Component; 10] {
        [
            &mut self.service,
            &mut self.rejected_traffic,
            &mut self.reachability,
            &mut self.conflicts,
            &mut self.scores,
            &mut self.stale_connections,
            &mut self.recovery,
            &mut self.instances,
            &mut self.resource_requests,
            &mut self.run_queries,
        ]
    }
}

/// Starts the thread. It passes each snapshot on to `subscribers` once the components have handled it.
pub fn spawn(
    sources: Sources,
    node: NodeHandle,
    recorder: Recorder,
    drains: Drains,
    subscribers: watch::Sender<Option<Arc<Snapshot>>>,
) -> io::Result<Updates> {
    let runtime = workers::runtime()?;
    let timer = {
        let _context = runtime.enter();
        Timer::new()?
    };
    let (queue, updates) = mpsc::channel(UPDATES_MAX);
    let (news, wakes) = watch::channel(());
    let heartbeats = Arc::clone(&sources.heartbeats);
    let host = Host {
        heartbeats,
        components: Components::new(sources),
        runs: Arc::default(),
        listener: None,
        node,
        recorder,
        drains,
    };
    workers::COMPONENTS
        .spawn_once(move || workers::block_on(&runtime, host.run(updates, wakes, subscribers, timer)))?;
    Ok(Updates { queue, news })
}

struct Host {
    heartbeats: Arc<HeartbeatState>,
    components: Components,
    runs: Arc<BTreeMap<GroupId, GroupRun>>,
    listener: Option<NeighborListener>,
    node: NodeHandle,
    recorder: Recorder,
    drains: Drains,
}

impl Host {
    async fn run(
        mut self,
        mut updates: mpsc::Receiver<Update>,
        mut news: watch::Receiver<()>,
        subscribers: watch::Sender<Option<Arc<Snapshot>>>,
        timer: Timer,
    ) {
        let mut last: Option<Arc<Snapshot>> = None;
        loop {
            let mut is_due = false;
            if updates.is_empty() {
                let deadlines = self.components.all().into_iter().filter_map(|component| component.deadline());
                // This fails only for an invalid time, and the next news end the wait in any case.
                timer.arm(Some(deadlines.fold(clock::now() + IDLE_WAIT, Nanos::min))).ok();
                tokio::select! {
                    biased;
                    changed = news.changed() => if changed.is_err() && updates.is_empty() { return },
                    Ok(()) = timer.fired() => is_due = true,
                }
            }
            let repeat =
                || Some(Update { snapshot: last.clone().filter(|_| is_due)?, events: Vec::new(), calls: Vec::new() });
            let Some(Update { snapshot, mut events, calls }) = updates.try_recv().ok().or_else(repeat) else {
                continue;
            };
            // The tasks of this thread run between two updates too.
            coop::consume_budget().await;
            let previous = last.replace(Arc::clone(&snapshot));
            let is_new = previous.as_ref().is_none_or(|previous| !Arc::ptr_eq(previous, &snapshot));
            if previous.is_none_or(|previous| !Arc::ptr_eq(&previous.active.config, &snapshot.active.config)) {
                events.insert(0, (snapshot.now(), Event::ConfigChanged));
            }
            for (at, event) in &events {
                self.handle(&snapshot, *at, event);
            }
            if events.is_empty() && calls.is_empty() && !updates.is_empty() {
                // Only the accounting of downtime needs every snapshot.
                self.with_context(&snapshot, clock::now(), |components, context| components.service.update(context));
                continue;
            }
            self.with_context(&snapshot, clock::now(), |components, context| {
                components.all().into_iter().for_each(|component| component.update(context));
            });
            // A caller finds facts that are at least as new as its snapshot.
            self.node.board.publish(Bulletin { facts: Arc::new(self.facts(&snapshot)), events });
            for (call, _permit) in calls {
                self.with_context(&snapshot, clock::now(), call);
            }
            if is_new {
                subscribers.send_replace(Some(snapshot));
            }
        }
    }

    fn facts(&self, snapshot: &Arc<Snapshot>) -> Facts {
        let Components { service, conflicts, scores, reachability, .. } = &self.components;
        let config = snapshot.config();
        let mut groups = BTreeMap::new();
        for (id, group) in &config.shared.groups {
            let facts = GroupFacts {
                state: if config.is_trial() { Service::Trial } else { service.verdict(id) },
                owned_for: service.owned_for(snapshot.now(), id),
                failed_checks: scores.failed_checks(group),
                probe: reachability.probe_status(snapshot, id),
                conflicts: conflicts.count(id),
            };
            groups.insert(id.clone(), facts);
        }
        Facts {
            snapshot: Arc::clone(snapshot),
            runs: Arc::clone(&self.runs),
            groups,
            claims: conflicts.recent(snapshot.now()),
            rejected_traffic: self.components.rejected_traffic.clone(),
            connections: self.components.recovery.clone(),
            sources: Arc::clone(&self.components.sources),
        }
    }

    fn handle(&mut self, snapshot: &Arc<Snapshot>, at: Nanos, event: &Event) {
        self.with_context(snapshot, at, |components, context| {
            components.all().into_iter().for_each(|component| component.on_event(event, context));
        });
        let tables = || self.components.sources.kernel.tables();
        match event {
            Event::Run(group, run) => drop(Arc::make_mut(&mut self.runs).insert(group.clone(), run.clone())),
            Event::ConfigChanged => {
                Arc::make_mut(&mut self.runs).retain(|group, _| snapshot.config().shared.groups.contains_key(group));
                let listener = NeighborListener::start(
                    &snapshot.active,
                    tables(),
                    Arc::clone(&self.heartbeats),
                    self.node.clone(),
                );
                self.listener = listener.inspect_err(|error| warn!(%error, "cannot watch for VIP conflicts")).ok();
            }
            _ => {}
        }
    }

    /// Runs a function on the components, and performs the actions that it adds.
    fn with_context(
        &mut self,
        snapshot: &Arc<Snapshot>,
        now: Nanos,
        function: impl FnOnce(&mut Components, &mut Context<'_>),
    ) {
        let mut actions = Vec::new();
        function(&mut self.components, &mut Context { now, snapshot, runs: &self.runs, actions: &mut actions });
        for action in actions {
            match action {
                Action::Send(to, message) => self.node.send_message(to, &message),
                Action::Group(group, event) => self.node.send(Input::Group(group, event)),
                Action::Publish(source, conditions) => self.node.send(Input::Conditions(source, conditions)),
                Action::Job(job) => self.node.send_job(job),
                Action::Emit(event) => self.node.emit(event),
                Action::Mark(at, mark) => self.recorder.mark(at, mark),
                Action::Notice(notice) => self.recorder.notice(notice),
                Action::RecordService(group, change) => self.recorder.service(group, change),
                Action::RecordMoveRequest(request) => self.recorder.request(request),
                Action::Probe(owner, request) => {
                    let node = self.node.clone();
                    let reply =
                        probe_vips(Arc::clone(&snapshot.active), self.components.sources.kernel.tables(), request);
                    tasks::spawn(async move { node.emit(Event::Probed(owner, reply.await)) });
                }
                Action::Examine(examination) => {
                    let node = self.node.clone();
                    let observation = examine(examination, Arc::clone(&snapshot.active.config));
                    tasks::spawn(async move { node.emit(Event::Examined(observation.await)) });
                }
                Action::Reachability(found) => self.node.send(Input::Reachability(found)),
                Action::ResetConnections(group) => self.drains.lost(group),
                Action::Announced(group, epoch) => self.drains.announced(group, epoch),
            }
        }
    }
}
