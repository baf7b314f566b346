//! One group on this node: its stage, and what a step decides about it.

use std::collections::BTreeMap;

use super::storage;
use crate::{
    backoff::Repeats,
    command::{Command, GateRole},
    entry::{Cause, DrainSummary, Entry, StorageEntry, Tenure},
    ids::{Epoch, GroupId, Index, MILLISECOND, Nanos, VoterId},
    message::Veto,
    settings::GroupSettings,
    situation::Situation,
    state::{GroupState, Movement},
    step_output::Out,
};

/// A group whose constraints leave it no place is given up after this long: what it must be with may be on its way.
const NOWHERE_PATIENCE: Nanos = 5_000 * MILLISECOND;

#[derive(Debug, Default)]
pub(super) struct Local {
    pub(super) stage: Stage,
    /// The epoch and role of the gate; none while it is closed.
    pub(super) gate: Option<(Epoch, GateRole)>,
    /// The epoch given up: never opened again by this incarnation (rule 6), and why it was.
    pub(super) surrendered: Option<(Epoch, Cause)>,
    /// The movement for which the gate takes no new flows (rule 7), and whether it forwards them.
    pub(super) diverting: Option<(Index, bool)>,
    /// The movement for which the resources' knowledge was handed over.
    pub(super) exported: Option<Index>,
    /// Why the resources are not ready to be taken over here.
    pub(super) unready: Option<String>,
    /// The health checks that keep the group from this node, each with its reason.
    pub(super) vetoes: BTreeMap<String, (Veto, String)>,
    /// What checks that weigh say about this node as its owner.
    pub(super) checks: i64,
    /// Which of these checks come and go, in words.
    pub(super) flapping: Option<String>,
    /// Why they could not receive the group when it was to move here, and until when this node refuses it for that.
    pub(super) turned_down: Option<(Nanos, String)>,
    /// Until when this node refuses the group.
    pub(super) refused_until: Nanos,
    /// How often it has failed here, where it may be tried again before that.
    pub(super) failed: Option<Repeats>,
    /// Since when its constraints have left it no place, although this node owns it.
    pub(super) nowhere_since: Option<Nanos>,
    /// Since when it is being stopped, and whether that has taken too long.
    pub(super) stopping_since: Option<Nanos>,
    pub(super) is_stuck: bool,
    /// Whom this node has fenced before it starts the group.
    pub(super) fencing: Option<storage::Fencing>,
    /// The nodes whose replica has all writes again, each with the entry that had called it outdated.
    pub(super) caught_up: BTreeMap<VoterId, Index>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Stage {
    /// What an earlier incarnation left behind is not known.
    #[default]
    Unknown,
    Stopped,
    /// Owner, but another node may still write to the storage.
    Fencing(Epoch),
    Starting(Epoch),
    Running(Epoch),
    /// The target of a movement; `draining` is the epoch whose flows are here as well.
    Receiving {
        movement: Index,
        ready: bool,
        draining: Option<Epoch>,
    },
    /// The flows of this epoch go on here, although another node owns the group. `over` once they have ended.
    Draining {
        epoch: Epoch,
        over: Option<DrainSummary>,
    },
    Stopping(Epoch),
}

/// What a step decided about the groups, in the order in which it must be carried out.
#[derive(Default)]
pub(super) struct Plan {
    pub(super) closes: Vec<Command>,
    pub(super) opens: Vec<Command>,
    pub(super) proposals: Vec<Entry>,
    pub(super) starts: Vec<Command>,
    pub(super) stops: Vec<Command>,
}

impl Local {
    /// Whether the gate is the owner's at an epoch.
    pub(super) fn serves(&self, epoch: Epoch) -> bool {
        matches!(self.gate, Some((e, GateRole::Owner { .. })) if e == epoch)
    }

