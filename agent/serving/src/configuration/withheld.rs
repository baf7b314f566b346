//! Decides when withheld VIPs may be served.
//!
//! A VIP that is new, or has moved to another group, is withheld because a node with another
//! configuration may serve it in a different group (docs/internals/safety.md).

use std::net::IpAddr;

use super::vip_history::Withheld;
use crate::node::Snapshot;
use baton_cluster::{
    ids::{GroupId, Role, VoterId},
    state::GroupState,
};
use baton_telemetry::run::AnnouncementProblem;

/// The result of comparing this node's configuration with those of the other nodes.
#[derive(Debug, PartialEq, Eq)]
pub struct Release {
    /// The VIPs that stay withheld.
    pub withheld: Withheld,
    /// Whether all nodes have this configuration.
    pub all_agree: bool,
}

/// Returns what has changed, or `None` if the withheld VIPs must keep waiting.
pub fn evaluate(snapshot: &Snapshot) -> Option<Release> {
    let (current, others) = (&snapshot.active.withheld, nodes_with_other_config(snapshot));
    let mut withheld = Withheld { not_removed: current.not_removed.clone(), ..Withheld::default() };
    if !snapshot.core.is_started() {
        return None;
    } else if others.is_empty() {
        return Some(Release { withheld, all_agree: true });
    }
    // Unreachable nodes that own nothing do not block a new VIP. If one returns with that VIP in
    // another group, it either withholds the VIP or, if it cannot tell, is not eligible.
    withheld.moved.clone_from(&current.moved);
    let may_serve_new = others.iter().all(|node| is_absent(snapshot, *node)) && !snapshot.configuration_differs();
    (may_serve_new && withheld != *current).then_some(Release { withheld, all_agree: false })
}

/// Returns why clients cannot reach a group, if this node owns it and withholds all of its VIPs.
pub fn outage(snapshot: &Snapshot, group: &GroupId) -> Option<AnnouncementProblem> {
    let vips = &snapshot.config().shared.groups.get(group)?.vips;
    let withholds_all = !vips.is_empty() && vips.iter().all(|vip| snapshot.active.withheld.has(&vip.address));
    let is_in_use = vips.iter().any(|vip| snapshot.active.withheld.in_use.contains_key(&vip.address));
    let cause =
        if is_in_use { "another machine has the address" } else { "all nodes need the same configuration first" };
    (withholds_all && snapshot.owned_epoch(group).is_some()).then(|| AnnouncementProblem {
        method: "the change of its VIPs".to_owned(),
        was_confirmed: false,
        error: Some(cause.to_owned()),
    })
}

/// Returns the names of the nodes that a withheld VIP waits for. The list is empty if it waits for
/// the next start.
pub fn waits_for(snapshot: &Snapshot, vip: &IpAddr) -> Option<Vec<String>> {
    let withheld = &snapshot.active.withheld;
    if !withheld.has(vip) {
        return None;
    }
    if withheld.not_removed.contains(vip) {
        return Some(Vec::new());
    }
    Some(nodes_with_other_config(snapshot).into_iter().map(|node| snapshot.name(node)).collect())
}

/// Returns the other nodes whose last heartbeat had another digest, or that were never seen.
fn nodes_with_other_config(snapshot: &Snapshot) -> Vec<VoterId> {
    let differs = |node: &VoterId| {
        let peer = snapshot.peer(*node);
        peer.last_seen == 0 || peer.digest != snapshot.digest()
    };
    let nodes = snapshot.core.state().voters.iter().filter(|(_, voter)| voter.role == Role::Node);
    nodes.map(|(node, _)| *node).filter(|node| *node != snapshot.me()).filter(differs).collect()
}

/// Returns whether a node is unreachable, and serves nothing according to the log.
fn is_absent(snapshot: &Snapshot, node: VoterId) -> bool {
    let is_involved = |group: &GroupState| {
        group.owner == Some(node) || group.draining() == Some(node) || group.movement.is_some_and(|m| m.involves(node))
    };
    snapshot.is_unreachable(node) && !snapshot.core.state().groups.values().any(is_involved)
}

#[cfg(test)]
mod tests;
