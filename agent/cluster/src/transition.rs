//! This node's own groups: gate, start, stop, release, planned moves (docs/internals/safety.md, rules 5 to 8).
//!
//! ```text
//!   Unknown ─Stop(0)─► Stopping ─stopped─► Stopped ─owner: gate opens, Start─► Starting ─started─► Running
//!                         ▲                 │                                     ▲ │                 │
//!                         │                 └─planned move to here─► Receiving ───┘ │                 │
//!                         │                            ▲ └─given up─► Stop          │                 │
//!                         │  a move back, or owner again └───────── Draining ◄──────┴─planned move away
//!                         ├──────────── the flows have ended: gate closes ─┘        │                 │
//!                         └───── no longer owner at this epoch: gate closes, Stop ──┴─────────────────┘
//! ```
//! An owner whose group has storage to which another node may still write waits between Stopped and Starting, in Fencing.

use std::collections::BTreeMap;

use super::{
    backoff::Repeats,
    command::{Command, Electorate, GateRole},
    entry::{Cause, DrainSummary},
    ids::{Epoch, GroupId, Index, MILLISECOND, Nanos},
    message::Veto,
    placement,
    situation::Situation,
    step_output::Out,
};

mod local;
mod retry;
mod storage;
#[cfg(test)]
mod tests;

use local::{Local, Plan, Stage, give_up};
pub use storage::Awaited;

/// How long a node refuses a group whose resources were not ready for a planned move.
const RECEIVE_EXPIRES: Nanos = 2_000 * MILLISECOND;

/// This node's groups.
#[derive(Debug, Default)]
pub(super) struct Transitions {
    groups: BTreeMap<GroupId, Local>,
    /// What the gates do since before this start, until the first step after the own barrier (rule 10).
    adopted: BTreeMap<GroupId, (Epoch, GateRole)>,
    /// The gate index last published.
    published: Index,
    /// By whom the own lease counts, as the kernel side was last told (rule 9).
    electorate: Option<Electorate>,
}

impl Transitions {
    /// The groups of a start that found these gates set, and keeps them.
    pub(super) fn new(adopted: BTreeMap<GroupId, (Epoch, GateRole)>) -> Self {
        Self { adopted, ..Self::default() }
    }

    /// The gates that were found set have been closed.
    pub(super) fn forget_adopted(&mut self) {
        self.adopted.clear();
    }

    /// Brings gates and resources in line with the state: gates first, then the gate index, then everything else.
    pub(super) fn step(&mut self, situation: &Situation<'_>, shutting_down: bool, out: &mut Out<'_>) {
        // Who votes no more owns nothing: what is left here is closed and stopped. But a log that is replayed may not yet have come to
        // where this machine was admitted: what a keeper holds stays as it is until the own barrier, or the keeper's end (rule 10).
        let removed = situation.outside() && self.adopted.is_empty();
        let acts = situation.started() || removed || situation.settings.mutations.skip_owner_barrier;
        if !acts || situation.state.voters.is_empty() {
            return;
        }
        for id in situation.state.groups.keys() {
            if !self.groups.contains_key(id) && situation.settings.may_run(id) {
                self.groups.insert(id.clone(), Local::default());
            }
        }
        // What checks say is told once, perhaps before the log has the group.
        self.groups.retain(|id, local| {
            local.stage != Stage::Stopped
                || local.checks != 0
                || local.flapping.is_some()
                || !local.vetoes.is_empty()
                || situation.state.groups.contains_key(id)
        });
        let mut plan = Plan::default();
        for (id, (epoch, role)) in std::mem::take(&mut self.adopted) {
            self.groups.entry(id.clone()).or_default().adopt(situation, &id, epoch, role, &mut plan);
        }
        let nowhere = placement::belong_nowhere(situation);
        for (id, local) in &mut self.groups {
            local.nowhere_since = nowhere.contains(id).then(|| local.nowhere_since.unwrap_or(situation.now));
            local.step(situation, id, shutting_down, &mut plan, out);
        }
        self.release_strangers(situation, &mut plan);
        let Plan { closes, opens, proposals, starts, stops } = plan;
        closes.into_iter().for_each(|c| out.push(c));
        let electorate = situation.electorate();
        if self.electorate.replace(electorate) != Some(electorate) {
            out.push(Command::SetElectorate(electorate));
        }
        opens.into_iter().for_each(|c| out.push(c));
        if situation.state.applied > self.published {
            self.published = situation.state.applied;
            out.push(Command::SetGateIndex(self.published));
        }
        for entry in proposals {
            out.propose(entry);
        }
        starts.into_iter().chain(stops).for_each(|c| out.push(c));
    }

