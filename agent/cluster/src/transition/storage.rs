//! The right to use a group's storage (docs/internals/safety.md, rule 11). The owner waits until
//! any node that may still write is fenced, and a node that has lost a group reports when it has
//! stopped it.

use std::collections::BTreeMap;

use super::local::{Actions, Stage};
use crate::{
    backoff::Backoff,
    command::{ClusterEvent, Command},
    entry::{Entry, FenceProof, StorageEntry, Tenure, Writer},
    ids::{Epoch, GroupId, Index, MILLISECOND, Nanos, VoterId},
    mutations::Mutation,
    state::Movement,
    step::{context::Context, output::StepOutput},
    storage_right::StorageRight,
};

/// The delay after the first failed fence, which doubles with each further failure.
const RETRY: Backoff<Nanos> = Backoff { first: 100 * MILLISECOND, longest: 30_000 * MILLISECOND };

/// The new owner's progress in fencing a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Fencing {
    writer: Writer,
    since: Nanos,
    attempt: Attempt,
    failures: u32,
    /// Why the last attempt failed.
    why: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Attempt {
    /// The driver is running the fences.
    Running,
    /// The named fences have succeeded, which must now be recorded in the log.
    Verified(String),
    /// The next attempt begins at this time.
    Failed(Nanos),
}

/// The fence that the owner of a group is waiting for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingFence {
    /// The node that may still write.
    pub writer: Writer,
    /// Since when this node has been waiting.
    pub since: Nanos,
    /// Why the last attempt failed, if it did.
    pub why: Option<String>,
}

impl Fencing {
    /// Records whether the group's fences have verified that `writer` no longer writes.
    pub(super) fn finish(&mut self, now: Nanos, writer: Writer, outcome: Result<String, String>) {
        if self.writer != writer || self.attempt != Attempt::Running {
            return;
        }
        match outcome {
            Ok(fences) => self.attempt = Attempt::Verified(fences),
            Err(why) => {
                let pause = RETRY.nth(self.failures);
                self.attempt = Attempt::Failed(now.saturating_add(pause));
                self.failures += 1;
                self.why = Some(why);
            }
        }
    }

    pub(super) fn pending(&self) -> PendingFence {
        PendingFence { writer: self.writer, since: self.since, why: self.why.clone() }
    }
}

/// Whether whatever uses the group's storage here may have started in `epoch`, in which this
/// node owns the group.
pub(super) fn may_use(stage: Stage, epoch: Epoch) -> bool {
    match stage {
        Stage::Starting(e) | Stage::Running(e) => e == epoch,
        // What an earlier incarnation left belongs to the epoch in which this node still owns
        // the group. For any other epoch, the node has been fenced.
        Stage::Stopping(e) => e == epoch || e == 0,
        Stage::Unknown => true,
        Stage::Stopped | Stage::Fencing(_) | Stage::Receiving { .. } | Stage::Draining { .. } => false,
    }
}

/// Whether the log allows the group's owner to start it.
pub(super) fn may_start(ctx: &Context<'_>, id: &GroupId) -> bool {
    if ctx.mutated(Mutation::StartUnfenced) {
        return true;
    }
    match ctx.state.storage.get(id) {
        Some(storage) => storage.unfenced.is_none(),
        None => !ctx.settings.has_storage(id),
    }
}

/// Returns the right to the storage of a group that this incarnation does not manage, or not yet.
/// An earlier incarnation may have left it running.
pub(super) fn right_to_leftovers(ctx: &Context<'_>, id: &GroupId) -> StorageRight {
    let me = ctx.me();
    // A node that might write is never removed. However, a replayed log may not have reached this
    // machine's admission yet.
    let removed = ctx.is_non_member() && ctx.state.newest_incarnation(me).is_some();
    if !ctx.started() && !removed {
        // This node may own the group. Until the log shows that, its lease decides.
        return StorageRight::Owned;
    }
    let owned = ctx.state.groups.get(id).is_some_and(|group| group.owner == Some(me));
    let unfenced = ctx.state.unfenced(id).is_some_and(|writer| writer.node == me);
    // The group is not configured for this node, so it is not stopped here.
    if owned || unfenced { StorageRight::Lost } else { StorageRight::Idle }
}

