//! Changes of the lease's voters, and of its length: from the old ones through both to the new, one voter or one length at a time
//! (docs/internals/safety.md, rule 9).

use serde::{Deserialize, Serialize};

use super::{Effect, State, VoterState};
use crate::{
    entry::{Scope, Switch, VotersEntry},
    ids::{Incarnation, Index, Nanos, Role, VoterId},
    mutations::Mutations,
    refusal::Refusal,
    timing::majority,
};

/// With fewer voters than this the death of one stops the others.
pub const VOTERS_MIN: usize = 3;

/// The last step by which voters or lease were changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// Its entry; 0 while the founding one is in force.
    pub index: Index,
    /// What is under way.
    pub open: Option<Open>,
}

impl Change {
    /// Whether voters and lease are what the cluster was formed with.
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }

    /// The voter that is on its way in or out.
    pub fn passing(&self) -> Option<(VoterId, MembershipPhase)> {
        self.open.and_then(|open| open.passing)
    }
}

/// A change that is not settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Open {
    /// The longest lease of before, ns.
    pub lease_ns: Nanos,
    /// The voter that comes or goes; none where the lease changes.
    pub passing: Option<(VoterId, MembershipPhase)>,
}

/// How far a voter is on its way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MembershipPhase {
    /// It acknowledges and reports, and does not count: majorities are those of the others.
    Joins,
    /// Majorities with and without it are needed, and soon it counts as any other.
    Comes,
    /// Majorities with and without it are needed, and soon it does not vote.
    Leaves,
    /// The other two are a pair. It votes in raft until the seat has its place there, and on no lease.
    Vacates,
}

impl State {
    /// Whether voters and lease have never changed since the cluster was formed.
    pub fn has_first_voters(&self) -> bool {
        self.change.is_none() && self.former.is_empty()
    }

    /// The longest lease that an owner may hold, in nanoseconds: holds are for this one.
    pub fn longest_lease_ns(&self) -> Nanos {
        self.lease_ns.max(self.change.open.map_or(0, |open| open.lease_ns))
    }

    /// The newest start on record of a voter, or of one that was removed.
    pub fn newest_incarnation(&self, voter: VoterId) -> Option<Incarnation> {
        self.incarnation(voter).or_else(|| self.former.get(&voter).copied())
    }

    /// The two machines of a cluster without a third vote (rule 12): from the moment when the third one vacates, and until one that is
    /// added has settled.
    pub fn pair(&self) -> Option<[VoterId; 2]> {
        let third =
            self.change.passing().filter(|(_, passage)| *passage != MembershipPhase::Leaves).map(|(voter, _)| voter);
        let mut voters = self.voters.keys().copied().filter(|voter| Some(*voter) != third);
        let pair = [voters.next()?, voters.next()?];
        voters.next().is_none().then_some(pair)
    }

    /// Whether an owner keeps its lease by itself: one of two machines does, until a third one begins to count.
    pub fn keeps_own_lease(&self) -> bool {
        self.pair().is_some() && !self.change.passing().is_some_and(|(_, passage)| passage == MembershipPhase::Comes)
    }

    /// Whose acknowledgements and promises count, as [`VoterId::bit`]s.
    ///
    /// While a voter comes or goes, a majority of the voters with it and one of those without it are needed. Of two lists that differ
    /// by one voter, any majority of the one with an even number holds a majority of the other: so that one alone says both.
    pub fn electorate(&self) -> u16 {
        let all = mask(self.voters.keys());
        let Some((voter, passage)) = self.change.passing() else {
            return all;
        };
        let without = all & !voter.bit();
        if passage == MembershipPhase::Comes && self.pair().is_some() {
            // No lease has ever counted by the two alone.
            return all;
        }
        if passage == MembershipPhase::Joins || without.count_ones().is_multiple_of(2) { without } else { all }
    }

    /// How many of [`Self::electorate`] make a majority; no number does while there are none.
    pub fn majority(&self) -> usize {
        match count(self.electorate()) {
            0 => usize::MAX,
            voters => majority(voters),
        }
    }

