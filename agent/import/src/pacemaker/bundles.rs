//! What belongs on one node together, and in which order it starts.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    super::ledger::{Fate, Ledger, Place},
    constraints::{Constraint, INFINITY},
    kinds,
    resources::{Spread, Unit},
};

/// Resources that are always on one node, by their numbers in the order in which they start; and what binds them to others.
#[derive(Debug, Default)]
pub(super) struct Bundle {
    pub units: Vec<usize>,
    /// Clones that are no part of it and must run where it is, and the constraints that say so.
    pub beside: BTreeMap<usize, Place>,
    /// Bundles that must run first, and that are never on its node.
    pub after: BTreeSet<usize>,
    pub apart: BTreeSet<usize>,
    /// The same as wishes.
    pub prefer_after: BTreeSet<usize>,
    pub prefer_with: BTreeMap<usize, i64>,
    /// Whether it is where an agent that pings reaches its hosts.
    pub reaches: bool,
    /// Scores by node.
    pub scores: BTreeMap<String, i64>,
}

/// Finds the unit that a constraint names.
struct Index<'u>(BTreeMap<&'u str, usize>);

impl<'u> Index<'u> {
    fn of(units: &'u [Unit]) -> Self {
        let ids = units.iter().enumerate().flat_map(|(n, unit)| unit.ids.iter().map(move |id| (id.as_str(), n)));
        Self(ids.collect())
    }

    /// The units of two names; a name that nothing has is noted.
    fn both(&self, place: Place, one: &str, other: &str, ledger: &mut Ledger) -> Option<(usize, usize)> {
        let mut find = |name: &str| {
            let found = self.0.get(name).copied();
            if found.is_none() {
                ledger.note(place, Fate::Left, format!("unknown resource \"{name}\""));
            }
            found
        };
        Some((find(one)?, find(other)?))
    }
}

