//! Decides for how long the event loop sleeps, and whether a step was worth waking other threads.

use baton_cluster::{
    core::IDLE_STEP_MAX,
    ids::{MILLISECOND, Nanos},
    message::Message,
    pair::NetworkEvent,
};

use super::{Node, Wait};
use crate::{
    Input, PairEvent,
    io::{Clock, Datapath, Io, Platform},
};

/// A member on which nothing has happened for this long is idle.
const IDLE_AFTER: Nanos = 500 * MILLISECOND;
/// An idle member steps after this time plus the hold, up to the limit. After 250 ms and two holds without a
/// snapshot, the downtime accounting may assume that the member was paused.
const IDLE_STEP: Nanos = 240 * MILLISECOND;

impl Node {
    pub(super) fn next_wait(&mut self, now: Nanos, woken_before_expiry: bool) -> Wait {
        self.pace.worked(self.woke_at, now);
        self.inputs_from = now + self.pace.pause(now, self.core.hold_ns() / 4);
        let core =
            if woken_before_expiry { self.core.next_deadline_except_expiries() } else { self.core.next_deadline() };
        let progress = now + self.progress_interval();
        let deadline = [core, self.lifecycle.deadline()].into_iter().flatten().fold(progress, Nanos::min);
        Wait { deadline, inputs_from: self.inputs_from }
    }

    /// Records that the datapath has ended the wait.
    pub fn on_heartbeat_change(&mut self, now: Nanos) {
        self.active_at = now;
    }

    /// Returns a later deadline than that of a [`Wait`] if the member is idle, and would only wake to show progress.
    /// The datapath then does that for it.
    pub fn extend_wait(&self, io: &mut Io<impl Platform>, deadline: Nanos) -> Nanos {
        if !self.is_idle(io.clock.now()) || !io.datapath.wakes_before_expiry() {
            return deadline;
        }
        let hangs = self.view.peers.values().map(|peer| peer.progress_changed_at + self.core.hang_timeout_ns());
        let deadlines = hangs.chain(self.core.next_deadline_except_expiries()).chain(self.lifecycle.deadline());
        let idle_step = (IDLE_STEP + self.core.hold_ns()).min(IDLE_STEP_MAX);
        let step_at = deadlines.fold(self.view.now + idle_step, Nanos::min).max(deadline);
        io.datapath.show_progress_until(step_at.saturating_sub(self.progress_interval()));
        step_at
    }

    /// Returns whether anything but routine has happened since the last [`Self::clear_news`].
    pub fn has_news(&self) -> bool {
        self.has_news || !self.is_idle(self.view.now)
    }

    pub fn clear_news(&mut self) {
        self.has_news = false;
    }

    pub(super) fn is_idle(&self, now: Nanos) -> bool {
        now >= self.active_at + IDLE_AFTER
    }

    /// The progress counter must increase well before the other members consider the agent hung.
    fn progress_interval(&self) -> Nanos {
        self.core.settings().timing.hang_timeout_ns * 3 / 10
    }

    /// Whether an idle member gets this input from time to time.
    pub(super) fn is_routine(&self, input: &Input) -> bool {
        if matches!(input, Input::Pair(PairEvent::Network(NetworkEvent::TargetAnswered { .. }))) {
            return true;
        }
        let Input::Message(from, Message::Report(report)) = input else { return false };
        self.core.report_of(*from).is_some_and(|known| report.repeats(known) && report.applied == known.applied)
    }
}
