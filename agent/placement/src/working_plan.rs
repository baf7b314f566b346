//! The planner's working state. Bundles are placed and removed one at a time until nothing changes.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use super::{
    Ineligibility,
    input::{Amount, Failback, PinReason, PlanInput},
    plan::{BetterNode, Obstacle, PlacementReason},
    relations::{Bundle, Relations},
};
use crate::ids::{GroupId, VoterId};

mod displacement;
mod trial;

use trial::Trial;

/// What an earlier attempt at the plan has shown not to work.
#[derive(Default)]
pub(super) struct Exclusions {
    /// The moves that would form a cycle of waiting groups.
    pub moves: BTreeSet<(usize, VoterId)>,
    /// The bundles to which no group gives way.
    pub displacing: BTreeSet<usize>,
}

/// The placement of every group, as far as it is decided.
pub(super) struct WorkingPlan<'w> {
    input: &'w PlanInput,
    relations: &'w Relations<'w>,
    pub at: Vec<Option<VoterId>>,
    pub why: Vec<PlacementReason>,
    used: BTreeMap<VoterId, Amount>,
    load: BTreeMap<VoterId, usize>,
    relocated: BTreeSet<usize>,
    /// The bundles that have no node unless a group gives way to them.
    displacing: BTreeSet<usize>,
    /// Whether any group has left a node in this pass.
    freed: bool,
    /// The node of each group that may have to stop. The group uses capacity there until that is
    /// certain.
    leaving: Vec<Option<VoterId>>,
    /// The groups that will stop, regardless of what later passes find.
    gone: Vec<bool>,
    /// The nodes to which groups will fail back once those nodes have been better for long enough.
    pub better: BTreeMap<GroupId, BetterNode>,
    excluded: &'w Exclusions,
}

impl<'w> WorkingPlan<'w> {
    /// Starts with each group on its owner, or on the target of its move.
    pub fn new(input: &'w PlanInput, relations: &'w Relations<'w>, excluded: &'w Exclusions) -> Self {
        let at: Vec<Option<VoterId>> = relations.groups.iter().map(|g| g.target.or(g.owner)).collect();
        let mut used: BTreeMap<VoterId, Amount> = input.nodes.keys().map(|n| (*n, Amount::ZERO)).collect();
        for (group, place) in relations.groups.iter().zip(&at) {
            if let Some(used) = place.and_then(|n| used.get_mut(&n)) {
                *used = used.plus(group.constraints.needs);
            }
        }
        Self {
            input,
            relations,
            why: vec![PlacementReason::Kept; at.len()],
            at,
            used,
            load: input.nodes.iter().map(|(n, node)| (*n, node.load)).collect(),
            relocated: BTreeSet::new(),
            displacing: BTreeSet::new(),
            freed: false,
            leaving: vec![None; relations.ids.len()],
            gone: vec![false; relations.ids.len()],
            better: BTreeMap::new(),
            excluded,
        }
    }

    /// Places all groups. A group that leaves a node frees capacity, so this repeats until nothing
    /// changes.
    ///
    /// A group that must stop keeps its capacity until everything else is decided. Otherwise, it
    /// might find a place after all, and wait for a group that is waiting for it.
    pub fn settle(&mut self) {
        self.iterate(true);
        for (m, node) in std::mem::take(&mut self.leaving).into_iter().enumerate() {
            self.leaving.push(None);
            if let Some(node) = node {
                self.gone[m] = true;
                self.free_capacity(m, node);
            }
        }
        if self.gone.contains(&true) {
            self.iterate(false);
        }
    }

    fn iterate(&mut self, failback: bool) {
        let bundles = self.relations.bundles.len();
        let bound = |lists: &[Vec<usize>]| lists.iter().any(|l| !l.is_empty());
        let bound = bound(&self.relations.with) || bound(&self.relations.apart) || bound(&self.relations.after);
        for _ in 0..2 * bundles + 2 {
            let mut changed = false;
            self.freed = false;
            for number in 0..bundles {
                changed |= self.place(number);
            }
            if failback {
                for number in 0..bundles {
                    changed |= self.fail_back(number);
                }
            }
            if !changed || !(self.freed || bound) {
                return;
            }
        }
    }

