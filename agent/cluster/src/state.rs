//! The replicated state: voters, groups and owners. Every replica applies the same entries and gets
//! the same result.
//!
//! [`State::apply`] is a compare-and-set (docs/internals/safety.md, rules 4 to 7, 9 and 11). An
//! entry whose preconditions no longer hold is rejected, and changes nothing except
//! [`State::applied`]. The state is also the Raft snapshot.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{
    entry::{
        AbortReason, AdminFlag, Cause, DrainSummary, Entry, FenceProof, MoveReason, TieBreakerEntry, VotersEntry,
        Writer,
    },
    ids::{Epoch, GroupId, Incarnation, Index, Nanos, Role, VoterId},
    mutations::Mutations,
    refusal::Refusal,
};

mod admin_flags;
pub mod attributes;
mod conclusion;
mod directives;
mod ownership;
mod storage;
#[cfg(test)]
mod tests;
mod tie_breaker;
mod voters;

pub use admin_flags::StayReason;
pub use attributes::Attributes;
pub use directives::{Directives, TemporaryMove};
pub use storage::Storage;
pub use tie_breaker::{Alone, TieBreakerState};
pub use voters::{Change, MembershipPhase, OpenChange, VOTERS_MIN};

/// The result of applying the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// The voters, including one that is joining or leaving. See [`State::electorate`].
    pub voters: BTreeMap<VoterId, VoterState>,
    pub groups: BTreeMap<GroupId, GroupState>,
    /// The epochs of removed groups. A new group with the same name continues from there, so that
    /// no epoch ever decreases.
    pub retired: BTreeMap<GroupId, Epoch>,
    /// The lease duration that owners use. See [`State::longest_lease_ns`].
    pub lease_ns: Nanos,
    /// The index of the newest applied entry.
    pub applied: Index,
    /// The admin flags that are set.
    #[serde(default)]
    #[serde(rename = "switches")]
    pub admin_flags: BTreeSet<AdminFlag>,
    /// The groups that lost their owner while it was in maintenance, each with that node. They wait
    /// until its maintenance ends.
    #[serde(default)]
    pub waiting: BTreeMap<GroupId, VoterId>,
    /// The groups whose storage must be fenced (rule 11). A removed group stays here while it has
    /// an unfenced node or an outdated replica.
    #[serde(default)]
    pub storage: BTreeMap<GroupId, Storage>,
    #[serde(default, skip_serializing_if = "Directives::is_empty")]
    #[serde(rename = "standing")]
    pub directives: Directives,
    /// The last change of the membership or lease duration (rule 9).
    #[serde(default, skip_serializing_if = "Change::is_none")]
    pub change: Change,
    /// The removed voters, each with its last incarnation. An ID is never reused for another
    /// machine.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub former: BTreeMap<VoterId, Incarnation>,
    /// The attributes that OCF agents have stored.
    #[serde(default, skip_serializing_if = "Attributes::is_empty")]
    pub attributes: Attributes,
    /// The node of a two-node cluster that is alone (rule 12).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alone: Option<Alone>,
}

/// The replicated state of a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoterState {
    pub role: Role,
    /// The incarnation of the voter's last barrier, or 0 if it never had one.
    pub incarnation: Incarnation,
    /// The index of the voter's last barrier.
    pub barrier: Index,
    /// The index of the last conclusion about the voter, or 0 if there is none. This is every other
    /// voter's floor for it (rule 1).
    pub concluded: Index,
    /// Whether the voter is in standby mode, and should own nothing.
    pub standby: bool,
}

/// The replicated state of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupState {
    /// Increases by one whenever the group gets another owner, or a conclusion leaves it without
    /// one.
    pub epoch: Epoch,
    /// The node that may serve the group.
    pub owner: Option<VoterId>,
    /// Why the owner last changed.
    pub cause: Cause,
    /// The reason for the last change of owner, if that was a planned move.
    #[serde(default, skip_serializing_if = "MoveReason::is_unsaid")]
    pub reason: MoveReason,
    /// The index of the entry that last changed the owner.
    pub since: Index,
    /// The planned move in progress.
    pub movement: Option<Movement>,
    /// The node that still serves flows from before the last planned move (rule 7). It is never the
    /// owner.
    #[serde(default)]
    pub drain: Option<VoterId>,
}

