//! Translates priorities and preemption into a group's preferences and failback behavior.

use std::{cmp::Reverse, collections::BTreeMap};

use baton_joining::writer::{Group, Section, Value};

use super::{
    NodeConfig, checks,
    matching::{Bundle, Router},
    scripts,
    settings::Instance,
};
use crate::{
    ImportOptions,
    report::{Outcome, Report},
};

/// Baton's default `stickiness`.
const DEFAULT_STICKINESS: i64 = 100;

/// The priorities of a bundle, which are those of its first router.
pub(super) struct Priorities<'s> {
    /// Each node's instance. A node that has none gets that of another node.
    instances: Vec<&'s Instance>,
    /// The priority of each node while all checks pass.
    scores: Vec<i64>,
    /// The part of the scores that all nodes gain from their checks.
    common_bonus: i64,
}

impl<'s> Priorities<'s> {
    /// Collects the priorities, and adds those that had to be guessed to `guesses`, by node.
    pub fn new(
        nodes: &[NodeConfig],
        bundle: &Bundle<'s>,
        options: &ImportOptions,
        guesses: &mut BTreeMap<usize, Vec<String>>,
        report: &mut Report,
    ) -> Option<Self> {
        let router = bundle.routers.first()?;
        let (_, known) = router.instances().next()?;
        let mut priorities = Vec::new();
        for (number, (node, own)) in nodes.iter().zip(&router.by_node).enumerate() {
            let given = options.priorities.iter().find(|(name, _)| *name == node.name).map(|(_, priority)| *priority);
            let configured = own.filter(|instance| !instance.priority_is_placeholder).map(|instance| instance.priority);
            priorities.push(configured.or(given).unwrap_or_else(|| {
                let guess = own.map_or_else(|| guess_priority(known, number), |instance| instance.priority);
                guesses.entry(number).or_default().push(format!("{guess} in {}", known.name));
                guess
            }));
            if bundle.routers.iter().any(|router| router.by_node[number].is_none()) && node.settings.is_some() {
                let text = format!("{} does not have this instance, but can now run the group too", node.name);
                let lacking = bundle.routers.iter().filter(|router| router.by_node[number].is_none());
                lacking.flat_map(Router::instances).for_each(|(_, i)| report.note(i.origin, Outcome::Changed, &text));
            }
        }
        let instances: Vec<&Instance> = router.by_node.iter().map(|own| own.unwrap_or(known)).collect();
        for (node, other) in bundle.routers.iter().skip(1).flat_map(Router::instances) {
            let preemption = |i: &Instance| (i.nopreempt.is_some(), i.preempt_delay.map(|(delay, _)| delay));
            if other.priority != priorities[node] || preemption(other) != preemption(instances[node]) {
                let text = format!("all instances in the sync group use the priority and preemption of {}", known.name);
                report.note(other.priority_origin.unwrap_or(other.origin), Outcome::Changed, text);
            }
        }
        let bonuses = scripts::priority_bonuses(nodes, bundle);
        let scores = priorities.iter().zip(&bonuses).map(|(priority, bonus)| i64::from(*priority) + bonus).collect();
        Some(Self { instances, scores, common_bonus: bonuses.into_iter().min().unwrap_or(0) })
    }

    /// Returns the difference between the two highest priorities.
    fn lead(&self) -> i64 {
        let mut sorted = self.scores.clone();
        sorted.sort_by_key(|score| Reverse(*score));
        sorted.get(1).map_or(0, |second| sorted[0] - second)
    }

    /// Sets the placement keys of a group that already has its checks. With `exact_scores`, `prefer`
    /// has the priorities themselves, because a notify script receives them.
    pub fn apply(&self, nodes: &[NodeConfig], exact_scores: bool, group: &mut Group, report: &mut Report) {
        let weight = |value: &Value| if let Value::Number(weight) = value { *weight } else { 0 };
        let reach = |track: &Section| match track.get("score_file") {
            Some(_) => i64::from(u8::MAX),
            None => track.get("weight").map_or(0, weight),
        };
        let weights: i64 = group.sections("track").map(reach).sum();
        let scores_differ = self.scores.iter().any(|score| *score != self.scores[0]);
        if scores_differ || exact_scores {
            let offset = if exact_scores { 0 } else { self.common_bonus };
            let by_node =
                nodes.iter().zip(&self.scores).map(|(node, score)| (node.name.clone(), (score - offset).into()));
            group.settings.set("prefer", Value::Table(by_node.collect()));
        }
        // Whether the group fails back depends on the node with the highest priority.
        let best = (0..self.scores.len()).max_by_key(|node| (self.scores[*node], Reverse(*node))).unwrap_or(0);
        let best = self.instances[best];
        let fails_back = best.nopreempt.is_none() && scores_differ;
        let nopreempt: Vec<_> = self.instances.iter().filter_map(|instance| instance.nopreempt).collect();
        if nopreempt.len() == self.instances.len() {
            // A lower priority then only affects the next election.
            if weights > DEFAULT_STICKINESS {
                group.settings.set("stickiness", weights.min(1_000_000));
            }
            return;
        }
        if fails_back {
            group.settings.set("stickiness", 0);
            group.settings.set("failback", true);
            group
                .settings
                .keys
                .extend(best.preempt_delay.map(|(ms, _)| ("failback_delay", checks::duration(ms).into())));
        } else if weights > 0 {
            group.settings.set("stickiness", self.lead());
        }
        if weights == 0 {
            return;
        }
        let text =
            "only some nodes have `nopreempt`; a weighted check that fails can now move the group to this node too";
        nopreempt.into_iter().for_each(|origin| report.note(origin, Outcome::Changed, text));
        let delay = |instance: &Instance| instance.preempt_delay.map(|(ms, _)| ms);
        let failback_delay = if fails_back { delay(best) } else { None };
        if self.instances.iter().all(|instance| delay(instance) == failback_delay) {
            return;
        }
        let text = "the group leaves a node whose weighted check fails within a second; only its return waits for \
                    `failback_delay`, if that is set";
        for (_, origin) in self.instances.iter().filter_map(|instance| instance.preempt_delay) {
            report.note(origin, Outcome::Changed, text);
        }
    }
}

/// Guesses the priority of a node whose file is not available. The guess differs by one point, so
/// that any weighted check still triggers a failover.
fn guess_priority(known: &Instance, number: usize) -> u8 {
    let step = u8::try_from(number.max(1)).unwrap_or(u8::MAX);
    match (known.nopreempt, known.master) {
        (Some(_), _) => known.priority,
        (None, true) => known.priority.saturating_sub(step).max(1),
        (None, false) => known.priority.saturating_add(step),
    }
}
