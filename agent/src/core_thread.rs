//! The core thread: what it is made of, from the heartbeats up to the driver, and in which order that ends.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    os::fd::OwnedFd,
    sync::{Arc, atomic::Ordering::Relaxed},
    thread::JoinHandle,
    time::Duration,
};

use anyhow::anyhow;
use tokio::{
    sync::{mpsc, oneshot},
    task::LocalSet,
};
use tracing::{error, info, warn};

use super::{
    drains::Drains,
    driver::{self, Driver, Ended},
    event_exchange::EventMessage,
    executor::{Executor, ExecutorContext},
    fence_permission::FencePermission,
    first_packet,
    gate_watch::GateWatch,
    inputs::{self, Input, Request},
    isolator::Isolator,
    link_quality::LinkQuality,
    move_history::MoveHistory,
    network::NetworkState,
    peer_message::HandoverInbox,
    settings,
    slots::GateSlots,
    stacks,
    status::Facts,
    steering::Steering,
    timer,
};
use baton_backplane::{
    channel::{Channel, ChannelConfig},
    heartbeat::{self, HeartbeatConfig, HeartbeatSender, HeartbeatState},
    responder::Responder,
};
use baton_cluster::{
    command::GateRole,
    core::Core,
    ids::{Epoch, GroupId, Role, VoterId},
};
use baton_host::{clock, realtime};
use baton_keeper::{HandoverState, HelperConnection};
use baton_kernel::{Kernel, interfaces::Interfaces};
use baton_netlink::watch::Watch;
use baton_quorum::{Formation, PROPOSE_DEADLINE, Quorum, QuorumConfig, incarnation, state_machine::AppliedEvent};
use baton_resources::{
    Notifier,
    fencing::{device::PowerControl, watchdog::Watchdog},
};
use baton_telemetry::recorder::Recorder;

mod refused;
#[cfg(test)]
mod tests;

/// Requests that may wait until raft is up.
const EARLY_MAX: usize = 64;

/// What the core thread gets from the main thread.
pub(super) struct Parts {
    pub(super) facts: Facts,
    pub(super) interfaces: Interfaces,
    pub(super) kernel: Arc<Kernel>,
    /// The keeper of the agent before, whose gates are kept.
    pub(super) restart_helper: Option<HelperConnection>,
    pub(super) slots: GateSlots,
    /// The VIPs that have come from other groups.
    pub(super) withheld_vips: driver::WithheldVips,
    /// What the pulse and others share.
    pub(super) pulse: Arc<HeartbeatState>,
    /// What switches nodes off.
    pub(super) switch: PowerControl,
    /// What resets this machine.
    pub(super) watchdog: Watchdog,
    pub(super) recorder: Recorder,
    pub(super) formation: Formation,
    pub(super) event_inbox: mpsc::Sender<(VoterId, EventMessage)>,
    pub(super) starts: mpsc::UnboundedSender<first_packet::Started>,
    pub(super) drains: Drains,
    pub(super) sender: mpsc::UnboundedSender<Input>,
    pub(super) inputs: mpsc::UnboundedReceiver<Input>,
}

/// Starts the core thread: one tokio runtime of its own, with realtime priority.
pub(super) fn spawn_core(
    parts: Parts,
    ended: oneshot::Sender<anyhow::Result<Ended>>,
) -> std::io::Result<JoinHandle<()>> {
    std::thread::Builder::new().name("core".into()).spawn(move || {
        let realtime = parts.facts.config.this.realtime;
        let outcome = (|| {
            if realtime {
                realtime::become_fifo(realtime::CORE_PRIORITY)?;
            }
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let outcome = LocalSet::new().block_on(&runtime, run_core(parts));
            // A snapshot that is being written must not hold up the end.
            runtime.shutdown_background();
            outcome
        })();
        // The main thread waits for this, or has ended.
        drop(ended.send(outcome));
    })
}

