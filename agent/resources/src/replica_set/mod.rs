//! Applies rule 14 to one replicated resource on this node. [`baton_replication`] makes
//! the decisions, and this module gathers their evidence and records them in the Raft log.

mod agent_attributes;
mod following;
mod handover;
mod inspection;
mod promotion;
mod rebuilding;
mod tracking;

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use baton_replication::{
    Durability, Instance, Mode, Observation, Peer, Presence, ReplicaSet,
    copy::{CopyReply, CopyRequest},
};
use baton_types::{
    health::Condition,
    ids::{Epoch, Nanos, VoterId},
};
use futures::future::{BoxFuture, join_all};
use tokio::{task::JoinHandle, time::timeout};

pub(crate) use self::following::Follower;
use crate::{
    HealthEvent, Notifier, ResourceInfo,
    databases::{Outcome, Server, audit::Finding},
    ocf::config::{KEEP_COPIES, MAX_LAG, Ocf},
};

/// How long a server may take to describe itself.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The same for a node that an operator may switch off while commits wait for it.
const OPTIONAL_QUERY_TIMEOUT: Duration = Duration::from_millis(300);
/// The interval between queries while clients wait for a replica to catch up. No database notifies
/// another process of that.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(50);

/// Access to the Raft log, and to the servers on other nodes. No call has a timeout.
pub trait ReplicaLog: fmt::Debug + Send + Sync {
    /// Waits until [`Self::view`] reflects everything that this node has applied.
    fn refresh(&self) -> BoxFuture<'_, ()>;

    /// Returns `None` until the agent has joined the cluster.
    fn view(&self, resource: &ResourceInfo) -> Option<ReplicaView>;

    /// Whether the resource may be unmanaged or in maintenance on this node.
    fn is_left_to_operator(&self, _resource: &ResourceInfo) -> bool {
        false
    }

    /// Replaces the set, if it still has the version in `set` and this node owns the group in `epoch`.
    fn write<'a>(&'a self, resource: &'a ResourceInfo, epoch: Epoch, set: ReplicaSet) -> BoxFuture<'a, Outcome>;

    /// With `detach`, the server first stops following this node.
    fn observe<'a>(&'a self, resource: &'a ResourceInfo, node: VoterId, detach: bool) -> BoxFuture<'a, Observation>;

    fn copy<'a>(
        &'a self,
        resource: &'a ResourceInfo,
        node: VoterId,
        request: CopyRequest,
    ) -> BoxFuture<'a, Outcome<CopyReply>>;
}

#[derive(Clone, Debug)]
pub struct ReplicaView {
    pub me: VoterId,
    /// False while some member has a version without replica sets.
    pub is_supported: bool,
    pub set: ReplicaSet,
    pub peers: BTreeMap<VoterId, Peer>,
}

/// A background task that ends when it is dropped.
#[derive(Debug)]
pub(crate) struct Task<T>(JoinHandle<T>);

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The findings that one task shows in the status. They are withdrawn when it ends.
#[derive(Debug)]
pub(crate) struct Published {
    replicas: Replicas,
    topic: &'static str,
    shown: Vec<Condition>,
}

impl Published {
    pub fn set(&mut self, findings: &[Finding]) {
        let conditions: Vec<Condition> =
            findings.iter().map(|finding| finding.condition(&self.replicas.info)).collect();
        if conditions != self.shown {
            self.shown.clone_from(&conditions);
            self.replicas.report(HealthEvent::Conditions { topic: self.topic, conditions });
        }
    }
}

impl Drop for Published {
    fn drop(&mut self) {
        self.set(&[]);
    }
}

/// The instances of one resource, as this node reaches them.
#[derive(Clone, Debug)]
pub(crate) struct Replicas {
    info: ResourceInfo,
    log: Arc<dyn ReplicaLog>,
    notifier: Notifier,
    max_lag: Nanos,
    keep_copies: usize,
    /// Whether the resource agent would record which replica is synchronous.
    has_managed_commits: bool,
    /// `None` if only the resource agent knows the state of the data.
    pub server: Option<Server>,
    /// Whether the primary on another node met all assumptions when it was last seen.
    was_primary_safe: Arc<AtomicBool>,
}

