//! Starts the agent: prepares the process, attaches the BPF programs, and connects the components.

mod instance_lock;
mod kernel;
mod panics;
pub mod preflight;
mod privileges;

use std::{
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use anyhow::Context as _;
use tokio::sync::{mpsc, oneshot};
use tracing::{error, info, warn};

use crate::{
    admin::AdminService,
    drill::Drills,
    fencing::{device_tests, power_on::PowerOn},
    health::{findings, local, weighted_checks},
    lifecycle::{
        active_config::{ActiveConfig, ConfigStore},
        executable::Executable,
        reconfigure::{Reconfigurer, Targets},
        reload::Reloader,
        serve::{self, Next},
        vip_history::VipHistory,
    },
    migration::{self, Migration},
    network::{
        forwarded_flows::Sampler,
        netconsole, ports,
        renumbering::{self, OwnLinks},
        route_guard,
    },
    node::{self, NodeHandle},
    observe::{
        event_exchange::{self, EventExchange},
        start_events,
    },
    peer_message::PeerMessage,
    rollout::{Journal, Rollouts, exchange},
    stacks::StackBuilder,
};
use baton_backplane::heartbeat::HeartbeatState;
use baton_cluster::ids::Incarnation;
use baton_config::Config;
use baton_host::{
    clock, early_reload, rcu,
    realtime::{self, PriorityBoost},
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
use baton_telemetry::{history::History, log, recorder::Recorder};

const RESERVED_DESCRIPTORS: u16 = 4096;

/// Runs the agent until SIGTERM or SIGINT, or until it cannot continue. `config` was loaded from
/// `file` for the member `name`, and a reload reads that file again.
pub fn run(config: Config, file: &Path, name: Option<&str>) -> anyhow::Result<()> {
    early_reload::block().context("cannot block SIGHUP")?;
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
    let (rollout_inbox, rollout_messages) = mpsc::channel(exchange::INBOX_MAX);
    let (formation, reloaded) = (Formation::default(), restart_helper.is_some());
    let (reloads, reload_requests) = mpsc::unbounded_channel();
    let agent = migration::Agent {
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
        migration: migration.clone(),
        event_inbox,
        rollout_inbox,
        node: node.clone(),
    };
    renumbering::start(&parts, own_links).context("cannot start the addresses thread")?;
    let (exit_sender, exit) = oneshot::channel();
    let core_thread = node::spawn(parts, inbox, exit_sender).context("cannot start the core thread")?;
    drop(boost);

    let send_event = {
        let node = node.clone();
        move |to, message| node.send_message(to, &PeerMessage::Events(message))
    };
    let events = Arc::new(EventExchange::new(history.clone(), send_event));
    let device_tests = Arc::new(device_tests::DeviceTests::new(&config));
    let routers = Sampler::new(store.clone(), node.clone());
    let reconfigurer = Arc::new(Reconfigurer::new(targets, vip_history));
    let rollouts = Arc::new(Rollouts {
        store: store.clone(),
        node: node.clone(),
        executable: executable.clone(),
        file: std::path::absolute(file)?,
        is_privileged,
        reloads: reloads.clone(),
        migration: migration.clone(),
        drills: Arc::new(Drills {
            node: node.clone(),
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
        store: store.clone(),
        node: node.clone(),
        history,
        recorder: recorder.clone(),
        events: Arc::clone(&events),
        formation,
        reloads,
        device_tests: Arc::clone(&device_tests),
        kept_off: power.kept_off.clone(),
        routers: Arc::clone(&routers),
        health: Arc::clone(&health),
        rollouts: Arc::clone(&rollouts),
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
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime
        .spawn(PowerOn::new(Arc::clone(&config), power.clone(), heartbeats, Arc::clone(&health), node.clone()).run());
    runtime.spawn(device_tests::run(Arc::clone(&config), power, device_tests, node.clone()));
    runtime.spawn(route_guard::run(store.clone(), node.clone(), Arc::clone(&health)));
    runtime.spawn(local::monitor(health, store.clone()));
    runtime.spawn(findings::publish(Arc::clone(&service)));
    runtime.spawn(ports::watch(node.clone()));
    runtime.spawn(netconsole::listen(Arc::clone(&config), node.clone()));
    runtime.spawn(weighted_checks::run(store, node));
    if let Some(migration) = migration {
        runtime.spawn(migration.run());
    }
    runtime.spawn(routers.run());
    runtime.spawn(exchange::serve(Arc::clone(&rollouts), rollout_messages));
    runtime.spawn(Arc::clone(&rollouts).watch_drift());
    runtime.spawn(Arc::clone(&rollouts).watch_secret_files(Arc::clone(&service.health)));
    runtime.spawn(rollouts.drive(Arc::clone(&service)));
    runtime.spawn(async move { events.serve(event_messages).await });
    runtime.spawn(async move { reconfigurer.release_withheld_vips().await });
    runtime.spawn_blocking(move || start_events::record(&config, reloaded, &recorder));
    let next = runtime.block_on(serve::serve(service, &reloader, reload_requests, exit));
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
