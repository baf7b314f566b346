//! The core's queries about the timing that is in effect.

use super::Core;
use crate::{
    failover::{crash, delay},
    ids::{GroupId, Nanos, VoterId},
    timing::Timing,
};

impl Core {
    /// Returns the current length of this machine's holds.
    pub fn hold_ns(&self) -> Nanos {
        self.context(self.now).hold_ns()
    }

    /// Returns after how long without progress an agent currently counts as hung.
    pub fn hang_timeout_ns(&self) -> Nanos {
        self.context(self.now).hang_timeout_ns()
    }

    /// Returns the lease duration in the log, or the configured one while the log has none.
    pub fn lease_ns(&self) -> Nanos {
        if self.state.lease_ns > 0 { self.state.lease_ns } else { self.settings.timing.lease_ns }
    }

    /// Whether the cluster adapts its lease.
    pub fn adapts_lease(&self) -> bool {
        self.context(self.now).adaptation().is_some()
    }

    /// Returns the time from an owner's last heartbeat until its failover, or its fence, begins.
    pub fn failover_time(&self) -> Nanos {
        let timing = Timing { lease_ns: self.lease_ns().max(self.settings.timing.lease_ns), ..self.settings.timing };
        match self.context(self.now).pair() {
            Some(pair) if !pair.uses_network() => pair.early_ns.max(timing.hold_ns()),
            Some(_) => crate::pair::takeover_ns(&timing),
            None => timing.hold_ns(),
        }
    }

    /// Returns the groups that wait for `node` instead of failing over.
    pub fn groups_waiting_for(&self, node: VoterId) -> Vec<GroupId> {
        delay::waiting_groups(&self.context(self.now), node).into_keys().collect()
    }

    pub fn crash_evidence(&self, node: VoterId) -> Option<crash::CrashEvidence> {
        crash::evidence(&self.context(self.now), node)
    }
}
