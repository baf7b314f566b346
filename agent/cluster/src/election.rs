//! When this machine stands for election. Raft's own timers are off; safety is raft's, this is only about speed.
//!
//! Candidates are ranked: the longest log first, then a node that owns nothing, the arbiter, a node on standby, an owner;
//! equals by number. Rank k waits k steps, so that the votes do not split.

use std::cmp::Reverse;

use super::{
    command::{Command, Fact},
    ids::{Incarnation, Index, MILLISECOND, Nanos, Role, VoterId},
    rounds,
    situation::Situation,
    step_output::Out,
};

#[cfg(test)]
mod tests;

/// The least wait between two ranks.
const STEP_MIN: Nanos = 5 * MILLISECOND;
/// The first pause after an attempt, and the longest.
const BACKOFF_MIN: Nanos = 30 * MILLISECOND;
const BACKOFF_MAX: Nanos = 1_000 * MILLISECOND;
/// A leader's beats may deny its leadership for this many intervals: they are older than its election.
const DENIAL_INTERVALS: u64 = 3;

/// What a candidate remembers.
#[derive(Debug, Default)]
pub(super) struct Election {
    /// Since when there has been no working leader.
    vacant_since: Option<Nanos>,
    /// Since when the leader's own beats have said that it is none.
    denied_since: Option<Nanos>,
    /// The leader and term that raft names, and since when.
    led: (Option<VoterId>, u64, Nanos),
    attempts: u32,
    next_attempt: Nanos,
    /// The term in which this machine last stood, and when.
    stood_in: u64,
    stood_at: Nanos,
    /// Whether others knew a later term than that: all that such a candidacy brings is their term.
    behind: bool,
    /// The newest term that anybody is heard to know, and when it was first heard of.
    term: (u64, Nanos),
    /// The sum of the incarnations in the voters' reports. It changes when a restarted voter is connected again.
    starts: Incarnation,
}

/// How good a leader somebody would make: less is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Class {
    Idle,
    Arbiter,
    OnStandby,
    Owner,
    Leaving,
}

impl Election {
    /// Stands for election if there is no working leader and it is this machine's turn, but not before an instant.
    pub(super) fn step(&mut self, situation: &Situation<'_>, leaving: bool, not_before: Nanos, out: &mut Out<'_>) {
        let raft = situation.view.raft;
        if (self.led.0, self.led.1) != (raft.leader, raft.term) {
            self.led = (raft.leader, raft.term, situation.now);
        }
        let term = situation.newest_term();
        if term != self.term.0 {
            self.term = (term, situation.now);
        }
        let starts = situation.reports.values().fold(0, |sum: Incarnation, r| sum.wrapping_add(r.incarnation));
        let restarted = std::mem::replace(&mut self.starts, starts) != starts;
        // While the other of two machines is alone, this one follows. `pair` in the log here ends that, committed or not: it may be the only log
        // that has all.
        let seat = &situation.view.seat;
        let follows = !seat.mine && seat.alone.is_some_and(|alone| alone != situation.me());
        let follows = follows || situation.waits_for_seat(situation.me());
        if follows || !self.vacant(situation, out) || situation.heard_voters() < situation.majority() {
            self.vacant_since = None;
            self.attempts = 0;
            self.behind = false;
            return;
        }
        if restarted {
            // The attempts so far may have failed only for lack of that voter, whose keeper sent heartbeats but could not vote.
            (self.vacant_since, self.attempts) = (None, 0);
        }
        let since = *self.vacant_since.get_or_insert(situation.now);
        let step = STEP_MIN.max(situation.interval_ns());
        let turn = since + rank(situation, leaving) * step;
        let at = if self.attempts == 0 {
            turn
        } else if self.behind && raft.term > self.stood_in {
            // Raft knows the term now: this is the candidacy that counts.
            situation.now
        } else if self.term.0 > self.stood_in && raft.term >= self.stood_in {
            // Refused for its old term alone, it seems, and not for its log: then raft would not even have stood. Without this,
            // candidates whose logs are too short to win could keep the term ahead of all others for ever. A rival gets the time to
            // win first. Each term another one has the shortest wait: of four voters two whose logs are too short would shut the
            // others out in turns.
            let again = self.term.1.max(self.stood_at) + (2 + place(situation, self.term.0)) * step;
            again.min(self.next_attempt)
        } else {
            self.next_attempt
        };
        let at = at.max(not_before);
        if situation.now < at {
            out.wake_at(at);
            return;
        }
        out.record(Fact::Stood);
        out.push(Command::Elect);
        let backoff = (BACKOFF_MIN.max(3 * step) << self.attempts.min(5)).min(BACKOFF_MAX);
        self.attempts = self.attempts.saturating_add(1);
        self.stood_in = raft.term + 1;
        self.stood_at = situation.now;
        self.behind = !self.behind && self.term.0 > self.stood_in;
        // Candidates that meet once must not meet for ever, nor stand in the same order each time: where the two with the
        // shorter logs always raise the term first, the one that could win never does.
        let number = (u64::from(situation.me().0) << 32) | u64::from(self.attempts);
        let jitter = (number.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32) % backoff;
        self.next_attempt = situation.now + backoff / 2 + jitter + u64::from(situation.me().0) * step;
        out.wake_at(self.next_attempt);
    }

