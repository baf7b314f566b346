//! Follows the replicas of a running primary, and decides which of them are current.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{Instance, Mode, Peer, Presence};
use baton_types::ids::{MILLISECOND, Nanos, VoterId};

/// How long commits wait for a synchronous replica that makes no progress.
pub const STALL_TIMEOUT: Nanos = 3_000 * MILLISECOND;

#[derive(Clone, Debug)]
pub struct ReplicaWatch {
    max_lag: Nanos,
    /// When the primary was first seen at each position, oldest first. One sample is older than
    /// every limit.
    samples: VecDeque<Position>,
    /// The last known position of each replica.
    progress: BTreeMap<VoterId, Position>,
    /// The primary's position when its commits were first seen to wait for a replica.
    synchronous_from: Option<u64>,
}

/// A position in the stream of writes, and when a server was first seen there.
#[derive(Clone, Copy, Debug)]
struct Position {
    received: u64,
    since: Nanos,
}

/// The result of one round of observations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assessment {
    /// The replicas that belong in the set.
    pub current: BTreeSet<VoterId>,
    /// Whether commits should wait for a replica. They may stop waiting only after an entry that was
    /// proposed since has left the set without replicas.
    pub should_wait: bool,
}

impl ReplicaWatch {
    pub fn new(max_lag: Nanos) -> Self {
        Self { max_lag, samples: VecDeque::new(), progress: BTreeMap::new(), synchronous_from: None }
    }

    /// Assesses the replicas, which must have been observed before the primary. `listed` are the nodes
    /// that are in the set now.
    pub fn assess(
        &mut self,
        now: Nanos,
        primary: &Instance,
        listed: &BTreeSet<VoterId>,
        peers: &BTreeMap<VoterId, Peer>,
    ) -> Assessment {
        self.sample(now, primary);
        let mut result = Assessment { current: BTreeSet::new(), should_wait: false };
        for (&node, peer) in peers {
            let position = self.observe_replica(now, node, peer, primary);
            if is_excused(peer, primary.mode) {
                continue;
            }
            let is_close = match &peer.instance {
                Some(server) if is_replica_of(server, primary) => self.follows_closely(now, server),
                // The server is another primary or has diverged, so it leaves the set immediately.
                Some(_) => continue,
                // A server that does not respond is judged by its last known position.
                None => false,
            };
            let stays = listed.contains(&node) && self.keeps_up(now, position, primary.mode);
            // Even an asynchronous primary can have sessions that ask for synchronous commits.
            result.should_wait |= is_close;
            let is_current = if primary.mode == Mode::Synchronous {
                result.should_wait |= stays;
                match self.synchronous_from {
                    Some(from) => stays || (is_close && position.received >= from),
                    // Commits do not wait yet, so any replica may lack a confirmed write.
                    None => false,
                }
            } else {
                let has_caught_up = self.samples.front().is_some_and(|oldest| position.received >= oldest.received);
                stays || (is_close && has_caught_up)
            };
            if is_current {
                result.current.insert(node);
            }
        }
        result
    }

    /// Records the primary's position.
    fn sample(&mut self, now: Nanos, primary: &Instance) {
        if !primary.waits_for_replica {
            self.synchronous_from = None;
        } else if self.synchronous_from.is_none() {
            self.synchronous_from = Some(primary.received);
        }
        if self.samples.back().map(|last| last.received) != Some(primary.received) {
            self.samples.push_back(Position { received: primary.received, since: now });
        }
        while self.samples.get(1).is_some_and(|second| now - second.since > self.max_lag.max(STALL_TIMEOUT)) {
            self.samples.pop_front();
        }
    }

    /// Records a replica's progress, and returns its last known position.
    fn observe_replica(&mut self, now: Nanos, node: VoterId, peer: &Peer, primary: &Instance) -> Position {
        let position = self.progress.entry(node).or_insert(Position { received: 0, since: now });
        if let Some(server) = &peer.instance
            && is_replica_of(server, primary)
            && server.received != position.received
        {
            *position = Position { received: server.received, since: now };
        }
        *position
    }

    /// Whether a replica is close enough to the primary to enter the set.
    fn follows_closely(&self, now: Nanos, replica: &Instance) -> bool {
        replica.is_following
            && replica.is_intact(false)
            && self.lag(now, replica.applied) < self.max_lag.min(STALL_TIMEOUT)
    }

    /// Whether a replica that is in the set may stay there. A synchronous one may lag for as long
    /// as it makes progress, because the commits wait for it.
    fn keeps_up(&self, now: Nanos, position: Position, mode: Mode) -> bool {
        let lag = self.lag(now, position.received);
        if mode == Mode::Synchronous {
            lag < STALL_TIMEOUT || now - position.since < STALL_TIMEOUT
        } else {
            lag < self.max_lag
        }
    }

    /// Returns the age of the oldest write after `position`. Without writes, no replica lags.
    fn lag(&self, now: Nanos, position: u64) -> Nanos {
        match self.samples.iter().find(|sample| sample.received > position) {
            Some(first_missing) => now - first_missing.since,
            None => 0,
        }
    }
}

/// Whether a replica leaves the set without the usual patience, which would only stall the commits.
fn is_excused(peer: &Peer, mode: Mode) -> bool {
    if peer.presence == Presence::Leaving {
        return true;
    }
    if mode != Mode::Synchronous {
        return false;
    }
    match &peer.instance {
        Some(server) if server.is_following => server.is_not_acknowledging,
        _ => peer.presence == Presence::Optional,
    }
}

fn is_replica_of(server: &Instance, primary: &Instance) -> bool {
    !server.is_primary && primary.contains(server)
}
