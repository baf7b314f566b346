//! Derives from the configuration what each group consists of on this node: its VIP rows for the
//! gate, and its stack of resources for the executor.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use anyhow::Context as _;

use crate::{
    executor::{Policy, Slot, Stack},
    lifecycle::vip_history::Withheld,
    network::slots::GateSlots,
};
use baton_cluster::ids::GroupId;
use baton_config::{self as config, ADDRESSES, Config, FailurePolicy, Fence, Group};
use baton_kernel::{ExitMonitor, GroupMac, Interface, VipRow};
use baton_resources::{
    BuildContext, BuiltResource, Notifier, build_resources,
    fencing::{
        self,
        device::PowerControl,
        watchdog::{GUARD, Guard, Watchdog},
    },
    vip,
};

/// A gate slot that no group has.
const NO_SLOT: u32 = u32::MAX;

/// Returns each VIP with its group's gate slot and the interface that carries it on this node.
///
/// A withheld VIP has no slot. A link-local VIP on several interfaces has no interface, because a
/// packet that another node forwards does not show where it arrived.
pub fn vips(config: &Config, slots: &GateSlots, interfaces: &[Interface], withheld: &Withheld) -> Vec<VipRow> {
    let known =
        |vip: &&IpAddr| config.shared.groups.values().any(|group| group.vips.iter().any(|v| v.address == **vip));
    let gone = withheld.not_removed.iter().filter(|vip| !known(vip));
    let me = config.this.id;
    // Match by position, because the kernel may know an interface under another name.
    let names = config.me().map_or(&[][..], |me| &me.interfaces);
    let ifindex =
        |name: &str| names.iter().zip(interfaces).find(|(known, _)| *known == name).map_or(0, |(_, d)| d.ifindex);
    let groups = config.shared.groups.values();
    let vips = groups.filter_map(|group| Some((slots.of(&group.id)?, group)));
    let vips = vips.flat_map(|(slot, group)| group.vips.iter().map(move |vip| (slot, vip)));
    let mut rows: BTreeMap<IpAddr, VipRow> = BTreeMap::new();
    for (slot, vip) in vips {
        let slot = if withheld.has(&vip.address) { NO_SLOT } else { slot };
        let ifindex = vip.interface.get(&me).map_or(0, |name| ifindex(name));
        let row = VipRow { address: vip.address, slot, ifindex };
        rows.entry(vip.address).and_modify(|row| row.ifindex = 0).or_insert(row);
    }
    rows.extend(gone.map(|vip| (*vip, VipRow { address: *vip, slot: NO_SLOT, ifindex: 0 })));
    rows.into_values().collect()
}

/// Returns the groups' virtual MAC addresses with their gate slots.
pub fn macs(config: &Config, slots: &GateSlots) -> Vec<GroupMac> {
    let groups = config.shared.groups.values();
    groups.filter_map(|group| Some(GroupMac { slot: slots.of(&group.id)?, mac: group.virtual_mac? })).collect()
}

/// Returns the interfaces to which the gate is attached now, or `None` if there is no gate.
pub type GatedInterfaces = Arc<dyn Fn() -> Option<Vec<Interface>> + Send + Sync>;

/// Builds the stacks of groups, at the agent's start and for a live reconfiguration. Building opens
/// sockets and queries netlink, but starts nothing.
#[derive(Clone)]
pub struct StackBuilder {
    pub gated: GatedInterfaces,
    /// Receives the events that resources report.
    pub notifier: Notifier,
    /// Gives resources early notice of process exits.
    pub exits: Option<Arc<ExitMonitor>>,
    pub power: PowerControl,
    pub watchdog: Watchdog,
}

impl StackBuilder {
    /// Builds the stacks of all groups that may run on this node.
    pub fn build_all(&self, config: &Arc<Config>, withheld: &Withheld) -> anyhow::Result<BTreeMap<GroupId, Stack>> {
        let local = config.shared.groups.values().filter(|group| group.nodes.contains(&config.this.id));
        local.map(|group| Ok((group.id.clone(), self.build(config, group, withheld)?))).collect()
    }

