//! Assembles facts and marks into failover records. This module has no I/O and receives all times
//! as arguments.

use std::collections::{BTreeMap, VecDeque};

use crate::{mark::Mark, record::PhaseName};
use baton_protocol::{
    entry::{Cause, FenceProof, MoveReason},
    event::ClusterEvent,
};
use baton_types::ids::{Epoch, GroupId, MILLISECOND, Nanos, VoterId};

/// How long a draft waits for marks that may never arrive, such as the first client packet. The
/// time counts from the last change of owner, or from the end of the new owner's start.
pub(super) const SETTLE_NS: Nanos = 2_000 * MILLISECOND;
/// How long a mark waits for the change of owner that it belongs to.
const EARLY_NS: Nanos = 10_000 * MILLISECOND;
/// How long after a conclusion a change of owner may still belong to its round.
const ROUND_NS: Nanos = 1_000 * MILLISECOND;
/// A round whose last step is older than this is unrelated to a new change of owner.
const STALE_NS: Nanos = 30_000 * MILLISECOND;
/// The limits on steps per draft, open drafts and early marks.
const STEPS_MAX: usize = 64;
const OPEN_MAX: usize = 512;
const EARLY_MAX: usize = 2_048;

/// A phase and the time at which it was reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub phase: PhaseName,
    pub at: Nanos,
    pub detail: String,
}

/// A failover record that has no names, sequence number or wall-clock time yet.
#[derive(Clone, Debug)]
pub(super) struct Draft {
    pub group: Option<GroupId>,
    pub epoch: Epoch,
    pub cause: Cause,
    /// The reason for a planned move.
    pub reason: MoveReason,
    pub from: Option<VoterId>,
    pub to: Option<VoterId>,
    /// In a finished draft, the steps are sorted by time and never empty.
    pub steps: Vec<Step>,
    pub changed_at: Nanos,
    /// Whether the new owner is waiting for a fence, which may take long.
    awaits_fence: bool,
    /// The epoch of the old owner, which its marks about stopping carry.
    pub previous_epoch: Epoch,
}

impl Draft {
    /// Whether this draft describes how an epoch of the group began.
    pub fn is_about(&self, group: &GroupId, epoch: Epoch) -> bool {
        self.group.as_ref() == Some(group) && self.epoch == epoch && self.to.is_some()
    }
}

/// The steps of the newest round about a node.
#[derive(Debug, Default)]
struct Round {
    steps: Vec<Step>,
    cause: Option<Cause>,
    concluded: Option<Nanos>,
    moved: bool,
}

/// The records that are being assembled.
#[derive(Debug)]
pub(super) struct RecordAssembler {
    me: VoterId,
    rounds: BTreeMap<VoterId, Round>,
    open: VecDeque<Draft>,
    early: VecDeque<(GroupId, Epoch, Step)>,
    /// The first steps of planned moves that have not changed the owner yet.
    planned: BTreeMap<GroupId, (MoveReason, Vec<Step>)>,
    /// The groups that are starting on this node, each with its newest epoch. Their drafts stay
    /// open, because a database may take minutes to recover.
    starting: BTreeMap<GroupId, Epoch>,
    /// The groups that another member will probe, each with its newest epoch.
    probed: BTreeMap<GroupId, Epoch>,
}

impl RecordAssembler {
    pub fn new(me: VoterId) -> Self {
        let (rounds, planned, starting) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        let (open, early, is_probed) = (VecDeque::new(), VecDeque::new(), BTreeMap::new());
        Self { me, rounds, open, early, planned, starting, probed: is_probed }
    }

    /// Whether anything is pending, so that [`Self::take_finished`] must be called again.
    pub fn has_pending(&self) -> bool {
        !self.open.is_empty() || !self.rounds.is_empty() || !self.early.is_empty()
    }

    /// Whether the record of this epoch is still being assembled.
    pub fn is_open(&self, group: &GroupId, epoch: Epoch) -> bool {
        self.open.iter().any(|draft| draft.is_about(group, epoch))
    }

