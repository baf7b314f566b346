//! The attributes that OCF agents store in the cluster state.

use std::collections::BTreeMap;

use futures::FutureExt as _;

use crate::{
    components::{Action, Component, Context},
    executor::Job,
    node::{NodeHandle, Snapshot},
};
use baton_cluster::{
    entry::{Attribute, Entry},
    ids::{Epoch, GroupId, Index, Role, VoterId},
    protocol::Protocol,
    state::attributes::group_of,
};
use baton_resources::ocf::{
    instances::{ROLE, promoted_in},
    peers::{AttributeStore, Peer, Peers},
};

/// Returns the store through which resources read and write attributes.
pub fn store(node: &NodeHandle) -> AttributeStore {
    let reader = node.clone();
    let read = move || {
        let node = reader.clone();
        async move { Some(peers(&*node.snapshot().await)) }.boxed()
    };
    let writer = node.clone();
    let write = move |attribute| {
        let node = writer.clone();
        async move { set(&node, attribute).await }.boxed()
    };
    let node = node.clone();
    AttributeStore::new(read, write)
        .with_latest(move |name| node.latest()?.core.state().attributes.cluster.get(name).cloned())
}

/// Stores an attribute, and returns when this member has applied it.
pub async fn set(node: &NodeHandle, attribute: Attribute) -> Result<(), String> {
    let snapshot = node.snapshot().await;
    let core = &snapshot.core;
    let state = snapshot.core.state();
    // An older agent cannot read the entry. If attributes exist, members that have not been seen
    // since this start must already support them.
    let supports = |member: &VoterId| {
        core.report_of(*member).map_or(!state.attributes.is_empty(), |report| report.protocol >= Protocol::RELEASED)
    };
    if !state.voters.keys().all(supports) {
        return Err("a member has not been seen yet, or runs a version that does not support attributes".to_owned());
    }
    let index = node.propose_repeatable(Entry::Attribute(attribute)).await?;
    let mut snapshots = node.subscribe();
    let applied = snapshots.wait_for(|last| last.as_ref().is_some_and(|last| last.core.state().applied >= index));
    applied.await.map(drop).map_err(|_| "the agent is stopping".to_owned())
}

/// Returns the cluster as OCF agents see it.
pub fn peers(snapshot: &Snapshot) -> Peers {
    let state = snapshot.core.state();
    let config = snapshot.config();
    let nodes = config.shared.voters.values().filter(|voter| voter.role == Role::Node);
    let peer = |id: VoterId| {
        let online = id == snapshot.me() || !snapshot.is_unreachable(id);
        let attributes = state.attributes.nodes.get(&id).cloned().unwrap_or_default();
        let transient = if online { attributes.transient } else { BTreeMap::new() };
        let instances = transient.iter().filter_map(|(name, value)| {
            let (instance, group) = instance_of(name)?;
            let owned = state.groups.get(&group).filter(|group| group.owner == Some(id));
            Some((instance.to_owned(), owned.is_some_and(|group| promoted_in(value, group.epoch))))
        });
        let standby = state.voters.get(&id).is_some_and(|voter| voter.standby);
        Peer { id, online, standby, instances: instances.collect(), transient, forever: attributes.forever }
    };
    Peers {
        here: config.this.name.to_string(),
        quorum: snapshot.core.quorum().is_held(),
        nodes: nodes.map(|voter| (voter.name.to_string(), peer(voter.id))).collect(),
        cluster: state.attributes.cluster.clone(),
    }
}

/// Makes a group's replicas run their monitor action when one of its instances changes its role.
#[derive(Debug, Default)]
pub struct InstanceWatch {
    applied: Index,
    instances: BTreeMap<GroupId, Vec<(String, Epoch)>>,
}

impl Component for InstanceWatch {
    fn update(&mut self, context: &mut Context<'_>) {
        let snapshot = context.snapshot;
        let state = context.snapshot.core.state();
        if self.applied == state.applied || state.attributes.is_empty() {
            return;
        }
        self.applied = state.applied;
        let mut instances: BTreeMap<GroupId, Vec<(String, Epoch)>> = BTreeMap::new();
        for (node, attributes) in &state.attributes.nodes {
            for (name, value) in &attributes.transient {
                if let Some((instance, group)) = instance_of(name) {
                    instances
                        .entry(group)
                        .or_default()
                        .push((format!("{instance} {node}"), value.parse().unwrap_or(0)));
                }
            }
        }
        for (group, _) in instances.iter().filter(|(group, current)| self.instances.get(*group) != Some(*current)) {
            if snapshot.core.settings().may_run(group) {
                context.act(Action::Job(Job::MonitorNow(group.clone())));
            }
        }
        self.instances = instances;
    }
}

/// Returns the instance whose role an attribute holds, and its group.
fn instance_of(attribute: &str) -> Option<(&str, GroupId)> {
    let instance = attribute.strip_prefix(ROLE)?;
    Some((instance, GroupId::new(group_of(instance)?)))
}
