//! The state of one group on this node, and what a step decides about it.

use std::collections::BTreeMap;

use super::{
    connections::{self, OnRelease},
    release::{disown, release_entry, unplaceable_timeout},
    storage,
};
use crate::{
    backoff::Occurrences,
    command::{Command, DrainKind, GateRole, ReceiveFailure},
    entry::{Cause, DrainSummary, Entry},
    failover::grace::GraceTimer,
    health::{assessment::Assessment, overload::OverloadMemory},
    ids::{Epoch, GroupId, Index, Nanos, VoterId},
    mutations::Mutation,
    reachability::departure::{Departure, DepartureTimer},
    replication::claims::ClaimWatch,
    state::{GroupState, Movement},
    step::{context::Context, output::StepOutput},
};

#[derive(Clone, Debug, Default)]
pub(super) struct LocalGroup {
    pub(super) stage: Stage,
    /// The epoch and role of the gate, or `None` while it is closed.
    pub(super) gate: Option<(Epoch, GateRole)>,
    /// The released epoch and the cause. This incarnation never opens the gate for that epoch again
    /// (rule 6).
    pub(super) released: Option<(Epoch, Cause)>,
    /// What the release of the current epoch does to the connections.
    pub(super) on_release: OnRelease,
    drain_kind: DrainKind,
    /// Whether the gate drains only TCP connections.
    only_tcp: bool,
    grace: GraceTimer,
    claims: ClaimWatch,
    departure: DepartureTimer,
    pub(super) overload: OverloadMemory,
    /// The move for which the gate accepts no new flows (rule 7), and whether it forwards them.
    diverting: Option<(Index, bool)>,
    /// The move for which the resources' state has been exported.
    exported: Option<Index>,
    /// Until when the last failure to receive the group is reported, and its reason.
    pub(super) receive_failure: Option<(Nanos, ReceiveFailure)>,
    /// Until when this node refuses the group.
    pub(super) refused_until: Nanos,
    /// The group's recent failures here, if it may be retried before `refused_until`.
    pub(super) failed: Option<Occurrences>,
    /// Since when the constraints have left the group without a place, although this node owns it.
    pub(super) unplaceable_since: Option<Nanos>,
    /// Since when the group has been stopping. `is_stuck` is set once that has taken too long.
    pub(super) stopping_since: Option<Nanos>,
    pub(super) is_stuck: bool,
    /// The fence that must complete before this node starts the group.
    pub(super) fencing: Option<storage::Fencing>,
    /// The nodes whose replica has caught up, each with the index of the entry that had marked it
    /// as outdated.
    pub(super) caught_up: BTreeMap<VoterId, Index>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Stage {
    /// An earlier incarnation may have left resources running.
    #[default]
    Unknown,
    Stopped,
    /// This node is the owner, but another node may still write to the storage.
    Fencing(Epoch),
    Starting(Epoch),
    Running(Epoch),
    /// This node is the target of a move. `draining` is the epoch whose flows it is also still
    /// serving.
    Receiving {
        movement: Index,
        ready: bool,
        draining: Option<Epoch>,
    },
    /// This node serves the flows of `epoch`, although another node owns the group. `over` is set
    /// once they have ended.
    Draining {
        epoch: Epoch,
        over: Option<DrainEnd>,
    },
    Stopping(Epoch),
}

/// How a drain has ended. There are no counts if the core has cut it short.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct DrainEnd(pub Option<DrainSummary>);

/// What a step has decided about the groups, in the order in which it must be executed.
#[derive(Default)]
pub(super) struct Actions {
    pub(super) closes: Vec<Command>,
    pub(super) opens: Vec<Command>,
    pub(super) proposals: Vec<Entry>,
    pub(super) starts: Vec<Command>,
    pub(super) stops: Vec<Command>,
}

impl LocalGroup {
    /// Whether the gate has the owner role for `epoch`.
    pub(super) fn serves(&self, epoch: Epoch) -> bool {
        matches!(self.gate, Some((e, GateRole::Owner { .. })) if e == epoch)
    }

