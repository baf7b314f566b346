//! Decides whether the owner of a group may promote its server.

use std::collections::BTreeMap;

use super::{Instance, Mode, Peer, ReplicaSet};
use baton_types::ids::VoterId;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    Promote,
    /// This node has more writes, and gets the group instead.
    YieldTo(VoterId),
    /// This node may have confirmed writes that the owner lacks, and its server has not responded.
    WaitFor(VoterId),
    /// This node has other data from before the replication. Only an operator knows which is right.
    AskAbout(VoterId),
}

/// Whether a failover prefers the previous primary if that has more writes. They are unconfirmed,
/// so they never justify waiting for it.
pub fn prefers_primary(set: &ReplicaSet, primary: &Peer) -> bool {
    set.mode != Mode::Synchronous && primary.is_eligible
}

/// Compares the server on `me` with the others.
pub fn decide(me: VoterId, own: &Instance, set: &ReplicaSet, peers: &BTreeMap<VoterId, Peer>) -> Decision {
    if set.approved == Some(me) {
        return Decision::Promote;
    }
    let servers = Servers { me, own, set, peers };
    let source = servers.confirmed_writes();
    if source == ConfirmedWrites::Unknown
        && let Some(node) = servers.first_without_response()
    {
        return Decision::WaitFor(node);
    }
    if let Some(node) = servers.first_with_unrelated_data() {
        return Decision::AskAbout(node);
    }
    let mut ahead = Vec::new();
    for (&node, peer) in peers {
        let Some(other) = &peer.instance else { continue };
        let wins_tie = other.received == own.received && servers.wins_tie(node, other);
        if other.received <= own.received && !wins_tie {
            continue;
        }
        let is_current = set.current.contains(&node);
        let is_better = match source {
            ConfirmedWrites::OnReplicas if servers.was_primary(node) => {
                is_current && servers.is_intact(node) && prefers_primary(set, peer)
            }
            ConfirmedWrites::OnPrimary => is_current,
            // The further writes of an outdated node may be on a branch that was given up.
            ConfirmedWrites::OnReplicas | ConfirmedWrites::Unknown => is_current || other.contains(own),
        };
        if is_better {
            ahead.push(Candidate { is_current, received: other.received, node });
        }
    }
    match ahead.iter().max() {
        Some(best) => Decision::YieldTo(best.node),
        None => Decision::Promote,
    }
}

/// Which of the responding servers are certain to have every confirmed write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConfirmedWrites {
    /// The replicas have them together, so the previous primary is not needed.
    OnReplicas,
    /// Only the previous primary is certain to have them.
    OnPrimary,
    /// Any server may have the only copy, so all of them must be compared.
    Unknown,
}

/// A node that has more writes than the owner. The fields are in the order of their importance.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    is_current: bool,
    received: u64,
    node: VoterId,
}

/// The servers of a resource on all nodes, including the owner.
struct Servers<'a> {
    me: VoterId,
    own: &'a Instance,
    set: &'a ReplicaSet,
    peers: &'a BTreeMap<VoterId, Peer>,
}

impl Servers<'_> {
    fn confirmed_writes(&self) -> ConfirmedWrites {
        let Some(primary) = self.set.primary else { return ConfirmedWrites::Unknown };
        if self.replicas_have_all_writes() {
            ConfirmedWrites::OnReplicas
        } else if self.is_intact(primary) {
            ConfirmedWrites::OnPrimary
        } else {
            ConfirmedWrites::Unknown
        }
    }

    fn replicas_have_all_writes(&self) -> bool {
        let mut has_current_replica = false;
        for node in self.peers.keys().copied().chain([self.me]) {
            if self.was_primary(node) {
                continue;
            }
            let is_current = self.set.current.contains(&node);
            // Any replica may have been the only one to confirm a synchronous commit.
            let is_needed = is_current || self.set.mode == Mode::Synchronous;
            if is_needed && !self.is_intact(node) {
                return false;
            }
            has_current_replica |= is_current;
        }
        has_current_replica
    }

    /// Before the first promotion, positions order two servers only if one has replicated from the other.
    fn first_with_unrelated_data(&self) -> Option<VoterId> {
        if self.set.primary.is_some() || !self.own.has_contents {
            return None;
        }
        let descends = |from: &Instance, to: &Instance| !from.tips.is_empty() && to.contains(from);
        let is_unrelated =
            |other: &Instance| other.has_contents && !descends(other, self.own) && !descends(self.own, other);
        self.peers.keys().copied().find(|node| self.instance(*node).is_some_and(is_unrelated))
    }

    /// Whether another server at the owner's position may still have more data.
    fn wins_tie(&self, node: VoterId, other: &Instance) -> bool {
        if self.set.primary.is_none() {
            // Data from before the replication was set up has no position.
            return other.has_user_data && !self.own.has_user_data;
        }
        // Redis forgets its position when it loads an append-only file.
        self.was_primary(node) && !self.is_intact(self.me) && !self.own.contains(other)
    }

    fn was_primary(&self, node: VoterId) -> bool {
        self.set.primary == Some(node)
    }

    /// Whether a node's server has responded, and still has everything that it has confirmed.
    fn is_intact(&self, node: VoterId) -> bool {
        self.instance(node).is_some_and(|instance| instance.is_intact(self.was_primary(node)))
    }

    fn first_without_response(&self) -> Option<VoterId> {
        self.peers.keys().copied().find(|node| self.instance(*node).is_none())
    }

    fn instance(&self, node: VoterId) -> Option<&Instance> {
        if node == self.me { Some(self.own) } else { self.peers.get(&node)?.instance.as_ref() }
    }
}
