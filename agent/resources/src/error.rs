//! The errors of resource operations. Each names the object, the cause with its errno, and the
//! remedy.

use std::{fmt, time::Duration};

use baton_netlink::NetlinkError;

/// An operation on a resource. It selects the timeout and appears in errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Operation {
    Probe,
    Start,
    Stop,
    Monitor,
    Promote,
    Demote,
    Reload,
    Restart,
    Announce,
    StartStandby,
    Readiness,
    Receive,
    Export,
    Import,
    Migrate,
    AbortMigration,
    Drain,
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Probe => "probe",
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Monitor => "monitor",
            Self::Promote => "promote",
            Self::Demote => "demote",
            Self::Reload => "reload",
            Self::Restart => "restart",
            Self::Announce => "announce",
            Self::StartStandby => "attend",
            Self::Readiness => "readiness",
            Self::Receive => "receive",
            Self::Export => "export",
            Self::Import => "import",
            Self::Migrate => "migrate",
            Self::AbortMigration => "stay",
            Self::Drain => "drain",
        })
    }
}

impl Operation {
    /// The name of the operation in error messages. [`fmt::Display`] gives its stable identifier.
    fn noun(self) -> String {
        let noun = match self {
            Self::StartStandby => "standby start",
            Self::Readiness => "readiness check",
            Self::Receive => "switchover preparation",
            Self::Export => "handover",
            Self::Import => "state import",
            Self::Migrate => "live migration",
            Self::AbortMigration => "switchover rollback",
            other => return other.to_string(),
        };
        noun.to_owned()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResourceError {
    /// The kernel refused one or more netlink requests.
    #[error("{} of {resource} failed: {}", operation.noun(), join(failures))]
    Network {
        resource: String,
        operation: Operation,
        /// Each failed object with its errno and remedy. The list is never empty.
        failures: Vec<NetlinkError>,
    },
    /// Any other failure.
    #[error("{} of {resource} ({object}) failed: {cause}; {remedy}", operation.noun())]
    Failed {
        resource: String,
        operation: Operation,
        /// The affected object, such as a path, a unit or a process.
        object: String,
        cause: String,
        errno: Option<i32>,
        remedy: String,
    },
    #[error(
        "{} of {resource} timed out after {limit:?}; find out what is blocking it, or increase its timeout",
        operation.noun()
    )]
    TimedOut { resource: String, operation: Operation, limit: Duration },
    /// The state that the other node exported cannot be used here.
    #[error(
        "{} of {resource} failed because the state from the other node is unusable: {cause}; {remedy}",
        operation.noun()
    )]
    UnusableState { resource: String, operation: Operation, cause: String, remedy: String },
    #[error("cannot reload {resource} because {why}; use `baton resource restart`")]
    NoReload { resource: String, why: &'static str },
}

impl ResourceError {
    pub const fn operation(&self) -> Operation {
        match self {
            Self::Network { operation, .. }
            | Self::Failed { operation, .. }
            | Self::TimedOut { operation, .. }
            | Self::UnusableState { operation, .. } => *operation,
            Self::NoReload { .. } => Operation::Reload,
        }
    }

    pub fn no_reload(resource: &str, why: &'static str) -> Self {
        Self::NoReload { resource: resource.to_owned(), why }
    }
}

/// The maximum number of failures to list, because a thousand addresses can fail for the same
/// reason.
const NAMED_MAX: usize = 5;

fn join(failures: &[NetlinkError]) -> String {
    let mut text = failures.iter().take(NAMED_MAX).map(ToString::to_string).collect::<Vec<_>>().join("; ");
    if failures.len() > NAMED_MAX {
        text.push_str(&format!("; and {} more", failures.len() - NAMED_MAX));
    }
    text
}
