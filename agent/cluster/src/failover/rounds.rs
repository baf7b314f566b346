//! The leader's rounds: when it requests promises about a node, and what it concludes
//! (docs/internals/safety.md, rules 3 and 4).

use std::collections::BTreeMap;

use super::{
    delay,
    promises::{self, Promises},
};
use crate::{
    command::{ClusterEvent, Command},
    entry::{Cause, Entry, Verdict},
    ids::{GroupId, Incarnation, Index, MILLISECOND, Nanos, VoterId},
    message::Message,
    mutations::Mutation,
    placement::{
        self, Wait,
        input::{Failback, PinReason},
    },
    state::GroupState,
    step::{context::Context, output::StepOutput},
};

#[cfg(test)]
mod tests;

/// After this core starts, an owner that it has never seen gets this long to come up. Otherwise, a
/// start of the whole cluster would move every group to the first node that is up.
pub(crate) const STARTUP_GRACE: Nanos = 2_000 * MILLISECOND;
/// A round that lacks its promises after this many holds is concluded as alive, if its node is
/// healthy by then.
const TIMEOUT_HOLDS: u64 = 4;
/// The minimum interval between two requests for the same promise.
const RESEND_INTERVAL_MIN: Nanos = 5 * MILLISECOND;

/// The rounds that this machine leads.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rounds {
    open: BTreeMap<VoterId, Round>,
    /// The nodes with promises that no open round requested, and since when these promises have
    /// been known.
    orphaned_promises: BTreeMap<VoterId, Nanos>,
}

#[derive(Clone, Debug)]
struct Round {
    /// The index of the previous conclusion about the node, which identifies the round.
    last: Index,
    cause: Cause,
    began: Nanos,
    resend_at: Nanos,
    promised: BTreeMap<VoterId, Incarnation>,
}

impl Rounds {
    pub(crate) fn any_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// Records a promise. It is ignored if it belongs to another round, or to an incarnation that
    /// is not on record.
    pub(crate) fn on_promise(
        &mut self,
        ctx: &Context<'_>,
        voter: VoterId,
        node: VoterId,
        last: Index,
        incarnation: Incarnation,
    ) -> Option<ClusterEvent> {
        let round = self.open.get_mut(&node)?;
        let of_this_round = round.last == last || ctx.mutated(Mutation::SkipPromiseIndexCheck);
        if !of_this_round
            || !promises::is_valid(ctx.state, node, voter, incarnation, ctx.mutated(Mutation::SkipBarrier))
        {
            return None;
        }
        let fresh = round.promised.insert(voter, incarnation) != Some(incarnation);
        fresh.then_some(ClusterEvent::Promised(node, voter))
    }

    /// Opens, advances and ends rounds. While another machine is the leader, this only discards
    /// them.
    pub(crate) fn step(&mut self, ctx: &Context<'_>, promises: &mut Promises, out: &mut StepOutput<'_>) {
        // A two-node cluster uses fencing instead of promises (rule 12).
        if !ctx.leads() || !ctx.started() || ctx.state.pair().is_some() {
            self.open.clear();
            self.orphaned_promises.clear();
            return;
        }
        self.open.retain(|node, round| ctx.state.concluded(*node) == Some(round.last));
        let any = ctx.mutated(Mutation::SkipBarrier);
        for (node, round) in &mut self.open {
            // A voter that has restarted has forgotten its promise.
            let counts = |v: &VoterId, i: &Incarnation| promises::is_valid(ctx.state, *node, *v, *i, any);
            round.promised.retain(|v, i| counts(v, i));
        }
        for &node in ctx.state.voters.keys() {
            if !self.open.contains_key(&node)
                && let Some(cause) = failure_cause(ctx, node, out)
                && !all_groups_wait(ctx, node, out)
                && let Some(last) = ctx.state.concluded(node)
            {
                let round = Round { last, cause, began: ctx.now, resend_at: ctx.now, promised: BTreeMap::new() };
                self.open.insert(node, round);
                out.record(ClusterEvent::RoundBegan(node, cause));
            }
        }
        for (&node, round) in &mut self.open {
            round.advance(ctx, node, promises, out);
        }
        self.void_orphaned_promises(ctx, out);
    }

