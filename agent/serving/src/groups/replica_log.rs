//! Connects replicated resources to the Raft log and to their servers on other nodes.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use baton_cluster::{
    entry::{Entry, Tenure},
    ids::{Epoch, GroupId, VoterId},
    placement::Ineligibility,
    replication::{
        Mode, Observation, Peer, Presence, ReplicaSet, ReplicationEntry,
        copy::{CopyReply, CopyRequest},
    },
};
use baton_config::Config;
use baton_resources::{
    ResourceInfo,
    databases::{Absence, Server},
    replica_set::{ReplicaLog, ReplicaView},
};
use baton_rollout::protocol::{MemberReply, MemberRequest};
use futures::{FutureExt as _, future::BoxFuture};

use super::desired::in_maintenance;
use crate::node::NodeHandle;

/// How long a stopping agent waits for the primaries to continue without its replicas.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);

impl ReplicaLog for NodeHandle {
    fn refresh(&self) -> BoxFuture<'_, ()> {
        async {
            // The snapshot may reach this caller before it is published.
            let now = self.snapshot().await.now();
            drop(self.subscribe().wait_for(|last| last.as_ref().is_some_and(|last| last.now() >= now)).await);
        }
        .boxed()
    }

    fn view(&self, resource: &ResourceInfo) -> Option<ReplicaView> {
        use Ineligibility::{Hung, NoReport, Restarting, StartingOrStopping, Unreachable, Unready};
        let snapshot = self.latest().filter(|snapshot| snapshot.core.is_started())?;
        let core = &snapshot.core;
        let me = snapshot.me();
        let nodes = &snapshot.config().shared.groups.get(&resource.group)?.nodes;
        let candidates = core.explain(&resource.group)?.candidates.into_iter();
        let peers = candidates.filter(|other| other.node != me && nodes.contains(&other.node)).map(|other| {
            let has_any = |reasons: &[Ineligibility]| reasons.iter().any(|reason| other.ineligible.contains(reason));
            let is_online = !has_any(&[Unreachable, Hung]);
            let is_ready = is_online && !has_any(&[Unready, NoReport, StartingOrStopping, Restarting]);
            // A group that is kept apart from this one may give way.
            let is_eligible = other.ineligible.iter().all(|reason| matches!(reason, Unready | Ineligibility::Apart));
            let is_serviced = has_any(&[Ineligibility::Standby, Ineligibility::Maintenance]);
            let presence = if is_serviced { Presence::Optional } else { Presence::Expected };
            (other.node, Peer { is_online, is_ready, is_eligible, presence, instance: None })
        });
        let set = core.state().replica_set(&resource.group, &resource.name).cloned();
        Some(ReplicaView {
            me,
            is_supported: core.supports_replica_sets(),
            set: set.unwrap_or_else(|| ReplicaSet::initial(nodes.iter().copied())),
            peers: peers.collect(),
        })
    }

    fn is_left_to_operator(&self, resource: &ResourceInfo) -> bool {
        // An agent that has not joined yet does not know.
        let Some(snapshot) = self.latest().filter(|snapshot| snapshot.core.is_started()) else { return true };
        in_maintenance(&snapshot.core, &resource.group)
            || snapshot.core.state().unmanaged(&resource.group).contains(&resource.name)
    }

    fn write<'a>(
        &'a self,
        resource: &'a ResourceInfo,
        epoch: Epoch,
        set: ReplicaSet,
    ) -> BoxFuture<'a, Result<(), String>> {
        async move {
            let snapshot = self.latest().ok_or("the agent is starting")?;
            let by = Tenure { node: snapshot.me(), incarnation: snapshot.core.settings().incarnation, epoch };
            let what = ReplicationEntry::Write { by, resource: resource.name.clone(), set: Box::new(set.clone()) };
            let index = self.propose_repeatable(Entry::Replication { group: resource.group.clone(), what }).await?;
            let applied = self.wait_for(|snapshot| snapshot.core.state().applied >= index).await;
            // A proposal that was sent twice takes effect at the first of its indexes.
            let found = applied.core.state().replica_set(&resource.group, &resource.name);
            let is_written = found.is_some_and(|found| {
                found.version > set.version && *found == ReplicaSet { version: found.version, ..set }
            });
            if is_written { Ok(()) } else { Err("the group or its replicas have changed meanwhile".to_owned()) }
        }
        .boxed()
    }

    fn observe<'a>(&'a self, resource: &'a ResourceInfo, node: VoterId, detach: bool) -> BoxFuture<'a, Observation> {
        let request = MemberRequest::Observe { group: resource.group.clone(), resource: resource.name.clone(), detach };
        async move {
            match self.exchange.call(self, node, request).await {
                Ok(MemberReply::Instance(found)) => Observation { instance: Some(found), ..Observation::default() },
                Ok(MemberReply::Observation(found)) => found,
                _ => Observation::default(),
            }
        }
        .boxed()
    }

    fn copy<'a>(
        &'a self,
        resource: &'a ResourceInfo,
        node: VoterId,
        request: CopyRequest,
    ) -> BoxFuture<'a, Result<CopyReply, String>> {
        let request = MemberRequest::Copy { group: resource.group.clone(), resource: resource.name.clone(), request };
        async move {
            if !self.latest().is_some_and(|snapshot| snapshot.supports(node, request.protocol())) {
                return Err("it runs an older version of Baton; upgrade it first".to_owned());
            }
            match self.exchange.call_privileged(node, request).await {
                Ok(MemberReply::Copy(reply)) => Ok(reply),
                Ok(_) => Err("its reply is not a copy".to_owned()),
                Err(error) => Err(format!("{error:#}")),
            }
        }
        .boxed()
    }
}