/// A planned move that has been prepared, and has not yet been diverted or aborted (rule 7).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Movement {
    /// The index of the move's `Prepare` entry.
    pub id: Index,
    /// The owner.
    pub from: VoterId,
    /// The target.
    pub to: VoterId,
    /// The owner's incarnation at the `Prepare`.
    pub from_incarnation: Incarnation,
    /// The target's incarnation at the `Prepare`.
    pub to_incarnation: Incarnation,
    /// Whether the target has reported that it is ready to receive.
    pub ready: bool,
    /// Whether the target has reported that it can steer.
    #[serde(default)]
    pub steers: bool,
    #[serde(default, skip_serializing_if = "MoveReason::is_unsaid")]
    pub reason: MoveReason,
}

impl Movement {
    /// Whether `voter` is the owner or the target of the move.
    pub fn involves(&self, voter: VoterId) -> bool {
        self.from == voter || self.to == voter
    }
}

/// What an applied entry changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The cluster has been formed.
    Formed,
    Created(GroupId),
    Removed(GroupId),
    /// A voter's barrier has been applied.
    Started(VoterId, Incarnation),
    /// A round about a node has ended.
    Concluded {
        node: VoterId,
        /// Whether the node has lost its groups.
        lost: bool,
    },
    /// A group's owner has changed.
    Owner {
        group: GroupId,
        /// The group's current epoch.
        epoch: Epoch,
        from: Option<VoterId>,
        to: Option<VoterId>,
        cause: Cause,
    },
    /// A planned move has begun, or its target has become ready.
    Moving(GroupId),
    /// A planned move to the node has ended without a change of owner.
    Abandoned(GroupId, VoterId, AbortReason),
    /// A drain on the node has ended.
    Drained(GroupId, VoterId, Option<DrainSummary>),
    /// A node has been put into standby mode (`true`), or taken out.
    Standby(VoterId, bool),
    /// An admin flag has been set (`true`) or cleared.
    AdminFlagChanged(AdminFlag, bool),
    /// A directive has been issued or ended.
    Directive(super::entry::Directive),
    /// A node that had lost a group can no longer write to the group's storage.
    Fenced(GroupId, Writer, FenceProof),
    /// A node's replica of a group's storage has become outdated (`true`), or has caught up.
    Outdated(GroupId, VoterId, bool),
    /// A step of a change to the membership or the lease duration has been applied.
    Voters(VotersEntry),
    /// One node of a two-node cluster is now alone, or the two are a pair again.
    TieBreaker(TieBreakerEntry),
}

impl State {
    /// Applies the entry at `index`. A rejected entry changes nothing except `applied`.
    pub fn apply(&mut self, index: Index, entry: &Entry) -> Result<Vec<Effect>, Refusal> {
        self.apply_with(index, entry, Mutations::default())
    }

    /// Skips one of Raft's blank or membership entries.
    pub fn skip(&mut self, index: Index) {
        self.applied = index;
    }

