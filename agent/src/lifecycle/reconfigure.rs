//! Applies a new configuration in the running process, and enables withheld VIPs.
//!
//! Both change the VIPs in the gate and in the reconcilers, so they share one lock.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc, time::Duration};

use anyhow::{Context as _, ensure};
use baton_ebpf::layout::SLOTS;
use tokio::{
    sync::{Mutex, oneshot},
    time::sleep,
};
use tracing::{error, info};

use super::{start_events, untested_vips::UntestedVips};
use baton_cluster::ids::GroupId;
use baton_config::{ClusterConfig, Config, Group};
use baton_kernel::{Interface, Kernel};
use baton_serving::{
    configuration::{
        active::{ActiveConfig, ConfigStore},
        vip_history::{VipHistory, Withheld, format_list},
        withheld::{self, Release},
    },
    executor::Stack,
    groups::GroupUpdate,
    node::{NodeHandle, Snapshot, settings},
    stacks::{self, StackBuilder},
};

use baton_host::{tasks::spawn_blocking, workers};
use baton_telemetry::{history::History, recorder::Recorder};

/// The delay before another attempt to enable withheld VIPs.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The delay before a VIP that is in use is tested again. An owner reports a conflict within this time.
const RETEST_INTERVAL: Duration = Duration::from_secs(5);

/// Returns whether the agent can go from `old` to `new` without executing itself again.
/// `is_privileged` is false if the agent has dropped the capabilities that resources may need.
pub fn is_possible(old: &Config, new: &Config, is_privileged: bool) -> bool {
    let ClusterConfig {
        name,
        timing,
        port,
        voters,
        groups,
        two_nodes,
        pair_fencing,
        fence_devices,
        admin_key_file: _,
        accepted_risks: _,
        alerts: _,
        migrate_from,
    } = &old.shared;
    let shared = &new.shared;
    let same_cluster = (name, timing, port, voters) == (&shared.name, &shared.timing, &shared.port, &shared.voters)
        && (two_nodes, pair_fencing, fence_devices) == (&shared.two_nodes, &shared.pair_fencing, &shared.fence_devices)
        && *migrate_from == shared.migrate_from
        && old.key.fingerprints(name) == new.key.fingerprints(name);
    // Virtual MAC addresses select the BPF programs, and fences are set up once per process.
    let is_plain = |group: &Group| group.virtual_mac.is_none() && group.fence.is_empty();
    let removed_are_plain = groups.values().all(|group| shared.groups.contains_key(&group.id) || is_plain(group));
    let others_are_supported = shared.groups.values().all(|group| match groups.get(&group.id) {
        Some(before) => before.is_reloadable_to(group),
        None => is_plain(group) && (is_privileged || !group.runs_services_on(new.this.id)),
    });
    old.digest != new.digest && old.this == new.this && same_cluster && removed_are_plain && others_are_supported
}

/// The parts of the agent that a configuration change affects.
pub struct Targets {
    pub store: ConfigStore,
    pub node: NodeHandle,
    pub kernel: Arc<Kernel>,
    pub client_interfaces: Vec<Interface>,
    pub stacks: StackBuilder,
    pub history: History,
    pub recorder: Recorder,
}

struct VipState {
    history: VipHistory,
    /// Whether all nodes have been seen with the active configuration.
    all_agree: bool,
    untested: UntestedVips,
}

pub struct Reconfigurer {
    targets: Targets,
    vips: Mutex<VipState>,
}

impl Reconfigurer {
    /// `untested` has the new VIPs for which nothing has asked whether they are in use.
    pub fn new(targets: Targets, history: VipHistory, untested: BTreeSet<IpAddr>) -> Self {
        let untested = UntestedVips::new(untested);
        Self { targets, vips: Mutex::new(VipState { history, all_agree: false, untested }) }
    }