/// This node's server, as another node asks for it. The group's reconciler is not involved, because it
/// may be waiting for that node.
pub struct LocalServer {
    server: Server,
    info: ResourceInfo,
    from: VoterId,
}

impl LocalServer {
    pub fn find(config: &Config, from: VoterId, group: &GroupId, name: &str) -> Result<Self> {
        const UNKNOWN: &str = "the resource is not a known database there";
        let group = config.shared.groups.get(group).context("the group is not in its configuration")?;
        ensure!(group.nodes.contains(&from), "it answers only the nodes of the group");
        let resource = group.resources.iter().find(|resource| resource.name == name).context(UNKNOWN)?;
        let info = ResourceInfo::of(config, group, resource);
        let server = Server::of(&info, resource.kind.get().context(UNKNOWN)?).context(UNKNOWN)?;
        Ok(Self { server, info, from })
    }

    /// `is_current_version` is false if the other agent reads only [`MemberReply::Instance`].
    pub async fn describe(&self, detach: bool, is_current_version: bool) -> Result<MemberReply> {
        if detach && let Some(peer) = self.info.peers.0.get(&self.from) {
            let hosts: Vec<String> =
                peer.addresses.iter().map(ToString::to_string).chain([peer.name.clone()]).collect();
            self.server.detach_from(&hosts).await.map_err(anyhow::Error::msg)?;
        }
        let found = self.server.observation().await;
        if is_current_version {
            return Ok(MemberReply::Observation(found));
        }
        found.instance.map(MemberReply::Instance).context("the server does not respond")
    }

    pub async fn copy(&self, request: CopyRequest) -> Result<MemberReply> {
        ensure!(self.info.peers.0.contains_key(&self.from), "it sends copies only to other nodes");
        self.server.serve_copy(self.from, request).await.map(MemberReply::Copy).map_err(anyhow::Error::msg)
    }
}

/// Takes this node's synchronous replicas out of their sets, so that no commit waits for a machine that
/// shuts down. They stay out while the result exists.
pub async fn leave_replica_sets(node: &NodeHandle) -> Vec<Absence> {
    let mut absences = Vec::new();
    let mut groups = Vec::new();
    let Some(snapshot) = node.latest() else { return absences };
    let me = snapshot.me();
    let state = snapshot.core.state();
    for (id, sets) in &state.replication {
        let has_other_owner = state.groups.get(id).and_then(|group| group.owner).is_some_and(|owner| owner != me);
        for (name, set) in sets {
            if has_other_owner
                && set.mode == Mode::Synchronous
                && let Ok(local) = LocalServer::find(snapshot.config(), me, id, name)
            {
                absences.push(local.server.announce_absence());
                groups.push(id);
            }
        }
    }
    if !groups.is_empty() {
        let left = node.wait_for(|snapshot| groups.iter().all(|id| snapshot.core.state().outdated(id, me)));
        // Otherwise, the primary notices the absence as it would a crash.
        tokio::time::timeout(LEAVE_TIMEOUT, left).await.ok();
    }
    absences
}

/// Waits for old primaries that still archive their logs.
pub async fn finish_archiving(config: &Config) {
    for (id, group) in &config.shared.groups {
        for resource in &group.resources {
            if let Ok(LocalServer { server, .. }) = LocalServer::find(config, config.this.id, id, &resource.name) {
                server.finish_archiving().await;
            }
        }
    }
}
