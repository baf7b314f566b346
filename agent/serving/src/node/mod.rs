//! The real-time `core` thread, which runs the event loop ([`baton_node::Node`]) and Raft.
//!
//! This module assembles the loop's environment and takes it down in order. Its submodules
//! implement the loop's interfaces for Linux. All other threads use a [`NodeHandle`].

mod datapath;
mod deadline;
mod dispatcher;
mod handle;
mod heartbeats;
mod log;
mod queue;
mod rejected_start;
pub mod settings;
mod snapshot;
mod supervisor;
mod transport;

use std::{
    collections::BTreeMap,
    io,
    os::fd::OwnedFd,
    sync::{Arc, atomic::Ordering::Relaxed},
    thread::JoinHandle,
    time::Duration,
};

use anyhow::{Context as _, anyhow};
use futures::{FutureExt as _, future::select};
use tokio::{
    io::unix::AsyncFd,
    sync::{mpsc, oneshot},
    task::{LocalSet, yield_now},
    time::sleep,
};
use tracing::{info, warn};

use self::{
    datapath::KernelDatapath, dispatcher::Dispatcher, log::RaftLog, supervisor::Supervisor, transport::ChannelTransport,
};
pub use self::{
    datapath::peer_view,
    deadline::{RESPONSE_TIMEOUT, in_time, timed_out},
    handle::{Inbox, NodeHandle},
    rejected_start::{SET_ASIDE_MARKER, StartAgain},
    snapshot::{DatapathState, Snapshot},
};
use crate::{
    components::{self, Sources},
    configuration::active::ConfigStore,
    drains::Drains,
    fencing::{pair::PairFencer, permission::FencePermission},
    groups::Groups,
    member_calls::RolloutMessage,
    network::monitor::NetworkMonitor,
    peer_message::{EventMessage, HandoverInbox},
    recovery,
    stacks::StackBuilder,
};
use baton_backplane::heartbeat::HeartbeatState;
use baton_cluster::{
    command::GateRole,
    ids::{Incarnation, VoterId},
    time::Instant,
};
use baton_host::{
    clock, descriptors, realtime,
    tasks::spawn_local,
    timer::{self, Timer},
    workers,
};
use baton_kernel::{Kernel, interfaces::Interfaces};
use baton_node::{
    Exit, Input, Node, Turn, Wait,
    io::{Components as _, Io, Platform},
};
use baton_quorum::{Formation, incarnation};
use baton_resources::fencing::{device::PowerControl, watchdog::Watchdog};
use baton_restart_helper::HelperConnection;
use baton_telemetry::recorder::Recorder;

/// `CLOCK_BOOTTIME`, as the event loop's clock.
struct BootClock;

impl baton_node::io::Clock for BootClock {
    fn now(&self) -> u64 {
        clock::now()
    }
}

/// The event loop's environment in the agent.
struct Linux;

impl Platform for Linux {
    type Clock = BootClock;
    type Datapath = KernelDatapath;
    type Log = RaftLog;
    type Transport = ChannelTransport;
    type Components = Dispatcher;
}

/// What the main thread prepares for the core thread.
pub struct Parts {
    pub store: ConfigStore,
    pub incarnation: Incarnation,
    pub interfaces: Interfaces,
    pub kernel: Arc<Kernel>,
    /// The previous agent's restart helper, if its gates were adopted.
    pub restart_helper: Option<HelperConnection>,
    pub heartbeats: Arc<HeartbeatState>,
    pub power: PowerControl,
    pub watchdog: Watchdog,
    pub stacks: StackBuilder,
    pub recorder: Recorder,
    pub formation: Formation,
    /// Whether a cutover may give the groups back to the old daemon.
    pub may_return_groups: CutoverCheck,
    /// Whether a cutover or its rollback is in progress on any member.
    pub is_in_cutover: CutoverCheck,
    pub event_inbox: mpsc::Sender<(VoterId, EventMessage)>,
    pub rollout_inbox: mpsc::Sender<(VoterId, RolloutMessage)>,
    pub node: NodeHandle,
}

/// Asks about the present state of a cutover.
pub type CutoverCheck = Arc<dyn Fn() -> bool + Send + Sync>;

