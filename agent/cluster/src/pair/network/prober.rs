//! Schedules the probes of the client network, of which at most one is in progress.

use std::time::Duration;

use super::{ClientProbe, INTERVAL, PROBE_TIME, Situation, watch::PartnerWatch};
use crate::time::Instant;

/// The time between probes while the partner and a target both answer.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// The time between probes while neither answers.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Idle,
    Waiting,
    /// The next step evaluates this result.
    Finished(ClientProbe),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Prober {
    state: State,
    /// The number of the latest probe.
    number: u64,
    /// When that probe began. An answer proves nothing about any later time.
    began: Instant,
    last_result: Option<ClientProbe>,
}

impl Prober {
    /// Begins a probe and returns its number, unless one is in progress.
    pub fn begin(&mut self, now: Instant) -> Option<u64> {
        if self.state != State::Idle {
            return None;
        }
        self.state = State::Waiting;
        self.number += 1;
        self.began = now;
        Some(self.number)
    }

    pub fn on_result(&mut self, number: u64, result: ClientProbe) {
        if self.state == State::Waiting && number == self.number {
            self.state = State::Finished(result);
            self.last_result = Some(result);
        }
    }

    /// Returns each result once, with the time at which its probe began.
    pub fn take_result(&mut self) -> Option<(Instant, ClientProbe)> {
        let State::Finished(result) = self.state else { return None };
        self.state = State::Idle;
        Some((self.began, result))
    }

    pub const fn last_result(&self) -> Option<ClientProbe> {
        self.last_result
    }

    /// Returns when the next probe should begin.
    pub fn next_due(&self, at: &Situation, renews_until: Instant, partner: &PartnerWatch) -> Instant {
        let Some(result) = self.last_result else { return Instant::BOOT };
        // From this time on, the partner's acknowledgments count as missing.
        let missed_at = at.acknowledged + at.hold;
        let wants_to_take_over = partner.gone_since().is_some() && !at.is_alone;
        let depends_on_target = at.now >= missed_at || wants_to_take_over;
        let is_about_to_lapse = at.now <= renews_until && renews_until < at.now + RETRY_INTERVAL;
        let interval = if !depends_on_target {
            if result.reached_target() { IDLE_INTERVAL } else { INTERVAL }
        } else if result.reached_target() {
            INTERVAL
        } else if is_about_to_lapse {
            PROBE_TIME / 5
        } else {
            RETRY_INTERVAL
        };
        let mut due = self.began + interval;

        // A probe that begins before `missed_at` extends nothing, and would delay the one that does.
        if let Some(gone_since) = partner.gone_since()
            && at.now < missed_at
        {
            due = due.max(gone_since + at.hold);
        }
        // Two probes do not wait for the interval: the first that can extend this node's lease, and
        // the first that can allow a takeover.
        if self.began < missed_at {
            due = due.min(missed_at);
        }
        if let Some(expiry) = partner.expiry(at)
            && self.began < expiry.expected
        {
            due = due.min(expiry.expected);
        }
        due
    }
}