    /// Applies a validated configuration for which [`is_possible`] holds. Each intermediate state
    /// serves only VIPs that both configurations allow, so after an error a restart can finish the
    /// change.
    pub async fn apply(&self, config: Arc<Config>) -> anyhow::Result<()> {
        let Targets { store, node, kernel, .. } = &self.targets;
        let mut vips = self.vips.lock().await;
        let old = store.active();
        ensure!(node.snapshot().await.digest() == old.config.digest as u32, "an earlier reload was not completed");
        let slots = old.slots.extended(config.shared.groups.keys(), SLOTS as u32).context("no gate slot is free")?;
        slots.iter().filter(|(group, _)| old.slots.of(group).is_none()).for_each(|(_, slot)| {
            kernel.tables().gates().clear(slot);
        });
        let withheld = vips.history.withheld(&config);
        let mut active = ActiveConfig { config: Arc::clone(&config), slots, withheld, ..(*old).clone() };
        // Building a stack can fail, so it comes before the first change.
        let stacks = self.changed_stacks(&old, &active)?;
        vips.all_agree = false;

        // The gate blocks a removed VIP until the address is gone.
        let kept: BTreeSet<IpAddr> = config.shared.vip_addresses().collect();
        let before = old.config.shared.vip_addresses().chain(old.withheld.not_removed.clone());
        let not_removed = before.filter(|vip| !kept.contains(vip)).collect();
        self.set_gate_vips(&active, &Withheld { not_removed, ..active.withheld.clone() })?;
        store.replace(active.clone());
        self.targets.history.track_groups(config.shared.groups.keys());
        let updates = stacks.into_iter().map(|(group, stack)| {
            let (done, finished) = oneshot::channel();
            node.update_group(group, GroupUpdate::Stack(stack.map(Box::new), done));
            finished
        });
        futures::future::try_join_all(updates).await.context("a group's reconciler has exited")?;

        let (history, new) = (vips.history.clone(), Arc::clone(&config));
        active.withheld = spawn_blocking(move || history.remove_stale(&new)).await?;
        self.set_gate_vips(&active, &active.withheld)?;
        // The other nodes act on the new digest, so the history must reach the disk first.
        spawn_blocking(vips.history.update(&config, active.slots.rows(), &active.withheld, false)).await?;
        store.replace(ActiveConfig { vips_confirmed: vips.history.is_confirmed(), ..active });
        node.reconfigure(settings::groups(&config, kernel.enforced()), config.digest as u32)
            .await
            .context("the agent is exiting")?;
        let recorder = self.targets.recorder.clone();
        spawn_blocking(move || start_events::record_config_change(&config, &recorder));
        Ok(())
    }

    /// Stops the local services that an agent with `target` could not stop, before it takes over.
    pub async fn stop_services_unknown_to(&self, target: &Config) -> anyhow::Result<()> {
        let (_vips, active) = (self.vips.lock().await, self.targets.store.active());
        let is_local = |group: &&Group| group.nodes.contains(&target.this.id);
        for group in active.config.shared.groups.values().filter(is_local) {
            let (next, mut kept) = (target.shared.groups.get(&group.id).filter(is_local), group.clone());
            kept.resources.retain(|resource| {
                let holds = resource.kind.properties().holds.as_deref();
                resource.is_health_check()
                    || next.is_some_and(|next| next.can_stop(resource.kind.name(), &resource.name, holds))
            });
            kept.haproxies.truncate(next.map_or(0, |next| next.haproxies.len()));
            if (kept.resources.len(), kept.haproxies.len()) != (group.resources.len(), group.haproxies.len()) {
                let (stack, (done, finished)) =
                    (self.targets.stacks.build(&active.config, &kept, &active.withheld)?, oneshot::channel());
                self.targets.node.update_group(group.id.clone(), GroupUpdate::Stack(Some(Box::new(stack)), done));
                finished.await.with_context(|| format!("a new resource of group {} does not stop", group.id))?;
            }
        }
        Ok(())
    }