    /// A group that this node owns by the log but may not run by its configuration is given up; its gate was never open.
    fn release_strangers(&self, situation: &Situation<'_>, plan: &mut Plan) {
        for (id, group) in &situation.state.groups {
            if group.owner == Some(situation.me()) && !self.groups.contains_key(id) {
                plan.proposals.extend(give_up(situation, id, group.epoch, Cause::Resource));
            }
        }
    }

    /// The resources of the group run now. Returns whether the report was about what this node does now.
    pub(super) fn started(&mut self, id: &GroupId, epoch: Epoch) -> bool {
        self.advance(id, Stage::Starting(epoch), Stage::Running(epoch))
    }

    /// The resources of the group are stopped.
    pub(super) fn stopped(&mut self, id: &GroupId, epoch: Epoch) -> bool {
        self.advance(id, Stage::Stopping(epoch), Stage::Stopped)
    }

    /// The resources can receive for a planned move.
    pub(super) fn received(&mut self, id: &GroupId, movement: Index) {
        if let Some(Stage::Receiving { movement: m, ready, .. }) = self.groups.get_mut(id).map(|l| &mut l.stage) {
            *ready |= *m == movement;
        }
    }

    /// The resources cannot receive: the group is refused for a while, and the leader gives the move up. Everybody hears why for as
    /// long, also when the executor finds at once that it is ready: a planned move asks for more.
    pub(super) fn receive_failed(&mut self, now: Nanos, id: &GroupId, movement: Index, reason: String) {
        let Some(local) = self.groups.get_mut(id) else { return };
        let until = now.saturating_add(RECEIVE_EXPIRES);
        match local.stage {
            Stage::Receiving { movement: m, .. } if m == movement => local.refused_until = until,
            // The leader had no more patience; why it took so long is worth as much.
            Stage::Stopping(_) | Stage::Stopped | Stage::Draining { .. } => {}
            _ => return,
        }
        local.turned_down = Some((until, reason));
    }

    /// The flows that drained here have ended.
    pub(super) fn drained(&mut self, id: &GroupId, epoch: Epoch, summary: DrainSummary) {
        if let Some(Stage::Draining { epoch: e, over }) = self.groups.get_mut(id).map(|l| &mut l.stage)
            && *e == epoch
        {
            *over = Some(summary);
        }
    }

    /// Whether the resources could be taken over here.
    pub(super) fn readiness(&mut self, id: &GroupId, unready: Option<String>) {
        self.groups.entry(id.clone()).or_default().unready = unready;
    }

    /// The groups that could not be taken over here, and why.
    pub(super) fn unready(&self, situation: &Situation<'_>) -> Vec<(GroupId, String)> {
        let why = |id: &GroupId, local: &Local| {
            let failed = local.veto(situation, id).filter(|(veto, _)| *veto == Veto::Failed).map(|(_, why)| why);
            let turned_down =
                local.turned_down.as_ref().filter(|(until, _)| situation.now < *until).map(|(_, why)| why);
            failed.or(turned_down).or(local.unready.as_ref()).cloned()
        };
        self.groups.iter().filter_map(|(id, local)| Some((id.clone(), why(id, local)?))).collect()
    }

    /// Records or removes the veto of a health check, with its reason.
    pub(super) fn set_veto(&mut self, id: &GroupId, check: &str, veto: Option<(Veto, String)>) {
        let vetoes = &mut self.groups.entry(id.clone()).or_default().vetoes;
        match veto {
            Some(veto) => vetoes.insert(check.to_owned(), veto),
            None => vetoes.remove(check),
        };
    }

