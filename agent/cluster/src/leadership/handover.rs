//! Transfers the leadership away from owners, and to the voter that reaches the most peers.
//!
//! openraft 0.9 has no leadership transfer. The old leader stops its Raft heartbeats (`StepAside`)
//! and asks its successor to start an election.

use super::election::{LeaderClass, leader_class};
use crate::{
    command::{ClusterEvent, Command},
    ids::{MILLISECOND, Nanos, VoterId},
    message::Message,
    step::{context::Context, output::StepOutput},
};

#[cfg(test)]
mod tests;

/// How long a leader waits before it hands over, if it is an owner or its successor reaches more
/// voters.
const URGENT_HANDOVER_DELAY: Nanos = 200 * MILLISECOND;
/// How long any other leader waits before it hands over to a better one.
const HANDOVER_DELAY: Nanos = 1_000 * MILLISECOND;
/// The old leader resumes if no successor is elected within this time.
const RESUME_AFTER: Nanos = 1_000 * MILLISECOND;
/// How long the leader waits after a failed handover before it tries again.
const RETRY_DELAY: Nanos = 5_000 * MILLISECOND;
/// The shorter wait of a leader that is not a voter and must hand over. While it waits, it
/// replicates the entries that the others need to win.
const NON_VOTER_RETRY_DELAY: Nanos = 200 * MILLISECOND;
/// The number of campaigns that the successor attempts, and the minimum interval between them.
const CAMPAIGNS_MAX: u32 = 25;
const CAMPAIGN_INTERVAL_MIN: Nanos = 20 * MILLISECOND;

/// The state of a handover, as the old leader or as the successor.
#[derive(Clone, Debug, Default)]
pub(crate) struct Handover {
    better: Option<(VoterId, Nanos)>,
    aside: Option<SteppedAside>,
    /// When this machine last resumed because no successor was elected.
    resumed_at: Option<Nanos>,
    /// Until this time, a leader that has stepped aside does not campaign. Voters reject the other
    /// candidates until their Raft lease for the old leader expires. If the old leader campaigned
    /// right then, it would win and step aside again, forever.
    yields_until: Nanos,
    succession: Option<Succession>,
    /// The end of the pause after this machine's last campaign as a successor.
    campaign_paused_until: Nanos,
}

#[derive(Clone, Copy, Debug)]
struct SteppedAside {
    term: u64,
    resume_at: Nanos,
}

#[derive(Clone, Copy, Debug)]
struct Succession {
    from: VoterId,
    term: u64,
    tries: u32,
    next: Nanos,
}

impl Handover {
    /// Handles the request of the leader of `term` that this machine succeed it.
    pub(crate) fn on_take_leadership(&mut self, from: VoterId, term: u64) {
        if self.succession.is_none_or(|t| t.term < term) {
            self.succession = Some(Succession { from, term, tries: 0, next: 0 });
        }
    }

    /// Returns the time until which this machine leaves elections to others, even if there is no
    /// leader.
    pub(crate) fn defers_election_until(&self, ctx: &Context<'_>) -> Nanos {
        let own = ctx.view.raft.log_index;
        let could_lead = |v: VoterId| {
            let peer = ctx.peer(v).filter(|_| ctx.votes(v) && ctx.is_reachable(v) && !ctx.is_hung(v));
            peer.is_some_and(|p| p.log_index >= own)
        };
        // Raft elects no voter with a shorter log. If no other log is as long as this one, there is
        // no candidate to wait for.
        let yields = if ctx.others().any(could_lead) { self.yields_until } else { 0 };
        yields.max(self.campaign_paused_until)
    }

