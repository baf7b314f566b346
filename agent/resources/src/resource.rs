//! The [`Resource`] trait, and the types that its operations take and return.

use std::{future::Future, pin::Pin, time::Duration};

use crate::{Capabilities, Operation, ResourceError};
use baton_types::{
    health::Fitness,
    ids::{Epoch, GroupId, Nanos},
};

/// Something that a group starts on its owner and stops when it leaves.
///
/// Every operation is idempotent: starting a running resource and stopping a stopped one succeed
/// and change nothing. Everything beyond this life cycle is an optional [capability](Capabilities).
pub trait Resource: Capabilities + Send {
    /// Returns the name for messages and labels, such as "db/data".
    fn name(&self) -> &str;

    fn timeouts(&self) -> Timeouts;

    /// Determines the state without changing it. This is called when nothing is known yet, such as
    /// at the agent's start.
    fn probe(&mut self) -> Work<'_, Health>;

    fn start(&mut self, context: &Context) -> Work<'_, ()>;

    /// Stops the resource. After a success, nothing of it runs on this node except a
    /// [standby instance](crate::Standby).
    fn stop(&mut self, context: &Context) -> Work<'_, ()>;

    /// Checks the health of a started resource. A resource may repair itself here if that is quick,
    /// and then reports the state after the repair.
    fn monitor(&mut self) -> Work<'_, Health>;

    /// Returns the time between calls to [`Self::monitor`], or `None` for a resource that reports
    /// its failures only as events. A configured kind returns
    /// [`ResourceInfo::monitor_interval`](crate::ResourceInfo::monitor_interval).
    fn monitor_interval(&self) -> Option<Duration>;

    /// Returns whether this node could take over the group now. The answer must not depend on the
    /// owner, which may be dead.
    fn readiness(&mut self) -> Work<'_, Readiness> {
        Work::ok(Readiness::Ready)
    }

    /// Returns whether the resource has worked after `since`, for the health gate of a rollout. The
    /// caller runs the monitor operation itself, and asks again until the result is not pending.
    fn verify(&mut self, _since: Nanos) -> Work<'_, Fitness> {
        let readiness = self.readiness();
        Work::pending(async {
            Ok(match readiness.done().await? {
                Readiness::Ready => Fitness::Healthy,
                Readiness::NotReady(reason) => Fitness::Pending(reason),
            })
        })
    }
}

/// The result of an operation, or a future that produces it.
///
/// Operations on the failover path complete inside the call, which avoids an allocation and a task
/// switch.
pub enum Work<'a, T> {
    Done(Result<T, ResourceError>),
    /// The caller enforces the timeout with [`Work::within`].
    Pending(Pin<Box<dyn Future<Output = Result<T, ResourceError>> + Send + 'a>>),
}

impl<'a, T> Work<'a, T> {
    pub fn ok(value: T) -> Self {
        Self::Done(Ok(value))
    }

    pub fn pending(future: impl Future<Output = Result<T, ResourceError>> + Send + 'a) -> Self {
        Self::Pending(Box::pin(future))
    }

    /// Waits for the result without a timeout, for use inside another operation.
    pub(crate) async fn done(self) -> Result<T, ResourceError> {
        match self {
            Self::Done(result) => result,
            Self::Pending(future) => future.await,
        }
    }

    /// Waits for the result for at most `limit`.
    ///
    /// # Errors
    /// Returns the operation's error, or [`ResourceError::TimedOut`]. A timeout drops the future,
    /// so a kind that can leave something behind, such as a process or a partial mount, must clean
    /// up in its next `probe` or `stop`.
    pub async fn within(self, limit: Duration, resource: &str, operation: Operation) -> Result<T, ResourceError> {
        match self {
            Self::Done(result) => result,
            Self::Pending(future) => tokio::time::timeout(limit, future)
                .await
                .unwrap_or_else(|_| Err(ResourceError::TimedOut { resource: resource.to_owned(), operation, limit })),
        }
    }
}

/// The ownership on whose behalf an operation runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Context {
    pub group: GroupId,
    pub epoch: Epoch,
    /// Whether the group arrived through a planned move with a
    /// [live migration](crate::Migratable).
    pub migrated: bool,
}

impl Context {
    pub const fn new(group: GroupId, epoch: Epoch) -> Self {
        Self { group, epoch, migrated: false }
    }
}

/// The result of a probe or a monitor operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Health {
    /// The resource is healthy, and promoted if it has roles.
    Running,
    Stopped,
    /// The resource is partly running or unhealthy, for this reason.
    Failed(String),
}

/// Whether this node can take over a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    Ready,
    /// The reason is shown to operators.
    NotReady(String),
}

/// The timeouts of a resource's operations. [`Self::of`] maps every operation to one of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    pub probe: Duration,
    pub start: Duration,
    pub promote: Duration,
    pub demote: Duration,
    pub stop: Duration,
    pub monitor: Duration,
}

impl Timeouts {
    /// Uses the start timeout for promotion, and the stop timeout for demotion.
    pub const fn new(probe: Duration, start: Duration, stop: Duration, monitor: Duration) -> Self {
        Self { probe, start, promote: start, demote: stop, stop, monitor }
    }

    /// Uses one timeout for all operations.
    pub const fn all(limit: Duration) -> Self {
        Self::new(limit, limit, limit, limit)
    }

    pub fn of(&self, operation: Operation) -> Duration {
        match operation {
            Operation::Probe | Operation::Readiness => self.probe,
            Operation::Restart => self.stop + self.start,
            Operation::Promote => self.promote,
            Operation::Demote => self.demote,
            Operation::Start
            | Operation::AbortMigration
            | Operation::Reload
            | Operation::StartStandby
            | Operation::Receive
            | Operation::Export
            | Operation::Import => self.start,
            Operation::Stop | Operation::Migrate | Operation::Drain => self.stop,
            Operation::Monitor | Operation::Announce => self.monitor,
        }
    }
}
