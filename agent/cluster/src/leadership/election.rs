//! Decides when this machine starts a Raft election. Raft's own timers are disabled. Raft provides
//! the safety, and this module only affects speed.
//!
//! Candidates are ranked by the length of their log, then by [`LeaderClass`], then by ID. The
//! candidate of rank k waits k steps, so that the vote is not split.

use std::cmp::Reverse;

use crate::{
    adaptation::DelayKind,
    backoff::Backoff,
    command::{ClusterEvent, Command},
    failover::{detector::track_since, rounds},
    ids::{Incarnation, Index, MILLISECOND, Nanos, Role, VoterId},
    pair::ThirdVote,
    step::{context::Context, output::StepOutput},
    view::PeerView,
};

#[cfg(test)]
mod tests;

/// The minimum delay between two ranks.
const STEP_MIN: Nanos = 5 * MILLISECOND;
/// The first and the longest delay after an attempt.
const BACKOFF_MIN: Nanos = 30 * MILLISECOND;
const BACKOFF_MAX: Nanos = 1_000 * MILLISECOND;
/// For this many heartbeat intervals, a leader's heartbeats may still deny its leadership because
/// they predate its election.
const DENIAL_INTERVALS: u64 = 3;

/// A vote that is still being written after this time no longer delays a campaign.
const VOTE_WAIT_MAX: Nanos = 5_000 * MILLISECOND;

/// The state of this machine as a candidate.
#[derive(Clone, Debug, Default)]
pub(crate) struct Election {
    /// Since when there has been no working leader.
    vacant_since: Option<Nanos>,
    /// Since when the leader's own heartbeats have denied its leadership.
    denied_since: Option<Nanos>,
    known_leader: KnownLeader,
    /// The number of campaigns since `vacant_since`.
    attempts: u32,
    last_campaign: Campaign,
    /// When a vote was last seen to be on its way.
    voting_at: Option<Nanos>,
    /// The newest term that any reachable voter knows.
    newest_term: u64,
    newest_term_since: Nanos,
    /// The sum of the incarnations in the voters' reports. It changes when a restarted voter is
    /// connected again.
    incarnation_sum: Incarnation,
    has_tie_breaker: bool,
}

/// The leader and the term that Raft reports, and since when.
#[derive(Clone, Copy, Debug, Default)]
struct KnownLeader {
    leader: Option<VoterId>,
    term: u64,
    since: Nanos,
}

/// An attempt of this machine to become the leader.
#[derive(Clone, Copy, Debug, Default)]
struct Campaign {
    term: u64,
    began: Nanos,
    /// The end of the backoff that follows it.
    retry_at: Nanos,
    /// Whether other voters already knew a later term. Such a campaign only teaches Raft that term.
    term_was_behind: bool,
}

/// How suitable a voter is as the leader, with the best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LeaderClass {
    Idle,
    Arbiter,
    OnStandby,
    Owner,
    Leaving,
}

impl Election {
    /// Starts an election if there is no working leader and it is this machine's turn, but not
    /// before `not_before`.
    pub(crate) fn step(&mut self, ctx: &Context<'_>, leaving: bool, not_before: Nanos, out: &mut StepOutput<'_>) {
        self.observe(ctx);
        let must_follow = follows_partner(ctx) || ctx.waits_for_tie_breaker(ctx.me());
        if must_follow || !self.is_vacant(ctx, out) || ctx.reachable_voters() < ctx.majority() {
            self.vacant_since = None;
            self.attempts = 0;
            self.last_campaign.term_was_behind = false;
            return;
        }
        let vacant_since = *self.vacant_since.get_or_insert(ctx.now);
        let turn = if self.attempts == 0 {
            vacant_since + rank(ctx, leaving) * rank_delay(ctx)
        } else {
            self.next_attempt(ctx)
        };
        if is_voting(ctx) && ctx.now < vacant_since.max(self.last_campaign.began) + VOTE_WAIT_MAX {
            self.voting_at = Some(ctx.now);
        }
        // After the last vote, the winner needs a moment to become known. A split vote ends at the same time for all
        // candidates, so they take turns again.
        let steps = DENIAL_INTERVALS + if self.attempts == 0 { 0 } else { rotating_rank(ctx, self.newest_term) };
        let settled_at = self.voting_at.map_or(0, |at| at + steps * rank_delay(ctx));
        if out.wait_until(turn.max(not_before).max(settled_at)) {
            self.campaign(ctx, out);
        }
    }

