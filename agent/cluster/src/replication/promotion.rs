//! Decides whether the owner of a group may promote its server.

use std::collections::BTreeMap;

use super::{Instance, Mode, Peer, ReplicaSet};
use crate::ids::VoterId;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    Promote,
    /// This node has more writes, and gets the group instead.
    YieldTo(VoterId),
    /// This node may have confirmed writes that the owner lacks, and its server has not responded.
    WaitFor(VoterId),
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
    let was_primary = |node: VoterId| set.primary == Some(node);
    let instance = |node: VoterId| if node == me { Some(own) } else { peers.get(&node)?.instance.as_ref() };
    let is_intact =
        |node: VoterId| set.primary.is_some() && instance(node).is_some_and(|found| found.is_intact(was_primary(node)));
    let replicas = || peers.keys().copied().chain([me]).filter(|node| !was_primary(*node));

    // Any replica may have been the only one to confirm a synchronous commit.
    let is_witness = |node: &VoterId| set.mode == Mode::Synchronous || set.current.contains(node);
    let replicas_have_all =
        replicas().any(|node| set.current.contains(&node)) && replicas().filter(is_witness).all(is_intact);
    let silent = peers.keys().copied().find(|node| instance(*node).is_none());
    if let Some(node) = silent.filter(|_| !replicas_have_all && !set.primary.is_some_and(is_intact)) {
        return Decision::WaitFor(node);
    }

    let relies_on_replicas = replicas_have_all || !set.primary.is_some_and(is_intact);
    let ahead = peers.iter().filter_map(|(node, peer)| {
        let other = peer.instance.as_ref().filter(|other| other.received > own.received)?;
        let counts = if was_primary(*node) && replicas_have_all {
            is_intact(*node) && set.current.contains(node) && prefers_primary(set, peer)
        } else {
            // The further writes of an outdated node may be on a branch that was given up.
            set.current.contains(node) || (relies_on_replicas && other.contains(own))
        };
        counts.then_some((set.current.contains(node), other.received, *node))
    });
    ahead.max().map_or(Decision::Promote, |(.., node)| Decision::YieldTo(node))
}
