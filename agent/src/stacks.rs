//! What the groups of the configuration consist of on this machine: their VIPs for the gate, their resources for the executor.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use anyhow::Context as _;
use tracing::warn;

use super::{
    executor::{Policy, Slot, Stack},
    slots::GateSlots,
    vip_history::Withheld,
};
use baton_cluster::ids::{GroupId, VoterId};
use baton_config::{self as config, ADDRESSES, AddressScope, Config, FailurePolicy, Group, HAPROXY, Kind, RouteKind};
use baton_kernel::{ExitMonitor, GroupMac, Interface, VipRow};
use baton_netlink::{
    NetlinkError,
    address::Scope,
    route::{self, Route},
    rule::Rule,
};
use baton_resources::fencing::{
    self,
    device::PowerControl,
    watchdog::{GUARD, Guard, Watchdog},
};
use baton_resources::{
    Notifier, ResourceInfo, factory,
    haproxy::{Haproxy, Setup},
    vip::{RoutingSpec, Vip, VipSpec},
};

/// No row of the gate has this number.
const NO_SLOT: u32 = u32::MAX;

/// Each VIP with its group's slot and the front that carries it here. One that is held has no slot; a link-local one that stands on several
/// devices has no front, as a packet that another node passes on does not tell by which it came.
pub(super) fn vips(config: &Config, slots: &GateSlots, interfaces: &[Interface], withheld: &Withheld) -> Vec<VipRow> {
    let known =
        |vip: &&IpAddr| config.shared.groups.values().any(|group| group.vips.iter().any(|v| v.address == **vip));
    let gone = withheld.not_removed.iter().filter(|vip| !known(vip));
    let me = config.this.id;
    // By their place in `front`: the kernel may have another name for a device.
    let names = config.me().map_or(&[][..], |me| &me.interfaces);
    let front =
        |name: &str| names.iter().zip(interfaces).find(|(known, _)| *known == name).map_or(0, |(_, d)| d.ifindex);
    let groups = config.shared.groups.values();
    let vips = groups.filter_map(|group| Some((slots.of(&group.id)?, group)));
    let vips = vips.flat_map(|(slot, group)| group.vips.iter().map(move |vip| (slot, vip)));
    let mut rows: BTreeMap<IpAddr, VipRow> = BTreeMap::new();
    for (slot, vip) in vips {
        let slot = if withheld.has(&vip.address) { NO_SLOT } else { slot };
        let front = vip.interface.get(&me).map_or(0, |name| front(name));
        let row = VipRow { address: vip.address, slot, ifindex: front };
        rows.entry(vip.address).and_modify(|row| row.ifindex = 0).or_insert(row);
    }
    rows.extend(gone.map(|vip| (*vip, VipRow { address: *vip, slot: NO_SLOT, ifindex: 0 })));
    rows.into_values().collect()
}

/// The Ethernet addresses that go with groups, with their slots.
pub(super) fn macs(config: &Config, slots: &GateSlots) -> Vec<GroupMac> {
    let groups = config.shared.groups.values();
    groups.filter_map(|group| Some(GroupMac { slot: slots.of(&group.id)?, mac: group.virtual_mac? })).collect()
}

/// The resources of the groups that may run on this machine. What they report by themselves goes to `notifier`;
/// `exits` tells them early that a process ends.
pub(super) fn stacks(
    config: &Config,
    gated: Option<&[Interface]>,
    withheld: &Withheld,
    notifier: &Notifier,
    exits: Option<&Arc<ExitMonitor>>,
    fencers: (&PowerControl, &Watchdog),
) -> anyhow::Result<BTreeMap<GroupId, Stack>> {
    let mine = config.shared.groups.values().filter(|g| g.nodes.contains(&config.this.id));
    mine.map(|group| Ok((group.id.clone(), stack(config, group, (gated, withheld), notifier, exits, fencers)?)))
        .collect()
}