/// Starts the core thread, which sends its result to `exit`.
pub fn spawn(parts: Parts, inbox: Inbox, exit: oneshot::Sender<anyhow::Result<Exit>>) -> io::Result<JoinHandle<()>> {
    let thread = move || {
        if parts.store.config().this.realtime {
            realtime::prioritize(realtime::CORE_PRIORITY);
        }
        let runtime = workers::runtime()?;
        let result = workers::block_on(&runtime, LocalSet::new().run_until(start_and_run(parts, inbox)));
        // A Raft snapshot that is being written must not delay the exit.
        runtime.shutdown_background();
        result
    };
    workers::CORE.spawn_once(move || drop(exit.send(thread())))
}

/// Starts the groups' reconcilers, the heartbeats, the channel and Raft, and then runs the loop.
async fn start_and_run(mut parts: Parts, inbox: Inbox) -> anyhow::Result<Exit> {
    let restart_helper = parts.restart_helper.take();
    let started_at = clock::now();
    let Parts { store, incarnation, kernel, node: handle, .. } = &parts;
    let active = store.active();
    let adopting = restart_helper.is_some();
    let config = &active.config;
    let monitor = NetworkMonitor::open(store, &parts.interfaces, kernel, handle, Arc::clone(&parts.is_in_cutover))?;
    let gates = active.slots.iter().map(|(group, slot)| (group.clone(), kernel.tables().gates().state(slot)));
    let adopted: BTreeMap<_, _> = gates.filter(|(_, (_, role))| adopting && *role != GateRole::Closed).collect();
    parts
        .watchdog
        .arm_for(adopted.keys())
        .map_err(|error| anyhow!("cannot arm {}: {error}", config.this.watchdog.display()))?;
    let handovers = Arc::new(HandoverInbox::default());
    let roles = adopted.iter().map(|(group, (_, role))| (group.clone(), *role)).collect();
    let drains =
        Drains::start(config, roles, Arc::clone(kernel), handle.clone()).context("cannot start the drains thread")?;
    handle.set_drains(&drains);
    let (recovery, outbox) = recovery::start(&parts).context("cannot start the recovery thread")?;
    let adopted_groups = adopted.keys().cloned().collect();
    let groups = Groups::start(&parts, adopted_groups, Arc::clone(&handovers), drains.clone(), recovery.clone())?;

    parts.heartbeats.paused.store(adopting, Relaxed);
    if let Some(helper) = &restart_helper {
        let handle = handle.clone();
        helper.on_exit(move || handle.send(Input::RestartHelperExited))?;
    }
    let heartbeat_thread = heartbeats::start(&parts, config)?;
    let heartbeat_event = descriptors::readable(heartbeat_thread.wake_fd().try_clone_to_owned()?)?;
    let mut datapath = KernelDatapath::new(&parts, &monitor, recovery.clone(), restart_helper, started_at);
    let (transport, messages) = ChannelTransport::start(&parts, config)?;
    let may_fence = FencePermission::open(&config.this.run_dir, *incarnation).is_ok_and(|file| file.is_granted());
    info!("connecting to the other members");
    let log = tokio::select! {
        log = RaftLog::start(&parts, transport.channel(), may_fence) => log?,
        // Nothing is owned before Raft has started.
        () = handle.stop_requested() => {
            datapath.close();
            return Ok(Exit::Stopped);
        }
    };
    let receive = transport::receive(
        messages,
        handle.clone(),
        handovers,
        parts.event_inbox.clone(),
        parts.rollout_inbox.clone(),
        recovery.clone(),
    );
    let either = select(Box::pin(receive), Box::pin(outbox.relay(transport.channel())));
    spawn_local(workers::MESSAGES.run_once(Box::pin(either.map(drop))));
    let sources = Sources {
        kernel: Arc::clone(kernel),
        channel: transport.channel(),
        quorum: log.quorum(),
        heartbeats: Arc::clone(&parts.heartbeats),
        gate_watch: monitor.gate_watch(),
        kept_off: parts.power.kept_off.clone(),
        recovery,
    };
    spawn_local(workers::NETWORK_MONITOR.run_once(Box::pin(monitor.run())));
    let updates = components::spawn(sources, handle.clone(), parts.recorder.clone(), drains, inbox.snapshots.clone())?;
    let fencer = PairFencer::new(
        store.clone(),
        *incarnation,
        kernel.tables(),
        parts.power.clone(),
        handle.clone(),
        parts.recorder.clone(),
    );
    let mut dispatcher = Dispatcher::new(&parts, inbox, groups, fencer, &log, &transport, updates);
    let pair = dispatcher.set_partner(log.quorum().partner()).map_err(|error| anyhow!(error))?;
    let settings = settings::of(config, *incarnation, adopted, pair, kernel.enforced());
    let mut node = Node::new(settings, adopting, clock::now());
    let mut io = Io::<Linux> { clock: BootClock, datapath, log, transport, components: dispatcher };

    let exit = run(&mut node, &mut io, heartbeat_event, Supervisor::new(handle.clone(), store.clone())).await;
    if let Ok(Exit::Restarting) = exit {
        // The restart helper takes over the heartbeats before this agent's threads exit.
        let successor = io.components.detach();
        drop(heartbeat_thread);
        heartbeats::hand_over(successor, &parts.heartbeats);
        return Ok(Exit::Restarting);
    }
    // The heartbeat thread keeps renewing the lease, and nothing else would close the gates.
    io.datapath.close();
    io.components.isolate_groups();
    if (node.is_superseded() || io.transport.is_superseded())
        && let Err(error) = incarnation::mark_stale(&config.this.data_dir, *incarnation)
    {
        warn!(%error, "cannot mark `data_dir` as an outdated copy");
    }
    if let Ok(Exit::Rejoin) = exit {
        rejected_start::note_defeat(config, node.core().state());
    }
    if let Ok(Exit::Stopped) = exit {
        // The heartbeats end last, so that this member stays reachable until its groups have
        // stopped.
        let snapshot = Snapshot::capture(&node, io.datapath.state());
        io.components.finish(snapshot).await;
        drop(io);
        drop(heartbeat_thread);
    } else {
        // The process is about to exit, and must not wait for a disk or a resource that hangs.
        drop(heartbeat_thread);
        std::mem::forget(io);
    }
    Ok(exit?)
}

