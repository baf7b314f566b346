//! When a member sends its heartbeats, and on which paths. A *path* is one link to one peer.
//!
//! One acknowledgment by a majority renews the lease, so a member uses its paths in turn while all of them work.
//! After a missing acknowledgment, it uses every path at every tick.
//!
//! A member that serves nothing needs no lease, so it may *rest*: while nothing changes, it skips three of four ticks.
//! Its heartbeats declare that, and every timeout that concerns it is longer by the [time that it skips](rest_time).

use std::ops::Range;

use crate::ids::{MILLISECOND, Nanos};
pub use crate::timing::after_rest;

/// Each path has a heartbeat within this many intervals.
pub const ROUND_INTERVALS: u64 = 4;
/// How long all paths are used after a missing acknowledgment.
const ALERT_TIME: Nanos = 1_000 * MILLISECOND;
/// A member rests only after this many intervals without a change.
const CALM_INTERVALS: u64 = 20;

/// Returns for how much longer than an interval a resting member is silent.
pub const fn rest_time(interval: Nanos) -> Nanos {
    (ROUND_INTERVALS - 1) * interval
}

/// Returns the end of the lease that a member reports. With a `rest`, it has no open gate, so nothing relies on it.
pub const fn reported_lease_end(lease_end: Nanos, rest: Nanos) -> Nanos {
    if lease_end == 0 { 0 } else { lease_end + rest }
}

/// A heartbeat on one path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Turn {
    /// The peer's position among the other members.
    pub peer: usize,
    pub link: usize,
    /// Each path counts without gaps, so that its receiver can tell what was lost.
    pub sequence: u64,
}

/// What the heartbeat thread knows at a tick.
#[derive(Clone, Copy, Debug)]
pub struct Tick {
    pub now: Nanos,
    pub interval: Nanos,
    pub hold: Nanos,
    /// Whether all peers expect the paths to take turns.
    pub may_alternate: bool,
    /// Whether this member has stalled, or the contents of its heartbeats have changed.
    pub has_news: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    peers: u64,
    paths: u64,
    /// The number of heartbeats on all paths so far.
    sent: u64,
    alert_until: Nanos,
    /// This member rests from then on.
    calm_from: Nanos,
    /// When it next leaves out a rest.
    sample_at: Nanos,
}

impl Schedule {
    /// Continues after the heartbeats with the number `sequence`.
    pub const fn new(peers: usize, links: usize, sequence: u64) -> Self {
        let paths = (peers * links) as u64;
        Self { peers: peers as u64, paths, sent: sequence * paths, alert_until: 0, calm_from: Nanos::MAX, sample_at: 0 }
    }

    /// Returns the highest sequence number that any path has had.
    pub fn sequence(&self) -> u64 {
        self.sent.div_ceil(self.paths.max(1))
    }

    /// Returns the heartbeats to send now.
    pub fn next(&mut self, tick: Tick, is_acknowledged: &dyn Fn(Turn) -> bool) -> impl Iterator<Item = Turn> + use<> {
        if !self.turns(self.sent.saturating_sub(self.paths)..self.sent).all(is_acknowledged) {
            self.alert_until = tick.now + ALERT_TIME;
        }
        // A path must not time out if one heartbeat is lost, and is repeated at the next tick.
        let has_time = tick.hold > (ROUND_INTERVALS + 1) * tick.interval;
        let first = self.sent;
        let alternates = tick.may_alternate && has_time && !tick.has_news && tick.now >= self.alert_until;
        if !alternates {
            self.disturb(tick.now, tick.interval);
            // The round is completed first, so that the restart helper can continue with one number.
            self.sent = (self.sequence() + 1) * self.paths;
        } else if tick.now >= self.calm_from {
            self.sent += self.peers.max(self.paths.div_ceil(2));
        } else {
            self.sent += self.peers.div_ceil(2).max(self.paths.div_ceil(ROUND_INTERVALS));
        }
        self.turns(first..self.sent)
    }

    /// Postpones the rest. This must be called at each tick at which the member may not rest, or sees a change.
    pub const fn disturb(&mut self, now: Nanos, interval: Nanos) {
        self.calm_from = now + CALM_INTERVALS * interval;
        self.sample_at = self.calm_from + ALERT_TIME;
    }

    /// Returns the time until the next tick. That tick can be half an interval late, and must precede `expiry`, the
    /// first end of a hold.
    pub fn pause(&mut self, now: Nanos, interval: Nanos, expiry: Nanos) -> Nanos {
        if now < self.calm_from {
            return interval;
        }
        // After a rest, a late acknowledgment looks like a prompt one. One rest per second is therefore left out.
        if now >= self.sample_at {
            self.sample_at = now + ALERT_TIME;
            return interval;
        }
        (expiry.saturating_sub(now + interval / 2 + 1) / interval).clamp(1, ROUND_INTERVALS) * interval
    }

    /// Consecutive heartbeats go to different peers.
    fn turns(&self, numbers: Range<u64>) -> impl Iterator<Item = Turn> + use<> {
        let Self { peers, paths, .. } = *self;
        numbers.map(move |number| Turn {
            peer: (number % peers) as usize,
            link: (number % paths / peers) as usize,
            sequence: number / paths + 1,
        })
    }
}

