//! What has happened during a trial.
//!
//! Each node records when it had the VIPs. The records are compared afterward, because two nodes
//! usually have the same VIP exactly while they cannot reach each other. All times are nanoseconds since
//! the Unix epoch.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use baton_types::ids::{GroupId, MILLISECOND, Nanos};

/// The most finished periods, and the most failovers, that a journal keeps.
const ENTRIES_MAX: usize = 200;
/// A shorter overlap may be an error in the offset between two clocks.
const OVERLAP_MIN: Nanos = 100 * MILLISECOND;

/// The observations of one node, on its own clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Journal {
    /// The time from which the journal is complete.
    pub since: u64,
    /// The time of the last observation.
    pub until: u64,
    /// When the node got each group that it has now.
    held: BTreeMap<GroupId, u64>,
    periods: Vec<Period>,
    /// The failovers to this node that Baton would have made.
    failovers: Vec<TrialEvent>,
}

/// A time during which a node had the VIPs of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Period {
    group: GroupId,
    start: u64,
    end: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrialEvent {
    pub wall_ns: u64,
    pub group: GroupId,
    #[serde(flatten)]
    pub kind: EventKind,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum EventKind {
    BatonFailover { from: String, to: String, cause: String },
    OldDaemonFailover { from: String, to: String },
    TwoHolders { nodes: [String; 2], lasted_ns: Nanos },
}

impl Journal {
    pub fn new(now: u64) -> Self {
        Self { since: now, until: now, ..Self::default() }
    }

    /// Records which groups the node has. Returns whether that has changed.
    pub fn observe(&mut self, now: u64, held: &BTreeSet<GroupId>) -> bool {
        self.until = now;
        if self.held.keys().eq(held) {
            return false;
        }
        let lost = self.held.extract_if(.., |group, _| !held.contains(group));
        self.periods.extend(lost.map(|(group, start)| Period { group, start, end: now }));
        for group in held {
            self.held.entry(group.clone()).or_insert(now);
        }
        while self.periods.len() > ENTRIES_MAX {
            self.since = self.since.max(self.periods.remove(0).end);
        }
        true
    }

    /// Ends the open periods at the last observation, because the agent has not run since then.
    pub fn interrupt(&mut self) {
        self.observe(self.until, &BTreeSet::new());
    }

    pub fn add_failover(&mut self, event: TrialEvent) {
        self.failovers.push(event);
        if self.failovers.len() > ENTRIES_MAX {
            self.since = self.since.max(self.failovers.remove(0).wall_ns);
        }
    }

    /// Converts all times to the clock of a member that has received the journal at `now`.
    pub fn adjust_to(&mut self, now: u64) {
        let offset = now.wrapping_sub(self.until);
        let periods = self.periods.iter_mut().flat_map(|period| [&mut period.start, &mut period.end]);
        let failovers = self.failovers.iter_mut().map(|event| &mut event.wall_ns);
        for time in periods.chain(failovers).chain(self.held.values_mut()).chain([&mut self.since, &mut self.until]) {
            *time = time.wrapping_add(offset);
        }
    }

    fn all_periods(&self) -> impl Iterator<Item = Period> {
        let open =
            self.held.iter().map(|(group, start)| Period { group: group.clone(), start: *start, end: self.until });
        self.periods.iter().cloned().chain(open)
    }
}

/// Combines the journals of the named nodes, which must be on one clock. The oldest event comes first.
pub fn events(journals: &BTreeMap<String, &Journal>) -> Vec<TrialEvent> {
    let mut events = Vec::new();
    let mut periods = Vec::new();
    for (node, journal) in journals {
        events.extend(journal.failovers.iter().cloned());
        periods.extend(journal.all_periods().map(|period| (node, period)));
    }
    periods.sort_by_key(|(_, period)| period.start);
    // For each group, the node whose period ends last so far, and that end.
    let mut latest: BTreeMap<&GroupId, (&String, u64)> = BTreeMap::new();
    for (node, period) in &periods {
        let (previous, previous_end) = *latest.entry(&period.group).or_insert((node, period.end));
        if previous != *node {
            let mut add = |kind| events.push(TrialEvent { wall_ns: period.start, group: period.group.clone(), kind });
            add(EventKind::OldDaemonFailover { from: previous.clone(), to: (*node).clone() });
            let lasted_ns = previous_end.min(period.end).saturating_sub(period.start);
            if lasted_ns >= OVERLAP_MIN {
                add(EventKind::TwoHolders { nodes: [previous.clone(), (*node).clone()], lasted_ns });
            }
        }
        if period.end > previous_end {
            latest.insert(&period.group, (node, period.end));
        }
    }
    events.sort_by_key(|event| event.wall_ns);
    events
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000 * MILLISECOND;

    /// Returns the journal of a node that gets and loses the group at these seconds in turn, up to second 100.
    fn journal(changes: &[u64], clock_error: u64) -> Journal {
        let mut journal = Journal::new(clock_error);
        let mut held = BTreeSet::new();
        for second in changes {
            held = if held.is_empty() { [GroupId::new("web")].into() } else { BTreeSet::new() };
            journal.observe(second * SECOND + clock_error, &held);
        }
        journal.observe(100 * SECOND + clock_error, &held);
        journal.adjust_to(100 * SECOND);
        journal
    }

    fn kinds(a: &Journal, b: &Journal) -> Vec<EventKind> {
        events(&[("a".to_owned(), a), ("b".to_owned(), b)].into()).into_iter().map(|event| event.kind).collect()
    }

    fn failover(from: &str, to: &str) -> EventKind {
        EventKind::OldDaemonFailover { from: from.to_owned(), to: to.to_owned() }
    }

    #[test]
    fn a_failover_and_a_failback_are_no_overlap_whatever_the_clocks_show() {
        let found = kinds(&journal(&[0, 10, 20], 0), &journal(&[13, 20], 3_600 * SECOND));
        assert_eq!(found, [failover("a", "b"), failover("b", "a")]);
    }

    #[test]
    fn each_split_brain_is_reported_with_its_length() {
        let both = |seconds| EventKind::TwoHolders { nodes: ["a".into(), "b".into()], lasted_ns: seconds * SECOND };
        let found = kinds(&journal(&[0], 0), &journal(&[10, 15, 90], SECOND));
        assert_eq!(found, [failover("a", "b"), both(5), failover("a", "b"), both(10)]);
    }

    #[test]
    fn a_node_that_was_off_did_not_have_the_vip() {
        let mut crashed = Journal::new(0);
        crashed.observe(SECOND, &[GroupId::new("web")].into());
        crashed.interrupt();
        crashed.observe(100 * SECOND, &BTreeSet::new());
        assert_eq!(kinds(&crashed, &journal(&[10], 0)), [failover("a", "b")]);
    }
}
