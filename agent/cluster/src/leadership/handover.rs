//! Transfers the leadership away from owners, and to the voter that reaches the most peers.
//!
//! openraft 0.9 has no leadership transfer. The old leader stops its Raft heartbeats (`StepAside`)
//! and asks its successor to start an election.

use super::election::{LeaderClass, is_voting, leader_class};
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
    phase: Phase,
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

/// How far this machine is in giving up its leadership.
#[derive(Clone, Copy, Debug, Default)]
enum Phase {
    /// This machine is not the leader, or has no reason to hand over.
    #[default]
    Idle,
    /// Another voter is more suitable, and must stay so for a while.
    Considering { successor: VoterId, since: Nanos },
    /// The leader has stopped its Raft heartbeats, and waits for its successor's election.
    SteppedAside { term: u64, resume_at: Nanos },
}

/// The request of the leader of `term` that this machine succeed it.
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
        // Raft elects no voter with a shorter log. If no other log is as long as this one, there is
        // no candidate to wait for.
        let yields = if ctx.others().any(|voter| could_lead(ctx, voter)) { self.yields_until } else { 0 };
        yields.max(self.campaign_paused_until)
    }

    /// Campaigns if this machine was asked to. As the leader, steps aside if another voter is more
    /// suitable and nothing urgent is in progress.
    pub(crate) fn step(&mut self, ctx: &Context<'_>, busy: bool, leaving: bool, out: &mut StepOutput<'_>) {
        self.campaign_if_asked(ctx, out);
        if !ctx.leads() {
            self.phase = Phase::Idle;
            return;
        }
        if let Phase::SteppedAside { term, resume_at } = self.phase
            && term == ctx.view.raft.term
        {
            if out.wait_until(resume_at) {
                self.phase = Phase::Idle;
                self.resumed_at = Some(ctx.now);
                out.push(Command::ResumeLeadership);
            }
            return;
        }
        let may_retry = out.wait_until(self.retry_at(ctx));
        // Other voters are in a later term. This leader's next Raft message will depose it, and
        // only then can a voter win whose log is no longer than this leader's. If it stopped
        // sending, it would block them forever.
        let is_outdated = ctx.newest_term() > ctx.view.raft.term;
        if busy || !may_retry || is_outdated {
            self.phase = Phase::Idle;
            return;
        }
        let Some(successor) = best_successor(ctx, leaving) else {
            self.phase = Phase::Idle;
            return;
        };
        let since = match self.phase {
            Phase::Considering { successor: earlier, since } if earlier == successor => since,
            _ => ctx.now,
        };
        if leaving || (out.wait_until(since + handover_delay(ctx, successor)) && !expects_failover(ctx, out)) {
            self.step_aside(ctx, successor, out);
        } else {
            self.phase = Phase::Considering { successor, since };
        }
    }

    /// Returns the end of the pause after a failed handover.
    fn retry_at(&self, ctx: &Context<'_>) -> Nanos {
        match self.resumed_at {
            None => 0,
            Some(at) if ctx.votes(ctx.me()) => at + RETRY_DELAY,
            Some(at) => at + NON_VOTER_RETRY_DELAY,
        }
    }

    fn step_aside(&mut self, ctx: &Context<'_>, successor: VoterId, out: &mut StepOutput<'_>) {
        let term = ctx.view.raft.term;
        let resume_at = ctx.now + ctx.with_commits(RESUME_AFTER, 1);
        self.phase = Phase::SteppedAside { term, resume_at };
        self.yields_until = ctx.now + ctx.hold_ns() + 2 * campaign_interval(ctx);
        out.wake_at(resume_at);
        out.push(Command::StepAside { to: successor });
        out.push(Command::Send { to: successor, message: Message::TakeLeadership { term } });
        out.record(ClusterEvent::SteppedAside(successor));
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
            if could_win(ctx) && !is_voting(ctx) && !expects_failover(ctx, out) {
                self.campaign_paused_until = succession.next;
                out.record(ClusterEvent::ElectionStarted);
                out.push(Command::Elect);
            }
        }
        self.succession = Some(succession);
        out.wake_at(succession.next);
    }
}

/// Whether an owner has just fallen silent. The present leader can replace it with one write, and a new one needs
/// three.
fn expects_failover(ctx: &Context<'_>, out: &mut StepOutput<'_>) -> bool {
    let silence = |node: VoterId| ctx.peer(node).map_or(0, |peer| ctx.now.saturating_sub(peer.last_seen));
    let recent = ctx.hold_ns() / 2..ctx.hold_ns() + ctx.with_commits(URGENT_HANDOVER_DELAY, 1);
    let is_expected = ctx.others().any(|node| recent.contains(&silence(node)) && ctx.state.owns_any(node));
    if is_expected {
        out.wake_at(ctx.now + campaign_interval(ctx));
    }
    is_expected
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

/// Returns for how long a successor must be the best one before the leader steps aside.
fn handover_delay(ctx: &Context<'_>, successor: VoterId) -> Nanos {
    let is_owner = leader_class(ctx, ctx.me()) == LeaderClass::Owner;
    let reaches_fewer = reachable_voter_count(ctx, ctx.me()) < reachable_voter_count(ctx, successor);
    // On a slow link, the successor's report of a failure is still on its way.
    ctx.with_commits(if is_owner || reaches_fewer { URGENT_HANDOVER_DELAY } else { HANDOVER_DELAY }, 1)
}

/// Whether another voter is working and has all of this machine's log.
fn could_lead(ctx: &Context<'_>, voter: VoterId) -> bool {
    let Some(peer) = ctx.peer(voter) else { return false };
    ctx.votes(voter) && ctx.is_reachable(voter) && !ctx.is_hung(voter) && peer.log_index >= ctx.view.raft.log_index
}

/// Returns the most suitable other voter. It must be better than this leader, unless that is leaving.
fn best_successor(ctx: &Context<'_>, leaving: bool) -> Option<VoterId> {
    // The lowest rank is the best: the most reachable voters, and then the best class.
    let rank = |voter| (std::cmp::Reverse(reachable_voter_count(ctx, voter)), leader_class(ctx, voter));
    let is_ready = |voter| ctx.report(voter).is_some_and(|report| report.ready && report.same_configuration);
    let has_same_log = |voter| ctx.peer(voter).is_none_or(|peer| !peer.is_alone);
    let candidates = ctx.others().filter(|&voter| could_lead(ctx, voter) && is_ready(voter) && has_same_log(voter));
    let best = candidates.min_by_key(|&voter| (rank(voter), voter))?;
    if leaving || rank(best) < rank(ctx.me()) { Some(best) } else { None }
}