    /// Places a bundle that has no node or may not keep its node. Returns whether anything changed.
    fn place(&mut self, number: usize) -> bool {
        let relations = self.relations;
        let bundle = &relations.bundles[number];
        let lead = bundle.lead();
        let group = relations.groups[lead];
        if let Some(pin) = group.pin.filter(|h| group.owner.is_none() || *h == PinReason::Stopped) {
            self.why[lead] = PlacementReason::Pinned(pin);
            return self.commit(bundle, None);
        }
        if self.gone[lead] {
            return self.commit(bundle, None);
        }
        if let Some(to) = group.requested_node
            && self.at[lead] != Some(to)
            && group.target.is_none()
            && !self.relocated.contains(&number)
        {
            let trial = Trial::new(self, bundle, to);
            if trial.possible() && !self.must_stay(lead, to) {
                self.relocated.insert(number);
                self.why[lead] = PlacementReason::Requested;
                return self.commit(bundle, Some(trial));
            }
        }
        // A group that was placed in this plan is checked again, because a dependency may have lost
        // its place since.
        if (self.at[lead].is_none() || group.owner.is_none())
            && let Some(first) = self.missing_dependency(lead)
        {
            self.why[lead] = PlacementReason::After(first);
            return self.commit(bundle, None);
        }
        let Some(node) = self.at[lead] else {
            return self.choose(bundle, None);
        };
        if group.target.is_some() {
            self.why[lead] = PlacementReason::Moving;
        } else if let Some(pin) = group.pin.filter(|h| !matches!(h, PinReason::Draining(_))) {
            self.why[lead] = PlacementReason::Pinned(pin);
        } else if let Some(other) = self.evicted_by(number, node) {
            if let Some(first) = self.missing_dependency(lead) {
                self.why[lead] = PlacementReason::After(first);
                return self.commit(bundle, None);
            }
            return self.choose(bundle, Some((node, Some(other))));
        } else if self.unwanted(lead, node) {
            let Some(first) = self.missing_dependency(lead) else {
                return self.choose(bundle, Some((node, None)));
            };
            // The group stays, because it could not start on another node.
            self.why[lead] = PlacementReason::After(first);
        } else if !matches!(self.why[lead], PlacementReason::Kept) && group.owner == Some(node) {
            self.why[lead] = PlacementReason::Kept;
        }
        let trial = Trial::new(self, bundle, node);
        self.commit(bundle, Some(Trial { placed: keep_lead(trial.placed), ..trial }))
    }

    /// Chooses a node for a bundle. `from` is the node that it must leave, and the group that
    /// evicts it, if any.
    fn choose(&mut self, bundle: &Bundle, from: Option<(VoterId, Option<usize>)>) -> bool {
        let lead = bundle.lead();
        let left = from.map(|(node, _)| node);
        let mut against = BTreeMap::new();
        let mut best: Option<Trial> = None;
        for node in self.input.nodes.keys().filter(|n| Some(**n) != left) {
            let trial = Trial::new(self, bundle, *node);
            if !trial.possible() {
                against.insert(*node, trial.obstacles.into_iter().next().unwrap_or_default());
            } else if best.as_ref().is_none_or(|b| self.cost(&trial) < self.cost(b)) {
                best = Some(trial);
            }
        }
        let number = self.relations.bundle_of[lead];
        let may_displace = best.is_none()
            && self.relations.groups[lead].owner.is_none()
            && !self.excluded.displacing.contains(&number);
        if may_displace
            && self.relations.apart[lead].iter().any(|other| self.gives_way(*other, lead))
            && self.displacing.insert(number)
        {
            return self.choose(bundle, from);
        }
        match (best, from) {
            (Some(best), _) if from.is_none() || !self.must_stay(lead, best.node) => {
                self.why[lead] = PlacementReason::Chosen { score: best.score };
                self.commit(bundle, Some(best))
            }
            (_, Some((_, Some(other)))) if !self.must_stay(lead, VoterId(0)) => {
                self.why[lead] = PlacementReason::Evicted(self.relations.ids[other].clone());
                self.commit(bundle, None)
            }
            (best, Some((node, _))) => {
                self.why[lead] = match self.relations.groups[lead].pin {
                    Some(pin) if best.is_some() => PlacementReason::Pinned(pin),
                    _ => PlacementReason::NowhereElse(against),
                };
                let trial = Trial::new(self, bundle, node);
                self.commit(bundle, Some(Trial { placed: keep_lead(trial.placed), ..trial }))
            }
            (_, None) => {
                self.why[lead] = PlacementReason::Nowhere(against);
                self.commit(bundle, None)
            }
        }
    }

