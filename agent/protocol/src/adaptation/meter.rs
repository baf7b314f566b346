//! Measures how late this member's acknowledgments are. The heartbeat thread runs the meter before
//! each heartbeat, so it does not allocate.

use serde::{Deserialize, Serialize};

use crate::{
    ids::{Incarnation, MILLISECOND, Nanos, VoterId},
    timing::Timing,
};

const PEERS_MAX: usize = VoterId::MAX as usize;
/// The round trip counts as slow after this many late acknowledgments in a row.
const LATE_IN_A_ROW: u32 = 3;
/// A slow round trip is reported for this long after it was last measured.
const ROUND_TRIP_EXPIRES: Nanos = 5_000 * MILLISECOND;

/// What the meter reads about one peer.
#[derive(Clone, Copy, Debug, Default)]
pub struct Contact {
    pub id: Option<VoterId>,
    /// The send time of the newest heartbeat that the peer has acknowledged, or 0.
    pub acknowledged: Nanos,
    /// When the peer's last heartbeat arrived.
    pub last_seen: Nanos,
    pub incarnation: Incarnation,
    pub knows_leader: bool,
}

/// The meter's result. It changes rarely, because each change causes a report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Measurement {
    /// The round trip to the slowest peer, or 0 while all are fast.
    pub round_trip: Nanos,
    /// That peer, unless the paths to all peers are slow.
    pub slow_peer: Option<VoterId>,
    /// How often the acknowledgments of a majority have stopped for longer than the shortest lease.
    pub interruptions: u64,
    /// The length of the last interruption.
    pub last_interruption: Nanos,
}

#[derive(Clone, Debug)]
pub struct Meter {
    /// The configured timing, which has the shortest lease.
    timing: Timing,
    result: Measurement,
    last_tick: Nanos,
    /// The rest since the last tick.
    rested: Nanos,
    round_trips: [RoundTrip; PEERS_MAX],
    round_trip_measured_at: Nanos,
    wait: Wait,
}

/// The last acknowledgment of one peer.
#[derive(Clone, Copy, Debug, Default)]
struct RoundTrip {
    acknowledged: Nanos,
    length: Nanos,
    late_in_a_row: u32,
}

/// The wait for the next acknowledgment by a majority.
#[derive(Clone, Copy, Debug, Default)]
struct Wait {
    /// The send time of the last heartbeat that a majority has acknowledged.
    since: Nanos,
    /// The longest time in which this machine was stalled or heard no majority.
    silence: Nanos,
    /// The sum of the peers' incarnations when the wait began.
    incarnations: Incarnation,
    /// Whether a peer's heartbeats were those of a starting agent, which acknowledges nothing.
    was_peer_starting: bool,
}

impl Meter {
    pub fn new(timing: Timing, now: Nanos) -> Self {
        Self {
            timing,
            result: Measurement::default(),
            last_tick: now,
            rested: 0,
            round_trips: [RoundTrip::default(); PEERS_MAX],
            round_trip_measured_at: now,
            wait: Wait::default(),
        }
    }

    pub const fn result(&self) -> Measurement {
        self.result
    }

    /// Takes one reading. `peers` has all other members, always in the same order.
    pub fn observe(&mut self, now: Nanos, peers: &[Contact]) {
        self.observe_round_trips(now, peers);
        self.observe_majority(now, peers);
        self.last_tick = now;
        self.rested = 0;
    }

    /// Records that this member has chosen to send nothing for so much longer than an interval.
    pub const fn excuse_rest(&mut self, rested: Nanos) {
        self.rested = rested;
    }

    /// Every peer counts here, because the lease depends on the slowest one once another has failed.
    fn observe_round_trips(&mut self, now: Nanos, peers: &[Contact]) {
        let Timing { interval_ns, lease_ns, .. } = self.timing;
        // After a rest, too, an acknowledgment is read long after it has arrived.
        let was_stalled = now > self.last_tick + interval_ns + interval_ns / 2;
        let (mut slowest, mut slow_peer) = (0, None);
        for (peer, last) in peers.iter().zip(&mut self.round_trips) {
            if peer.acknowledged <= last.acknowledged {
                continue;
            }
            let length = now.saturating_sub(peer.acknowledged);
            // The backlog of a single pause also arrives late, but each packet less so.
            let is_catching_up = length + interval_ns / 2 < last.length;
            let is_late = length > lease_ns / 2 && !was_stalled && !is_catching_up;
            let late_in_a_row = if is_late { last.late_in_a_row.saturating_add(1) } else { 0 };
            // One outlier on a slow path is an interruption.
            if late_in_a_row >= LATE_IN_A_ROW && length.min(last.length) > slowest {
                (slowest, slow_peer) = (length.min(last.length), peer.id);
            }
            *last = RoundTrip { acknowledged: peer.acknowledged, length, late_in_a_row };
        }
        let has_grown = slowest > self.result.round_trip + self.result.round_trip / 5;
        if has_grown || now > self.round_trip_measured_at + ROUND_TRIP_EXPIRES {
            let has_fast_path = self.round_trips.iter().take(peers.len()).any(|last| last.length <= lease_ns / 2);
            self.result.round_trip = slowest;
            self.result.slow_peer = slow_peer.filter(|_| has_fast_path);
            self.round_trip_measured_at = now;
        }
    }

    fn observe_majority(&mut self, now: Nanos, peers: &[Contact]) {
        let acknowledged = of_majority(peers, |peer| peer.acknowledged);
        let incarnations = peers.iter().map(|peer| peer.incarnation).sum();
        if acknowledged > self.wait.since {
            if incarnations == self.wait.incarnations
                && let Some(length) = self.interruption(now, acknowledged)
            {
                self.result.interruptions += 1;
                self.result.last_interruption = length;
            }
            self.wait = Wait { since: acknowledged, incarnations, ..Wait::default() };
        }
        if self.wait.since > 0 {
            self.wait.since += self.rested;
        }
        let heard_at = of_majority(peers, |peer| peer.last_seen).min(self.last_tick + self.rested);
        self.wait.silence = self.wait.silence.max(now.saturating_sub(heard_at));
        self.wait.was_peer_starting |= peers.iter().any(|peer| peer.last_seen > self.wait.since && !peer.knows_leader);
    }

    /// Returns the lease that would have outlasted the wait that has just ended, if the shortest does not.
    fn interruption(&self, now: Nanos, acknowledged: Nanos) -> Option<Nanos> {
        let threshold = self.timing.hold_ns();
        if self.wait.since == 0 || acknowledged - self.wait.since <= threshold {
            return None;
        }
        let waited = now.saturating_sub(self.wait.since);
        if self.wait.silence > self.timing.lease_ns {
            // After a failover, the peers refuse this node until it has caught up. A longer lease need
            // not cover that time, because it would have prevented the failover.
            return Some(waited.min(self.wait.silence + now.saturating_sub(acknowledged)));
        }
        if self.wait.was_peer_starting { None } else { Some(waited) }
    }
}

/// Returns the newest time that enough peers have reached to form a majority with this member.
fn of_majority(peers: &[Contact], time: impl Fn(&Contact) -> Nanos) -> Nanos {
    let needed = peers.len().div_ceil(2);
    let is_reached = |candidate: &Nanos| peers.iter().filter(|peer| time(peer) >= *candidate).count() >= needed;
    peers.iter().map(&time).filter(is_reached).max().unwrap_or(0)
}
