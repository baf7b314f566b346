//! The replacement of a voter's machine under the same ID (docs/internals/safety.md, rule 9).
//!
//! The machines that have had an ID are distinguished by their incarnations. A replacement skips
//! far ahead of the old machine's, and the other members then ignore everything below that.

use super::{MembershipPhase, OpenChange, State};
use crate::{
    ids::{Incarnation, VoterId},
    refusal::Refusal,
};

/// A new machine counts its starts from a multiple of this number. The old machine would need at
/// least this many unrecorded starts to get there.
pub const REPLACEMENT_STEP: Incarnation = 1_024;

impl State {
    /// Checks whether the machine of a current or removed voter can be replaced now.
    pub fn check_replacement(&self, voter: VoterId) -> Result<(), Refusal> {
        self.newest_incarnation(voter).ok_or(Refusal::UnknownVoter(voter))?;
        if self.change.open.is_some() && self.being_replaced() != Some(voter) {
            return Err(Refusal::ChangeOpen);
        }
        if self.pair().is_some_and(|pair| pair.contains(&voter)) {
            // A node of a pair copies the log from the node that has fenced it (rule 12).
            return Err(Refusal::TooFewVoters(voter));
        }
        self.check_unneeded(voter)
    }

    /// Returns the voter whose replacement is in progress. It has no vote in Raft meanwhile.
    pub fn being_replaced(&self) -> Option<VoterId> {
        self.change.changing_voter().filter(|(_, phase)| phase.is_replacement()).map(|(voter, _)| voter)
    }

    /// Whether the voter's machine was retired, and no new machine has started with its ID.
    pub fn is_vacant(&self, voter: VoterId) -> bool {
        self.replaced.get(&voter).is_some_and(|skipped| Some(*skipped) == self.newest_incarnation(voter))
    }
}

/// Retires the voter's machine, and returns the change that begins.
pub(super) fn begin(state: &mut State, voter: VoterId) -> Result<OpenChange, Refusal> {
    state.check_replacement(voter)?;
    let skipped = (state.newest_incarnation(voter).unwrap_or(0) / REPLACEMENT_STEP + 2) * REPLACEMENT_STEP;
    state.replaced.insert(voter, skipped);
    // The new machine gets its files when it joins, and has none of the old one's data.
    state.attributes.nodes.remove(&voter);
    super::replication::forget_node(state, voter);
    state.revisions.forget_member(voter);
    let changing_voter = if let Some(member) = state.voters.get_mut(&voter) {
        member.incarnation = skipped;
        Some((voter, MembershipPhase::Retiring))
    } else {
        state.former.insert(voter, skipped);
        None
    };
    Ok(OpenChange { lease_ns: state.lease_ns, changing_voter })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        entry::{Entry, VotersEntry},
        ids::Role,
    };

    const X: VoterId = VoterId(3);

    fn cluster(voters: u8) -> State {
        let mut state = State::default();
        let all = (1..=voters).map(|id| (VoterId(id), Role::Node)).collect();
        state.apply(1, &Entry::Configure { voters: all, groups: Vec::new(), lease_ns: 1 }).unwrap();
        start(&mut state, X.0.min(voters), 5).unwrap();
        state
    }

    fn start(state: &mut State, voter: u8, incarnation: Incarnation) -> Result<(), Refusal> {
        state.apply(state.applied + 1, &Entry::Barrier { voter: VoterId(voter), incarnation }).map(drop)
    }

    fn step(state: &mut State, what: VotersEntry) -> Result<(), Refusal> {
        state.apply(state.applied + 1, &Entry::Voters { last: state.change.index, what, reason: None }).map(drop)
    }

    #[test]
    fn an_id_is_replaced_repeatedly_without_changing_the_electorate() {
        let mut state = cluster(3);
        for _ in 0..20 {
            let old = state.incarnation(X).unwrap();
            step(&mut state, VotersEntry::Replace(X)).unwrap();
            let first = state.replaced[&X] + 1;
            assert!(state.is_vacant(X) && first > old + REPLACEMENT_STEP);
            assert_eq!((state.electorate(), state.members().count(), state.pair()), (0b1110, 2, None));
            assert_eq!(start(&mut state, X.0, first), Err(Refusal::ChangeOpen), "an owner may count the old machine");
            assert_eq!(step(&mut state, VotersEntry::Settled), Err(Refusal::OtherChange));
            step(&mut state, VotersEntry::Both).unwrap();
            assert_eq!(start(&mut state, X.0, old + 1), Err(Refusal::StaleIncarnation(X)));
            start(&mut state, X.0, first).unwrap();
            step(&mut state, VotersEntry::Settled).unwrap();
            assert!(!state.is_vacant(X) && state.members().count() == 3);
        }
    }

    #[test]
    fn the_id_of_a_removed_voter_is_admitted_only_after_the_change() {
        let (mut state, admit) = (cluster(4), VotersEntry::Admit { voter: X, role: Role::Arbiter });
        for what in [VotersEntry::Remove(X), VotersEntry::Settled, VotersEntry::Replace(X)] {
            step(&mut state, what).unwrap();
        }
        assert_eq!(step(&mut state, admit), Err(Refusal::ChangeOpen));
        step(&mut state, VotersEntry::Settled).unwrap();
        step(&mut state, admit).unwrap();
        assert_eq!(start(&mut state, X.0, 6), Err(Refusal::StaleIncarnation(X)));
    }

    #[test]
    fn one_voter_is_replaced_at_a_time_and_none_of_a_pair() {
        let mut state = cluster(5);
        step(&mut state, VotersEntry::Replace(X)).unwrap();
        assert_eq!(step(&mut state, VotersEntry::Replace(VoterId(1))), Err(Refusal::ChangeOpen));
        assert_eq!(step(&mut state, VotersEntry::Replace(VoterId(7))), Err(Refusal::UnknownVoter(VoterId(7))));
        assert_eq!(step(&mut cluster(2), VotersEntry::Replace(VoterId(2))), Err(Refusal::TooFewVoters(VoterId(2))));
    }
}