    /// Moves a bundle to a better node, if failback is allowed and no more of its groups would be
    /// left without a place.
    fn fail_back(&mut self, number: usize) -> bool {
        let relations = self.relations;
        let bundle = &relations.bundles[number];
        let lead = bundle.lead();
        let group = relations.groups[lead];
        let Some(node) = self.at[lead] else { return false };
        if group.failback == Failback::Off || group.target.is_some() {
            return false;
        }
        let placed_now = group.owner.is_none() || self.relocated.contains(&number);
        let pinned = group.pin.is_some_and(|h| !matches!(h, PinReason::Draining(_)));
        if placed_now || self.unwanted(lead, node) {
            return false;
        }
        let here = Trial::new(self, bundle, node);
        let others = self.input.nodes.keys().filter(|n| **n != node).map(|n| Trial::new(self, bundle, *n));
        // Among nodes with the same gain, the usual order decides.
        let gain = |t: &Trial| if group.by_checks { t.checks } else { t.score };
        let cost = |t: &Trial| (t.missing, t.unready, t.moves, Reverse(gain(t)), self.cost(t));
        let best = others.filter(|t| t.possible() && !t.differs && !t.is_doubtful).min_by_key(cost);
        let leads = |t: &Trial| t.missing <= here.missing && gain(t) > gain(&here).saturating_add(group.stickiness);
        let Some(best) = best.filter(leads) else {
            return false;
        };
        let due = match group.failback {
            Failback::Now => true,
            Failback::Due(node) => node == Some(best.node),
            Failback::Off => false,
        };
        let is_escape = here.checks < 0 && best.checks > here.checks;
        self.better.insert(relations.ids[lead].clone(), BetterNode { node: best.node, is_escape });
        if !due || pinned || self.must_stay(lead, best.node) || self.would_wait(bundle) {
            return false;
        }
        self.relocated.insert(number);
        self.why[lead] = if group.by_checks || is_escape {
            PlacementReason::Checks { lead: gain(&best) - gain(&here) }
        } else {
            PlacementReason::Failback { score: best.score }
        };
        self.commit(bundle, Some(best))
    }

    /// Whether a group should leave its node as soon as another can take it, because of standby
    /// mode or a ban.
    fn unwanted(&self, group: usize, node: VoterId) -> bool {
        let banned =
            self.relations.groups[group].ineligible.get(&node).is_some_and(|why| why.contains(&Ineligibility::Banned));
        banned || self.input.nodes.get(&node).is_some_and(|n| n.standby)
    }

    /// Returns a dependency of the group that has no place, so that the group could not start.
    fn missing_dependency(&self, group: usize) -> Option<GroupId> {
        self.relations.after[group].iter().find(|a| self.at[**a].is_none()).map(|a| self.relations.ids[*a].clone())
    }

    /// Whether a group of the bundle would have to wait for a dependency if it moved now.
    fn would_wait(&self, bundle: &Bundle) -> bool {
        let runs = |a: &usize| self.relations.groups[*a].running && self.relations.groups[*a].owner == self.at[*a];
        bundle.members.iter().any(|m| self.relations.after[*m].iter().any(|a| !runs(a)))
    }

    /// Returns the key by which nodes are compared. The smallest key is the best.
    fn cost(&self, trial: &Trial) -> impl Ord + use<> {
        let load = self.load.get(&trial.node).copied().unwrap_or(0);
        let preference = Reverse((trial.score, trial.promotion));
        (trial.missing, trial.differs, trial.unready, trial.is_doubtful, trial.moves, preference, load, trial.node)
    }

    /// Whether the group's pin forbids a move to `to`.
    fn must_stay(&self, group: usize, to: VoterId) -> bool {
        match self.relations.groups[group].pin {
            None | Some(PinReason::Stopped) => false,
            Some(PinReason::Draining(node)) => node != to,
            Some(_) => true,
        }
    }

    /// Returns the anti-colocated group that forces this bundle off the node, because it has
    /// priority or cannot move.
    fn evicted_by(&self, number: usize, node: VoterId) -> Option<usize> {
        let relations = self.relations;
        let members = relations.bundles[number].members.iter().filter(|m| self.at[**m] == Some(node));
        let others = members.flat_map(|m| &relations.apart[*m]).copied();
        others.into_iter().find(|o| self.at[*o] == Some(node) && self.has_priority(*o, number))
    }

    /// Whether group `other` keeps a node that it must not share with bundle `number`.
    fn has_priority(&self, other: usize, number: usize) -> bool {
        let of = self.relations.bundle_of[other];
        let fixed = self.relations.groups[other].target.is_some() || self.must_stay(other, VoterId(0));
        let lead = self.relations.bundles[number].lead();
        let displaces = self.relations.bundles[number].members.iter().any(|member| self.is_displaced(*member, other));
        displaces || (!self.is_displaced(other, lead) && (of < number || (of > number && fixed)))
    }

    /// Applies a trial, or removes the whole bundle for `None`. Returns whether any group's place
    /// changed.
    fn commit(&mut self, bundle: &Bundle, trial: Option<Trial>) -> bool {
        let relations = self.relations;
        let mut changed = false;
        for (position, &m) in bundle.members.iter().enumerate() {
            let group = relations.groups[m];
            let to = trial.as_ref().filter(|t| t.placed[position]).map(|t| t.node);
            if position > 0 {
                let (to, why) = self.place_dependent(m, to, trial.as_ref().map(|t| &t.obstacles[position]), bundle);
                self.why[m] = why;
                changed |= self.set(m, to);
            } else {
                // A group that is already moving or is pinned keeps its place, whatever the reason
                // says.
                let kept = group.target.is_some() || (to.is_none() && self.must_stay(m, VoterId(0)));
                changed |= self.set(m, if kept { self.at[m] } else { to });
            }
        }
        changed
    }

