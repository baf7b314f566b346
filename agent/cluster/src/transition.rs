//! The lifecycle of the groups on this node: gate, start, stop, release and planned moves
//! (docs/internals/safety.md, rules 5 to 8).
//!
//! ```text
//! Unknown ─Stop(0)─► Stopping ─stopped─► Stopped ─owner: gate opens, Start─► Starting ─► Running
//!                       ▲                 │                                     ▲ │         │
//!                       │                 └─planned move to here─► Receiving ───┘ │         │
//!                       │                            ▲ └─aborted──► Stop          │         │
//!                       │  a move back, or owner again └───────── Draining ◄──────┴─move away
//!                       ├──────────── the flows have ended: gate closes ─┘        │         │
//!                       └───── no longer owner in this epoch: gate closes, Stop ──┴─────────┘
//! ```
//!
//! If another node may still write to the group's storage, the owner waits in Fencing, between
//! Stopped and Starting. After a failover with a grace period, the old owner stops without resetting
//! its connections, and goes from Stopped to Draining (rule 13).

use std::collections::BTreeMap;

use crate::{
    backoff::Occurrences,
    command::{Command, Electorate, GateRole, ReceiveFailure},
    entry::{Cause, DrainSummary, Writer},
    health::{
        assessment::{Assessment, Assessments, Situation, assess},
        overload::Overload,
        table::Table,
    },
    ids::{Epoch, GroupId, Index, Nanos, Role, VoterId},
    mutations::Mutation,
    placement,
    step::{context::Context, output::StepOutput},
    storage_right::StorageRight,
};

mod connections;
mod local;
mod refusal;
mod release;
mod storage;
#[cfg(test)]
pub(crate) mod tests;

use super::reachability::Reachability;
use local::{Actions, LocalGroup, Stage};
pub use storage::PendingFence;

/// The state of all groups on this node.
#[derive(Clone, Debug, Default)]
pub(super) struct Transitions {
    groups: BTreeMap<GroupId, LocalGroup>,
    /// The gates adopted from the previous agent, until the first step after the barrier (rule 10).
    adopted: BTreeMap<GroupId, (Epoch, GateRole)>,
    /// Whether clients can reach this node.
    pub(super) reachability: Reachability,
    /// The last published gate index.
    published: Index,
    /// The electorate that was last passed to the BPF programs (rule 9).
    electorate: Option<Electorate>,
}

impl Transitions {
    pub(super) fn new(adopted: BTreeMap<GroupId, (Epoch, GateRole)>) -> Self {
        Self { adopted, ..Self::default() }
    }

    /// Records that the adopted gates have been closed.
    pub(super) fn forget_adopted(&mut self) {
        self.adopted.clear();
    }

    /// Reconciles the gates and resources with the state. Gate changes come first, then the gate
    /// index, then everything else.
    pub(super) fn step(
        &mut self,
        ctx: &Context<'_>,
        assessments: &Assessments,
        shutting_down: bool,
        out: &mut StepOutput<'_>,
    ) {
        // A machine that no longer votes owns nothing, so whatever is left here is closed and
        // stopped. However, a replayed log may not have reached this machine's admission yet.
        // Adopted gates therefore stay unchanged until the barrier is applied or the restart helper
        // exits (rule 10).
        let removed = ctx.is_non_member() && self.adopted.is_empty();
        let acts = ctx.started() || removed || ctx.mutated(Mutation::SkipOwnerBarrier);
        if !acts || ctx.state.voters.is_empty() {
            return;
        }
        for id in ctx.state.groups.keys() {
            if !self.groups.contains_key(id) && ctx.settings.may_run(id) {
                self.groups.insert(id.clone(), LocalGroup::default());
            }
        }
        self.groups.retain(|id, local| local.stage != Stage::Stopped || ctx.state.groups.contains_key(id));
        let mut actions = Actions::default();
        for (id, (epoch, role)) in std::mem::take(&mut self.adopted) {
            self.groups.entry(id.clone()).or_default().adopt(ctx, &id, epoch, role, &mut actions);
        }
        let healthy = Assessment::default();
        let unplaceable = placement::unplaceable_groups(ctx);
        for (id, local) in &mut self.groups {
            if unplaceable.contains(id) {
                local.unplaceable_since.get_or_insert(ctx.now);
            } else {
                local.unplaceable_since = None;
            }
            local.step(ctx, id, assessments.get(id).unwrap_or(&healthy), shutting_down, &mut actions, out);
        }
        self.release_unconfigured_groups(ctx, &mut actions);
        let Actions { closes, opens, proposals, starts, stops } = actions;
        closes.into_iter().for_each(|c| out.push(c));
        let electorate = ctx.electorate();
        if self.electorate.replace(electorate) != Some(electorate) {
            out.push(Command::SetElectorate(electorate));
        }
        opens.into_iter().for_each(|c| out.push(c));
        if ctx.state.applied > self.published {
            self.published = ctx.state.applied;
            out.push(Command::SetGateIndex(self.published));
        }
        for entry in proposals {
            out.propose(entry);
        }
        starts.into_iter().chain(stops).for_each(|c| out.push(c));
    }

