//! Tracks which node of a two-node cluster has the tie-breaker vote (docs/internals/safety.md, rule
//! 12).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Effect, State, admin_flags};
use crate::{
    entry::{AbortReason, Cause, Directive, Entry, FenceProof, RevisionEntry, Tenure, TieBreakerEntry},
    ids::{GroupId, Incarnation, Index, VoterId},
    refusal::Refusal,
};

/// The node that is alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alone {
    pub node: VoterId,
    /// Whether the other node shut down cleanly instead of being fenced.
    pub left: bool,
    /// The index of the `alone` entry.
    pub since: Index,
    #[serde(default)]
    pub changes: Changes,
}

/// What operators have changed since a node became alone. The greater is the worse to lose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Changes {
    #[default]
    None,
    Commands,
    Revisions,
}

impl Changes {
    pub(super) fn of(entry: &Entry) -> Self {
        let is_command = matches!(entry, Entry::Command { .. });
        match entry.action() {
            // The leader writes these by itself too, for example when a ban expires.
            Entry::Directive(Directive::Unban { .. } | Directive::EndTemporaryMove { .. }) | Entry::Voters { .. }
                if !is_command =>
            {
                Self::None
            }
            Entry::Revision(RevisionEntry::Commit(_) | RevisionEntry::Confirm(_) | RevisionEntry::Rotate(_)) => {
                Self::Revisions
            }
            Entry::Standby { .. } | Entry::AdminFlag { .. } | Entry::Directive(_) | Entry::Voters { .. } => {
                Self::Commands
            }
            _ => Self::None,
        }
    }
}

/// Who has the tie-breaker according to a prefix of the log, committed or not. The state machine
/// and the log store both use this type, so an entry that the state machine would reject gives no
/// node the tie-breaker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TieBreakerState {
    alone: Option<VoterId>,
    starts: BTreeMap<VoterId, Incarnation>,
}

impl TieBreakerState {
    pub(super) fn of(state: &State) -> Self {
        let Some(pair) = state.pair() else { return Self::default() };
        Self {
            alone: state.alone.map(|alone| alone.node),
            starts: pair.into_iter().map(|voter| (voter, state.incarnation(voter).unwrap_or(0))).collect(),
        }
    }

    /// Returns the node that is alone.
    pub const fn alone(&self) -> Option<VoterId> {
        self.alone
    }

    /// Returns a voter's last incarnation, or 0 if it has never started or is unknown.
    pub fn incarnation(&self, voter: VoterId) -> Incarnation {
        self.starts.get(&voter).copied().unwrap_or(0)
    }

    /// Returns the other node, if `me` is part of the pair.
    pub fn partner(&self, me: VoterId) -> Option<VoterId> {
        self.starts.keys().copied().find(|voter| *voter != me && self.starts.contains_key(&me))
    }

    /// Whether the preconditions of a tie-breaker entry hold.
    fn allows(&self, what: &TieBreakerEntry) -> bool {
        match what {
            TieBreakerEntry::Alone { node, other, incarnation, forced, .. } => {
                let known = self.starts.contains_key(node) && self.starts.get(other) == Some(incarnation);
                let free = self.alone.is_none() || (*forced && self.alone == Some(*other));
                free && node != other && known
            }
            TieBreakerEntry::Pair => self.alone.is_some(),
        }
    }

    /// Applies the next entry, which must not change the voters.
    pub(super) fn apply(&mut self, entry: &Entry) {
        match entry {
            Entry::Barrier { voter, incarnation } => {
                if let Some(known) = self.starts.get_mut(voter) {
                    *known = (*known).max(*incarnation);
                }
            }
            Entry::TieBreaker(what) if self.allows(what) => {
                self.alone = match what {
                    TieBreakerEntry::Alone { node, .. } => Some(*node),
                    TieBreakerEntry::Pair => None,
                };
            }
            _ => {}
        }
    }
}

pub(super) fn apply(state: &mut State, index: Index, what: TieBreakerEntry) -> Result<Vec<Effect>, Refusal> {
    if !state.tie_breaker().allows(&what) {
        return Err(Refusal::OtherTieBreaker);
    }
    let mut effects = vec![Effect::TieBreaker(what)];
    match what {
        TieBreakerEntry::Pair => state.alone = None,
        TieBreakerEntry::Alone { node, other, left, grace, .. } => {
            state.alone = Some(Alone { node, left, since: index, changes: Changes::None });
            effects.extend(revoke_all(state, index, node, other, left, grace));
        }
    }
    Ok(effects)
}

