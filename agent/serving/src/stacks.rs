//! Derives from the configuration what each group consists of on this node: its VIP rows for the
//! gate, and its stack of resources for the executor.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use crate::{
    configuration::vip_history::Withheld,
    executor::{AddressSource, Policy, Slot, Stack},
    network::slots::GateSlots,
};
use baton_cluster::ids::GroupId;
use baton_config::{self as config, ADDRESSES, Config, FailurePolicy, Fence, Group};
use baton_host::causes::causes;
use baton_kernel::{ExitMonitor, GroupMac, Interface, VipRow};
use baton_resources::{
    BuildContext, BuiltResource, Notifier, build_resources, build_section,
    fencing::{
        self,
        device::PowerControl,
        watchdog::{GUARD, Guard, Watchdog},
    },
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
        let gated = self.gated_indexes();
        let has_gate = gated.is_some();
        let withheld = group.addresses().filter(|vip| withheld.has(vip)).collect();
        let mut slots = self.build_slots(&self.context(config, group, gated.as_ref(), &withheld))?;

        let own_fences = slots.iter_mut().filter_map(|slot| slot.resource.replicated()?.fence()).collect();
        let is_replicated = slots.iter_mut().any(|slot| slot.resource.replicated().is_some());
        let is_stateful = slots.iter_mut().any(|slot| slot.resource.stateful().is_some());
        let has_switchover = slots.iter_mut().any(|slot| slot.resource.switchover().is_some());
        let migrates = slots.iter().any(|slot| slot.migrates);
        let stops_first = group.stop_limit().is_some();
        let has_provider_addresses = !group.providers.is_empty() && !group.vips.is_empty();
        let other_nodes = group.nodes.iter().copied().filter(|node| *node != config.this.id);
        Ok(Stack {
            address_source: Some(self.clone().into_address_source(Arc::clone(config), group.clone())),
            vips: if has_gate { group.addresses().collect() } else { Default::default() },
            announce_interval: group.announce_interval_ns,
            transfers_state: migrates || is_stateful,
            switches_over: has_switchover && !migrates,
            replicas: if is_replicated { other_nodes.collect() } else { Default::default() },
            fences: fencing::build(group, own_fences, &self.power, &self.watchdog),
            stops_first,
            assigns_first: has_provider_addresses && has_gate && !stops_first,
            isolates: !group.fence.iter().any(|fence| matches!(fence, Fence::Manual | Fence::Device | Fence::Watchdog)),
            threshold: group.migration_threshold,
            failure_timeout: group.failure_timeout_ns,
            failure_penalty: group.failure_penalty_ns(),
            node: config.this.name.to_string(),
            has_notify_scripts: !group.notifies.is_empty(),
            // This cannot collide with a resource's file, whose name contains an "@".
            unmanaged: Some(config.this.run_dir.join(format!("{}.unmanaged", group.id))),
            slots,
        })
    }

    fn build_slots(&self, context: &BuildContext<'_>) -> anyhow::Result<Vec<Slot>> {
        let mut slots = Vec::new();
        // The name of each slot, with the names of the slots that it requires.
        let mut names = Vec::new();
        let has_guard = context.group.fence.contains(&Fence::Watchdog);
        if has_guard {
            let guard = Guard::new(&context.group.id, self.watchdog.clone(), self.notifier.clone());
            slots.push(Slot::plain(GUARD, "watchdog", Box::new(guard)));
            names.push((GUARD.to_owned(), Vec::new()));
        }
        for BuiltResource { name, kind, resource, section } in build_resources(context)? {
            let mut slot = Slot::plain(name, kind, resource);
            slot.carries_addresses = name == ADDRESSES;
            let mut requires = Vec::new();
            if let Some(section) = section {
                slot.policy = policy(section);
                slot.holds = section.holds();
                slot.is_check = section.is_health_check();
                // Adding a check can change what the next resource requires by default.
                slot.settings = serde_json::to_value(config::Resource { requires: Vec::new(), ..section.clone() })?;
                requires.clone_from(&section.requires);
                if has_guard {
                    requires.push(GUARD.to_owned());
                }
            }
            slots.push(slot);
            names.push((name.to_owned(), requires));
        }
        for (slot, requires) in slots.iter_mut().zip(order(&names)) {
            slot.requires = requires;
        }
        Ok(slots)
    }

    /// Returns the function that builds a group's VIPs again when the withheld ones change.
    fn into_address_source(self, config: Arc<Config>, group: Group) -> AddressSource {
        Box::new(move |withheld| {
            let gated = self.gated_indexes();
            let context = self.context(&config, &group, gated.as_ref(), withheld);
            let mut built = build_section(ADDRESSES, &context).map_err(|error| causes(&error))?;
            built.pop().ok_or_else(|| format!("group {} has no resource for its VIPs", group.id))
        })
    }

    fn context<'a>(
        &'a self,
        config: &'a Config,
        group: &'a Group,
        gated: Option<&'a BTreeSet<u32>>,
        withheld: &'a BTreeSet<IpAddr>,
    ) -> BuildContext<'a> {
        BuildContext { config, group, notifier: &self.notifier, exits: self.exits.as_ref(), gated, withheld }
    }

    fn gated_indexes(&self) -> Option<BTreeSet<u32>> {
        let interfaces = (self.gated)()?;
        Some(interfaces.iter().map(|interface| interface.ifindex).collect())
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