    /// Goes on with what the gate has done since before this start, as far as the log still says so; all else is stopped.
    pub(super) fn adopt(
        &mut self,
        situation: &Situation<'_>,
        id: &GroupId,
        epoch: Epoch,
        role: GateRole,
        plan: &mut Plan,
    ) {
        if role == GateRole::Closed || self.stage != Stage::Unknown {
            return;
        }
        self.gate = Some((epoch, role));
        let Some(group) = situation.state.groups.get(id).filter(|_| !matches!(role, GateRole::Receive { .. })) else {
            return;
        };
        if group.owner == Some(situation.me()) && group.epoch == epoch {
            // It runs already: starting it again adopts its resources, and announces them.
            self.stage = Stage::Starting(epoch);
            plan.starts.push(Command::Start { group: id.clone(), epoch, cause: group.cause });
        } else if group.drain == Some(situation.me()) {
            self.drain(id, epoch, plan);
        }
    }

    pub(super) fn refuses(&self, now: Nanos) -> bool {
        now < self.refused_until || matches!(self.stage, Stage::Unknown | Stage::Stopping(_))
    }

    /// The strongest veto of the health checks that are not unmanaged.
    pub(super) fn veto(&self, situation: &Situation<'_>, id: &GroupId) -> Option<&(Veto, String)> {
        let managed = self.vetoes.iter().filter(|(check, _)| !situation.state.unmanaged(id).contains(*check));
        managed.map(|(_, veto)| veto).max_by_key(|(veto, _)| *veto)
    }

    pub(super) fn step(
        &mut self,
        situation: &Situation<'_>,
        id: &GroupId,
        shutting_down: bool,
        plan: &mut Plan,
        out: &mut Out<'_>,
    ) {
        let m = &situation.settings.mutations;
        let group = situation.state.groups.get(id);
        self.try_again(situation, id, group, out);
        out.wake_at(self.refused_until);
        let owned = group.filter(|g| g.owner == Some(situation.me()));
        if let Some(since) = self.nowhere_since {
            out.wake_at(since + NOWHERE_PATIENCE);
        }
        self.is_stuck = self.cannot_stop(situation, id, out);
        let reason = self.reason_to_release(situation, id, shutting_down).or(self.is_stuck.then_some(Cause::Resource));
        if let (Some(g), Some(reason)) = (owned, reason)
            && self.surrendered.is_none_or(|(e, _)| e != g.epoch)
        {
            self.surrendered = Some((g.epoch, reason));
            if self.veto(situation, id).is_some_and(|(veto, _)| *veto == Veto::Failed) {
                // A leader of an earlier version knows no vetoes, and would assign the group to this node again.
                let refused_for = situation.settings.group(id).map_or(0, |group| group.refused_for);
                self.refused_until = situation.now.saturating_add(refused_for);
            }
        }
        let surrendered = owned.and_then(|g| self.surrendered.filter(|(e, _)| *e == g.epoch));
        let kept = if m.reopen_released { reason.is_none() } else { surrendered.is_none() };
        let want = owned.filter(|_| kept);
        let movement = group.and_then(|g| g.movement);
        let stops_first = situation.settings.stops_first(id).is_some();
        let is_router = situation.view.routers.iter().any(|(group, _)| group == id);
        self.divert(situation, want, movement, !stops_first && !is_router);

        if let Stage::Draining { over, .. } = &mut self.stage
            && (shutting_down || situation.state.ends(id))
        {
            over.get_or_insert_default();
        }
        self.advance_stage(situation, id, group, want, plan);
        if let Stage::Fencing(_) = self.stage {
            self.pursue_fence(situation, id, plan, out);
        } else {
            self.fencing = None;
        }
        self.tell_of_storage(situation, id, plan);
        // A second instance of what must not run twice waits for this (rule 6): until it is stopped, the group stays.
        let given_up = !stops_first || self.stage == Stage::Stopped || self.is_stuck || m.release_running;
        let left_open = m.skip_release_close && surrendered.is_some();
        let gate = if left_open { self.gate } else { self.role(situation, group, want, !stops_first) };
        self.set_gate(id, gate, plan);

        if let (Some(g), Some((_, reason))) = (owned, surrendered)
            && given_up
        {
            plan.proposals.extend(if self.is_stuck && !m.release_running {
                Some(disown(situation, id, g.epoch))
            } else {
                give_up(situation, id, g.epoch, reason)
            });
        }
        if let (Some(g), Some((movement, steers))) = (want, self.diverting)
            && given_up
            && !situation.state.standing.halted
        {
            let (group, epoch, from_incarnation) = (id.clone(), g.epoch, situation.incarnation());
            plan.proposals.push(Entry::Diverted { group, epoch, movement, from_incarnation, steers });
        }
        if let (Some(g), Some(m)) = (group, movement.filter(|m| !m.ready))
            && matches!(self.stage, Stage::Receiving { movement, ready: true, .. } if movement == m.id)
            && reason.is_none()
            && !self.refuses(situation.now)
        {
            let (group, epoch, to_incarnation) = (id.clone(), g.epoch, situation.incarnation());
            let steers = !stops_first && steers_to(situation, m.from);
            plan.proposals.push(Entry::Ready { group, epoch, movement: m.id, to_incarnation, steers });
        }
        if let Some(m) = movement.filter(|m| want.is_some() && m.from == situation.me() && self.exported != Some(m.id))
        {
            self.exported = Some(m.id);
            plan.starts.push(Command::Export { group: id.clone(), movement: m.id, to: m.to });
        }
        // Also of an agent that has started again since, and knows nothing of the flows.
        if let Some(g) = group.filter(|g| g.drain == Some(situation.me()))
            && let Stage::Stopped | Stage::Draining { over: Some(_), .. } = self.stage
        {
            let summary = if let Stage::Draining { over, .. } = self.stage { over } else { None };
            plan.proposals.push(Entry::Drained { group: id.clone(), epoch: g.epoch, node: situation.me(), summary });
        }
    }