    /// Returns the place of a group that is not the leader of its bundle, and the reason.
    fn place_dependent(
        &self,
        m: usize,
        to: Option<VoterId>,
        obstacles: Option<&Vec<Obstacle>>,
        bundle: &Bundle,
    ) -> (Option<VoterId>, PlacementReason) {
        let group = self.relations.groups[m];
        let lead = self.relations.with[m].first().copied().unwrap_or(bundle.lead());
        if group.target.is_some() {
            return (self.at[m], PlacementReason::Moving);
        }
        if let Some(pin) = group.pin.filter(|h| to.is_none() && *h != PinReason::Stopped && group.owner.is_some()) {
            return (self.at[m], PlacementReason::Pinned(pin));
        }
        match (to, obstacles) {
            (Some(to), _) => (Some(to), PlacementReason::Follows(self.relations.ids[lead].clone())),
            (None, Some(obstacles)) => {
                (None, PlacementReason::NotWith(self.relations.ids[lead].clone(), obstacles.clone()))
            }
            (None, None) => (None, PlacementReason::NotWith(self.relations.ids[lead].clone(), Vec::new())),
        }
    }

    fn set(&mut self, m: usize, to: Option<VoterId>) -> bool {
        let from = std::mem::replace(&mut self.at[m], to);
        if from == to {
            return false;
        }
        self.freed |= from.is_some();
        let group = self.relations.groups[m];
        let stopping = to.is_none() && group.owner.is_some() && group.pin != Some(PinReason::Stopped);
        let left = self.leaving[m].take().or(from);
        match left {
            Some(node) if stopping => self.leaving[m] = Some(node),
            Some(node) => self.free_capacity(m, node),
            None => {}
        }
        if let Some(load) = from.and_then(|n| self.load.get_mut(&n)) {
            *load = load.saturating_sub(1);
        }
        if let Some(used) = to.and_then(|n| self.used.get_mut(&n)) {
            *used = used.plus(group.constraints.needs);
        }
        if let Some(load) = to.and_then(|n| self.load.get_mut(&n)) {
            *load += 1;
        }
        true
    }

    /// Frees the capacity that a group used on a node.
    fn free_capacity(&mut self, m: usize, node: VoterId) {
        if let Some(used) = self.used.get_mut(&node) {
            *used = used.minus(self.relations.groups[m].constraints.needs);
        }
    }

    /// Returns the constraints that prevent a requested move of a group and the groups colocated
    /// with it.
    pub fn obstacles_to_move(&mut self, group: usize, to: VoterId) -> Vec<Obstacle> {
        let relations = self.relations;
        let bundle = &relations.bundles[relations.bundle_of[group]];
        let partners = relations.with[group].iter().filter(|p| **p != group && self.at[**p] != Some(to));
        let mut obstacles: Vec<Obstacle> = partners.map(|p| Obstacle::Without(relations.ids[*p].clone())).collect();
        let stopped = relations.after[group].iter().filter(|a| !relations.groups[**a].running);
        obstacles.extend(stopped.map(|a| Obstacle::After(relations.ids[*a].clone())));
        // A group that is colocated with another moves alone, if at all.
        if !relations.with[group].is_empty() {
            return obstacles;
        }
        let trial = Trial::new(self, bundle, to);
        for (position, found) in trial.obstacles.into_iter().enumerate() {
            let member = bundle.members[position];
            if member == group {
                // The caller has already checked the node's eligibility.
                obstacles.extend(found.into_iter().filter(|o| !matches!(o, Obstacle::Ineligible(_))));
                continue;
            }
            let why = relations.groups[member].ineligible.get(&to);
            let unready = why
                .is_some_and(|w| w.contains(&Ineligibility::Unready))
                .then_some(Obstacle::Ineligible(Ineligibility::Unready));
            let found: Vec<Obstacle> = found.into_iter().chain(unready).collect();
            if self.at[member].is_some() && !found.is_empty() {
                obstacles.push(Obstacle::DependentBlocked(relations.ids[member].clone(), found));
            }
        }
        obstacles
    }
}

/// Marks the leader of a bundle that stays as placed, regardless of any obstacles.
fn keep_lead(mut there: Vec<bool>) -> Vec<bool> {
    if let Some(lead) = there.first_mut() {
        *lead = true;
    }
    there
}
