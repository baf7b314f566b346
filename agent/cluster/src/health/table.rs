//! The conditions that this member's sources have published.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{Condition, Effect, ProblemKind, Severity, catalog};
use crate::{
    ids::{GroupId, Nanos},
    time::Instant,
};

/// A report describes at most this many conditions, the most severe first, because it shares its
/// connection with Raft. The effects of all conditions apply.
const REPORTED_MAX: usize = 64;
/// A longer cause is shortened.
const CAUSE_BYTES_MAX: usize = 2_000;

/// A condition, and when it began.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    pub source: Arc<str>,
    pub condition: Arc<Condition>,
    /// The time on the publishing member's clock. Only the `sent_at` of its report compares with it.
    pub since_ns: Nanos,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Table {
    all: Vec<Held>,
    /// The conditions that have an effect on one group, by its name.
    of_group: BTreeMap<String, Vec<Arc<Condition>>>,
    /// The conditions that have an effect on every group.
    of_node: Vec<Arc<Condition>>,
    reported: Arc<Vec<Held>>,
}

impl Table {
    /// Replaces the conditions of a source. One that the source repeats keeps its start time.
    pub(crate) fn publish(&mut self, now: Instant, source: &str, conditions: Vec<Condition>) {
        let before: Vec<Held> = self.all.extract_if(.., |held| *held.source == *source).collect();
        if before.is_empty() && conditions.is_empty() {
            return;
        }
        for mut condition in conditions {
            condition.cause.truncate(condition.cause.floor_char_boundary(CAUSE_BYTES_MAX));
            let since_ns = match before.iter().find(|held| held.condition.is_same_as(&condition)) {
                Some(held) => held.since_ns,
                None => now.as_nanos(),
            };
            self.all.push(Held { source: source.into(), condition: Arc::new(condition), since_ns });
        }
        self.reindex();
    }

    /// Removes the conditions of a group that a reload has removed.
    pub(crate) fn forget_group(&mut self, group: &GroupId) {
        self.all.retain(|held| held.condition.subject.group() != Some(&group.0));
        self.reindex();
    }

    fn reindex(&mut self) {
        self.all.sort_by_key(|held| (Reverse(held.condition.severity), held.since_ns));
        self.of_group.clear();
        self.of_node.clear();
        for Held { condition, .. } in &self.all {
            if condition.effect == Effect::Note {
                continue;
            }
            match condition.subject.group() {
                Some(group) => self.of_group.entry(group.to_owned()).or_default().push(Arc::clone(condition)),
                None => self.of_node.push(Arc::clone(condition)),
            }
        }
        let shared = self
            .all
            .iter()
            .filter(|held| held.condition.severity > Severity::Info || held.condition.declaration().is_shared);
        self.reported = Arc::new(shared.take(REPORTED_MAX).cloned().collect());
    }

    pub(crate) fn all(&self) -> &[Held] {
        &self.all
    }

    /// Returns the conditions that have an effect on a group.
    pub(crate) fn affecting(&self, group: &GroupId) -> impl Iterator<Item = &Condition> + use<'_> {
        self.of_group.get(&*group.0).into_iter().flatten().chain(&self.of_node).map(Arc::as_ref)
    }

    /// Returns the conditions that the other members show too.
    pub(crate) fn reported(&self) -> Arc<Vec<Held>> {
        Arc::clone(&self.reported)
    }

    /// Returns the texts that agents of version 0.3 and earlier show in place of the conditions.
    pub(crate) fn released_warnings(&self) -> Vec<String> {
        let warnings = self.reported.iter().filter(|held| held.condition.severity > Severity::Info);
        let untyped = warnings.filter(|held| held.condition.kind == ProblemKind::Other);
        untyped.map(|held| held.condition.to_string()).collect()
    }

    /// Returns the flapping checks in the form that those agents read.
    pub(crate) fn released_flapping(&self) -> Vec<(GroupId, String)> {
        let mut flapping = Vec::new();
        for Held { condition, .. } in &self.all {
            if condition.is(&catalog::CHECKS_FLAPPING)
                && let Some(group) = condition.subject.group()
            {
                flapping.push((GroupId::new(group), condition.brief().to_owned()));
            }
        }
        flapping
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_bench::web;

    #[test]
    fn a_reworded_condition_keeps_its_start_and_a_repeated_one_begins_again() {
        let mut table = Table::default();
        let mut publish = |now, causes: &[&str]| {
            let conditions = causes.iter().map(|cause| catalog::NOT_READY.about(&web(), *cause)).collect();
            table.publish(Instant::from_nanos(now), "test", conditions);
            table.all().first().map(|held| held.since_ns)
        };
        assert_eq!(publish(1, &["one"]), Some(1));
        assert_eq!(publish(2, &["two"]), Some(1));
        assert_eq!(publish(3, &[]), None);
        assert_eq!(publish(4, &["two"]), Some(4));
    }

    #[test]
    fn a_report_is_bounded_and_omits_no_effect() {
        let mut table = Table::default();
        let unready = |number: u32| catalog::NOT_READY.about(&web(), "€".repeat(5_000)).item(number.to_string());
        table.publish(Instant::BOOT, "many", (0..500).map(unready).collect());
        table.publish(Instant::from_nanos(1), "check", vec![catalog::CHECK_FAILED.about(&web(), "")]);
        assert_eq!(table.reported().len(), REPORTED_MAX);
        assert!(table.reported()[0].condition.is(&catalog::CHECK_FAILED));
        assert!(table.reported()[1].condition.cause.len() <= CAUSE_BYTES_MAX);
        assert_eq!(table.affecting(&web()).count(), 501);
    }

    #[test]
    fn a_shared_note_is_no_warning_on_an_older_agent() {
        let mut table = Table::default();
        table.publish(Instant::BOOT, "test", vec![catalog::NONLOCAL_BIND.on_machine("lb1", "cause")]);
        assert_eq!(table.reported().len(), 1);
        assert!(table.released_warnings().is_empty());
    }
}
