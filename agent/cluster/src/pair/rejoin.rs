//! Decides when a node that is alone forms a pair with the other one again.

use std::time::Duration;

use crate::{backoff::Backoff, time::Instant};

/// How long the other node must have been ready. The delay grows if that node is flapping.
const DELAY: Backoff<Duration> = Backoff { first: Duration::from_millis(250), longest: Duration::from_secs(30) };
/// A pair that lasts this long does not count as flapping.
const STABLE_AFTER: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Peer {
    #[default]
    NotReady,
    /// The other node is in contact, and has started.
    Ready { since: Instant },
}

#[derive(Clone, Debug, Default)]
pub(super) struct Rejoin {
    peer: Peer,
    /// This is zero until the first fence.
    delay: Duration,
    paired_at: Instant,
}

impl Rejoin {
    pub fn on_fence(&mut self, now: Instant) {
        let was_stable = now.since(self.paired_at) > STABLE_AFTER;
        self.delay = if was_stable { DELAY.first } else { DELAY.after(self.delay) };
    }

    pub fn on_peer_ready(&mut self, now: Instant) {
        if self.peer == Peer::NotReady {
            self.peer = Peer::Ready { since: now };
        }
    }

    pub fn on_peer_not_ready(&mut self) {
        self.peer = Peer::NotReady;
    }

    pub fn on_paired(&mut self, now: Instant) {
        self.paired_at = now;
    }

    /// Returns when to propose `pair`, if the other node stays ready.
    pub fn due(&self) -> Option<Instant> {
        match self.peer {
            Peer::NotReady => None,
            Peer::Ready { since } => Some(since + self.delay.max(DELAY.first)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pair::tests::at_ms;

    #[test]
    fn the_other_node_must_be_ready_without_interruption() {
        let mut rejoin = Rejoin::default();
        rejoin.on_peer_ready(at_ms(0));
        rejoin.on_peer_ready(at_ms(100));
        assert_eq!(rejoin.due(), Some(at_ms(250)));
        rejoin.on_peer_not_ready();
        assert_eq!(rejoin.due(), None);
        rejoin.on_peer_ready(at_ms(200));
        assert_eq!(rejoin.due(), Some(at_ms(450)));
    }

    #[test]
    fn a_flapping_node_waits_longer_each_time_until_a_pair_has_lasted() {
        let mut rejoin = Rejoin::default();
        for (fenced_ms, delay_ms) in [(700_000, 250), (710_000, 500), (720_000, 1_000), (1_400_000, 250)] {
            rejoin.on_peer_not_ready();
            rejoin.on_fence(at_ms(fenced_ms));
            rejoin.on_peer_ready(at_ms(fenced_ms));
            assert_eq!(rejoin.due(), Some(at_ms(fenced_ms + delay_ms)));
            rejoin.on_paired(at_ms(fenced_ms + delay_ms));
        }
    }
}