    /// The groups that health checks keep from this node.
    pub(super) fn vetoes(&self, situation: &Situation<'_>) -> Vec<(GroupId, Veto)> {
        self.groups.iter().filter_map(|(id, local)| Some((id.clone(), local.veto(situation, id)?.0))).collect()
    }

    /// What checks that weigh say about this node.
    pub(super) fn weigh(&mut self, id: &GroupId, checks: i64) {
        self.groups.entry(id.clone()).or_default().checks = checks;
    }

    /// Which of them come and go here.
    pub(super) fn flap(&mut self, id: &GroupId, which: Option<String>) {
        self.groups.entry(id.clone()).or_default().flapping = which;
    }

    /// The groups with such checks.
    pub(super) fn flapping(&self) -> Vec<(GroupId, String)> {
        self.groups.iter().filter_map(|(id, local)| Some((id.clone(), local.flapping.clone()?))).collect()
    }

    /// The groups of which they say anything.
    pub(super) fn checks(&self) -> Vec<(GroupId, i64)> {
        self.groups.iter().filter(|(_, l)| l.checks != 0).map(|(id, l)| (id.clone(), l.checks)).collect()
    }

    fn advance(&mut self, id: &GroupId, from: Stage, to: Stage) -> bool {
        let local = self.groups.get_mut(id).filter(|l| l.stage == from);
        local.map(|l| l.stage = to).is_some()
    }

    /// The group could not be started, or failed while it ran: give it up, and refuse it for a while. `retries`: not for as long where no
    /// other node can take it.
    pub(super) fn failed(&mut self, now: Nanos, id: &GroupId, epoch: Epoch, refused_for: Nanos, retries: bool) -> bool {
        let ours = |l: &&mut Local| l.stage == Stage::Starting(epoch) || l.stage == Stage::Running(epoch);
        let Some(local) = self.groups.get_mut(id).filter(ours) else {
            return false;
        };
        local.refused_until = now.saturating_add(refused_for);
        local.failed = retries.then(|| Repeats::again(local.failed, now, refused_for));
        if local.surrendered.is_none_or(|(e, _)| e != epoch) {
            local.surrendered = Some((epoch, Cause::Resource));
        }
        true
    }

    /// What failed of the group here is forgotten. Returns whether this node refused the group for it.
    pub(super) fn cleanup(&mut self, now: Nanos, id: &GroupId) -> bool {
        let Some(local) = self.groups.get_mut(id) else { return false };
        local.failed = None;
        let refused = local.refused_until > now;
        local.refused_until = local.refused_until.min(now);
        refused
    }

    /// Groups that this node refuses to take for now.
    pub(super) fn unfit(&self, situation: &Situation<'_>) -> Vec<GroupId> {
        let refused = |id: &&GroupId| self.groups.get(*id).is_none_or(|l| l.refuses(situation.now));
        situation.state.groups.keys().filter(refused).cloned().collect()
    }

    /// Groups that could not be stopped here in time.
    pub(super) fn cannot_stop(&self) -> Vec<GroupId> {
        self.groups.iter().filter(|(_, local)| local.is_stuck).map(|(id, _)| id.clone()).collect()
    }

    /// Groups whose resources run here at the epoch of the log.
    pub(super) fn running(&self) -> impl Iterator<Item = &GroupId> {
        self.groups.iter().filter(|(_, l)| matches!(l.stage, Stage::Running(e) if l.serves(e))).map(|(id, _)| id)
    }

    /// Closes every gate, for an agent that cannot go on.
    pub(super) fn close_all(&mut self) -> Vec<Command> {
        let mut plan = Plan::default();
        for (id, local) in &mut self.groups {
            local.set_gate(id, None, &mut plan);
        }
        plan.closes
    }

    /// Whether no gate is open and no resource runs here.
    pub(super) fn idle(&self) -> bool {
        self.groups.values().all(|l| l.gate.is_none() && l.stage == Stage::Stopped)
    }
}
