//! Turns the results of the weighted checks into conditions.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    own_addresses::OwnAddresses,
    weighted_checks::{CheckResult, FLAP_WINDOW},
};
use crate::components::{Action, Component, Context, Event};
use baton_api::status::CheckStatus;
use baton_cluster::{
    health::{Condition, catalog},
    ids::{GroupId, Nanos},
};
use baton_config::{Group, Track, duration};

/// A group and the name of one of its weighted checks.
type CheckId = (GroupId, String);

#[derive(Debug, Default)]
pub struct Scores {
    /// The error of each failing check.
    failing: BTreeMap<CheckId, String>,
    /// The checks whose last failure was due to overload.
    overloaded: BTreeSet<CheckId>,
    /// The number of recent failures of each flapping check.
    flapping: BTreeMap<CheckId, usize>,
    /// What each score file adds to the score, unless that is 0.
    adjustments: BTreeMap<CheckId, i64>,
    own_addresses: OwnAddresses,
}

impl Scores {
    /// Returns the checks of a group that fail on this node.
    pub fn failed_checks(&self, group: &Group) -> Vec<CheckStatus> {
        let failed = |track: &Track| {
            let check = (group.id.clone(), track.name.clone());
            let why = self.failing.get(&check)?.clone();
            let weight = self.adjustments.get(&check).map_or(track.weight, |adjustment| -adjustment);
            Some(CheckStatus { name: track.name.clone(), weight, why })
        };
        group.tracks.iter().filter_map(failed).chain(self.own_addresses.failed_check(&group.id)).collect()
    }

    fn record(&mut self, CheckResult { group, name, outcome, is_overload, flaps, adjustment }: CheckResult) {
        let check = (group, name);
        if is_overload {
            self.overloaded.insert(check.clone());
        } else {
            self.overloaded.remove(&check);
        }
        self.adjustments.remove(&check);
        self.flapping.remove(&check);
        self.failing.remove(&check);
        if adjustment != 0 {
            self.adjustments.insert(check.clone(), adjustment);
        }
        if flaps > 0 {
            self.flapping.insert(check.clone(), flaps);
        }
        if let Err(error) = outcome {
            self.failing.insert(check, error);
        }
    }

    fn publish(&self, id: &GroupId, context: &mut Context<'_>) {
        let config = context.snapshot.config();
        let conditions = match config.shared.groups.get(id) {
            Some(group) => self.conditions(group, &config.this.name),
            None => Vec::new(),
        };
        context.act(Action::Publish(format!("weighted checks of {id}"), conditions));
    }

    fn conditions(&self, group: &Group, node: &str) -> Vec<Condition> {
        let id = &group.id;
        let mut conditions = Vec::new();
        for check in self.failed_checks(group) {
            let condition = catalog::weighted_check_failed(&id.0, node, &check.name, check.weight, &check.why);
            conditions
                .push(Condition { is_overload: self.overloaded.contains(&(id.clone(), check.name)), ..condition });
        }
        let mut flapping = Vec::new();
        for Track { name, .. } in &group.tracks {
            let check = (id.clone(), name.clone());
            if let Some(&bonus) = self.adjustments.get(&check)
                && bonus > 0
            {
                let cause = format!("{id}/{name} raises the score of {node}");
                conditions.push(catalog::SCORE_RAISED.about(id, cause).item(name).score(bonus));
            }
            if let Some(failures) = self.flapping.get(&check) {
                flapping.push(format!("{name} failed {failures} times in the last {}", duration::show(FLAP_WINDOW)));
            }
        }
        if !flapping.is_empty() {
            conditions.push(catalog::checks_flapping(&id.0, node, &flapping.join(", ")));
        }
        conditions
    }
}

impl Component for Scores {
    fn on_event(&mut self, event: &Event, context: &mut Context<'_>) {
        let config = context.snapshot.config();
        let is_configured = |(group, name): &CheckId| {
            config.shared.groups.get(group).is_some_and(|group| {
                group.tracks.iter().any(|track| track.name == *name && track.runs_on(config.this.id))
            })
        };
        match event {
            Event::WeightedCheck(result) if is_configured(&(result.group.clone(), result.name.clone())) => {
                self.record(result.clone());
                self.publish(&result.group, context);
            }
            Event::NetworkChanged => self.own_addresses.mark_changed(),
            Event::ConfigChanged => {
                let affected = self
                    .failing
                    .keys()
                    .chain(self.flapping.keys())
                    .chain(self.adjustments.keys())
                    .map(|(group, _)| group);
                let affected: Vec<GroupId> = affected.chain(self.own_addresses.affected_groups()).cloned().collect();
                self.failing.retain(|check, _| is_configured(check));
                self.overloaded.retain(is_configured);
                self.flapping.retain(|check, _| is_configured(check));
                self.adjustments.retain(|check, _| is_configured(check));
                // A reload confirms that a missing address is intended.
                self.own_addresses = OwnAddresses::default();
                self.own_addresses.mark_changed();
                affected.iter().for_each(|group| self.publish(group, context));
            }
            _ => {}
        }
    }

    fn update(&mut self, context: &mut Context<'_>) {
        let snapshot = context.snapshot;
        for group in self.own_addresses.update(context.now, snapshot.config(), &snapshot.datapath.network) {
            self.publish(&group, context);
        }
    }

    fn deadline(&self) -> Option<Nanos> {
        self.own_addresses.deadline()
    }
}

#[cfg(test)]
mod tests;