    /// Adopts a gate of the previous agent, and continues its role if the log still allows that.
    /// Otherwise, the next step stops the group.
    pub(super) fn adopt(
        &mut self,
        ctx: &Context<'_>,
        id: &GroupId,
        epoch: Epoch,
        role: GateRole,
        actions: &mut Actions,
    ) {
        if role == GateRole::Closed || self.stage != Stage::Unknown {
            return;
        }
        self.gate = Some((epoch, role));
        if role != (GateRole::Owner { steer: None }) {
            // The previous agent's setting is unknown.
            let group = ctx.state.groups.get(id);
            self.only_tcp = group.is_some_and(|group| connections::drains_only_tcp(ctx.me(), group, role));
            actions.closes.push(Command::SetOnlyTcp { group: id.clone(), only_tcp: self.only_tcp });
        }
        if matches!(role, GateRole::Receive { .. }) {
            return;
        }
        let Some(group) = ctx.state.groups.get(id) else { return };
        if group.owner == Some(ctx.me()) && group.epoch == epoch {
            // The group is already running. Starting it again adopts its resources and announces
            // them.
            self.stage = Stage::Starting(epoch);
            actions.starts.push(Command::Start { group: id.clone(), epoch, cause: group.cause });
        } else if group.draining() == Some(ctx.me()) {
            self.drain(ctx, id, epoch, actions);
        }
    }

