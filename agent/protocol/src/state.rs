//! The replicated state: voters, groups and owners. Every replica applies the same entries and gets
//! the same result.
//!
//! [`State::apply`] is a compare-and-set (docs/internals/safety.md, rules 4 to 7, 9 and 11). An
//! entry whose preconditions no longer hold is rejected, and changes nothing except
//! [`State::applied`] and [`State::commands`]. The state is also the Raft snapshot.
//!
//! This file has the state and its queries. Each submodule has the functions that apply one kind of
//! entry, and the types that these entries change.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    entry::{AdminFlag, Entry, Scope, Writer},
    ids::{Epoch, GroupId, Incarnation, Index, Nanos, Role, VoterId},
    mutations::Mutations,
    refusal::Refusal,
    replication::ReplicaSet,
    timing::majority,
};

mod admin_flags;
mod apply;
pub mod attributes;
mod commands;
mod conclusion;
mod directives;
mod effect;
mod group;
mod ownership;
mod replacement;
mod replication;
mod revisions;
mod storage;
#[cfg(test)]
mod tests;
mod tie_breaker;
mod voters;

pub use admin_flags::StayReason;
pub use attributes::Attributes;
pub use commands::{CommandRecord, Commands};
pub use directives::{Directives, TemporaryMove};
pub use effect::Effect;
pub use group::{GroupState, Movement};
pub use replacement::REPLACEMENT_STEP;
pub use revisions::Revisions;
pub use storage::Storage;
pub use tie_breaker::{Alone, Changes, TieBreakerState};
pub use voters::{Change, EarlierFloors, MembershipPhase, OpenChange, VOTERS_MIN, VoterState};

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
    /// The delay for which an adaptive lease is long.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_reason: Option<crate::adaptation::Delay>,
    /// See [`State::floor`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier_floors: Option<EarlierFloors>,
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
    /// The replica sets of each group, by resource (rule 14). Those of a removed group are kept.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub replication: BTreeMap<GroupId, BTreeMap<String, ReplicaSet>>,
    #[serde(default, skip_serializing_if = "Directives::is_empty")]
    #[serde(rename = "standing")]
    pub directives: Directives,
    /// The last change of the membership or lease duration (rule 9).
    #[serde(default, skip_serializing_if = "Change::is_none")]
    pub change: Change,
    /// The removed voters, each with its last incarnation.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub former: BTreeMap<VoterId, Incarnation>,
    /// The IDs that were given to another machine, each with the incarnation that the last
    /// replacement skipped to. Lower ones belong to earlier machines.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub replaced: BTreeMap<VoterId, Incarnation>,
    #[serde(default, skip_serializing_if = "Revisions::is_empty")]
    pub revisions: Revisions,
    #[serde(default, skip_serializing_if = "Commands::is_empty")]
    pub commands: Commands,
    /// The attributes that OCF agents have stored.
    #[serde(default, skip_serializing_if = "Attributes::is_empty")]
    pub attributes: Attributes,
    /// The node of a two-node cluster that is alone (rule 12).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alone: Option<Alone>,
}

impl State {
    /// Applies the entry at `index`. A rejected entry changes nothing except `applied` and the
    /// record of its command.
    pub fn apply(&mut self, index: Index, entry: &Entry) -> Result<Vec<Effect>, Refusal> {
        self.apply_with(index, entry, Mutations::default())
    }

    /// Like [`State::apply`], with the simulation's mutations.
    pub fn apply_with(&mut self, index: Index, entry: &Entry, mutations: Mutations) -> Result<Vec<Effect>, Refusal> {
        let effects = apply::apply(self, index, entry, mutations)?;
        if let Some(alone) = &mut self.alone {
            alone.changes = alone.changes.max(Changes::of(entry));
        }
        Ok(effects)
    }

    /// Skips one of Raft's blank or membership entries.
    pub fn skip(&mut self, index: Index) {
        self.applied = index;
    }

