//! Executes the core's commands in a two-node cluster (docs/internals/safety.md, rule 12).
//!
//! The permission to fence is written on the core thread, because the core's next view must
//! reflect it. Fence agents and probes run on the `power` thread.

use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

use baton_host::{clock, workers};
use tokio::{runtime, sync::oneshot};
use tracing::{debug, error, warn};

use super::{
    client_probe::ProbePlan,
    network::{NetworkDriver, Plan},
    permission::FencePermission,
};
use crate::{
    configuration::active::{ActiveConfig, ConfigStore},
    node::NodeHandle,
};
use baton_cluster::{
    command::GateRole,
    core::Core,
    ids::{GroupId, Incarnation, MILLISECOND, Nanos, VoterId},
    pair::{PairCommand, PairSettings, Records},
};
use baton_config::{ClusterConfig, Config};
use baton_kernel::Tables;
use baton_node::{Input, PairEvent};
use baton_resources::fencing::device::{Fenced, Power, PowerControl};
use baton_telemetry::{
    notice::{Notice, NoticeKind},
    recorder::Recorder,
};

/// The earliest regular turn to fence. systemd has restarted a crashed agent by then.
const FIRST_TURN_MIN: Nanos = 2_000 * MILLISECOND;
/// The shortest and the longest time that a probe waits for replies in each round.
const PROBE_ROUND: (Nanos, Nanos) = (5 * MILLISECOND, 100 * MILLISECOND);

pub struct PairFencer {
    store: ConfigStore,
    incarnation: Incarnation,
    tables: Arc<Tables>,
    power: PowerControl,
    node: NodeHandle,
    recorder: Recorder,
    partner: Option<Partner>,
}

struct Partner {
    settings: PairSettings,
    permission: FencePermission,
    /// Set if the network is the tie-breaker, with the configuration of its plan.
    network: Option<(NetworkDriver, Arc<Config>)>,
    worker: runtime::Handle,
    /// The worker thread exits when this is dropped.
    _stop_worker: oneshot::Sender<()>,
}

impl PairFencer {
    pub fn new(
        store: ConfigStore,
        incarnation: Incarnation,
        tables: Arc<Tables>,
        power: PowerControl,
        node: NodeHandle,
        recorder: Recorder,
    ) -> Self {
        Self { store, incarnation, tables, power, node, recorder, partner: None }
    }

    /// Sets the other node of the pair, and returns the core's settings for it.
    pub fn set_partner(&mut self, other: Option<VoterId>) -> io::Result<Option<PairSettings>> {
        self.partner = None;
        let (Some(other), config) = (other, self.store.config()) else { return Ok(None) };
        let uses_network = config.shared.pair_fencing.uses_network;
        if !uses_network && !self.power.devices.has_device_for(other) {
            // `baton check` requires devices only if the file lists two members, and this one lists
            // three.
            warn!(
                node = %other.name(),
                hint = "restore its [[fence_device]], or add a third member (`baton member list`)",
                "no fence device for the other node; its groups cannot fail over"
            );
        }
        let runtime = workers::runtime()?;
        let (worker, (stop, stopped)) = (runtime.handle().clone(), oneshot::channel());
        workers::POWER.spawn_once(move || {
            // Dropping the sender is the request to stop.
            workers::block_on(&runtime, stopped).ok();
            workers::dismiss();
        })?;
        let permission = FencePermission::open(&config.this.run_dir, self.incarnation)?;
        let node = self.node.clone();
        let report = move |event| node.send(Input::Pair(PairEvent::Network(event)));
        let driver = uses_network.then(|| NetworkDriver::start(Plan::of(&config), report)).transpose()?;
        let settings = settings(&config.shared, other, driver.as_ref().map(NetworkDriver::records));
        let network = driver.map(|driver| (driver, config));
        self.partner = Some(Partner { settings, permission, network, worker, _stop_worker: stop });
        Ok(Some(settings))
    }

    pub fn may_fence(&self) -> bool {
        self.partner.as_ref().is_some_and(|partner| partner.permission.is_granted())
    }