    /// Voids promises that belong to no round, such as those made to a former leader or for a late
    /// request, because they keep floors infinite. This waits until the node is healthy. An
    /// unhealthy node gets a round instead.
    fn void_orphaned_promises(&mut self, ctx: &Context<'_>, out: &mut StepOutput<'_>) {
        for &node in ctx.state.voters.keys() {
            if self.open.contains_key(&node) || !ctx.promised_about(node) {
                self.orphaned_promises.remove(&node);
                continue;
            }
            let since = *self.orphaned_promises.entry(node).or_insert(ctx.now);
            if out.wait_until(since + ctx.hold_ns()) && is_healthy(ctx, node) {
                conclude_alive(ctx, node, out);
            }
        }
    }
}

impl Round {
    fn advance(&mut self, ctx: &Context<'_>, node: VoterId, promises: &mut Promises, out: &mut StepOutput<'_>) {
        let owns = ctx.state.owns_any(node);
        if owns && ctx.state.count_votes(self.promised.keys()) >= ctx.state.majority() {
            if out.propose(self.conclusion(ctx, node)) {
                out.record(ClusterEvent::ConclusionProposed(node));
            }
            return;
        }
        let has_timed_out = out.wait_until(self.began + TIMEOUT_HOLDS * ctx.hold_ns());
        if !owns || (has_timed_out && is_healthy(ctx, node)) {
            conclude_alive(ctx, node, out);
            return;
        }
        if ctx.now >= self.resend_at {
            self.resend_at = ctx.now + RESEND_INTERVAL_MIN.max(2 * ctx.interval_ns());
            if !self.promised.contains_key(&ctx.me()) {
                promises.request(ctx.me(), node, self.last);
            }
            for to in
                ctx.others().filter(|v| *v != node && ctx.state.count_votes([v]) > 0 && !self.promised.contains_key(v))
            {
                out.push(Command::Send { to, message: Message::RequestPromise { node, last: self.last } });
            }
        }
        out.wake_at(self.resend_at);
    }

    /// Builds the conclusion. It names the new owners, so that no second entry is needed.
    fn conclusion(&self, ctx: &Context<'_>, node: VoterId) -> Entry {
        // Groups that the node does not own, or that wait for it, are left unchanged.
        let waiting = delay::waiting_groups(ctx, node);
        let others = |id: &GroupId, g: &GroupState| {
            (g.owner != Some(node) || waiting.contains_key(id)).then_some(PinReason::Round)
        };
        let plan = placement::plan(&placement::plan_input(ctx, Some(node), others, |_| Failback::Off));
        let mut given: BTreeMap<GroupId, VoterId> = BTreeMap::new();
        for step in plan.steps.into_iter().filter(|s| s.from.is_none()) {
            // A group that has to wait gets no owner here. `LeaderDuties` assigns it later.
            let is_satisfied =
                |wait: &Wait| matches!(wait, Wait::Partner(partner) if given.get(partner) == step.to.as_ref());
            if let Some(to) = step.to
                && step.waits.iter().all(is_satisfied)
            {
                given.insert(step.group, to);
            }
        }
        let mut moves = Vec::new();
        for (id, group) in ctx.state.groups_involving(node).filter(|(id, _)| !waiting.contains_key(*id)) {
            let to = if group.owner == Some(node) { given.get(id).copied() } else { group.owner };
            moves.push((id.clone(), group.epoch, to));
        }
        let promised = self.promised.iter().map(|(v, i)| (*v, *i)).collect();
        let grace = super::grace::groups_of(ctx, node);
        let verdict = if moves.is_empty() {
            // The wait has been extended since the round began.
            Verdict::Alive
        } else {
            Verdict::Lost { moves, cause: self.cause, grace, kept: waiting.into_keys().collect() }
        };
        Entry::Conclude { node, last: self.last, promised, verdict }
    }
}