    pub(super) fn step(
        &mut self,
        ctx: &Context<'_>,
        id: &GroupId,
        assessment: &Assessment,
        shutting_down: bool,
        actions: &mut Actions,
        out: &mut StepOutput<'_>,
    ) {
        let group = ctx.state.groups.get(id);
        self.overload.observe(ctx, id, assessment.is_overloaded, out);
        if let Stage::Receiving { movement, .. } = self.stage
            && group.and_then(|g| g.movement).is_some_and(|m| m.id == movement && !m.ready && !m.forced)
            && let Some(reason) = &assessment.degraded
        {
            self.refuse_move(ctx.now, movement, ReceiveFailure::Unready(reason.clone()));
        }
        self.end_refusal_if_retry_is_due(ctx, id, out);
        let owned = group.filter(|g| g.owner == Some(ctx.me()));
        if let Some(since) = self.unplaceable_since {
            out.wake_at(since + unplaceable_timeout(ctx, id));
        }
        self.is_stuck = self.cannot_stop(ctx, id, out);
        let mut reason = self.reason_to_release(ctx, id, assessment, shutting_down);
        let staying = owned.filter(|g| self.stage == Stage::Running(g.epoch) && reason.is_none());
        match self.departure.step(ctx, id, staying, out) {
            Some(Departure::Move(entry)) => actions.proposals.push(*entry),
            Some(Departure::Release) => reason = Some(Cause::InterfaceDown),
            None => {}
        }
        if let (Some(g), Some(reason)) = (owned, reason) {
            self.begin_release(ctx, id, g.epoch, reason, assessment);
        }
        let released = owned.and_then(|g| self.released.filter(|(e, _)| *e == g.epoch));
        let kept = if ctx.mutated(Mutation::ReopenReleased) { reason.is_none() } else { released.is_none() };
        // The group, if this node owns it and has not decided to release it.
        let want = if kept { owned } else { None };
        let movement = group.and_then(|g| g.movement);
        let exclusive = ctx.stops_first(id);
        let is_router = ctx.view.routers.iter().any(|(group, _)| group == id);
        self.divert(ctx, want, movement, !exclusive && !is_router);

        if let Stage::Draining { over, .. } = &mut self.stage
            && (shutting_down || ctx.state.must_stop(id) || (is_router && self.only_tcp))
        {
            over.get_or_insert_default();
        }
        self.advance_stage(ctx, id, group, want, actions);
        self.fencing = match self.stage {
            Stage::Fencing(_) => storage::advance_fence(self.fencing.take(), ctx, id, actions, out),
            _ => None,
        };
        storage::report(ctx, id, self.stage, &mut self.caught_up, actions);
        // A group that must not run twice stays on this node until it has stopped (rule 6).
        let may_hand_over =
            !exclusive || self.stage == Stage::Stopped || self.is_stuck || ctx.mutated(Mutation::ReleaseRunning);
        let left_open = ctx.mutated(Mutation::SkipReleaseClose) && released.is_some();
        let gate = if left_open { self.gate } else { self.role(ctx, group, want, !exclusive) };
        let only_tcp = group.zip(gate).is_some_and(|(g, (_, role))| connections::drains_only_tcp(ctx.me(), g, role));
        if std::mem::replace(&mut self.only_tcp, only_tcp) != only_tcp {
            actions.closes.push(Command::SetOnlyTcp { group: id.clone(), only_tcp });
        }
        self.set_gate(id, gate, actions);
        actions.proposals.extend(self.grace.step(ctx, id, want, out));
        let running = want.map(|g| g.epoch).filter(|epoch| self.stage == Stage::Running(*epoch));
        actions.proposals.extend(self.claims.step(ctx, id, running, out));

        if let (Some(g), Some((_, reason))) = (owned, released)
            && may_hand_over
        {
            actions.proposals.extend(if self.is_stuck && !ctx.mutated(Mutation::ReleaseRunning) {
                Some(disown(ctx, id, g.epoch))
            } else {
                release_entry(ctx, id, g.epoch, reason, self.on_release == OnRelease::Grace)
            });
        }
        if let (Some(g), Some((movement, steers))) = (want, self.diverting)
            && may_hand_over
            && !ctx.state.directives.cluster_stopped
        {
            let (group, epoch, from_incarnation) = (id.clone(), g.epoch, ctx.incarnation());
            actions.proposals.push(Entry::Diverted { group, epoch, movement, from_incarnation, steers });
        }
        if let (Some(g), Some(m)) = (group, movement.filter(|m| !m.ready))
            && matches!(self.stage, Stage::Receiving { movement, ready: true, .. } if movement == m.id)
            && reason.is_none()
            && !self.refuses(ctx.now)
        {
            let (group, epoch, to_incarnation) = (id.clone(), g.epoch, ctx.incarnation());
            let steers = !exclusive && steers_to(ctx, m.from);
            actions.proposals.push(Entry::Ready { group, epoch, movement: m.id, to_incarnation, steers });
        }
        if let Some(m) = movement.filter(|m| want.is_some() && m.from == ctx.me() && self.exported != Some(m.id)) {
            self.exported = Some(m.id);
            actions.starts.push(Command::Export { group: id.clone(), movement: m.id, to: m.to });
        }
        // This also covers an agent that has restarted since, and knows nothing about the flows.
        if let Some(g) = group.filter(|g| g.draining() == Some(ctx.me()))
            && let Stage::Stopped | Stage::Draining { over: Some(_), .. } = self.stage
        {
            let summary = if let Stage::Draining { over, .. } = self.stage { over.and_then(|end| end.0) } else { None };
            actions.proposals.push(Entry::Drained { group: id.clone(), epoch: g.epoch, node: ctx.me(), summary });
        }
    }

    /// Whether the group has not stopped in time, and the next owner could fence this node from its
    /// storage.
    fn cannot_stop(&mut self, ctx: &Context<'_>, id: &GroupId, out: &mut StepOutput<'_>) -> bool {
        if !matches!(self.stage, Stage::Stopping(_)) {
            self.stopping_since = None;
            return false;
        }
        let since = *self.stopping_since.get_or_insert(ctx.now);
        let Some(after) = ctx.settings.group(id).and_then(|g| g.disown_after) else { return false };
        let listed = ctx.state.storage.contains_key(id);
        if !listed || ctx.state.maintenance(id).is_some() {
            return false;
        }
        out.wake_at(since.saturating_add(after));
        ctx.now >= since.saturating_add(after)
    }