/// Puts units together that must be on one node. A clone of services belongs to the first bundle that must be beside it, or is one by itself;
/// other clones belong to none.
pub(super) fn find(units: &[Unit], constraints: &[Constraint], ledger: &mut Ledger) -> Vec<Bundle> {
    let index = Index::of(units);
    let everywhere = |unit: usize| units[unit].spread == Spread::Everywhere;
    let fences = |unit: usize| units[unit].primitives.iter().all(|p| p.class == "stonith");
    // To which bundle a unit belongs, named by its first unit.
    let mut home: Vec<usize> = (0..units.len()).collect();
    for constraint in constraints {
        let Constraint::Colocation { place, resource, with, score, promoted } = constraint else { continue };
        let Some((one, other)) = index.both(*place, resource, with, ledger) else { continue };
        let bound = *score == INFINITY || *score > 0 && *promoted;
        if *score != INFINITY && bound {
            ledger.note(
                *place,
                Fate::Changed,
                "the resource now always runs with the promoted instance, although a finite score is only a preference",
            );
        }
        if bound && !everywhere(one) && !everywhere(other) {
            let (from, to) = (home[one].max(home[other]), home[one].min(home[other]));
            home.iter_mut().filter(|h| **h == from).for_each(|h| *h = to);
        }
    }
    let services = |unit: usize| everywhere(unit) && units[unit].primitives.iter().any(kinds::is_service);
    for constraint in constraints {
        let Constraint::Colocation { place, resource, with, score: INFINITY, .. } = constraint else { continue };
        let Some((one, other)) = index.both(*place, resource, with, ledger) else { continue };
        if !everywhere(one) && !fences(one) && services(other) && home[other] == other {
            home[other] = home[one];
        }
    }
    let numbers: Vec<usize> =
        (0..units.len()).filter(|n| home[*n] == *n && (!everywhere(*n) || services(*n)) && !fences(*n)).collect();
    let bundle_of = |unit: usize| numbers.iter().position(|first| *first == home[unit]);
    let mut bundles: Vec<Bundle> = numbers.iter().map(|_| Bundle::default()).collect();
    let mut edges: BTreeMap<usize, Vec<(usize, usize, Place)>> = BTreeMap::new();
    for constraint in constraints {
        match constraint {
            Constraint::Colocation { place, resource, with, score, .. } => {
                let Some((one, other)) = index.both(*place, resource, with, ledger) else { continue };
                // A clone is on no node more than on another.
                let placed = |unit: usize| bundle_of(unit).filter(|_| !everywhere(unit));
                match (placed(one), placed(other)) {
                    (Some(a), Some(b)) if *score == -INFINITY && a != b => {
                        bundles[a].apart.insert(b);
                    }
                    (Some(a), None) if *score == INFINITY && everywhere(other) && bundle_of(other) != Some(a) => {
                        bundles[a].beside.insert(other, *place);
                    }
                    (Some(a), Some(b)) if a != b => {
                        let sum = bundles[a].prefer_with.entry(b).or_default();
                        *sum = (*sum + score).clamp(-INFINITY, INFINITY);
                    }
                    (Some(_), Some(_)) if *score < 0 => {
                        ledger.note(*place, Fate::Left, "other constraints keep these two resources together");
                    }
                    (None, _) | (_, None) if score.abs() != INFINITY => {
                        let text = "one of the two resources runs on all nodes; use a [[group.track]] to prefer nodes \
                            where a service is running";
                        ledger.note(*place, Fate::Left, text);
                    }
                    _ => {}
                }
            }
            Constraint::Order { place, first, then, optional } => {
                let Some((first, then)) = index.both(*place, first, then, ledger) else { continue };
                match (bundle_of(first), bundle_of(then)) {
                    (Some(a), Some(b)) if a != b && (everywhere(first) || everywhere(then)) => {
                        let text = "each node starts cloned services independently, and retries until they run";
                        ledger.note(*place, Fate::Changed, text);
                    }
                    (Some(a), Some(b)) if *optional && a == b => {
                        let text =
                            "optional ordering within one group; the resources start in the order of their sections";
                        ledger.note(*place, Fate::Left, text);
                    }
                    (Some(a), Some(b)) if *optional => {
                        bundles[b].prefer_after.insert(a);
                    }
                    (Some(a), Some(b)) if a == b => edges.entry(a).or_default().push((first, then, *place)),
                    (Some(a), Some(b)) if reaches(&bundles, a, b) => {
                        ledger.note(*place, Fate::Left, "this ordering would create a cycle");
                    }
                    (Some(a), Some(b)) => {
                        bundles[b].after.insert(a);
                    }
                    (None, Some(_)) => ledger.note(
                        *place,
                        Fate::Needless,
                        "services that run on all nodes are already running when a group starts",
                    ),
                    _ => {}
                }
            }
            Constraint::Location { place, resource, node, score } => {
                let Some((unit, _)) = index.both(*place, resource, resource, ledger) else { continue };
                // A clone has no better node, only nodes that it is kept from.
                if let Some(bundle) =
                    bundle_of(unit).filter(|_| !everywhere(unit) || home[unit] == unit || *score == -INFINITY)
                {
                    let sum = bundles[bundle].scores.entry(node.clone()).or_default();
                    // A ban outweighs every wish.
                    let banned = *sum == -INFINITY || *score == -INFINITY;
                    *sum = if banned { -INFINITY } else { (*sum + score).clamp(1 - INFINITY, INFINITY) };
                }
            }
            Constraint::Reach { place, resource } => {
                let Some((unit, _)) = index.both(*place, resource, resource, ledger) else { continue };
                bundle_of(unit).iter().for_each(|bundle| bundles[*bundle].reaches = true);
            }
        }
    }
    for (number, bundle) in bundles.iter_mut().enumerate() {
        let members: Vec<usize> = (0..units.len()).filter(|unit| home[*unit] == numbers[number]).collect();
        bundle.units = sorted(members, &edges.remove(&number).unwrap_or_default(), units, ledger);
    }
    bundles
}

/// Whether a bundle comes after another one, directly or not.
fn reaches(bundles: &[Bundle], from: usize, to: usize) -> bool {
    let (mut seen, mut open) = (BTreeSet::new(), vec![from]);
    while let Some(bundle) = open.pop() {
        if bundle == to {
            return true;
        }
        if seen.insert(bundle) {
            open.extend(&bundles[bundle].after);
        }
    }
    false
}

/// The units in the order in which they start; those that nothing orders as the file has them, clones and replicated disks first.
fn sorted(mut left: Vec<usize>, edges: &[(usize, usize, Place)], units: &[Unit], ledger: &mut Ledger) -> Vec<usize> {
    left.sort_by_key(|unit| {
        (units[*unit].spread != Spread::Everywhere, units[*unit].spread != Spread::Promoted, *unit)
    });
    let mut done: Vec<usize> = Vec::new();
    while !left.is_empty() {
        let waits =
            |unit: usize| edges.iter().find(|(first, then, _)| *then == unit && first != then && left.contains(first));
        let next = left.iter().position(|unit| waits(*unit).is_none()).unwrap_or_else(|| {
            if let Some((.., place)) = left.first().and_then(|unit| waits(*unit)) {
                ledger.note(
                    *place,
                    Fate::Left,
                    "these ordering constraints form a cycle, so the order in the file is used",
                );
            }
            0
        });
        done.push(left.remove(next));
    }
    done
}
