//! Groups the resources that must run on the same node, and determines their start order.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    super::report::{Outcome, Report, SourceLine},
    constraints::{Constraint, INFINITY},
    kinds,
    resources::{CloneMode, Unit},
};

/// Units that always run on the same node, by index in start order, and their constraints.
#[derive(Debug, Default)]
pub(super) struct Bundle {
    pub units: Vec<usize>,
    /// Clones outside the bundle that must run on its node, with the constraints that require it.
    pub required_clones: BTreeMap<usize, SourceLine>,
    /// The bundles that must start first; `apart` lists those that must not share its node.
    pub after: BTreeSet<usize>,
    pub apart: BTreeSet<usize>,
    /// The advisory counterparts of ordering and colocation.
    pub prefer_after: BTreeSet<usize>,
    pub prefer_with: BTreeMap<usize, i64>,
    /// Whether the bundle may only run where a ping agent reaches its hosts.
    pub needs_connectivity: bool,
    /// Scores by node.
    pub scores: BTreeMap<String, i64>,
}

/// Maps resource IDs to units.
struct Index<'u>(BTreeMap<&'u str, usize>);

impl<'u> Index<'u> {
    fn of(units: &'u [Unit]) -> Self {
        let ids = units.iter().enumerate().flat_map(|(n, unit)| unit.ids.iter().map(move |id| (id.as_str(), n)));
        Self(ids.collect())
    }

    /// Resolves two IDs, and reports an unknown one.
    fn resolve_pair(&self, origin: SourceLine, one: &str, other: &str, report: &mut Report) -> Option<(usize, usize)> {
        let mut find = |name: &str| {
            let found = self.0.get(name).copied();
            if found.is_none() {
                report.note(origin, Outcome::LeftOut, format!("unknown resource \"{name}\""));
            }
            found
        };
        Some((find(one)?, find(other)?))
    }
}