    pub fn execute(&mut self, core: &Core, command: PairCommand) {
        let Some(Partner { settings, permission, network, worker, .. }) = &mut self.partner else { return };
        let (other, node, devices) = (settings.other, self.node.clone(), self.power.devices.clone().power_only());
        let (name, report) = (other.name(), move |event| node.send(Input::Pair(event)));
        match command {
            PairCommand::Permit(granted) => {
                if let Err(error) = permission.set(granted) {
                    error!(node = %name, %error, "cannot save the permission to fence; failover is disabled");
                }
            }
            PairCommand::ProbeClientNetwork(number) => {
                let active = self.store.active();
                let groups = foreign_groups(core, &active, &self.tables, *settings);
                let round = (settings.early_ns / u64::from(4 * baton_cluster::reachability::prober::ROUNDS))
                    .clamp(PROBE_ROUND.0, PROBE_ROUND.1);
                let (config, round) = (Arc::clone(&active.config), Duration::from_nanos(round));
                let asks_every_group = !core.is_started();
                worker.spawn(async move {
                    let plan = ProbePlan { config: &config, groups, round, asks_every_group };
                    report(PairEvent::ClientProbe(number, plan.run().await));
                });
            }
            PairCommand::Network(command) => {
                let (Some((driver, planned)), active) = (network, self.store.active()) else { return };
                if !Arc::ptr_eq(planned, &active.config) && driver.replace_plan(Plan::of(&active.config)) {
                    *planned = Arc::clone(&active.config);
                }
                driver.execute(command, || foreign_groups(core, &active, &self.tables, *settings));
            }
            PairCommand::QueryPower(number) => {
                worker.spawn(async move {
                    let state = devices.status(other).await.inspect_err(|error| debug!(%error, "power query failed"));
                    report(PairEvent::PowerState(number, state == Ok(Power::Off)));
                });
            }
            PairCommand::Fence(number) => {
                warn!(node = %name, "fencing the unreachable node");
                let (recorder, last_error) = (self.recorder.clone(), core.pair_status().and_then(|pair| pair.failed));
                worker.spawn(async move {
                    let outcome = devices.off(other).await.map_err(|error| error.to_string());
                    if let Some((kind, text)) = describe_fence(&outcome, last_error.as_deref()) {
                        recorder.notice(Notice::for_node(kind, name.to_string(), text));
                    }
                    report(PairEvent::PowerOff(number, outcome.map(drop)));
                });
            }
            PairCommand::PowerOn => {
                let pending = self.power.pending_power_on.clone();
                worker.spawn(async move {
                    if let Err(error) = pending.add(other).await {
                        warn!(node = %name, %error, "cannot schedule the power-on; run `baton fence on {name}`");
                    }
                });
            }
            // The event loop passes this command to the log.
            PairCommand::TakeTieBreaker(..) => {}
        }
    }
}

/// Returns the groups that the other node may be serving.
fn foreign_groups(core: &Core, active: &ActiveConfig, tables: &Tables, pair: PairSettings) -> BTreeSet<GroupId> {
    let has_lapsed = pair.uses_network() && tables.lease_end() <= clock::now();
    let groups = active.config.shared.groups.values().filter(|group| {
        // After a lapse, the other node may have this one's groups too. A routed VIP would answer locally.
        if has_lapsed && group.is_on_one_segment() {
            true
        } else if core.is_started() {
            core.state().groups.get(&group.id).is_some_and(|state| state.owner == Some(pair.other))
        } else {
            // Until its own start is committed, this node does not know what the other one owns.
            active.slots.of(&group.id).is_none_or(|slot| tables.gates().state(slot).1 == GateRole::Closed)
        }
    });
    groups.map(|group| group.id.clone()).collect()
}

fn settings(cluster: &ClusterConfig, other: VoterId, network: Option<Records>) -> PairSettings {
    let tolerance = cluster.pair_fencing.stall_tolerance_ns;
    // After a stall, heartbeats must travel in both directions before the contact is restored.
    let early_ns = tolerance + (tolerance / 4).max(4 * cluster.timing.interval_ns);
    PairSettings {
        other,
        early_ns,
        first_turn_ns: FIRST_TURN_MIN.max(early_ns),
        fence_ns: cluster.pair_fencing.delay_ns,
        network,
    }
}

/// Returns the event for the outcome of a fence. A retry that fails in the same way has none.
fn describe_fence(outcome: &Result<Fenced, String>, last_error: Option<&str>) -> Option<(NoticeKind, String)> {
    match outcome {
        Ok(Fenced { took, devices }) => Some((
            NoticeKind::NodeFenced,
            format!("powered off by {} in {:.1} s", devices.join(" and "), took.as_secs_f64()),
        )),
        Err(error) => (last_error != Some(error)).then(|| (NoticeKind::FenceFailed, error.clone())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::components::testing::{B, add_key, config, pair};

    #[test]
    fn no_turn_to_fence_begins_before_a_tolerated_stall_has_ended() {
        // The margin is a quarter of the tolerance, and at least four heartbeats of 10 ms.
        for (tolerance, early_ms, first_turn_ms) in [("1s", 1_250, 2_000), ("20ms", 60, 2_000), ("4s", 5_000, 5_000)] {
            let text = add_key(&pair(), "test", &format!("stall_tolerance = \"{tolerance}\"\nfence_delay = \"7s\""));
            let [early_ns, first_turn_ns, fence_ns] = [early_ms, first_turn_ms, 7_000].map(|ms| ms * MILLISECOND);
            assert_eq!(
                settings(&config(&text).shared, B, None),
                PairSettings { other: B, early_ns, first_turn_ns, fence_ns, network: None }
            );
        }
    }

    #[test]
    fn a_repeated_failure_has_no_new_event() {
        let (failure, event) = (Err("timed out".to_owned()), Some((NoticeKind::FenceFailed, "timed out".to_owned())));
        assert_eq!(describe_fence(&failure, None), event);
        assert_eq!(describe_fence(&failure, Some("timed out")), None);
        assert_eq!(describe_fence(&failure, Some("wrong password")), event);
    }

    #[test]
    fn a_successful_fence_names_its_devices_and_duration() {
        let fenced = Fenced { took: Duration::from_millis(1_500), devices: vec!["pdu1".into(), "pdu2".into()] };
        let event = (NoticeKind::NodeFenced, "powered off by pdu1 and pdu2 in 1.5 s".to_owned());
        assert_eq!(describe_fence(&Ok(fenced), Some("timed out")), Some(event));
    }
}