/// The core thread's work: heartbeats first, then the channel, raft, and the driver.
async fn run_core(parts: Parts) -> anyhow::Result<Ended> {
    let Parts { facts, interfaces, kernel, restart_helper, slots, withheld_vips, .. } = parts;
    let Parts { pulse: shared, switch, watchdog, recorder, starts, drains, sender, mut inputs, .. } = parts;
    let config = Arc::clone(&facts.config);
    let (me, timing, realtime) = (config.this.id, config.shared.timing, config.this.realtime);
    let mine = config.me().ok_or_else(|| anyhow!("this machine has no [[voter]] section in the configuration"))?;
    let locals: Vec<IpAddr> = mine.links.iter().map(|l| l.address).collect();
    let peers: Vec<(VoterId, Vec<IpAddr>)> = config
        .shared
        .voters
        .values()
        .filter(|v| v.id != me)
        .map(|v| (v.id, v.links.iter().map(|l| l.address).collect()))
        .collect();

    let watch = Watch::open()?;
    let gated = kernel.gated_interfaces();
    let network = NetworkState::new(&config, gated.as_deref(), &watch);
    let backplane = locals.iter().copied().zip(interfaces.links.iter().cloned()).collect();
    let gate_watch = GateWatch::start(Arc::clone(&kernel), backplane, settings::stop_timeout(&config), sender.clone())?;
    let steering = Steering::find(&config, &interfaces)?;
    let handovers = Arc::new(HandoverInbox::default());
    let adopted = if restart_helper.is_some() { set_gates(&kernel, &slots) } else { BTreeMap::new() };
    watchdog
        .arm_for(adopted.keys())
        .map_err(|error| anyhow!("cannot arm {}: {error}", config.this.watchdog.display()))?;
    let executor_context = ExecutorContext {
        adopted: adopted.keys().cloned().collect(),
        reports: Arc::new({
            let sender = sender.clone();
            move |report| drop(sender.send(Input::Executor(report)))
        }),
        recorder: recorder.clone(),
        handovers: Arc::clone(&handovers),
        flows: Arc::new({
            let kernel = Arc::clone(&kernel);
            move |slot| kernel.recent_flows(slot)
        }),
        holds_lease: Box::new({
            let kernel = Arc::clone(&kernel);
            move || kernel.tables().lease_end() > clock::now()
        }),
        max_concurrent_starts: config.this.max_concurrent_starts,
        realtime,
    };
    let notifier = Notifier::new({
        let sender = sender.clone();
        // The driver ends before the resources only at a stop.
        move |event| drop(sender.send(Input::Resource(event)))
    })
    .with_log_queries(inputs::asking(sender.clone()))
    .with_memory(inputs::remembering(sender.clone()));
    let stack_builder = stacks::StackBuilder {
        gated: Arc::new({
            let kernel = Arc::clone(&kernel);
            move || kernel.gated_interfaces()
        }),
        notifier,
        exits: kernel.exit_monitor(),
        power: switch.clone(),
        watchdog: watchdog.clone(),
    };
    let stacks = stack_builder.build_all(&config, withheld_vips.withheld())?;
    let isolator = Isolator::start(&stacks, &executor_context.adopted)?;
    let executor = Executor::start(stacks, executor_context)?;
    let reachability = driver::Reachability::start(&config, &slots, kernel.tables(), sender.clone())?;

    shared.paused.store(restart_helper.is_some(), Relaxed);
    if let Some(restart_helper) = &restart_helper {
        let sender = sender.clone();
        restart_helper.on_exit(move || drop(sender.send(Input::RestartHelperGone)))?;
    }
    let port = config.shared.port;
    let with_port = |ips: &[IpAddr]| ips.iter().map(|ip| SocketAddr::new(*ip, port)).collect::<Vec<_>>();
    let peer_addresses: Vec<_> = peers.iter().map(|(peer, ips)| (*peer, with_port(ips))).collect();
    let sockets = heartbeat::open_sockets(&with_port(&locals), &peer_addresses)?;
    let _responder = if kernel.acknowledges_heartbeats() {
        None
    } else {
        Some(Responder::start(kernel.tables(), &sockets, realtime.then_some(realtime::RESPONDER_PRIORITY))?)
    };
    let pulse_config = HeartbeatConfig {
        me,
        incarnation: facts.incarnation,
        is_node: mine.role == Role::Node,
        digest: config.digest as u32,
        interval: timing.interval_ns,
        hold: timing.hold_ns(),
        sockets,
        suspended_ns: clock::suspended_time(),
        realtime,
    };
    let pulse = HeartbeatSender::start(pulse_config, kernel.tables(), Arc::clone(&shared))?;
    let wake: OwnedFd = pulse.wake_fd().try_clone_to_owned()?;
    let wake = timer::readable(wake)?;

    let (channel, mut messages) = Channel::start(ChannelConfig {
        me,
        cluster: config.shared.name.clone(),
        key: config.key.channel_psk(&config.shared.name).to_vec(),
        other_key: config.key.other().map(|key| key.channel_psk(&config.shared.name).to_vec()),
        incarnation: facts.incarnation,
        links: locals,
        port,
        peers,
    })?;
    let permission = FencePermission::open(&config.this.run_dir, facts.incarnation);
    let quorum_config = QuorumConfig {
        data_dir: config.this.data_dir.clone(),
        cluster: config.shared.name.clone(),
        me,
        voters: config.shared.voters.keys().copied().collect(),
        two_nodes: config.shared.two_nodes,
        check_overruled: !permission.as_ref().is_ok_and(FencePermission::is_granted),
        lease_ns: timing.lease_ns,
        snapshot_entries: None,
        propose_deadline: PROPOSE_DEADLINE,
        on_log_thread: Some(Box::new(move || {
            if realtime && let Err(error) = realtime::become_fifo(realtime::WORKER_PRIORITY) {
                warn!(%error, "cannot set real-time priority for the Raft log thread");
            }
        })),
    };
    info!("connecting to the other members");
    let started = Quorum::start_observed(quorum_config, Arc::clone(&channel), parts.formation);
    let mut early = Vec::new();
    let (quorum, mut applied) = tokio::select! {
        started = started => started.map_err(|error| refused::prepare_next(&config, facts.incarnation, error))?,
        () = stop_requested(&mut inputs, &mut early) => {
            kernel.tables().gates().close_all();
            if let Some(restart_helper) = restart_helper {
                restart_helper.stop();
            }
            return Ok(Ended::Stopped);
        }
    };
    let inputs = inputs::Queue::new(early, inputs);
    let quorum = Arc::new(quorum);
    quorum.set_proposal_hook(inputs::completing(sender.clone()));

    tokio::task::spawn_local({
        let sender = sender.clone();
        async move {
            while let Some(event) = applied.recv().await {
                let input = match event {
                    AppliedEvent::Entry { index, entry, .. } => Input::Applied { index, entry },
                    AppliedEvent::Restored { state, .. } => Input::Restored(*state),
                };
                if sender.send(input).is_err() {
                    return;
                }
            }
            drop(sender.send(Input::RaftEnded));
        }
    });
    tokio::task::spawn_local({
        let sender = sender.clone();
        async move {
            let mut throttle = driver::LogThrottle::default();
            while let Some((from, bytes)) = messages.recv().await {
                match serde_json::from_slice(&bytes) {
                    Ok(message) => drop(sender.send(Input::Message(from, message))),
                    Err(error) => {
                        if throttle.is_due(clock::now(), from.to_string()) {
                            warn!(member = %from.name(), %error, "cannot decode message; check its version");
                        }
                    }
                }
            }
        }
    });
    tokio::task::spawn_local({
        let (sender, mut changes) = (sender.clone(), quorum.changes());
        async move { while changes.changed().await.is_ok() && sender.send(Input::Wake).is_ok() {} }
    });
    tokio::task::spawn_local(watch_network(watch, sender.clone()));

    let own = facts.incarnation;
    let pair = driver::Pair::of(quorum.partner(), &config, &switch.devices, permission)?;
    let settings = settings::of(&config, facts.incarnation, adopted, pair.as_ref(), kernel.enforced());
    let core = Core::new(settings, clock::now());
    let mut driver = Driver {
        core,
        me,
        executor,
        recorder,
        sender,
        inputs,
        gate: driver::Gate {
            kernel: Arc::clone(&kernel),
            slots,
            network,
            fronts: interfaces.client_interfaces,
            withheld_vips,
            watch: gate_watch,
            isolator,
        },
        backplane: driver::Backplane {
            pulse: shared,
            channel,
            links: BTreeMap::new(),
            quality: LinkQuality::default(),
            steering,
            steers: 0,
        },
        raft: driver::Raft {
            quorum,
            changing_members: false,
            entries_refused: 0,
            starts_known: driver::Starts::default(),
            pair,
            power: switch.clone(),
        },
        lifecycle: driver::Lifecycle::begin(restart_helper),
        moves: driver::OwnerChanges {
            shown: MoveHistory::default(),
            diverted: BTreeMap::new(),
            drains,
            cleared: BTreeMap::new(),
            flows_received: BTreeMap::new(),
            handovers,
        },
        waiting: driver::Waiting::default(),
        observed: driver::Observed {
            lease_log: driver::LeaseLog::default(),
            runs: BTreeMap::new(),
            reachability,
            own_addresses: driver::OwnAddresses::default(),
            routers: Vec::new(),
            failing_checks: Default::default(),
            checks: driver::Checks::new(),
            flapping: BTreeMap::new(),
            watchdog,
            config_drift: driver::ConfigDrift::new(&config.shared),
            service: driver::ServiceWatch::new(config.shared.groups.keys()),
            event_inbox: parts.event_inbox,
            starts,
        },
        facts,
        published: (0, false),
    };
    let ended = driver.run(wake).await;
    if matches!(ended, Ok(Ended::Restarting)) {
        leave(driver, pulse);
        return Ok(Ended::Restarting);
    }
    // However it ended: without the core nobody would close a gate, and the pulse renews the lease until it is gone.
    kernel.tables().gates().close_all();
    driver.gate.isolator.shutdown();
    if driver.is_outlived()
        && let Err(error) = incarnation::mark_stale(&config.this.data_dir, own)
    {
        warn!(%error, "cannot mark `data_dir` as an outdated copy");
    }
    if let Some(restart_helper) = driver.lifecycle.restart_helper.take() {
        restart_helper.stop();
    }
    if matches!(ended, Ok(Ended::Stopped)) {
        // The heartbeats end last: until here this voter goes on acknowledging and being seen.
        drop(driver);
        drop(pulse);
    } else {
        // The process is about to end, and must not wait for a disk or a resource that does not answer.
        drop(pulse);
        std::mem::forget(driver);
    }
    Ok(ended?)
}