    /// Records changes of the leader and the term, restarts of other voters, and the tie-breaker.
    fn observe(&mut self, ctx: &Context<'_>) {
        let raft = ctx.view.raft;
        if self.known_leader.leader != raft.leader || self.known_leader.term != raft.term {
            self.known_leader = KnownLeader { leader: raft.leader, term: raft.term, since: ctx.now };
        }
        let newest_term = ctx.newest_term();
        if newest_term != self.newest_term {
            self.newest_term = newest_term;
            self.newest_term_since = ctx.now;
        }
        let incarnation_sum = ctx.reports.values().map(|report| report.incarnation).fold(0, Incarnation::wrapping_add);
        let votes = (incarnation_sum, ctx.view.tie_breaker.mine);
        if votes != (self.incarnation_sum, self.has_tie_breaker) {
            // The previous attempts may have failed only for want of a vote that can now be had. A restart helper
            // sends heartbeats but cannot vote, and neither can a hung partner.
            (self.incarnation_sum, self.has_tie_breaker) = votes;
            self.vacant_since = None;
            self.attempts = 0;
        }
    }

    /// Returns when to follow up on a campaign that has produced no leader.
    fn next_attempt(&self, ctx: &Context<'_>) -> Nanos {
        let last = self.last_campaign;
        let own_term = ctx.view.raft.term;
        if last.term_was_behind && own_term > last.term {
            // Raft now knows the newest term, so this campaign can succeed.
            return ctx.now;
        }
        if self.newest_term > last.term && own_term >= last.term {
            // The campaign seems to have been rejected only for its old term. With too short a log,
            // Raft would not have campaigned at all. Retry early, or candidates whose logs are too
            // short to win could keep their term ahead of all others forever.
            //
            // A rival gets time to win first. The shortest wait rotates with the term, because two
            // of four voters with short logs could otherwise take turns in blocking the others.
            let wait = (2 + rotating_rank(ctx, self.newest_term)) * rank_delay(ctx);
            let early_retry = self.newest_term_since.max(last.began) + wait;
            return early_retry.min(last.retry_at);
        }
        last.retry_at
    }

    fn campaign(&mut self, ctx: &Context<'_>, out: &mut StepOutput<'_>) {
        out.record(ClusterEvent::ElectionStarted);
        out.push(Command::Elect);
        let term = ctx.view.raft.term + 1;
        self.last_campaign = Campaign {
            term,
            began: ctx.now,
            retry_at: ctx.now + retry_delay(ctx, self.attempts),
            // This allows an immediate retry, so it is never set twice in a row.
            term_was_behind: !self.last_campaign.term_was_behind && self.newest_term > term,
        };
        self.attempts = self.attempts.saturating_add(1);
        out.wake_at(self.last_campaign.retry_at);
    }

    /// Whether there is no leader, or the leader that Raft reports is not working.
    fn is_vacant(&mut self, ctx: &Context<'_>, out: &mut StepOutput<'_>) -> bool {
        if ctx.view.tie_breaker.mine {
            // Nothing from the other node has been accepted since it was fenced. It may have
            // rebooted and be the leader, but it cannot commit anything.
            self.denied_since = None;
            return !ctx.leads();
        }
        let Some(leader) = ctx.view.raft.leader else {
            self.denied_since = None;
            // If a reachable voter claims to be the leader, Raft will learn of it shortly.
            return !ctx.others().any(|v| claims_leadership(ctx, v));
        };
        if leader == ctx.me() {
            self.denied_since = None;
            return false;
        }
        // A majority has just elected this leader, and what is known about it may be older. It gets
        // a grace period of one hold.
        if !out.wait_until(self.known_leader.since + ctx.hold_ns()) {
            return false;
        }
        // There is a leader in a later term, of which Raft will learn shortly.
        let later = |v: &VoterId| ctx.peer(*v).is_some_and(|p| p.term > ctx.view.raft.term);
        if ctx.others().filter(later).any(|v| claims_leadership(ctx, v)) {
            return false;
        }
        track_since(&mut self.denied_since, denies_leadership(ctx, leader), ctx.now);
        if let Some(since) = self.denied_since
            && out.wait_until(since + DENIAL_INTERVALS * ctx.interval_ns())
        {
            return true;
        }
        has_leader_failed(ctx, leader, out)
    }
}