    /// Builds the stack of one group, without the withheld VIPs.
    pub fn build(&self, config: &Arc<Config>, group: &Group, withheld: &Withheld) -> anyhow::Result<Stack> {
        // Each slot, with the names of the slots that it requires.
        let mut slots: Vec<(Slot, Vec<String>)> = Vec::new();
        let guard = group.fence.contains(&Fence::Watchdog).then(|| GUARD.to_owned());
        if guard.is_some() {
            let resource = Guard::new(&group.id, self.watchdog.clone(), self.notifier.clone());
            slots.push((Slot::plain(GUARD, "watchdog", Box::new(resource)), Vec::new()));
        }
        let context = BuildContext { config, group, notifier: &self.notifier, exits: self.exits.as_ref() };
        for BuiltResource { name, kind, resource, section } in build_resources(&context)? {
            let (mut slot, mut requires) = (Slot::plain(name, kind, resource), Vec::new());
            if let Some(section) = section {
                (slot.policy, slot.holds, slot.is_check) =
                    (policy(section), section.holds(), section.is_health_check());
                // Adding a check can change what the next resource requires by default.
                slot.settings = serde_json::to_value(config::Resource { requires: Vec::new(), ..section.clone() })?;
                requires.extend(section.requires.iter().cloned().chain(guard.clone()));
            }
            slots.push((slot, requires));
        }
        let (gated, node, owned_group) = (Arc::clone(&self.gated), config.this.id, group.clone());
        let (owned_config, notifier) = (Arc::clone(config), self.notifier.clone());
        let build_vips = move |is_withheld: &dyn Fn(&IpAddr) -> bool| {
            let gated = gated().map(|interfaces| interfaces.iter().map(|interface| interface.ifindex).collect());
            vip::build(&owned_config, &owned_group, &notifier, gated.as_ref(), is_withheld)
                .with_context(|| format!("cannot prepare the VIPs of group {}", owned_group.id))
        };
        let addresses = Slot::plain(ADDRESSES, ADDRESSES, Box::new(build_vips(&|vip| withheld.has(vip))?));
        slots.push((Slot { carries_addresses: true, ..addresses }, Vec::new()));

        let names: Vec<_> = slots.iter().map(|(slot, requires)| (slot.name.clone(), requires.clone())).collect();
        let mut slots: Vec<Slot> =
            slots.into_iter().zip(order(&names)).map(|((slot, _), requires)| Slot { requires, ..slot }).collect();
        let own_fences = slots.iter_mut().filter_map(|slot| slot.resource.replicated()?.fence()).collect();
        let is_replicated = slots.iter_mut().any(|slot| slot.resource.replicated().is_some());
        let has_gate = (self.gated)().is_some();
        Ok(Stack {
            address_source: Some(Box::new(move |withheld| match build_vips(&|vip| withheld.contains(vip)) {
                Ok(resource) => Ok(Box::new(resource)),
                Err(error) => Err(format!("{error:#}")),
            })),
            vips: group.addresses().filter(|_| has_gate).collect(),
            announce_interval: group.announce_interval_ns,
            transfers_state: slots.iter_mut().any(|slot| slot.migrates || slot.resource.stateful().is_some()),
            switches_over: slots.iter().all(|slot| !slot.migrates)
                && slots.iter_mut().any(|slot| slot.resource.switchover().is_some()),
            replicas: group.nodes.iter().copied().filter(|other| is_replicated && *other != node).collect(),
            fences: fencing::build(group, own_fences, &self.power, &self.watchdog),
            stops_first: group.stop_limit().is_some(),
            assigns_first: !group.providers.is_empty()
                && !group.vips.is_empty()
                && group.stop_limit().is_none()
                && has_gate,
            isolates: !group.fence.iter().any(|fence| matches!(fence, Fence::Manual | Fence::Device | Fence::Watchdog)),
            threshold: group.migration_threshold,
            failure_timeout: group.failure_timeout_ns,
            // This cannot collide with a resource's file, whose name contains an "@".
            unmanaged: Some(config.this.run_dir.join(format!("{}.unmanaged", group.id))),
            slots,
        })
    }
}

fn policy(resource: &config::Resource) -> Policy {
    match resource.on_failure {
        _ if resource.checks_sessions() => Policy::Ignore,
        // Restarting a check would only remove the addresses.
        FailurePolicy::Restart if resource.is_health_check() => Policy::Move,
        FailurePolicy::Restart => Policy::Restart,
        FailurePolicy::Move => Policy::Move,
        FailurePolicy::Ignore => Policy::Ignore,
    }
}

/// Resolves each slot's requirements from names to positions. The addresses, which are the last
/// slot, require everything that does not require them.
fn order(slots: &[(String, Vec<String>)]) -> Vec<Vec<usize>> {
    let named = |name: &str| {
        slots.iter().enumerate().filter(move |(_, (n, _))| n == name).map(|(at, _)| at).collect::<Vec<_>>()
    };
    let mut requires: Vec<Vec<usize>> =
        slots.iter().map(|(_, names)| names.iter().flat_map(|n| named(n)).collect()).collect();
    let Some(addresses) = slots.len().checked_sub(1) else { return requires };
    let mut after = BTreeSet::from([addresses]);
    while let Some(more) =
        (0..addresses).find(|at| !after.contains(at) && requires[*at].iter().any(|r| after.contains(r)))
    {
        after.insert(more);
    }
    requires[addresses] = (0..addresses).filter(|at| !after.contains(at)).collect();
    requires
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order_of(slots: &[(&str, &[&str])]) -> Vec<Vec<usize>> {
        let owned = |(name, requires): &(&str, &[&str])| {
            ((*name).to_owned(), requires.iter().map(|r| (*r).to_owned()).collect())
        };
        order(&slots.iter().map(owned).collect::<Vec<_>>())
    }

    #[test]
    fn addresses_start_after_everything_that_does_not_require_them() {
        let stack = [
            ("data", &[][..]),
            ("db", &["data"]),
            ("tell", &["vip"]),
            ("more", &["tell"]),
            ("haproxy", &[]),
            ("vip", &[]),
        ];
        assert_eq!(order_of(&stack), [vec![], vec![0], vec![5], vec![2], vec![], vec![0, 1, 4]]);
    }

    #[test]
    fn a_group_may_consist_of_addresses_only() {
        assert_eq!(order_of(&[("vip", &[])]), [Vec::<usize>::new()]);
    }
}