    /// Adds a fact from the core.
    pub fn add_fact(&mut self, at: Nanos, fact: &ClusterEvent, name: impl Fn(VoterId) -> String) {
        match fact {
            ClusterEvent::Unreachable(node) => self.add_detection_step(*node, at, PhaseName::FailureDetected),
            ClusterEvent::RoundBegan(node, cause) => {
                let round = self.round(*node);
                round.cause = Some(*cause);
                push_step(&mut round.steps, PhaseName::Round, at, String::new());
            }
            ClusterEvent::FloorRaised(node) => {
                push_step(&mut self.round(*node).steps, PhaseName::FloorRaised, at, String::new())
            }
            ClusterEvent::Promised(node, by) => {
                push_step(&mut self.round(*node).steps, PhaseName::Promised, at, name(*by))
            }
            ClusterEvent::ConclusionProposed(node) => {
                push_step(&mut self.round(*node).steps, PhaseName::Proposed, at, String::new())
            }
            ClusterEvent::Concluded(node) => {
                if let Some(round) = self.rounds.get_mut(node) {
                    round.concluded.get_or_insert(at);
                }
            }
            ClusterEvent::OwnerChanged { group, epoch, from, to, cause } => {
                self.owner_changed(at, group, *epoch, (*from, *to), *cause)
            }
            ClusterEvent::Moving { group, to, ready, steers, reason, .. } => {
                let (phase, detail) = match (ready, steers) {
                    (false, _) => (PhaseName::Prepared, name(*to)),
                    (true, true) => (PhaseName::Ready, "open connections are kept".to_owned()),
                    (true, false) => (PhaseName::Ready, "open connections will break".to_owned()),
                };
                if phase == PhaseName::Prepared {
                    self.planned.remove(group);
                }
                let (_, steps) = self.planned.entry(group.clone()).or_insert_with(|| (*reason, Vec::new()));
                push_step(steps, phase, at, detail);
            }
            ClusterEvent::Abandoned { group, .. } => drop(self.planned.remove(group)),
            ClusterEvent::FenceAwaited { group, epoch, node } => {
                self.add_fence_step(at, group, *epoch, PhaseName::FenceAwaited, name(*node));
            }
            ClusterEvent::Fenced { group, epoch, node, by } => {
                let by = match by {
                    FenceProof::Owner { fences, .. } => fences.clone(),
                    FenceProof::Itself(_) => "stopping its resources".to_owned(),
                    FenceProof::Operator(_) => "an operator".to_owned(),
                };
                self.add_fence_step(at, group, *epoch, PhaseName::Fenced, format!("{} by {by}", name(*node)));
            }
            // Rejected entries and leader transfers are not part of a failover's timeline.
            _ => (),
        }
    }

    /// Adds a mark from the executor.
    pub fn add_mark(&mut self, at: Nanos, mark: &Mark) {
        if let Mark::LastHeartbeat { node } = mark {
            return self.add_detection_step(*node, at, PhaseName::LastBeat);
        }
        let Some((group, epoch)) = mark.group_and_epoch() else {
            return;
        };
        if epoch == 0 {
            // The cleanup at the agent's start belongs to no change of owner.
            return;
        }
        let (phase, detail) = mark.phase();
        if phase == PhaseName::ProbeScheduled {
            self.probed.insert(group.clone(), epoch);
            return;
        }
        self.track_start(group, epoch, phase);
        let me = self.me;
        let draft = self.open.iter_mut().rev().find(|s| belongs_to_draft(s, me, group, epoch, phase));
        match draft {
            Some(draft) => {
                if phase == PhaseName::Started {
                    draft.changed_at = draft.changed_at.max(at);
                }
                push_step(&mut draft.steps, phase, at, detail);
            }
            None => {
                if self.early.len() == EARLY_MAX {
                    self.early.pop_front();
                }
                self.early.push_back((group.clone(), epoch, Step { phase, at, detail }));
            }
        }
    }

    /// Tracks whether a group is starting on this node.
    fn track_start(&mut self, group: &GroupId, epoch: Epoch, phase: PhaseName) {
        let ends = matches!(
            phase,
            PhaseName::Started
                | PhaseName::StartFailed
                | PhaseName::GateClosed
                | PhaseName::Diverted
                | PhaseName::Stopped
        );
        if phase == PhaseName::GateOpen {
            self.starting.insert(group.clone(), epoch);
        } else if ends && self.starting.get(group) == Some(&epoch) {
            self.starting.remove(group);
        }
    }

