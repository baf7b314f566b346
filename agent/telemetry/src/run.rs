//! The state of a group's resources on one node, as its executor reports it.

use serde::{Deserialize, Serialize};

use baton_protocol::service::Resources;
pub use baton_types::announcement::{AnnouncementProblem, BgpSession};
use baton_types::ids::{Epoch, Nanos};

/// The resources of a group on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupRun {
    /// The epoch in which the group has fully started, even if a resource is being restarted.
    /// `None` if it has not, or if the node runs an earlier version.
    #[serde(default)]
    pub epoch: Option<Epoch>,
    /// If the group can be neither stopped nor released: the resource, the error and the remedy.
    pub blocked: Option<String>,
    /// The resources in start order.
    pub resources: Vec<ResourceState>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub announcement: Option<AnnouncementProblem>,
}

impl GroupRun {
    /// Returns the worst state among the required resources.
    pub fn required_resources(&self) -> Resources {
        let mut worst = Resources::Running;
        for resource in self.resources.iter().filter(|resource| resource.is_missing()) {
            if matches!(resource.state, RunState::Failed | RunState::Blocked) {
                return Resources::Failed;
            }
            worst = Resources::Starting;
        }
        worst
    }

    /// Returns the announcement without which clients do not reach the group.
    pub fn unconfirmed(&self) -> Option<&AnnouncementProblem> {
        self.announcement.as_ref().filter(|problem| !problem.was_confirmed)
    }

    /// Describes the failures and pending stops on this node, or returns `None` if there are none.
    pub fn failure(&self) -> Option<String> {
        if let Some(why) = &self.blocked {
            return Some(format!("blocked: {why}"));
        }
        let failed = self.resources.iter().filter_map(|r| Some(format!("{}: {}", r.name, r.last_error.as_ref()?)));
        let stopping = self.resources.iter().filter(|r| r.state == RunState::Stopping);
        let messages: Vec<String> = failed.chain(stopping.map(|r| format!("{} is being stopped", r.name))).collect();
        (!messages.is_empty()).then(|| messages.join("; "))
    }
}

/// One resource on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceState {
    pub name: String,
    /// The name of the kind, such as "script", "vip" or "haproxy".
    pub kind: String,
    /// The class, which [`Self::class`] returns. Earlier versions do not report it.
    #[serde(default, rename = "class", skip_serializing_if = "Option::is_none")]
    pub reported_class: Option<ResourceClass>,
    /// The system object that the running resource holds, such as a directory or a unit; `None` if
    /// unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holds: Option<String>,
    pub state: RunState,
    /// Whether the group keeps running when the resource fails (`on_failure = "ignore"`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub optional: bool,
    /// The time at which the state began, on the node's `CLOCK_BOOTTIME`; 0 if unknown.
    pub since: Nanos,
    /// The number of failures that have not expired or been cleared.
    pub failures: u32,
    /// The error of the last such failure.
    pub last_error: Option<String>,
}

impl ResourceState {
    /// Whether the group requires the resource, and it is not running.
    pub const fn is_missing(&self) -> bool {
        !self.optional && !matches!(self.state, RunState::Running | RunState::Replica | RunState::Unmanaged)
    }

    pub fn class(&self) -> ResourceClass {
        // These are the kinds of the versions that report no class, so the list never grows.
        self.reported_class.unwrap_or(match self.kind.as_str() {
            "vip" => ResourceClass::Addresses,
            "check" => ResourceClass::Check,
            "haproxy" => ResourceClass::Proxy,
            _ => ResourceClass::Service,
        })
    }
}

/// What a resource does for its group, which determines how its state is interpreted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ResourceClass {
    /// The group's VIPs.
    Addresses,
    /// A health check, which changes nothing on the machine.
    Check,
    /// A stateless process that supervises itself on every node, and is ready if its backends are.
    Proxy,
    /// Any other resource.
    #[serde(other)]
    Service,
}

/// The state of a resource on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunState {
    #[default]
    Stopped,
    /// The resource is starting, or is waiting for the resources that it requires.
    Starting,
    Running,
    /// The resource runs as a replica while another node owns the group.
    Replica,
    Stopping,
    /// The resource has failed, and is waiting for a restart or for its group to move.
    Failed,
    /// The resource cannot be stopped.
    Blocked,
    /// An operator has set the resource to unmanaged.
    Unmanaged,
}

impl RunState {
    /// The name in metrics, JSON and text output.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Stopped => "stopped",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Replica => "replica",
            Self::Stopping => "stopping",
            Self::Failed => "failed",
            Self::Blocked => "blocked",
            Self::Unmanaged => "unmanaged",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_names_match_json() {
        for state in [
            RunState::Stopped,
            RunState::Starting,
            RunState::Running,
            RunState::Replica,
            RunState::Stopping,
            RunState::Failed,
            RunState::Blocked,
            RunState::Unmanaged,
        ] {
            assert_eq!(serde_json::to_value(state).unwrap(), state.as_str());
        }
    }
}
