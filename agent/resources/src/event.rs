//! Events that a resource reports as they happen, without being polled.

use std::{fmt, sync::Arc, time::Duration};

use futures::future::BoxFuture;

use super::{check::CheckState, ocf::peers::AttributeStore};
use crate::{haproxy::Courier, replica_set::ReplicaLog};
use baton_types::{
    health::Condition,
    ids::GroupId,
    storage::{StorageRequest, StorageRequestRefused},
};

/// The delay before a claim is retried when too many requests are pending.
const BUSY_RETRY_DELAY: Duration = Duration::from_millis(50);

/// An event and the resource that it concerns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResourceEvent {
    pub group: GroupId,
    pub resource: String,
    pub kind: HealthEvent,
}

/// A change in the health of a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HealthEvent {
    /// The resource's process exited unexpectedly.
    Died {
        /// How the process ended, such as "killed by signal 9".
        status: String,
        /// Whether the owner must release the group immediately. Otherwise, the resource is
        /// restarted in place, and [`HealthEvent::Restarted`] or another [`HealthEvent::Died`]
        /// follows.
        release: bool,
    },
    /// The resource is being restarted on purpose. [`HealthEvent::Restarted`] or [`HealthEvent::Died`] follows.
    Restarting,
    /// The resource is running again after it died or was restarted.
    Restarted,
    /// The resource has the described problem, which does not count as a failure.
    Degraded(String),
    /// A rebuild has replaced the data of a replica, or the data that it had kept was deleted.
    Rebuilt(String),
    /// The resource is no longer degraded.
    Recovered,
    /// Something needs an operator's attention until this is reported with `None`.
    Warning(Option<String>),
    /// These problems replace those that the resource has reported on the same topic.
    Conditions { topic: &'static str, conditions: Vec<Condition> },
    /// The state of a health check has changed.
    Checked(CheckState),
    /// Something that the reconciler reads has changed: an announcement of the VIPs, or a service's health.
    Changed,
}

/// A resource's channel for reporting events and for querying the Raft log. The callbacks run on
/// the resource's own threads, so they must only forward the event.
#[derive(Clone)]
pub struct Notifier {
    report: Arc<dyn Fn(ResourceEvent) + Send + Sync>,
    query_log: Arc<LogQueryFn>,
    memory: Option<AttributeStore>,
    replica_log: Option<Arc<dyn ReplicaLog>>,
    courier: Option<Arc<dyn Courier>>,
    config: Option<Arc<ConfigFn>>,
    may_be_overloaded: Arc<dyn Fn() -> bool + Send + Sync>,
}

type ConfigFn = dyn Fn() -> Arc<baton_config::Config> + Send + Sync;
type LogQueryFn =
    dyn Fn(GroupId, StorageRequest) -> BoxFuture<'static, Result<(), StorageRequestRefused>> + Send + Sync;

impl Notifier {
    /// Creates a notifier that passes events to `report` and refuses all log queries.
    pub fn new(report: impl Fn(ResourceEvent) + Send + Sync + 'static) -> Self {
        let ask = |group, _| -> BoxFuture<'static, _> {
            Box::pin(std::future::ready(Err(StorageRequestRefused::NotOwner(group))))
        };
        Self {
            report: Arc::new(report),
            query_log: Arc::new(ask),
            memory: None,
            replica_log: None,
            courier: None,
            config: None,
            may_be_overloaded: Arc::new(|| false),
        }
    }

    /// Adds access to the Raft log.
    #[must_use]
    pub fn with_log_queries(
        self,
        ask: impl Fn(GroupId, StorageRequest) -> BoxFuture<'static, Result<(), StorageRequestRefused>>
        + Send
        + Sync
        + 'static,
    ) -> Self {
        Self { query_log: Arc::new(ask), ..self }
    }

    /// Adds access to the attributes that the cluster stores for OCF agents.
    #[must_use]
    pub fn with_memory(self, memory: AttributeStore) -> Self {
        Self { memory: Some(memory), ..self }
    }

    /// Adds access to the replica sets and to the servers on other nodes.
    #[must_use]
    pub fn with_replica_log(self, log: Arc<dyn ReplicaLog>) -> Self {
        Self { replica_log: Some(log), ..self }
    }

    /// Adds a way to send HAProxy's runtime changes to other nodes.
    #[must_use]
    pub fn with_courier(self, courier: Arc<dyn Courier>) -> Self {
        Self { courier: Some(courier), ..self }
    }

    pub(crate) fn courier(&self) -> Option<Arc<dyn Courier>> {
        self.courier.clone()
    }

    /// Adds access to the active configuration, which a reload can change without rebuilding a resource.
    #[must_use]
    pub fn with_config(self, active: impl Fn() -> Arc<baton_config::Config> + Send + Sync + 'static) -> Self {
        Self { config: Some(Arc::new(active)), ..self }
    }

    pub(crate) fn config(&self) -> Option<Arc<baton_config::Config>> {
        self.config.as_ref().map(|active| active())
    }

    /// Adds a way to ask whether clients get to this node. No check reports an overload otherwise.
    #[must_use]
    pub fn with_overload_test(self, may_be_overloaded: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self { may_be_overloaded: Arc::new(may_be_overloaded), ..self }
    }

    pub(crate) fn may_be_overloaded(&self) -> bool {
        (self.may_be_overloaded)()
    }

    pub(crate) fn replica_log(&self) -> Option<Arc<dyn ReplicaLog>> {
        self.replica_log.clone()
    }

    /// Returns a notifier that passes each event to `observe` before it reports it.
    #[must_use]
    pub fn observed_by(&self, observe: impl Fn(&ResourceEvent) + Send + Sync + 'static) -> Self {
        let report = Arc::clone(&self.report);
        let report = Arc::new(move |event| {
            observe(&event);
            report(event);
        });
        Self { report, ..self.clone() }
    }

    /// Returns the store of OCF attributes, if there is one.
    pub fn memory(&self) -> Option<AttributeStore> {
        self.memory.clone()
    }

    pub fn report(&self, event: ResourceEvent) {
        (self.report)(event);
    }

    /// Records the identity of a storage client in the Raft log, and waits for the commit. The
    /// client may write only after that. Without a quorum, this retries until the start times out
    /// and the future is dropped.
    ///
    /// # Errors
    /// Fails if another node now owns the group. The client must not write in that case.
    pub async fn claim(&self, group: &GroupId, resource: &str, client: &str) -> Result<(), StorageRequestRefused> {
        loop {
            let ask = StorageRequest::Claim { resource: resource.to_owned(), client: client.to_owned() };
            match (self.query_log)(group.clone(), ask).await {
                Err(StorageRequestRefused::TimedOut) => {}
                Err(StorageRequestRefused::Busy) => tokio::time::sleep(BUSY_RETRY_DELAY).await,
                answer => return answer,
            }
        }
    }
}

impl fmt::Debug for Notifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Notifier")
    }
}