/// Bundles the units that must run on the same node. A cloned service joins the first bundle that
/// is colocated with it, or forms its own. Other clones belong to no bundle.
pub(super) fn find(units: &[Unit], constraints: &[Constraint], report: &mut Report) -> Vec<Bundle> {
    let index = Index::of(units);
    let everywhere = |unit: usize| units[unit].clone_mode == CloneMode::Everywhere;
    let fences = |unit: usize| units[unit].primitives.iter().all(|p| p.class == "stonith");
    // The bundle of each unit, identified by its first unit.
    let mut leader: Vec<usize> = (0..units.len()).collect();
    for constraint in constraints {
        let Constraint::Colocation { origin, resource, with, score, promoted } = constraint else { continue };
        let Some((one, other)) = index.resolve_pair(*origin, resource, with, report) else { continue };
        let bound = *score == INFINITY || *score > 0 && *promoted;
        if *score != INFINITY && bound {
            report.note(
                *origin,
                Outcome::Changed,
                "the resource now always runs with the promoted instance, although a finite score is only a preference",
            );
        }
        if bound && !everywhere(one) && !everywhere(other) {
            let (from, to) = (leader[one].max(leader[other]), leader[one].min(leader[other]));
            leader.iter_mut().filter(|h| **h == from).for_each(|h| *h = to);
        }
    }
    let services = |unit: usize| everywhere(unit) && units[unit].primitives.iter().any(kinds::is_service);
    for constraint in constraints {
        let Constraint::Colocation { origin, resource, with, score: INFINITY, .. } = constraint else { continue };
        let Some((one, other)) = index.resolve_pair(*origin, resource, with, report) else { continue };
        if !everywhere(one) && !fences(one) && services(other) && leader[other] == other {
            leader[other] = leader[one];
        }
    }
    let numbers: Vec<usize> =
        (0..units.len()).filter(|n| leader[*n] == *n && (!everywhere(*n) || services(*n)) && !fences(*n)).collect();
    let bundle_of = |unit: usize| numbers.iter().position(|first| *first == leader[unit]);
    let mut bundles: Vec<Bundle> = numbers.iter().map(|_| Bundle::default()).collect();
    let mut edges: BTreeMap<usize, Vec<(usize, usize, SourceLine)>> = BTreeMap::new();
    for constraint in constraints {
        match constraint {
            Constraint::Colocation { origin, resource, with, score, .. } => {
                let Some((one, other)) = index.resolve_pair(*origin, resource, with, report) else { continue };
                // A clone runs on all nodes, so it has no placement to follow.
                let placed = |unit: usize| bundle_of(unit).filter(|_| !everywhere(unit));
                match (placed(one), placed(other)) {
                    (Some(a), Some(b)) if *score == -INFINITY && a != b => {
                        bundles[a].apart.insert(b);
                    }
                    (Some(a), None) if *score == INFINITY && everywhere(other) && bundle_of(other) != Some(a) => {
                        bundles[a].required_clones.insert(other, *origin);
                    }
                    (Some(a), Some(b)) if a != b => {
                        let sum = bundles[a].prefer_with.entry(b).or_default();
                        *sum = (*sum + score).clamp(-INFINITY, INFINITY);
                    }
                    (Some(_), Some(_)) if *score < 0 => {
                        report.note(*origin, Outcome::LeftOut, "other constraints keep these two resources together");
                    }
                    (None, _) | (_, None) if score.abs() != INFINITY => {
                        let text = "one of the two resources runs on all nodes; use a [[group.track]] to prefer nodes \
                            where a service is running";
                        report.note(*origin, Outcome::LeftOut, text);
                    }
                    _ => {}
                }
            }
            Constraint::Order { origin, first, then, optional } => {
                let Some((first, then)) = index.resolve_pair(*origin, first, then, report) else { continue };
                match (bundle_of(first), bundle_of(then)) {
                    (Some(a), Some(b)) if a != b && (everywhere(first) || everywhere(then)) => {
                        let text = "each node starts cloned services independently, and retries until they run";
                        report.note(*origin, Outcome::Changed, text);
                    }
                    (Some(a), Some(b)) if *optional && a == b => {
                        let text =
                            "optional ordering within one group; the resources start in the order of their sections";
                        report.note(*origin, Outcome::LeftOut, text);
                    }
                    (Some(a), Some(b)) if *optional => {
                        bundles[b].prefer_after.insert(a);
                    }
                    (Some(a), Some(b)) if a == b => edges.entry(a).or_default().push((first, then, *origin)),
                    (Some(a), Some(b)) if starts_after(&bundles, a, b) => {
                        report.note(*origin, Outcome::LeftOut, "this ordering would create a cycle");
                    }
                    (Some(a), Some(b)) => {
                        bundles[b].after.insert(a);
                    }
                    (None, Some(_)) => report.note(
                        *origin,
                        Outcome::NotNeeded,
                        "services that run on all nodes are already running when a group starts",
                    ),
                    _ => {}
                }
            }
            Constraint::Location { origin, resource, node, score } => {
                let Some((unit, _)) = index.resolve_pair(*origin, resource, resource, report) else { continue };
                // A clone has no preferred node; only bans apply.
                if let Some(bundle) =
                    bundle_of(unit).filter(|_| !everywhere(unit) || leader[unit] == unit || *score == -INFINITY)
                {
                    let sum = bundles[bundle].scores.entry(node.clone()).or_default();
                    // A ban outweighs every preference.
                    let banned = *sum == -INFINITY || *score == -INFINITY;
                    *sum = if banned { -INFINITY } else { (*sum + score).clamp(1 - INFINITY, INFINITY) };
                }
            }
            Constraint::Connectivity { origin, resource } => {
                let Some((unit, _)) = index.resolve_pair(*origin, resource, resource, report) else { continue };
                bundle_of(unit).iter().for_each(|bundle| bundles[*bundle].needs_connectivity = true);
            }
        }
    }
    for (number, bundle) in bundles.iter_mut().enumerate() {
        let members: Vec<usize> = (0..units.len()).filter(|unit| leader[*unit] == numbers[number]).collect();
        bundle.units = start_order(members, &edges.remove(&number).unwrap_or_default(), units, report);
    }
    bundles
}

/// Returns whether bundle `from` starts after bundle `to`, directly or indirectly.
fn starts_after(bundles: &[Bundle], from: usize, to: usize) -> bool {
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

/// Sorts units into start order. Unordered units keep their order in the file, with clones and
/// replicated disks first.
fn start_order(
    mut remaining: Vec<usize>,
    edges: &[(usize, usize, SourceLine)],
    units: &[Unit],
    report: &mut Report,
) -> Vec<usize> {
    remaining.sort_by_key(|unit| {
        (units[*unit].clone_mode != CloneMode::Everywhere, units[*unit].clone_mode != CloneMode::Promoted, *unit)
    });
    let mut done: Vec<usize> = Vec::new();
    while !remaining.is_empty() {
        let waits = |unit: usize| {
            edges.iter().find(|(first, then, _)| *then == unit && first != then && remaining.contains(first))
        };
        let next = remaining.iter().position(|unit| waits(*unit).is_none()).unwrap_or_else(|| {
            if let Some((.., origin)) = remaining.first().and_then(|unit| waits(*unit)) {
                report.note(
                    *origin,
                    Outcome::LeftOut,
                    "these ordering constraints form a cycle, so the order in the file is used",
                );
            }
            0
        });
        done.push(remaining.remove(next));
    }
    done
}
