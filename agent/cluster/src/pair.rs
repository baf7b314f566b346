//! A cluster of two machines: when one of them fences the other, and goes on alone (docs/internals/safety.md, rule 12).
//!
//! ```text
//!  pair ── the other is missed ──► waits ──► fences ── verified ──► takes the seat ── elected, `alone` applied ──► alone
//!   ▲                                ▲         └ failed: again, after a pause                                        │
//!   └──────────────────────────────── the other is back and has the whole log: `pair` ◄──────────────────────────────┘
//! ```

use super::{
    command::Command,
    entry::{Entry, Scope, SeatEntry, Switch},
    ids::{Incarnation, Index, MILLISECOND, Nanos, VoterId},
    situation::Situation,
    step_output::Out,
};

mod lone_start;
mod observations;
#[cfg(test)]
mod tests;
mod turns;
mod types;

pub use self::{
    lone_start::LoneStart,
    observations::{ClientSide, FrontProbe},
    types::{Attempt, PairCommand, PairSettings, SeatView, ThirdVote, VouchRefused},
};
use self::{observations::Observations, turns::Evidence};

/// The first pause after a fence that failed, and the longest.
const RETRY_MIN: Nanos = 1_000 * MILLISECOND;
const RETRY_MAX: Nanos = 30_000 * MILLISECOND;
/// So long the other must have been well before both are a pair again: the first time, and at most where it comes and goes.
const WELL_MIN: Nanos = 250 * MILLISECOND;
const WELL_MAX: Nanos = 30_000 * MILLISECOND;
/// A pair that lasts for this long is no flapping one.
const STEADY: Nanos = 600_000 * MILLISECOND;
/// After this time without the other its power is switched on, in case that it is off, and again after as long.
const SWITCH_ON: Nanos = 15_000 * MILLISECOND;

/// How the groups do on this machine.
#[derive(Clone, Copy, Debug)]
pub(super) struct Here {
    /// It stops, and nothing runs here any more.
    pub left: bool,
    /// Writes to a replicated disk wait until the other is known to be gone.
    pub is_frozen: bool,
}

/// What one machine of a pair remembers.
#[derive(Debug, Default)]
pub(super) struct Pairing {
    /// Since when the other is missed.
    missed_since: Option<Nanos>,
    /// The newest log entry that was applied at the last step.
    applied: Index,
    attempt: Attempt,
    /// The number of the last attempt: an answer counts for the request that it answers.
    number: u64,
    /// Why the last fence failed, and when the next one may begin.
    failed: Option<String>,
    pause: Nanos,
    try_at: Nanos,
    /// By when a seat that is being taken is this machine's, unless it has been lost again.
    seated_by: Nanos,
    permit_at: Nanos,
    seen: Observations,
    /// When the next fence begins, if one is planned.
    fence_at: Option<Nanos>,
    lone_start: LoneStart,
    /// Whether this run of the agent has established that the other node does not run alone.
    may_start: bool,
    /// Whether an operator has confirmed that the other node is off. It must stay off then.
    confirmed_off: bool,
    /// When the other's power is switched on, unless it comes back.
    switch_on_at: Option<Nanos>,
    well_since: Option<Nanos>,
    /// How long it has to be well, and since when the two were a pair.
    well_for: Nanos,
    paired_at: Nanos,
}

impl Pairing {
    /// Since when the other is missed.
    pub(super) const fn missed_since(&self) -> Option<Nanos> {
        self.missed_since
    }

    /// Why the last fence failed.
    pub(super) fn failed(&self) -> Option<&str> {
        self.failed.as_deref()
    }

    /// What is being done about the other.
    pub(super) const fn attempt(&self) -> Attempt {
        self.attempt
    }

    /// When the next fence begins, if one is planned.
    pub(super) const fn fence_at(&self) -> Option<Nanos> {
        self.fence_at
    }

    /// Whether and why a node that starts alone still waits.
    pub(super) const fn lone_start(&self) -> LoneStart {
        self.lone_start
    }

    /// The latest probe of the client network.
    pub(super) const fn front(&self) -> Option<FrontProbe> {
        self.seen.front
    }

    /// Whether this node may fence before its regular turn.
    pub(super) const fn may_be_early(&self) -> bool {
        self.seen.expects_proof()
    }

    /// Records the result of a [`PairCommand::ProbeFront`].
    pub(super) fn front_probed(&mut self, now: Nanos, number: u64, probe: FrontProbe) {
        self.seen.front_probed(now, number, probe);
    }

    /// Records the result of a [`PairCommand::QueryPower`].
    pub(super) fn power_queried(&mut self, now: Nanos, number: u64, off: bool) {
        self.seen.power_queried(now, number, off);
    }