    /// Whether the group could not be stopped in time, while the next owner could keep this node from its storage.
    fn cannot_stop(&mut self, situation: &Situation<'_>, id: &GroupId, out: &mut Out<'_>) -> bool {
        if !matches!(self.stage, Stage::Stopping(_)) {
            self.stopping_since = None;
            return false;
        }
        let since = *self.stopping_since.get_or_insert(situation.now);
        let Some(after) = situation.settings.group(id).and_then(|g| g.yields_after) else { return false };
        let listed = situation.state.storage.contains_key(id);
        if !listed || situation.state.maintenance(id).is_some() {
            return false;
        }
        out.wake_at(since.saturating_add(after));
        situation.now >= since.saturating_add(after)
    }

    /// What the gate shall do.
    fn role(
        &self,
        situation: &Situation<'_>,
        group: Option<&GroupState>,
        want: Option<&GroupState>,
        may_steer: bool,
    ) -> Option<(Epoch, GateRole)> {
        let group = group?;
        match self.stage {
            Stage::Starting(e) | Stage::Running(e) => {
                let g = want.filter(|g| g.epoch == e)?;
                let role = match (self.diverting.filter(|_| !situation.settings.mutations.skip_divert), g.movement) {
                    (None, _) => GateRole::Owner { steer: g.drain },
                    (Some((_, true)), Some(m)) => GateRole::Drain { to: m.to },
                    (Some(_), _) => return None,
                };
                Some((e, role))
            }
            // Nobody forwards anything before the target said that it is ready.
            Stage::Receiving { draining, .. } => {
                let from = group.movement.filter(|m| m.to == situation.me())?.from;
                let held = draining.is_some() && group.drain == Some(situation.me());
                (held || (may_steer && steers_to(situation, from))).then_some((group.epoch, GateRole::Receive { from }))
            }
            Stage::Draining { epoch, .. } if group.drain == Some(situation.me()) => {
                // Until the group has an owner again, what is new goes nowhere.
                Some((epoch, GateRole::Drain { to: group.owner.unwrap_or(situation.me()) }))
            }
            Stage::Unknown | Stage::Stopped | Stage::Fencing(_) | Stage::Stopping(_) | Stage::Draining { .. } => None,
        }
    }

