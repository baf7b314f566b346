//! Decides which units form one group, and how the groups are constrained.
//!
//! The resources of a Baton group depend on each other, whereas colocation alone creates no
//! dependency. Colocated units are therefore merged only if they are also ordered. Otherwise the
//! dependent gets its own group, which follows the other one through `with`.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    constraints::{Colocation, Constraints, Order, Role},
    document::Element,
    resources::{CloneMode, Unit},
    values::{INFINITY, add_scores},
};
use crate::report::Outcome::{Changed, LeftOut, NotNeeded};

/// The units of one group. Other bundles are identified by their index.
#[derive(Default)]
pub(super) struct Bundle<'c> {
    /// In start order.
    pub units: Vec<usize>,
    /// The mandatory orders within the bundle, as pairs of the first and the dependent unit.
    pub orders: Vec<(usize, usize)>,
    /// Clones outside the bundle that must run on its node, with the constraints that require it.
    pub required_clones: BTreeMap<usize, Element<'c>>,
    /// Whether each node may run the bundle.
    pub allowed: Vec<bool>,
    pub with: Option<usize>,
    pub after: BTreeSet<usize>,
    pub apart: BTreeSet<usize>,
    pub prefer_after: BTreeSet<usize>,
    pub prefer_with: BTreeMap<usize, i64>,
}

impl Bundle<'_> {
    /// Returns whether Pacemaker does not run the bundle anywhere.
    pub fn is_stopped(&self) -> bool {
        !self.allowed.contains(&true)
    }
}

/// Disjoint sets of units, each identified by its lowest index.
#[derive(Clone)]
struct Partition(Vec<usize>);

impl Partition {
    fn merge(&mut self, a: usize, b: usize) {
        let (kept, dropped) = (self.0[a].min(self.0[b]), self.0[a].max(self.0[b]));
        if kept != dropped {
            self.0.iter_mut().filter(|set| **set == dropped).for_each(|set| *set = kept);
        }
    }
}

impl Colocation<'_> {
    /// Returns whether the dependent can run only where the primary does.
    fn is_binding(&self) -> bool {
        self.score == INFINITY && self.primary_role != Role::Unpromoted
    }
}

/// Builds the bundles of all units that become groups.
pub(super) fn find<'c>(units: &[Unit<'c>], constraints: &Constraints<'c>, nodes: usize) -> Vec<Bundle<'c>> {
    let allowed = allowed_nodes(units, constraints, nodes);
    let runs = |unit: usize| allowed[unit].contains(&true);
    let is_placed = |unit: usize| units[unit].is_translated() && !units[unit].is_everywhere();
    let binding = constraints.colocations.iter().filter(|c| c.is_binding() && runs(c.dependent) == runs(c.primary));
    let (links, clone_links): (Vec<_>, Vec<_>) = binding
        .filter(|c| is_placed(c.dependent) && units[c.primary].is_translated())
        .partition(|c| is_placed(c.primary));
    let (mut partition, components, follows) = partition(units.len(), &links, &constraints.orders);
    // A cloned service joins the first bundle that is colocated with it.
    let mut joined = BTreeSet::new();
    for link in clone_links.iter().filter(|link| joined.insert(link.primary)) {
        partition.0[link.primary] = partition.0[link.dependent];
    }
    let sets: BTreeSet<usize> =
        (0..units.len()).filter(|u| units[*u].is_translated()).map(|u| partition.0[u]).collect();
    let sets: Vec<usize> = sets.into_iter().collect();
    let bundle_of = (0..units.len()).map(|unit| sets.binary_search(&partition.0[unit]).ok()).collect();
    let bundles = sets.iter().map(|_| Bundle { allowed: vec![true; nodes], ..Bundle::default() }).collect();
    let mut builder = Builder { units, bundles, bundle_of, components };
    for (unit, bundle) in builder.bundle_of.iter().enumerate().filter_map(|(unit, bundle)| Some((unit, (*bundle)?))) {
        let bundle = &mut builder.bundles[bundle];
        bundle.units.push(unit);
        bundle.allowed.iter_mut().zip(&allowed[unit]).for_each(|(all, own)| *all &= own);
        bundle.with = bundle.with.or(follows.get(&unit).and_then(|primary| builder.bundle_of[*primary]));
    }
    constraints.colocations.iter().for_each(|colocation| builder.colocate(colocation));
    constraints.orders.iter().for_each(|order| builder.order(order));
    for bundle in &mut builder.bundles {
        for unit in bundle.units.iter().filter(|unit| allowed[**unit] != bundle.allowed) {
            units[*unit].element.note(Changed, "the resource now runs only on nodes that can run its whole group");
        }
        bundle.units = start_order(bundle, units);
    }
    builder.bundles
}

