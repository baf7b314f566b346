//! Whether a group is served. [`assess`] is the only answer to that question.

mod downtime;
mod standing;

use serde::{Deserialize, Serialize};

pub use self::{
    downtime::{Downtime, Outage},
    standing::{Change, ServiceState, Standing},
};

/// Whether a group is served anywhere in the cluster, and if not, why.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Service {
    /// The owner serves clients.
    Serving,
    /// An operator stopped the group, and it has not stopped on every node yet.
    Stopping,
    /// An operator stopped the group.
    Stopped,
    /// A required resource is not running yet, or is being restarted.
    Starting,
    /// A required resource or health check has failed on the owner.
    Failed,
    /// A resource cannot be stopped.
    Blocked,
    /// The previous owner must be fenced first.
    Fencing,
    /// The owner runs the group, but clients cannot reach a VIP.
    Unreachable,
    /// The group has no owner, or its owner is offline, holds no lease or has closed the gate.
    Down,
    /// The cluster runs as a trial, and another daemon serves the clients.
    Trial,
    /// This member cannot determine what the owner does. States of newer agents are also read as
    /// this one.
    #[default]
    #[serde(other)]
    Unknown,
}

impl Service {
    /// Whether the group should run and is known not to be served.
    pub const fn is_outage(self) -> bool {
        !matches!(self, Self::Serving | Self::Stopping | Self::Stopped | Self::Trial | Self::Unknown)
    }

    /// The name of the state, as in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Serving => "serving",
            Self::Stopping => "stopping",
            Self::Stopped => "stopped",
            Self::Starting => "starting",
            Self::Failed => "failed",
            Self::Blocked => "blocked",
            Self::Fencing => "fencing",
            Self::Unreachable => "unreachable",
            Self::Down => "down",
            Self::Trial => "trial",
            Self::Unknown => "unknown",
        }
    }
}

/// What one member knows about one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Situation {
    /// Whether an operator has stopped the group or the cluster.
    pub must_stop: bool,
    /// Whether a resource cannot be stopped on the owner, or on any node if there is no owner.
    pub is_blocked: bool,
    /// Whether a previous owner may still write to the group's storage.
    pub awaits_fence: bool,
    pub owner: Owner,
}

/// What one member knows about the owner of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// The group has no owner.
    Nobody,
    /// The owner is offline or holds no lease, so its gate passes nothing.
    WithoutLease,
    /// The owner may hold its lease, but this member gets no news from its agent.
    OutOfSight,
    /// The owner is another member, which holds its lease and has sent its own verdict.
    Reports(Service),
    /// The owner holds its lease, and these facts about it are known.
    Observed(OwnerFacts),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OwnerFacts {
    /// Whether the gate accepts new flows, or forwards them to the target of a planned move.
    pub is_gate_open: bool,
    pub resources: Resources,
    /// Whether a health check that decides eligibility fails. An owner keeps its group despite that
    /// in maintenance, or if the check fails on the other nodes too.
    pub check_fails: bool,
    /// Whether there is evidence that the clients' packets do not arrive.
    pub is_cut_off: bool,
}

/// The worst state among the required resources of a group on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Resources {
    Running,
    #[default]
    Starting,
    Failed,
}

/// Returns whether the group is served.
pub fn assess(situation: &Situation) -> Service {
    if situation.must_stop {
        let still_runs = situation.owner != Owner::Nobody || situation.is_blocked;
        return if still_runs { Service::Stopping } else { Service::Stopped };
    }
    if situation.is_blocked {
        return Service::Blocked;
    }
    if situation.awaits_fence {
        return Service::Fencing;
    }
    match situation.owner {
        Owner::Nobody | Owner::WithoutLease => Service::Down,
        Owner::OutOfSight => Service::Unknown,
        Owner::Reports(verdict) => verdict,
        Owner::Observed(facts) => assess_owner(facts),
    }
}

fn assess_owner(facts: OwnerFacts) -> Service {
    if facts.check_fails {
        return Service::Failed;
    }
    if !facts.is_gate_open {
        return Service::Down;
    }
    match facts.resources {
        Resources::Failed => Service::Failed,
        Resources::Starting => Service::Starting,
        Resources::Running if facts.is_cut_off => Service::Unreachable,
        Resources::Running => Service::Serving,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEALTHY: OwnerFacts =
        OwnerFacts { is_gate_open: true, resources: Resources::Running, check_fails: false, is_cut_off: false };

    fn with(owner: Owner) -> Situation {
        Situation { must_stop: false, is_blocked: false, awaits_fence: false, owner }
    }

    #[test]
    fn each_fault_of_the_owner_has_its_state() {
        for (facts, expected) in [
            (HEALTHY, Service::Serving),
            (OwnerFacts { is_gate_open: false, ..HEALTHY }, Service::Down),
            (OwnerFacts { check_fails: true, ..HEALTHY }, Service::Failed),
            (OwnerFacts { resources: Resources::Failed, ..HEALTHY }, Service::Failed),
            (OwnerFacts { resources: Resources::Starting, is_cut_off: true, ..HEALTHY }, Service::Starting),
            (OwnerFacts { is_cut_off: true, ..HEALTHY }, Service::Unreachable),
        ] {
            assert_eq!(assess(&with(Owner::Observed(facts))), expected);
            assert_eq!(assess(&with(Owner::Reports(expected))), expected, "the other members agree");
        }
    }

    #[test]
    fn only_an_owner_that_cannot_have_a_lease_is_an_outage() {
        assert!(assess(&with(Owner::WithoutLease)).is_outage());
        assert!(!assess(&with(Owner::OutOfSight)).is_outage());
    }

    #[test]
    fn a_stop_hides_a_block_and_a_block_hides_a_fence() {
        let fencing = Situation { awaits_fence: true, ..with(Owner::Nobody) };
        let blocked = Situation { is_blocked: true, ..fencing };
        assert_eq!(assess(&fencing), Service::Fencing);
        assert_eq!(assess(&blocked), Service::Blocked);
        assert_eq!(assess(&Situation { must_stop: true, ..blocked }), Service::Stopping);
        assert_eq!(assess(&Situation { must_stop: true, ..fencing }), Service::Stopped);
    }
}
