//! When a group gives way to an anti-colocated group that has no other node.

use super::{Exclusions, WorkingPlan};
use crate::{ids::VoterId, relations::Relations};

impl WorkingPlan<'_> {
    /// Whether `group` has declared that it is kept apart from `other`, which has not, and can leave.
    pub(super) fn gives_way(&self, group: usize, other: usize) -> bool {
        let Relations { groups, ids, after, .. } = self.relations;
        let names = |a: usize, b: usize| groups[a].constraints.apart.contains(ids[b]);
        names(group, other)
            && !names(other, group)
            && !after[other].contains(&group)
            && groups[group].target.is_none()
            && !self.must_stay(group, VoterId(0))
    }

    pub(super) fn is_displaced(&self, group: usize, by: usize) -> bool {
        let number = self.relations.bundle_of[by];
        self.displacing.contains(&number) && self.relations.bundles[number].lead() == by && self.gives_way(group, by)
    }

    /// Returns a bundle for which running groups would give way in vain.
    pub fn futile_displacement(&self) -> Option<usize> {
        self.displacing.iter().copied().find(|number| self.is_futile(self.relations.bundles[*number].lead()))
    }

    /// The leader plans again after each step. If a third group would then take the room that was made, the groups
    /// would give way again and again.
    fn is_futile(&self, lead: usize) -> bool {
        let displaced = self.displaced_by(lead);
        if displaced.is_empty() {
            return false;
        }
        let mut input = self.input.clone();
        for (m, group) in input.groups.values_mut().enumerate() {
            if displaced.contains(&m) {
                group.owner = self.at[m];
            }
        }
        for (id, node) in &mut input.nodes {
            node.load = input.groups.values().filter(|group| group.owner == Some(*id)).count();
        }
        let (relations, exclusions) = (Relations::of(&input), Exclusions::default());
        let mut next = WorkingPlan::new(&input, &relations, &exclusions);
        next.settle();
        self.at[lead].is_none() || next.at[lead].is_none() || !next.displaced_by(lead).is_empty()
    }

    /// Returns the groups that leave their owner in favor of `lead`.
    fn displaced_by(&self, lead: usize) -> Vec<usize> {
        let leaves = |m: usize| self.relations.groups[m].owner.is_some_and(|owner| self.at[m] != Some(owner));
        self.relations.apart[lead].iter().copied().filter(|m| self.is_displaced(*m, lead) && leaves(*m)).collect()
    }
}