    /// Removes and returns the drafts that are finished at `now`.
    pub fn take_finished(&mut self, now: Nanos) -> Vec<Draft> {
        let me = self.me;
        let mut finished = Vec::new();
        // The end of a drain opens the gate again, which begins no further start.
        let has_started = |s: &Draft| s.steps.iter().any(|step| step.phase == PhaseName::Started);
        let starting = |s: &Draft| s.group.as_ref().and_then(|group| self.starting.get(group)) == Some(&s.epoch);
        let blocked = |s: &Draft| s.awaits_fence || (s.to == Some(me) && starting(s) && !has_started(s));
        let late = |s: &Draft| !blocked(s) && now >= s.changed_at + SETTLE_NS;
        let is_probed = |s: &Draft| s.group.as_ref().and_then(|group| self.probed.get(group)) == Some(&s.epoch);
        let probe_done = |s: &Draft| !is_probed(s) || s.steps.iter().any(|step| step.phase.is_probe_result());
        let (done, open) =
            self.open.drain(..).partition::<Vec<_>, _>(|s| is_complete(s, me) && probe_done(s) || late(s));
        self.open = open.into();
        finished.extend(done);
        self.early.retain(|(_, _, step)| now < step.at + EARLY_NS);
        let over = |r: &Round| match r.concluded {
            Some(at) => now >= at + ROUND_NS,
            None => r.steps.iter().all(|s| now >= s.at + STALE_NS),
        };
        let ended: Vec<VoterId> = self.rounds.iter().filter(|(_, r)| over(r)).map(|(node, _)| *node).collect();
        for node in ended {
            finished.extend(self.rounds.remove(&node).and_then(|round| draft_without_move(node, round)));
        }
        for draft in &mut finished {
            // The sort is stable, so steps with equal timestamps stay in the order in which they
            // were reported.
            draft.steps.sort_by_key(|s| s.at);
        }
        finished.retain(|s| !s.steps.is_empty());
        finished
    }

    /// Returns the current round about a node, or a new one if the last has ended.
    fn round(&mut self, node: VoterId) -> &mut Round {
        let round = self.rounds.entry(node).or_default();
        if round.concluded.is_some() || round.moved {
            *round = Round::default();
        }
        round
    }

    /// Records a node's last heartbeat or the expiry of the hold on it. These are the first steps
    /// of a possible round.
    fn add_detection_step(&mut self, node: VoterId, at: Nanos, phase: PhaseName) {
        let round = self.round(node);
        let known = round.steps.iter().any(|s| s.phase == phase);
        let began = round.steps.iter().any(|s| s.phase > PhaseName::FailureDetected);
        if known && !began {
            // The node was unreachable earlier, and recovered without a round.
            *round = Round::default();
        }
        push_step(&mut round.steps, phase, at, String::new());
    }

    fn owner_changed(
        &mut self,
        at: Nanos,
        group: &GroupId,
        epoch: Epoch,
        (from, to): (Option<VoterId>, Option<VoterId>),
        cause: Cause,
    ) {
        let vacant = self.open.iter_mut().rev().find(|s| s.group.as_ref() == Some(group) && s.to.is_none());
        match (from, to, vacant) {
            (None, Some(_), Some(draft)) => {
                (draft.to, draft.epoch, draft.changed_at) = (to, epoch, at);
                push_step(&mut draft.steps, PhaseName::Committed, at, String::new());
            }
            (None, None, _) => return,
            _ => {
                let prepared = self.planned.remove(group);
                let planned = if matches!(cause, Cause::Request | Cause::Standby) { prepared } else { None };
                let mut steps = from.map_or_else(Vec::new, |node| self.round_steps(node, at, cause));
                // A stop or start without a move was requested by an operator.
                let default_reason =
                    if from.is_none() || to.is_none() { MoveReason::Requested } else { MoveReason::Unspecified };
                let (reason, before) = planned.unwrap_or((default_reason, Vec::new()));
                steps.extend(before);
                // A release keeps the epoch. Every other change begins a new one.
                let released = to.is_none() && !is_involuntary(cause);
                let (phase, ended) = match released {
                    true => (PhaseName::Released, epoch),
                    false => (PhaseName::Committed, epoch.saturating_sub(1)),
                };
                push_step(&mut steps, phase, at, String::new());
                if self.open.len() == OPEN_MAX {
                    self.open.pop_front();
                }
                // Earlier drafts of this group no longer wait for a fence.
                let before = self.open.iter_mut().filter(|s| s.group.as_ref() == Some(group));
                before.for_each(|draft| draft.awaits_fence = false);
                let group = Some(group.clone());
                let (changed, waits) = (at, false);
                self.open.push_back(Draft {
                    group,
                    epoch,
                    cause,
                    reason,
                    from,
                    to,
                    steps,
                    changed_at: changed,
                    awaits_fence: waits,
                    previous_epoch: ended,
                });
            }
        }
        self.attach_early_marks(group);
    }

    /// Records that the owner of an epoch has begun or finished waiting for a fence. This restarts
    /// the draft's timeout.
    fn add_fence_step(&mut self, at: Nanos, group: &GroupId, epoch: Epoch, phase: PhaseName, detail: String) {
        let of = |s: &&mut Draft| s.group.as_ref() == Some(group) && s.epoch == epoch && s.to.is_some();
        if let Some(draft) = self.open.iter_mut().rev().find(of) {
            (draft.awaits_fence, draft.changed_at) = (phase == PhaseName::FenceAwaited, at);
            push_step(&mut draft.steps, phase, at, detail);
        }
    }

