//! The core thread's side of this node's groups. It turns the core's commands into desired states
//! for the reconcilers, and their reports into inputs. This is on the failover path.

pub mod attributes;
mod desired;
mod isolator;
pub mod replica_log;
mod reports;
pub mod runtime_changes;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use tokio::sync::oneshot;
use tracing::{info, warn};

pub use self::{
    desired::{failed_readiness_check, in_maintenance, owned_epoch},
    reports::Translation,
};
use self::{isolator::Isolator, reports::ReportTranslator};
use crate::{
    configuration::active::ConfigStore,
    drains::{Drain, Drains},
    executor::{ClosedGate, DesiredState, Executor, ExecutorContext, Job, Report, Stack, Stage},
    network::vip_lifetimes::VipLifetimes,
    node::Parts,
    peer_message::HandoverInbox,
    reachability,
};
use baton_cluster::{
    command::{Command, DrainKind, GateRole},
    core::Core,
    entry::{Cause, Entry},
    ids::{Epoch, GroupId, Index, MILLISECOND, Nanos},
};
use baton_config::Group;
use baton_host::clock;
use baton_kernel::{Flow, Kernel};
use baton_recovery::Recovery;
use baton_resources::{ResourceEvent, fencing::Target};
use baton_telemetry::{mark::Mark, record::describe_cause, recorder::Recorder};

/// How long the new owner waits for the old owner's list of connectionless flows. Until the list
/// arrives, it steers unknown flows to the old owner.
const FLOWS_TIMEOUT: Nanos = 1_000 * MILLISECOND;

/// A change to a group that does not come from the core.
pub enum GroupUpdate {
    /// A reload has changed, added or removed the group. The sender is notified when the reconciler
    /// has applied the change.
    Stack(Option<Box<Stack>>, oneshot::Sender<()>),
    /// These VIPs of the group are still withheld.
    Withheld(BTreeSet<IpAddr>),
    /// The old owner keeps serving these connectionless flows of `epoch`.
    Flows { epoch: Epoch, flows: Vec<Flow>, last: bool },
}

struct Diversion {
    /// The index of the entry that changed the owner.
    index: Index,
    movement: Index,
}

pub struct Groups {
    executor: Executor,
    translator: ReportTranslator,
    drains: Drains,
    recovery: Recovery,
    isolator: Isolator,
    store: ConfigStore,
    kernel: Arc<Kernel>,
    recorder: Recorder,
    /// The applied index, and whether the core had started, when the desired states were updated.
    published: Option<(Index, bool)>,
    /// The last change of owner of each group that was a planned move.
    diverted: BTreeMap<GroupId, Diversion>,
    /// The last epoch for which the old owner's list of flows is complete.
    flows_received: BTreeMap<GroupId, Epoch>,
}

impl Groups {
    /// Starts a reconciler for each local group. What runs of groups that are not `adopted` is
    /// stopped.
    pub fn start(
        parts: &Parts,
        adopted: BTreeSet<GroupId>,
        handovers: Arc<HandoverInbox>,
        drains: Drains,
        recovery: Recovery,
    ) -> anyhow::Result<Self> {
        let active = parts.store.active();
        let kernel = Arc::clone(&parts.kernel);
        let node = parts.node.clone();
        let stacks = parts.stacks.build_all(&active.config, &active.withheld)?;
        let isolator = Isolator::start(&stacks, &adopted)?;
        let tables = kernel.tables();
        VipLifetimes { store: parts.store.clone(), tables: kernel.tables(), node: node.clone() }.start()?;
        let context = ExecutorContext {
            adopted,
            reports: Arc::new(move |report| node.report(report)),
            recorder: parts.recorder.clone(),
            handovers,
            drains: Some(drains.clone()),
            flows: Arc::new(move |slot| kernel.recent_flows(slot)),
            holds_lease: Box::new(move || tables.lease_end() > clock::now()),
            closed_gate: closed_gate(parts),
            may_return_groups: Arc::clone(&parts.may_return_groups),
            max_concurrent_starts: active.config.this.max_concurrent_starts,
            realtime: active.config.this.realtime,
        };
        Ok(Self {
            executor: Executor::start(stacks, context)?,
            translator: ReportTranslator::new(parts.store.clone(), parts.recorder.clone(), parts.node.clone()),
            drains,
            recovery,
            isolator,
            store: parts.store.clone(),
            kernel: Arc::clone(&parts.kernel),
            recorder: parts.recorder.clone(),
            published: None,
            diverted: BTreeMap::new(),
            flows_received: BTreeMap::new(),
        })
    }