/// Returns whether a link works, given for how long it and all links to its peer have been silent. For a peer that
/// may rest, `interval` is its [`rest_time`].
pub const fn is_link_up(silence: Nanos, peer_silence: Nanos, interval: Nanos, hold: Nanos) -> bool {
    // When a peer pauses, its links have been waiting for their turn for different times.
    silence <= hold || peer_silence <= hold && silence <= peer_silence + ROUND_INTERVALS * interval
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    const INTERVAL: Nanos = 10 * MILLISECOND;
    const HOLD: Nanos = 65 * MILLISECOND;

    fn tick(number: u64) -> Tick {
        Tick { now: number * INTERVAL, interval: INTERVAL, hold: HOLD, may_alternate: true, has_news: false }
    }

    #[test]
    fn each_tick_reaches_a_majority_and_each_round_every_path_without_gaps() {
        for (peers, links) in (1..8).flat_map(|peers| (1..=4).map(move |links| (peers, links))) {
            let (mut schedule, mut last) = (Schedule::new(peers, links, 7), BTreeMap::new());
            for number in 1..100 {
                let turns: Vec<_> =
                    schedule.next(Tick { has_news: number % 30 == 0, ..tick(number) }, &|_| true).collect();
                let reached: BTreeSet<_> = turns.iter().map(|turn| turn.peer).collect();
                assert!(2 * (reached.len() + 1) > peers + 1, "{peers} peers, {links} links: {turns:?}");
                for turn in turns {
                    let (at, sequence) = last.insert((turn.peer, turn.link), (number, turn.sequence)).unwrap_or((0, 7));
                    assert!(number - at <= ROUND_INTERVALS && turn.sequence == sequence + 1, "{turn:?}");
                }
            }
            assert_eq!(last.len(), peers * links);
        }
    }

    #[test]
    fn a_missing_acknowledgment_calls_for_all_paths_for_a_second() {
        let mut schedule = Schedule::new(2, 2, 0);
        let mut count = |number| schedule.next(tick(number), &|turn| number != 4 || turn.link == 0).count();
        let counts: Vec<_> = (0..106).map(&mut count).collect();
        assert_eq!(counts, [vec![1; 4], vec![4; 100], vec![1; 2]].concat());
    }

    #[test]
    fn news_an_older_peer_or_a_short_hold_call_for_all_paths() {
        let usual = tick(1);
        for tick in [
            Tick { has_news: true, ..usual },
            Tick { may_alternate: false, ..usual },
            Tick { hold: 5 * INTERVAL, ..usual },
        ] {
            assert_eq!(Schedule::new(2, 2, 0).next(tick, &|_| true).count(), 4, "{tick:?}");
        }
        assert_eq!(Schedule::new(0, 0, 0).next(usual, &|_| true).count(), 0);
    }

    #[test]
    fn a_member_rests_when_it_is_calm_but_reaches_every_peer_and_wakes_before_a_hold_ends() {
        let mut schedule = Schedule::new(2, 2, 0);
        schedule.disturb(INTERVAL, INTERVAL);
        let mut run = |tick: Tick, is_acknowledged: bool| {
            let peers: Vec<_> = schedule.next(tick, &|_| is_acknowledged).map(|turn| turn.peer).collect();
            let pauses = [HOLD, 45 * MILLISECOND, 0].map(|left| schedule.pause(tick.now, INTERVAL, tick.now + left));
            (peers.len(), pauses.map(|pause| pause / INTERVAL))
        };
        assert_eq!([run(tick(1), true), run(tick(20), true)], [(1, [1, 1, 1]); 2]);
        assert_eq!([run(tick(21), true), run(tick(25), true)], [(2, [4, 3, 1]); 2]);
        assert_eq!([run(Tick { has_news: true, ..tick(30) }, true).1, run(tick(49), true).1], [[1, 1, 1]; 2]);
        assert_eq!(run(tick(50), true).1, [4, 3, 1]);
        assert_eq!([146, 150, 151, 155].map(|it| run(tick(it), true).1[0]), [4, 1, 4, 4]);
        assert_eq!([run(tick(190), false).1, run(tick(289), true).1], [[1, 1, 1]; 2]);
    }

    #[test]
    fn a_rest_makes_a_time_later_but_never_earlier_nor_future() {
        assert_eq!([90, 110, 150].map(|now| after_rest(100, 30, now)), [100, 110, 130]);
        assert_eq!((after_rest(0, 30, 150), reported_lease_end(0, 30), reported_lease_end(100, 30)), (0, 0, 130));
    }

    #[test]
    fn a_dead_link_is_down_after_a_hold_and_a_pause_takes_all_links_down_together() {
        let is_up = |link, peer| is_link_up(link * MILLISECOND, peer * MILLISECOND, INTERVAL, HOLD);
        assert!(is_up(65, 10) && !is_up(66, 10));
        assert!(is_up(85, 65) && !is_up(86, 66));
    }
}
