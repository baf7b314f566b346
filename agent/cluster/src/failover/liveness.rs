//! Records when peers become unreachable or return, and when the local lease expires.

use crate::{
    command::{ClusterEvent, Command},
    ids::{Role, VoterId},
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
        let unreachable = ctx.unreachable_mask();
        let changed = |mask: u16| ctx.others().filter(move |v| mask & v.bit() != 0);
        changed(unreachable & !self.unreachable).for_each(|v| out.record(ClusterEvent::Unreachable(v)));
        let returned: Vec<VoterId> = changed(self.unreachable & !unreachable).collect();
        self.unreachable = unreachable;
        returned.iter().for_each(|v| out.record(ClusterEvent::Reachable(*v)));

        let lease_expired = ctx.view.lease_end <= ctx.now;
        let serves = running.running().next().is_some();
        if serves {
            out.wake_at_expiry(ctx.view.lease_end);
            if lease_expired && !self.lease_expired {
                out.record(ClusterEvent::LeaseExpired);
            }
        }
        let regained = self.lease_expired && !lease_expired;
        self.lease_expired = lease_expired && (serves || self.lease_expired);
        let is_node = |v: &VoterId| ctx.settings.voters.contains(&(*v, Role::Node));
        if regained || returned.iter().any(is_node) {
            for group in running.running() {
                out.push(Command::Announce { group: group.clone() });
            }
        }
    }
}