    /// Executes a command of the core that concerns a group.
    pub fn execute(&mut self, core: &Core, command: Command) {
        match command {
            Command::SetGate { group, epoch, role } => self.gate_changed(core, group, epoch, role),
            Command::Start { group, epoch, cause } => self.start_group(core, &group, epoch, cause),
            Command::SetOnlyTcp { group, only_tcp } => {
                if let Some(slot) = self.store.active().slots.of(&group) {
                    self.kernel.tables().gates().set_only_tcp(slot, only_tcp);
                }
            }
            Command::Stop { group, epoch, keeps_connections } => {
                info!(%group, epoch, "stopping group");
                self.drains.end(group.clone());
                self.publish(core, &group, |desired| {
                    desired.keeps_connections = keeps_connections;
                    desired.request_stop(epoch)
                });
            }
            Command::Receive { group, movement } => self.set_stage(core, &group, Stage::Receiving(movement)),
            Command::Export { group, movement, to } => {
                let state = core.state();
                let current = state.groups.get(&group).and_then(|group| group.movement).filter(|m| m.id == movement);
                // A move that began before this agent started will be aborted.
                if current.is_some_and(|m| state.incarnation(core.settings().me) == Some(m.from_incarnation)) {
                    self.publish(core, &group, |desired| {
                        desired.leaving = Some((movement, to));
                        true
                    });
                }
            }
            Command::Drain { group, epoch, kind } => self.drain(core, &group, epoch, kind),
            Command::Fence { group, epoch, writer, claims } => {
                let name = self.store.config().shared.name_of(writer.node);
                let target = Target { group: group.clone(), epoch, writer, name, claims };
                self.set_stage(core, &group, Stage::Fenced(target));
            }
            Command::Announce { group } => self.send(Job::Announce(group)),
            // The event loop and the dispatcher execute all other commands.
            _ => {}
        }
    }

    pub fn send(&self, job: Job) {
        self.executor.send(job);
    }

    pub fn on_report(&mut self, core: &Core, report: Report, out: &mut Translation) {
        if let Report::Started(group, epoch) = &report {
            self.recovery.announced(group.clone(), *epoch);
        }
        self.translator.on_report(core, report, out);
    }

    pub fn on_resource_event(&mut self, core: &Core, event: ResourceEvent, out: &mut Translation) {
        for job in self.translator.on_resource_event(core, event, out) {
            self.executor.send(job);
        }
    }

    /// Removes the vetoes of health checks that a reload has removed.
    pub fn clear_removed_checks(&mut self, out: &mut Translation) {
        self.translator.clear_removed_checks(out);
    }

    pub fn update(&mut self, core: &Core, group: GroupId, update: GroupUpdate) {
        match update {
            GroupUpdate::Stack(stack, done) => {
                self.isolator.reconfigure(&group, stack.as_deref());
                self.executor.reconfigure(group, stack.map(|stack| *stack), done);
                self.published = None;
            }
            GroupUpdate::Withheld(vips) => self.publish(core, &group, |desired| {
                desired.withheld = Some(vips);
                true
            }),
            GroupUpdate::Flows { epoch, flows, last } => {
                let Some(slot) = self.store.active().slots.of(&group) else { return };
                if let Err(error) = self.kernel.learn_flows(slot, &flows) {
                    warn!(%group, %error, "cannot store the UDP flows of the old owner; they move to this node");
                }
                if last {
                    self.kernel.tables().tenures().flows_received(slot, epoch + 1);
                    self.flows_received.insert(group, epoch);
                }
            }
        }
    }

    /// Records the planned move by which an entry has changed a group's owner.
    pub fn applied(&mut self, core: &Core, index: Index, entry: Option<&Entry>) {
        if let Some(Entry::Diverted { group, movement, .. }) = entry
            && core.state().groups.get(group).is_some_and(|state| state.since == index)
        {
            self.diverted.insert(group.clone(), Diversion { index, movement: *movement });
        }
    }

    /// Passes changes of the cluster state to the reconcilers and to the isolator.
    pub fn settled(&mut self, core: &Core) {
        let position = (core.state().applied, core.is_started());
        if self.published.replace(position) != Some(position) {
            self.executor.publish_all(|group, desired| desired::update_from_log(core, group, desired));
        }
        // An agent that has adopted a lease does not know the owners until its barrier is applied.
        let holds_lease = self.kernel.tables().lease_end() > clock::now();
        if core.is_started() || !holds_lease {
            self.isolator.update(|group| !holds_lease || owned_epoch(core, group).is_none());
        }
    }

    /// Leaves guests and containers as they are, for the next agent.
    pub fn detach(&mut self) {
        self.isolator.detach();
    }

    /// Disconnects all guests and containers from the network.
    pub fn isolate_all(&mut self) {
        self.isolator.shutdown();
    }