    /// Like [`State::apply`], with the simulation's mutations.
    pub(super) fn apply_with(
        &mut self,
        index: Index,
        entry: &Entry,
        mutations: Mutations,
    ) -> Result<Vec<Effect>, Refusal> {
        self.applied = index;
        match entry {
            Entry::Configure { voters, groups, lease_ns } => self.configure(voters, groups, *lease_ns),
            Entry::Barrier { voter, incarnation } => self.barrier(index, *voter, *incarnation),
            Entry::Conclude { node, last, promised, verdict } => {
                self.conclude(index, *node, *last, promised, verdict, mutations)
            }
            Entry::Release { group, epoch, node, incarnation, reason } => {
                let effects = self.release(index, group, *epoch, *node, *incarnation, *reason)?;
                self.forget_claims(group);
                Ok(effects)
            }
            Entry::ReleaseTo { group, epoch, node, incarnation, reason, to } => {
                let mut effects = self.release(index, group, *epoch, *node, *incarnation, *reason)?;
                self.forget_claims(group);
                // An admin flag that was set after the successor was chosen may forbid the
                // assignment. The group then has no owner for now.
                effects.extend(self.assign(index, group, *epoch, *to, *reason).unwrap_or_default());
                Ok(effects)
            }
            Entry::Assign { group, epoch, to, cause } => self.assign(index, group, *epoch, *to, *cause),
            Entry::Prepare { group, epoch, to, to_incarnation, reason } => {
                self.prepare(index, group, *epoch, (*to, *to_incarnation), *reason)
            }
            Entry::Ready { group, epoch, movement, to_incarnation, steers } => {
                self.ready(group, *epoch, *movement, *to_incarnation, *steers)
            }
            Entry::Diverted { group, epoch, movement, from_incarnation, steers } => {
                let (movement, from_incarnation, steers) = (*movement, *from_incarnation, *steers);
                let diversion = ownership::Diversion { movement, from_incarnation, steers };
                self.diverted(index, group, *epoch, diversion, mutations)
            }
            Entry::Drained { group, epoch, node, summary } => self.drained(group, *epoch, *node, *summary),
            Entry::Abandon { group, epoch, movement, why } => self.abandon(group, *epoch, *movement, *why),
            Entry::Standby { node, on } => self.standby(*node, *on),
            Entry::AdminFlag { what, on } => self.apply_admin_flag(what, *on),
            Entry::Directive(what) => self.apply_directive(what),
            Entry::Attribute(what) => self.apply_attribute(what),
            Entry::Storage { group, what } => self.apply_storage(index, group, what, mutations),
            Entry::Voters { last, what } => self.change_voters(index, *last, *what, mutations),
            Entry::TieBreaker(what) => self.apply_tie_breaker(index, *what),
        }
    }

    /// Returns the index of the last conclusion about `voter`, or `None` for an unknown voter.
    pub fn concluded(&self, voter: VoterId) -> Option<Index> {
        self.voters.get(&voter).map(|v| v.concluded)
    }

    /// Returns the incarnation on record, or `None` for an unknown voter.
    pub fn incarnation(&self, voter: VoterId) -> Option<Incarnation> {
        self.voters.get(&voter).map(|v| v.incarnation)
    }

    /// Whether `voter` owns a group.
    pub fn owns_any(&self, voter: VoterId) -> bool {
        self.groups.values().any(|g| g.owner == Some(voter))
    }

    /// Returns the number of groups that `voter` owns.
    pub fn owned(&self, voter: VoterId) -> usize {
        self.groups.values().filter(|g| g.owner == Some(voter)).count()
    }

    /// Returns the groups that a conclusion about `node` must list: those that it owns, and those
    /// that are moving from or to it.
    pub fn groups_involving(&self, node: VoterId) -> impl Iterator<Item = (&GroupId, &GroupState)> {
        self.groups.iter().filter(move |(_, g)| g.owner == Some(node) || g.movement.is_some_and(|m| m.involves(node)))
    }