    fn reason_to_release(&self, situation: &Situation<'_>, id: &GroupId, shutting_down: bool) -> Option<Cause> {
        if shutting_down {
            Some(Cause::Shutdown)
        } else if situation.state.stopped(id) || (situation.state.standing.halted && !is_needed(situation, id)) {
            Some(Cause::Order)
        } else if !situation.view.front_up
            && !situation.view.spared.contains(id)
            && situation.state.maintenance(id).is_none()
        {
            // In maintenance somebody may be working at that very link: the group waits for it.
            Some(Cause::FrontDown)
        } else if !situation.settings.may_run(id)
            || self.nowhere_since.is_some_and(|s| situation.now >= s + NOWHERE_PATIENCE)
            || (self.veto(situation, id).is_some_and(|(veto, _)| *veto != Veto::Pending)
                && situation.state.maintenance(id).is_none())
        {
            Some(Cause::Resource)
        } else {
            None
        }
    }

    /// Closes the gate for a movement whose target is ready, and keeps it closed until the log ends the movement.
    fn divert(
        &mut self,
        situation: &Situation<'_>,
        want: Option<&GroupState>,
        movement: Option<Movement>,
        may_steer: bool,
    ) {
        let mine = |m: &Movement| m.ready && m.from == situation.me() && m.from_incarnation == situation.incarnation();
        let due = movement.filter(|m| want.is_some() && mine(m));
        self.diverting = due.and_then(|m| match self.diverting {
            Some((id, steers)) if id == m.id => Some((id, steers)),
            _ => (situation.heard(m.to) && !situation.state.standing.halted)
                .then(|| (m.id, may_steer && m.steers && steers_to(situation, m.to))),
        });
    }

    fn advance_stage(
        &mut self,
        situation: &Situation<'_>,
        id: &GroupId,
        group: Option<&GroupState>,
        want: Option<&GroupState>,
        plan: &mut Plan,
    ) {
        let me = situation.me();
        let wanted = want.map(|g| g.epoch);
        let drains = group.is_some_and(|g| g.drain == Some(me));
        let target = |m: &Movement| m.to == me && m.to_incarnation == situation.incarnation();
        let movement = group.and_then(|g| g.movement).filter(target).filter(|_| !self.refuses(situation.now));
        match self.stage {
            // Whatever an earlier incarnation left is stopped before anything starts (rule 8). Epoch 0 says so.
            Stage::Unknown => self.stop(id, 0, plan),
            // It moves when it is stopped.
            Stage::Fencing(e) | Stage::Starting(e) | Stage::Running(e)
                if self.diverting.is_some() && situation.settings.stops_first(id).is_some() =>
            {
                self.stop(id, e, plan);
            }
            Stage::Fencing(e) if wanted == Some(e) && !storage::is_free(situation, id) => {}
            Stage::Starting(e) | Stage::Running(e) if wanted == Some(e) => {}
            // Its planned move away was diverted: its flows go on.
            Stage::Starting(e) | Stage::Running(e) if drains && want.is_none() => self.drain(id, e, plan),
            // The node runs another epoch than it owns: it lost the group and regained it (rule 8).
            Stage::Starting(e) | Stage::Running(e) => self.stop(id, e, plan),
            Stage::Fencing(e) if wanted != Some(e) => self.stop(id, e, plan),
            Stage::Stopped | Stage::Fencing(_) | Stage::Receiving { .. } | Stage::Draining { .. } if want.is_some() => {
                // What moves now is not started.
                let Some(g) = want.filter(|_| self.diverting.is_none()) else { return };
                if storage::is_free(situation, id) {
                    self.stage = Stage::Starting(g.epoch);
                    plan.starts.push(Command::Start { group: id.clone(), epoch: g.epoch, cause: g.cause });
                } else {
                    self.stage = Stage::Fencing(g.epoch);
                }
            }
            Stage::Receiving { movement: m, .. } if movement.is_some_and(|now| now.id == m) => {}
            Stage::Receiving { draining: Some(e), .. } if drains => self.drain(id, e, plan),
            Stage::Receiving { draining, .. } => self.stop(id, draining.unwrap_or(0), plan),
            Stage::Draining { epoch, .. } if !drains => self.stop(id, epoch, plan),
            Stage::Stopped | Stage::Draining { .. } => {
                if let Some(m) = movement {
                    let draining = if let Stage::Draining { epoch, .. } = self.stage { Some(epoch) } else { None };
                    self.stage = Stage::Receiving { movement: m.id, ready: false, draining };
                    plan.starts.push(Command::Receive { group: id.clone(), movement: m.id });
                }
            }
            Stage::Fencing(_) | Stage::Stopping(_) => {}
        }
    }