/// Whether an election is making progress. Another campaign would void its votes, and need new writes.
pub(super) fn is_voting(ctx: &Context<'_>) -> bool {
    let own = ctx.view.progress;
    let is_working_on_vote = |voter: VoterId| {
        let Some(report) = ctx.reports.get(&voter) else { return false };
        let is_busy = report.stores_vote || own.awaited_votes & voter.bit() != 0;
        is_busy && !report.disk_hangs && ctx.has_contact(voter) && !ctx.disconnected(voter)
    };
    // The tie-breaker elects this node without its partner.
    own.is_writing || (!ctx.view.tie_breaker.mine && ctx.others().any(is_working_on_vote))
}

/// Returns the time between the turns of two ranks. A candidate's requests must arrive before the next one has
/// finished its pre-vote.
fn rank_delay(ctx: &Context<'_>) -> Nanos {
    // The lease has no record of a round trip that has grown after it.
    let recorded = ctx.state.lease_reason.filter(|delay| delay.kind == DelayKind::RoundTrip);
    let round_trip = recorded.map_or(0, |delay| delay.length).max(ctx.view.delays.measured.round_trip);
    STEP_MIN.max(ctx.interval_ns() + round_trip.min(ctx.hold_ns() / 2))
}

/// Returns the backoff after a campaign.
///
/// Jitter keeps candidates from colliding repeatedly, and from always campaigning in the same
/// order. If the two with the shorter logs always raised the term first, the one that could win
/// never would.
fn retry_delay(ctx: &Context<'_>, earlier_attempts: u32) -> Nanos {
    let first = BACKOFF_MIN.max(3 * rank_delay(ctx));
    let backoff = Backoff { first, longest: BACKOFF_MAX }.nth(earlier_attempts.min(5));
    let id = u64::from(ctx.me().0);
    let seed = (id << 32) | u64::from(earlier_attempts.saturating_add(1));
    let jitter = (seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32) % backoff;
    backoff / 2 + jitter + id * rank_delay(ctx)
}

/// Whether the current heartbeats of `leader` name another leader or none.
fn denies_leadership(ctx: &Context<'_>, leader: VoterId) -> bool {
    let Some(peer) = ctx.peer(leader) else { return false };
    ctx.is_reachable(leader) && peer.leader != Some(leader) && peer.term >= ctx.view.raft.term
}

/// Whether this node leaves the leadership to the other node of its pair, which runs alone. A
/// `pair` entry in the local log ends that, committed or not, because this may be the only complete
/// log.
fn follows_partner(ctx: &Context<'_>) -> bool {
    let tie_breaker = &ctx.view.tie_breaker;
    let Some(partner) = tie_breaker.alone else { return false };
    if tie_breaker.mine || partner == ctx.me() {
        return false;
    }
    // Without a fence, this node may have begun a takeover while its partner appended `pair`. Its log is then the
    // newer one, and the partner has no tie-breaker with which to win.
    let has_given_up = |peer: &PeerView| peer.limits_lease && !peer.is_alone && peer.leader.is_none();
    if ctx.is_reachable(partner) && ctx.peer(partner).is_some_and(has_given_up) {
        return false;
    }
    // In the joint phase, the partner needs another machine's vote. It may get none if it has lost
    // its last entries in a power failure after it had replicated them.
    let is_behind = ctx.peer(partner).is_some_and(|peer| peer.log_index < ctx.view.raft.log_index);
    !(tie_breaker.third == ThirdVote::Joint && is_behind)
}