    /// Returns the index of the last conclusion about `voter`, or `None` for an unknown voter.
    pub fn concluded(&self, voter: VoterId) -> Option<Index> {
        self.voters.get(&voter).map(|v| v.concluded)
    }

    /// Returns the gate index from which `voter` is acknowledged (rule 1). This is the last conclusion
    /// about it that was not a change of the lease duration.
    pub fn floor(&self, voter: VoterId) -> Option<Index> {
        let concluded = self.concluded(voter)?;
        match &self.earlier_floors {
            Some(earlier) if earlier.change == concluded => Some(*earlier.floors.get(&voter).unwrap_or(&concluded)),
            _ => Some(concluded),
        }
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
            .filter(|(_, phase)| *phase != MembershipPhase::Leaving && !phase.is_replacement())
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
        let Some((voter, phase)) = self.change.changing_voter().filter(|(_, phase)| !phase.is_replacement()) else {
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

    /// Returns the Raft voters, which exclude one that is only admitted or is being replaced.
    pub fn members(&self) -> impl Iterator<Item = VoterId> {
        let joins = self
            .change
            .changing_voter()
            .filter(|(_, phase)| *phase == MembershipPhase::Admitted || phase.is_replacement())
            .map(|(voter, _)| voter);
        self.voters.keys().copied().filter(move |voter| Some(*voter) != joins)
    }

    /// Whether the voter is joining or leaving, and therefore may own nothing.
    pub fn is_joining_or_leaving(&self, voter: VoterId) -> bool {
        self.change.changing_voter().is_some_and(|(changing, _)| changing == voter)
    }

    /// Whether the voter's removal has begun and is not settled.
    pub fn is_leaving(&self, voter: VoterId) -> bool {
        matches!(self.change.changing_voter(), Some((leaving, MembershipPhase::Leaving | MembershipPhase::Vacating)) if leaving == voter)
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
        let serves = |g: &GroupState| {
            g.owner == Some(voter) || g.drain == Some(voter) || g.movement.is_some_and(|m| m.involves(voter))
        };
        let writes = |s: &Storage| s.unfenced.is_some_and(|writer| writer.node == voter);
        if self.groups.values().any(serves) || self.storage.values().any(writes) {
            return Err(Refusal::StillNeeded(voter));
        }
        Ok(())
    }

    /// Returns who has the tie-breaker in this state.
    pub fn tie_breaker(&self) -> TieBreakerState {
        TieBreakerState::of(self)
    }

    /// Returns who has the tie-breaker after these entries, which follow this state in a log.
    pub fn tie_breaker_after<'a>(&self, entries: impl Iterator<Item = (Index, &'a Entry)> + Clone) -> TieBreakerState {
        // Only the full state shows whether a pair begins or ends. That is rare, and this function
        // runs for every request from a peer, so the state is cloned only then.
        if entries.clone().any(|(_, entry)| matches!(entry.action(), Entry::Configure { .. } | Entry::Voters { .. })) {
            let mut state = self.clone();
            entries.for_each(|(index, entry)| drop(state.apply(index, entry)));
            return state.tie_breaker();
        }
        let mut tie_breaker = self.tie_breaker();
        entries.for_each(|(_, entry)| tie_breaker.apply(entry));
        tie_breaker
    }

    /// Returns the node that is alone, if `me` is the other node of the pair.
    pub fn peer_running_alone(&self, me: VoterId) -> Option<VoterId> {
        let pair = self.pair().filter(|pair| pair.contains(&me));
        self.alone.map(|alone| alone.node).filter(|node| *node != me && pair.is_some())
    }

    /// Whether an operator has stopped the group, so that it must have no owner.
    pub fn stopped(&self, group: &GroupId) -> bool {
        self.is_on(|| AdminFlag::Stopped(group.clone()))
    }

    /// Whether everything of the group must stop on every node, because the group or the cluster is
    /// stopped.
    pub fn must_stop(&self, group: &GroupId) -> bool {
        self.directives.cluster_stopped || self.stopped(group)
    }

