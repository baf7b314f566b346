//! Schedules the requests to the probe targets, and measures how long their answers take.

use std::time::Duration;

use super::{ANSWER_GAP_MAX, NetworkCommand, OBJECTION_TIME, Situation, Terms};
use crate::time::HardwareInstant;

const FREQUENT_INTERVAL: Duration = Duration::from_millis(50);
const RELAXED_INTERVAL: Duration = Duration::from_millis(500);
/// The time between measurements, and the same while no target answers.
const MONITOR_INTERVAL: Duration = Duration::from_secs(10);
const MISSING_INTERVAL: Duration = Duration::from_secs(1);
/// A late answer to a repeated request must not be taken for the answer to the next measurement.
const MEASUREMENT_PAUSE: Duration = Duration::from_millis(300);
/// The shortest probe time covers this response time.
const NEGLIGIBLE: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Urgency {
    /// The partner acknowledges, so nothing depends on the targets.
    Monitor,
    Relaxed,
    Frequent,
    /// The lease is about to lapse, or a takeover only needs an answer.
    Immediate,
}

/// A measurement has two parts, because the second shows whether the targets limit their replies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Measurement {
    /// The latest requests were not sent for a measurement.
    #[default]
    Suspended,
    First,
    Second {
        first: Duration,
    },
}

#[derive(Clone, Debug, Default)]
pub(super) struct Targets {
    asked_at: HardwareInstant,
    /// When the oldest request was sent that has had no answer.
    unanswered_since: Option<HardwareInstant>,
    /// When the newest request was sent that was answered in any way, and by an echo reply.
    answered: Option<HardwareInstant>,
    pinged: HardwareInstant,
    /// The latest sample of the round-trip time, and when its reply arrived.
    last_round_trip: Duration,
    sampled_at: HardwareInstant,
    measurement: Measurement,
    next_measurement: HardwareInstant,
    /// A result that was much slower than usual, until the next one confirms it.
    outlier: Option<Duration>,
    response_time: Duration,
}

impl Targets {
    pub fn step(&mut self, at: &Situation, urgency: Urgency) -> Option<NetworkCommand> {
        if urgency != Urgency::Monitor {
            self.measurement = Measurement::Suspended;
        }
        if at.now < self.due(at, urgency) {
            return None;
        }
        if urgency == Urgency::Monitor && self.unanswered_since.is_none() && self.measurement == Measurement::Suspended
        {
            self.measurement = Measurement::First;
        }
        // Switches limit ARP, so a target that has answered the last ping gets only a ping.
        let answers_pings = self.pinged >= self.asked_at && self.answered.is_some();
        let by_arp = !answers_pings || urgency == Urgency::Monitor;
        self.asked_at = at.now;
        self.unanswered_since.get_or_insert(at.now);
        Some(NetworkCommand::AskTargets { at: at.now, by_arp })
    }

    pub fn due(&self, at: &Situation, urgency: Urgency) -> HardwareInstant {
        let is_long_gone = self.unanswered_since.is_some_and(|since| at.now > since + MONITOR_INTERVAL);
        let interval = match urgency {
            Urgency::Immediate => FREQUENT_INTERVAL.min(Terms::default().probe_time(at.lease) / 3),
            Urgency::Frequent if !is_long_gone => FREQUENT_INTERVAL,
            Urgency::Frequent | Urgency::Relaxed => RELAXED_INTERVAL,
            Urgency::Monitor if self.is_missing(at.now) => MISSING_INTERVAL,
            Urgency::Monitor if self.unanswered_since.is_some() => 2 * FREQUENT_INTERVAL,
            Urgency::Monitor => return self.next_measurement,
        };
        self.asked_at + interval
    }

