//! Groups that change their node by their own rules. What sends one to and fro comes and goes, and each change costs its clients something:
//! so the next one has to wait longer.

use std::collections::BTreeMap;

use crate::{
    backoff::Repeats,
    entry::MoveReason,
    ids::{GroupId, MILLISECOND, Nanos},
};

/// How long a node must have been better before a group moves a second time; twice as long for each one after that.
const AGAIN_AFTER: Nanos = 10_000 * MILLISECOND;
/// And at most.
const AGAIN_AFTER_MAX: Nanos = 300_000 * MILLISECOND;
/// After so long without such a move the next one counts as the first.
const FORGOTTEN_AFTER: Nanos = 600_000 * MILLISECOND;

/// How each group has moved by its own rules.
#[derive(Debug, Default)]
pub(super) struct OwnMoves(BTreeMap<GroupId, Repeats>);

impl OwnMoves {
    /// A group has changed its owner by a planned move.
    pub(super) fn note(&mut self, now: Nanos, group: &GroupId, reason: MoveReason) {
        if matches!(reason, MoveReason::Failback | MoveReason::Checks) {
            let before = self.0.get(group).copied();
            self.0.insert(group.clone(), Repeats::again(before, now, FORGOTTEN_AFTER));
        }
    }

    /// How long a node must have been better before the group moves there, if `first` is enough for one that has not moved of late.
    pub(super) fn wait(&self, now: Nanos, group: &GroupId, first: Nanos) -> Nanos {
        let lately = self.0.get(group).and_then(|repeats| repeats.lately(now, FORGOTTEN_AFTER));
        lately.map_or(first, |repeats| first.max(repeats.pause(AGAIN_AFTER, AGAIN_AFTER_MAX)))
    }
}

#[cfg(test)]
mod tests {
    use crate::test_bench::web;

    use super::*;

    #[test]
    fn each_move_makes_the_next_one_wait_longer_until_there_is_peace() {
        const SECOND: Nanos = 1_000 * MILLISECOND;
        let mut moves = OwnMoves::default();
        moves.note(SECOND, &web(), MoveReason::Order);
        let mut waits = Vec::new();
        for _ in 0..8 {
            waits.push(moves.wait(SECOND, &web(), SECOND) / SECOND);
            moves.note(SECOND, &web(), MoveReason::Checks);
        }
        assert_eq!(waits, [1, 10, 20, 40, 80, 160, 300, 300]);
        assert_eq!(moves.wait(601 * SECOND, &web(), SECOND), SECOND);
    }
}