    /// Releases the groups that this node owns in the log but is not configured to run. Their gates
    /// were never open.
    fn release_unconfigured_groups(&self, ctx: &Context<'_>, actions: &mut Actions) {
        for (id, group) in &ctx.state.groups {
            if group.owner == Some(ctx.me()) && !self.groups.contains_key(id) {
                actions.proposals.extend(release::release_entry(ctx, id, group.epoch, Cause::Resource, false));
            }
        }
    }

    /// Records that the group's resources are running. Returns whether the report matched the
    /// current stage.
    pub(super) fn started(&mut self, id: &GroupId, epoch: Epoch) -> bool {
        self.advance(id, Stage::Starting(epoch), Stage::Running(epoch))
    }

    /// Records that the group's resources have stopped. Returns whether the report matched the
    /// current stage.
    pub(super) fn stopped(&mut self, id: &GroupId, epoch: Epoch) -> bool {
        self.advance(id, Stage::Stopping(epoch), Stage::Stopped)
    }

    /// Records that the resources are ready to receive for a planned move.
    pub(super) fn received(&mut self, id: &GroupId, movement: Index) {
        if let Some(Stage::Receiving { movement: m, ready, .. }) = self.groups.get_mut(id).map(|l| &mut l.stage) {
            *ready |= *m == movement;
        }
    }

    /// Records that the resources cannot receive. This node refuses the group for a while, and the
    /// leader aborts the move.
    ///
    /// The reason is reported for the same time, even if the executor finds the group ready again
    /// immediately, because a planned move has stricter requirements.
    pub(super) fn receive_failed(&mut self, now: Nanos, id: &GroupId, movement: Index, failure: ReceiveFailure) {
        if let Some(local) = self.groups.get_mut(id) {
            local.refuse_move(now, movement, failure);
        }
    }

    /// Records that the draining flows have ended.
    pub(super) fn drained(&mut self, id: &GroupId, epoch: Epoch, summary: DrainSummary) {
        if let Some(Stage::Draining { epoch: e, over }) = self.groups.get_mut(id).map(|l| &mut l.stage)
            && *e == epoch
        {
            *over = Some(local::DrainEnd(Some(summary)));
        }
    }

    /// Returns the groups that could not be received here a moment ago, each with the reason.
    pub(super) fn receive_failures(&self, now: Nanos) -> Vec<(&GroupId, &ReceiveFailure)> {
        let mut failures = Vec::new();
        for (id, local) in &self.groups {
            if let Some((until, failure)) = &local.receive_failure
                && now < *until
            {
                failures.push((id, failure));
            }
        }
        failures
    }

    /// Assesses each group that this node may run.
    pub(super) fn assess(&self, ctx: &Context<'_>, conditions: &Table) -> Assessments {
        let mut assessments = Assessments::new();
        if ctx.settings.role == Role::Arbiter {
            return assessments;
        }
        for group in ctx.settings.groups.iter().filter(|group| group.allows(ctx.me())) {
            let is_running = self.groups.get(&group.id).is_some_and(|local| matches!(local.stage, Stage::Running(_)));
            let reachability = self.reachability.of(&group.id);
            let assessment = assess(&Situation { ctx, group, conditions, reachability, is_running });
            if assessment != Assessment::default() {
                assessments.insert(group.id.clone(), assessment);
            }
        }
        assessments
    }

    fn advance(&mut self, id: &GroupId, from: Stage, to: Stage) -> bool {
        let local = self.groups.get_mut(id).filter(|l| l.stage == from);
        local.map(|l| l.stage = to).is_some()
    }

    /// Records that the group failed to start or failed while running. This node releases it, and
    /// refuses it for a while. With `retries`, the refusal ends early if no other node can take the
    /// group.
    pub(super) fn failed(&mut self, now: Nanos, id: &GroupId, epoch: Epoch, refused_for: Nanos, retries: bool) -> bool {
        let ours = |l: &&mut LocalGroup| l.stage == Stage::Starting(epoch) || l.stage == Stage::Running(epoch);
        let Some(local) = self.groups.get_mut(id).filter(ours) else {
            return false;
        };
        local.refused_until = now.saturating_add(refused_for);
        local.failed = retries.then(|| Occurrences::record(local.failed, now, refused_for));
        if local.released.is_none_or(|(e, _)| e != epoch) {
            local.released = Some((epoch, Cause::Resource));
        }
        true
    }

