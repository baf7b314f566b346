//! Raft's membership. The cluster's voters also vote in Raft, and all other configured machines are
//! learners.
//!
//! The membership tracks the entries that change the lease's voters
//! ([`baton_protocol::entry::Entry::Voters`]) and has no influence on them. openraft performs each
//! change through joint consensus.

use std::collections::BTreeSet;

use baton_host::lock;
use openraft::{ChangeMembers, EntryPayload, Membership};
use serde::{Deserialize, Serialize};

use super::{
    log::Log,
    state_machine::SharedAppliedState,
    tie_breaker::TIE_BREAKER,
    types::{Raft, StoredMembership, node_id, voter_id},
};
use baton_protocol::raft::ThirdVote;
use baton_types::{
    ids::{Index, VoterId},
    timing::majority,
};

/// One change of Raft's membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembershipChange(pub(super) ChangeMembers<u64, ()>);

/// Raft's voters according to the newest membership entry in a log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Members {
    /// The index of the membership entry.
    pub index: Index,
    /// One list of voters, or two during joint consensus, which requires a majority of each.
    pub lists: Vec<BTreeSet<VoterId>>,
}

impl Members {
    /// Returns the newest membership that a running Raft knows.
    pub fn from_raft(raft: &Raft) -> Self {
        Self::from(raft.metrics().borrow().membership_config.as_ref())
    }

    /// Returns the newest membership in a log, whether or not it is committed.
    pub fn from_log(log: &Log, view: &SharedAppliedState) -> Self {
        let (mut newest, applied) = {
            let view = lock(view);
            (view.membership.clone(), view.applied.map(|id| id.index))
        };
        log.for_each_entry_after(applied, |entry| {
            if let EntryPayload::Membership(membership) = &entry.payload {
                newest = StoredMembership::new(Some(entry.log_id), membership.clone());
            }
        });
        Self::from(&newest)
    }

    /// Returns who casts the third vote in addition to two nodes.
    pub fn third_vote(&self) -> ThirdVote {
        let with = self.lists.iter().filter(|list| list.contains(&TIE_BREAKER)).count();
        match with {
            0 => ThirdVote::Machine,
            all if all == self.lists.len() => ThirdVote::TieBreaker,
            _ => ThirdVote::Joint,
        }
    }

    /// Returns the other node, if one of the lists is that of a two-node cluster.
    pub fn partner(&self, me: VoterId) -> Option<VoterId> {
        let pair = self.lists.iter().find(|list| list.contains(&TIE_BREAKER) && list.contains(&me))?;
        pair.iter().copied().find(|voter| *voter != TIE_BREAKER && *voter != me)
    }

    /// Returns whether a voter is in any list.
    pub fn contains(&self, voter: VoterId) -> bool {
        self.lists.iter().any(|list| list.contains(&voter))
    }

    /// Returns whether `voters` contains a majority of every list.
    pub fn is_quorum(&self, voters: &BTreeSet<VoterId>) -> bool {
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

/// Returns the next change that brings Raft's membership closer to `voters`, or `None` if it
/// matches. `learners` are the reachable machines that do not vote, and `known` are all configured
/// machines.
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
        assert!(of(&[&[1, 2, 3]]).is_quorum(&set(&[1, 3, 4])));
        assert!(!of(&[&[1, 2, 3], &[2, 3, 4, 5]]).is_quorum(&set(&[1, 2, 3])));
        assert!(of(&[&[1, 2, 3], &[2, 3, 4, 5]]).is_quorum(&set(&[2, 3, 4])));
        assert!(!of(&[]).is_quorum(&set(&[1])));
    }

    #[test]
    fn voters_start_as_learners_and_removed_nodes_go_last() {
        let step = |stored: &StoredMembership, voters: &[u8], learners: &[u8], known: &[u8]| {
            next_step(stored, &set(voters), &set(learners), &set(known))
        };
        let three = stored(&[&[1, 2, 3]], &[1, 2, 3]);
        assert_eq!(step(&three, &[1, 2, 3], &[], &[1, 2, 3]), None);
        assert_eq!(step(&three, &[1, 2, 3], &[], &[1, 2, 3, 4]), None, "voter 4 is not reachable yet");
        let learn = ChangeMembers::AddNodes([(4, ())].into());
        assert_eq!(step(&three, &[1, 2, 3], &[4], &[1, 2, 3, 4]), Some(learn));
        let four = stored(&[&[1, 2, 3]], &[1, 2, 3, 4]);
        assert_eq!(step(&four, &[1, 2, 3], &[4], &[1, 2, 3, 4]), None);
        let all = Some(ChangeMembers::ReplaceAllVoters([1, 2, 3, 4].into()));
        assert_eq!(step(&four, &[1, 2, 3, 4], &[], &[1, 2, 3, 4]), all);
        // If a leader fails during joint consensus, the next leader completes the change.
        let joint = stored(&[&[1, 2, 3], &[1, 2, 3, 4]], &[1, 2, 3, 4]);
        assert_eq!(step(&joint, &[1, 2, 3, 4], &[], &[1, 2, 3, 4]), all);
        let forget = ChangeMembers::RemoveNodes([3].into());
        assert_eq!(step(&stored(&[&[1, 2, 4]], &[1, 2, 3, 4]), &[1, 2, 4], &[], &[1, 2, 4]), Some(forget));
    }
}
