//! Why an operation on a resource failed: the object, the cause with its errno, and the next step.

use std::{fmt, time::Duration};

use super::Context;
use baton_netlink::NetlinkError;

/// An operation of [`super::Resource`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Operation {
    /// `probe`.
    Probe,
    /// `start`.
    Start,
    /// `stop`.
    Stop,
    /// `monitor`.
    Monitor,
    /// `promote`.
    Promote,
    /// `demote`.
    Demote,
    /// `reload`.
    Reload,
    /// `restart_in_place`.
    Restart,
    /// `announce`.
    Announce,
    /// `attend`.
    Attend,
    /// `readiness`.
    Readiness,
    /// `receive`.
    Receive,
    /// `export`.
    Export,
    /// `import`.
    Import,
    /// `migrate`.
    Migrate,
    /// `stay`.
    Stay,
    /// `drain`.
    Drain,
    /// `drained`.
    Drained,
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
            Self::Attend => "attend",
            Self::Readiness => "readiness",
            Self::Receive => "receive",
            Self::Export => "export",
            Self::Import => "import",
            Self::Migrate => "migrate",
            Self::Stay => "stay",
            Self::Drain => "drain",
            Self::Drained => "drained",
        })
    }
}

impl Operation {
    /// The name of the operation in error messages. [`fmt::Display`] gives its stable identifier.
    fn noun(self) -> String {
        let noun = match self {
            Self::Attend => "standby start",
            Self::Readiness => "readiness check",
            Self::Receive => "switchover preparation",
            Self::Export => "state export",
            Self::Import => "state import",
            Self::Migrate => "live migration",
            Self::Stay => "switchover rollback",
            Self::Drained => "drain check",
            other => return other.to_string(),
        };
        noun.to_owned()
    }
}

/// The error of an operation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResourceError {
    /// The kernel refused something, or several things.
    #[error("{} of {resource} failed: {}", operation.noun(), join(failures))]
    Network {
        /// The resource.
        resource: String,
        /// The operation.
        operation: Operation,
        /// Each object with its errno and remedy; never empty.
        failures: Vec<NetlinkError>,
    },
    /// Anything else failed.
    #[error("{} of {resource} ({object}) failed: {cause}; {remedy}", operation.noun())]
    Failed {
        /// The resource.
        resource: String,
        /// The operation.
        operation: Operation,
        /// The object: a path, a unit, a process.
        object: String,
        /// What happened.
        cause: String,
        /// The errno, if the kernel gave one.
        errno: Option<i32>,
        /// What to do.
        remedy: String,
    },
    /// The time limit ran out.
    #[error(
        "{} of {resource} timed out after {limit:?}; find out what is blocking it, or increase its timeout",
        operation.noun()
    )]
    TimedOut {
        /// The resource.
        resource: String,
        /// The operation.
        operation: Operation,
        /// The limit.
        limit: Duration,
    },
    /// What the other node exported cannot be used here.
    #[error(
        "{} of {resource} failed because the state from the other node is unusable: {cause}; {remedy}",
        operation.noun()
    )]
    Foreign {
        /// The resource.
        resource: String,
        /// The operation.
        operation: Operation,
        /// What is wrong with it.
        cause: String,
        /// What to do.
        remedy: String,
    },
    /// The resource has no way to reload.
    #[error("cannot reload {resource} because {why}; use `baton resource restart`")]
    NoReload {
        /// The resource.
        resource: String,
        /// What is missing.
        why: &'static str,
    },
    /// The kind has no roles.
    #[error(
        "cannot {operation} {resource} in group {group} because this resource kind has no roles; remove its role \
         from the configuration"
    )]
    NoRoles {
        /// The resource.
        resource: String,
        /// The operation.
        operation: Operation,
        /// The group.
        group: String,
    },
}

impl ResourceError {
    /// What was done when it failed.
    pub const fn operation(&self) -> Operation {
        match self {
            Self::Network { operation, .. }
            | Self::Failed { operation, .. }
            | Self::TimedOut { operation, .. }
            | Self::Foreign { operation, .. }
            | Self::NoRoles { operation, .. } => *operation,
            Self::NoReload { .. } => Operation::Reload,
        }
    }

    pub(super) fn no_reload(resource: &str, why: &'static str) -> Self {
        Self::NoReload { resource: resource.to_owned(), why }
    }

    pub(super) fn no_roles(resource: &str, operation: Operation, context: &Context) -> Self {
        Self::NoRoles { resource: resource.to_owned(), operation, group: context.group.to_string() }
    }
}

/// How many failures a text names one by one: a thousand addresses may fail for one reason.
const NAMED_MAX: usize = 5;

fn join(failures: &[NetlinkError]) -> String {
    let mut text = failures.iter().take(NAMED_MAX).map(ToString::to_string).collect::<Vec<_>>().join("; ");
    if failures.len() > NAMED_MAX {
        text.push_str(&format!("; and {} more", failures.len() - NAMED_MAX));
    }
    text
}
