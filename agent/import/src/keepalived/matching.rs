//! Matches the instances in different nodes' files to virtual routers, and bundles the routers that
//! fail over together.

use super::{
    super::report::{Outcome, Report},
    NodeConfig,
    settings::{Instance, SyncGroup},
};

/// A virtual router: its instance on each node that has one.
pub(super) struct Router<'s> {
    pub by_node: Vec<Option<&'s Instance>>,
}

/// Routers that always run on the same node.
pub(super) struct Bundle<'s> {
    pub name: String,
    pub routers: Vec<Router<'s>>,
    /// The sync groups that define the bundle, each with its node's index.
    pub sync_groups: Vec<(usize, &'s SyncGroup)>,
}

impl<'s> Router<'s> {
    /// Returns the instances, each with its node's index.
    pub fn instances(&self) -> impl Iterator<Item = (usize, &'s Instance)> {
        self.by_node.iter().enumerate().filter_map(|(node, instance)| Some((node, (*instance)?)))
    }
}

/// Scores how likely two instances are the same router; 0 means that they are not.
fn similarity(one: &Instance, other: &Instance) -> u8 {
    let shared = one.addresses.iter().any(|a| other.addresses.iter().any(|b| a.ip == b.ip));
    if one.router_id != other.router_id && !shared {
        return 0;
    }
    let same_link = one.interface == other.interface;
    1 + 8 * u8::from(shared) + 4 * u8::from(one.name == other.name) + 2 * u8::from(same_link)
}

/// Matches instances by router ID. A node can use the same ID on several interfaces.
pub(super) fn routers<'s>(nodes: &'s [NodeConfig], report: &mut Report) -> Vec<Router<'s>> {
    let mut routers: Vec<Router<'s>> = Vec::new();
    for (node, settings) in nodes.iter().enumerate().filter_map(|(n, node)| Some((n, node.settings.as_ref()?))) {
        for instance in &settings.instances {
            let score = |router: &Router<'s>| {
                let first = router.instances().next().map(|(_, first)| first);
                if router.by_node[node].is_none() { first.map_or(0, |first| similarity(first, instance)) } else { 0 }
            };
            match routers.iter_mut().max_by_key(|router| score(router)).filter(|router| score(router) > 0) {
                Some(router) => {
                    if router.instances().any(|(_, other)| other.router_id != instance.router_id) {
                        let text = "`virtual_router_id` differs between the nodes, so both had the VIPs; the instances \
                            are now one group";
                        report.note(instance.origin, Outcome::Changed, text);
                    }
                    router.by_node[node] = Some(instance);
                }
                None => {
                    let mut on = vec![None; nodes.len()];
                    on[node] = Some(instance);
                    routers.push(Router { by_node: on });
                }
            }
        }
    }
    routers
}

/// Bundles the routers of each `vrrp_sync_group`, in the order of each bundle's first router.
pub(super) fn bundles<'s>(nodes: &'s [NodeConfig], routers: Vec<Router<'s>>) -> Vec<Bundle<'s>> {
    let mut bundles: Vec<Bundle<'s>> = Vec::new();
    for router in routers {
        let groups: Vec<(usize, &SyncGroup)> = router
            .instances()
            .flat_map(|(node, instance)| {
                let groups = nodes[node].settings.iter().flat_map(|settings| &settings.sync_groups);
                groups.filter(|group| group.members.contains(&instance.name)).take(1).map(move |group| (node, group))
            })
            .collect();
        let same = |bundle: &Bundle<'s>| {
            let known = |group: &SyncGroup, node| {
                bundle.sync_groups.iter().any(|(s, g)| *s == node && g.origin == group.origin)
            };
            groups.iter().any(|(node, group)| known(group, *node))
        };
        if let Some(bundle) = bundles.iter_mut().find(|bundle| same(bundle)) {
            for (node, group) in groups {
                if !bundle.sync_groups.iter().any(|(s, g)| *s == node && g.origin == group.origin) {
                    bundle.sync_groups.push((node, group));
                }
            }
            bundle.routers.push(router);
            continue;
        }
        let own = router.instances().next().map_or("", |(_, instance)| &instance.name);
        let name = groups.first().map_or(own, |(_, group)| &group.name).to_owned();
        bundles.push(Bundle { name, routers: vec![router], sync_groups: groups });
    }
    bundles
}
