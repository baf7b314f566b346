//! The core's queries about the timing that is in effect.

use super::Core;
use crate::{
    failover::{crash, delay},
    ids::{GroupId, MILLISECOND, Nanos, VoterId},
    timing::Timing,
};

/// The event loop steps an idle core at least this often.
pub const IDLE_STEP_MAX: Nanos = 305 * MILLISECOND;

impl Core {
    /// Returns the current length of this machine's holds.
    pub fn hold_ns(&self) -> Nanos {
        self.context(self.now).hold_ns()
    }

    /// Returns after how long without progress an agent currently counts as hung.
    pub fn hang_timeout_ns(&self) -> Nanos {
        self.context(self.now).hang_timeout_ns()
    }

    /// Returns how long a candidate waits for the answers to its pre-vote. A hold covers a round trip.
    pub fn pre_vote_timeout(&self) -> Nanos {
        self.hold_ns().max(100 * MILLISECOND)
    }

    /// Returns the lease duration in the log, or the configured one while the log has none.
    pub fn lease_ns(&self) -> Nanos {
        if self.state.lease_ns > 0 { self.state.lease_ns } else { self.settings.timing.lease_ns }
    }

    /// Whether the cluster adapts its lease.
    pub fn adapts_lease(&self) -> bool {
        self.context(self.now).adaptation().is_some()
    }

    /// Returns the time from an owner's last heartbeat until its successor may serve, or its fence begins.
    pub fn failover_time(&self) -> Nanos {
        let ctx = self.context(self.now);
        let timing = Timing { lease_ns: ctx.assumed_lease_ns(), ..self.settings.timing };
        match ctx.pair() {
            Some(pair) if !pair.uses_network() => pair.early_ns.max(timing.hold_ns()),
            // The node writes its vote, the first entry of its term, and `alone`.
            Some(_) => {
                // A slow probe target makes the wait longer.
                let measured = self.two_node.takeover_time().map_or(0, crate::time::nanos);
                crate::pair::takeover_ns(&timing).max(measured) + 3 * ctx.write_ns()
            }
            None => timing.hold_ns() + ctx.write_ns(),
        }
    }

    /// Returns how long a write takes on the slowest reachable member, or 0 if all disks are fast.
    pub fn write_ns(&self) -> Nanos {
        self.context(self.now).write_ns()
    }

    /// Extends a timeout by what slow disks and links add to a number of commits.
    pub fn with_commits(&self, timeout: Nanos, commits: u64) -> Nanos {
        self.context(self.now).with_commits(timeout, commits)
    }

    /// Returns the groups that wait for `node` instead of failing over.
    pub fn groups_waiting_for(&self, node: VoterId) -> Vec<GroupId> {
        delay::waiting_groups(&self.context(self.now), node).into_keys().collect()
    }

    pub fn crash_evidence(&self, node: VoterId) -> Option<crash::CrashEvidence> {
        crash::evidence(&self.context(self.now), node)
    }
}