    /// Returns the new stack of each local group that differs, or `None` for one that is removed.
    fn changed_stacks(&self, old: &ActiveConfig, new: &ActiveConfig) -> anyhow::Result<Vec<(GroupId, Option<Stack>)>> {
        let local = |active: &ActiveConfig, id| {
            let group =
                active.config.shared.groups.get(id).filter(|group| group.nodes.contains(&active.config.this.id))?;
            let withheld: Vec<IpAddr> = group.addresses().filter(|vip| active.withheld.has(vip)).collect();
            Some((serde_json::to_vec(group).ok(), withheld))
        };
        let ids: BTreeSet<_> = old.config.shared.groups.keys().chain(new.config.shared.groups.keys()).collect();
        let build = |id: &GroupId| {
            let group = new.config.shared.groups.get(id);
            Ok((
                id.clone(),
                group.map(|group| self.targets.stacks.build(&new.config, group, &new.withheld)).transpose()?,
            ))
        };
        ids.into_iter().filter(|id| local(old, *id) != local(new, *id)).map(build).collect()
    }

    /// Enables withheld VIPs as soon as no other node can serve them in another group. Runs until
    /// the agent exits.
    pub async fn release_withheld_vips(&self) {
        let (mut snapshots, mut changes) = (self.targets.node.subscribe(), self.targets.store.subscribe());
        while snapshots.changed().await.is_ok() {
            changes.mark_unchanged();
            let mut vips = self.vips.lock().await;
            let (snapshot, active) = (snapshots.borrow_and_update().clone(), self.targets.store.active());
            let current = snapshot.filter(|snapshot| {
                Arc::ptr_eq(&snapshot.active, &active) && snapshot.digest() == active.config.digest as u32
            });
            let released = match current {
                Some(snapshot) if !vips.all_agree => {
                    workers::step(workers::IO_LIMIT, self.release(&mut vips, &snapshot)).await
                }
                _ => Ok(()),
            };
            let all_agree = vips.all_agree;
            drop(vips);
            if let Err(error) = released {
                error!(error = format!("{error:#}"), "cannot enable new VIPs; retrying");
                sleep(RETRY_INTERVAL).await;
            } else if !self.targets.store.active().withheld.in_use.is_empty() {
                sleep(RETEST_INTERVAL).await;
            } else if all_agree && changes.changed().await.is_err() {
                return;
            }
        }
    }

    async fn release(&self, vips: &mut VipState, snapshot: &Snapshot) -> anyhow::Result<()> {
        let Some(mut release) = withheld::evaluate(snapshot) else { return Ok(()) };
        vips.untested.restrict(snapshot, &mut release).await;
        let Release { withheld, all_agree } = release;
        let active = &*snapshot.active;
        let config = &active.config;
        if withheld != active.withheld {
            self.set_gate_vips(active, &withheld)?;
        }
        let write = vips.history.update(config, active.slots.rows(), &withheld, all_agree);
        let vips_confirmed = vips.history.is_confirmed();
        self.targets.store.replace(ActiveConfig { withheld: withheld.clone(), vips_confirmed, ..active.clone() });
        for group in config.shared.groups.values().filter(|group| group.nodes.contains(&config.this.id)) {
            let enabled: Vec<IpAddr> =
                group.addresses().filter(|vip| active.withheld.has(vip) && !withheld.has(vip)).collect();
            if !enabled.is_empty() {
                info!(group = %group.id, vips = format_list(&enabled), "enabling new VIPs");
                let still_withheld = group.addresses().filter(|vip| withheld.has(vip)).collect();
                self.targets.node.update_group(group.id.clone(), GroupUpdate::Withheld(still_withheld));
            }
        }
        self.targets.node.wake();
        vips.all_agree = all_agree;
        // The disk may hang. What is not written is withheld again after the next start.
        Ok(spawn_blocking(write).await?)
    }