/// Returns the nodes on which Pacemaker may run each unit. A unit runs nowhere if it is stopped, or
/// if something that it needs runs nowhere.
fn allowed_nodes(units: &[Unit<'_>], constraints: &Constraints<'_>, nodes: usize) -> Vec<Vec<bool>> {
    let own = |(unit, locations): (&Unit<'_>, &super::constraints::Locations)| {
        (0..nodes).map(|node| !unit.is_stopped && locations.allows(node)).collect()
    };
    let mut allowed: Vec<Vec<bool>> = units.iter().zip(&constraints.locations).map(own).collect();
    // For each unit, the units that need it, and whether they need it on the same node.
    let mut dependents: Vec<Vec<(usize, bool)>> = vec![Vec::new(); units.len()];
    for colocation in constraints.colocations.iter().filter(|colocation| colocation.score == INFINITY) {
        dependents[colocation.primary].push((colocation.dependent, true));
    }
    for order in constraints.orders.iter().filter(|order| !order.is_optional) {
        dependents[order.first].push((order.then, false));
    }
    let mut pending: Vec<usize> = (0..units.len()).filter(|unit| !units[*unit].is_fence_device()).collect();
    while let Some(unit) = pending.pop() {
        for (dependent, same_node) in &dependents[unit] {
            let is_met = |node: usize| if *same_node { allowed[unit][node] } else { allowed[unit].contains(&true) };
            let narrowed: Vec<bool> = (0..nodes).map(|node| allowed[*dependent][node] && is_met(node)).collect();
            if narrowed != allowed[*dependent] {
                allowed[*dependent] = narrowed;
                pending.push(*dependent);
            }
        }
    }
    allowed
}

/// Returns the units that form one group, the units that always share a node, and the primary of
/// each unit whose group follows another.
fn partition(
    count: usize,
    links: &[&Colocation<'_>],
    orders: &[Order<'_>],
) -> (Partition, Partition, BTreeMap<usize, usize>) {
    let mut groups = Partition((0..count).collect());
    let mut components = groups.clone();
    let mandatory = || orders.iter().filter(|order| !order.is_optional);
    let ordered: BTreeSet<_> =
        mandatory().flat_map(|order| [(order.first, order.then), (order.then, order.first)]).collect();
    for link in links {
        components.merge(link.dependent, link.primary);
        if link.primary_role == Role::Promoted || ordered.contains(&(link.dependent, link.primary)) {
            groups.merge(link.dependent, link.primary);
        }
    }
    // A set can follow another if it has one primary, is not ordered with the rest of its component,
    // and all the sets that depend on it are followers too.
    let mut primaries: Vec<BTreeSet<usize>> = vec![BTreeSet::new(); count];
    let mut dependents = vec![0; count];
    for (dependent, primary) in links.iter().map(|link| (groups.0[link.dependent], groups.0[link.primary])) {
        if dependent != primary && primaries[dependent].insert(primary) {
            dependents[primary] += 1;
        }
    }
    let crosses = |(a, b): &&(usize, usize)| components.0[*a] == components.0[*b] && groups.0[*a] != groups.0[*b];
    let pinned: BTreeSet<usize> = ordered.iter().filter(crosses).map(|(unit, _)| groups.0[*unit]).collect();
    let mut follows = BTreeMap::new();
    let mut pending: Vec<usize> = (0..count).filter(|set| dependents[*set] == 0).collect();
    while let Some(set) = pending.pop() {
        if primaries[set].len() > 1 || pinned.contains(&set) {
            continue;
        }
        let Some(primary) = primaries[set].first() else {
            continue;
        };
        follows.insert(set, *primary);
        dependents[*primary] -= 1;
        pending.extend(Some(*primary).filter(|primary| dependents[*primary] == 0));
    }
    let sets = groups.0.clone();
    for link in links.iter().filter(|link| !follows.contains_key(&sets[link.dependent])) {
        if sets[link.dependent] != sets[link.primary] {
            link.element.note(Changed, "both resources are now in one group, which stops if either cannot run");
            groups.merge(link.dependent, link.primary);
        }
    }
    (groups, components, follows)
}

struct Builder<'u, 'c> {
    units: &'u [Unit<'c>],
    bundles: Vec<Bundle<'c>>,
    /// `None` for fence devices and for units that are left out.
    bundle_of: Vec<Option<usize>>,
    components: Partition,
}

impl<'c> Builder<'_, 'c> {
    /// Returns the bundles of two constrained units, or reports why the constraint cannot apply.
    fn resolve(&self, element: Element<'c>, dependent: usize, other: usize) -> Option<(usize, usize)> {
        let (Some(a), Some(b)) = (self.bundle_of[dependent], self.bundle_of[other]) else {
            let missing = &self.units[if self.bundle_of[dependent].is_none() { dependent } else { other }];
            if missing.is_fence_device() {
                element.note(NotNeeded, "fence devices do not run as resources");
            } else {
                element.note(
                    LeftOut,
                    format!("{} is not a resource of any group, so nothing depends on it", missing.name),
                );
            }
            return None;
        };
        if self.bundles[a].is_stopped() != self.bundles[b].is_stopped() {
            element.note(LeftOut, "one of the two resources is stopped; restore the constraint when you enable it");
            return None;
        }
        Some((a, b))
    }

    fn colocate(&mut self, colocation: &Colocation<'c>) {
        let Colocation { element, dependent, primary, primary_role, mut score } = *colocation;
        let Some((own, other)) = self.resolve(element, dependent, primary) else { return };
        if self.units[dependent].is_everywhere() {
            return element.note(LeftOut, "each node runs its instance of a clone, regardless of other resources");
        }
        if self.units[primary].is_everywhere() {
            if score != INFINITY {
                let text =
                    "the other resource runs on all nodes; use a [[group.track]] to prefer nodes where it is running";
                element.note(LeftOut, text);
            } else if own != other {
                self.bundles[own].required_clones.insert(primary, element);
            }
            return;
        }
        match primary_role {
            Role::Unpromoted if score < 0 => return element.note(LeftOut, "a group cannot avoid replicas"),
            Role::Unpromoted => {
                score = -score;
                let text = "the group avoids the promoted instance, but does not check that a replica runs on its node";
                element.note(Changed, text);
            }
            Role::Any if self.units[primary].clone_mode == CloneMode::Promoted => {
                element.note(Changed, "the constraint now refers to the promoted instance only");
            }
            _ => {}
        }
        if self.components.0[dependent] == self.components.0[primary] {
            if score < 0 {
                element.note(LeftOut, "other constraints keep these two resources together");
            }
        } else if score == -INFINITY {
            self.bundles[own].apart.insert(other);
        } else {
            let sum = self.bundles[own].prefer_with.entry(other).or_default();
            *sum = add_scores(*sum, score);
        }
    }

    fn order(&mut self, order: &Order<'c>) {
        let Order { element, first, then, is_optional, is_symmetrical } = *order;
        let Some((own, other)) = self.resolve(element, then, first) else { return };
        if first == then {
            return;
        }
        let (first_is_clone, then_is_clone) = (self.units[first].is_everywhere(), self.units[then].is_everywhere());
        let crosses_nodes = if first_is_clone { own != other } else { then_is_clone };
        if crosses_nodes {
            element.note(Changed, "each node starts cloned services independently, and retries until they run");
        } else if own == other {
            if is_optional {
                element.note(
                    Changed,
                    "within one group, the ordering is mandatory, so the resources also restart together",
                );
            } else if !is_symmetrical {
                element.note(Changed, "the resources also stop in reverse order, and restart together");
            }
            self.bundles[own].orders.push((first, then));
        } else if is_optional {
            self.bundles[own].prefer_after.insert(other);
        } else if self.starts_after(other, own) {
            element.note(LeftOut, "this ordering would create a cycle");
        } else {
            if is_symmetrical {
                let (first, then) = (self.units[first].name, self.units[then].name);
                let text = format!("{then} starts after {first}, but is no longer stopped or restarted with it");
                element.note(Changed, text);
            }
            self.bundles[own].after.insert(other);
        }
    }

    /// Returns whether bundle `from` starts after bundle `to`, directly or indirectly.
    fn starts_after(&self, from: usize, to: usize) -> bool {
        let (mut seen, mut pending) = (BTreeSet::new(), vec![from]);
        while let Some(bundle) = pending.pop() {
            if bundle == to {
                return true;
            }
            if seen.insert(bundle) {
                pending.extend(&self.bundles[bundle].after);
            }
        }
        false
    }
}

/// Sorts units into start order. Unordered units keep their order in the file, with clones first.
fn start_order(bundle: &Bundle<'_>, units: &[Unit<'_>]) -> Vec<usize> {
    let mut remaining = bundle.units.clone();
    remaining.sort_by_key(|unit| (!units[*unit].is_everywhere(), units[*unit].clone_mode != CloneMode::Promoted));
    let mut waits_for = vec![0_usize; units.len()];
    bundle.orders.iter().for_each(|(_, then)| waits_for[*then] += 1);
    let mut sorted = Vec::new();
    while !remaining.is_empty() {
        let next = remaining.iter().position(|unit| waits_for[*unit] == 0).unwrap_or_else(|| {
            let text = "the ordering constraints form a cycle, so the order in the file is used";
            units[remaining[0]].element.note(Changed, text);
            0
        });
        let unit = remaining.remove(next);
        bundle.orders.iter().filter(|(first, _)| *first == unit).for_each(|(_, then)| waits_for[*then] -= 1);
        sorted.push(unit);
    }
    sorted
}
