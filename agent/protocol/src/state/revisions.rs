//! The revisions of the configuration, and which member has installed which. They affect no rule
//! that closes a gate: to the core, an installation is an ordinary reload.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Effect;
use crate::{
    entry::{Purpose, Revision, RevisionEntry, Rotation},
    ids::VoterId,
    refusal::Refusal,
};

/// The number of revisions that are kept.
const HISTORY_MAX: usize = 20;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revisions {
    /// The newest revisions, oldest first.
    pub history: Vec<Revision>,
    /// The newest revision that each member has installed or does not need.
    pub installed: BTreeMap<VoterId, u64>,
    /// The added members that have not been admitted yet.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub joining: BTreeSet<VoterId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotation: Option<Rotation>,
}

impl Revisions {
    pub fn is_empty(&self) -> bool {
        self.history.is_empty() && self.rotation.is_none()
    }

    pub fn newest(&self) -> Option<&Revision> {
        self.history.last()
    }

    pub fn next_number(&self) -> u64 {
        self.newest().map_or(0, |newest| newest.number).saturating_add(1)
    }

    /// Returns the newest revision if the member has yet to install it.
    pub fn pending_for(&self, member: VoterId) -> Option<&Revision> {
        let installed = self.installed.get(&member).copied().unwrap_or(0);
        self.newest().filter(|newest| newest.members.contains(&member) && installed < newest.number)
    }

    /// Returns the members that have validated the newest revision and have yet to install it, in
    /// their order.
    pub fn queue(&self) -> impl Iterator<Item = VoterId> {
        let members = self.newest().into_iter().flat_map(|newest| &newest.members).copied();
        members.filter(|member| self.pending_for(*member).is_some_and(|newest| newest.validated_by.contains(member)))
    }

    /// Whether the newest revision is still being tested on one member after another.
    pub fn is_rolling_out(&self) -> bool {
        self.newest().is_some_and(Revision::is_supervised) && self.queue().next().is_some()
    }

    /// Whether the newest revision may still be reverted automatically.
    pub fn is_revertible(&self) -> bool {
        self.newest().is_some_and(|newest| {
            newest.previous.is_some() && (newest.trial_ends.is_some() || self.queue().next().is_some())
        })
    }

    /// Keeps the next machine with this ID from installing a revision that is older than its files.
    pub(super) fn forget_member(&mut self, member: VoterId) {
        if let Some(number) = self.newest().map(|newest| newest.number) {
            self.installed.insert(member, number);
        }
    }

    pub(super) fn apply(&mut self, entry: &RevisionEntry) -> Result<Vec<Effect>, Refusal> {
        let next = self.next_number();
        let is_on_trial = self.newest().is_some_and(|newest| newest.trial_ends.is_some());
        match entry {
            RevisionEntry::Commit(revision) if revision.number == next && !is_on_trial => self.push(revision),
            RevisionEntry::Revert(revision) if revision.number == next && self.is_revertible() => self.push(revision),
            RevisionEntry::Confirm(number) if *number == next - 1 => {
                self.history.last_mut().into_iter().for_each(|newest| newest.trial_ends = None);
            }
            RevisionEntry::Installed { number, member } if *number < next && !self.is_empty() => {
                let installed = self.installed.entry(*member).or_default();
                *installed = (*installed).max(*number);
            }
            RevisionEntry::Rotate(rotation) => self.rotation = Some(rotation.clone()),
            RevisionEntry::Rotated(key) if self.rotation.as_ref().is_some_and(|rotation| rotation.key == *key) => {
                self.rotation = None
            }
            _ => return Err(Refusal::OtherRevision),
        }
        Ok(Vec::new())
    }

    fn push(&mut self, revision: &Revision) {
        match (revision.purpose(), self.newest().and_then(Revision::purpose)) {
            (Some(Purpose::AddMember(member)), _) => self.joining.extend([member]),
            (Some(Purpose::Revert), Some(Purpose::AddMember(member))) => self.joining.retain(|other| *other != member),
            _ => self.joining.retain(|member| revision.members.contains(member)),
        }
        self.history.push(revision.clone());
        self.history.drain(..self.history.len().saturating_sub(HISTORY_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::WallTime;
    use RevisionEntry::{Commit, Confirm, Installed, Revert};

    const A: VoterId = VoterId(1);
    const DOWN: VoterId = VoterId(2);

    fn revision(number: u64, trial_ends: Option<WallTime>) -> Box<Revision> {
        let (members, validated_by, previous) = (vec![A, DOWN], vec![A], Some(String::new()));
        Box::new(Revision { number, members, validated_by, previous, trial_ends, ..Revision::default() })
    }

    /// Applies the entries, and returns which of them were accepted.
    fn accepted<const N: usize>(entries: [RevisionEntry; N]) -> [bool; N] {
        let mut revisions = Revisions::default();
        entries.map(|entry| revisions.apply(&entry).is_ok())
    }

    #[test]
    fn of_two_concurrent_revisions_only_the_first_is_committed() {
        assert_eq!(accepted([1, 1, 3, 2].map(|number| Commit(revision(number, None)))), [true, false, false, true]);
    }

    #[test]
    fn a_trial_is_either_confirmed_or_reverted() {
        let (trial, done) =
            (|| Commit(revision(1, Some(WallTime::from_unix_seconds(9)))), || Installed { number: 1, member: A });
        let revert = || Revert(revision(2, None));
        assert_eq!(accepted([trial(), done(), Confirm(1), revert()]), [true, true, true, false]);
        assert_eq!(accepted([trial(), done(), revert(), Confirm(1)]), [true, true, true, false]);
        assert_eq!(accepted([trial(), Commit(revision(2, None))]), [true, false]);
    }

    #[test]
    fn a_member_that_was_down_catches_up_but_cannot_revert() {
        let mut revisions = Revisions::default();
        for number in 1..=30 {
            revisions.apply(&Commit(revision(number, None))).unwrap();
            assert!(revisions.is_revertible());
            revisions.apply(&Installed { number, member: A }).unwrap();
            assert!(!revisions.is_revertible());
        }
        assert_eq!((revisions.history.len(), revisions.pending_for(DOWN).unwrap().number), (HISTORY_MAX, 30));
        revisions.forget_member(DOWN);
        assert_eq!((revisions.pending_for(DOWN), revisions.pending_for(VoterId(3))), (None, None));
    }
}
