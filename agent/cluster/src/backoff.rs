//! Exponential backoff for an event that repeats.

use super::ids::Nanos;

/// How often an event has occurred recently, and when it last did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Backoff {
    count: u32,
    last: Nanos,
}

impl Backoff {
    /// Records one more occurrence. The count restarts if the last one was at least `reset_after`
    /// ago.
    pub(super) fn record(before: Option<Self>, now: Nanos, reset_after: Nanos) -> Self {
        let known = before.and_then(|backoff| backoff.if_recent(now, reset_after));
        Self { count: known.map_or(0, |backoff| backoff.count).saturating_add(1), last: now }
    }

    /// Returns `self`, unless the last occurrence was at least `reset_after` ago.
    pub(super) fn if_recent(self, now: Nanos, reset_after: Nanos) -> Option<Self> {
        (now < self.last.saturating_add(reset_after)).then_some(self)
    }

    /// Returns `first` after the first occurrence. The delay doubles with each further one, up to
    /// `longest`.
    pub(super) fn delay(self, first: Nanos, longest: Nanos) -> Nanos {
        longest.min(first << self.count.saturating_sub(1).min(16))
    }

    /// Returns the time at which the current delay ends.
    pub(super) fn ends_at(self, first: Nanos, longest: Nanos) -> Nanos {
        self.last.saturating_add(self.delay(first, longest))
    }
}
