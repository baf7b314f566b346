//! Starts the agent: prepares the process, attaches the BPF programs, and connects the components.

mod instance_lock;
mod kernel;
mod panics;
mod privileges;
mod tasks;
mod threads;

use std::{
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use anyhow::Context as _;
use tokio::{
    sync::{mpsc, oneshot},
    task::LocalSet,
};
use tracing::{error, info, warn};

use crate::{
    admin::AdminService,
    drill::Drills,
    lifecycle::{
        executable::Executable,
        reconfigure::{Reconfigurer, Targets},
        reload::Reloader,
        serve::{self, Next},
        start_events,
    },
    migration::{self, Migration},
    observe::{
        event_exchange::{self, EventExchange},
        reporter::{Reporter, Reporting},
    },
    reports::Reports,
    rollout::{Journal, Rollouts},
};
use baton_backplane::heartbeat::HeartbeatState;
use baton_cluster::ids::Incarnation;
use baton_config::Config;
use baton_host::{
    clock, early_reload,
    process::Inherited,
    rcu,
    realtime::{self, PriorityBoost},
    workers,
};
use baton_kernel::{
    Kernel,
    capabilities::{Capabilities, Capability},
    interfaces::Interfaces,
};
use baton_quorum::{Formation, incarnation};
use baton_resources::{
    fencing::{
        device::{Heartbeat, Heartbeats, PowerControl},
        watchdog::Watchdog,
    },
    ocf::tools,
};
use baton_serving::{
    configuration::{
        active::{ActiveConfig, ConfigStore},
        vip_history::VipHistory,
    },
    fencing::device_tests,
    health::local,
    member_calls,
    network::{
        forwarded_flows::Sampler,
        renumbering::{self, OwnLinks},
        route_guard,
    },
    node::{self, NodeHandle},
    notify::Notifications,
    peer_message::PeerMessage,
    stacks::StackBuilder,
};
use baton_telemetry::{history::History, log, recorder::Recorder};

const RESERVED_DESCRIPTORS: u16 = 4096;

/// Runs the agent until SIGTERM or SIGINT, or until it cannot continue. `config` was loaded from
/// `file` for the member `name`, and a reload reads that file again.
pub fn run(config: Config, file: &Path, name: Option<&str>) -> anyhow::Result<()> {
    early_reload::block().context("cannot block SIGHUP")?;
    let inherited = Inherited::find();
    // A takeover opens sockets, and must not wait for the kernel to enlarge the table.
    if let Err(error) = baton_host::descriptors::reserve(RESERVED_DESCRIPTORS) {
        warn!(%error, "cannot reserve file descriptors; the first takeover may be slower");
    }

    let mut migration = migration::Record::read(&config)?;
    let is_trial = migration.as_ref().is_some_and(migration::Record::is_trial);
    let config = Arc::new(if is_trial { config.into_trial() } else { config });
    let names = || config.shared.voters.values().map(|voter| (voter.id, Arc::clone(&voter.name)));
    baton_cluster::names::register(names());
    let executable = Executable::of_this_process()?;
    // Until the start is complete, at most a restart helper sends this member's heartbeats, so a
    // busy machine must not delay it.
    let boost = config.this.realtime.then(PriorityBoost::begin);
    let mut capabilities = Capabilities::try_quickly(Some(&config));
    capabilities.ensure_sufficient().map_err(anyhow::Error::msg)?;
    panics::abort_on_panic();
    let is_privileged = !privileges::drop_unneeded(&config);
    log::start_writer_thread(config.this.realtime).context("cannot start the logging thread")?;
    // A second agent would close the gates of the running one.
    let _lock = instance_lock::acquire(&config.this.data_dir)?;
    baton_host::files::create_private_dir(&config.this.run_dir).context("cannot create `run_dir`")?;
    if let Some(record) = &mut migration {
        record.count_start(&config)?;
    }
    let journal = Journal::open(&config);
    if journal.undo_after_failed_starts(&config, &std::path::absolute(file)?) {
        return Err(executable.execute());
    }
    rcu::clean_up();
    baton_netlink::link_cache::enable()?;
    let own_links = OwnLinks::open(&config);
    let interfaces = Interfaces::find(&config)?;
    for problem in interfaces.missing_links(&config) {
        warn!(problem, "starting without a backplane link; it is used when it appears");
    }
    // A start without a network must not count. Otherwise an old copy of the data directory could
    // reach the newest incarnation by failing repeatedly.
    let incarnation = incarnation::advance(&config.this.data_dir)?;
    info!(node = %config.this.name, id = %config.this.id, incarnation, "starting agent");
    let (node, inbox) = NodeHandle::new();
    let health = Arc::new(local::LocalHealth::new(Arc::clone(&config.this.name), node.clone()));
    health.check_network(&config);
    let mut vip_history = VipHistory::read(&config.this.data_dir);
    let withheld = vip_history.remove_stale(&config);
    if let Err(error) = tools::install(&config.this.run_dir, executable.path()) {
        warn!(%error, "cannot install the Pacemaker helper commands; OCF agents that call them will fail");
    }
    let (kernel, restart_helper, slots) =
        kernel::attach_or_adopt(&config, incarnation, &interfaces, &withheld, vip_history.rows(), &mut capabilities)?;
    if is_trial && migration.as_ref().is_some_and(|record| record.is_old_daemon_stopped) {
        migration::announce_own_mac(&config);
    }
    health.report_capabilities(&config, &capabilities);
    if capabilities.has(Capability::LockedMemory) {
        // The loader has read several megabytes of BTF.
        realtime::trim_locked_memory().context("cannot lock the memory again")?;
    }
    vip_history.update(&config, slots.rows(), &withheld, false)();
    early_reload::listen().context("cannot listen for SIGHUP")?;

    let (kernel, vips_confirmed) = (Arc::new(kernel), vip_history.is_confirmed());
    let store = ConfigStore::new(ActiveConfig { config: Arc::clone(&config), slots, withheld, vips_confirmed });
    let history = History::open(&config.this.data_dir).context("cannot open the event history in `data_dir`")?;
    history.track_groups(config.shared.groups.keys());
    let recorder = Recorder::start(config.this.id, names().collect(), history.clone(), config.is_trial())
        .context("cannot start the recorder")?;
    let heartbeat_state = Arc::new(HeartbeatState::default());
    let heartbeats = heartbeats(&config, incarnation, &kernel);
    let power = power_control(&config, &heartbeat_state, &heartbeats);
    let watchdog = watchdog(&store, &kernel);
    let stacks = StackBuilder {
        gated: Arc::new({
            let kernel = Arc::clone(&kernel);
            move || kernel.gated_interfaces()
        }),
        notifier: node.notifier().with_config({
            let store = store.clone();
            move || store.config()
        }),
        exits: kernel.exit_monitor(),
        power: power.clone(),
        watchdog: watchdog.clone(),
    };
    let (event_inbox, event_messages) = mpsc::channel(event_exchange::INBOX_MAX);
    let (rollout_inbox, rollout_messages) = mpsc::channel(member_calls::INBOX_MAX);
    let (formation, reloaded) = (Formation::default(), restart_helper.is_some());
    let (reloads, reload_requests) = mpsc::unbounded_channel();
    let send_event = {
        let node = node.clone();
        move |to, message| node.send_message(to, &PeerMessage::Events(message))
    };
    let events = Arc::new(EventExchange::new(history.clone(), send_event));
    let (reports, readers) = Reporting::new(store.clone(), Arc::clone(&events));
    let reports: Arc<dyn Reports> = Arc::new(reports);
    let agent = migration::Agent {
        reports: Arc::clone(&reports),
        store: store.clone(),
        node: node.clone(),
        health: Arc::clone(&health),
        recorder: recorder.clone(),
        reloads: reloads.clone(),
        executable: executable.clone(),
    };
    let migration = migration.map(|record| Migration::new(record, agent));
    let targets = Targets {
        store: store.clone(),
        node: node.clone(),
        kernel: Arc::clone(&kernel),
        client_interfaces: interfaces.client_interfaces.clone(),
        stacks: stacks.clone(),
        history: history.clone(),
        recorder: recorder.clone(),
    };
    let parts = node::Parts {
        store: store.clone(),
        incarnation,
        interfaces,
        kernel: Arc::clone(&kernel),
        restart_helper,
        heartbeats: heartbeat_state,
        power: power.clone(),
        watchdog: watchdog.clone(),
        stacks,
        recorder: recorder.clone(),
        formation: formation.clone(),
        may_return_groups: Arc::new({
            let migration = migration.clone();
            move || migration.as_ref().is_some_and(|it| it.may_return_groups())
        }),
        is_in_cutover: Arc::new({
            let migration = migration.clone();
            move || migration.as_ref().is_some_and(|it| it.is_in_progress_anywhere())
        }),
        event_inbox,
        rollout_inbox,
        node: node.clone(),
    };
    renumbering::start(&parts, own_links).context("cannot start the addresses thread")?;
    let (exit_sender, exit) = oneshot::channel();
    let core_thread = node::spawn(parts, inbox, exit_sender).context("cannot start the core thread")?;
    drop(boost);

    let device_tests = Arc::new(device_tests::DeviceTests::new(&config));
    let routers = Sampler::new(store.clone(), node.clone());
    let untested = if reloaded { Default::default() } else { store.active().withheld.new.clone() };
    let reconfigurer = Arc::new(Reconfigurer::new(targets, vip_history, untested));
    let rollouts = Arc::new(Rollouts {
        reports: Arc::clone(&reports),
        store: store.clone(),
        node: node.clone(),
        executable: executable.clone(),
        file: std::path::absolute(file)?,
        is_privileged,
        reloads: reloads.clone(),
        migration: migration.clone(),
        drills: Arc::new(Drills {
            reports: Arc::clone(&reports),
            store: store.clone(),
            recorder: recorder.clone(),
            reconfigurer: Arc::clone(&reconfigurer),
            executable: executable.clone(),
            meter: Mutex::default(),
        }),
        installed: Mutex::default(),
        reconfigurer: Arc::clone(&reconfigurer),
        journal,
        key_lock: Mutex::default(),
    });
    let service = Arc::new(AdminService {
        reports: Arc::clone(&reports),
        store: store.clone(),
        node: node.clone(),
        history: history.clone(),
        recorder: recorder.clone(),
        formation,
        reloads,
        kept_off: power.kept_off.clone(),
        routers,
        health,
        rollouts,
    });
    let reloader = Reloader {
        kernel,
        next: std::sync::OnceLock::new(),
        executable,
        source: (file.to_owned(), name.map(str::to_owned)),
        is_privileged,
        node: node.clone(),
        store: store.clone(),
        reconfigurer: Arc::clone(&reconfigurer),
        recorder: recorder.clone(),
    };
    let notifications = Arc::new(Notifications::default());
    let mut wiring = tasks::Wiring::new(Arc::clone(&service));
    wiring.serving(&notifications);
    wiring.fencing(power, heartbeats, Arc::clone(&device_tests));
    let reporter = Reporter {
        node,
        history,
        recorder: recorder.clone(),
        device_tests,
        migration,
        readers,
        observers: Default::default(),
    };
    wiring.reporting(reporter, events, event_messages);
    let runtime = workers::runtime()?;
    runtime.spawn(inherited.reap());
    runtime.spawn_blocking(move || start_events::record(&config, reloaded, &recorder));
    let serve = async {
        wiring.operations(rollout_messages)?;
        let _threads = wiring.tasks.start().context("cannot start a thread")?;
        let lifecycle = serve::serve(service, &reloader, &notifications, reload_requests, exit);
        workers::LIFECYCLE.finish(Box::pin(lifecycle)).await.context("the main loop has failed")?
    };
    let next = runtime.block_on(async { LocalSet::new().run_until(serve).await });
    runtime.shutdown_background();
    route_guard::keep_for(
        &reloader.store.config(),
        if let Ok(Next::Execute(time) | Next::HandOver(time)) = next { time } else { 0 },
    );
    // A core thread that has not finished is stuck, and the process exits without it.
    if core_thread.is_finished() && core_thread.join().is_err() {
        error!("the core thread panicked");
    }
    if let Some(again) = next.as_ref().err().filter(|error| error.is::<node::StartAgain>()) {
        info!("{again}");
        return Err(reloader.executable.execute());
    }
    if let Ok(Next::Exit) = next
        && let Err(error) = reloader.kernel.retire()
    {
        warn!(%error, "cannot remove the gate; it keeps blocking the VIPs on this machine");
    }
    if is_trial
        && let Ok(Next::Exit) = next
        && let Err(error) = reloader.kernel.unpin_all()
    {
        warn!(%error, "cannot remove the BPF programs of the trial; they block nothing, and end with the next boot");
    }
    match next? {
        Next::Execute(_) => Err(reloader.next.get().unwrap_or(&reloader.executable).execute()),
        Next::Exit | Next::HandOver(_) => {
            watchdog.disarm_if_idle();
            Ok(())
        }
    }
}

/// Gives the fence devices access to the heartbeat tables.
fn heartbeats(config: &Config, incarnation: Incarnation, kernel: &Kernel) -> Heartbeats {
    let (me, interval, tables) =
        (config.this.id, Duration::from_nanos(config.shared.timing.interval_ns), kernel.tables());
    Arc::new(move |node| {
        if node == me {
            return Some(Heartbeat { incarnation, age: Duration::ZERO, interval });
        }
        let peer = tables.peer_view(node);
        let age = Duration::from_nanos(clock::now().saturating_sub(peer.last_seen));
        (peer.last_seen != 0).then_some(Heartbeat { incarnation: peer.incarnation, age, interval })
    })
}

fn power_control(config: &Config, state: &Arc<HeartbeatState>, heartbeats: &Heartbeats) -> PowerControl {
    let state = Arc::clone(state);
    let power = PowerControl::new(config, Arc::new(move |node| state.is_unreachable(node)), Arc::clone(heartbeats));
    // Without fence devices, nothing would remove an old marker when its node runs again.
    if !config.shared.fence_devices.is_empty() {
        power.kept_off.refresh();
    }
    power
}

fn watchdog(store: &ConfigStore, kernel: &Kernel) -> Watchdog {
    let (tables, peers, current) = (kernel.tables(), kernel.tables(), store.clone());
    let same_configuration = move |node| peers.peer_view(node).digest == current.config().digest as u32;
    Watchdog::new(&store.config(), move || tables.lease_end() > clock::now(), same_configuration)
}
