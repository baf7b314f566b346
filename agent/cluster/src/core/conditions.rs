//! How conditions enter the core, and how they are read from it.

use std::{sync::Arc, time::Duration};

use super::Core;
use crate::{
    health::{Condition, Held, catalog, quorum::Quorum, table::Table},
    ids::{GroupId, Nanos, VoterId},
    time::Instant,
};

/// A check that fails on a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailingCheck {
    pub name: String,
    pub failing_for: Duration,
}

impl Core {
    /// Replaces the conditions that a source has published before. An empty list clears them.
    pub fn on_conditions(&mut self, now: Nanos, source: &str, conditions: Vec<Condition>) {
        self.wake = Some(now);
        Arc::make_mut(&mut self.conditions).publish(Instant::from_nanos(now), source, conditions);
    }

    /// Returns the conditions of a member that have outlasted their delay, each with its age. For
    /// another member, they are those of its last report.
    pub fn conditions_of(&self, member: VoterId) -> Vec<(&Held, Duration)> {
        let (conditions, now_there) = if member == self.settings.me {
            (self.conditions.all(), self.now)
        } else if let Some(report) = self.reports.get(&member) {
            let since_report = self.now.saturating_sub(self.detector.history(member).reported_at);
            (&report.conditions[..], report.sent_at.saturating_add(since_report))
        } else {
            return Vec::new();
        };
        let mut shown = Vec::new();
        for held in conditions {
            let age = now_there.saturating_sub(held.since_ns);
            if age >= held.condition.delay_ns {
                shown.push((held, Duration::from_nanos(age)));
            }
        }
        shown
    }

    /// Returns the checks of a group that fail on a node. Agents of version 0.3 do not name theirs.
    pub fn failing_checks(&self, node: VoterId, group: &GroupId) -> Vec<FailingCheck> {
        let mut failing = Vec::new();
        for (Held { condition, .. }, failing_for) in self.conditions_of(node) {
            let is_check = condition.is(&catalog::CHECK_FAILED) || condition.is(&catalog::WEIGHTED_CHECK_FAILED);
            if is_check
                && condition.subject.group() == Some(&group.0)
                && let Some(name) = condition.item.clone()
            {
                failing.push(FailingCheck { name, failing_for });
            }
        }
        failing
    }

    /// Returns what this node's conditions add to its score for a group.
    pub fn own_score(&self, group: &GroupId) -> i64 {
        self.reports.get(&self.settings.me).map_or(0, |report| report.score(group))
    }

    /// Returns the votes that this member could count on at the last step.
    pub fn quorum(&self) -> Quorum {
        self.context(self.now).quorum()
    }

    /// Returns whether this member held a lease at the last step.
    pub fn holds_lease(&self) -> bool {
        self.context(self.now).holds_lease(self.settings.me)
    }

    pub(crate) fn condition_table(&self) -> &Table {
        &self.conditions
    }
}