/// The heartbeats go over to the keeper, and only then this agent's threads end: the gates stay as they are.
fn leave(mut driver: Driver, pulse: HeartbeatSender) {
    let (said, left) = (Arc::clone(&driver.backplane.pulse), driver.lifecycle.leaving.take());
    driver.gate.isolator.detach();
    drop(pulse);
    let last = HandoverState {
        sequence: said.sequence.load(Relaxed),
        progress: said.progress.load(Relaxed),
        term: said.term.load(Relaxed),
        log_index: said.log_index.load(Relaxed),
    };
    if let Some(left) = left
        && let Err(error) = left.hand_over(&last)
    {
        let error = anyhow::Error::new(error);
        error!(%error, "cannot hand heartbeats to the restart helper; the lease will expire during the reload");
    }
    drop(driver);
}

/// What the gates do, by group.
fn set_gates(kernel: &Kernel, slots: &GateSlots) -> BTreeMap<GroupId, (Epoch, GateRole)> {
    let tables = kernel.tables();
    let gates = slots.iter().map(|(group, row)| (group.clone(), tables.gates().state(row)));
    gates.filter(|(_, (_, role))| *role != GateRole::Closed).collect()
}

/// Hands the network's changes to the driver; a watch that breaks is told of, and tried again.
async fn watch_network(mut watch: Watch, sender: mpsc::UnboundedSender<Input>) {
    let mut throttle = driver::LogThrottle::default();
    loop {
        match watch.next().await {
            Ok(event) => {
                if sender.send(Input::Network(event)).is_err() {
                    return;
                }
            }
            Err(error) => {
                if throttle.is_due(clock::now(), error.to_string()) {
                    error!(%error, "cannot monitor network changes; retrying");
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// Waits for the order to stop while raft is not up yet; nothing is owned then. What else is asked meanwhile is kept for the driver,
/// up to a bound.
async fn stop_requested(inputs: &mut mpsc::UnboundedReceiver<Input>, early: &mut Vec<Input>) {
    while let Some(input) = inputs.recv().await {
        if let Input::Request(Request::Stop { done, .. }) = input {
            // Whoever asked may have gone.
            done.send(()).ok();
            return;
        }
        if early.len() < EARLY_MAX {
            early.push(input);
        }
    }
}
