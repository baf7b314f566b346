//! The simulated backplane. Each direction of each link between two machines can delay, lose,
//! duplicate and reorder packets, or be cut.
//!
//! Heartbeats and acknowledgments are independent datagrams. The channel sends over all links and
//! delivers the first copy. A message on a cut link may arrive much later, as with TCP when the
//! link recovers.

use super::{clock::Instant, random::Random};

pub const LINKS_MAX: usize = 4;
const MACHINES_MAX: usize = 9;
const MICROSECOND: u64 = 1_000;
const MILLISECOND: u64 = 1_000_000;

/// The delay, loss and duplication of packets.
#[derive(Clone, Copy, Debug)]
pub struct Conditions {
    pub delay_min: u64,
    /// The longest delay of a packet that is not a straggler.
    pub delay_max: u64,
    /// The probability of loss, in permille.
    pub loss: u64,
    /// The probability of duplication, in permille.
    pub duplicate: u64,
    /// The probability, in permille, of a delay of up to [`Self::straggle_max`].
    pub straggle: u64,
    pub straggle_max: u64,
}

impl Conditions {
    pub const HEALTHY: Self = Self {
        delay_min: 20 * MICROSECOND,
        delay_max: 300 * MICROSECOND,
        loss: 0,
        duplicate: 0,
        straggle: 0,
        straggle_max: MILLISECOND,
    };
}

pub struct Network {
    links: usize,
    /// The number of faults that cut each path, by sender, receiver and link.
    cuts: [[[u8; LINKS_MAX]; MACHINES_MAX]; MACHINES_MAX],
    pub conditions: Conditions,
    /// Whether the channel needs both directions. A TCP connection soon stalls if its
    /// acknowledgments are lost.
    pub channel_both_ways: bool,
    /// Whether a message on a cut link may arrive later. That shows a sender to be alive, so a trial that
    /// times a failover turns it off.
    pub delivers_after_cuts: bool,
    /// Whether heartbeats may use the paths in turn. They do not beside an older agent.
    pub alternates: bool,
    /// The number of heartbeats and acknowledgments so far.
    pub datagrams: u64,
    random: Random,
}

impl Network {
    pub const fn new(links: usize, random: Random) -> Self {
        Self {
            links,
            cuts: [[[0; LINKS_MAX]; MACHINES_MAX]; MACHINES_MAX],
            conditions: Conditions::HEALTHY,
            channel_both_ways: false,
            delivers_after_cuts: true,
            alternates: true,
            datagrams: 0,
            random,
        }
    }

    pub const fn links(&self) -> usize {
        self.links
    }

    pub const fn set_links(&mut self, links: usize) {
        self.links = links;
    }

    /// Adds or removes one cut of a path.
    pub fn set_cut(&mut self, from: u8, to: u8, link: usize, cut: bool) {
        let count = &mut self.cuts[usize::from(from)][usize::from(to)][link];
        *count = if cut { count.saturating_add(1) } else { count.saturating_sub(1) };
    }

    /// Removes all cuts.
    pub fn heal(&mut self) {
        self.cuts = [[[0; LINKS_MAX]; MACHINES_MAX]; MACHINES_MAX];
    }

    fn passes(&self, from: u8, to: u8, link: usize) -> bool {
        self.cuts[usize::from(from)][usize::from(to)][link] == 0
    }

    /// Whether any link passes packets from one member to another.
    pub fn connects(&self, from: u8, to: u8) -> bool {
        (0..self.links).any(|link| self.passes(from, to, link))
    }

    fn delay(&mut self) -> u64 {
        let conditions = self.conditions;
        if self.random.per_mille(conditions.straggle) {
            self.random.spread(conditions.delay_max, conditions.straggle_max)
        } else {
            self.random.range(conditions.delay_min, conditions.delay_max)
        }
    }

    /// Returns the arrival times of up to two copies of a datagram.
    pub fn datagram(&mut self, now: Instant, from: u8, to: u8, link: usize) -> [Option<Instant>; 2] {
        self.datagrams += 1;
        if !self.passes(from, to, link) || self.random.per_mille(self.conditions.loss) {
            return [None, None];
        }
        let first = now + self.delay();
        let second = self.random.per_mille(self.conditions.duplicate).then(|| now + self.delay());
        [Some(first), second]
    }

    /// Returns the arrival times of a channel message. A rare second copy has missed the
    /// deduplication window.
    pub fn message(&mut self, now: Instant, from: u8, to: u8) -> [Option<Instant>; 2] {
        let mut first: Option<Instant> = None;
        for link in 0..self.links {
            if !self.passes(from, to, link) || (self.channel_both_ways && !self.passes(to, from, link)) {
                continue;
            }
            let mut at = now + self.delay();
            // A lost segment is sent again after the retransmission timeout.
            while self.random.per_mille(self.conditions.loss.min(900)) && at < now + 400 * MILLISECOND {
                at += self.random.range(MILLISECOND, 40 * MILLISECOND);
            }
            first = Some(first.map_or(at, |known| known.min(at)));
        }
        match first {
            Some(at) => {
                let late = self.random.per_mille(self.conditions.duplicate / 4);
                [first, late.then(|| at + self.random.spread(MILLISECOND, 300 * MILLISECOND))]
            }
            // A connection that survives the cut delivers its queued data.
            None if self.delivers_after_cuts && self.random.per_mille(150) => {
                [Some(now + self.random.spread(20 * MILLISECOND, 600 * MILLISECOND)), None]
            }
            None => [None, None],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cuts_are_counted_and_one_way() {
        let mut network = Network::new(1, Random::new(1, 1));
        network.set_cut(1, 2, 0, true);
        network.set_cut(1, 2, 0, true);
        network.set_cut(1, 2, 0, false);
        assert!(network.datagram(0, 1, 2, 0)[0].is_none());
        assert!(network.datagram(0, 2, 1, 0)[0].is_some());
        network.set_cut(1, 2, 0, false);
        assert!(network.datagram(0, 1, 2, 0)[0].is_some());
    }
}
