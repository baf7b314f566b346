//! The agent: assembles the parts (docs/internals/architecture.md), runs them, and takes them down in order.

mod alerts;
mod backend;
mod blocked_threads;
mod client_probe;
mod client_traffic;
mod core_thread;
mod drains;
mod driver;
mod early_reload;
mod event_exchange;
mod executor;
mod fence_devices;
mod fence_permission;
mod first_packet;
mod forwarded_flows;
mod gate_watch;
mod inputs;
mod instance_lock;
mod isolator;
mod kernel_side;
mod link_quality;
mod local_health;
mod move_history;
mod neighbor_listener;
mod network;
mod notify;
mod panics;
mod peer_message;
mod power_on;
mod preflight;
mod privileges;
pub mod restart;
mod sd_notify;
mod serve;
mod settings;
mod shutdown_drain;
mod slots;
mod stacks;
mod start_events;
mod status;
mod steering;
mod timer;
mod vip_history;
mod weighted_checks;

use std::{sync::Arc, thread::JoinHandle, time::Duration};

use anyhow::Context as _;
use tokio::sync::{mpsc, oneshot};
use tracing::{error, info, warn};

use self::{
    backend::Handle,
    core_thread::{Parts, spawn_core},
    drains::Drains,
    driver::WithheldVips,
    event_exchange::EventExchange,
    fence_devices::DeviceTests,
    local_health::LocalHealth,
    power_on::PowerOn,
    restart::{Executable, Restarter},
    serve::Next,
    status::Facts,
    vip_history::VipHistory,
};
pub use self::{
    executor::{StackTiming, measure_stack},
    preflight::{is_unchanged, preflight},
};
use baton_backplane::heartbeat::HeartbeatState;
use baton_config::Config;
use baton_host::clock;
use baton_host::rcu;
use baton_host::realtime::{self, PriorityBoost};
use baton_kernel::interfaces::Interfaces;
use baton_quorum::{Formation, incarnation};
use baton_resources::{
    fencing::{
        device::{Heartbeat, Heartbeats, PowerControl},
        watchdog::Watchdog,
    },
    ocf::tools,
};
use baton_telemetry::{history::History, log, recorder::Recorder};