    /// Returns the epoch and role that the gate should have.
    fn role(
        &self,
        ctx: &Context<'_>,
        group: Option<&GroupState>,
        want: Option<&GroupState>,
        may_steer: bool,
    ) -> Option<(Epoch, GateRole)> {
        let group = group?;
        match self.stage {
            Stage::Starting(e) | Stage::Running(e) => {
                let g = want.filter(|g| g.epoch == e)?;
                let diverting = if ctx.mutated(Mutation::SkipDivert) { None } else { self.diverting };
                let role = match (diverting, g.movement) {
                    (None, _) => GateRole::Owner { steer: g.draining() },
                    (Some((_, true)), Some(m)) => GateRole::Drain { to: m.to },
                    (Some(_), _) => return None,
                };
                Some((e, role))
            }
            // The owner forwards nothing before the target has reported that it is ready.
            Stage::Receiving { draining, .. } => {
                let from = group.movement.filter(|m| m.to == ctx.me())?.from;
                let still_draining = draining.is_some() && group.draining() == Some(ctx.me());
                (still_draining || (may_steer && steers_to(ctx, from)))
                    .then_some((group.epoch, GateRole::Receive { from }))
            }
            Stage::Draining { epoch, .. } if group.grace.is_some() && ctx.mutated(Mutation::ResumeAsOwner) => {
                Some((epoch, GateRole::Owner { steer: None }))
            }
            Stage::Draining { epoch, .. } if group.draining() == Some(ctx.me()) => {
                // Until the group has an owner again, new flows go nowhere.
                Some((epoch, GateRole::Drain { to: group.owner.unwrap_or(ctx.me()) }))
            }
            Stage::Unknown | Stage::Stopped | Stage::Fencing(_) | Stage::Stopping(_) | Stage::Draining { .. } => None,
        }
    }

    /// Stops accepting new flows once the target of a move is ready, and continues so until the log
    /// ends the move.
    fn divert(&mut self, ctx: &Context<'_>, want: Option<&GroupState>, movement: Option<Movement>, may_steer: bool) {
        let before = self.diverting.take();
        let Some(movement) = movement else { return };
        let is_from_here = movement.from == ctx.me() && movement.from_incarnation == ctx.incarnation();
        if want.is_none() || !is_from_here || !movement.ready {
            return;
        }
        if before.is_some_and(|(id, _)| id == movement.id) {
            self.diverting = before;
        } else if ctx.is_reachable(movement.to) && !ctx.state.directives.cluster_stopped {
            let steers = may_steer && movement.steers && steers_to(ctx, movement.to);
            self.diverting = Some((movement.id, steers));
        }
    }

