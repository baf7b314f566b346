//! raft's own members: the voters of the log vote in raft too, all other machines of the configuration learn.
//!
//! They follow the entries that change the lease's voters ([`baton_cluster::entry::Entry::Voters`]) and decide nothing there: openraft
//! goes from one list to the next through a joint one by itself.

use std::{collections::BTreeSet, sync::PoisonError, time::Duration};

use openraft::{ChangeMembers, EntryPayload, Membership};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{
    Quorum, QuorumError,
    log::Log,
    seat::SEAT,
    state_machine::Shared,
    types::{Raft, StoredMembership, node_id, voter_id},
};
use baton_cluster::{
    ids::{Index, VoterId},
    pair::ThirdVote,
    timing::majority,
};

/// How long a change of raft's members may take; it is tried again.
const MEMBERS_DEADLINE: Duration = Duration::from_secs(10);

/// A change of raft's own members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembersStep(ChangeMembers<u64, ()>);

/// Who votes in raft, by the newest list in a log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Members {
    /// The entry with the list.
    pub index: Index,
    /// The list; two while one is replaced by the other: then a majority of each is needed.
    pub lists: Vec<BTreeSet<VoterId>>,
}

impl Members {
    /// The newest list that a running raft knows.
    pub fn of(raft: &Raft) -> Self {
        Self::from(raft.metrics().borrow().membership_config.as_ref())
    }

    /// The newest list in a log, committed or not.
    pub fn in_log(log: &Log, view: &Shared) -> Self {
        let (mut newest, applied) = {
            let view = view.lock().unwrap_or_else(PoisonError::into_inner);
            (view.membership.clone(), view.applied.map(|id| id.index))
        };
        log.entries_behind(applied, |entry| {
            if let EntryPayload::Membership(membership) = &entry.payload {
                newest = StoredMembership::new(Some(entry.log_id), membership.clone());
            }
        });
        Self::from(&newest)
    }

    /// Who has the third vote of two machines.
    pub fn third_vote(&self) -> ThirdVote {
        let with = self.lists.iter().filter(|list| list.contains(&SEAT)).count();
        match with {
            0 => ThirdVote::Machine,
            all if all == self.lists.len() => ThirdVote::Seat,
            _ => ThirdVote::Both,
        }
    }

    /// The other one of two machines, if one of the lists is theirs.
    pub fn partner(&self, me: VoterId) -> Option<VoterId> {
        let pair = self.lists.iter().find(|list| list.contains(&SEAT) && list.contains(&me))?;
        pair.iter().copied().find(|voter| *voter != SEAT && *voter != me)
    }

    /// Whether a voter is on a list.
    pub fn contains(&self, voter: VoterId) -> bool {
        self.lists.iter().any(|list| list.contains(&voter))
    }

    /// Whether these make a majority of every list.
    pub fn are_led_by(&self, voters: &BTreeSet<VoterId>) -> bool {
        !self.lists.is_empty() && self.lists.iter().all(|l| l.intersection(voters).count() >= majority(l.len()))
    }
}

impl From<&StoredMembership> for Members {
    fn from(stored: &StoredMembership) -> Self {
        let membership: &Membership<u64, ()> = stored.membership();
        let list = |ids: &BTreeSet<u64>| ids.iter().copied().filter_map(voter_id).collect();
        Self {
            index: stored.log_id().map_or(0, |id| id.index),
            lists: membership.get_joint_config().iter().map(list).collect(),
        }
    }
}

/// What brings raft's members one step closer to these; `None` when they are so. `learners` are the machines that can be reached and
/// do not vote, `known` all that the configuration names.
pub(super) fn next_step(
    stored: &StoredMembership,
    voters: &BTreeSet<VoterId>,
    learners: &BTreeSet<VoterId>,
    known: &BTreeSet<VoterId>,
) -> Option<ChangeMembers<u64, ()>> {
    let membership = stored.membership();
    let present: BTreeSet<VoterId> = membership.nodes().filter_map(|(id, ())| voter_id(*id)).collect();
    let ids = |of: &BTreeSet<VoterId>| of.iter().copied().map(node_id).collect::<BTreeSet<u64>>();
    let wanted = ids(voters);
    if let Some(new) = voters.union(learners).find(|v| !present.contains(v)) {
        return Some(ChangeMembers::AddNodes([(node_id(*new), ())].into()));
    }
    if membership.get_joint_config() != &vec![wanted.clone()] {
        return Some(ChangeMembers::ReplaceAllVoters(wanted));
    }
    let gone: BTreeSet<VoterId> = present.difference(known).copied().filter(|v| !voters.contains(v)).collect();
    (!gone.is_empty()).then(|| ChangeMembers::RemoveNodes(ids(&gone)))
}

