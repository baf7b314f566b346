//! Changes of the membership and the lease duration. Each changes one voter or one duration, in the
//! phases old, both and new (docs/internals/safety.md, rule 9).

use serde::{Deserialize, Serialize};

use super::{Effect, State, VoterState};
use crate::{
    entry::{AdminFlag, Scope, VotersEntry},
    ids::{Incarnation, Index, Nanos, Role, VoterId},
    mutations::{Mutation, Mutations},
    refusal::Refusal,
    timing::majority,
};

/// With fewer voters than this, the failure of one stops the others.
pub const VOTERS_MIN: usize = 3;

/// The last change of the membership or the lease duration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The index of the change's last step, or 0 if there has been no change.
    pub index: Index,
    /// Set while the change is in progress.
    pub open: Option<OpenChange>,
}

impl Change {
    /// Whether there has been no change since the cluster was formed.
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the voter that is joining or leaving.
    pub fn changing_voter(&self) -> Option<(VoterId, MembershipPhase)> {
        self.open.and_then(|open| open.changing_voter)
    }
}

/// A change that is not settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenChange {
    /// The lease duration before the change.
    pub lease_ns: Nanos,
    /// The voter that is joining or leaving, or `None` if the lease duration is changing.
    #[serde(rename = "passing")]
    pub changing_voter: Option<(VoterId, MembershipPhase)>,
}

/// The phase of a voter that is joining or leaving.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MembershipPhase {
    /// The voter acknowledges and reports, but does not count toward a majority.
    #[serde(rename = "joins")]
    Admitted,
    /// A majority is needed both with and without the voter, which will soon be a regular member.
    #[serde(rename = "comes")]
    Joining,
    /// A majority is needed both with and without the voter, which will soon be removed.
    #[serde(rename = "leaves")]
    Leaving,
    /// The other two voters are a pair. This one counts for no lease, and votes in Raft until the
    /// tie-breaker replaces it.
    #[serde(rename = "vacates")]
    Vacating,
}

impl State {
    /// Whether the voters and the lease duration have never changed since the cluster was formed.
    pub fn has_first_voters(&self) -> bool {
        self.change.is_none() && self.former.is_empty()
    }

    /// Returns the longest lease that an owner may hold. Holds are based on this duration.
    pub fn longest_lease_ns(&self) -> Nanos {
        self.lease_ns.max(self.change.open.map_or(0, |open| open.lease_ns))
    }

    /// Returns the newest incarnation on record of a current or removed voter.
    pub fn newest_incarnation(&self, voter: VoterId) -> Option<Incarnation> {
        self.incarnation(voter).or_else(|| self.former.get(&voter).copied())
    }

    /// Returns the two nodes of a cluster without a third voter (rule 12). The pair exists from the
    /// moment that the third voter vacates until the addition of another one is settled.
    pub fn pair(&self) -> Option<[VoterId; 2]> {
        let third = self
            .change
            .changing_voter()
            .filter(|(_, phase)| *phase != MembershipPhase::Leaving)
            .map(|(voter, _)| voter);
        let mut voters = self.voters.keys().copied().filter(|voter| Some(*voter) != third);
        let pair = [voters.next()?, voters.next()?];
        voters.next().is_none().then_some(pair)
    }

    /// Whether an owner renews its lease by itself. A node of a pair does, until a third voter
    /// begins to count.
    pub fn keeps_own_lease(&self) -> bool {
        self.pair().is_some()
            && !self.change.changing_voter().is_some_and(|(_, phase)| phase == MembershipPhase::Joining)
    }

    /// Returns the voters whose acknowledgments and promises count, as [`VoterId::bit`]s.
    ///
    /// While a voter joins or leaves, a majority is needed both with and without it. If two lists
    /// differ by one voter, any majority of the list with an even length contains a majority of the
    /// other. The even list therefore stands for both.
    pub fn electorate(&self) -> u16 {
        let all = mask(self.voters.keys());
        let Some((voter, phase)) = self.change.changing_voter() else {
            return all;
        };
        let without = all & !voter.bit();
        if phase == MembershipPhase::Joining && self.pair().is_some() {
            // No lease has ever been based on a majority of only the two nodes.
            return all;
        }
        if phase == MembershipPhase::Admitted || without.count_ones().is_multiple_of(2) { without } else { all }
    }

    /// Returns the size of a majority of [`Self::electorate`], or `usize::MAX` while there are no
    /// voters.
    pub fn majority(&self) -> usize {
        match count(self.electorate()) {
            0 => usize::MAX,
            voters => majority(voters),
        }
    }