    /// The device has answered: the other is off, or why it is not.
    pub(super) fn power_off(&mut self, now: Nanos, number: u64, outcome: Result<(), String>) {
        let Attempt::Fencing(asked, incarnation) = self.attempt else { return };
        if asked != number {
            return;
        }
        match outcome {
            Ok(()) => {
                self.attempt = Attempt::Fenced(number, incarnation, false);
                (self.failed, self.pause) = (None, 0);
            }
            Err(why) => self.fail(now, why),
        }
    }

    /// An operator vouches for it that the other is off; and, if `forced`, gives up what it may have written alone since this machine was a
    /// part of the pair.
    pub(super) fn vouched(&mut self, situation: &Situation<'_>, forced: bool) -> Result<(), VouchRefused> {
        let seat = &situation.view.seat;
        if self.missed_since.is_none() {
            return Err(VouchRefused::Alive);
        }
        if seat.mine && self.lone_start == LoneStart::Clear {
            return Err(VouchRefused::Alone);
        }
        if self.seen.front.is_some_and(|probe| probe.vip_answered == Some(true)) {
            return Err(VouchRefused::Serving);
        }
        let behind = !seat.may_fence || seat.alone.is_some();
        if behind && !forced {
            return Err(VouchRefused::Behind);
        }
        (self.confirmed_off, self.may_start) = (true, true);
        if !seat.mine && !matches!(self.attempt, Attempt::Fenced(..) | Attempt::Taking(..)) {
            self.number += 1;
            self.attempt = Attempt::Fenced(self.number, seat.other_start, behind);
        }
        Ok(())
    }

    /// The other has started again since it was fenced.
    pub(super) fn seat_refused(&mut self, now: Nanos, number: u64, why: String) {
        if matches!(self.attempt, Attempt::Taking(taking, _) if taking == number) {
            self.fail(now, why);
        }
    }

    fn fail(&mut self, now: Nanos, why: String) {
        self.attempt = Attempt::None;
        self.failed = Some(why);
        self.pause = (2 * self.pause).clamp(RETRY_MIN, RETRY_MAX);
        self.try_at = now + self.pause;
    }

    pub(super) fn step(&mut self, situation: &Situation<'_>, here: Here, out: &mut Out<'_>) {
        let Some(pair) = situation.pair() else { return self.end(situation, out) };
        let contact = situation.contact(pair.other);
        self.keep_permission(situation, pair.other, here.left && contact, out);
        self.seen.set_contact(contact);
        self.fence_at = None;
        let progressed = std::mem::replace(&mut self.applied, situation.state.applied) != situation.state.applied;
        if contact {
            (self.missed_since, self.switch_on_at, self.confirmed_off) = (None, None, false);
            (self.failed, self.pause, self.try_at) = (None, 0, 0);
        } else {
            if progressed {
                // An entry needs both nodes, so the other one was there just now. Both restart their turns.
                self.missed_since = None;
            }
            // It takes a hold to notice the loss.
            self.missed_since.get_or_insert(situation.now.saturating_sub(situation.hold_ns()));
        }
        if self.check_lone_start(situation, pair, out) {
            return;
        }
        if !situation.view.seat.mine && (!contact || situation.state.owns_any(pair.other)) {
            self.seen.probe_front(pair, out);
        }
        if let Attempt::Fenced(number, incarnation, forced) = self.attempt {
            self.may_start = true;
            (self.attempt, self.seated_by) = (Attempt::Taking(number, forced), situation.now + RETRY_MIN);
            out.push(Command::Pair(PairCommand::TakeSeat(number, incarnation, forced)));
            return;
        }
        let seat = &situation.view.seat;
        if matches!(self.attempt, Attempt::Taking(_, false)) && !seat.mine {
            out.wake_at(self.seated_by);
            if situation.now >= self.seated_by {
                // The other came back before this machine was elected. The next time that it is missed takes a fence of its own.
                self.attempt = Attempt::None;
            }
        }
        match situation.state.alone {
            Some(alone) if alone.node == situation.me() => self.while_alone(situation, pair.other, out),
            _ if seat.mine => {
                // First of all that is said in the log without the other.
                if situation.leads() && seat.alone != Some(situation.me()) {
                    let forced = matches!(self.attempt, Attempt::Taking(_, true));
                    out.propose(alone(situation.me(), pair.other, seat.other_start, false, forced));
                } else if seat.third == ThirdVote::Both {
                    // If the third machine's log is longer, nobody is elected before the other is back.
                    self.wait_for_other(situation, out);
                }
            }
            // Until both are a pair again this machine follows, and decides nothing.
            Some(_) => self.wait_for_other(situation, out),
            None => self.while_pair(situation, pair, here, out),
        }
    }