/// Resources and HAProxys first, then the addresses, then what requires them.
fn stack(
    config: &Config,
    group: &Group,
    (gated, withheld): (Option<&[Interface]>, &Withheld),
    notifier: &Notifier,
    exits: Option<&Arc<ExitMonitor>>,
    (switch, watchdog): (&PowerControl, &Watchdog),
) -> anyhow::Result<Stack> {
    let mut slots: Vec<Slot> = group
        .resources
        .iter()
        .map(|resource| Slot {
            policy: policy(resource),
            holds: resource.holds(),
            ..Slot::plain(
                &resource.name,
                resource.kind.word(),
                factory::configured(ResourceInfo::of(config, group, resource), resource, notifier),
            )
        })
        .collect();
    let resets = group.fence.contains(&config::Fence::Watchdog);
    if resets {
        let guard = Guard::new(&group.id, watchdog.clone(), notifier.clone());
        slots.insert(0, Slot::plain(GUARD, "watchdog", Box::new(guard)));
    }
    let haproxies = Setup::of(config, group).into_iter();
    let haproxy = |setup| Box::new(Haproxy::new(setup, notifier.clone(), exits.cloned()));
    slots.extend(haproxies.map(|setup| Slot::plain(HAPROXY, HAPROXY, haproxy(setup))));
    let knowledge = !group.haproxies.is_empty() || group.resources.iter().any(|r| r.kind.migrates());
    let (vip, addresses) = addresses(config, group, gated, |vip| withheld.has(vip))?;
    slots.push(Slot::plain(ADDRESSES, ADDRESSES, Box::new(vip)));
    let names: Vec<(String, Vec<String>)> = slots
        .iter()
        .map(|slot| {
            let resource = group.resources.iter().find(|r| r.name == slot.name);
            let mut requires = resource.map(|r| r.requires.clone()).unwrap_or_default();
            requires.extend((resets && resource.is_some()).then(|| GUARD.to_owned()));
            (slot.name.clone(), requires)
        })
        .collect();
    for (slot, requires) in slots.iter_mut().zip(order(&names)) {
        slot.requires = requires;
    }
    let fences =
        fencing::build(group, slots.iter().filter_map(|slot| slot.resource.fence()).collect(), switch, watchdog);
    Ok(Stack {
        slots,
        addresses,
        vips: group.vips.iter().map(|vip| vip.address).filter(|_| gated.is_some()).collect(),
        announce_interval: group.announce_interval_ns,
        transfers_state: knowledge,
        replicas: replicas(config, group),
        fences,
        stops_first: group.stop_limit().is_some(),
        isolates: !group
            .fence
            .iter()
            .any(|f| matches!(f, config::Fence::Manual | config::Fence::Device | config::Fence::Watchdog)),
        threshold: group.migration_threshold,
        failure_timeout: group.failure_timeout_ns,
        // Files of resources have an "@" in their names.
        unmanaged: Some(config.this.run_dir.join(format!("{}.unmanaged", group.id))),
    })
}

fn replicas(config: &Config, group: &Group) -> Vec<VoterId> {
    let replicates = group.resources.iter().any(|resource| matches!(resource.kind, Kind::Drbd(_)));
    group.nodes.iter().copied().filter(|node| replicates && *node != config.this.id).collect()
}

fn policy(resource: &config::Resource) -> Policy {
    match resource.on_failure {
        // Restarting a check would only remove the addresses.
        FailurePolicy::Restart if matches!(resource.kind, Kind::Check(_)) => Policy::Move,
        FailurePolicy::Restart => Policy::Restart,
        FailurePolicy::Move => Policy::Move,
        FailurePolicy::Ignore => Policy::Ignore,
    }
}

/// What each slot requires, by number. The addresses, the last slot, require all that does not require them.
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

/// The resource that carries the group's addresses here but for those that are held, and how many they are.
pub(super) fn addresses(
    config: &Config,
    group: &Group,
    gated: Option<&[Interface]>,
    withheld: impl Fn(&IpAddr) -> bool,
) -> anyhow::Result<(Vip, usize)> {
    let me = config.this.id;
    let specs: Vec<VipSpec> = group
        .vips
        .iter()
        // On the device it would be this machine's own for its own programs.
        .filter(|vip| !withheld(&vip.address))
        .filter_map(|vip| {
            let device = vip.interface.get(&me)?;
            let scope = match vip.scope {
                AddressScope::Global => Scope::Universe,
                AddressScope::Link => Scope::Link,
                AddressScope::Host => Scope::Host,
            };
            Some(VipSpec { prefix: vip.prefix, label: vip.label.clone(), scope, ..VipSpec::host(vip.address, device) })
        })
        .collect();
    let count = specs.len();
    let prepared = || -> Result<Vip, NetlinkError> {
        let mut vip = Vip::new(&format!("{}/vip", group.id), specs)?.with_routing(paths(group, me))?;
        if let Some(gated) = gated {
            vip.restrict_to_gated(&gated.iter().map(|device| device.ifindex).collect())?;
        }
        Ok(vip)
    };
    let vip = prepared().with_context(|| format!("cannot prepare the VIPs of group {}", group.id))?;
    for device in vip.missing_interfaces() {
        warn!(
            group = %group.id,
            interface = %device,
            "interface does not exist yet; its VIPs will be added when it appears"
        );
    }
    Ok((vip, count))
}

/// The routes and rules that go with the group's addresses on a node.
fn paths(group: &Group, node: VoterId) -> RoutingSpec {
    let route = |route: &config::Route| {
        let made = Route {
            gateway: route.gateway(node),
            source: route.source,
            metric: route.metric,
            table: route.table,
            kind: match route.kind {
                RouteKind::Unicast => route::Kind::Unicast,
                RouteKind::Blackhole => route::Kind::Blackhole,
                RouteKind::Unreachable => route::Kind::Unreachable,
                RouteKind::Prohibit => route::Kind::Prohibit,
            },
            onlink: route.onlink,
            ..Route::to(route.to, route.prefix)
        };
        (made, route.interface.get(&node).filter(|_| !route.any_interface).map(|device| Arc::from(device.as_str())))
    };
    let rule = |rule: &config::Rule| Rule {
        ipv6: rule.from.or(rule.to).is_some_and(|(ip, _)| ip.is_ipv6()),
        priority: rule.priority,
        table: rule.table,
        from: rule.from,
        to: rule.to,
        interface: rule.iif.clone(),
        mark: rule.mark,
    };
    RoutingSpec { routes: group.routes.iter().map(route).collect(), rules: group.rules.iter().map(rule).collect() }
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