impl Replicas {
    /// Returns `None` for a resource outside a cluster.
    pub fn new(info: &ResourceInfo, notifier: &Notifier, spec: &Ocf) -> Option<Self> {
        Some(Self {
            info: info.clone(),
            log: notifier.replica_log()?,
            notifier: notifier.clone(),
            max_lag: spec.max_lag_ns.unwrap_or(MAX_LAG),
            keep_copies: spec.keep_copies.unwrap_or(KEEP_COPIES),
            has_managed_commits: spec.has_managed_commits(),
            server: Server::of(info, spec),
            was_primary_safe: Arc::default(),
        })
    }

    /// Whether the resource agent must still manage the replication alone, during an upgrade.
    pub fn awaits_upgrade(&self) -> bool {
        self.log.view(&self.info).is_some_and(|view| !view.is_supported)
    }

    /// Whether a failed primary should leave the group to a replica. The exception is a server that
    /// keeps writes which its replicas may lack.
    pub fn prefers_failover(&self, durability: Durability) -> bool {
        let Some(ReplicaView { me, set, peers, .. }) = self.log.view(&self.info) else { return false };
        let may_have_unreplicated_writes = set.mode == Mode::Asynchronous && durability != Durability::None;
        let has_ready_replica = peers.values().any(|peer| peer.is_eligible && peer.is_ready);
        set.primary == Some(me) && has_ready_replica && !may_have_unreplicated_writes
    }

    /// Whether a running primary on this node is the one that the log knows, if it knows any.
    pub fn is_serving(&self, own: &Instance) -> bool {
        let Some(ReplicaView { me, set, .. }) = self.log.view(&self.info) else { return false };
        if set.version == 0 {
            // The log has never recorded a primary.
            return true;
        }
        set.primary == Some(me) && set.approved.is_none() && !own.has_restarted
    }

    /// Whether the log shows that this node has followed another one since it was last promoted.
    pub async fn is_current_replica(&self) -> bool {
        within(QUERY_TIMEOUT, self.view()).await.is_ok_and(|ReplicaView { me, set, .. }| {
            set.primary.is_some_and(|primary| primary != me) && set.current.contains(&me)
        })
    }

    async fn view(&self) -> Outcome<ReplicaView> {
        self.log.refresh().await;
        self.log.view(&self.info).ok_or_else(|| "this node has not joined the cluster yet".to_owned())
    }

    async fn write(&self, epoch: Epoch, set: ReplicaSet) -> Outcome {
        self.log
            .write(&self.info, epoch, set)
            .await
            .map_err(|cause| format!("cannot record the replicas in the cluster state ({cause})"))
    }

    async fn observe(&self, node: VoterId, detach: bool) -> Option<Instance> {
        timeout(QUERY_TIMEOUT, self.log.observe(&self.info, node, detach)).await.ok()?.instance
    }

    /// Queries the servers of the online peers. `limit` returns the timeout for each, or `None` to skip it.
    async fn observe_all(&self, view: &mut ReplicaView, limit: impl Fn(VoterId, &Peer) -> Option<Duration>) {
        let is_first_start = view.set.primary.is_none();
        let mut queries = Vec::new();
        for (&node, peer) in view.peers.iter_mut().filter(|(_, peer)| peer.is_online) {
            let Some(limit) = limit(node, peer) else { continue };
            queries.push(async move {
                let found = timeout(limit, self.log.observe(&self.info, node, false)).await.unwrap_or_default();
                peer.instance = found.instance;
                // Later, an empty directory may be the mount point of a disk that has confirmed writes.
                if found.is_empty && is_first_start {
                    peer.instance = Some(Instance::default());
                }
                if found.is_leaving {
                    peer.presence = Presence::Leaving;
                }
            });
        }
        join_all(queries).await;
    }

    pub fn publisher(&self, topic: &'static str) -> Published {
        Published { replicas: self.clone(), topic, shown: Vec::new() }
    }

    fn name_of(&self, node: VoterId) -> &str {
        self.info.peers.0.get(&node).map_or("another node", |peer| &peer.name)
    }

    fn report(&self, event: HealthEvent) {
        self.notifier.report(self.info.event(event));
    }
}

/// Limits the time that a server may take.
pub(crate) async fn within<T>(limit: Duration, call: impl Future<Output = Outcome<T>>) -> Outcome<T> {
    timeout(limit, call).await.unwrap_or_else(|_| Err(format!("the server did not respond within {limit:?}")))
}