    /// Changes a group's desired state, and updates the rest of that state from the log.
    fn publish(&self, core: &Core, group: &GroupId, change: impl FnOnce(&mut DesiredState) -> bool) {
        self.executor.publish(group, |desired| desired::update_from_log(core, group, desired) | change(desired));
    }

    fn set_stage(&self, core: &Core, group: &GroupId, stage: Stage) {
        self.publish(core, group, |desired| desired.set_stage(stage));
    }

    fn start_group(&self, core: &Core, group: &GroupId, epoch: Epoch, cause: Cause) {
        let state = core.state().groups.get(group);
        // The old owner's list of flows may arrive before or after the entry that moves the group.
        let is_old_owner_draining = state.is_some_and(|state| state.drain.is_some());
        let has_flows = self.flows_received.get(group).is_some_and(|previous| previous + 1 == epoch);
        if is_old_owner_draining
            && !has_flows
            && let Some(slot) = self.store.active().slots.of(group)
        {
            self.kernel.tables().tenures().await_flows(slot, epoch, FLOWS_TIMEOUT);
        }
        // A Raft snapshot does not name the move, and nothing relies on it then.
        let by_move = match (self.diverted.get(group), state) {
            (Some(diversion), Some(state)) if diversion.index == state.since => Some(diversion.movement),
            _ => None,
        };
        self.set_stage(core, group, Stage::Running { epoch, by_move });
        // Clients wait for the start, so the rest comes after it.
        self.drains.end(group.clone());
        let reason = state.map(|state| state.reason).unwrap_or_default();
        info!(%group, epoch, cause = describe_cause(cause, reason), "starting group");
    }

    fn drain(&self, core: &Core, group: &GroupId, epoch: Epoch, kind: DrainKind) {
        let active = self.store.active();
        let Some((slot, configured)) = active.slots.of(group).zip(active.config.shared.groups.get(group)) else {
            return;
        };
        info!(%group, epoch, "draining connections");
        let vips = configured.addresses().collect();
        let after_failover = has_grace(core, group);
        let (timeout, stage) = match kind {
            DrainKind::Bounded => (configured.drain_timeout_ns, Stage::Draining(epoch)),
            DrainKind::Unbounded => (Nanos::MAX, Stage::Resumed(epoch)),
        };
        self.drains.begin(Drain {
            group: group.clone(),
            epoch,
            slot,
            vips,
            timeout,
            after_failover,
            awaits_announcement: !after_failover && configured.has_confirmed_path(),
        });
        self.set_stage(core, group, stage);
    }

    fn gate_changed(&self, core: &Core, group: GroupId, epoch: Epoch, role: GateRole) {
        let now = clock::now();
        let active = self.store.active();
        let Some(slot) = active.slots.of(&group) else { return };
        let configured = active.config.shared.groups.get(&group);
        self.drains.role_changed(group.clone(), configured.into_iter().flat_map(Group::addresses).collect(), role);
        self.recovery.gate_changed();
        if role == (GateRole::Owner { steer: None }) && core.is_running(&group) {
            // A drain has ended, and clients may be waiting for their resets as after a takeover.
            self.recovery.announced(group.clone(), epoch);
        }
        match role {
            GateRole::Owner { .. } => {
                if configured.is_some_and(|group| reachability::has_prober(core, &active.config, group)) {
                    self.recorder.mark(now, Mark::ProbeScheduled { group: group.clone(), epoch });
                }
                self.recorder.mark(now, Mark::GateOpen { group, epoch });
            }
            GateRole::Closed => self.recorder.mark(now, Mark::GateClosed { group, epoch }),
            GateRole::Receive { .. } => {}
            GateRole::Drain { .. } if has_grace(core, &group) => {}
            GateRole::Drain { to } => {
                self.recorder.mark(now, Mark::Diverted { group: group.clone(), epoch });
                self.send(Job::SendFlows { group, slot, epoch, to });
            }
        }
    }
}

fn closed_gate(parts: &Parts) -> ClosedGate {
    let tables = parts.kernel.tables();
    let node = parts.node.clone();
    Box::new(move |group| {
        let snapshot = node.latest()?;
        let slot = snapshot.active.slots.of(group).filter(|slot| tables.gates().state(*slot).1 == GateRole::Closed)?;
        let counters = tables.gates().counters(slot)?;
        Some((
            snapshot.core.state().groups.get(group)?.epoch + 1,
            counters.dropped_ingress.wrapping_sub(counters.dropped_neighbour),
        ))
    })
}

/// Returns whether this node drains a group after a failover, and not after a planned move.
fn has_grace(core: &Core, group: &GroupId) -> bool {
    core.state().groups.get(group).is_some_and(|state| state.grace == Some(core.settings().me))
}
