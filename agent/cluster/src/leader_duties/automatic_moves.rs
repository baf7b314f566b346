//! Backoff for failbacks and for moves that weighted checks cause. A flapping condition would move
//! a group back and forth, and each move affects its clients.

use std::collections::BTreeMap;

use crate::{
    backoff::{Backoff, Occurrences},
    entry::MoveReason,
    ids::{GroupId, MILLISECOND, Nanos},
};

/// How long a node must have been better before a group moves a second time. The delay doubles with
/// each further move.
const BACKOFF: Backoff<Nanos> = Backoff { first: 10_000 * MILLISECOND, longest: 300_000 * MILLISECOND };
/// After this long without an automatic move, the next one counts as the first.
const BACKOFF_RESET_AFTER: Nanos = 600_000 * MILLISECOND;

/// The recent automatic moves of each group.
#[derive(Clone, Debug, Default)]
pub(super) struct AutomaticMoves(BTreeMap<GroupId, Occurrences>);

impl AutomaticMoves {
    /// Records a change of owner, if it was an automatic move.
    pub(super) fn record(&mut self, now: Nanos, group: &GroupId, reason: MoveReason) {
        if matches!(reason, MoveReason::Failback | MoveReason::Checks) {
            let before = self.0.get(group).copied();
            self.0.insert(group.clone(), Occurrences::record(before, now, BACKOFF_RESET_AFTER));
        }
    }

    /// Returns how long a node must have been better before the group moves to it. `first` is the
    /// delay for a group that has not moved recently.
    pub(super) fn delay(&self, now: Nanos, group: &GroupId, first: Nanos) -> Nanos {
        let recent = self.0.get(group).and_then(|moves| moves.if_recent(now, BACKOFF_RESET_AFTER));
        recent.map_or(first, |moves| first.max(moves.delay(BACKOFF)))
    }
}

#[cfg(test)]
mod tests {
    use crate::test_bench::web;

    use super::*;

    #[test]
    fn the_delay_doubles_with_each_move_and_resets_after_a_quiet_period() {
        const SECOND: Nanos = 1_000 * MILLISECOND;
        let mut moves = AutomaticMoves::default();
        moves.record(SECOND, &web(), MoveReason::Requested);
        let mut waits = Vec::new();
        for _ in 0..8 {
            waits.push(moves.delay(SECOND, &web(), SECOND) / SECOND);
            moves.record(SECOND, &web(), MoveReason::Checks);
        }
        assert_eq!(waits, [1, 10, 20, 40, 80, 160, 300, 300]);
        assert_eq!(moves.delay(601 * SECOND, &web(), SECOND), SECOND);
    }
}
