//! The plan carried out: groups without an owner get one, and others move to where they belong.

use std::collections::BTreeMap;

use super::{CHECKED_AFTER, LeaderDuties, OwnMoves, moves, prepare};
use crate::{
    entry::{Entry, MoveReason},
    ids::{GroupId, Nanos, VoterId},
    placement::{
        self, Why,
        world::{Failback, Halt},
    },
    rounds::SETTLE,
    settings::{GroupSettings, MIGRATIONS_AT_ONCE},
    situation::Situation,
    state::GroupState,
    step_output::Out,
};

impl LeaderDuties {
    /// Carries out what the plan has ready: groups without an owner get one, and those that have to leave their node, or may go
    /// back to a better one, begin to move.
    pub(super) fn place(&mut self, situation: &Situation<'_>, rounds_open: bool, out: &mut Out<'_>) {
        let after = |own_moves: &OwnMoves, id: &GroupId| {
            let failback = situation.settings.group(id).filter(|group| group.failback);
            own_moves.wait(situation.now, id, failback.map_or(CHECKED_AFTER, |group| group.failback_after))
        };
        let is_ripe = |id: &GroupId, since: Nanos| situation.now >= since.saturating_add(after(&self.own_moves, id));
        let ripe = |id: &GroupId| self.better.get(id).filter(|(_, since)| is_ripe(id, *since));
        let failback = |group: &GroupSettings| Failback::Ripe(ripe(&group.id).map(|(node, _)| *node));
        let world =
            placement::gather(situation, None, |id, group| self.halt(situation, rounds_open, id, group, out), failback);
        let plan = placement::plan(&world);
        let mut load = self.load(situation);
        let mut leaving = leaving_as_they_run(situation);
        for step in &plan.steps {
            let Some(group) = situation.state.groups.get(&step.group).filter(|_| step.waits.is_empty()) else {
                continue;
            };
            match (step.from, step.to) {
                (None, Some(to)) => assign(situation, &step.group, group, to, &mut load, out),
                (Some(from), Some(to)) => {
                    let along = goes_along(situation, &step.group);
                    let before = leaving.entry(from).or_default();
                    if !along || *before < MIGRATIONS_AT_ONCE {
                        *before += usize::from(along);
                        let reason =
                            plan.places.get(&step.group).map_or(MoveReason::Unsaid, |place| reason(&place.why));
                        prepare(situation, &step.group, group, to, reason, out);
                    }
                }
                // Its owner gives it up by itself.
                (_, None) => {}
            }
        }
        self.better.retain(|id, _| plan.better.contains_key(id) || moves(situation, id));
        for (id, node) in plan.better {
            let after = after(&self.own_moves, &id);
            let (known, since) = self.better.entry(id).or_insert((node, situation.now));
            if *known != node {
                (*known, *since) = (node, situation.now);
            }
            out.wake_at(since.saturating_add(after));
        }
    }

    /// Why an owned group is not moved of one's own accord now.
    fn halt(
        &self,
        situation: &Situation<'_>,
        rounds_open: bool,
        id: &GroupId,
        group: &GroupState,
        out: &mut Out<'_>,
    ) -> Option<Halt> {
        let owner = group.owner.filter(|_| group.movement.is_none())?;
        if rounds_open {
            return Some(Halt::Round);
        }
        if let Some(until) = self.paused_until(situation, id) {
            out.wake_at(until);
            return Some(Halt::Paused);
        }
        if !situation.heard(owner) {
            return Some(Halt::Unheard);
        }
        // It waits until the last move has drained.
        group.drain.map(Halt::Draining)
    }
}

fn goes_along(situation: &Situation<'_>, id: &GroupId) -> bool {
    situation.settings.group(id).is_some_and(|group| group.goes_along)
}

/// How many groups are on their way from each node with what runs of them.
fn leaving_as_they_run(situation: &Situation<'_>) -> BTreeMap<VoterId, usize> {
    let mut leaving = BTreeMap::new();
    let groups = situation.state.groups.iter().filter(|(id, _)| goes_along(situation, id));
    for movement in groups.filter_map(|(_, group)| group.movement) {
        *leaving.entry(movement.from).or_default() += 1;
    }
    leaving
}

fn assign(
    situation: &Situation<'_>,
    id: &GroupId,
    group: &GroupState,
    to: VoterId,
    load: &mut BTreeMap<VoterId, usize>,
    out: &mut Out<'_>,
) {
    let Some(settings) = situation.settings.group(id) else {
        return;
    };
    let settled = situation.detector.start + SETTLE;
    if situation.now < settled && placement::awaits_better(situation, settings, to, load) {
        out.wake_at(settled);
        return;
    }
    *load.entry(to).or_default() += 1;
    out.propose(Entry::Assign { group: id.clone(), epoch: group.epoch, to, cause: group.cause });
}

/// Why a group moves that the plan puts elsewhere.
fn reason(why: &Why) -> MoveReason {
    match why {
        Why::Back { .. } => MoveReason::Failback,
        Why::Checks { .. } => MoveReason::Checks,
        Why::Ordered => MoveReason::Order,
        _ => MoveReason::Constraints,
    }
}