    /// Returns why the group is in maintenance, if it is. Nothing of it is then moved, restarted or
    /// stopped automatically.
    pub fn maintenance(&self, group: &GroupId) -> Option<StayReason> {
        let owner = self.groups.get(group).and_then(|g| g.owner).or_else(|| self.waiting.get(group).copied());
        if self.is_on(|| AdminFlag::Maintenance(Scope::Cluster)) {
            Some(StayReason::Cluster)
        } else if self.is_on(|| AdminFlag::Maintenance(Scope::Group(group.clone()))) {
            Some(StayReason::Group)
        } else {
            owner.filter(|node| self.in_maintenance(*node)).map(StayReason::Owner)
        }
    }

    /// Returns why the group must not be given to any node.
    pub fn stay_reason(&self, group: &GroupId) -> Option<StayReason> {
        if self.stopped(group) {
            Some(StayReason::Stopped)
        } else if self.directives.cluster_stopped {
            Some(StayReason::ClusterStopped)
        } else {
            self.maintenance(group)
        }
    }

    /// Whether the node itself is in maintenance, so that nothing is moved to it.
    pub fn in_maintenance(&self, node: VoterId) -> bool {
        self.is_on(|| AdminFlag::Maintenance(Scope::Node(node)))
    }

    /// Returns the group's resources that are neither started nor stopped.
    pub fn unmanaged(&self, group: &GroupId) -> BTreeSet<String> {
        let named = self.admin_flags.iter().filter_map(|flag| match flag {
            AdminFlag::Unmanaged(of, resource) if of == group => Some(resource.clone()),
            _ => None,
        });
        named.collect()
    }

    fn is_on(&self, flag: impl FnOnce() -> AdminFlag) -> bool {
        !self.admin_flags.is_empty() && self.admin_flags.contains(&flag())
    }

    /// Checks that no admin flag forbids giving the group to the node.
    fn check_admin_flags(&self, group: &GroupId, to: VoterId) -> Result<(), Refusal> {
        if self.stay_reason(group).is_some() || self.in_maintenance(to) {
            return Err(Refusal::StoppedOrInMaintenance(group.clone()));
        }
        Ok(())
    }

    /// Whether an operator has banned the group from the node.
    pub fn banned(&self, group: &GroupId, node: VoterId) -> bool {
        self.directives.bans.get(group).is_some_and(|nodes| nodes.contains_key(&node))
    }

    /// Returns the node that must be fenced before the group's owner may start it.
    pub fn unfenced(&self, group: &GroupId) -> Option<Writer> {
        self.storage.get(group)?.unfenced
    }

    /// Whether the node's replica of the group's storage or database is outdated.
    pub fn outdated(&self, group: &GroupId, node: VoterId) -> bool {
        let is_node = || self.check_is_node(node).is_ok();
        self.outdated_since(group, node).is_some()
            || self.replica_sets(group).any(|set| !set.current.contains(&node) && is_node())
    }

    /// Returns the index of the last entry that marked the replica as outdated.
    pub fn outdated_since(&self, group: &GroupId, node: VoterId) -> Option<Index> {
        self.storage.get(group)?.outdated.get(&node).copied()
    }

    /// Checks that no outdated replica, membership change or admin flag forbids giving the group to
    /// the node.
    pub fn check_assignable(&self, group: &GroupId, to: VoterId) -> Result<(), Refusal> {
        if self.outdated(group, to) {
            return Err(Refusal::Outdated(group.clone(), to));
        }
        if self.is_joining_or_leaving(to) {
            return Err(Refusal::ChangeOpen);
        }
        self.check_admin_flags(group, to)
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

fn mask<'a>(voters: impl IntoIterator<Item = &'a VoterId>) -> u16 {
    voters.into_iter().fold(0, |mask, voter| mask | voter.bit())
}

fn count(mask: u16) -> usize {
    usize::try_from(mask.count_ones()).unwrap_or(0)
}
