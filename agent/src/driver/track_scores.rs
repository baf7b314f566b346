//! The driver's part of the checks that weigh: their verdicts about this node, as one number a group for the core.

use std::collections::BTreeMap;

use tracing::{info, warn};

use super::Driver;
use crate::weighted_checks::{CheckResult, FLAP_WINDOW};
use baton_api::status::CheckStatus;
use baton_cluster::ids::{GroupId, Nanos};
use baton_config::{Group, duration};

/// The checks that do not hold here, and why not.
pub type Checks = BTreeMap<(GroupId, String), String>;

impl Driver {
    /// A check that weighs has changed its verdict.
    pub(super) fn checked(&mut self, now: Nanos, verdict: CheckResult) {
        let CheckResult { group, name, outcome: holds, flaps } = verdict;
        let check = (group.clone(), name);
        self.flaps(now, &check, flaps);
        let (group, name) = &check;
        match holds {
            Ok(()) => {
                if self.observed.checks.remove(&check).is_some() {
                    info!(%group, check = %name, "weighted check recovered");
                }
            }
            Err(why) => {
                if !self.observed.checks.contains_key(&check) {
                    warn!(%group, check = %name, error = why, "weighted check failed; lowering this node's score");
                }
                self.observed.checks.insert(check.clone(), why);
            }
        }
        self.update_score(now, group);
    }

    /// Tells the core what the failing checks of a group take from this node's score.
    pub(super) fn update_score(&mut self, now: Nanos, group: &GroupId) {
        let Some(configured) = self.facts.config.shared.groups.get(group) else { return };
        let lost: i64 = self.failed_checks(configured).iter().map(|check| check.weight).sum();
        self.core.on_check_weight(now, group, -lost);
    }

    /// A check comes and goes here: everybody hears of it, since the group leaves its nodes later for that.
    fn flaps(&mut self, now: Nanos, check: &(GroupId, String), times: usize) {
        let (group, name) = check;
        let before = if times == 0 {
            self.observed.flapping.remove(check)
        } else {
            self.observed.flapping.insert(check.clone(), times)
        };
        if before.unwrap_or(0) == times {
            return;
        }
        let lately = duration::show(FLAP_WINDOW);
        if times > before.unwrap_or(0) {
            let node = self.name(self.me);
            warn!(%group, check = %name, %node, failures = times, window = %lately, "weighted check is flapping");
        }
        let of_group = self.observed.flapping.iter().filter(|((of, _), _)| of == group);
        let which: Vec<String> =
            of_group.map(|((_, name), times)| format!("{name} failed {times} times in the last {lately}")).collect();
        self.core.on_flapping(now, group, (!which.is_empty()).then(|| which.join(", ")));
    }

    /// The nodes on which checks of a group come and go, and which.
    pub(crate) fn flapping(&self, group: &GroupId) -> BTreeMap<String, String> {
        let voters = self.facts.config.shared.voters.values();
        let which = |id| self.core.report_of(id)?.flapping.iter().find(|(of, _)| of == group).map(|(_, which)| which);
        voters.filter_map(|voter| Some((voter.name.to_string(), which(voter.id)?.clone()))).collect()
    }

    /// What checks take from each node, as the nodes report it.
    pub(crate) fn weighed(&self, group: &GroupId) -> BTreeMap<String, i64> {
        let voters = self.facts.config.shared.voters.values();
        let weight = |id| self.core.report_of(id)?.checks.iter().find(|(of, _)| of == group).map(|(_, weight)| *weight);
        voters.filter_map(|voter| Some((voter.name.to_string(), weight(voter.id)?))).collect()
    }

    /// The checks of a group that do not hold on this node.
    pub(crate) fn failed_checks(&self, group: &Group) -> Vec<CheckStatus> {
        let failed = |track: &baton_config::Track| {
            let why = self.observed.checks.get(&(group.id.clone(), track.name.clone()))?.clone();
            Some(CheckStatus { name: track.name.clone(), weight: track.weight, why })
        };
        group.tracks.iter().filter_map(failed).chain(self.observed.own_addresses.failed_check(&group.id)).collect()
    }
}
