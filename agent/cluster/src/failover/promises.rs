//! A voter's floors and promises (docs/internals/safety.md, rules 1, 3 and 5).
//!
//! The floor is raised first, and then the driver takes a fresh view. The hold is computed only
//! from a view that shows the infinite floor, because only that view is certain to contain the
//! final R.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    command::{ClusterEvent, Command},
    ids::{Index, Nanos, VoterId},
    message::Message,
    mutations::Mutation,
    state::State,
    step::{context::Context, output::StepOutput},
};

#[cfg(test)]
mod tests;

/// The promises that were requested from this voter, and those that it is making.
#[derive(Clone, Debug, Default)]
pub(crate) struct Promises {
    /// At most one request per node, which is new or does not match the local state yet.
    requested: BTreeMap<VoterId, RequestedPromise>,
    active: BTreeMap<VoterId, ActivePromise>,
    /// The partner that must not be acknowledged (rule 15).
    pub(crate) withheld: Option<VoterId>,
}

#[derive(Clone, Debug)]
struct RequestedPromise {
    last: Index,
    by: BTreeSet<VoterId>,
}

#[derive(Clone, Debug)]
struct ActivePromise {
    last: Index,
    /// The voters that are waiting for the promise.
    by: BTreeSet<VoterId>,
    /// The end of the hold as computed before the floor was raised. Only the mutation `skip_reread`
    /// uses it.
    hold_end_at_request: Nanos,
}

impl Promises {
    /// Records a leader's request, and keeps it until the local state matches `last`. Leaders
    /// repeat their requests, so dropping one loses nothing.
    pub(crate) fn request(&mut self, by: VoterId, node: VoterId, last: Index) {
        let requested = self.requested.entry(node).or_insert_with(|| RequestedPromise { last, by: BTreeSet::new() });
        if last > requested.last {
            *requested = RequestedPromise { last, by: BTreeSet::new() };
        }
        if last == requested.last {
            requested.by.insert(by);
        }
    }

    /// Whether this voter is promising about `node`.
    pub(crate) fn is_promising(&self, node: VoterId) -> bool {
        self.active.contains_key(&node)
    }

    /// Returns the nodes about which this voter is promising.
    pub(crate) fn mask(&self) -> u16 {
        self.active.keys().fold(0, |mask, v| mask | v.bit())
    }

    /// Updates the floors, and sends the promises whose hold has expired. Returns the promises that
    /// this voter makes to itself as the leader.
    pub(crate) fn step(&mut self, ctx: &Context<'_>, out: &mut StepOutput<'_>) -> Vec<(VoterId, Index)> {
        self.activate_requests(ctx);
        let mut own = Vec::new();
        for (&node, peer) in &ctx.view.peers {
            if node == ctx.me() {
                continue;
            }
            let floor = self.floor(ctx, node);
            if peer.floor != floor {
                out.push(Command::SetFloor { peer: node, floor });
                if floor == Index::MAX && self.is_promising(node) {
                    out.record(ClusterEvent::FloorRaised(node));
                }
            }
            let Some(active) = self.active.get_mut(&node) else {
                continue;
            };
            if active.by.is_empty() || !active.hold_has_expired(ctx, node, peer.floor, out) {
                continue;
            }
            for to in std::mem::take(&mut active.by) {
                if to == ctx.me() {
                    own.push((node, active.last));
                } else {
                    let message = Message::Promise { node, last: active.last, incarnation: ctx.incarnation() };
                    out.push(Command::Send { to, message });
                }
            }
        }
        own
    }

    /// Ends the promises that a conclusion has superseded, and activates the requests that match
    /// the state.
    fn activate_requests(&mut self, ctx: &Context<'_>) {
        let concluded = |node: &VoterId| ctx.state.concluded(*node);
        self.active.retain(|node, active| concluded(node) == Some(active.last));
        if !ctx.started() {
            // An earlier incarnation may have acknowledged later than this one knows, so it
            // promises nothing yet (rule 5).
            self.requested.clear();
            return;
        }
        for (node, requested) in std::mem::take(&mut self.requested) {
            let Some(last) = concluded(&node) else { continue };
            if requested.last > last {
                // The leader knows a conclusion that this member has yet to apply.
                self.requested.insert(node, requested);
            } else if requested.last == last && node != ctx.me() {
                let fresh = ActivePromise { last, by: BTreeSet::new(), hold_end_at_request: hold_end(ctx, node) };
                self.active.entry(node).or_insert(fresh).by.extend(requested.by);
            }
        }
    }

    /// Returns the floor that should be in force for `node`.
    fn floor(&self, ctx: &Context<'_>, node: VoterId) -> Index {
        let Some(floor) = ctx.state.floor(node) else {
            return Index::MAX;
        };
        if !ctx.started() {
            return if ctx.mutated(Mutation::FloorZeroAfterRestart) { 0 } else { Index::MAX };
        }
        if (self.is_promising(node) || self.withheld == Some(node)) && !ctx.mutated(Mutation::SkipFloorRaise) {
            return Index::MAX;
        }
        if ctx.mutated(Mutation::SkipConclusionFloor) { 0 } else { floor }
    }
}

impl ActivePromise {
    fn hold_has_expired(&self, ctx: &Context<'_>, node: VoterId, floor: Index, out: &mut StepOutput<'_>) -> bool {
        if floor != Index::MAX && !ctx.mutated(Mutation::SkipFloorRaise) {
            return false;
        }
        let end = if ctx.mutated(Mutation::SkipReread) { self.hold_end_at_request } else { hold_end(ctx, node) };
        // The hold is measured on the hardware clock, because NTP may speed up this machine's
        // clock. The gain is known only up to the time of the view.
        let end = if ctx.mutated(Mutation::TrustClock) { end } else { end.saturating_add(ctx.view.clock_gain) };
        let now = if ctx.mutated(Mutation::TrustClock) { ctx.now } else { ctx.view.now };
        // A step that runs long after its view was taken is repeated with a fresh view.
        out.wake_at(end.max(ctx.now + 1));
        now >= end || ctx.mutated(Mutation::SkipHold)
    }
}

/// Returns the end of the hold, based on the R in the current view.
fn hold_end(ctx: &Context<'_>, node: VoterId) -> Nanos {
    let Some(peer) = ctx.peer(node) else {
        return Nanos::MAX;
    };
    let since = ctx.detector.hold(node, peer).base(ctx.settings.mutations);
    ctx.deadline(since, ctx.hold_ns())
}

/// Whether a promise from `voter` may count. It must be about another node, and from the
/// incarnation on record.
pub(crate) fn is_valid(state: &State, node: VoterId, voter: VoterId, incarnation: u64, any_incarnation: bool) -> bool {
    voter != node && state.incarnation(voter).is_some_and(|i| any_incarnation || (i == incarnation && i != 0))
}
