//! Timeouts that exclude the time in which this machine was stalled (docs/internals/safety.md, rule
//! 2).
//!
//! A stalled machine observes nothing, so a stall is no evidence that a peer has failed. Each stall
//! extends a running timeout by its own length. It never restarts the timeout: a machine that
//! stalls regularly would otherwise never detect a failure.

use std::collections::VecDeque;

use super::ids::Nanos;
pub use baton_protocol::stalls::Stalls;

/// One completed stall, or several that occurred between two steps of the core.
#[derive(Clone, Copy, Debug)]
struct Stall {
    end: Nanos,
    length: Nanos,
    /// The total length of all earlier stalls.
    before: Nanos,
}

/// The recent stalls of this machine.
#[derive(Clone, Debug, Default)]
pub(crate) struct StallHistory {
    recent: VecDeque<Stall>,
    latest: Stalls,
    now: Nanos,
}

impl StallHistory {
    /// Records the heartbeat thread's report. `horizon` is the longest timeout in use.
    pub(crate) fn observe(&mut self, now: Nanos, stalls: Stalls, horizon: Nanos) {
        let before = self.latest.total;
        if stalls.total > before {
            self.recent.push_back(Stall { end: stalls.last_end, length: stalls.total - before, before });
        }
        (self.latest, self.now) = (stalls, now);
        // Every timeout that began before such a stall has expired, whether or not the stall is
        // counted.
        let observed_since = |stall: &Stall| {
            let stalled_since = stalls.total.saturating_sub(stall.before + stall.length);
            stalls.current_since.unwrap_or(now).saturating_sub(stall.end).saturating_sub(stalled_since)
        };
        while self.recent.front().is_some_and(|stall| observed_since(stall) > horizon) {
            self.recent.pop_front();
        }
    }

    /// Returns the time at which this machine will have run for `span` since `since`, if it does
    /// not stall again.
    pub(crate) fn deadline(&self, since: Nanos, span: Nanos) -> Nanos {
        let since = since.max(self.latest.observing_since);
        let deadline = since.saturating_add(span).saturating_add(self.stalled_after(since));
        match self.latest.current_since {
            // The length of the current stall is not known yet. The thread wakes the core when it
            // resumes.
            Some(began) if deadline > began => deadline.max(self.now.saturating_add(span)),
            _ => deadline,
        }
    }

    /// Returns the total length of the completed stalls after `since`.
    fn stalled_after(&self, since: Nanos) -> Nanos {
        let first = self.recent.get(self.recent.partition_point(|stall| stall.end <= since));
        first.map_or(0, |stall| {
            let earlier_part = stall.length.saturating_sub(stall.end - since);
            self.latest.total.saturating_sub(stall.before + earlier_part)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HORIZON: Nanos = 10_000;

    fn history(stalls: &[(Nanos, Nanos)]) -> StallHistory {
        let (mut history, mut report) = (StallHistory::default(), Stalls::default());
        for (start, end) in stalls {
            report = Stalls { total: report.total + end - start, last_end: *end, ..report };
            history.observe(*end, report, HORIZON);
        }
        history
    }

    #[test]
    fn a_stall_extends_a_timeout_by_the_part_that_falls_into_it() {
        let history = history(&[(100, 140), (900, 940)]);
        assert_eq!(history.deadline(50, 1_300), 50 + 1_300 + 80);
        assert_eq!(history.deadline(130, 1_300), 130 + 1_300 + 50);
        assert_eq!(history.deadline(500, 1_300), 500 + 1_300 + 40);
        assert_eq!(history.deadline(940, 1_300), 940 + 1_300);
    }

    #[test]
    fn a_timeout_expires_under_constant_stalls_and_stays_expired() {
        let stalls: Vec<_> = (0..20_000).map(|n| (10 * n + 5, 10 * n + 10)).collect();
        assert!(history(&stalls[..259]).deadline(0, 1_300) > 2_590);
        for count in [260, 261, 2_500, 20_000] {
            let history = history(&stalls[..count]);
            assert!(history.deadline(0, 1_300) <= history.now, "after {count} stalls");
            assert!(history.recent.len() <= 2_001, "old stalls are forgotten");
        }
    }

    #[test]
    fn no_timeout_expires_during_a_stall() {
        let mut history = StallHistory::default();
        history.observe(5_000, Stalls { current_since: Some(1_000), ..Stalls::default() }, HORIZON);
        assert!(history.deadline(900, 200) > 5_000);
        assert_eq!(history.deadline(700, 200), 900, "this timeout expired before the stall");
    }

    #[test]
    fn time_before_the_observation_began_does_not_count() {
        let mut history = StallHistory::default();
        history.observe(1_000, Stalls { observing_since: 1_000, ..Stalls::default() }, HORIZON);
        assert_eq!(history.deadline(0, 200), 1_200);
    }
}