    /// Returns whether this node is starting alone and has to wait. See [`LoneStart`].
    fn check_lone_start(&mut self, situation: &Situation<'_>, pair: PairSettings, out: &mut Out<'_>) -> bool {
        let settings = situation.settings;
        self.may_start |= situation.started() || !settings.adopted.is_empty();
        if self.may_start || situation.view.seat.alone != Some(situation.me()) {
            self.lone_start = LoneStart::Clear;
            return false;
        }
        let other_leads = situation.peer(pair.other).is_some_and(|peer| peer.leader == Some(pair.other));
        if self.lone_start == LoneStart::Contested && situation.heard(pair.other) && other_leads {
            // The next start has no permission, so it asks the other node and then learns its log.
            out.push(Command::Pair(PairCommand::Permit(false)));
            out.push(Command::Halt(
                "the other node continued without this one; the agent must restart to rejoin the cluster".into(),
            ));
            return true;
        }
        self.lone_start = if self.missed_since.is_some() { self.lone_start.next(&self.seen) } else { LoneStart::Clear };
        self.may_start = self.lone_start == LoneStart::Clear;
        if !self.may_start {
            self.seen.probe_front(pair, out);
            if self.lone_start != LoneStart::Probing {
                self.seen.query_power(pair, out);
            }
        }
        !self.may_start
    }

    /// Forgets the other machine; an answer of its device that is still to come counts for nothing.
    pub(super) fn forget(&mut self) {
        self.seen.discard();
        let seen = std::mem::take(&mut self.seen);
        *self = Self { number: self.number, permit_at: self.permit_at, seen, ..Self::default() };
    }

    /// A third machine votes: nobody needs a fence any more to go on without the other.
    fn end(&mut self, situation: &Situation<'_>, out: &mut Out<'_>) {
        if situation.settings.pair.is_none() {
            return;
        }
        self.forget();
        if situation.view.seat.may_fence {
            self.permit(situation, false, out);
        }
    }

    /// The permission stands for this: what the log here says was agreed on by both, and it was so since the machine booted.
    fn keep_permission(&mut self, situation: &Situation<'_>, other: VoterId, left: bool, out: &mut Out<'_>) {
        let m = &situation.settings.mutations;
        let started = situation.started() || (m.permit_unstarted && situation.contact(other));
        // A node that stops keeps the permission unless it can tell the other node that it leaves.
        let wanted = started && !left && situation.state.alone_but(situation.me()).is_none();
        // An agent that starts again goes on with the permission of before.
        if situation.view.seat.may_fence == wanted || (!started && !left) {
            return;
        }
        self.permit(situation, wanted, out);
    }

    fn permit(&mut self, situation: &Situation<'_>, wanted: bool, out: &mut Out<'_>) {
        if situation.now >= self.permit_at {
            self.permit_at = situation.now + RETRY_MIN;
            out.push(Command::Pair(PairCommand::Permit(wanted)));
        }
        out.wake_at(self.permit_at);
    }

    fn while_alone(&mut self, situation: &Situation<'_>, other: VoterId, out: &mut Out<'_>) {
        let fenced = matches!(self.attempt, Attempt::Taking(..));
        if std::mem::take(&mut self.attempt) != Attempt::None && fenced && !self.confirmed_off {
            out.push(Command::Pair(PairCommand::SwitchOn));
        }
        if !situation.leads() || !has_caught_up(situation, other) {
            self.well_since = None;
            return;
        }
        let since = *self.well_since.get_or_insert(situation.now);
        let at = since + self.well_for.max(WELL_MIN);
        out.wake_at(at);
        if situation.now >= at && situation.view.seat.mine && out.propose(Entry::Seat(SeatEntry::Pair)) {
            self.paired_at = situation.now;
        }
    }