    /// Blocks all VIPs in the gate while a function runs. This only takes rights away.
    pub async fn with_blocked_vips<T>(&self, work: impl FnOnce() -> T) -> anyhow::Result<T> {
        let _vips = self.vips.lock().await;
        let active = self.targets.store.active();
        let all = Withheld { new: active.config.shared.vip_addresses().collect(), ..active.withheld.clone() };
        let result = self.set_gate_vips(&active, &all).map(|()| work());
        self.set_gate_vips(&active, &active.withheld)?;
        result
    }

    fn set_gate_vips(&self, active: &ActiveConfig, withheld: &Withheld) -> anyhow::Result<()> {
        let rows = stacks::vips(&active.config, &active.slots, &self.targets.client_interfaces, withheld);
        Ok(self.targets.kernel.set_vips(&rows)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{add_key, cluster, config};
    use baton_config::ClusterKey;

    const VIP: &str = "[[group.vip]]\naddress = \"192.0.2.11/24\"\n";
    const TRACK: &str = "[[group.track]]\nname = \"uplink\"\nlink = \"eth1\"\nweight = 200\n";
    const GROUP: &str = "[[group]]\nname = \"db\"\n[[group.vip]]\naddress = \"192.0.2.20/24\"\n";
    const SERVICE: &str = "[[group.resource]]\nname = \"app\"\nkind = \"systemd\"\nunit = \"app.service\"\n";

    /// Returns whether the change from [`cluster`] to `text` is possible, and whether its reverse is.
    fn both_ways(text: &str) -> [bool; 2] {
        let (old, new) = (config(&cluster()), config(text));
        [is_possible(&old, &new, true), is_possible(&new, &old, true)]
    }

    #[test]
    fn vips_checks_groups_and_placement_change_in_the_running_process() {
        let placement = add_key(&cluster(), "web", "prefer = { b = 50 }");
        for text in [cluster() + VIP, cluster() + TRACK, cluster() + GROUP, placement] {
            assert_eq!(both_ways(&text), [true; 2], "{text}");
        }
    }

    #[test]
    fn a_health_check_is_no_service() {
        let check = "[[group.resource]]\nname = \"up\"\nkind = \"check\"\nlink = \"eth1\"\n";
        for (resource, is_service) in [(check, false), (SERVICE, true)] {
            let config = config(&(cluster() + resource));
            assert_eq!(config.shared.groups.values().any(|group| group.runs_services_on(config.this.id)), is_service);
        }
    }

    #[test]
    fn an_unchanged_file_causes_a_restart() {
        assert_eq!(both_ways(&cluster()), [false; 2]);
    }

    #[test]
    fn a_change_that_needs_a_restart_is_not_applied_along_with_one_that_does_not() {
        let text = cluster() + VIP;
        for text in [
            add_key(&text, "test", "port = 7421"),
            add_key(&text, "test", "profile = \"fast\""),
            add_key(&text, "web", "nodes = [\"a\"]"),
            add_key(&text, "web", "virtual_mac = \"auto\""),
            add_key(&(cluster() + GROUP), "db", "virtual_mac = \"auto\""),
            add_key(&(cluster() + GROUP + SERVICE), "db", "fence = [\"manual\"]"),
            text.replace("198.51.100.3", "198.51.100.4"),
            format!("{text}{SERVICE}"),
            format!("{text}[this]\nrun_dir = \"/run/other\"\n"),
        ] {
            assert_eq!(both_ways(&text), [false; 2], "{text}");
        }
        let new_key = Config { key: ClusterKey::from_bytes([8; 32]), ..config(&text) };
        assert!(!is_possible(&config(&cluster()), &new_key, true));
    }

    #[test]
    fn an_agent_that_has_dropped_its_privileges_restarts_to_run_resources() {
        let (old, text) = (config(&cluster()), cluster() + GROUP + SERVICE);
        assert!(is_possible(&old, &config(&text), true));
        assert!(!is_possible(&old, &config(&text), false));
        assert!(is_possible(&old, &config(&add_key(&text, "db", "nodes = [\"b\"]")), false));
        assert!(is_possible(&old, &config(&(cluster() + GROUP)), false));
    }
}