    /// How many of these count.
    pub fn counted<'a>(&self, voters: impl IntoIterator<Item = &'a VoterId>) -> usize {
        count(mask(voters) & self.electorate())
    }

    /// Who votes in raft: all but one that was admitted and does not count yet.
    pub fn members(&self) -> impl Iterator<Item = VoterId> {
        let joins =
            self.change.passing().filter(|(_, passage)| *passage == MembershipPhase::Joins).map(|(voter, _)| voter);
        self.voters.keys().copied().filter(move |voter| Some(*voter) != joins)
    }

    /// Whether the voter is on its way in or out: it may not own anything then.
    pub fn passes(&self, voter: VoterId) -> bool {
        self.change.passing().is_some_and(|(passing, _)| passing == voter)
    }

    /// Why the voter cannot be removed now, if so.
    pub fn check_removal(&self, voter: VoterId) -> Result<(), Refusal> {
        let role = self.voters.get(&voter).ok_or(Refusal::UnknownVoter(voter))?.role;
        if self.change.passing() == Some((voter, MembershipPhase::Joins)) {
            return Ok(());
        }
        let nodes = self.voters.values().filter(|v| v.role == Role::Node).count();
        if self.voters.len() <= VOTERS_MIN || (role == Role::Node && nodes == 1) {
            return Err(Refusal::TooFewVoters(voter));
        }
        self.check_unneeded(voter)
    }

    /// The two nodes that would be a pair without this voter, if it is one of three.
    pub fn pair_without(&self, voter: VoterId) -> Option<[VoterId; 2]> {
        let mut nodes = self.voters.iter().filter(|(id, v)| **id != voter && v.role == Role::Node).map(|(id, _)| *id);
        let is_third = self.voters.len() == VOTERS_MIN && self.voters.contains_key(&voter) && self.pair().is_none();
        is_third.then_some([nodes.next()?, nodes.next()?])
    }

    /// Refuses a voter that owns, moves or drains a group, or may still write to one's storage.
    pub fn check_unneeded(&self, voter: VoterId) -> Result<(), Refusal> {
        let serves = |g: &super::GroupState| {
            g.owner == Some(voter) || g.drain == Some(voter) || g.movement.is_some_and(|m| m.involves(voter))
        };
        let writes = |s: &super::Storage| s.unfenced.is_some_and(|writer| writer.node == voter);
        if self.groups.values().any(serves) || self.storage.values().any(writes) {
            return Err(Refusal::StillNeeded(voter));
        }
        Ok(())
    }

    pub(super) fn change_voters(
        &mut self,
        index: Index,
        last: Index,
        what: VotersEntry,
        m: &Mutations,
    ) -> Result<Vec<Effect>, Refusal> {
        if last != self.change.index || self.voters.is_empty() {
            return Err(Refusal::OtherChange);
        }
        let passing = self.change.passing();
        let open = match what {
            VotersEntry::Settled => {
                self.settle()?;
                return Ok(vec![Effect::Voters(what)]);
            }
            VotersEntry::Both => match (self.change.open, passing) {
                (Some(open), Some((voter, MembershipPhase::Joins))) => {
                    Some(Open { passing: Some((voter, MembershipPhase::Comes)), ..open })
                }
                _ => return Err(Refusal::OtherChange),
            },
            VotersEntry::Remove(voter) if passing == Some((voter, MembershipPhase::Joins)) => {
                // It never counted: nothing has to be waited for.
                self.forget_voter(voter);
                None
            }
            _ if self.change.open.is_some() => return Err(Refusal::ChangeOpen),
            VotersEntry::Admit { voter, role } => {
                self.admit(index, voter, role)?;
                Some(Open { lease_ns: self.lease_ns, passing: Some((voter, MembershipPhase::Joins)) })
            }
            VotersEntry::Remove(voter) => {
                self.check_removal(voter)?;
                Some(Open { lease_ns: self.lease_ns, passing: Some((voter, MembershipPhase::Leaves)) })
            }
            VotersEntry::Vacate(voter) => {
                self.pair_without(voter).ok_or(Refusal::TooFewVoters(voter))?;
                self.check_unneeded(voter)?;
                // In a pair no round ends, so a promise that is open would keep its floor infinite for good.
                self.voters.values_mut().for_each(|v| v.concluded = index);
                Some(Open { lease_ns: self.lease_ns, passing: Some((voter, MembershipPhase::Vacates)) })
            }
            VotersEntry::Lease(lease_ns) => {
                if lease_ns == 0 {
                    return Err(Refusal::LeaseDiffers);
                }
                let before = std::mem::replace(&mut self.lease_ns, lease_ns);
                if !m.skip_change_conclusion {
                    // As if everybody had been found alive: a promise that was held for a shorter lease is void, and whoever has not
                    // heard of the change is not acknowledged by those who have.
                    self.voters.values_mut().for_each(|v| v.concluded = index);
                }
                Some(Open { lease_ns: before, passing: None })
            }
        };
        self.change = Change { index, open };
        Ok(vec![Effect::Voters(what)])
    }

    /// The new voters alone count, and the new lease.
    fn settle(&mut self) -> Result<(), Refusal> {
        let passing = self.change.passing();
        if self.change.open.is_none() || passing.is_some_and(|(_, passage)| passage == MembershipPhase::Joins) {
            return Err(Refusal::OtherChange);
        }
        if let Some((voter, MembershipPhase::Leaves | MembershipPhase::Vacates)) = passing {
            self.forget_voter(voter);
        }
        // With a third vote nobody is alone any more, whoever of the two is down.
        self.alone = self.alone.filter(|_| !passing.is_some_and(|(_, passage)| passage == MembershipPhase::Comes));
        self.change.open = None;
        Ok(())
    }

    fn admit(&mut self, index: Index, voter: VoterId, role: Role) -> Result<(), Refusal> {
        if !(1..=VoterId::MAX).contains(&voter.0) || self.voters.contains_key(&voter) {
            return Err(Refusal::VotersInvalid);
        }
        // A number never changes hands: whoever comes back under it goes on counting its starts, and has to learn all until here before
        // it is acknowledged.
        let incarnation = self.former.remove(&voter).unwrap_or(0);
        self.voters.insert(voter, VoterState { role, incarnation, barrier: 0, concluded: index, standby: false });
        Ok(())
    }

    fn forget_voter(&mut self, voter: VoterId) {
        if let Some(v) = self.voters.remove(&voter) {
            self.former.insert(voter, v.incarnation);
        }
        self.switches.remove(&Switch::Maintenance(Scope::Node(voter)));
        self.waiting.retain(|_, of| *of != voter);
        self.forget_orders_about(voter);
        self.attributes.nodes.remove(&voter);
    }
}

fn mask<'a>(voters: impl IntoIterator<Item = &'a VoterId>) -> u16 {
    voters.into_iter().fold(0, |mask, voter| mask | voter.bit())
}

fn count(mask: u16) -> usize {
    usize::try_from(mask.count_ones()).unwrap_or(0)
}