    fn while_pair(&mut self, situation: &Situation<'_>, pair: PairSettings, here: Here, out: &mut Out<'_>) {
        self.well_since = None;
        let seat = &situation.view.seat;
        let Some(since) = self.missed_since else {
            // The other needs no fence where this machine leaves by itself, and has no permission any more. It says so in its own log first:
            // an entry that only this one had would keep both from leading.
            if here.left && !seat.may_fence && situation.view.raft.leader == Some(pair.other) {
                out.propose(alone(pair.other, situation.me(), situation.incarnation(), true, false));
            }
            return;
        };
        if self.attempt != Attempt::None || seat.alone.is_some() || here.left {
            return;
        }
        if !seat.may_fence && !situation.settings.mutations.fence_unpermitted {
            self.wait_for_other(situation, out);
            return;
        }
        // While a third machine comes, who has fenced the other still needs its vote.
        let third_is_heard = || situation.others().any(|v| v != pair.other && situation.heard(v));
        if seat.third == ThirdVote::Both && !third_is_heard() {
            return;
        }
        if in_maintenance(situation, pair.other) {
            return;
        }
        // Most losses of contact are over before it is worth running a fence agent.
        let query_at = since.saturating_add(pair.early_ns / 4);
        out.wake_at(query_at);
        if situation.now >= query_at && !situation.heard(pair.other) && self.failed.is_none() {
            self.seen.query_power(pair, out);
        }
        let evidence = self.evidence(situation, pair, here);
        let Some(delay) = turns::delay(pair, situation.hold_ns(), evidence) else { return };
        // An owner that has answered since the backplane failed may merely be stalled now.
        let answered_at = self.seen.answered_at.filter(|_| !evidence.primary && !evidence.other_is_hung);
        let silent_at = answered_at.map_or(0, |at| at.saturating_add(pair.early_ns));
        let at = self.try_at.max(since.saturating_add(delay)).max(silent_at);
        self.fence_at = Some(at);
        out.wake_at(at);
        if situation.now >= at {
            // Where the other comes and goes, it has to be well for longer each time.
            let steady = situation.now > self.paired_at.saturating_add(STEADY);
            self.well_for = if steady { WELL_MIN } else { (2 * self.well_for).clamp(WELL_MIN, WELL_MAX) };
            self.number += 1;
            self.attempt = Attempt::Fencing(self.number, seat.other_start);
            out.push(Command::Pair(PairCommand::Fence(self.number)));
        }
    }

    fn evidence(&self, situation: &Situation<'_>, pair: PairSettings, here: Here) -> Evidence {
        let (mine, theirs) = (situation.state.owned(situation.me()), situation.state.owned(pair.other));
        let primary = mine > theirs || (mine == theirs && situation.me() < pair.other);
        let other_may_be_early = situation.reports.get(&pair.other).is_none_or(|report| !report.never_fences_early);
        Evidence {
            primary,
            secondary_may_be_early: if primary { other_may_be_early } else { self.may_be_early() },
            front: self.seen.front,
            other_is_off: self.seen.other_is_off,
            other_is_hung: situation.wedged(pair.other),
            settled: situation.view.raft.log_index <= situation.state.applied,
            frozen: here.is_frozen,
        }
    }

    /// This machine may do nothing before the other is back: it may be off.
    fn wait_for_other(&mut self, situation: &Situation<'_>, out: &mut Out<'_>) {
        let paused = situation.pair().is_some_and(|pair| in_maintenance(situation, pair.other));
        if self.missed_since.is_none() || self.confirmed_off || paused {
            return;
        }
        let at = *self.switch_on_at.get_or_insert(situation.now + SWITCH_ON);
        out.wake_at(at);
        if situation.now >= at {
            self.switch_on_at = Some(situation.now + SWITCH_ON);
            out.push(Command::Pair(PairCommand::SwitchOn));
        }
    }
}

/// Whether the cluster or one of the two nodes is in maintenance. No power is switched automatically then.
pub(super) fn in_maintenance(situation: &Situation<'_>, other: VoterId) -> bool {
    let scopes = [Scope::Cluster, Scope::Node(situation.me()), Scope::Node(other)];
    scopes.into_iter().any(|scope| situation.state.switches.contains(&Switch::Maintenance(scope)))
}

fn alone(node: VoterId, other: VoterId, incarnation: Incarnation, left: bool, forced: bool) -> Entry {
    Entry::Seat(SeatEntry::Alone { node, other, incarnation, left, forced })
}

/// Whether the other is back, with its barrier in the log and the whole log on its disk.
fn has_caught_up(situation: &Situation<'_>, other: VoterId) -> bool {
    let begun = situation.state.incarnation(other);
    let whole = |p: &super::view::PeerView| {
        Some(p.incarnation) == begun
            && p.gate_index >= situation.state.applied
            && p.log_index >= situation.view.raft.log_index
    };
    situation.contact(other) && situation.peer(other).is_some_and(whole)
}

/// Whether an entry may be proposed now. Nothing but the first words of a machine that goes on alone may wait in a log that the other does
/// not get: what is open there makes both more careful.
pub(super) fn may_propose(situation: &Situation<'_>, entry: &Entry) -> bool {
    let Some(pair) = situation.pair() else { return true };
    match entry {
        Entry::Barrier { .. } | Entry::Seat(_) => true,
        _ if situation.state.alone.is_some_and(|alone| alone.node == situation.me()) => true,
        _ => !situation.view.seat.mine && situation.contact(pair.other),
    }
}
