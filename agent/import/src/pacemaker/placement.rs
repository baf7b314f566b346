//! Sets a group's allowed nodes, preferences and failure handling.

use std::collections::BTreeSet;

use baton_config::duration;
use baton_joining::writer::{Group, Value};

use super::{
    bundles::Bundle,
    document::Nvpair,
    groups::Cluster,
    resources::Primitive,
    values::{self, INFINITY, add_scores},
};
use crate::report::Outcome;

/// The valid range of `failure_timeout`, in milliseconds.
const FAILURE_TIMEOUT_RANGE: (u64, u64) = (1_000, 2_592_000_000);
const MIGRATION_THRESHOLD_MAX: u64 = 1_000;

/// Returns the sum of the location scores of a bundle on each node.
fn scores(cluster: &Cluster<'_>, bundle: &Bundle<'_>) -> Vec<i64> {
    // A clone runs on all its nodes, so its scores do not place the bundle.
    let placed = || bundle.units.iter().filter(|unit| !cluster.units[**unit].is_everywhere());
    let sum = |node| placed().map(|unit| cluster.constraints.locations[*unit].score(node)).fold(0, add_scores);
    (0..cluster.members.len()).map(sum).collect()
}

fn spread(scores: &[i64], allowed: &[bool]) -> i64 {
    let scores = || scores.iter().zip(allowed).filter(|(_, allowed)| **allowed).map(|(score, _)| *score);
    scores().max().unwrap_or(0) - scores().min().unwrap_or(0)
}

/// Sets the placement keys. `followers` are the bundles that follow this one, directly or not.
pub(super) fn set(cluster: &Cluster<'_>, bundle: &Bundle<'_>, followers: &[&Bundle<'_>], group: &mut Group) {
    let own = scores(cluster, bundle);
    let allowed = || cluster.members.iter().zip(&own).zip(&bundle.allowed).filter(|(_, ok)| **ok).map(|(node, _)| node);
    if bundle.allowed.contains(&false) && !bundle.is_stopped() {
        group.settings.set("nodes", allowed().map(|(member, _)| member.name.clone()).collect::<Vec<_>>());
    }
    if spread(&own, &bundle.allowed) > 0 {
        let scores = allowed().filter(|(_, score)| **score != 0).map(|(m, score)| (m.name.clone(), (*score).into()));
        group.settings.set("prefer", Value::Table(scores.collect()));
    }
    if bundle.with.is_none() {
        set_failback(cluster, bundle, followers, group);
    }
    let primitives: Vec<&Primitive<'_>> = cluster.primitives(bundle).collect();
    let threshold = |text: &str| {
        let limit = u64::try_from(values::score(text)?).ok()?;
        Some(if limit == 0 { MIGRATION_THRESHOLD_MAX } else { limit.min(MIGRATION_THRESHOLD_MAX) })
    };
    if let Some(lowest) = group_wide(&primitives, "migration-threshold", threshold).first() {
        group.settings.set("migration_threshold", i64::try_from(*lowest).unwrap_or(1));
    }
    // In Pacemaker, 0 means that failures never expire.
    let timeout =
        |text: &str| duration::parse_pacemaker_ms(text).map(|ms| if ms == 0 { FAILURE_TIMEOUT_RANGE.1 } else { ms });
    if let Some(longest) = group_wide(&primitives, "failure-timeout", timeout).last() {
        group.settings.set("failure_timeout", duration::setting(*longest, FAILURE_TIMEOUT_RANGE));
    }
    for primitive in primitives {
        let is_off = |pair: &Nvpair<'_>| values::is_true(pair.value) == (pair.name == "maintenance");
        let flags = primitive.meta.take(|pair| ["is-managed", "maintenance"].contains(&pair.name));
        if flags.iter().any(is_off) {
            let (group, id) = (group.name(), primitive.element.id());
            let text =
                format!("the resource was unmanaged, but Baton starts it; run `baton resource unmanage {group} {id}`");
            primitive.element.note(Outcome::LeftOut, text);
        }
    }
}

/// Enables failback if a preference outweighs the stickiness, as Pacemaker would then move the group.
fn set_failback(cluster: &Cluster<'_>, bundle: &Bundle<'_>, followers: &[&Bundle<'_>], group: &mut Group) {
    let all = || [bundle].into_iter().chain(followers.iter().copied());
    let (mut totals, mut stickiness) = (vec![0; cluster.members.len()], 0);
    for bundle in all() {
        totals.iter_mut().zip(scores(cluster, bundle)).for_each(|(total, score)| *total = add_scores(*total, score));
        for unit in bundle.units.iter().map(|unit| &cluster.units[*unit]) {
            let sum: i64 = unit.primitives.iter().map(|primitive| stickiness_of(cluster, primitive)).sum();
            stickiness += if unit.is_everywhere() { 0 } else { sum };
        }
    }
    let stickiness = stickiness.min(INFINITY);
    let relative: i64 = bundle.prefer_with.values().map(|score| score.abs()).sum();
    let fails_back = spread(&totals, &bundle.allowed) + relative > stickiness;
    if fails_back || group.sections("track").next().is_some() {
        group.settings.set("stickiness", stickiness);
    }
    if fails_back {
        group.settings.set("failback", true);
    }
}

fn stickiness_of(cluster: &Cluster<'_>, primitive: &Primitive<'_>) -> i64 {
    let Some(pair) = primitive.meta.find(&["resource-stickiness", "resource_stickiness"]) else {
        return cluster.properties.default_stickiness.unwrap_or(0).max(0);
    };
    values::score(pair.value).filter(|score| *score >= 0).unwrap_or_else(|| {
        pair.element.note(Outcome::Changed, "the stickiness must be a number that is not negative, so 0 is used");
        0
    })
}

/// Returns the distinct values of a meta attribute that Baton has only once per group.
fn group_wide(primitives: &[&Primitive<'_>], name: &str, parse: impl Fn(&str) -> Option<u64>) -> BTreeSet<u64> {
    let pairs: Vec<Nvpair<'_>> = primitives.iter().filter_map(|primitive| primitive.meta.find(&[name])).collect();
    let values: BTreeSet<u64> = pairs.iter().filter_map(|pair| parse(pair.value)).collect();
    for pair in &pairs {
        if parse(pair.value).is_none() {
            pair.element.note(Outcome::LeftOut, format!("invalid value \"{}\"", pair.value));
        } else if values.len() > 1 || pairs.len() < primitives.len() {
            pair.element.note(Outcome::Changed, format!("one `{name}` now applies to all resources of the group"));
        }
    }
    values
}
