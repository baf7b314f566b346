//! Decides when a running group moves to a node with a higher score.
//!
//! An *escape* leaves an owner that has a fault, after a short delay that never grows. A *failback*
//! leaves a healthy owner, so it can wait, and it waits longer each time. A node whose check flaps
//! therefore gets its group back less and less often, but never keeps it while the check fails.

use std::{collections::BTreeMap, time::Duration};

use super::moves::is_moving;
use crate::{
    backoff::{Backoff, Occurrences},
    entry::MoveReason,
    health::overload,
    ids::{GroupId, MILLISECOND, Nanos},
    placement::BetterNode,
    settings::GroupSettings,
    step::context::Context,
    time::Instant,
};

/// A check that fails on the owner may be about to fail on every node.
const CHECK_DELAY: Duration = Duration::from_secs(1);
/// The same for an interface. The nodes notice the failure of their switch at about the same time.
const LAST_CHOICE_DELAY: Duration = Duration::from_millis(300);
/// The same for a group that must be stopped to move, which makes a needless move expensive.
const EXCLUSIVE_LAST_CHOICE_DELAY: Duration = Duration::from_millis(2_500);
/// The least delay of a group's second failback. It doubles with each further one.
const DAMPING: Backoff<Nanos> = Backoff { first: 10_000 * MILLISECOND, longest: 300_000 * MILLISECOND };
/// After this long without a failback, the next one counts as the first.
const DAMPING_RESET_AFTER: Nanos = 600_000 * MILLISECOND;

#[derive(Clone, Debug, Default)]
pub(super) struct AutomaticMoves {
    /// The moves that wait for their delay. Only the leader has any.
    waiting: BTreeMap<GroupId, Waiting>,
    /// The recent failbacks. Every member records them, so that the next leader knows them too.
    failbacks: BTreeMap<GroupId, Occurrences>,
}

#[derive(Clone, Copy, Debug)]
struct Waiting {
    better: BetterNode,
    since: Instant,
}

impl AutomaticMoves {
    pub(super) fn record_owner_change(&mut self, now: Instant, group: &GroupId, reason: MoveReason) {
        if reason == MoveReason::Failback {
            let before = self.failbacks.get(group).copied();
            self.failbacks.insert(group.clone(), Occurrences::record(before, now.as_nanos(), DAMPING_RESET_AFTER));
        }
    }

    /// Discards what only a leader needs.
    pub(super) fn reset(&mut self) {
        self.waiting.clear();
    }

    /// Records the better nodes of the newest plan. A delay starts again if the node changes, or if
    /// a failback becomes an escape or the reverse.
    pub(super) fn observe(&mut self, ctx: &Context<'_>, better_nodes: &BTreeMap<GroupId, BetterNode>) {
        // A plan omits a group that is moving. If that move is aborted, the time still counts.
        self.waiting.retain(|id, waiting| better_nodes.get(id) == Some(&waiting.better) || is_moving(ctx, id));
        for (id, &better) in better_nodes {
            self.waiting.entry(id.clone()).or_insert(Waiting { better, since: Instant::from_nanos(ctx.now) });
        }
    }

    /// Returns the node to which the group should move now.
    pub(super) fn due(&self, ctx: &Context<'_>, id: &GroupId) -> Option<BetterNode> {
        let waiting = self.waiting.get(id)?;
        if Instant::from_nanos(ctx.now) >= self.due_at(ctx, id)? { Some(waiting.better) } else { None }
    }

    /// Returns when the group moves if nothing changes.
    pub(super) fn due_at(&self, ctx: &Context<'_>, id: &GroupId) -> Option<Instant> {
        let waiting = self.waiting.get(id)?;
        let group = ctx.settings.group(id)?;
        let delay = if waiting.better.is_escape {
            escape_delay(ctx, group)
        } else if overload::affects(ctx, id) {
            // The clients would overload the preferred node again.
            return None;
        } else {
            self.failback_delay(Instant::from_nanos(ctx.now), group)
        };
        Some(waiting.since + delay)
    }

    fn failback_delay(&self, now: Instant, group: &GroupSettings) -> Duration {
        let Some(failbacks) = self.failbacks.get(&group.id) else { return configured_delay(group) };
        match failbacks.if_recent(now.as_nanos(), DAMPING_RESET_AFTER) {
            Some(recent) => configured_delay(group).max(Duration::from_nanos(recent.delay(DAMPING))),
            None => configured_delay(group),
        }
    }
}

/// Without `failback`, only a score file can make another node better than a healthy owner.
fn configured_delay(group: &GroupSettings) -> Duration {
    if group.failback { Duration::from_nanos(group.failback_after) } else { CHECK_DELAY }
}

fn escape_delay(ctx: &Context<'_>, group: &GroupSettings) -> Duration {
    let owner = ctx.state.groups.get(&group.id).and_then(|state| state.owner);
    let owner_is_last_choice = owner.is_some_and(|owner| ctx.is_last_choice(&group.id, owner));
    let is_exclusive = ctx.settings.exclusive_stop_timeout(&group.id).is_some();
    if owner_is_last_choice && is_exclusive {
        EXCLUSIVE_LAST_CHOICE_DELAY
    } else if owner_is_last_choice {
        LAST_CHOICE_DELAY
    } else {
        // A shorter `failback_delay` shortens this delay too.
        CHECK_DELAY.min(configured_delay(group))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_with_each_failback_and_resets_after_a_quiet_period() {
        let group = GroupSettings::anywhere("web");
        let now = Instant::BOOT;
        let mut moves = AutomaticMoves::default();
        let mut waits = Vec::new();
        for _ in 0..8 {
            moves.record_owner_change(now, &group.id, MoveReason::Checks);
            waits.push(moves.failback_delay(now, &group).as_secs());
            moves.record_owner_change(now, &group.id, MoveReason::Failback);
        }
        assert_eq!(waits, [1, 10, 20, 40, 80, 160, 300, 300]);
        assert_eq!(moves.failback_delay(now + Duration::from_secs(600), &group), CHECK_DELAY);
    }
}