/// Whether the leader is unreachable for a majority, is hung, or has no lease. A leader without a
/// lease receives nothing, so it cannot commit anything.
fn has_leader_failed(ctx: &Context<'_>, leader: VoterId, out: &mut StepOutput<'_>) -> bool {
    let heartbeat_timeout_at = ctx.heartbeat_timeout_at(leader);
    out.wake_at_expiry(heartbeat_timeout_at);
    if ctx.now >= heartbeat_timeout_at {
        // If only this machine's link to the leader is broken, an election would only disturb the
        // others.
        let agreeing = ctx.others().filter(|v| *v != leader && ctx.votes(*v) && has_lost_leader(ctx, *v, leader));
        return 1 + agreeing.count() >= ctx.majority();
    }
    if let Some(at) = ctx.hung_at(leader)
        && out.wait_until(at)
    {
        return true;
    }
    if ctx.detector.history(leader).held_lease
        && let Some(at) = rounds::no_lease_at(ctx, leader)
    {
        return out.wait_until(at);
    }
    false
}

/// Whether `voter` reports `leader` as unreachable, or does not consider it the leader.
fn has_lost_leader(ctx: &Context<'_>, voter: VoterId, leader: VoterId) -> bool {
    ctx.is_reachable(voter)
        && (ctx.reports.get(&voter).is_some_and(|r| r.unreachable & leader.bit() != 0)
            || ctx.peer(voter).is_some_and(|p| p.leader != Some(leader)))
}

/// Whether the heartbeats of `voter` claim that it is the leader in the current or a later term.
fn claims_leadership(ctx: &Context<'_>, voter: VoterId) -> bool {
    let claims_leadership = ctx.peer(voter).is_some_and(|p| p.leader == Some(voter) && p.term >= ctx.view.raft.term);
    claims_leadership && ctx.is_reachable(voter) && !ctx.is_hung(voter)
}

/// Returns this machine's turn after a term that no candidate won, counted from 0.
fn rotating_rank(ctx: &Context<'_>, term: u64) -> u64 {
    let all = ctx.settings.voters.len() as u64;
    let before = ctx.settings.voters.iter().filter(|(voter, _)| *voter < ctx.me()).count() as u64;
    (before + term) % all.max(1)
}

/// Returns this machine's rank among the candidates, counted from 0.
fn rank(ctx: &Context<'_>, leaving: bool) -> u64 {
    let key = |v: VoterId, log_index: Index, leader_class: LeaderClass| (Reverse(log_index), leader_class, v);
    let own_class = if leaving { LeaderClass::Leaving } else { leader_class(ctx, ctx.me()) };
    let own = key(ctx.me(), ctx.view.raft.log_index, own_class);
    let rivals = ctx.others().filter(|v| ctx.is_reachable(*v) && !ctx.is_hung(*v) && Some(*v) != ctx.view.raft.leader);
    let better = rivals.filter(|v| ctx.peer(*v).is_some_and(|p| key(*v, p.log_index, leader_class(ctx, *v)) < own));
    better.count().try_into().unwrap_or(u64::MAX)
}

pub(crate) fn leader_class(ctx: &Context<'_>, voter: VoterId) -> LeaderClass {
    let role = ctx.settings.voters.iter().find(|(v, _)| *v == voter).map(|(_, role)| *role);
    if !ctx.votes(voter) {
        // Raft may still count a removed voter, and if its log is the longest, no other voter can
        // win. It then hands over immediately.
        LeaderClass::Leaving
    } else if ctx.state.owns_any(voter) {
        LeaderClass::Owner
    } else if role != Some(Role::Node) {
        LeaderClass::Arbiter
    } else if ctx.state.voters.get(&voter).is_some_and(|v| v.standby) {
        LeaderClass::OnStandby
    } else {
        LeaderClass::Idle
    }
}
