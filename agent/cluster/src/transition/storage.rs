//! The right to start a group's storage (docs/internals/safety.md, rule 11): the owner waits until whoever may still write is fenced, and a
//! node that lost a group says when it has stopped it.

use super::{Local, Plan, Stage, Transitions};
use crate::{
    command::{Command, Fact},
    entry::{Entry, StorageEntry, Tenure, Voucher, Writer},
    ids::{Epoch, GroupId, Index, MILLISECOND, Nanos, VoterId},
    situation::Situation,
    step_output::Out,
    storage_right::StorageRight,
};

/// How long after a fence failed it is tried again, the first time; twice as long each time after that.
const AGAIN_MIN: Nanos = 100 * MILLISECOND;
/// And at most.
const AGAIN_MAX: Nanos = 30_000 * MILLISECOND;

/// The fencing of a node, as the new owner pursues it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Fencing {
    writer: Writer,
    since: Nanos,
    attempt: Attempt,
    failures: u32,
    /// Why it failed last.
    why: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Attempt {
    /// The shell is at it.
    Asked,
    /// These fences have verified it; the log is to hear of it.
    Verified(String),
    /// Tried again at this instant.
    Failed(Nanos),
}

/// What the owner of a group with storage waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Awaited {
    /// Who may still write.
    pub writer: Writer,
    /// Since when this node has waited.
    pub since: Nanos,
    /// What the last attempt came to, if it failed.
    pub why: Option<String>,
}

impl Transitions {
    /// The fences of the group have verified that `writer` writes no more, or could not.
    pub(crate) fn fenced(&mut self, now: Nanos, id: &GroupId, writer: Writer, outcome: Result<String, String>) {
        let fencing = self.groups.get_mut(id).and_then(|l| l.fencing.as_mut());
        let Some(fencing) = fencing.filter(|f| f.writer == writer && f.attempt == Attempt::Asked) else {
            return;
        };
        match outcome {
            Ok(fences) => fencing.attempt = Attempt::Verified(fences),
            Err(why) => {
                let pause = AGAIN_MIN.saturating_mul(1 << fencing.failures.min(20)).min(AGAIN_MAX);
                fencing.attempt = Attempt::Failed(now.saturating_add(pause));
                fencing.failures += 1;
                fencing.why = Some(why);
            }
        }
    }

    /// A node's replica has all writes again, as was seen after the entry `since` had called it outdated.
    pub(crate) fn caught_up(&mut self, id: &GroupId, replica: VoterId, since: Index) {
        if let Some(local) = self.groups.get_mut(id) {
            local.caught_up.insert(replica, since);
        }
    }

    /// What the group waits for before it is started here.
    pub(crate) fn awaited(&self, id: &GroupId) -> Option<Awaited> {
        let fencing = self.groups.get(id)?.fencing.as_ref()?;
        Some(Awaited { writer: fencing.writer, since: fencing.since, why: fencing.why.clone() })
    }

    /// What this node may do with the storage of some groups.
    pub(crate) fn storage_right<'g>(
        &self,
        situation: &Situation<'_>,
        groups: impl IntoIterator<Item = &'g GroupId>,
    ) -> StorageRight {
        let right = |id| match self.groups.get(id) {
            Some(local) => local.storage_right(situation, id),
            None => right_to_what_was_left(situation, id),
        };
        groups.into_iter().map(right).max().unwrap_or(StorageRight::Idle)
    }

    /// Whether what uses the group's storage here may have begun in this epoch, in which the node owns it.
    pub(crate) fn may_use(&self, id: &GroupId, epoch: Epoch) -> bool {
        self.groups.get(id).is_some_and(|local| match local.stage {
            Stage::Starting(e) | Stage::Running(e) => e == epoch,
            // What an earlier incarnation left is of the epoch in which the node still owns the group: of any other it was fenced.
            Stage::Stopping(e) => e == epoch || e == 0,
            Stage::Unknown => true,
            Stage::Stopped | Stage::Fencing(_) | Stage::Receiving { .. } | Stage::Draining { .. } => false,
        })
    }
}

/// Whether the log lets the group's owner start it.
pub(super) fn is_free(situation: &Situation<'_>, id: &GroupId) -> bool {
    if situation.settings.mutations.start_unfenced {
        return true;
    }
    match situation.state.storage.get(id) {
        Some(storage) => storage.unfenced.is_none(),
        None => !situation.settings.has_storage(id),
    }
}