    /// Returns whether this answer follows a request that had none.
    pub fn on_answer(&mut self, now: HardwareInstant, sent: HardwareInstant, by_ping: bool) -> bool {
        self.assume_answer(sent);
        if by_ping {
            self.pinged = self.pinged.max(sent);
            self.sample_round_trip(now, sent);
        }
        self.next_measurement = self.next_measurement.max(now + MEASUREMENT_PAUSE);
        let Some(since) = self.unanswered_since.take_if(|since| sent >= *since) else { return false };
        let took = now.since(since);
        self.measurement = match self.measurement {
            // That was an outage of the target.
            _ if took > ANSWER_GAP_MAX => Measurement::Suspended,
            Measurement::Suspended => Measurement::Suspended,
            Measurement::First => Measurement::Second { first: took },
            Measurement::Second { first } => {
                // A request right after the first one would have waited for the pause too.
                let is_limited = took > first + 2 * FREQUENT_INTERVAL;
                self.on_measured(now, if is_limited { took + MEASUREMENT_PAUSE } else { took.max(first) });
                Measurement::Suspended
            }
        };
        sent > since
    }

    /// A node that boots alone makes no measurement, so it learns of a slow target from two slow pings in a row.
    fn sample_round_trip(&mut self, now: HardwareInstant, sent: HardwareInstant) {
        // Pings that overlap can share one delay, such as the resolution of the target's address after a link flap.
        if sent < self.sampled_at {
            return;
        }
        let round_trip = now.since(sent).min(ANSWER_GAP_MAX);
        let confirmed = round_trip.min(self.last_round_trip);
        self.last_round_trip = round_trip;
        self.sampled_at = now;
        if confirmed > 2 * FREQUENT_INTERVAL {
            self.response_time = self.response_time.max(confirmed);
        }
    }

    /// A slow result is measured again at once, so that one lost packet does not slow down the next failover.
    fn on_measured(&mut self, now: HardwareInstant, result: Duration) {
        let confirmed = match self.outlier.take() {
            Some(outlier) => result.min(outlier),
            None if result > NEGLIGIBLE.max(2 * self.response_time) => {
                self.outlier = Some(result);
                return;
            }
            None => result,
        };
        self.response_time = confirmed.max(self.response_time / 4);
        self.next_measurement = now + MONITOR_INTERVAL;
    }

    pub fn assume_answer(&mut self, sent: HardwareInstant) {
        self.answered = self.answered.max(Some(sent));
    }

    /// Returns when a request was sent whose answer shows that this node reaches a target now.
    pub fn fresh_answer(&self, now: HardwareInstant) -> Option<HardwareInstant> {
        self.answered.filter(|sent| now <= *sent + OBJECTION_TIME / 2 + self.response_time)
    }

    pub fn has_been_silent(&self, now: HardwareInstant) -> bool {
        self.answered.is_none_or(|sent| now > sent + self.longest_pause())
    }

    /// Unlike silence, this is not true of targets that are rarely asked.
    pub fn have_ignored_requests(&self, now: HardwareInstant) -> bool {
        self.unanswered_since.is_some_and(|since| now > since + self.longest_pause())
    }

    /// The longest time between two answers while this node depends on them.
    fn longest_pause(&self) -> Duration {
        RELAXED_INTERVAL + FREQUENT_INTERVAL + self.response_time
    }

    pub fn is_reachable(&self, now: HardwareInstant) -> bool {
        self.answered.is_some_and(|sent| now <= sent + ANSWER_GAP_MAX)
    }

    /// Whether the targets have ignored so many requests that an operator should know.
    pub fn is_missing(&self, now: HardwareInstant) -> bool {
        self.unanswered_since.is_some_and(|since| now > since + ANSWER_GAP_MAX)
    }

    pub fn are_slow(&self) -> bool {
        self.response_time > NEGLIGIBLE
    }

    pub const fn response_time(&self) -> Duration {
        self.response_time
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> HardwareInstant {
        HardwareInstant::default() + Duration::from_millis(ms)
    }

    #[test]
    fn pings_that_waited_in_one_queue_do_not_make_a_target_slow() {
        let mut targets = Targets::default();
        for sent in (100..1_100).step_by(100) {
            targets.on_answer(at(1_100), at(sent), true);
        }
        targets.on_answer(at(1_201), at(1_200), true);
        assert_eq!(targets.response_time(), Duration::ZERO);
    }

    #[test]
    fn a_target_that_delays_every_ping_is_slow() {
        let mut targets = Targets::default();
        for sent in (100..400).step_by(50) {
            targets.on_answer(at(sent + 200), at(sent), true);
        }
        assert_eq!(targets.response_time(), Duration::from_millis(200));
    }
}
