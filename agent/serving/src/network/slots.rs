//! Assigns each group a slot in the gate table. Slots are local to this machine; the log identifies
//! groups by name.

use std::collections::{BTreeMap, BTreeSet};

use baton_cluster::ids::GroupId;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GateSlots(BTreeMap<GroupId, u32>);

impl GateSlots {
    /// Assigns consecutive slots to the groups.
    pub fn new<'a>(groups: impl Iterator<Item = &'a GroupId>) -> Self {
        Self(groups.cloned().zip(0..).collect())
    }

    /// Assigns slots while the gates stay in use. A group keeps its slot from `before` (see
    /// [`Self::rows`]), and a new group gets one that is free there. Returns `None` if there are
    /// not enough.
    pub fn preserving<'a>(before: &[GroupId], groups: impl Iterator<Item = &'a GroupId>, rows: u32) -> Option<Self> {
        let taken: BTreeMap<&GroupId, u32> = before.iter().zip(0..).filter(|(group, _)| !group.0.is_empty()).collect();
        let used: BTreeSet<u32> = taken.values().copied().collect();
        let mut free = (0..rows).filter(|row| !used.contains(row));
        groups
            .map(|group| Some((group.clone(), taken.get(group).copied().or_else(|| free.next())?)))
            .collect::<Option<_>>()
            .map(Self)
    }

    /// Returns these slots and a free one for each new group, or `None` if there are not enough.
    pub fn extended<'a>(&'a self, groups: impl Iterator<Item = &'a GroupId>, rows: u32) -> Option<Self> {
        Self::preserving(&self.rows(), self.0.keys().chain(groups).collect::<BTreeSet<_>>().into_iter(), rows)
    }

    /// Returns the group in each slot, up to the last used one. A free slot has an empty name.
    pub fn rows(&self) -> Vec<GroupId> {
        let last = self.0.values().max().map_or(0, |row| row + 1);
        let mut rows = vec![GroupId::new(""); last as usize];
        for (group, row) in &self.0 {
            rows[*row as usize] = group.clone();
        }
        rows
    }

    pub fn iter(&self) -> impl Iterator<Item = (&GroupId, u32)> {
        self.0.iter().map(|(group, row)| (group, *row))
    }

    pub fn of(&self, group: &GroupId) -> Option<u32> {
        self.0.get(group).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_keeps_its_slot_and_a_new_group_gets_a_free_one() {
        let names = |names: &[&str]| names.iter().map(|name| GroupId::new(name)).collect::<Vec<_>>();
        let first = GateSlots::new(names(&["a", "b", "c"]).iter());
        let second = GateSlots::preserving(&first.rows(), names(&["aa", "c"]).iter(), 4).unwrap();
        assert_eq!((second.of(&GroupId::new("c")), second.of(&GroupId::new("aa"))), (Some(2), Some(3)));
        assert_eq!(second.rows(), names(&["", "", "c", "aa"]));
        // The slots of groups that were removed in the previous step are now free.
        let third = GateSlots::preserving(&second.rows(), names(&["aa", "b", "c", "d"]).iter(), 4).unwrap();
        assert_eq!(third.rows(), names(&["b", "d", "c", "aa"]));
        assert_eq!(GateSlots::preserving(&third.rows(), names(&["a", "b"]).iter(), 4), None);
    }

    #[test]
    fn a_reload_never_reuses_the_slot_of_a_removed_group() {
        let [a, b, c, d] = ["a", "b", "c", "d"].map(GroupId::new);
        let slots = GateSlots::new([&b, &c].into_iter()).extended([&a, &c].into_iter(), 3).unwrap();
        assert_eq!([&a, &b, &c].map(|group| slots.of(group)), [Some(2), Some(0), Some(1)]);
        assert_eq!(slots.extended([&b].into_iter(), 3).as_ref(), Some(&slots), "a group that returns has its old slot");
        assert_eq!(slots.extended([&d].into_iter(), 3), None);
    }
}
