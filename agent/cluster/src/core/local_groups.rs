//! What this node's resources tell the core, and what they ask it.

use super::{Core, FAILURE_EXPIRES};
use crate::{
    command::ReceiveFailure,
    entry::{DrainSummary, Writer},
    ids::{Epoch, GroupId, Index, Nanos, VoterId},
    reachability::Reachability,
    storage_requests::StorageRequest,
    storage_right::StorageRight,
    transition::PendingFence,
};

impl Core {
    /// Records that all resources of the group have started.
    pub fn on_started(&mut self, now: Nanos, group: &GroupId, epoch: Epoch) {
        self.wake = Some(now);
        self.transitions.started(group, epoch);
    }

    /// Records that the group's resources are ready to receive for a planned move.
    pub fn on_received(&mut self, now: Nanos, group: &GroupId, movement: Index) {
        self.wake = Some(now);
        self.transitions.received(group, movement);
    }

    /// Records that the group's resources cannot receive. This node then refuses the planned move.
    pub fn on_receive_failed(&mut self, now: Nanos, group: &GroupId, movement: Index, failure: ReceiveFailure) {
        self.wake = Some(now);
        self.transitions.receive_failed(now, group, movement, failure);
    }

    /// Records that the draining flows have ended, or that the drain has timed out.
    pub fn on_drained(&mut self, now: Nanos, group: &GroupId, epoch: Epoch, summary: DrainSummary) {
        self.wake = Some(now);
        self.transitions.drained(group, epoch, summary);
    }

    /// Records whether clients can reach this node.
    pub fn on_reachability(&mut self, now: Nanos, reachability: Reachability) {
        self.wake = Some(now);
        self.transitions.reachability = reachability;
    }

    /// Records that all resources of the group have stopped. The executor retries until it can
    /// report this.
    pub fn on_stopped(&mut self, now: Nanos, group: &GroupId, epoch: Epoch) {
        self.wake = Some(now);
        self.transitions.stopped(group, epoch);
    }

    /// Records that the group failed to start, or failed later in a way that a local restart does
    /// not fix.
    pub fn on_start_failed(&mut self, now: Nanos, group: &GroupId, epoch: Epoch) {
        self.wake = Some(now);
        self.transitions.failed(now, group, epoch, self.refused_for(group), true);
    }

    /// Releases the group because another machine on the client network claims its VIPs.
    pub fn on_yielded(&mut self, now: Nanos, group: &GroupId, epoch: Epoch) {
        self.wake = Some(now);
        self.transitions.failed(now, group, epoch, self.refused_for(group), false);
    }

    /// Whether the group's resources are running here in the current epoch.
    pub fn is_running(&self, group: &GroupId) -> bool {
        self.transitions.running().any(|id| id == group)
    }

    /// Clears this node's failures of the group at an operator's request. Returns whether the node
    /// was refusing the group because of them.
    pub fn cleanup(&mut self, now: Nanos, group: &GroupId) -> bool {
        self.wake = Some(now);
        self.transitions.cleanup(now, group)
    }

    /// Returns this node's right to the storage of some groups, as far as it depends on the log.
    pub fn storage_right<'g>(&self, groups: impl IntoIterator<Item = &'g GroupId>) -> StorageRight {
        self.transitions.storage_right(&self.context(self.now), groups)
    }

    /// Handles the result of a [`crate::command::Command::Fence`]. `Ok` names the
    /// fences that have verified that `writer` can no longer write.
    pub fn on_fenced(&mut self, now: Nanos, group: &GroupId, writer: Writer, outcome: Result<String, String>) {
        self.wake = Some(now);
        self.transitions.fenced(now, group, writer, outcome);
    }

    /// Submits a request of a local storage resource, or of a helper of its storage driver. Returns
    /// the number that the [`crate::command::Command::StorageResponse`]
    /// will carry.
    pub fn on_storage_request(&mut self, now: Nanos, group: GroupId, request: StorageRequest) -> u64 {
        self.wake = Some(now);
        self.storage_requests.submit(now, group, request)
    }

    /// Records that the replica on node `replica` has caught up. `since` is the index of the entry
    /// that marked it as outdated. The replica must have been checked after that entry was applied
    /// here.
    pub fn on_caught_up(&mut self, now: Nanos, group: &GroupId, replica: VoterId, since: Index) {
        self.wake = Some(now);
        self.transitions.caught_up(group, replica, since);
    }

    /// Returns the fence that this node is waiting for before it starts a group that it owns.
    pub fn pending_fence(&self, group: &GroupId) -> Option<PendingFence> {
        self.transitions.pending_fence(group)
    }

    /// Records that the gates in [`super::Settings::adopted`] could not be kept open until the barrier,
    /// and are now closed.
    pub fn forget_adopted(&mut self, now: Nanos) {
        self.wake = Some(now);
        self.transitions.forget_adopted();
    }

    fn refused_for(&self, group: &GroupId) -> Nanos {
        self.settings.group(group).map_or(FAILURE_EXPIRES, |g| g.refused_for)
    }
}
