//! Turns the results of the weighted checks into one score adjustment per group, for the core.

use std::collections::BTreeMap;

use tracing::{info, warn};

use super::{
    own_addresses::OwnAddresses,
    weighted_checks::{CheckResult, FLAP_WINDOW},
};
use crate::components::{Action, Component, Context, Event};
use baton_api::status::CheckStatus;
use baton_cluster::ids::{GroupId, Nanos};
use baton_config::{Group, Track, duration};
use baton_node::GroupEvent;

/// A group and the name of one of its weighted checks.
type CheckId = (GroupId, String);

#[derive(Debug, Default)]
pub struct Scores {
    /// The error of each failing check.
    failing: BTreeMap<CheckId, String>,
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

    fn record(&mut self, CheckResult { group, name, outcome, flaps, adjustment }: CheckResult, node: &str) {
        let check = (group.clone(), name.clone());
        self.adjustments.remove(&check);
        self.adjustments.extend((adjustment != 0).then(|| (check.clone(), adjustment)));
        if flaps > self.flapping.remove(&check).unwrap_or(0) {
            let window = duration::show(FLAP_WINDOW);
            warn!(%group, check = %name, %node, failures = flaps, %window, "weighted check is flapping");
        }
        self.flapping.extend((flaps > 0).then(|| (check.clone(), flaps)));
        match (&outcome, self.failing.remove(&check)) {
            (Ok(()), Some(_)) => info!(%group, check = %name, "weighted check recovered"),
            (Err(error), None) => {
                warn!(%group, check = %name, error, "weighted check failed; lowering this node's score")
            }
            _ => {}
        }
        self.failing.extend(outcome.err().map(|error| (check, error)));
    }

    /// Sends the core a group's weight and its flapping checks.
    fn publish(&self, id: &GroupId, context: &mut Context<'_>) {
        // The core keeps the weight of a removed group until it is reset, and the group may return.
        let group = context.snapshot.config().shared.groups.get(id);
        let weight: i64 = group.iter().flat_map(|group| self.failed_checks(group)).map(|check| check.weight).sum();
        let bonus: i64 = self.adjustments.iter().filter(|((group, _), _)| group == id).map(|(_, n)| *n.max(&0)).sum();
        let flapping = self.flapping.iter().filter(|((group, _), _)| group == id).map(|((_, name), failures)| {
            format!("{name} failed {failures} times in the last {}", duration::show(FLAP_WINDOW))
        });
        let flapping = flapping.reduce(|all, next| format!("{all}, {next}"));
        context.act(Action::Group(id.clone(), GroupEvent::Flapping(flapping)));
        context.act(Action::Group(id.clone(), GroupEvent::CheckWeight(bonus - weight)));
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
                self.record(result.clone(), &config.this.name);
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
