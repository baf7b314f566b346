//! Decides when this machine starts a Raft election. Raft's own timers are disabled. Raft provides
//! the safety, and this module only affects speed.
//!
//! Candidates are ranked by the length of their log, then by [`LeaderClass`], then by ID. The
//! candidate of rank k waits k steps, so that the vote is not split.

use std::cmp::Reverse;

use crate::{
    backoff::Backoff,
    command::{ClusterEvent, Command},
    failover::rounds,
    ids::{Incarnation, Index, MILLISECOND, Nanos, Role, VoterId},
    pair::ThirdVote,
    step::{context::Context, output::StepOutput},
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

/// The state of this machine as a candidate.
#[derive(Clone, Debug, Default)]
pub(crate) struct Election {
    /// Since when there has been no working leader.
    vacant_since: Option<Nanos>,
    /// Since when the leader's own heartbeats have denied its leadership.
    denied_since: Option<Nanos>,
    /// The leader and the term that Raft reports, and since when.
    known_leader: (Option<VoterId>, u64, Nanos),
    attempts: u32,
    next_attempt: Nanos,
    /// The term and the time of this machine's last campaign.
    campaign_term: u64,
    campaigned_at: Nanos,
    /// Whether other voters already knew a later term at the last campaign. Such a campaign only
    /// teaches Raft that term.
    term_was_behind: bool,
    /// The newest term that any reachable voter knows, and when it was first seen.
    term: (u64, Nanos),
    /// The sum of the incarnations in the voters' reports. It changes when a restarted voter is
    /// connected again.
    incarnation_sum: Incarnation,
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
        let raft = ctx.view.raft;
        if (self.known_leader.0, self.known_leader.1) != (raft.leader, raft.term) {
            self.known_leader = (raft.leader, raft.term, ctx.now);
        }
        let term = ctx.newest_term();
        if term != self.term.0 {
            self.term = (term, ctx.now);
        }
        let starts = ctx.reports.values().fold(0, |sum: Incarnation, r| sum.wrapping_add(r.incarnation));
        let restarted = std::mem::replace(&mut self.incarnation_sum, starts) != starts;
        let follows = follows_partner(ctx) || ctx.waits_for_tie_breaker(ctx.me());
        if follows || !self.is_vacant(ctx, out) || ctx.reachable_voters() < ctx.majority() {
            self.vacant_since = None;
            self.attempts = 0;
            self.term_was_behind = false;
            return;
        }
        if restarted {
            // The previous attempts may have failed only for lack of that voter, whose restart
            // helper sent heartbeats but could not vote.
            (self.vacant_since, self.attempts) = (None, 0);
        }
        let since = *self.vacant_since.get_or_insert(ctx.now);
        let step = STEP_MIN.max(ctx.interval_ns());
        let turn = since + rank(ctx, leaving) * step;
        let at = if self.attempts == 0 {
            turn
        } else if self.term_was_behind && raft.term > self.campaign_term {
            // Raft now knows the newest term, so this campaign can succeed.
            ctx.now
        } else if self.term.0 > self.campaign_term && raft.term >= self.campaign_term {
            // The campaign seems to have been rejected only for its old term. With too short a log,
            // Raft would not have campaigned at all. Retry early, or candidates whose logs are too
            // short to win could keep their term ahead of all others forever.
            //
            // A rival gets time to win first. The shortest wait rotates with the term, because two
            // of four voters with short logs could otherwise take turns in blocking the others.
            let again = self.term.1.max(self.campaigned_at) + (2 + rotating_rank(ctx, self.term.0)) * step;
            again.min(self.next_attempt)
        } else {
            self.next_attempt
        };
        let at = at.max(not_before);
        if ctx.now < at {
            out.wake_at(at);
            return;
        }
        out.record(ClusterEvent::ElectionStarted);
        out.push(Command::Elect);
        let backoff = Backoff { first: BACKOFF_MIN.max(3 * step), longest: BACKOFF_MAX }.nth(self.attempts.min(5));
        self.attempts = self.attempts.saturating_add(1);
        self.campaign_term = raft.term + 1;
        self.campaigned_at = ctx.now;
        self.term_was_behind = !self.term_was_behind && self.term.0 > self.campaign_term;
        // Jitter keeps candidates from colliding repeatedly, and from always campaigning in the
        // same order. If the two with the shorter logs always raised the term first, the one that
        // could win never would.
        let number = (u64::from(ctx.me().0) << 32) | u64::from(self.attempts);
        let jitter = (number.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32) % backoff;
        self.next_attempt = ctx.now + backoff / 2 + jitter + u64::from(ctx.me().0) * step;
        out.wake_at(self.next_attempt);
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
        let proven = self.known_leader.2 + ctx.hold_ns();
        if ctx.now < proven {
            out.wake_at(proven);
            return false;
        }
        // There is a leader in a later term, of which Raft will learn shortly.
        let later = |v: &VoterId| ctx.peer(*v).is_some_and(|p| p.term > ctx.view.raft.term);
        if ctx.others().filter(later).any(|v| claims_leadership(ctx, v)) {
            return false;
        }
        let denied = ctx
            .peer(leader)
            .is_some_and(|p| ctx.is_reachable(leader) && p.leader != Some(leader) && p.term >= ctx.view.raft.term);
        self.denied_since = denied.then(|| self.denied_since.unwrap_or(ctx.now));
        if let Some(since) = self.denied_since {
            let at = since + DENIAL_INTERVALS * ctx.interval_ns();
            out.wake_at(at);
            if ctx.now >= at {
                return true;
            }
        }
        has_leader_failed(ctx, leader, out)
    }
}

/// Whether this node leaves the leadership to the other node of its pair, which runs alone. A
/// `pair` entry in the local log ends that, committed or not, because this may be the only complete
/// log.
fn follows_partner(ctx: &Context<'_>) -> bool {
    let tie_breaker = &ctx.view.tie_breaker;
    let Some(partner) = tie_breaker.alone.filter(|alone| !tie_breaker.mine && *alone != ctx.me()) else {
        return false;
    };
    // In the joint phase, the partner needs another machine's vote. It may get none if it has lost
    // its last entries in a power failure after it had replicated them.
    let is_behind = ctx.peer(partner).is_some_and(|peer| peer.log_index < ctx.view.raft.log_index);
    !(tie_breaker.third == ThirdVote::Joint && is_behind)
}

/// Whether the leader is unreachable for a majority, is hung, or has no lease. A leader without a
/// lease receives nothing, so it cannot commit anything.
fn has_leader_failed(ctx: &Context<'_>, leader: VoterId, out: &mut StepOutput<'_>) -> bool {
    let due = |at: Nanos, out: &mut StepOutput<'_>| {
        out.wake_at(at);
        ctx.now >= at
    };
    let heartbeat_timeout_at = ctx.heartbeat_timeout_at(leader);
    out.wake_at_expiry(heartbeat_timeout_at);
    if ctx.now >= heartbeat_timeout_at {
        // If only this machine's link to the leader is broken, an election would only disturb the
        // others.
        return 1 + ctx.others().filter(|v| *v != leader && ctx.votes(*v) && has_lost_leader(ctx, *v, leader)).count()
            >= ctx.majority();
    }
    let hung = ctx.hung_at(leader).is_some_and(|at| due(at, out));
    let lease = ctx.detector.history(leader).held_lease;
    hung || (lease && rounds::no_lease_at(ctx, leader).is_some_and(|at| due(at, out)))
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
    let (all, before) = ctx
        .settings
        .voters
        .iter()
        .fold((0, 0), |(all, before), (voter, _)| (all + 1, before + u64::from(*voter < ctx.me())));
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