/// Takes all groups, moves and drains from the other node. Its groups have no owner until the
/// leader assigns them.
fn revoke_all(state: &mut State, index: Index, node: VoterId, other: VoterId, left: bool, grace: bool) -> Vec<Effect> {
    let mut effects = vec![Effect::Concluded { node: other, lost: true }];
    let concerned: Vec<GroupId> = state.groups_involving(other).map(|(id, _)| id.clone()).collect();
    for id in concerned {
        if state.groups.get(&id).is_some_and(|g| g.owner == Some(other)) {
            admin_flags::wait_for_maintenance(state, &id, other);
        }
        let Some(g) = state.groups.get_mut(&id) else { continue };
        g.movement = None;
        effects.push(if g.owner == Some(other) {
            g.last_owner = grace.then_some(other);
            g.hand_over(&id, index, None, if left { Cause::Shutdown } else { Cause::Unreachable })
        } else {
            Effect::Abandoned(id, other, AbortReason::Unreachable)
        });
    }
    for (id, g) in &mut state.groups {
        if grace {
            g.convert_drain_to_grace(other);
        } else if g.forget_flows(other) {
            effects.push(Effect::Drained(id.clone(), other, None));
        }
    }
    // A machine without power writes nothing. A node that shut down cleanly reports by itself
    // that it has stopped.
    let incarnation = state.incarnation(node).unwrap_or(0);
    if !left {
        for (id, storage) in &mut state.storage {
            if let Some(writer) = storage.unfenced.take_if(|writer| writer.node == other) {
                storage.claims.clear();
                let by = Tenure { node, incarnation, epoch: state.groups.get(id).map_or(0, |g| g.epoch) };
                effects.push(Effect::Fenced(id.clone(), writer, FenceProof::Owner { by, fences: "device".to_owned() }));
            }
        }
    }
    if let Some(v) = state.voters.get_mut(&other) {
        v.concluded = index;
    }
    effects
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{entry::VotersEntry, ids::Role};

    const A: VoterId = VoterId(1);
    const B: VoterId = VoterId(2);

    fn alone(node: VoterId, other: VoterId, incarnation: Incarnation) -> Entry {
        Entry::TieBreaker(TieBreakerEntry::Alone { node, other, incarnation, left: false, forced: false, grace: false })
    }

    fn formed() -> Vec<Entry> {
        let web = GroupId::new("web");
        vec![
            Entry::Configure { voters: vec![(A, Role::Node), (B, Role::Node)], groups: vec![web.clone()], lease_ns: 1 },
            Entry::Barrier { voter: A, incarnation: 1 },
            Entry::Barrier { voter: B, incarnation: 1 },
            Entry::Assign { group: web, epoch: 0, to: A, cause: Cause::Initial },
        ]
    }

    /// Applies the entries, and checks after each one that `tie_breaker_after` agrees with the
    /// state.
    fn apply(entries: &[Entry]) -> (State, Vec<bool>) {
        let (mut state, mut earlier, mut taken) = (State::default(), Vec::new(), Vec::new());
        for (entry, index) in entries.iter().zip(1..) {
            earlier.push(state.clone());
            taken.push(state.apply(index, entry).is_ok());
            for (applied, snapshot) in earlier.iter().enumerate() {
                let read = snapshot.tie_breaker_after((1..=index).zip(entries).skip(applied));
                assert_eq!(read, state.tie_breaker(), "after {entry:?}, with {applied} entries applied");
            }
        }
        (state, taken)
    }

    #[test]
    fn alone_takes_the_tie_breaker_and_revokes_the_peers_groups() {
        let entries = [formed(), vec![alone(B, A, 1)]].concat();
        let (state, _) = apply(&entries);
        assert_eq!(state.alone, Some(Alone { node: B, left: false, since: 5, changes: Changes::None }));
        let group = &state.groups[&GroupId::new("web")];
        assert_eq!((group.owner, group.epoch), (None, 2));
        assert_eq!(state.concluded(A), Some(5));
    }

    #[test]
    fn alone_does_not_survive_adding_and_removing_a_third_voter() {
        let (voter, step) = (VoterId(3), |last, what| Entry::Voters { last, what, reason: None });
        let there_and_back = vec![
            alone(B, A, 1),
            step(0, VotersEntry::Admit { voter, role: Role::Arbiter }),
            step(6, VotersEntry::Both),
            step(7, VotersEntry::Settled),
            step(7, VotersEntry::Vacate(voter)),
            alone(A, B, 1),
            step(9, VotersEntry::Settled),
        ];
        let (state, taken) = apply(&[formed(), there_and_back].concat());
        assert_eq!((state.tie_breaker().alone(), taken), (Some(A), vec![true; 11]));
    }

    #[test]
    fn alone_is_rejected_if_the_peer_has_restarted() {
        let started = Entry::Barrier { voter: A, incarnation: 2 };
        let (state, taken) = apply(&[formed(), vec![started, alone(B, A, 1)]].concat());
        assert_eq!((state.alone, taken.last()), (None, Some(&false)));
    }

    #[test]
    fn a_forced_alone_overrides_the_node_that_was_alone() {
        let word =
            TieBreakerEntry::Alone { node: A, other: B, incarnation: 1, left: false, forced: true, grace: false };
        let (state, taken) =
            apply(&[formed(), vec![alone(B, A, 1), Entry::TieBreaker(word), Entry::TieBreaker(word)]].concat());
        assert_eq!(taken[4..], [true, true, false]);
        assert_eq!(state.alone.map(|alone| alone.node), Some(A));
    }

    #[test]
    fn only_one_is_alone_until_both_are_a_pair_again() {
        let pair = Entry::TieBreaker(TieBreakerEntry::Pair);
        let entries = [formed(), vec![pair.clone(), alone(B, A, 1), alone(A, B, 1), pair, alone(A, B, 1)]].concat();
        let (state, taken) = apply(&entries);
        assert_eq!(taken[4..], [false, true, false, true, true]);
        assert_eq!(state.alone.map(|alone| alone.node), Some(A));
    }
}