    /// Whether nobody leads, or the leader that raft names does not work.
    fn vacant(&mut self, situation: &Situation<'_>, out: &mut Out<'_>) -> bool {
        if situation.view.seat.mine {
            // Nothing of the other is let in since it was fenced. It may have booted again and lead, but it can commit nothing.
            self.denied_since = None;
            return !situation.leads();
        }
        let Some(leader) = situation.view.raft.leader else {
            self.denied_since = None;
            // Somebody who says that he leads, and is heard, will be known in a moment.
            return !situation.others().any(|v| claims(situation, v));
        };
        if leader == situation.me() {
            self.denied_since = None;
            return false;
        }
        // A majority has just elected it: what is known about it may be older. It gets a hold to be heard.
        let proven = self.led.2 + situation.hold_ns();
        if situation.now < proven {
            out.wake_at(proven);
            return false;
        }
        // A leader of a later term, of which raft here will hear in a moment.
        let later = |v: &VoterId| situation.peer(*v).is_some_and(|p| p.term > situation.view.raft.term);
        if situation.others().filter(later).any(|v| claims(situation, v)) {
            return false;
        }
        let denied = situation
            .peer(leader)
            .is_some_and(|p| situation.heard(leader) && p.leader != Some(leader) && p.term >= situation.view.raft.term);
        self.denied_since = denied.then(|| self.denied_since.unwrap_or(situation.now));
        if let Some(since) = self.denied_since {
            let at = since + DENIAL_INTERVALS * situation.interval_ns();
            out.wake_at(at);
            if situation.now >= at {
                return true;
            }
        }
        lost(situation, leader, out)
    }
}

/// Whether the leader is silent for a majority, wedged, or without a lease (it hears nobody, so it can commit nothing).
fn lost(situation: &Situation<'_>, leader: VoterId, out: &mut Out<'_>) -> bool {
    let due = |at: Nanos, out: &mut Out<'_>| {
        out.wake_at(at);
        situation.now >= at
    };
    let unheard_at = situation.unheard_at(leader);
    out.wake_at_expiry(unheard_at);
    if situation.now >= unheard_at {
        // Where only this machine's link to the leader is broken, standing would only disturb the others.
        return 1 + situation
            .others()
            .filter(|v| *v != leader && situation.votes(*v) && misses(situation, *v, leader))
            .count()
            >= situation.majority();
    }
    let wedged = situation.wedged_at(leader).is_some_and(|at| due(at, out));
    let lease = situation.detector.track(leader).held_lease;
    wedged || (lease && rounds::no_lease_at(situation, leader).is_some_and(|at| due(at, out)))
}

/// Whether `voter` says that `leader` is silent, or knows no leader or another one.
fn misses(situation: &Situation<'_>, voter: VoterId, leader: VoterId) -> bool {
    situation.heard(voter)
        && (situation.reports.get(&voter).is_some_and(|r| r.silent & leader.bit() != 0)
            || situation.peer(voter).is_some_and(|p| p.leader != Some(leader)))
}

/// Whether `voter`'s beats say that it leads, in a term that is not over.
fn claims(situation: &Situation<'_>, voter: VoterId) -> bool {
    let claims = situation.peer(voter).is_some_and(|p| p.leader == Some(voter) && p.term >= situation.view.raft.term);
    claims && situation.heard(voter) && !situation.wedged(voter)
}

/// This machine's turn after a term that nobody won, 0 first.
fn place(situation: &Situation<'_>, term: u64) -> u64 {
    let (all, before) = situation
        .settings
        .voters
        .iter()
        .fold((0, 0), |(all, before), (voter, _)| (all + 1, before + u64::from(*voter < situation.me())));
    (before + term) % all.max(1)
}

/// This machine's place among the candidates, 0 first.
fn rank(situation: &Situation<'_>, leaving: bool) -> u64 {
    let key = |v: VoterId, log_index: Index, class: Class| (Reverse(log_index), class, v);
    let own_class = if leaving { Class::Leaving } else { class(situation, situation.me()) };
    let own = key(situation.me(), situation.view.raft.log_index, own_class);
    let rivals = situation
        .others()
        .filter(|v| situation.heard(*v) && !situation.wedged(*v) && Some(*v) != situation.view.raft.leader);
    let better =
        rivals.filter(|v| situation.peer(*v).is_some_and(|p| key(*v, p.log_index, class(situation, *v)) < own));
    better.count().try_into().unwrap_or(u64::MAX)
}

/// How good a leader `voter` would make.
pub(super) fn class(situation: &Situation<'_>, voter: VoterId) -> Class {
    let role = situation.settings.voters.iter().find(|(v, _)| *v == voter).map(|(_, role)| *role);
    if !situation.votes(voter) {
        // raft may still count one that was removed, and its log may be the longest: then nobody else can win. It hands over at once.
        Class::Leaving
    } else if situation.state.owns_any(voter) {
        Class::Owner
    } else if role != Some(Role::Node) {
        Class::Arbiter
    } else if situation.state.voters.get(&voter).is_some_and(|v| v.standby) {
        Class::OnStandby
    } else {
        Class::Idle
    }
}