/// Whether a round about a failed node would move none of its groups yet.
fn all_groups_wait(ctx: &Context<'_>, node: VoterId, out: &mut StepOutput<'_>) -> bool {
    let waiting = delay::waiting_groups(ctx, node);
    waiting.values().for_each(|until| out.wake_at(*until));
    waiting.len() == ctx.state.owned(node)
}

/// Returns the reason to begin a round about `node`, if there is one. A round begins only if a
/// majority is able to promise.
fn failure_cause(ctx: &Context<'_>, node: VoterId, out: &mut StepOutput<'_>) -> Option<Cause> {
    if node == ctx.me() || !ctx.state.owns_any(node) || ctx.possible_promises(node) < ctx.state.majority() {
        return None;
    }
    let history = ctx.detector.history(node);
    let settled = ctx.detector.start + STARTUP_GRACE;
    if !history.seen && ctx.now < settled {
        out.wake_at(settled);
        return None;
    }
    if ctx.hold_has_expired(node) && ctx.unreachable_votes(node) >= ctx.state.majority() {
        return Some(Cause::Unreachable);
    }
    if !ctx.is_reachable(node) {
        return None;
    }
    if let Some(at) = ctx.hung_at(node)
        && out.wait_until(at)
    {
        return Some(Cause::Hung);
    }
    if is_takeover_blocked_by_disk(ctx, node) {
        return Some(Cause::Hung);
    }
    if let Some(at) = no_lease_at(ctx, node)
        && out.wait_until(at)
    {
        return Some(Cause::NoLease);
    }
    if let Some(since) = history.unknown_incarnation_since
        && out.wait_until(since + ctx.hang_timeout_ns())
    {
        return Some(Cause::Restart);
    }
    None
}

/// Whether `node` was given a group but cannot apply that entry because its disk hangs, while
/// another node could serve the group.
///
/// A disk shows that it hangs only at the next write, which may be this very entry.
fn is_takeover_blocked_by_disk(ctx: &Context<'_>, node: VoterId) -> bool {
    let Some(report) = ctx.report(node).filter(|report| report.disk_hangs) else { return false };
    ctx.settings.groups.iter().any(|settings| {
        let group = ctx.state.groups.get(&settings.id);
        group.is_some_and(|group| group.owner == Some(node) && group.since > report.applied)
            && ctx.state.voters.keys().any(|other| placement::is_eligible(ctx, settings, *other))
    })
}

/// Returns the time at which `node` will have reported the lack of a lease for long enough.
///
/// A lease that has merely expired returns with the next acknowledged heartbeat, so two heartbeats
/// must report its lack. A node that has only just become able to obtain a lease gets one lease
/// duration to do so.
pub(crate) fn no_lease_at(ctx: &Context<'_>, node: VoterId) -> Option<Nanos> {
    let history = ctx.detector.history(node);
    let lease_ns = ctx.assumed_lease_ns();
    let two_heartbeats = 2 * ctx.interval_ns();
    let reported_long_enough = ctx.deadline(history.no_lease_since?, (lease_ns / 2).max(two_heartbeats));
    let time_to_obtain = if history.held_lease { 0 } else { lease_ns };
    let could_have_obtained = history.lease_possible_since? + time_to_obtain;
    let recovered_from_last_round = history.concluded_at + lease_ns + two_heartbeats;
    Some(reported_long_enough.max(could_have_obtained).max(recovered_from_last_round))
}

/// Whether there is no reason for a round about `node`, as far as that is visible while floors are
/// infinite.
fn is_healthy(ctx: &Context<'_>, node: VoterId) -> bool {
    ctx.is_reachable(node) && !ctx.is_hung(node) && !is_takeover_blocked_by_disk(ctx, node)
}

fn conclude_alive(ctx: &Context<'_>, node: VoterId, out: &mut StepOutput<'_>) {
    if let Some(last) = ctx.state.concluded(node) {
        out.propose(Entry::Conclude { node, last, promised: Vec::new(), verdict: Verdict::Alive });
    }
}
