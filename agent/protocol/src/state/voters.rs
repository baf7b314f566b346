//! Changes of the membership and the lease duration. Each changes one voter or one duration, in the
//! phases old, both and new (docs/internals/safety.md, rule 9).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Effect, State, replacement};
use crate::{
    entry::{AdminFlag, Scope, VotersEntry},
    ids::{Incarnation, Index, Nanos, Role, VoterId},
    mutations::{Mutation, Mutations},
    refusal::Refusal,
};

/// With fewer voters than this, the failure of one stops the others.
pub const VOTERS_MIN: usize = 3;

/// The replicated state of a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoterState {
    pub role: Role,
    /// The incarnation of the voter's last barrier, or 0 if it never had one.
    pub incarnation: Incarnation,
    /// The index of the voter's last barrier.
    pub barrier: Index,
    /// The index of the last conclusion about the voter, or 0 if there is none. See
    /// [`State::floor`].
    pub concluded: Index,
    /// Whether the voter is in standby mode, and should own nothing.
    pub standby: bool,
}

/// The floors from before the last change of the lease duration, which remain in force.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlierFloors {
    /// The index of that change.
    pub change: Index,
    pub floors: BTreeMap<VoterId, Index>,
}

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
    /// The voter's machine is being replaced. The new one may not start yet, because an owner may
    /// still count the old one's acknowledgments.
    Retiring,
    /// No owner counts the old machine anymore, and the new one may start.
    Replacing,
}

impl MembershipPhase {
    pub const fn is_replacement(self) -> bool {
        matches!(self, Self::Retiring | Self::Replacing)
    }
}

pub(super) fn apply(
    state: &mut State,
    index: Index,
    last: Index,
    what: VotersEntry,
    mutations: Mutations,
) -> Result<Vec<Effect>, Refusal> {
    if last != state.change.index || state.voters.is_empty() {
        return Err(Refusal::OtherChange);
    }
    let changing = state.change.changing_voter();
    let open = match what {
        VotersEntry::Settled => {
            settle(state)?;
            return Ok(vec![Effect::Voters(what)]);
        }
        VotersEntry::Both => match (state.change.open, changing) {
            (Some(open), Some((voter, MembershipPhase::Admitted))) => {
                Some(OpenChange { changing_voter: Some((voter, MembershipPhase::Joining)), ..open })
            }
            (Some(open), Some((voter, MembershipPhase::Retiring))) => {
                Some(OpenChange { changing_voter: Some((voter, MembershipPhase::Replacing)), ..open })
            }
            _ => return Err(Refusal::OtherChange),
        },
        VotersEntry::Replace(voter) => Some(replacement::begin(state, voter)?),
        VotersEntry::Remove(voter) if changing == Some((voter, MembershipPhase::Admitted)) => {
            // The voter never counted, so there is nothing to wait for.
            forget_voter(state, voter);
            None
        }
        _ if state.change.open.is_some() => return Err(Refusal::ChangeOpen),
        VotersEntry::Admit { voter, role } => {
            admit(state, index, voter, role)?;
            Some(OpenChange { lease_ns: state.lease_ns, changing_voter: Some((voter, MembershipPhase::Admitted)) })
        }
        VotersEntry::Remove(voter) => {
            state.check_removal(voter)?;
            Some(OpenChange { lease_ns: state.lease_ns, changing_voter: Some((voter, MembershipPhase::Leaving)) })
        }
        VotersEntry::Vacate(voter) => {
            state.pair_without(voter).ok_or(Refusal::TooFewVoters(voter))?;
            state.check_unneeded(voter)?;
            // No round ends in a pair, so an open promise would keep its floor infinite
            // forever.
            state.voters.values_mut().for_each(|v| v.concluded = index);
            Some(OpenChange { lease_ns: state.lease_ns, changing_voter: Some((voter, MembershipPhase::Vacating)) })
        }
        VotersEntry::Lease(lease_ns) => {
            if lease_ns == 0 {
                return Err(Refusal::LeaseDiffers);
            }
            let before = std::mem::replace(&mut state.lease_ns, lease_ns);
            if !mutations.has(Mutation::SkipChangeConclusion) {
                // This voids promises that were made for a shorter lease. The floors stay, because an
                // owner on a slow link or disk would otherwise lose its lease to the change itself.
                let floors = state.voters.keys().filter_map(|id| Some((*id, state.floor(*id)?))).collect();
                state.earlier_floors = Some(EarlierFloors { change: index, floors });
                state.voters.values_mut().for_each(|v| v.concluded = index);
            }
            Some(OpenChange { lease_ns: before, changing_voter: None })
        }
    };
    state.change = Change { index, open };
    Ok(vec![Effect::Voters(what)])
}

/// Ends the open change. Only the new voters and the new lease duration count afterward.
fn settle(state: &mut State) -> Result<(), Refusal> {
    let changing = state.change.changing_voter();
    if state.change.open.is_none()
        || matches!(changing, Some((_, MembershipPhase::Admitted | MembershipPhase::Retiring)))
    {
        return Err(Refusal::OtherChange);
    }
    if let Some((voter, MembershipPhase::Leaving | MembershipPhase::Vacating)) = changing {
        forget_voter(state, voter);
    }
    // With a third voter, no node is alone any longer, even if one of the two is down.
    if let Some((_, MembershipPhase::Joining)) = changing {
        state.alone = None;
    }
    state.change.open = None;
    Ok(())
}

fn admit(state: &mut State, index: Index, voter: VoterId, role: Role) -> Result<(), Refusal> {
    if !(1..=VoterId::MAX).contains(&voter.0) || state.voters.contains_key(&voter) {
        return Err(Refusal::VotersInvalid);
    }
    // A returning or replaced voter continues the incarnations of its ID,
    // and must apply the log up to this entry before it is acknowledged.
    let incarnation = state.former.remove(&voter).unwrap_or(0);
    state.voters.insert(voter, VoterState { role, incarnation, barrier: 0, concluded: index, standby: false });
    Ok(())
}

fn forget_voter(state: &mut State, voter: VoterId) {
    if let Some(v) = state.voters.remove(&voter) {
        state.former.insert(voter, v.incarnation);
    }
    state.admin_flags.remove(&AdminFlag::Maintenance(Scope::Node(voter)));
    state.waiting.retain(|_, of| *of != voter);
    state.directives.forget_node(voter);
    state.attributes.nodes.remove(&voter);
    super::replication::forget_node(state, voter);
    state.revisions.forget_member(voter);
}
