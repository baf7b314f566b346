//! Computes the longest time for which a client had no response.

use std::collections::VecDeque;

use baton_types::ids::Nanos;

/// Further requests are not stored during an outage, because only the oldest one determines its length.
const WAITING_MAX: usize = 1_024;

/// The time counts from a request, so a client that was itself too busy to send one measures no outage.
#[derive(Debug, Default)]
pub(crate) struct Silence {
    /// When the requests since the last answered one were sent.
    waiting: VecDeque<Nanos>,
    longest: Nanos,
}

impl Silence {
    pub fn on_request(&mut self, now: Nanos) {
        if self.waiting.len() < WAITING_MAX {
            self.waiting.push_back(now);
        }
    }

    pub fn on_response(&mut self, sent: Nanos, now: Nanos) {
        self.longest = self.longest(now);
        self.waiting.retain(|other| *other > sent);
    }

    pub fn current(&self, now: Nanos) -> Nanos {
        self.waiting.front().map_or(0, |oldest| now.saturating_sub(*oldest))
    }

    pub fn longest(&self, now: Nanos) -> Nanos {
        self.longest.max(self.current(now))
    }

    pub fn reset(&mut self) {
        self.longest = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_lasts_from_the_first_lost_request_to_the_next_response() {
        let mut silence = Silence::default();
        silence.on_request(0);
        silence.on_response(0, 1);
        assert_eq!(silence.longest(500), 1, "nothing was sent in the meantime");
        for sent in [500, 510, 520] {
            silence.on_request(sent);
        }
        assert_eq!(silence.longest(521), 21);
        silence.on_response(520, 522);
        silence.on_response(500, 900);
        assert_eq!((silence.longest(1_000), silence.current(1_000)), (22, 0));
    }
}