    fn configure(
        &mut self,
        voters: &[(VoterId, Role)],
        groups: &[GroupId],
        lease_ns: Nanos,
    ) -> Result<Vec<Effect>, Refusal> {
        let named: BTreeMap<VoterId, Role> = voters.iter().copied().collect();
        let valid = |v: &VoterId| (1..=VoterId::MAX).contains(&v.0);
        if named.is_empty() || named.len() != voters.len() || !named.keys().all(valid) {
            return Err(Refusal::VotersInvalid);
        }
        let mut effects = Vec::new();
        if self.voters.is_empty() {
            let fresh = |role| VoterState { role, incarnation: 0, barrier: 0, concluded: 0, standby: false };
            self.voters = named.into_iter().map(|(v, role)| (v, fresh(role))).collect();
            self.lease_ns = lease_ns;
            effects.push(Effect::Formed);
        } else if !self.voters.iter().map(|(v, s)| (*v, s.role)).eq(named) {
            return Err(Refusal::VotersDiffer);
        } else if self.lease_ns != lease_ns {
            return Err(Refusal::LeaseDiffers);
        }
        let wanted: BTreeSet<&GroupId> = groups.iter().collect();
        let gone: Vec<GroupId> = self
            .groups
            .iter()
            .filter(|(id, g)| g.owner.is_none() && !wanted.contains(id))
            .map(|(id, _)| id.clone())
            .collect();
        for id in gone {
            if let Some(g) = self.groups.remove(&id) {
                self.retired.insert(id.clone(), g.epoch);
            }
            self.forget_admin_flags(&id);
            self.forget_storage(&id);
            self.forget_group_directives(&id);
            effects.push(Effect::Removed(id));
        }
        for id in wanted {
            if !self.groups.contains_key(id) {
                let epoch = self.retired.remove(id).unwrap_or(0);
                let (cause, reason) = (Cause::Initial, MoveReason::default());
                let group = GroupState { epoch, owner: None, cause, reason, since: 0, movement: None, drain: None };
                self.groups.insert(id.clone(), group);
                effects.push(Effect::Created(id.clone()));
            }
        }
        Ok(effects)
    }

    fn barrier(&mut self, index: Index, voter: VoterId, incarnation: Incarnation) -> Result<Vec<Effect>, Refusal> {
        let v = self.voters.get_mut(&voter).ok_or(Refusal::UnknownVoter(voter))?;
        if incarnation <= v.incarnation {
            return Err(Refusal::StaleIncarnation(voter));
        }
        v.incarnation = incarnation;
        v.barrier = index;
        Ok(vec![Effect::Started(voter, incarnation)])
    }

    fn standby(&mut self, node: VoterId, on: bool) -> Result<Vec<Effect>, Refusal> {
        self.check_is_node(node)?;
        let v = self.voters.get_mut(&node).ok_or(Refusal::UnknownVoter(node))?;
        v.standby = on;
        Ok(vec![Effect::Standby(node, on)])
    }

    fn group(&self, id: &GroupId, epoch: Epoch) -> Result<&GroupState, Refusal> {
        let g = self.groups.get(id).ok_or_else(|| Refusal::UnknownGroup(id.clone()))?;
        if g.epoch == epoch { Ok(g) } else { Err(Refusal::OtherEpoch(id.clone())) }
    }

    fn group_mut(&mut self, id: &GroupId, epoch: Epoch) -> Result<&mut GroupState, Refusal> {
        let g = self.groups.get_mut(id).ok_or_else(|| Refusal::UnknownGroup(id.clone()))?;
        if g.epoch == epoch { Ok(g) } else { Err(Refusal::OtherEpoch(id.clone())) }
    }

    fn movement(&self, id: &GroupId, epoch: Epoch, movement: Index) -> Result<Movement, Refusal> {
        let g = self.group(id, epoch)?;
        g.movement.filter(|m| m.id == movement).ok_or_else(|| Refusal::OtherMovement(id.clone()))
    }

    fn check_incarnation(&self, voter: VoterId, incarnation: Incarnation) -> Result<(), Refusal> {
        let on_record = self.incarnation(voter).ok_or(Refusal::UnknownVoter(voter))?;
        if on_record == incarnation && incarnation != 0 { Ok(()) } else { Err(Refusal::StaleIncarnation(voter)) }
    }

    fn check_is_node(&self, voter: VoterId) -> Result<(), Refusal> {
        let v = self.voters.get(&voter).ok_or(Refusal::UnknownVoter(voter))?;
        if v.role == Role::Node { Ok(()) } else { Err(Refusal::NotANode(voter)) }
    }
}
