//! The driver's reports and queries about the storage of groups (docs/internals/safety.md, rule
//! 11).

use super::Core;
use crate::{
    entry::{Entry, Writer},
    ids::{GroupId, Index, Nanos, VoterId},
    refusal::Refusal,
    state::Effect,
    storage_requests::StorageRequest,
    storage_right::StorageRight,
    transition::PendingFence,
};

impl Core {
    /// Returns this node's right to the storage of some groups, as far as it depends on the log.
    pub fn storage_right<'g>(&self, groups: impl IntoIterator<Item = &'g GroupId>) -> StorageRight {
        self.transitions.storage_right(&self.context(self.now), groups)
    }

    /// Handles the result of a [`Command::Fence`](crate::command::Command::Fence). `Ok` names the
    /// fences that have verified that `writer` can no longer write.
    pub fn on_fenced(&mut self, now: Nanos, group: &GroupId, writer: Writer, outcome: Result<String, String>) {
        self.wake = Some(now);
        self.transitions.fenced(now, group, writer, outcome);
    }

    /// Submits a request of a local storage resource, or of a helper of its storage driver. Returns
    /// the number that the [`Command::StorageResponse`](crate::command::Command::StorageResponse)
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

    /// Resolves the local storage request that an applied or rejected entry answers, if any.
    pub(super) fn resolve_storage_request(
        &mut self,
        now: Nanos,
        entry: &Entry,
        outcome: &Result<Vec<Effect>, Refusal>,
    ) {
        if let Entry::Storage { what, .. } = entry {
            let me = (self.settings.me, self.settings.incarnation);
            self.storage_requests.applied(me, what, outcome.as_ref().map(drop));
            self.wake = Some(now);
        }
    }
}
