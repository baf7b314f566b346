//! Follows the replicas of a running primary, and decides which of them are current.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{Instance, Mode, Peer};
use crate::ids::{MILLISECOND, Nanos, VoterId};

/// How long commits wait for a synchronous replica that makes no progress.
pub const STALL_TIMEOUT: Nanos = 3_000 * MILLISECOND;

#[derive(Clone, Debug)]
pub struct ReplicaWatch {
    max_lag: Nanos,
    /// When the primary was first seen at each position, oldest first. One sample is older than
    /// every limit.
    samples: VecDeque<(Nanos, u64)>,
    /// The last known position of each replica, and since when it has had it.
    progress: BTreeMap<VoterId, (u64, Nanos)>,
    /// The primary's position when its commits were first seen to wait for a replica.
    synchronous_from: Option<u64>,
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
        for (node, peer) in peers {
            let replica = peer.instance.as_ref().filter(|replica| !replica.is_primary && primary.contains(replica));
            let is_listed = listed.contains(node) && (replica.is_some() || peer.instance.is_none());
            let following = replica.filter(|replica| replica.is_following && replica.is_intact(false));
            let progress = self.progress.entry(*node).or_insert((0, now));
            if let Some(replica) = replica.filter(|replica| replica.received != progress.0) {
                *progress = (replica.received, now);
            }
            let (received, since) = *progress;
            let lag = self.lag(now, received);
            let is_close =
                following.is_some_and(|replica| self.lag(now, replica.applied) < self.max_lag.min(STALL_TIMEOUT));
            let is_current = if primary.mode == Mode::Synchronous {
                let stays = is_listed && lag.min(now - since) < STALL_TIMEOUT;
                result.should_wait |= is_close || stays;
                self.synchronous_from.is_some_and(|from| stays || (is_close && received >= from))
            } else {
                let has_caught_up = is_close && self.samples.front().is_some_and(|(_, oldest)| received >= *oldest);
                has_caught_up || (is_listed && lag < self.max_lag)
            };
            result.current.extend(is_current.then_some(*node));
        }
        result
    }

    fn sample(&mut self, now: Nanos, primary: &Instance) {
        self.synchronous_from = primary.waits_for_replica.then(|| self.synchronous_from.unwrap_or(primary.received));
        if self.samples.back().is_none_or(|(_, last)| *last != primary.received) {
            self.samples.push_back((now, primary.received));
        }
        while self.samples.get(1).is_some_and(|(at, _)| now - at > self.max_lag.max(STALL_TIMEOUT)) {
            self.samples.pop_front();
        }
    }

    /// Returns the age of the oldest write after `position`. Without writes, no replica lags.
    fn lag(&self, now: Nanos, position: u64) -> Nanos {
        self.samples.iter().find(|(_, sampled)| *sampled > position).map_or(0, |(at, _)| now - at)
    }
}
