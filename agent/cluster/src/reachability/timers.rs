//! Two timers that the state machines of reachability share.

use std::time::Duration;

use crate::time::Instant;

/// Whether something fails, and since when it has done so without interruption.
#[derive(Debug, Default)]
pub(super) enum Health {
    #[default]
    Working,
    Failing {
        since: Instant,
        error: String,
    },
}

impl Health {
    pub fn record_failure(&mut self, now: Instant, error: &str) {
        let since = match self {
            Self::Working => now,
            Self::Failing { since, .. } => *since,
        };
        *self = Self::Failing { since, error: error.to_owned() };
    }

    pub fn is_failing(&self) -> bool {
        matches!(self, Self::Failing { .. })
    }

    /// Returns the error if the failure has lasted for at least `tolerance`.
    pub fn lasting_error(&self, now: Instant, tolerance: Duration) -> Option<&str> {
        match self {
            Self::Failing { since, error } if now >= *since + tolerance => Some(error),
            _ => None,
        }
    }
}

/// A query that is repeated, but never runs twice at the same time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Query {
    #[default]
    Due,
    Running,
    Scheduled {
        at: Instant,
    },
}

impl Query {
    pub fn is_due(self, now: Instant) -> bool {
        match self {
            Self::Due => true,
            Self::Running => false,
            Self::Scheduled { at } => now >= at,
        }
    }
}