    /// Campaigns if this machine was asked to. As the leader, steps aside if another voter is more
    /// suitable and nothing urgent is in progress.
    pub(crate) fn step(&mut self, ctx: &Context<'_>, busy: bool, leaving: bool, out: &mut StepOutput<'_>) {
        self.campaign_if_asked(ctx, out);
        let raft = ctx.view.raft;
        if !ctx.leads() {
            self.aside = None;
            self.better = None;
            return;
        }
        if let Some(aside) = self.aside.filter(|a| a.term == raft.term) {
            out.wake_at(aside.resume_at);
            if ctx.now >= aside.resume_at {
                self.aside = None;
                self.resumed_at = Some(ctx.now);
                out.push(Command::ResumeLeadership);
            }
            return;
        }
        self.aside = None;
        let pause = if ctx.votes(ctx.me()) { RETRY_DELAY } else { NON_VOTER_RETRY_DELAY };
        let paused_until = self.resumed_at.map_or(0, |at| at + pause);
        // Other voters are in a later term. This leader's next Raft message will depose it, and
        // only then can a voter win whose log is no longer than this leader's. If it stopped
        // sending, it would block them forever.
        let over = ctx.newest_term() > raft.term;
        let best = if busy || ctx.now < paused_until || over { None } else { better(ctx, leaving) };
        out.wake_at(paused_until);
        let Some(best) = best else {
            self.better = None;
            return;
        };
        let since = self.better.filter(|(v, _)| *v == best).map_or(ctx.now, |(_, since)| since);
        self.better = Some((best, since));
        let waits = if leaving {
            0
        } else if leader_class(ctx, ctx.me()) == LeaderClass::Owner
            || reachable_voter_count(ctx, best) > reachable_voter_count(ctx, ctx.me())
        {
            URGENT_HANDOVER_DELAY
        } else {
            HANDOVER_DELAY
        };
        out.wake_at(since + waits);
        if ctx.now >= since + waits {
            self.better = None;
            self.aside = Some(SteppedAside { term: raft.term, resume_at: ctx.now + RESUME_AFTER });
            self.yields_until = ctx.now + ctx.hold_ns() + 2 * campaign_interval(ctx);
            out.wake_at(ctx.now + RESUME_AFTER);
            out.push(Command::StepAside { to: best });
            out.push(Command::Send { to: best, message: Message::TakeLeadership { term: raft.term } });
            out.record(ClusterEvent::SteppedAside(best));
        }
    }

    fn campaign_if_asked(&mut self, ctx: &Context<'_>, out: &mut StepOutput<'_>) {
        let Some(mut succession) = self.succession else {
            return;
        };
        let raft = ctx.view.raft;
        // This machine's own campaigns increase the term too, so the handover ends only when there
        // is a new leader.
        let over = raft.leader.is_some_and(|l| l != succession.from || raft.term > succession.term);
        if over || succession.tries >= CAMPAIGNS_MAX {
            self.succession = None;
            return;
        }
        if ctx.now >= succession.next {
            succession.next = ctx.now + campaign_interval(ctx);
            succession.tries += 1;
            // Each campaign delays the voters that could win, and the old leader may have appended
            // more entries since its request.
            if could_win(ctx) {
                self.campaign_paused_until = succession.next;
                out.record(ClusterEvent::ElectionStarted);
                out.push(Command::Elect);
            }
        }
        self.succession = Some(succession);
        out.wake_at(succession.next);
    }
}

/// Returns the interval between two campaigns of a successor.
fn campaign_interval(ctx: &Context<'_>) -> Nanos {
    CAMPAIGN_INTERVAL_MIN.max(2 * ctx.interval_ns())
}

/// Whether a majority could vote for this machine. In Raft, no voter votes for a candidate with a
/// shorter log than its own.
fn could_win(ctx: &Context<'_>) -> bool {
    let own = ctx.view.raft.log_index;
    let could = |v: &VoterId| ctx.votes(*v) && ctx.is_reachable(*v) && ctx.peer(*v).is_some_and(|p| p.log_index <= own);
    1 + ctx.others().filter(could).count() >= ctx.majority()
}

/// Returns how many voters `voter` can reach, according to its latest report.
fn reachable_voter_count(ctx: &Context<'_>, voter: VoterId) -> usize {
    let unreachable =
        if voter == ctx.me() { Some(ctx.unreachable_mask()) } else { ctx.report(voter).map(|r| r.unreachable) };
    unreachable.map_or(0, |mask| ctx.state.voters.keys().filter(|v| mask & v.bit() == 0).count())
}

/// Returns a more suitable leader that is healthy and has the whole log.
fn better(ctx: &Context<'_>, leaving: bool) -> Option<VoterId> {
    let key = |v: VoterId| (std::cmp::Reverse(reachable_voter_count(ctx, v)), leader_class(ctx, v));
    let own = (std::cmp::Reverse(reachable_voter_count(ctx, ctx.me())), leader_class(ctx, ctx.me()));
    let able = |v: &VoterId| {
        let current = ctx.report(*v).is_some_and(|r| r.ready && r.same_configuration);
        let caught_up = ctx.peer(*v).is_some_and(|p| p.log_index >= ctx.view.raft.log_index);
        current && caught_up && ctx.is_reachable(*v) && !ctx.is_hung(*v)
    };
    let candidates = ctx.others().filter(|v| ctx.votes(*v)).filter(able).filter(|v| leaving || key(*v) < own);
    candidates.min_by_key(|v| (key(*v), *v))
}