/// Runs the agent until SIGTERM or SIGINT, or until it cannot go on.
pub fn run(config: Config) -> anyhow::Result<()> {
    early_reload::block().context("cannot block SIGHUP")?;
    let config = Arc::new(config);
    baton_cluster::names::register(config.shared.voters.values().map(|v| (v.id, Arc::clone(&v.name))));
    let program = Executable::of_this_process()?;
    if config.this.realtime {
        realtime::lock_memory()?;
    }
    // Until this is over nobody beats for this machine, or a keeper whose time is short. The kernel checks the BPF programs on this thread's
    // time, of which a busy machine gives an ordinary one little.
    let boost = config.this.realtime.then(PriorityBoost::begin).transpose()?;
    panics::abort_on_panic();
    privileges::drop_unneeded(&config);
    log::start_writer_thread(config.this.realtime).context("cannot start the logging thread")?;
    // Before anything in the kernel is touched: a second agent would close the gates of the one that runs.
    let _only = instance_lock::acquire(&config.this.data_dir)?;
    rcu::clean_up();
    let interfaces = Interfaces::find(&config)?;
    // A start that found no network counts for nothing: one of an old copy of the folder could be counted up to the newest.
    let incarnation = incarnation::advance(&config.this.data_dir)?;
    info!(node = %config.this.name, id = %config.this.id, incarnation, "starting agent");
    let health = Arc::new(LocalHealth::default());
    health.check_network(&config);
    let mut vip_history = VipHistory::read(&config.this.data_dir);
    let aside = vip_history.remove_stale(&config);
    if let Err(error) = tools::install(&config.this.run_dir, program.path()) {
        warn!(%error, "cannot install the Pacemaker helper commands; OCF agents that call them will fail");
    }
    let (kernel, restart_helper, slots) =
        kernel_side::attach_or_adopt(&config, incarnation, &interfaces, &aside, vip_history.rows())?;
    if config.this.realtime {
        // The loader has read the kernel's types, megabytes of them.
        realtime::trim_locked_memory()?;
    }
    vip_history.update(&config, slots.rows(), &aside, false)();
    early_reload::listen().context("cannot listen for SIGHUP")?;
    let kernel = Arc::new(kernel);
    let orders = restart::helper_config(&config, incarnation, &slots)
        .context("this machine has no [[voter]] section in the configuration")?;

    let history = History::open(&config.this.data_dir).context("cannot open the event history in `data_dir`")?;
    history.track_groups(config.shared.groups.keys());
    let names = config.shared.voters.values().map(|v| (v.id, Arc::clone(&v.name))).collect();
    let recorder = Recorder::start(config.this.id, names, history.clone()).context("cannot start the recorder")?;

    let (sender, inputs) = mpsc::unbounded_channel();
    let facts = Facts {
        peers: config.shared.voters.keys().copied().filter(|v| *v != config.this.id).collect(),
        incarnation,
        started: clock::now(),
        backplane: interfaces.links.iter().map(|d| d.name.clone()).collect(),
        config: Arc::clone(&config),
    };
    let (starts, started) = mpsc::unbounded_channel();
    let packets = first_packet::run(kernel.tables(), recorder.clone(), started);
    let checks = weighted_checks::run(Arc::clone(&config), sender.clone());
    let pulse = Arc::new(HeartbeatState::default());
    let heartbeats = heartbeats(&config, incarnation, kernel.tables());
    let switch = PowerControl::new(
        &config,
        Arc::new({
            let pulse = Arc::clone(&pulse);
            move |node| pulse.is_unreachable(node)
        }),
        Arc::clone(&heartbeats),
    );
    switch.kept_off.refresh();
    let (tables, peers, digest) = (kernel.tables(), kernel.tables(), config.digest as u32);
    let same_configuration = move |node| peers.peer_view(node).digest == digest;
    let watchdog = Watchdog::new(&config, move || tables.lease_end() > clock::now(), same_configuration);
    let power_on = PowerOn::new(Arc::clone(&config), switch.clone(), heartbeats, Arc::clone(&health), sender.clone());
    let (restarts, restart_requests) = mpsc::unbounded_channel();
    let trials = Arc::new(DeviceTests::new(&config));
    let devices = fence_devices::run(Arc::clone(&config), switch.clone(), Arc::clone(&trials), sender.clone());
    let routers = forwarded_flows::Sampler::new(Arc::clone(&config), sender.clone());
    let sampling = Arc::clone(&routers).run();
    let events = Arc::new(EventExchange::new(history.clone(), sender.clone()));
    let (event_inbox, event_messages) = mpsc::channel(event_exchange::INBOX_MAX);
    let (exchange, formation) = (Arc::clone(&events), Formation::default());
    let record_start = {
        let (config, reloaded, recorder) = (Arc::clone(&config), restart_helper.is_some(), recorder.clone());
        move || start_events::record(&config, reloaded, &recorder)
    };
    let follower = async move {
        tokio::task::spawn_blocking(record_start);
        tokio::join!(packets, checks, devices, power_on.run(), sampling, exchange.serve(event_messages));
    };
    let kept_off = switch.kept_off.clone();
    let handle = Handle {
        config: Arc::clone(&config),
        history,
        recorder: recorder.clone(),
        events,
        formation: formation.clone(),
        driver: sender.clone(),
        restarts,
        trials,
        health,
        kept_off,
        routers,
    };
    let drains = Drains::start(&config, Arc::clone(&kernel), sender.clone())
        .context("cannot start the thread that watches drains")?;
    let withheld_vips = WithheldVips::new(vip_history, aside);
    let parts = Parts {
        facts,
        interfaces,
        kernel,
        restart_helper,
        slots,
        withheld_vips,
        pulse,
        switch,
        watchdog: watchdog.clone(),
        recorder,
        formation,
        event_inbox,
        starts,
        drains,
        sender: sender.clone(),
        inputs,
    };
    let (ended, end) = oneshot::channel();
    let core = spawn_core(parts, ended).context("cannot start the core thread")?;
    drop(boost);
    let restarter = Restarter::new(program, orders, &config);
    let outcome = serve::serve(Arc::new(handle), follower, end, &restarter, restart_requests);
    join(core);
    match outcome? {
        Next::Restart => Err(restarter.executable.execute()),
        Next::End => {
            watchdog.disarm_if_idle();
            Ok(())
        }
    }
}

/// Gives the fence devices access to the heartbeat tables.
fn heartbeats(config: &Config, incarnation: u64, tables: Arc<baton_kernel::Tables>) -> Heartbeats {
    let (me, interval) = (config.this.id, Duration::from_nanos(config.shared.timing.interval_ns));
    Arc::new(move |node| {
        if node == me {
            return Some(Heartbeat { incarnation, age: Duration::ZERO, interval });
        }
        let peer = tables.peer_view(node);
        let age = Duration::from_nanos(clock::now().saturating_sub(peer.last_seen));
        (peer.last_seen != 0).then_some(Heartbeat { incarnation: peer.incarnation, age, interval })
    })
}

fn join(core: JoinHandle<()>) {
    if core.is_finished() && core.join().is_err() {
        error!("the core thread panicked");
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn parsers_take_any_input() {
        baton_parsers::replay();
    }
}
