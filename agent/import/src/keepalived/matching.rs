//! Which instances of the machines' files are one virtual router, and which routers move together.

use super::{
    super::ledger::{Fate, Ledger},
    Side,
    settings::{Instance, SyncGroup},
};

/// A virtual router: its instance on each machine, as far as that has one.
pub(super) struct Router<'s> {
    pub on: Vec<Option<&'s Instance>>,
}

/// Routers that are always on one machine.
pub(super) struct Bundle<'s> {
    pub name: String,
    pub routers: Vec<Router<'s>>,
    /// What the files say of them as a whole, with the machine's number.
    pub sync_groups: Vec<(usize, &'s SyncGroup)>,
}

impl<'s> Router<'s> {
    /// The instances with the numbers of their machines.
    pub fn instances(&self) -> impl Iterator<Item = (usize, &'s Instance)> {
        self.on.iter().enumerate().filter_map(|(side, instance)| Some((side, (*instance)?)))
    }
}

/// How much speaks for two instances being one router; 0 if nothing does.
fn likeness(one: &Instance, other: &Instance) -> u8 {
    let shared = one.addresses.iter().any(|a| other.addresses.iter().any(|b| a.ip == b.ip));
    if one.router != other.router && !shared {
        return 0;
    }
    let same_link = one.interface == other.interface;
    1 + 8 * u8::from(shared) + 4 * u8::from(one.name == other.name) + 2 * u8::from(same_link)
}

/// Finds the routers, by their numbers. A number may stand for several of one machine, on different devices.
pub(super) fn routers<'s>(sides: &'s [Side], ledger: &mut Ledger) -> Vec<Router<'s>> {
    let mut routers: Vec<Router<'s>> = Vec::new();
    for (side, settings) in sides.iter().enumerate().filter_map(|(n, side)| Some((n, side.settings.as_ref()?))) {
        for instance in &settings.instances {
            let like = |router: &Router<'s>| {
                let first = router.instances().next().map(|(_, first)| first);
                if router.on[side].is_none() { first.map_or(0, |first| likeness(first, instance)) } else { 0 }
            };
            match routers.iter_mut().max_by_key(|router| like(router)).filter(|router| like(router) > 0) {
                Some(router) => {
                    if router.instances().any(|(_, other)| other.router != instance.router) {
                        let text = "`virtual_router_id` differs between the nodes, so both had the VIPs; the instances \
                            are now one group";
                        ledger.note(instance.place, Fate::Changed, text);
                    }
                    router.on[side] = Some(instance);
                }
                None => {
                    let mut on = vec![None; sides.len()];
                    on[side] = Some(instance);
                    routers.push(Router { on });
                }
            }
        }
    }
    routers
}

/// Puts the routers together that a `vrrp_sync_group` names, in the order of the first of each.
pub(super) fn bundles<'s>(sides: &'s [Side], routers: Vec<Router<'s>>) -> Vec<Bundle<'s>> {
    let mut bundles: Vec<Bundle<'s>> = Vec::new();
    for router in routers {
        let groups: Vec<(usize, &SyncGroup)> = router
            .instances()
            .flat_map(|(side, instance)| {
                let groups = sides[side].settings.iter().flat_map(|settings| &settings.sync_groups);
                groups.filter(|group| group.members.contains(&instance.name)).take(1).map(move |group| (side, group))
            })
            .collect();
        let same = |bundle: &Bundle<'s>| {
            let known =
                |group: &SyncGroup, side| bundle.sync_groups.iter().any(|(s, g)| *s == side && g.place == group.place);
            groups.iter().any(|(side, group)| known(group, *side))
        };
        if let Some(bundle) = bundles.iter_mut().find(|bundle| same(bundle)) {
            for (side, group) in groups {
                if !bundle.sync_groups.iter().any(|(s, g)| *s == side && g.place == group.place) {
                    bundle.sync_groups.push((side, group));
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