/// Runs the event loop, and waits whenever it has nothing to do.
async fn run(
    node: &mut Node,
    io: &mut Io<Linux>,
    heartbeat_event: AsyncFd<OwnedFd>,
    mut supervisor: Supervisor,
) -> io::Result<Exit> {
    let timer = Timer::new()?;
    loop {
        if io.components.has_overflowed() {
            return Ok(Exit::Failed("the event loop fell too far behind its inputs; restart the agent".to_owned()));
        }
        let Wait { deadline, inputs_from } = match node.turn(io) {
            Turn::Continue => continue,
            Turn::Wait(wait) => wait,
            Turn::Exit(exit) => return Ok(exit),
        };
        if let Some(worker) = supervisor.check(Instant::from_nanos(clock::now()), node.core()) {
            io.datapath.close();
            io.components.isolate_groups();
            let state = if worker.is_hung() { "is hung" } else { "has ended" };
            // An orderly exit could wait for that worker.
            baton_telemetry::log::print_error(&format!(
                "worker {} {state}, and the agent cannot serve without it",
                worker.name
            ));
            std::process::abort();
        }
        timer.arm(Some(node.extend_wait(io, deadline)))?;
        // Routine is too rare to need a limit, which would cost another wake-up.
        let mut publish_at = Some(if node.has_news() { io.components.next_snapshot_at() } else { 0 });
        loop {
            let input = async {
                sleep_until(inputs_from).await;
                io.components.input_ready().await;
            };
            // Raft and the channel share this thread, and a snapshot must not delay them.
            let idle = async {
                sleep_until(publish_at.unwrap_or(0)).await;
                yield_now().await;
            };
            tokio::select! {
                biased;
                () = idle, if publish_at.is_some() => publish_at = None,
                fired = timer.fired() => break fired?,
                woken = timer::drain(&heartbeat_event) => {
                    node.on_heartbeat_change(clock::now());
                    break woken?;
                }
                () = input => break,
            }
            publish(node, io);
        }
        // A loop that is never idle publishes snapshots anyway.
        if publish_at.is_some() && io.components.is_snapshot_overdue() {
            publish(node, io);
        }
    }
}

fn publish(node: &mut Node, io: &mut Io<Linux>) {
    io.components.publish(node.has_news(), || Snapshot::capture(node, io.datapath.state()));
    node.clear_news();
}

async fn sleep_until(instant: u64) {
    let left = instant.saturating_sub(clock::now());
    if left > 0 {
        sleep(Duration::from_nanos(left)).await;
    }
}
