//! A cluster of two machines: when one of them fences the other, and goes on alone (docs/safety.md, rule 12).
//!
//! ```text
//!  pair ── the other is missed ──► waits ──► fences ── verified ──► takes the seat ── elected, `alone` applied ──► alone
//!   ▲                                ▲         └ failed: again, after a pause                                        │
//!   └──────────────────────────────── the other is back and has the whole log: `pair` ◄──────────────────────────────┘
//! ```

use super::{
    command::Command,
    entry::{Entry, SeatEntry},
    ids::{Incarnation, MILLISECOND, Nanos, VoterId},
    situation::Situation,
    step_output::Out,
};

#[cfg(test)]
mod tests;

/// The first pause after a fence that failed, and the longest.
const RETRY_MIN: Nanos = 1_000 * MILLISECOND;
const RETRY_MAX: Nanos = 30_000 * MILLISECOND;
/// Between two questions on the front while somebody answers there.
const ASK_AGAIN: Nanos = 1_000 * MILLISECOND;
/// So long the other must have been well before both are a pair again: the first time, and at most where it comes and goes.
const WELL_MIN: Nanos = 250 * MILLISECOND;
const WELL_MAX: Nanos = 30_000 * MILLISECOND;
/// A pair that lasts for this long is no flapping one.
const STEADY: Nanos = 600_000 * MILLISECOND;
/// After this time without the other its power is switched on, in case that it is off, and again after as long.
const SWITCH_ON: Nanos = 15_000 * MILLISECOND;

/// What a machine of two knows before it starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PairSettings {
    /// The other machine.
    pub other: VoterId,
    /// The longest that a fence of either of them takes, ns.
    pub fence_ns: Nanos,
    /// How long an owner that serves on misses the other before it fences it, ns. An agent that starts again is back by then.
    pub patience_ns: Nanos,
}

/// Who has raft's third vote, by the newest list of its members in the log here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ThirdVote {
    /// The seat.
    #[default]
    Seat,
    /// It is on its way to a third machine: a majority with the seat and one with that machine are needed.
    Both,
    /// A machine. There is no seat.
    Machine,
}

/// The seat, as the shell sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SeatView {
    /// Who has the third vote.
    pub third: ThirdVote,
    /// Whether this machine answers for the seat.
    pub mine: bool,
    /// Who is alone by the end of the log here, committed or not.
    pub alone: Option<VoterId>,
    /// The other's last start by the end of the log here.
    pub other_start: Incarnation,
    /// Whether this machine may fence: it was a part of the pair since its boot.
    pub may_fence: bool,
    /// Whether anybody answers on the fronts for what the other owns. `None`: it is not known yet, or cannot be told from here.
    pub answered: Option<bool>,
}

/// What the core of a pair asks the shell to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PairCommand {
    /// Write the permission to fence down where the next boot does not find it, or take it back.
    Permit(bool),
    /// Ask on the fronts who answers for the addresses of the other.
    AskFront,
    /// Switch the other's power off, and verify it. The report is [`super::core::Core::on_power_off`].
    Fence(u64),
    /// Answer for the seat from now on, unless the log has a later start of the other. The report is [`super::core::Core::on_seat_refused`],
    /// or the next view. The last word: an operator gives up what the other may have written alone.
    TakeSeat(u64, Incarnation, bool),
    /// Switch the other's power on.
    SwitchOn,
}

/// Why an operator's word does not have this machine go on alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VouchRefused {
    /// The other is heard.
    Alive,
    /// It goes on alone already.
    Alone,
    /// The other may have gone on alone since this machine was a part of the pair, and know more.
    Behind,
}

/// What is being done about the other machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Attempt {
    /// Nothing.
    #[default]
    None,
    /// It is being fenced.
    Fencing(u64, Incarnation),
    /// It is off, and the seat has to be taken; whether by an operator's word against what the log says.
    Fenced(u64, Incarnation, bool),
    /// The seat is being taken.
    Taking(u64, bool),
}

/// How the groups do on this machine.
#[derive(Clone, Copy, Debug)]
pub(super) struct Here {
    /// It stops, and nothing runs here any more.
    pub left: bool,
    /// The gates of all groups that it owns are open.
    pub serves_all: bool,
    /// Writes to a replicated disk wait until the other is known to be gone.
    pub is_frozen: bool,
}

/// What one machine of a pair remembers.
#[derive(Debug, Default)]
pub(super) struct Pairing {
    /// Since when the other is missed.
    missed_since: Option<Nanos>,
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
    asked_at: Option<Nanos>,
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
        if seat.mine {
            return Err(VouchRefused::Alone);
        }
        let behind = !seat.may_fence || seat.alone.is_some();
        if behind && !forced {
            return Err(VouchRefused::Behind);
        }
        if !matches!(self.attempt, Attempt::Fenced(..) | Attempt::Taking(..)) {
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
        self.keep_permission(situation, pair.other, here.left, out);
        if situation.contact(pair.other) {
            (self.missed_since, self.asked_at, self.switch_on_at) = (None, None, None);
        } else {
            self.missed_since.get_or_insert(situation.now);
        }
        if let Attempt::Fenced(number, incarnation, forced) = self.attempt {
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

    /// Forgets the other machine; an answer of its device that is still to come counts for nothing.
    pub(super) fn forget(&mut self) {
        *self = Self { number: self.number, permit_at: self.permit_at, ..Self::default() };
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
        if std::mem::take(&mut self.attempt) != Attempt::None && fenced {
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
        let at = self.try_at.max(since.saturating_add(self.patience(situation, pair, here, out)));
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

    /// How long the other is missed before it is fenced. Of two that are alive the one that serves is the first, so that they never shoot
    /// each other in turns; safety does not depend on it.
    fn patience(&mut self, situation: &Situation<'_>, pair: PairSettings, here: Here, out: &mut Out<'_>) -> Nanos {
        let fence = pair.fence_ns.max(2 * pair.patience_ns);
        let (mine, theirs) = (situation.state.owned(situation.me()), situation.state.owned(pair.other));
        let first = situation.me() < pair.other;
        let behind = if first { 0 } else { fence };
        if mine > theirs || (mine == theirs && mine > 0 && first) {
            return match here {
                // An agent that starts again does not break the connection of a replicated disk.
                Here { is_frozen: true, .. } => 0,
                Here { serves_all: true, .. } => pair.patience_ns,
                _ => fence + behind,
            };
        }
        // Nobody answers for the other's addresses: it does not serve, and no client has to wait for the rest.
        let settled = situation.view.raft.log_index <= situation.state.applied;
        let answered = situation.view.seat.answered;
        let due = self.asked_at.is_none_or(|at| answered != Some(false) && situation.now >= at + ASK_AGAIN);
        if theirs > 0 && due {
            self.asked_at = Some(situation.now);
            out.push(Command::Pair(PairCommand::AskFront));
        } else if answered == Some(false) && settled && theirs > 0 {
            return 0;
        }
        out.wake_at(self.asked_at.unwrap_or(situation.now) + ASK_AGAIN);
        3 * fence + behind
    }

    /// This machine may do nothing before the other is back: it may be off.
    fn wait_for_other(&mut self, situation: &Situation<'_>, out: &mut Out<'_>) {
        if self.missed_since.is_none() {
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
