//! Counts the datagrams and connections that were rejected on the backplane recently.

use std::{collections::BTreeMap, sync::Arc};

use crate::components::{Component, Context};
use baton_backplane::channel::Channel;
use baton_cluster::ids::{Incarnation, MILLISECOND, Nanos};
use baton_ebpf::wire::LINKS_MAX;
use baton_kernel::Tables;

/// The status shows a rejection for at least this long, and at most twice as long.
const PERIOD: Nanos = 60_000 * MILLISECOND;
/// The shortest interval between two reads of the counters.
const READ_INTERVAL: Nanos = 200 * MILLISECOND;
const STRAY: &str = "stray";
const FORMER_STARTS: &str = "former_starts";

/// The number of rejections by reason.
type Counts = BTreeMap<&'static str, u64>;

#[derive(Clone)]
pub struct RejectedTraffic {
    read: Arc<dyn Fn() -> Counts + Send + Sync>,
    /// The counts at the start of the previous and of the current period.
    baselines: [Counts; 2],
    period_began: Option<Nanos>,
    next_read: Nanos,
    /// The sum of the incarnations on record, which changes when a member starts or is replaced.
    incarnations: Incarnation,
}

impl RejectedTraffic {
    /// `read` returns the totals since the agent started.
    pub fn new(read: impl Fn() -> Counts + Send + Sync + 'static) -> Self {
        Self { read: Arc::new(read), baselines: Default::default(), period_began: None, next_read: 0, incarnations: 0 }
    }

    fn forget(&mut self, reason: &str) {
        let total = (self.read)().remove_entry(reason);
        self.baselines.iter_mut().for_each(|counts| counts.extend(total));
    }

    /// Returns the rejections of the current and the previous period.
    pub fn recent(&self) -> BTreeMap<String, u64> {
        let added = |(reason, total): (&str, u64)| {
            (reason.to_owned(), total.saturating_sub(self.baselines[0].get(reason).copied().unwrap_or(0)))
        };
        (self.read)().into_iter().map(added).filter(|(_, count)| *count > 0).collect()
    }
}

impl Component for RejectedTraffic {
    fn update(&mut self, context: &mut Context<'_>) {
        if context.now < self.next_read {
            return;
        }
        self.next_read = context.now + READ_INTERVAL;
        if self.period_began.is_none_or(|began| context.now >= began + PERIOD) {
            let (counts, is_first) = ((self.read)(), self.period_began.replace(context.now).is_none());
            self.baselines = [if is_first { counts.clone() } else { std::mem::take(&mut self.baselines[1]) }, counts];
        }
        // A switch floods the heartbeats for a member that is down to all ports, which is harmless.
        if context.snapshot.core.unreachable_mask() != 0 {
            self.forget(STRAY);
        }
        // A new machine counts as outdated until its start is on record. A second machine with its ID remains so.
        let state = context.snapshot.core.state();
        let incarnations =
            state.voters.values().map(|voter| voter.incarnation).chain(state.former.values().copied()).sum();
        if std::mem::replace(&mut self.incarnations, incarnations) != incarnations {
            self.forget(FORMER_STARTS);
            self.forget("outdated");
        }
    }
}

/// Returns the totals of the reasons that the status shows.
pub fn count(tables: &Tables, channel: &Channel) -> Counts {
    let is_shown = |(reason, _): &(&str, u64)| matches!(*reason, "strangers" | "bad_handshakes" | FORMER_STARTS);
    datagrams(tables).into_iter().chain(channel.counters().all().into_iter().filter(is_shown)).collect()
}

/// Returns the number of datagrams that were discarded on the heartbeat port, by reason.
pub fn datagrams(tables: &Tables) -> [(&'static str, u64); 6] {
    let mut totals = ["forged", "malformed", "other_cluster", STRAY, "outdated", "miswired"].map(|reason| (reason, 0));
    for row in (0..LINKS_MAX).filter_map(|link| tables.counters_view(link)) {
        let counts = [row.forged, row.malformed, row.other_cluster, row.stray, row.outdated, row.miswired];
        totals.iter_mut().zip(counts).for_each(|((_, total), count)| *total += count);
    }
    totals
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    };

    use baton_cluster::entry::Entry;

    use super::*;
    use crate::components::testing::{B, Fixture, cluster};

    /// Returns a component for which the totals of forged and of stray datagrams both equal `total`.
    fn watching(total: &Arc<AtomicU64>) -> RejectedTraffic {
        let total = Arc::clone(total);
        RejectedTraffic::new(move || ["forged", STRAY].map(|reason| (reason, total.load(Relaxed))).into())
    }

    #[test]
    fn a_rejection_is_shown_for_one_to_two_periods() {
        let (mut node, total) = (Fixture::new(&cluster()), Arc::new(AtomicU64::new(100)));
        let mut rejected = watching(&total);
        node.update(&mut rejected);
        assert!(rejected.recent().is_empty(), "the initial totals are not recent");
        total.fetch_add(3, Relaxed);
        for expected in [Some(&3), Some(&3), None] {
            node.update(&mut rejected);
            assert_eq!(rejected.recent().get("forged"), expected);
            node.pass(PERIOD);
        }
    }

    #[test]
    fn stray_datagrams_are_not_shown_while_a_member_is_down() {
        let (mut node, total) = (Fixture::new(&cluster()), Arc::default());
        let mut rejected = watching(&total);
        node.update(&mut rejected);
        node.disconnect(B);
        total.fetch_add(3, Relaxed);
        node.update(&mut rejected);
        assert_eq!(rejected.recent(), BTreeMap::from([("forged".to_owned(), 3)]));
    }

    #[test]
    fn the_connections_of_a_new_machine_are_forgotten_once_its_start_is_on_record() {
        let (mut node, total) = (Fixture::new(&cluster()), Arc::new(AtomicU64::new(0)));
        let counted = Arc::clone(&total);
        let mut rejected = RejectedTraffic::new(move || [(FORMER_STARTS, counted.load(Relaxed))].into());
        let mut recent_after = |node: &mut Fixture, connections| {
            total.fetch_add(connections, Relaxed);
            node.pass(READ_INTERVAL);
            node.update(&mut rejected);
            rejected.recent().get(FORMER_STARTS).copied()
        };
        assert_eq!([recent_after(&mut node, 0), recent_after(&mut node, 16)], [None, Some(16)]);
        node.apply(Entry::Barrier { voter: B, incarnation: 40 });
        assert_eq!(recent_after(&mut node, 0), None);
        assert_eq!(recent_after(&mut node, 12), Some(12), "a second machine with this ID is still reported");
    }
}
