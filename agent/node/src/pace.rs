//! Limits the CPU share of the event loop when inputs arrive faster than it can handle them one by
//! one.
//!
//! A step of the core visits every group, and a bulk move produces several inputs for each group.
//! One step per input would take quadratic time on a real-time thread. So once the event loop has
//! been busy for a while, it lets inputs accumulate and handles them together. Timers and heartbeat
//! changes are never delayed.

use baton_cluster::ids::{MILLISECOND, Nanos};

/// Under sustained load, the event loop uses one part in this many of its thread's time.
const SHARE: u64 = 5;
/// The work that it may do without any pause. An ordinary failover needs much less.
const BURST: Nanos = 20 * MILLISECOND;

/// A token bucket for the event loop's time.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// When the bucket is full again.
    full_at: Nanos,
    /// When the next inputs may be taken. Set once per batch, so that timers cannot starve the
    /// inputs.
    next_batch: Option<Nanos>,
}

impl Pace {
    /// Accounts for the work between two instants.
    pub fn worked(&mut self, from: Nanos, to: Nanos) {
        let full_at = self.full_at.max(from) + to.saturating_sub(from) * SHARE;
        // A stall of the machine looks like work, and must not be paid for long afterwards.
        self.full_at = full_at.min(to + 2 * BURST * SHARE);
    }

    /// How long to wait before taking inputs. Never more than `limit`.
    pub fn pause(&mut self, now: Nanos, limit: Nanos) -> Nanos {
        let due = self.full_at.saturating_sub(BURST * SHARE).min(now + limit);
        self.next_batch.get_or_insert(due).saturating_sub(now)
    }

    /// Records that inputs were taken.
    pub fn took_inputs(&mut self) {
        self.next_batch = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sustained_work_is_slowed_down() {
        let (mut pace, mut now) = (Pace::default(), 1_000 * MILLISECOND);
        let mut batch = || {
            pace.worked(now, now + MILLISECOND);
            let pause = pace.pause(now + MILLISECOND, 16 * MILLISECOND);
            pace.took_inputs();
            now += MILLISECOND + pause;
            pause
        };
        let pauses: Vec<Nanos> = (0..100).map(|_| batch()).collect();
        assert_eq!((&pauses[..20], pauses[99]), (&[0; 20][..], 4 * MILLISECOND));
    }

    #[test]
    fn work_for_timers_does_not_postpone_waiting_inputs() {
        let mut pace = Pace::default();
        pace.worked(0, 1_000 * MILLISECOND);
        assert_eq!(pace.pause(1_000 * MILLISECOND, 16 * MILLISECOND), 16 * MILLISECOND);
        pace.worked(1_000 * MILLISECOND, 1_016 * MILLISECOND);
        assert_eq!(pace.pause(1_016 * MILLISECOND, 16 * MILLISECOND), 0);
    }
}