    fn advance_stage(
        &mut self,
        ctx: &Context<'_>,
        id: &GroupId,
        group: Option<&GroupState>,
        want: Option<&GroupState>,
        actions: &mut Actions,
    ) {
        let me = ctx.me();
        let wanted = want.map(|g| g.epoch);
        let drains = group.is_some_and(|g| g.draining() == Some(me));
        let has_grace = group.is_some_and(|g| g.grace == Some(me));
        let target = |m: &Movement| m.to == me && m.to_incarnation == ctx.incarnation();
        let movement = if self.refuses(ctx.now) { None } else { group.and_then(|g| g.movement).filter(target) };
        match self.stage {
            // Whatever an earlier incarnation left is stopped before anything starts (rule 8).
            // Epoch 0 denotes this case.
            Stage::Unknown => self.stop(id, 0, actions),
            // An exclusive group moves only after it has stopped.
            Stage::Fencing(e) | Stage::Starting(e) | Stage::Running(e)
                if self.diverting.is_some() && ctx.stops_first(id) =>
            {
                self.stop(id, e, actions);
            }
            Stage::Fencing(e) if wanted == Some(e) && !storage::may_start(ctx, id) => {}
            Stage::Starting(e) | Stage::Running(e) if wanted == Some(e) => {}
            // The group has been diverted to another node, and its flows continue here.
            Stage::Starting(e) | Stage::Running(e) if drains && !has_grace && want.is_none() => {
                self.drain(ctx, id, e, actions)
            }
            // This node no longer owns the epoch that it is running. If it has regained the group,
            // it stops the group first (rule 8).
            Stage::Starting(epoch) | Stage::Running(epoch) => {
                let may_survive = match self.released {
                    Some((released, _)) if released == epoch => self.on_release != OnRelease::Reset,
                    _ => group.is_some_and(|g| connections::survive_loss(me, g)),
                };
                let keeps_connections = may_survive && connections::may_resume(ctx, id);
                self.stage = Stage::Stopping(epoch);
                actions.stops.push(Command::Stop { group: id.clone(), epoch, keeps_connections });
            }
            Stage::Fencing(e) if wanted != Some(e) => self.stop(id, e, actions),
            Stage::Stopped | Stage::Fencing(_) | Stage::Receiving { .. } | Stage::Draining { .. } if want.is_some() => {
                // A group that is being diverted is not started.
                if self.diverting.is_some() {
                    return;
                }
                let Some(g) = want else { return };
                if storage::may_start(ctx, id) {
                    self.stage = Stage::Starting(g.epoch);
                    self.on_release = OnRelease::Reset;
                    actions.starts.push(Command::Start { group: id.clone(), epoch: g.epoch, cause: g.cause });
                } else {
                    self.stage = Stage::Fencing(g.epoch);
                }
            }
            Stage::Receiving { movement: m, .. } if movement.is_some_and(|now| now.id == m) => {}
            Stage::Receiving { draining: Some(e), .. } if drains => self.drain(ctx, id, e, actions),
            Stage::Receiving { draining, .. } => self.stop(id, draining.unwrap_or(0), actions),
            Stage::Draining { epoch, .. } if !drains => self.stop(id, epoch, actions),
            // The sockets outlive a stop that keeps them, and also an agent that was killed.
            Stage::Stopped if has_grace && connections::may_resume(ctx, id) => {
                self.drain(ctx, id, group.map_or(0, |g| g.epoch.saturating_sub(1)), actions);
            }
            Stage::Draining { epoch, over: None }
                if self.drain_kind == DrainKind::Unbounded
                    && connections::drain_kind(ctx, id) == DrainKind::Bounded =>
            {
                self.drain(ctx, id, epoch, actions);
            }
            Stage::Stopped | Stage::Draining { .. } => {
                if let Some(m) = movement {
                    let draining = if let Stage::Draining { epoch, .. } = self.stage { Some(epoch) } else { None };
                    self.stage = Stage::Receiving { movement: m.id, ready: false, draining };
                    actions.starts.push(Command::Receive { group: id.clone(), movement: m.id });
                }
            }
            Stage::Fencing(_) | Stage::Stopping(_) => {}
        }
    }

    fn drain(&mut self, ctx: &Context<'_>, id: &GroupId, epoch: Epoch, actions: &mut Actions) {
        self.stage = Stage::Draining { epoch, over: None };
        self.drain_kind = connections::drain_kind(ctx, id);
        actions.starts.push(Command::Drain { group: id.clone(), epoch, kind: self.drain_kind });
    }

    fn stop(&mut self, id: &GroupId, epoch: Epoch, actions: &mut Actions) {
        self.stage = Stage::Stopping(epoch);
        actions.stops.push(Command::Stop { group: id.clone(), epoch, keeps_connections: false });
    }

    pub(super) fn set_gate(&mut self, id: &GroupId, gate: Option<(Epoch, GateRole)>, actions: &mut Actions) {
        if self.gate == gate {
            return;
        }
        let set = |epoch, role| Command::SetGate { group: id.clone(), epoch, role };
        match (self.gate, gate) {
            (_, Some((epoch, role @ (GateRole::Owner { .. } | GateRole::Receive { .. })))) => {
                actions.opens.push(set(epoch, role));
            }
            // A draining gate accepts nothing new, so it is ordered with the closes.
            (_, Some((epoch, role))) => actions.closes.push(set(epoch, role)),
            (Some((epoch, _)), None) => actions.closes.push(set(epoch, GateRole::Closed)),
            (None, None) => {}
        }
        self.gate = gate;
    }
}

/// Whether packets can be steered to a peer now.
fn steers_to(ctx: &Context<'_>, peer: VoterId) -> bool {
    ctx.view.steers & peer.bit() != 0
}
