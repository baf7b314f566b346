//! The thread that runs the components and performs their actions.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tracing::warn;

use super::{Action, Component, Context, Event};
use crate::{
    admin::{attributes::InstanceWatch, resource_requests::ResourceRequests, run_queries::RunQueries},
    drains::{Drains, StaleConnections},
    health::scores::Scores,
    network::gate_watch::GateWatch,
    node::{NodeHandle, Snapshot},
    observe::{
        absences::Absences,
        cluster_log::ClusterLog,
        conditions::ConditionLog,
        config_drift::ConfigDrift,
        downtime::ServiceWatch,
        first_packet,
        lease_log::LeaseLog,
        move_history::MoveHistory,
        rejected_traffic::{self, RejectedTraffic},
    },
    reachability::{Assessor, Conflicts, NeighborListener, examine, probe_vips, read_traffic},
    recovery::ConnectionRecovery,
};
use baton_backplane::{channel::Channel, heartbeat::HeartbeatState};
use baton_cluster::ids::{GroupId, Nanos};
use baton_host::clock;
use baton_kernel::{Enforcement, Kernel};
use baton_node::Input;
use baton_quorum::Quorum;
use baton_recovery::Recovery;
use baton_resources::fencing::device::KeptOff;
use baton_telemetry::{recorder::Recorder, run::GroupRun};

/// The most updates in flight. If the queue is full, the core thread skips snapshots and keeps the
/// events and calls for a later one.
const UPDATES_MAX: usize = 16;

/// A function that another thread runs on the components; see [`NodeHandle::call`].
pub type Call = Box<dyn FnOnce(&mut Components, &mut Context<'_>) + Send>;

/// A snapshot, with the events and calls that preceded it.
pub struct Update {
    pub snapshot: Arc<Snapshot>,
    pub events: Vec<(Nanos, Event)>,
    pub calls: Vec<(Call, OwnedSemaphorePermit)>,
}

/// Counters and diagnostics that only the status reads, and that are too slow for a snapshot.
pub struct Sources {
    pub kernel: Arc<Kernel>,
    pub channel: Arc<Channel>,
    pub quorum: Arc<Quorum>,
    pub heartbeats: Arc<HeartbeatState>,
    pub gate_watch: Arc<GateWatch>,
    pub kept_off: KeptOff,
    pub recovery: Recovery,
}

pub struct Components {
    pub lease_log: LeaseLog,
    pub absences: Absences,
    pub service: ServiceWatch,
    pub moves: MoveHistory,
    pub config_drift: ConfigDrift,
    pub rejected_traffic: RejectedTraffic,
    pub reachability: Assessor,
    pub conflicts: Conflicts,
    pub cluster_log: ClusterLog,
    pub condition_log: ConditionLog,
    pub scores: Scores,
    pub stale_connections: StaleConnections,
    pub recovery: ConnectionRecovery,
    pub instances: InstanceWatch,
    pub resource_requests: ResourceRequests,
    pub run_queries: RunQueries,
    pub sources: Sources,
}

impl Components {
    fn new(sources: Sources) -> Self {
        let (tables, channel) = (sources.kernel.tables(), Arc::clone(&sources.channel));
        let gate = (sources.kernel.enforcement() == Enforcement::Bpf).then(|| Arc::clone(&tables));
        let traffic = move |slot, epoch| read_traffic(gate.as_ref()?, slot, epoch);
        Self {
            lease_log: LeaseLog::default(),
            absences: Absences::default(),
            service: ServiceWatch::default(),
            moves: MoveHistory::default(),
            config_drift: ConfigDrift::default(),
            rejected_traffic: RejectedTraffic::new(move || rejected_traffic::count(&tables, &channel)),
            reachability: Assessor::new(traffic),
            conflicts: Conflicts::default(),
            cluster_log: ClusterLog::default(),
            condition_log: ConditionLog::default(),
            scores: Scores::default(),
            stale_connections: StaleConnections::default(),
            recovery: ConnectionRecovery::new(sources.recovery.clone()),
            instances: InstanceWatch::default(),
            resource_requests: ResourceRequests::default(),
            run_queries: RunQueries::default(),
            sources,
        }
    }

    fn all(&mut self) -> [&mut dyn Component; 16] {
        [
            &mut self.lease_log,
            &mut self.absences,
            &mut self.service,
            &mut self.moves,
            &mut self.config_drift,
            &mut self.rejected_traffic,
            &mut self.reachability,
            &mut self.conflicts,
            &mut self.cluster_log,
            &mut self.condition_log,
            &mut self.scores,
            &mut self.stale_connections,
            &mut self.recovery,
            &mut self.instances,
            &mut self.resource_requests,
            &mut self.run_queries,
        ]
    }
}

/// Starts the thread, which exits when the returned sender is dropped. It passes each snapshot on
/// to `subscribers` once the components have handled it.
pub fn spawn(
    sources: Sources,
    node: NodeHandle,
    recorder: Recorder,
    drains: Drains,
    subscribers: watch::Sender<Option<Arc<Snapshot>>>,
) -> io::Result<mpsc::Sender<Update>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (sender, updates) = mpsc::channel(UPDATES_MAX);
    let host =
        Host { components: Components::new(sources), runs: BTreeMap::new(), listener: None, node, recorder, drains };
    std::thread::Builder::new()
        .name("components".into())
        .spawn(move || runtime.block_on(host.run(updates, subscribers)))?;
    Ok(sender)
}