/// Returns the right to the storage of a group that this incarnation manages.
pub(super) fn right(ctx: &Context<'_>, id: &GroupId, stage: Stage, is_stuck: bool) -> StorageRight {
    let group = ctx.state.groups.get(id);
    let owned = |epoch| group.is_some_and(|g| g.owner == Some(ctx.me()) && (epoch == 0 || g.epoch == epoch));
    let is_entitled = match stage {
        Stage::Stopped | Stage::Fencing(_) => return StorageRight::Idle,
        // This node may own what an earlier incarnation left. Until the log shows that, its
        // lease decides.
        Stage::Unknown => !ctx.started() || owned(0),
        Stage::Starting(epoch) | Stage::Running(epoch) | Stage::Stopping(epoch) => owned(epoch) && !is_stuck,
        // During a live migration, the group is briefly on both nodes.
        Stage::Receiving { .. } | Stage::Draining { .. } => {
            let here = |m: Movement| m.to == ctx.me() || m.from == ctx.me();
            owned(0) || group.and_then(|g| g.movement).is_some_and(here)
        }
    };
    if is_entitled { StorageRight::Owned } else { StorageRight::Lost }
}

/// Proposes this node's storage entries: that it has stopped a lost group, and which replicas
/// have caught up.
pub(super) fn report(
    ctx: &Context<'_>,
    id: &GroupId,
    stage: Stage,
    caught_up: &mut BTreeMap<VoterId, Index>,
    actions: &mut Actions,
) {
    let Some(storage) = ctx.state.storage.get(id) else {
        caught_up.clear();
        return;
    };
    let mut propose = |what| actions.proposals.push(Entry::Storage { group: id.clone(), what });
    let stopped = matches!(stage, Stage::Stopped | Stage::Fencing(_)) || ctx.mutated(Mutation::VouchRunning);
    // A group that is not configured for this node counts as stopped here, even if an earlier
    // configuration started it.
    let knows = stopped && ctx.settings.may_run(id);
    if let Some(writer) = storage.unfenced.filter(|w| w.node == ctx.me() && knows) {
        propose(StorageEntry::Fenced { writer, by: FenceProof::Itself(ctx.incarnation()) });
    }
    let (Some(by), None) = (tenure(ctx, id), storage.unfenced) else {
        caught_up.clear();
        return;
    };
    let any = ctx.mutated(Mutation::SkipOutdateIndex);
    caught_up.retain(|replica, since| storage.outdated.get(replica).is_some_and(|now| now == since || any));
    for (&replica, &since) in caught_up.iter() {
        propose(StorageEntry::UpToDate { by, replica, since });
    }
}

/// Starts, retries or completes the fence that the owner is waiting for.
pub(super) fn advance_fence(
    previous: Option<Fencing>,
    ctx: &Context<'_>,
    id: &GroupId,
    actions: &mut Actions,
    out: &mut StepOutput<'_>,
) -> Option<Fencing> {
    let lost = ctx.state.unfenced(id).filter(|w| w.node != ctx.me());
    let (Some(writer), Some(by)) = (lost, tenure(ctx, id)) else {
        return None;
    };
    let known = previous.filter(|f| f.writer == writer);
    let mut fencing = known.unwrap_or_else(|| {
        out.record(ClusterEvent::FenceAwaited { group: id.clone(), epoch: by.epoch, node: writer.node });
        Fencing { writer, since: ctx.now, attempt: Attempt::Failed(ctx.now), failures: 0, why: None }
    });
    match &fencing.attempt {
        Attempt::Running => {}
        Attempt::Verified(fences) => {
            let by = FenceProof::Owner { by, fences: fences.clone() };
            let what = StorageEntry::Fenced { writer, by };
            actions.proposals.push(Entry::Storage { group: id.clone(), what });
        }
        Attempt::Failed(again) if ctx.now >= *again => {
            fencing.attempt = Attempt::Running;
            let claims = ctx.state.storage.get(id).map(|s| s.claims.clone()).unwrap_or_default();
            actions.starts.push(Command::Fence { group: id.clone(), epoch: by.epoch, writer, claims });
        }
        Attempt::Failed(again) => out.wake_at(*again),
    }
    Some(fencing)
}

/// Returns this node's tenure, if it owns the group.
fn tenure(ctx: &Context<'_>, id: &GroupId) -> Option<Tenure> {
    let group = ctx.state.groups.get(id).filter(|g| g.owner == Some(ctx.me()))?;
    Some(Tenure { node: ctx.me(), incarnation: ctx.incarnation(), epoch: group.epoch })
}