impl Quorum {
    /// What brings raft's own members closer to the voters of the log, if they differ and this voter leads. `reached` are the machines
    /// that are heard: one that does not vote yet learns the log from then on. `seat`: the third seat of a pair votes, too.
    pub fn members_step(
        &self,
        voters: &BTreeSet<VoterId>,
        seat: bool,
        reached: &BTreeSet<VoterId>,
    ) -> Option<MembersStep> {
        if voters.is_empty() || !self.is_leader() {
            return None;
        }
        let learners = reached.intersection(&self.known).copied().collect();
        let with_seat = |voters: &BTreeSet<VoterId>| voters.iter().copied().chain(seat.then_some(SEAT)).collect();
        let (voters, known) = (with_seat(voters), with_seat(&self.known));
        next_step(&self.raft.metrics().borrow().membership_config, &voters, &learners, &known).map(MembersStep)
    }

    /// The other one of two machines, by the newest list in the log here.
    pub fn partner(&self) -> Option<VoterId> {
        let members = Members::of(&self.raft);
        if members.lists.is_empty() { self.first_partner } else { members.partner(self.me) }
    }

    /// Who has the third vote of two machines, by the newest list in the log here.
    pub fn third_vote(&self) -> ThirdVote {
        let members = Members::of(&self.raft);
        // Raft publishes its members only some time after the start.
        if members.lists.is_empty() && self.first_partner.is_some() { ThirdVote::Seat } else { members.third_vote() }
    }

    /// Carries such a step out; waits until it is committed.
    pub async fn change_members(&self, step: MembersStep) -> Result<(), QuorumError> {
        // openraft never answers a leader that was deposed and then overtaken by a snapshot.
        let done = timeout(MEMBERS_DEADLINE, self.raft.change_membership(step.0, true)).await;
        let done = done.map_err(|_| QuorumError::Raft("the membership change timed out".to_owned()))?;
        done.map(drop).map_err(|error| QuorumError::Raft(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(ids: &[u8]) -> BTreeSet<VoterId> {
        ids.iter().copied().map(VoterId).collect()
    }

    fn stored(lists: &[&[u64]], nodes: &[u64]) -> StoredMembership {
        let lists = lists.iter().map(|l| l.iter().copied().collect()).collect();
        let nodes: BTreeSet<u64> = nodes.iter().copied().collect();
        StoredMembership::new(None, Membership::new(lists, nodes))
    }

    #[test]
    fn a_majority_of_every_list_is_needed() {
        let of = |lists: &[&[u8]]| Members { index: 1, lists: lists.iter().map(|l| set(l)).collect() };
        assert!(of(&[&[1, 2, 3]]).are_led_by(&set(&[1, 3, 4])));
        assert!(!of(&[&[1, 2, 3], &[2, 3, 4, 5]]).are_led_by(&set(&[1, 2, 3])));
        assert!(of(&[&[1, 2, 3], &[2, 3, 4, 5]]).are_led_by(&set(&[2, 3, 4])));
        assert!(!of(&[]).are_led_by(&set(&[1])));
    }

    #[test]
    fn who_votes_has_learnt_before_and_who_left_the_configuration_goes_last() {
        let step = |stored: &StoredMembership, voters: &[u8], learners: &[u8], known: &[u8]| {
            next_step(stored, &set(voters), &set(learners), &set(known))
        };
        let three = stored(&[&[1, 2, 3]], &[1, 2, 3]);
        assert_eq!(step(&three, &[1, 2, 3], &[], &[1, 2, 3]), None);
        assert_eq!(step(&three, &[1, 2, 3], &[], &[1, 2, 3, 4]), None, "it cannot be reached yet");
        let learn = ChangeMembers::AddNodes([(4, ())].into());
        assert_eq!(step(&three, &[1, 2, 3], &[4], &[1, 2, 3, 4]), Some(learn));
        let four = stored(&[&[1, 2, 3]], &[1, 2, 3, 4]);
        assert_eq!(step(&four, &[1, 2, 3], &[4], &[1, 2, 3, 4]), None);
        let all = Some(ChangeMembers::ReplaceAllVoters([1, 2, 3, 4].into()));
        assert_eq!(step(&four, &[1, 2, 3, 4], &[], &[1, 2, 3, 4]), all);
        // A leader that died between the two lists left them: the next one goes on.
        let joint = stored(&[&[1, 2, 3], &[1, 2, 3, 4]], &[1, 2, 3, 4]);
        assert_eq!(step(&joint, &[1, 2, 3, 4], &[], &[1, 2, 3, 4]), all);
        let forget = ChangeMembers::RemoveNodes([3].into());
        assert_eq!(step(&stored(&[&[1, 2, 4]], &[1, 2, 3, 4]), &[1, 2, 4], &[], &[1, 2, 4]), Some(forget));
    }
}
