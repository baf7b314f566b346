//! Records when peers become unreachable or return, and when the local lease expires.

use super::crash::TELLING_SILENCE;
use crate::{
    command::{ClusterEvent, Command},
    ids::Role,
    step::{context::Context, output::StepOutput},
    transition::Transitions,
};

/// What the previous step observed.
#[derive(Clone, Debug, Default)]
pub(crate) struct LivenessTracker {
    unreachable: u16,
    lease_expired: bool,
}

impl LivenessTracker {
    /// Records the changes since the previous step.
    ///
    /// Running groups are announced again when a node that may have claimed them returns, and when
    /// the local lease is regained. Neighbors may have stale cache entries from the time in
    /// between.
    pub(crate) fn step(&mut self, ctx: &Context<'_>, running: &Transitions, out: &mut StepOutput<'_>) {
        let node_has_returned = self.observe_peers(ctx, out);
        let serves = running.running().next().is_some();
        let lease_is_regained = self.observe_lease(ctx, serves, out);
        if node_has_returned || lease_is_regained {
            for group in running.running() {
                out.push(Command::Announce { group: group.clone() });
            }
        }
    }

    /// Returns whether a node, as opposed to an arbiter, has become reachable again.
    fn observe_peers(&mut self, ctx: &Context<'_>, out: &mut StepOutput<'_>) -> bool {
        let unreachable = ctx.unreachable_mask();
        let lost = unreachable & !self.unreachable;
        let returned = self.unreachable & !unreachable;
        self.unreachable = unreachable;
        for peer in ctx.others().filter(|peer| lost & peer.bit() != 0) {
            out.record(ClusterEvent::Unreachable(peer));
        }
        for peer in ctx.others().filter(|peer| unreachable & peer.bit() != 0).filter_map(|peer| ctx.peer(peer)) {
            out.wake_at(peer.last_seen + TELLING_SILENCE);
        }
        let mut node_has_returned = false;
        for peer in ctx.others().filter(|peer| returned & peer.bit() != 0) {
            out.record(ClusterEvent::Reachable(peer));
            // Of two nodes that have both run alone, only the one that prevails may attract the clients.
            let is_rival = ctx.peer(peer).is_some_and(|peer| peer.is_alone);
            node_has_returned |= ctx.settings.voters.contains(&(peer, Role::Node)) && !is_rival;
        }
        node_has_returned
    }

    /// Returns whether a lease that expired while this node was serving is valid again.
    fn observe_lease(&mut self, ctx: &Context<'_>, serves: bool, out: &mut StepOutput<'_>) -> bool {
        if serves {
            out.wake_at_expiry(ctx.view.lease_end);
        }
        let had_expired = self.lease_expired;
        if ctx.now < ctx.view.lease_end {
            self.lease_expired = false;
            return had_expired;
        }
        if serves && !had_expired {
            self.lease_expired = true;
            out.record(ClusterEvent::LeaseExpired);
        }
        false
    }
}