/// What a node may do with the storage of a group that this start has nothing to do with, or not yet: an earlier one may have left it running.
fn right_to_what_was_left(situation: &Situation<'_>, id: &GroupId) -> StorageRight {
    let me = situation.me();
    // Whoever might write is not removed. A log that is replayed may not yet have come to where this machine was admitted.
    let removed = situation.outside() && situation.state.newest_incarnation(me).is_some();
    if !situation.started() && !removed {
        // It may be this node's: its lease says so until the log does.
        return StorageRight::Owned;
    }
    let owned = situation.state.groups.get(id).is_some_and(|group| group.owner == Some(me));
    let unfenced = situation.state.unfenced(id).is_some_and(|writer| writer.node == me);
    // The configuration gives it to others, and so it is not stopped here.
    if owned || unfenced { StorageRight::Lost } else { StorageRight::Idle }
}

impl Local {
    fn storage_right(&self, situation: &Situation<'_>, id: &GroupId) -> StorageRight {
        let group = situation.state.groups.get(id);
        let owned = |epoch| group.is_some_and(|g| g.owner == Some(situation.me()) && (epoch == 0 || g.epoch == epoch));
        let held = match self.stage {
            Stage::Stopped | Stage::Fencing(_) => return StorageRight::Idle,
            // What an agent before this one left may be this node's: its lease says so until the log does.
            Stage::Unknown => !situation.started() || owned(0),
            Stage::Starting(epoch) | Stage::Running(epoch) | Stage::Stopping(epoch) => owned(epoch) && !self.is_stuck,
            // What arrives as it runs is on both nodes for a moment.
            Stage::Receiving { .. } | Stage::Draining { .. } => {
                let here = |m: crate::state::Movement| m.to == situation.me() || m.from == situation.me();
                owned(0) || group.and_then(|g| g.movement).is_some_and(here)
            }
        };
        if held { StorageRight::Owned } else { StorageRight::Lost }
    }

    /// What this node has to say of the group's storage: that it has stopped what it lost, and who has caught up.
    pub(super) fn tell_of_storage(&mut self, situation: &Situation<'_>, id: &GroupId, plan: &mut Plan) {
        let Some(storage) = situation.state.storage.get(id) else {
            self.caught_up.clear();
            return;
        };
        let mut say = |what| plan.proposals.push(Entry::Storage { group: id.clone(), what });
        let stopped =
            matches!(self.stage, Stage::Stopped | Stage::Fencing(_)) || situation.settings.mutations.vouch_running;
        // A group that the configuration gives to others counts as stopped here, whatever an earlier one had started.
        let knows = stopped && situation.settings.may_run(id);
        if let Some(writer) = storage.unfenced.filter(|w| w.node == situation.me() && knows) {
            say(StorageEntry::Fenced { writer, by: Voucher::Itself(situation.incarnation()) });
        }
        let Some(by) = tenure(situation, id).filter(|_| storage.unfenced.is_none()) else {
            self.caught_up.clear();
            return;
        };
        let any = situation.settings.mutations.skip_outdate_index;
        self.caught_up.retain(|replica, since| storage.outdated.get(replica).is_some_and(|now| now == since || any));
        for (&replica, &since) in &self.caught_up {
            say(StorageEntry::UpToDate { by, replica, since });
        }
    }

    /// Pursues the fence that the owner waits for.
    pub(super) fn pursue_fence(&mut self, situation: &Situation<'_>, id: &GroupId, plan: &mut Plan, out: &mut Out<'_>) {
        let lost = situation.state.unfenced(id).filter(|w| w.node != situation.me());
        let (Some(writer), Some(by)) = (lost, tenure(situation, id)) else {
            self.fencing = None;
            return;
        };
        let known = self.fencing.take_if(|f| f.writer == writer);
        let mut fencing = known.unwrap_or_else(|| {
            out.record(Fact::FenceAwaited { group: id.clone(), epoch: by.epoch, node: writer.node });
            Fencing { writer, since: situation.now, attempt: Attempt::Failed(situation.now), failures: 0, why: None }
        });
        match &fencing.attempt {
            Attempt::Asked => {}
            Attempt::Verified(fences) => {
                let by = Voucher::Owner { by, fences: fences.clone() };
                let what = StorageEntry::Fenced { writer, by };
                plan.proposals.push(Entry::Storage { group: id.clone(), what });
            }
            Attempt::Failed(again) if situation.now >= *again => {
                fencing.attempt = Attempt::Asked;
                let claims = situation.state.storage.get(id).map(|s| s.claims.clone()).unwrap_or_default();
                plan.starts.push(Command::Fence { group: id.clone(), epoch: by.epoch, writer, claims });
            }
            Attempt::Failed(again) => out.wake_at(*again),
        }
        self.fencing = Some(fencing);
    }
}

/// This node's time as the owner of the group, if it is.
fn tenure(situation: &Situation<'_>, id: &GroupId) -> Option<Tenure> {
    let group = situation.state.groups.get(id).filter(|g| g.owner == Some(situation.me()))?;
    Some(Tenure { node: situation.me(), incarnation: situation.incarnation(), epoch: group.epoch })
}