    /// Returns how many of these voters are in the electorate.
    pub fn count_votes<'a>(&self, voters: impl IntoIterator<Item = &'a VoterId>) -> usize {
        count(mask(voters) & self.electorate())
    }

    /// Returns the Raft voters, which exclude an admitted voter that does not count yet.
    pub fn members(&self) -> impl Iterator<Item = VoterId> {
        let joins = self
            .change
            .changing_voter()
            .filter(|(_, phase)| *phase == MembershipPhase::Admitted)
            .map(|(voter, _)| voter);
        self.voters.keys().copied().filter(move |voter| Some(*voter) != joins)
    }

    /// Whether the voter is joining or leaving, and therefore may own nothing.
    pub fn is_joining_or_leaving(&self, voter: VoterId) -> bool {
        self.change.changing_voter().is_some_and(|(changing, _)| changing == voter)
    }

    /// Checks whether the voter can be removed now.
    pub fn check_removal(&self, voter: VoterId) -> Result<(), Refusal> {
        let role = self.voters.get(&voter).ok_or(Refusal::UnknownVoter(voter))?.role;
        if self.change.changing_voter() == Some((voter, MembershipPhase::Admitted)) {
            return Ok(());
        }
        let nodes = self.voters.values().filter(|v| v.role == Role::Node).count();
        if self.voters.len() <= VOTERS_MIN || (role == Role::Node && nodes == 1) {
            return Err(Refusal::TooFewVoters(voter));
        }
        self.check_unneeded(voter)
    }

    /// Returns the two nodes that would be a pair without this voter, if it is one of three.
    pub fn pair_without(&self, voter: VoterId) -> Option<[VoterId; 2]> {
        let mut nodes = self.voters.iter().filter(|(id, v)| **id != voter && v.role == Role::Node).map(|(id, _)| *id);
        let is_third = self.voters.len() == VOTERS_MIN && self.voters.contains_key(&voter) && self.pair().is_none();
        is_third.then_some([nodes.next()?, nodes.next()?])
    }

    /// Checks that the voter does not own, move or drain a group, and cannot still write to a
    /// group's storage.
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
        mutations: Mutations,
    ) -> Result<Vec<Effect>, Refusal> {
        if last != self.change.index || self.voters.is_empty() {
            return Err(Refusal::OtherChange);
        }
        let changing = self.change.changing_voter();
        let open = match what {
            VotersEntry::Settled => {
                self.settle()?;
                return Ok(vec![Effect::Voters(what)]);
            }
            VotersEntry::Both => match (self.change.open, changing) {
                (Some(open), Some((voter, MembershipPhase::Admitted))) => {
                    Some(OpenChange { changing_voter: Some((voter, MembershipPhase::Joining)), ..open })
                }
                _ => return Err(Refusal::OtherChange),
            },
            VotersEntry::Remove(voter) if changing == Some((voter, MembershipPhase::Admitted)) => {
                // The voter never counted, so there is nothing to wait for.
                self.forget_voter(voter);
                None
            }
            _ if self.change.open.is_some() => return Err(Refusal::ChangeOpen),
            VotersEntry::Admit { voter, role } => {
                self.admit(index, voter, role)?;
                Some(OpenChange { lease_ns: self.lease_ns, changing_voter: Some((voter, MembershipPhase::Admitted)) })
            }
            VotersEntry::Remove(voter) => {
                self.check_removal(voter)?;
                Some(OpenChange { lease_ns: self.lease_ns, changing_voter: Some((voter, MembershipPhase::Leaving)) })
            }
            VotersEntry::Vacate(voter) => {
                self.pair_without(voter).ok_or(Refusal::TooFewVoters(voter))?;
                self.check_unneeded(voter)?;
                // No round ends in a pair, so an open promise would keep its floor infinite
                // forever.
                self.voters.values_mut().for_each(|v| v.concluded = index);
                Some(OpenChange { lease_ns: self.lease_ns, changing_voter: Some((voter, MembershipPhase::Vacating)) })
            }
            VotersEntry::Lease(lease_ns) => {
                if lease_ns == 0 {
                    return Err(Refusal::LeaseDiffers);
                }
                let before = std::mem::replace(&mut self.lease_ns, lease_ns);
                if !mutations.has(Mutation::SkipChangeConclusion) {
                    // This counts as an `alive` conclusion about every voter. It voids promises
                    // that were made for a shorter lease, and a node that has not applied the
                    // change is no longer acknowledged by the voters that have.
                    self.voters.values_mut().for_each(|v| v.concluded = index);
                }
                Some(OpenChange { lease_ns: before, changing_voter: None })
            }
        };
        self.change = Change { index, open };
        Ok(vec![Effect::Voters(what)])
    }

    /// Ends the open change. Only the new voters and the new lease duration count afterward.
    fn settle(&mut self) -> Result<(), Refusal> {
        let changing = self.change.changing_voter();
        if self.change.open.is_none() || changing.is_some_and(|(_, phase)| phase == MembershipPhase::Admitted) {
            return Err(Refusal::OtherChange);
        }
        if let Some((voter, MembershipPhase::Leaving | MembershipPhase::Vacating)) = changing {
            self.forget_voter(voter);
        }
        // With a third voter, no node is alone any longer, even if one of the two is down.
        self.alone = self.alone.filter(|_| !changing.is_some_and(|(_, phase)| phase == MembershipPhase::Joining));
        self.change.open = None;
        Ok(())
    }

    fn admit(&mut self, index: Index, voter: VoterId, role: Role) -> Result<(), Refusal> {
        if !(1..=VoterId::MAX).contains(&voter.0) || self.voters.contains_key(&voter) {
            return Err(Refusal::VotersInvalid);
        }
        // An ID is never reused for another machine. A returning voter continues its incarnations,
        // and must apply the log up to this entry before it is acknowledged.
        let incarnation = self.former.remove(&voter).unwrap_or(0);
        self.voters.insert(voter, VoterState { role, incarnation, barrier: 0, concluded: index, standby: false });
        Ok(())
    }

    fn forget_voter(&mut self, voter: VoterId) {
        if let Some(v) = self.voters.remove(&voter) {
            self.former.insert(voter, v.incarnation);
        }
        self.admin_flags.remove(&AdminFlag::Maintenance(Scope::Node(voter)));
        self.waiting.retain(|_, of| *of != voter);
        self.forget_node_directives(voter);
        self.attributes.nodes.remove(&voter);
    }
}

fn mask<'a>(voters: impl IntoIterator<Item = &'a VoterId>) -> u16 {
    voters.into_iter().fold(0, |mask, voter| mask | voter.bit())
}

fn count(mask: u16) -> usize {
    usize::try_from(mask.count_ones()).unwrap_or(0)
}