struct Host {
    components: Components,
    runs: BTreeMap<GroupId, GroupRun>,
    listener: Option<NeighborListener>,
    node: NodeHandle,
    recorder: Recorder,
    drains: Drains,
}

impl Host {
    async fn run(mut self, mut updates: mpsc::Receiver<Update>, subscribers: watch::Sender<Option<Arc<Snapshot>>>) {
        let mut last: Option<Arc<Snapshot>> = None;
        loop {
            let deadline = self.components.all().iter().filter_map(|component| component.deadline()).min();
            let wait = Duration::from_nanos(deadline.unwrap_or(0).saturating_sub(clock::now()));
            let Update { snapshot, events, calls } = tokio::select! {
                biased;
                update = updates.recv() => match update {
                    Some(update) => update,
                    None => return,
                },
                () = tokio::time::sleep(wait), if deadline.is_some() => {
                    let Some(snapshot) = last.clone() else { continue };
                    Update { snapshot, events: Vec::new(), calls: Vec::new() }
                }
            };
            let previous = last.replace(Arc::clone(&snapshot));
            let is_new = previous.as_ref().is_none_or(|previous| !Arc::ptr_eq(previous, &snapshot));
            if previous.is_none_or(|previous| !Arc::ptr_eq(&previous.active.config, &snapshot.active.config)) {
                self.handle(&snapshot, snapshot.now(), Event::ConfigChanged);
            }
            for (at, event) in events {
                self.handle(&snapshot, at, event);
            }
            self.with_context(&snapshot, clock::now(), |components, context| {
                components.all().into_iter().for_each(|component| component.update(context));
            });
            for (call, _permit) in calls {
                self.with_context(&snapshot, clock::now(), call);
            }
            if is_new {
                subscribers.send_replace(Some(snapshot));
            }
        }
    }

    fn handle(&mut self, snapshot: &Arc<Snapshot>, at: Nanos, event: Event) {
        self.with_context(snapshot, at, |components, context| {
            components.all().into_iter().for_each(|component| component.on_event(&event, context));
        });
        let tables = || self.components.sources.kernel.tables();
        match event {
            Event::Run(group, run) => drop(self.runs.insert(group, run)),
            Event::GroupStarted(group, epoch) => {
                if let Some(slot) = snapshot.active.slots.of(&group) {
                    tokio::spawn(first_packet::record(tables(), self.recorder.clone(), group, slot, epoch));
                }
            }
            Event::ConfigChanged => {
                self.runs.retain(|group, _| snapshot.config().shared.groups.contains_key(group));
                let listener = NeighborListener::start(&snapshot.active, tables(), self.node.clone());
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
                    tokio::spawn(async move { node.emit(Event::Probed(owner, reply.await)) });
                }
                Action::Examine(examination) => {
                    let node = self.node.clone();
                    let observation = examine(examination, Arc::clone(&snapshot.active.config));
                    tokio::spawn(async move { node.emit(Event::Examined(observation.await)) });
                }
                Action::Reachability(found) => self.node.send(Input::Reachability(found)),
                Action::ResetConnections(group) => self.drains.lost(group),
                Action::Announced(group, epoch) => self.drains.announced(group, epoch),
            }
        }
    }
}
