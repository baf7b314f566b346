//! The attempts of a node to continue without the other one (docs/internals/safety.md, rule 12).
//!
//! | State | Event | Next state |
//! | --- | --- | --- |
//! | `None` | It is this node's turn | `Fencing` |
//! | `Fencing` | The device confirms that the other node is off | `Fenced` |
//! | `Fencing` | Contact returns | `Fencing`, because the device may already be acting |
//! | `Fencing` | The device fails | `None`, with a pause |
//! | `None`, `Fencing` | An operator confirms it, or the wait of rule 15 ends | `Fenced` |
//! | `Fenced` | The next step requests the tie-breaker vote | `TakingTieBreaker` |
//! | `TakingTieBreaker` | The vote is refused | `None`, with a pause |
//! | `TakingTieBreaker`, not forced | The vote is missing after the deadline | `None` |
//! | Any | `alone` is applied | `None` |

use std::time::Duration;

use super::PairCommand;
use crate::{backoff::Backoff, ids::Incarnation, time::Instant};

/// The first and the longest pause after a failed attempt.
const RETRY: Backoff<Duration> = Backoff { first: Duration::from_secs(1), longest: Duration::from_secs(30) };
/// A node that does not have the tie-breaker this long after its request has lost it again.
const TIE_BREAKER_TIMEOUT: Duration = Duration::from_secs(1);

/// The progress of fencing the other node.
///
/// `incarnation` is that node's last known start when the attempt began. `forced` means that what it
/// may have written alone is discarded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FenceAttempt {
    #[default]
    None,
    /// The fence device has been asked to power the other node off.
    Fencing { incarnation: Incarnation },
    /// The other node no longer serves, and the tie-breaker must be taken.
    Fenced { incarnation: Incarnation, forced: bool },
    /// The tie-breaker has been requested, and `alone` is not applied yet.
    TakingTieBreaker { forced: bool, deadline: Instant },
}

#[derive(Clone, Debug)]
struct Failure {
    reason: String,
    at: Instant,
    pause: Duration,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Fence {
    attempt: FenceAttempt,
    /// The number of the latest attempt. A result with another number proves nothing.
    number: u64,
    failure: Option<Failure>,
}

impl Fence {
    /// Begins an attempt, and returns the request for the fence device.
    pub fn begin(&mut self, incarnation: Incarnation) -> PairCommand {
        self.number += 1;
        self.attempt = FenceAttempt::Fencing { incarnation };
        PairCommand::Fence(self.number)
    }

    /// Handles the result of a [`PairCommand::Fence`].
    pub fn on_power_off(&mut self, now: Instant, number: u64, outcome: Result<(), String>) {
        let FenceAttempt::Fencing { incarnation } = self.attempt else { return };
        if number != self.number {
            return;
        }
        match outcome {
            Ok(()) => {
                self.attempt = FenceAttempt::Fenced { incarnation, forced: false };
                self.failure = None;
            }
            Err(reason) => self.fail(now, reason),
        }
    }

    /// Accepts an operator's confirmation, or the wait of rule 15, in place of a device's response.
    pub fn skip_device(&mut self, incarnation: Incarnation, forced: bool) {
        if matches!(self.attempt, FenceAttempt::None | FenceAttempt::Fencing { .. }) {
            self.number += 1;
            self.attempt = FenceAttempt::Fenced { incarnation, forced };
        }
    }

    /// If the other node is fenced, moves on and returns the request for the tie-breaker vote.
    pub fn take_tie_breaker(&mut self, now: Instant) -> Option<PairCommand> {
        let FenceAttempt::Fenced { incarnation, forced } = self.attempt else { return None };
        self.attempt = FenceAttempt::TakingTieBreaker { forced, deadline: now + TIE_BREAKER_TIMEOUT };
        Some(PairCommand::TakeTieBreaker(self.number, incarnation, forced))
    }

    /// A refusal means that the other node has restarted since it was fenced.
    pub fn on_tie_breaker_refused(&mut self, now: Instant, number: u64, reason: String) {
        if matches!(self.attempt, FenceAttempt::TakingTieBreaker { .. }) && number == self.number {
            self.fail(now, reason);
        }
    }

    /// Handles a view in which this node does not have the vote.
    pub fn on_tie_breaker_missing(&mut self, now: Instant) {
        if self.tie_breaker_deadline().is_some_and(|deadline| now >= deadline) {
            // The other node returned before this one was elected. The next loss of contact needs a
            // new fence.
            self.attempt = FenceAttempt::None;
        }
    }

    pub fn on_alone(&mut self) {
        self.attempt = FenceAttempt::None;
    }

    /// Ends the pause after a failure. An attempt that is in progress continues.
    pub fn forget_failure(&mut self) {
        self.failure = None;
    }

