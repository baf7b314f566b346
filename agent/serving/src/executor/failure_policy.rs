//! Decides what follows the failure of a resource. [`super::starting`] carries it out.

use super::slot::Policy;

/// What is known about a failed resource and its group.
#[derive(Clone, Copy, Debug)]
pub(super) struct Failure {
    pub policy: Policy,
    pub is_unmanaged: bool,
    pub in_maintenance: bool,
    pub holds_lease: bool,
    /// Whether the resource is a primary that has a replica which should take over.
    pub prefers_failover: bool,
}

/// The reaction to a failure while the group is running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reaction {
    /// Only show the resource as failed.
    Show,
    /// Show it as failed, and count the failure.
    ShowAndCount,
    /// Check the resource again when the lease is back.
    AwaitLease,
    Repair(Repair),
}

/// The way to a working service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Repair {
    /// Start the resource again, without counting the failure.
    Retry,
    /// Count the failure. Restart the resource below `migration_threshold`, and otherwise release
    /// the group.
    RestartWithinThreshold,
    ReleaseGroup,
}

impl Failure {
    /// Decides about a resource that has failed in a running group.
    pub fn reaction(self) -> Reaction {
        if self.is_unmanaged {
            return Reaction::Show;
        }
        if self.policy == Policy::Ignore || self.in_maintenance {
            return Reaction::ShowAndCount;
        }
        if !self.holds_lease {
            // The missing lease may be the cause: storage that depends on the Raft log freezes, and
            // its writers hang. No client is served here in the meantime, and if the other members
            // have a majority, one of them takes over.
            return Reaction::AwaitLease;
        }
        Reaction::Repair(self.repair())
    }

    /// Decides about a failure that must be repaired, such as a failed start.
    pub fn repair(self) -> Repair {
        if self.policy == Policy::SelfManaged {
            // The resource has already tried to repair itself.
            return Repair::ReleaseGroup;
        }
        if !self.holds_lease {
            // The Raft log cannot permit storage to write, so the resource may not be at fault.
            return Repair::Retry;
        }
        if self.policy == Policy::Move || self.prefers_failover {
            return Repair::ReleaseGroup;
        }
        Repair::RestartWithinThreshold
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORDINARY: Failure = Failure {
        policy: Policy::Restart,
        is_unmanaged: false,
        in_maintenance: false,
        holds_lease: true,
        prefers_failover: false,
    };
    const MOVING: Failure = Failure { policy: Policy::Move, ..ORDINARY };

    #[test]
    fn a_resource_is_restarted_unless_its_policy_or_a_replica_calls_for_a_failover() {
        assert_eq!(ORDINARY.reaction(), Reaction::Repair(Repair::RestartWithinThreshold));
        assert_eq!(MOVING.reaction(), Reaction::Repair(Repair::ReleaseGroup));
        assert_eq!(Failure { prefers_failover: true, ..ORDINARY }.reaction(), Reaction::Repair(Repair::ReleaseGroup));
    }

    #[test]
    fn the_settings_of_an_operator_prevent_any_repair() {
        assert_eq!(Failure { is_unmanaged: true, in_maintenance: true, ..MOVING }.reaction(), Reaction::Show);
        assert_eq!(Failure { in_maintenance: true, holds_lease: false, ..MOVING }.reaction(), Reaction::ShowAndCount);
        assert_eq!(Failure { policy: Policy::Ignore, ..ORDINARY }.reaction(), Reaction::ShowAndCount);
    }

    #[test]
    fn without_a_lease_only_a_self_managed_resource_releases_the_group() {
        let without_lease = Failure { holds_lease: false, ..MOVING };
        assert_eq!(without_lease.reaction(), Reaction::AwaitLease);
        assert_eq!(without_lease.repair(), Repair::Retry);
        assert_eq!(Failure { policy: Policy::SelfManaged, ..without_lease }.repair(), Repair::ReleaseGroup);
    }
}
