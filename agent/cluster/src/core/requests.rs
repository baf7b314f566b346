//! Operator requests that concern only one node, and do not go through the log.

use super::Core;
use crate::ids::{GroupId, Nanos, VoterId};

impl Core {
    /// Whether any voter has reported a promise about this voter, which means that a round about it
    /// is in progress.
    pub fn is_under_round(&self, voter: VoterId) -> bool {
        self.context(self.now).promised_about(voter)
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
}