    fn drain(&mut self, id: &GroupId, epoch: Epoch, plan: &mut Plan) {
        self.stage = Stage::Draining { epoch, over: None };
        plan.starts.push(Command::Drain { group: id.clone(), epoch });
    }

    fn stop(&mut self, id: &GroupId, epoch: Epoch, plan: &mut Plan) {
        self.stage = Stage::Stopping(epoch);
        plan.stops.push(Command::Stop { group: id.clone(), epoch });
    }

    pub(super) fn set_gate(&mut self, id: &GroupId, gate: Option<(Epoch, GateRole)>, plan: &mut Plan) {
        if self.gate == gate {
            return;
        }
        let set = |epoch, role| Command::SetGate { group: id.clone(), epoch, role };
        match (self.gate, gate) {
            (_, Some((epoch, role @ (GateRole::Owner { .. } | GateRole::Receive { .. })))) => {
                plan.opens.push(set(epoch, role));
            }
            // From here on nothing new is accepted.
            (_, Some((epoch, role))) => plan.closes.push(set(epoch, role)),
            (Some((epoch, _)), None) => plan.closes.push(set(epoch, GateRole::Closed)),
            (None, None) => {}
        }
        self.gate = gate;
    }
}

/// Whether packets can be steered to a peer now.
fn steers_to(situation: &Situation<'_>, peer: VoterId) -> bool {
    situation.view.steers & peer.bit() != 0
}

/// How this node gives up a group that it owns; `None` while it has to wait for the log to list the group's storage.
pub(super) fn give_up(situation: &Situation<'_>, id: &GroupId, epoch: Epoch, reason: Cause) -> Option<Entry> {
    let (group, node, incarnation) = (id.clone(), situation.me(), situation.incarnation());
    let listed = situation.state.storage.contains_key(id);
    if situation.settings.may_run(id) || !(listed || situation.settings.has_storage(id)) {
        return Some(Entry::Release { group, epoch, node, incarnation, reason });
    }
    // Nobody here knows how to stop what an earlier configuration had started, and only of a listed group is that written down.
    listed.then(|| disown(situation, id, epoch))
}

/// This node gives up a group of which something may still run here, and write.
fn disown(situation: &Situation<'_>, id: &GroupId, epoch: Epoch) -> Entry {
    let by = Tenure { node: situation.me(), incarnation: situation.incarnation(), epoch };
    Entry::Storage { group: id.clone(), what: StorageEntry::Disown(by) }
}

/// Whether a group that comes after this one has an owner still: in a cluster that is stopped it goes first.
fn is_needed(situation: &Situation<'_>, id: &GroupId) -> bool {
    let after = |g: &&GroupSettings| g.constraints.after.contains(id);
    let owned = |g: &GroupSettings| situation.state.groups.get(&g.id).is_some_and(|s| s.owner.is_some());
    situation.settings.groups.iter().filter(after).any(owned)
}