    /// Clears the group's failures on this node. Returns whether the node was refusing the group
    /// because of them.
    pub(super) fn cleanup(&mut self, now: Nanos, id: &GroupId) -> bool {
        let Some(local) = self.groups.get_mut(id) else { return false };
        local.failed = None;
        let refused = local.refused_until > now;
        local.refused_until = local.refused_until.min(now);
        refused
    }

    /// Returns the groups that this node currently refuses.
    pub(super) fn refused_groups(&self, ctx: &Context<'_>) -> Vec<GroupId> {
        let refused = |id: &&GroupId| self.groups.get(*id).is_none_or(|l| l.refuses(ctx.now));
        ctx.state.groups.keys().filter(refused).cloned().collect()
    }

    /// Returns the refused groups that this node can have again as soon as they have stopped.
    pub(super) fn briefly_stopping(&self, ctx: &Context<'_>) -> Vec<GroupId> {
        self.groups.iter().filter(|(id, local)| local.is_briefly_stopping(ctx, id)).map(|(id, _)| id.clone()).collect()
    }

    pub(super) fn overloads(&self) -> Vec<(GroupId, Overload)> {
        self.groups.iter().filter_map(|(id, local)| Some((id.clone(), local.overload.state()?))).collect()
    }

    /// Returns the groups that could not be stopped here in time.
    pub(super) fn cannot_stop(&self) -> Vec<GroupId> {
        self.groups.iter().filter(|(_, local)| local.is_stuck).map(|(id, _)| id.clone()).collect()
    }

    /// Returns the groups whose resources are running here in the current epoch.
    pub(super) fn running(&self) -> impl Iterator<Item = &GroupId> {
        self.groups.iter().filter(|(_, l)| matches!(l.stage, Stage::Running(e) if l.serves(e))).map(|(id, _)| id)
    }

    /// Whether this node has released or diverted a group, and the log does not show that yet.
    pub(super) fn has_unserved_group(&self, ctx: &Context<'_>) -> bool {
        let mut owned = ctx.state.groups.iter().filter(|(_, group)| group.owner == Some(ctx.me()));
        owned.any(|(id, group)| {
            self.groups.get(id).is_none_or(|local| !local.serves(group.epoch) && local.stage != Stage::Stopping(0))
        })
    }

    /// Prepares for a group that a reload has added while this node owns it in `epoch`. The node
    /// may have proposed to release that epoch, so its gate must stay closed (rule 6).
    pub(super) fn keep_released(&mut self, id: &GroupId, epoch: Epoch) {
        self.groups.entry(id.clone()).or_default().released = Some((epoch, Cause::Resource));
    }

    /// Closes every gate, for an agent that cannot continue.
    pub(super) fn close_all(&mut self) -> Vec<Command> {
        let mut actions = Actions::default();
        for (id, local) in &mut self.groups {
            local.set_gate(id, None, &mut actions);
        }
        actions.closes
    }

    /// Whether no gate is open and no resource is running here.
    pub(super) fn idle(&self) -> bool {
        self.groups.values().all(|l| l.gate.is_none() && l.stage == Stage::Stopped)
    }

    /// Records whether the group's fences have verified that `writer` no longer writes.
    pub(super) fn fenced(&mut self, now: Nanos, id: &GroupId, writer: Writer, outcome: Result<String, String>) {
        if let Some(fencing) = self.groups.get_mut(id).and_then(|local| local.fencing.as_mut()) {
            fencing.finish(now, writer, outcome);
        }
    }

    /// Records that a replica has caught up, as observed after the entry `since` marked it as
    /// outdated.
    pub(super) fn caught_up(&mut self, id: &GroupId, replica: VoterId, since: Index) {
        if let Some(local) = self.groups.get_mut(id) {
            local.caught_up.insert(replica, since);
        }
    }

    /// Returns the fence that must complete before the group starts here.
    pub(super) fn pending_fence(&self, id: &GroupId) -> Option<PendingFence> {
        Some(self.groups.get(id)?.fencing.as_ref()?.pending())
    }

    /// Returns this node's right to the storage of some groups.
    pub(super) fn storage_right<'g>(
        &self,
        ctx: &Context<'_>,
        groups: impl IntoIterator<Item = &'g GroupId>,
    ) -> StorageRight {
        let right = |id| match self.groups.get(id) {
            Some(local) => storage::right(ctx, id, local.stage, local.is_stuck),
            None => storage::right_to_leftovers(ctx, id),
        };
        groups.into_iter().map(right).max().unwrap_or(StorageRight::Idle)
    }

    /// See [`storage::may_use`].
    pub(super) fn may_use(&self, id: &GroupId, epoch: Epoch) -> bool {
        self.groups.get(id).is_some_and(|local| storage::may_use(local.stage, epoch))
    }
}