    /// Abandons the attempt. Its number is never used again.
    pub fn cancel(&mut self) {
        self.attempt = FenceAttempt::None;
        self.failure = None;
    }

    fn fail(&mut self, now: Instant, reason: String) {
        let pause = match &self.failure {
            Some(previous) => RETRY.after(previous.pause),
            None => RETRY.first,
        };
        self.attempt = FenceAttempt::None;
        self.failure = Some(Failure { reason, at: now, pause });
    }

    pub const fn attempt(&self) -> FenceAttempt {
        self.attempt
    }

    /// Returns why the last attempt failed.
    pub fn failure(&self) -> Option<&str> {
        self.failure.as_ref().map(|failure| failure.reason.as_str())
    }

    /// Returns the earliest time for the next attempt.
    pub fn retry_at(&self) -> Instant {
        match &self.failure {
            Some(failure) => failure.at + failure.pause,
            None => Instant::BOOT,
        }
    }

    /// Returns when the attempt ends unless this node has the vote. A forced attempt never expires.
    pub const fn tie_breaker_deadline(&self) -> Option<Instant> {
        match self.attempt {
            FenceAttempt::TakingTieBreaker { forced: false, deadline } => Some(deadline),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pair::tests::at_ms;

    fn fencing() -> Fence {
        let mut fence = Fence::default();
        assert_eq!(fence.begin(7), PairCommand::Fence(1));
        fence
    }

    fn taking_tie_breaker(forced: bool) -> Fence {
        let mut fence = Fence::default();
        fence.skip_device(7, forced);
        assert_eq!(fence.take_tie_breaker(at_ms(0)), Some(PairCommand::TakeTieBreaker(1, 7, forced)));
        fence
    }

    #[test]
    fn only_the_response_to_the_current_request_leads_to_the_tie_breaker() {
        let mut fence = fencing();
        fence.cancel();
        fence.on_power_off(at_ms(0), 1, Ok(()));
        assert_eq!(fence.attempt(), FenceAttempt::None);
        fence.begin(8);
        fence.on_power_off(at_ms(0), 1, Ok(()));
        assert_eq!(fence.take_tie_breaker(at_ms(0)), None);
        fence.on_power_off(at_ms(0), 2, Ok(()));
        assert_eq!(fence.take_tie_breaker(at_ms(0)), Some(PairCommand::TakeTieBreaker(2, 8, false)));
        assert_eq!(fence.take_tie_breaker(at_ms(0)), None);
    }

    #[test]
    fn each_failure_doubles_the_pause_until_contact_returns() {
        let mut fence = Fence::default();
        for (number, pause_ms) in [(1, 1_000), (2, 2_000), (3, 4_000)] {
            fence.begin(7);
            fence.on_power_off(at_ms(0), number, Err("timed out".to_owned()));
            assert_eq!((fence.attempt(), fence.retry_at()), (FenceAttempt::None, at_ms(pause_ms)));
        }
        fence.forget_failure();
        assert_eq!((fence.failure(), fence.retry_at()), (None, Instant::BOOT));
    }

    #[test]
    fn a_confirmation_overtakes_the_device_but_does_not_restart_a_takeover() {
        let mut fence = fencing();
        fence.skip_device(7, false);
        fence.on_power_off(at_ms(0), 1, Err("late".to_owned()));
        fence.skip_device(8, true);
        assert_eq!(fence.attempt(), FenceAttempt::Fenced { incarnation: 7, forced: false });
    }

    #[test]
    fn a_refused_tie_breaker_is_a_failure() {
        let mut fence = taking_tie_breaker(false);
        fence.on_tie_breaker_refused(at_ms(0), 9, "another attempt".to_owned());
        assert_eq!(fence.failure(), None);
        fence.on_tie_breaker_refused(at_ms(0), 1, "restarted".to_owned());
        assert_eq!((fence.attempt(), fence.failure()), (FenceAttempt::None, Some("restarted")));
    }

    #[test]
    fn a_missing_tie_breaker_ends_the_attempt_at_the_deadline() {
        let mut fence = taking_tie_breaker(false);
        fence.on_tie_breaker_missing(at_ms(999));
        assert_ne!(fence.attempt(), FenceAttempt::None);
        fence.on_tie_breaker_missing(at_ms(1_000));
        assert_eq!((fence.attempt(), fence.failure()), (FenceAttempt::None, None));
    }

    #[test]
    fn a_forced_attempt_lasts_until_the_node_is_alone() {
        let mut fence = taking_tie_breaker(true);
        fence.on_tie_breaker_missing(at_ms(60_000));
        assert_ne!(fence.attempt(), FenceAttempt::None);
        fence.on_alone();
        assert_eq!(fence.attempt(), FenceAttempt::None);
    }
}
