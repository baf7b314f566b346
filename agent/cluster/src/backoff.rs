//! What happens again and again, and so has to wait longer each time.

use super::ids::Nanos;

/// How often something has happened of late, and when it did last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Repeats {
    times: u32,
    last: Nanos,
}

impl Repeats {
    /// It has happened once more. What is longer ago than `forgotten_after` does not count.
    pub(super) fn again(before: Option<Self>, now: Nanos, forgotten_after: Nanos) -> Self {
        let known = before.and_then(|repeats| repeats.lately(now, forgotten_after));
        Self { times: known.map_or(0, |repeats| repeats.times).saturating_add(1), last: now }
    }

    /// The same, unless it is longer ago than that.
    pub(super) fn lately(self, now: Nanos, forgotten_after: Nanos) -> Option<Self> {
        (now < self.last.saturating_add(forgotten_after)).then_some(self)
    }

    /// `first` after the first time, twice as long after each further one, `longest` at most.
    pub(super) fn pause(self, first: Nanos, longest: Nanos) -> Nanos {
        longest.min(first << self.times.saturating_sub(1).min(16))
    }

    /// When that pause is over.
    pub(super) fn over(self, first: Nanos, longest: Nanos) -> Nanos {
        self.last.saturating_add(self.pause(first, longest))
    }
}
