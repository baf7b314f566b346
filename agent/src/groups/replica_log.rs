//! Connects replicated resources to the Raft log and to their servers on other nodes.

use anyhow::{Context as _, Result, ensure};
use baton_cluster::{
    entry::{Entry, Tenure},
    ids::{Epoch, GroupId, VoterId},
    placement::Ineligibility,
    replication::{Instance, Peer, ReplicaSet, ReplicationEntry},
};
use baton_config::Config;
use baton_resources::{
    ResourceInfo,
    databases::Server,
    replica_set::{ReplicaLog, ReplicaView},
};
use baton_rollout::protocol::{MemberReply, MemberRequest};
use futures::{FutureExt as _, future::BoxFuture};

use crate::node::NodeHandle;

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
            (other.node, Peer { is_online, is_ready, is_eligible, instance: None })
        });
        let set = core.state().replica_set(&resource.group, &resource.name).cloned();
        Some(ReplicaView {
            me,
            is_supported: core.supports_replica_sets(),
            set: set.unwrap_or_else(|| ReplicaSet::initial(nodes.iter().copied())),
            peers: peers.collect(),
        })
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

    fn observe<'a>(
        &'a self,
        resource: &'a ResourceInfo,
        node: VoterId,
        detach: bool,
    ) -> BoxFuture<'a, Option<Instance>> {
        let request = MemberRequest::Observe { group: resource.group.clone(), resource: resource.name.clone(), detach };
        let reply = self.exchange.call(self, node, request);
        reply.map(|reply| if let Ok(MemberReply::Instance(found)) = reply { Some(found) } else { None }).boxed()
    }
}

/// Queries this node's server for another node. The group's reconciler is not involved, because it
/// may be waiting for that node.
pub async fn answer(config: &Config, from: VoterId, (group, name): (&GroupId, &str), detach: bool) -> Result<Instance> {
    let group = config.shared.groups.get(group).context("the group is not in its configuration")?;
    ensure!(group.nodes.contains(&from), "it answers only the nodes of the group");
    let resource = group.resources.iter().find(|resource| resource.name == name);
    let server =
        resource.and_then(|resource| Server::of(&ResourceInfo::of(config, group, resource), resource.kind.get()?));
    let server = server.context("the resource is not a known database there")?;
    if detach {
        server.detach_from(&config.shared.name_of(from)).await.map_err(anyhow::Error::msg)?;
    }
    server.observe().await.map_err(anyhow::Error::msg)
}
