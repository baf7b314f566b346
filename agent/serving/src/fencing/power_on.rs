//! Powers fenced nodes on again, unless an operator keeps them off.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::time::Instant;
use tracing::{info, warn};

use crate::{health::local::LocalHealth, node::NodeHandle};
use baton_cluster::{backoff::Backoff, health::catalog, ids::VoterId};
use baton_config::Config;
use baton_host::workers;
use baton_resources::fencing::device::{Heartbeats, PowerControl};

/// The first and the longest pause after a device has failed to power a node on.
const RETRY: Backoff<Duration> = Backoff { first: Duration::from_secs(2), longest: Duration::from_secs(30) };
/// A heartbeat must arrive this long after a power-off to prove that the node is running again.
const RUN_DOWN: Duration = Duration::from_secs(2);

/// The task that powers nodes on.
pub struct PowerOn {
    config: Arc<Config>,
    power: PowerControl,
    heartbeats: Heartbeats,
    health: Arc<LocalHealth>,
    node: NodeHandle,
    /// When this task first saw each kept-off node with its power-off complete.
    off_since: BTreeMap<VoterId, Instant>,
    /// The next attempt for each node that could not be powered on, the pause before it, and the
    /// error.
    retries: BTreeMap<VoterId, (Instant, Duration, String)>,
}

impl PowerOn {
    pub fn new(
        config: Arc<Config>,
        power: PowerControl,
        heartbeats: Heartbeats,
        health: Arc<LocalHealth>,
        node: NodeHandle,
    ) -> Self {
        Self { config, power, heartbeats, health, node, off_since: BTreeMap::new(), retries: BTreeMap::new() }
    }

    /// Runs until the agent exits.
    pub async fn run(mut self) {
        while !self.config.shared.fence_devices.is_empty() {
            self.update_kept_off().await;
            let (pending, kept_off) = (self.power.pending_power_on.clone(), self.power.kept_off.clone());
            let due = move || Vec::from_iter(pending.list().into_iter().filter(|node| !kept_off.is_in_progress(*node)));
            let due = workers::blocking(due).await;
            self.retries.retain(|node, _| due.contains(node));
            for node in due {
                self.power_on(node).await;
            }
            self.health.set_all(&catalog::POWER_ON_FAILED, self.retries.values().map(|(.., error)| error.clone()));
            tokio::select! {
                () = workers::tick() => {}
                () = self.power.pending_power_on.added() => {}
            }
        }
        std::future::pending().await
    }

    /// Adopts the markers that other members report, and removes those of nodes that run again.
    async fn update_kept_off(&mut self) {
        let (kept_off, before) = (self.power.kept_off.clone(), self.power.kept_off.mask());
        let voters = || self.config.shared.voters.keys().copied();
        let reported = self.power.kept_off_elsewhere.load(Relaxed);
        let adopted: Vec<_> =
            voters().filter(|node| reported & node.bit() != 0 && (self.power.is_unreachable)(*node)).collect();
        let runs_again = |(node, since): (&VoterId, &Instant)| {
            (self.heartbeats)(*node)
                .is_some_and(|heartbeat| heartbeat.age + RUN_DOWN < since.elapsed())
                .then_some(*node)
        };
        let returned: Vec<_> = self.off_since.iter().filter_map(runs_again).collect();
        let all: Vec<_> = voters().collect();
        let update = workers::blocking(move || {
            let marked = kept_off.refresh();
            adopted.iter().filter(|node| marked & node.bit() == 0).try_for_each(|node| kept_off.add(*node))?;
            let complete = |node: &&VoterId| !kept_off.is_in_progress(**node);
            returned.iter().filter(complete).try_for_each(|node| kept_off.remove(*node))?;
            let off = all.iter().filter(|node| kept_off.mask() & node.bit() != 0).filter(complete);
            std::io::Result::Ok(off.copied().collect::<Vec<_>>())
        });
        let updated = update.await;
        let error = updated.as_ref().err().map(|error| format!("cannot record which nodes must stay off: {error}"));
        self.health.set(&catalog::KEPT_OFF_NOT_RECORDED, error);
        if let Ok(off) = updated {
            self.off_since.retain(|node, _| off.contains(node));
            for node in off {
                self.off_since.entry(node).or_insert_with(Instant::now);
            }
        }
        if self.power.kept_off.mask() != before {
            self.node.wake();
        }
    }

    async fn power_on(&mut self, node: VoterId) {
        if self.retries.get(&node).is_some_and(|(at, ..)| Instant::now() < *at) || !self.fence_is_complete(node).await {
            return;
        }
        let name = self.config.shared.name_of(node);
        let kept_off = self.power.kept_off.clone();
        let kept_off = workers::blocking(move || kept_off.refresh()).await;
        if (kept_off | self.power.kept_off_elsewhere.load(Relaxed)) & node.bit() == 0 {
            match workers::step(workers::OPERATION_LIMIT, self.power.devices.restore_power(node)).await {
                Ok(false) => {}
                Ok(true) => {
                    warn!(node = %name, "fabric fence stays in place; reboot the node, then run `baton fence on {name}`");
                }
                Err(error) => {
                    let pause = self.retries.get(&node).map_or(RETRY.first, |(_, pause, _)| RETRY.after(*pause));
                    self.retries
                        .insert(node, (Instant::now() + pause, pause, format!("{error} (Baton keeps retrying)")));
                    return;
                }
            }
        } else {
            info!(node = %name, "not powering the node on, because an operator keeps it off");
        }
        let due = self.power.pending_power_on.clone();
        if let Err(error) = workers::blocking(move || due.remove(node)).await {
            warn!(node = %name, %error, "cannot record that the node was powered on");
        }
    }

    /// Whether no other node can still be fencing this one. In a pair, the core has decided that.
    async fn fence_is_complete(&self, node: VoterId) -> bool {
        let snapshot = self.node.snapshot().await;
        let mut writers =
            snapshot.config().shared.groups.keys().filter_map(|group| snapshot.core.state().unfenced(group));
        match super::pair_status::report(&snapshot) {
            Some(pair) => !pair.fencing,
            None => snapshot.core.quorum().is_held() && !writers.any(|writer| writer.node == node),
        }
    }
}