    /// Returns the steps of the round that took a group from its old owner.
    fn round_steps(&mut self, node: VoterId, at: Nanos, cause: Cause) -> Vec<Step> {
        match self.rounds.get_mut(&node) {
            Some(round) if is_involuntary(cause) && round.steps.iter().any(|s| at < s.at + STALE_NS) => {
                round.moved = true;
                // A hung node still sends heartbeats. An earlier timeout that led to no round is
                // not part of this change.
                let is_detection = |step: &Step| matches!(step.phase, PhaseName::LastBeat | PhaseName::FailureDetected);
                let is_recent = round.steps.iter().any(|step| is_detection(step) && at < step.at + ROUND_NS);
                round
                    .steps
                    .iter()
                    .filter(|step| cause == Cause::Unreachable || is_recent || !is_detection(step))
                    .cloned()
                    .collect()
            }
            _ => Vec::new(),
        }
    }

    /// Adds the marks that arrived before a change of owner to its draft.
    fn attach_early_marks(&mut self, group: &GroupId) {
        let me = self.me;
        let Some(draft) = self.open.iter_mut().rev().find(|s| s.group.as_ref() == Some(group)) else {
            return;
        };
        self.early.retain(|(g, epoch, step)| {
            let mine = belongs_to_draft(draft, me, g, *epoch, step.phase);
            if mine {
                push_step(&mut draft.steps, step.phase, step.at, step.detail.clone());
            }
            !mine
        });
    }
}

/// Returns whether a change with this cause happens without the owner's cooperation.
const fn is_involuntary(cause: Cause) -> bool {
    matches!(cause, Cause::Unreachable | Cause::NoLease | Cause::Hung)
}

/// Returns whether a mark belongs to a draft. Marks about stopping carry the epoch that ended.
fn belongs_to_draft(draft: &Draft, me: VoterId, group: &GroupId, epoch: Epoch, phase: PhaseName) -> bool {
    if draft.group.as_ref() != Some(group) {
        return false;
    }
    match phase {
        PhaseName::GateClosed
        | PhaseName::Diverted
        | PhaseName::Draining
        | PhaseName::ResourceFailed
        | PhaseName::ResourceDemoted
        | PhaseName::ResourceMigrated
        | PhaseName::Stopped => draft.from == Some(me) && draft.previous_epoch == epoch,
        _ => draft.to == Some(me) && draft.epoch == epoch,
    }
}

/// Returns whether this node has reported all the steps that are expected of it.
fn is_complete(draft: &Draft, me: VoterId) -> bool {
    let has = |phase| draft.steps.iter().any(|s| s.phase == phase);
    let taken =
        draft.to != Some(me) || has(PhaseName::StartFailed) || has(PhaseName::Started) && has(PhaseName::FirstPacket);
    let given = draft.from != Some(me) || has(PhaseName::Stopped) || has(PhaseName::Draining);
    draft.to.is_some() && taken && given
}

/// Returns the draft for a concluded round that moved no group, if the round began or raised a
/// floor.
fn draft_without_move(node: VoterId, round: Round) -> Option<Draft> {
    let began = round.steps.iter().any(|s| matches!(s.phase, PhaseName::Round | PhaseName::FloorRaised));
    if round.moved || round.concluded.is_none() || !began {
        return None;
    }
    let cause = round.cause.unwrap_or(Cause::Unreachable);
    let (from, steps, reason) = (Some(node), round.steps, MoveReason::Unspecified);
    Some(Draft {
        group: None,
        epoch: 0,
        cause,
        reason,
        from,
        to: None,
        steps,
        changed_at: 0,
        awaits_fence: false,
        previous_epoch: 0,
    })
}

/// Adds a step. Only promises and resource steps may repeat. For other phases, the first occurrence
/// counts.
fn push_step(steps: &mut Vec<Step>, phase: PhaseName, at: Nanos, detail: String) {
    let repeats = matches!(
        phase,
        PhaseName::Promised | PhaseName::ResourceStarted | PhaseName::ResourcePromoted | PhaseName::ResourceDemoted
    );
    let known = steps.iter().any(|s| s.phase == phase && (!repeats || s.detail == detail));
    if !known && steps.len() < STEPS_MAX {
        steps.push(Step { phase, at, detail });
    }
}

#[cfg(test)]
mod tests;
