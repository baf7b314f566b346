//! Evaluates a bundle on one node. Every placement decision is based on this.

use super::WorkingPlan;
use crate::{
    Ineligibility,
    ids::VoterId,
    input::{Group, PinReason},
    permits_failover,
    plan::Obstacle,
    relations::Bundle,
};

/// The result of placing one bundle on one node.
pub(super) struct Trial {
    pub node: VoterId,
    /// Which groups would be on the node, in the bundle's order.
    pub placed: Vec<bool>,
    /// The obstacles for each group.
    pub obstacles: Vec<Vec<Obstacle>>,
    pub missing: usize,
    /// Whether the node's configuration differs from the cluster's.
    pub differs: bool,
    pub unready: usize,
    pub is_doubtful: bool,
    pub moves: usize,
    pub score: i64,
    /// The part of the score that comes from weighted checks.
    pub checks: i64,
    /// The sum of the promotion scores from OCF agents.
    pub promotion: i64,
}

impl Trial {
    /// Evaluates the bundle on a node.
    pub fn new(plan: &WorkingPlan<'_>, bundle: &Bundle, node: VoterId) -> Self {
        let relations = plan.relations;
        let number = relations.bundle_of[bundle.lead()];
        let mut used = plan.used.get(&node).copied().unwrap_or_default();
        for &other in &relations.apart[bundle.lead()] {
            if plan.at[other].or(plan.leaving[other]) == Some(node) && plan.is_displaced(other, bundle.lead()) {
                used = used.minus(relations.groups[other].constraints.needs);
            }
        }
        let capacity = plan.input.nodes.get(&node).map(|n| n.capacity).unwrap_or_default();
        let mut trial = Self {
            node,
            placed: Vec::with_capacity(bundle.members.len()),
            obstacles: Vec::with_capacity(bundle.members.len()),
            missing: 0,
            differs: false,
            unready: 0,
            is_doubtful: false,
            moves: 0,
            score: 0,
            checks: 0,
            promotion: 0,
        };
        for (position, &m) in bundle.members.iter().enumerate() {
            let group = relations.groups[m];
            let mut obstacles = Vec::new();
            let here = plan.at[m] == Some(node);
            match group.ineligible.get(&node) {
                // A group that is already on the node stays even if the node is not eligible.
                _ if here => {}
                None => obstacles.push(Obstacle::Ineligible(Ineligibility::NotAllowed)),
                Some(why) if permits_failover(why) => {}
                Some(why) => obstacles.extend(why.iter().map(|w| Obstacle::Ineligible(*w))),
            }
            let is_there = |o: &usize| match bundle.members.iter().position(|b| b == o) {
                Some(p) => trial.placed.get(p) == Some(&true),
                None => plan.at[*o] == Some(node),
            };
            // A group that is already on the node stays if the conflicting group has to leave.
            let yields = |o: &usize| here && relations.bundle_of[*o] != number && !plan.has_priority(*o, number);
            let conflicts =
                relations.apart[m].iter().filter(|o| is_there(o) && !yields(o) && !plan.is_displaced(**o, m));
            obstacles.extend(conflicts.map(|o| Obstacle::Apart(relations.ids[*o].clone())));
            if plan.excluded.moves.contains(&(m, node)) {
                obstacles.push(Obstacle::Cycle);
            }
            let uses_capacity = here || plan.leaving[m] == Some(node);
            if !uses_capacity && !capacity.fits(used, group.constraints.needs) {
                obstacles.push(Obstacle::NoCapacity { needs: group.constraints.needs, used, room: capacity });
            }
            if position > 0 {
                let absent = relations.with[m].iter().filter(|p| **p != m && !is_there(p));
                obstacles.extend(absent.map(|p| Obstacle::Without(relations.ids[*p].clone())));
                // A group of the bundle that is not on this node has no place at all, unless it is
                // already moving or is pinned.
                let has_place = |a: &usize| match bundle.members[..position].iter().position(|b| b == a) {
                    Some(p) => trial.placed[p] || is_immovable(relations.groups[*a]),
                    None => plan.at[*a].is_some(),
                };
                let first = relations.after[m].iter().find(|a| !has_place(a));
                let starts = !here || group.owner.is_none();
                if starts && let Some(first) = first {
                    obstacles.push(Obstacle::After(relations.ids[*first].clone()));
                }
                match group.pin {
                    Some(pin) if group.owner.is_none() || pin == PinReason::Stopped => {
                        obstacles.push(Obstacle::Pinned(pin));
                    }
                    Some(pin) if !here && plan.must_stay(m, node) => obstacles.push(Obstacle::Pinned(pin)),
                    _ => {}
                }
            }
            if plan.gone[m] && obstacles.is_empty() {
                obstacles.push(Obstacle::Stopping);
            }
            if obstacles.is_empty() {
                used = if uses_capacity { used } else { used.plus(group.constraints.needs) };
                let checks = group.checks.get(&node).copied().unwrap_or(0);
                trial.score += group.scores.get(&node).copied().unwrap_or(0) + checks;
                let neighbours = relations.prefer_with[m].iter().filter(|(other, _)| plan.at[*other] == Some(node));
                trial.score += neighbours.map(|(_, score)| score).sum::<i64>();
                trial.checks += checks;
                trial.promotion += group.promotion.get(&node).copied().unwrap_or(0);
                trial.differs |= !here && plan.input.nodes.get(&node).is_some_and(|node| node.configuration_differs);
                let unready = |why: &Vec<Ineligibility>| why.contains(&Ineligibility::Unready);
                trial.unready += usize::from(group.ineligible.get(&node).is_some_and(unready));
                trial.is_doubtful |= group.doubtful.contains(&node);
                trial.moves += usize::from(position > 0 && !here && plan.at[m].is_some());
            } else {
                trial.missing += 1;
            }
            trial.placed.push(obstacles.is_empty());
            trial.obstacles.push(obstacles);
        }
        trial
    }

    /// Whether the bundle's leader could be on the node.
    pub fn possible(&self) -> bool {
        self.placed.first() == Some(&true)
    }
}

/// Whether a colocated group keeps its place even if the rest of its bundle moves. See
/// [`WorkingPlan::place_dependent`].
fn is_immovable(group: &Group) -> bool {
    group.target.is_some() || (group.owner.is_some() && group.pin.is_some_and(|h| h != PinReason::Stopped))
}
