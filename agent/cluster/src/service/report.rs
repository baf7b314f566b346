//! What an owner tells the other members about the service of a group.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Outage, Service, ServiceState};
use crate::ids::{Epoch, GroupId, Incarnation, Nanos};

/// An owner's report about one group. It has ages, because the members' clocks are not comparable.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ServiceReport {
    pub group: GroupId,
    pub epoch: Epoch,
    pub service: ServiceState,
    /// For how long the group has been served, or not served.
    pub for_ns: Nanos,
    /// Earlier versions neither send nor read this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) details: Option<Details>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Details {
    pub version: Version,
    pub verdict: Service,
    /// For how long the sender has owned the group, if it knows that.
    pub owned_for: Option<Duration>,
    /// The outage that the present service has ended. All members record the owner's figure.
    pub ended: Option<Outage>,
}

/// Orders one member's reports about one group. A repeated report keeps its version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Version {
    pub incarnation: Incarnation,
    pub sequence: u64,
}

impl ServiceReport {
    pub(super) fn version(&self) -> Option<Version> {
        self.details.as_ref().map(|details| details.version)
    }

    pub(super) fn verdict(&self) -> Service {
        if let Some(details) = &self.details {
            return details.verdict;
        }
        match self.service {
            ServiceState::Up => Service::Serving,
            ServiceState::Off | ServiceState::Starting => Service::Starting,
            ServiceState::Down(_) => Service::Down,
            ServiceState::Failed(_) | ServiceState::StartFailed(_) => Service::Failed,
        }
    }
}
