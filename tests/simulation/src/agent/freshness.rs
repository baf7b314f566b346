//! Checks that the event loop does not answer from heartbeats that it read before it slept.

use baton_cluster::{
    core::RequestRefused,
    ids::{MILLISECOND, Nanos, VoterId},
    placement::Ineligibility,
};
use baton_node::Node;

use super::Response;
use crate::world::World;

/// Records a violation if a response treats a member as unreachable although its heartbeats arrive.
pub(super) fn check(world: &mut World, position: usize, node: &Node, response: &Response) {
    let machine = &world.machines[position];
    let Some(kernel) = &machine.kernel else { return };
    let now = machine.local(world.now);
    // A view may be 1 ms old, so it can lack a newer heartbeat.
    let recent = 2 * MILLISECOND..world.timing.lease_ns / 2;
    let is_recent = |at: Nanos| at > 0 && recent.contains(&now.saturating_sub(at));
    let overlooked = kernel.view(now).into_iter().find(|(id, peer)| {
        is_recent(peer.arrived_at())
            && is_recent(peer.last_acknowledged)
            && assumes_unreachable(response, node, now, *id)
    });
    if let Some((id, _)) = overlooked {
        let description =
            format!("stale view: {} considers {id} unreachable, although its heartbeats arrive", machine.id);
        world.checker.record_violation(world.now, description);
    }
}

fn assumes_unreachable(response: &Response, node: &Node, now: Nanos, member: VoterId) -> bool {
    match response {
        Response::Request(_, Err(RequestRefused::Ineligible { node: target, reason, .. })) => {
            *target == member && reason.contains(&Ineligibility::Unreachable.to_string())
        }
        // The core chooses a successor between two steps, from the view of the earlier one.
        Response::Forwarded(..) => {
            node.view().peers.get(&member).is_some_and(|peer| peer.last_seen + node.core().hold_ns() <= now)
        }
        Response::Request(..) | Response::Storage(..) => false,
    }
}
