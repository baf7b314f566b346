//! The driver's part of what OCF agents have the cluster remember: into the log and back, and who is to hear of it.

use std::{collections::BTreeMap, sync::Arc};

use tokio::sync::oneshot;

use super::Driver;
use crate::{executor::Job, inputs::Input};
use baton_cluster::{
    entry::{Attribute, Entry},
    ids::{Epoch, GroupId, Index, Role, VoterId},
    protocol::Protocol,
    state::attributes::group_of,
};
use baton_resources::ocf::{
    instances::{ROLE, promoted_in},
    peers::{Peer, Peers},
};

/// What came of it.
pub type AttributeReply = oneshot::Sender<Result<(), String>>;

/// Who waits until an entry is applied here, and what the replicas were last told to look at.
#[derive(Debug, Default)]
pub struct AttributeWrites {
    waiting: Vec<(Index, AttributeReply)>,
    seen: Index,
    instances: BTreeMap<GroupId, Vec<(String, Epoch)>>,
}

impl Driver {
    /// Puts it into the log.
    pub(super) fn remember(&self, what: Attribute, reply: AttributeReply) {
        let state = self.core.state();
        // One of an earlier version could not read the log. One that was never heard cannot have become older meanwhile.
        let unheard = !state.attributes.is_empty();
        if !state.voters.keys().all(|v| self.core.report_of(*v).map_or(unheard, |r| r.protocol >= Protocol::RELEASED)) {
            let why = "a member has not been seen yet, or runs a version that does not support attributes";
            return drop(reply.send(Err(why.to_owned())));
        }
        let (quorum, sender) = (Arc::clone(&self.raft.quorum), self.sender.clone());
        tokio::task::spawn_local(async move {
            let outcome = match quorum.propose(Entry::Attribute(what)).await {
                Ok(applied) => applied.outcome.map(|()| applied.index),
                Err(error) => Err(error.to_string()),
            };
            match outcome {
                // The driver ends before its tasks only at a stop.
                Ok(index) => drop(sender.send(Input::Remembered(index, reply))),
                Err(why) => drop(reply.send(Err(why))),
            }
        });
    }

    /// The log has it; whoever asked is told once it shows here.
    pub(super) fn remembered(&mut self, index: Index, reply: AttributeReply) {
        self.waiting.attribute_writes.waiting.push((index, reply));
    }

    /// After entries were applied: answers who waits for them, and has replicas look around whose group's instances have changed.
    pub(super) fn answer_attribute_writes(&mut self) {
        let state = self.core.state();
        let applied = state.applied;
        for (_, reply) in self.waiting.attribute_writes.waiting.extract_if(.., |(index, _)| *index <= applied) {
            // Whoever asked may have given up.
            drop(reply.send(Ok(())));
        }
        if self.waiting.attribute_writes.seen == applied || state.attributes.is_empty() {
            return;
        }
        self.waiting.attribute_writes.seen = applied;
        let mut instances: BTreeMap<GroupId, Vec<(String, Epoch)>> = BTreeMap::new();
        for (node, of) in &state.attributes.nodes {
            for (name, value) in &of.transient {
                if let Some((instance, group)) = instance_of(name) {
                    let epoch = value.parse().unwrap_or(0);
                    instances.entry(group).or_default().push((format!("{instance} {node}"), epoch));
                }
            }
        }
        let changed =
            instances.iter().filter(|(group, of)| self.waiting.attribute_writes.instances.get(*group) != Some(*of));
        for (group, _) in changed {
            if self.facts.config.shared.groups.get(group).is_some_and(|g| g.nodes.contains(&self.me)) {
                self.executor.send(Job::MonitorNow(group.clone()));
            }
        }
        self.waiting.attribute_writes.instances = instances;
    }

    /// The cluster as OCF agents see it.
    pub(super) fn peers(&self) -> Peers {
        let (state, config) = (self.core.state(), &self.facts.config);
        let silent = self.core.unreachable_mask();
        let nodes = config.shared.voters.values().filter(|voter| voter.role == Role::Node);
        let peer = |id: VoterId| {
            let online = id == self.me || silent & id.bit() == 0;
            let of = state.attributes.nodes.get(&id).cloned().unwrap_or_default();
            let transient = if online { of.transient } else { BTreeMap::new() };
            let instances = transient.iter().filter_map(|(name, value)| {
                let (instance, group) = instance_of(name)?;
                let owned = state.groups.get(&group).filter(|g| g.owner == Some(id));
                Some((instance.to_owned(), owned.is_some_and(|g| promoted_in(value, g.epoch))))
            });
            let standby = state.voters.get(&id).is_some_and(|v| v.standby);
            Peer { id, online, standby, instances: instances.collect(), transient, forever: of.forever }
        };
        Peers {
            here: config.this.name.to_string(),
            quorum: self.raft.quorum.view().leader.is_some(),
            nodes: nodes.map(|voter| (voter.name.to_string(), peer(voter.id))).collect(),
            cluster: state.attributes.cluster.clone(),
        }
    }
}

/// The instance whose role an attribute tells, and its group.
fn instance_of(attribute: &str) -> Option<(&str, GroupId)> {
    let instance = attribute.strip_prefix(ROLE)?;
    Some((instance, GroupId::new(group_of(instance)?)))
}
