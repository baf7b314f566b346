//! A replica on each node, as DRBD has them: the writer waits for all that are connected, and goes on without one only when the log
//! says that the node cannot have the group.
//!
//! Asserted: whoever writes has every write that was ever acknowledged.

use baton_node::{GroupEvent, Input};
use std::collections::BTreeSet;

use baton_cluster::{
    ids::{Index, Role, VoterId},
    storage_requests::StorageRequest,
};

use super::{Client, Kind, PendingQuery, Storage};
use crate::{
    agent::{Agent, Stimulus},
    world::{Event, World},
};

/// In a thousand: how often a connection breaks between two writes while there are faults, and how often a broken one heals.
const BREAKS: u64 = 30;
const HEALS: u64 = 200;

/// All replicas, by the position of their machine.
pub(super) struct Replicas {
    /// How many writes each has.
    written: Vec<u64>,
    /// How many were acknowledged.
    acknowledged: u64,
    /// Connections that are broken.
    broken: BTreeSet<(usize, usize)>,
    /// Who takes nothing from whom, because it has fenced it.
    refuses: BTreeSet<(usize, usize)>,
}

/// A writer's connection to another replica.
#[derive(Debug, Default)]
pub(super) struct Peer {
    /// Grows each time that it is whole again.
    connection: u64,
    /// The log said that the node cannot have the group: the writer goes on without it.
    alone: bool,
    /// The run of the agent that was asked, and has not answered.
    asked: Option<u64>,
}

impl Replicas {
    pub(super) fn new(machines: usize) -> Self {
        let written = vec![0; machines];
        Self { written, acknowledged: 0, broken: BTreeSet::new(), refuses: BTreeSet::new() }
    }

    pub(super) fn disconnect(&mut self, by: usize, from: usize) {
        self.refuses.insert((by, from));
    }

    pub(super) fn connect(&mut self, stopped: usize) {
        self.refuses.retain(|(_, from)| *from != stopped);
    }

    fn are_connected(&self, a: usize, b: usize) -> bool {
        let cut = |set: &BTreeSet<(usize, usize)>| set.contains(&(a, b)) || set.contains(&(b, a));
        !cut(&self.broken) && !cut(&self.refuses)
    }
}

impl Storage {
    /// Whether the writer may go on without a replica. An answer about an earlier connection says nothing of this one.
    pub(super) fn record_outdate_reply(&mut self, writer: usize, peer: usize, connection: u64, yes: bool) {
        let peer = self.writers.get_mut(&writer).and_then(|client| client.peers.get_mut(&peer));
        if let Some(peer) = peer {
            peer.asked = None;
            peer.alone |= yes && peer.connection == connection;
        }
    }
}

impl World {
    /// Whoever has the storage open tries to write, and connections break and heal.
    pub fn write(&mut self) {
        let next = self.now + self.timing.hold_ns() / 4;
        let calm = self.faults_ended;
        let Some(mut storage) = self.storage.take_if(|s| s.kind == Kind::Replicated) else { return };
        let writers: Vec<usize> = storage.writers.keys().copied().collect();
        // A node takes the connection up again when it has lost the group itself, or writes and the other does not.
        storage.replicas.refuses.retain(|(by, from)| {
            let writes = |at: &usize| writers.contains(at);
            self.may_own(*by) && (!writes(by) || writes(from))
        });
        let nodes: Vec<usize> =
            self.voters.iter().filter(|(_, r)| *r == Role::Node).map(|(v, _)| Self::position(*v)).collect();
        for (i, &a) in nodes.iter().enumerate() {
            for &b in &nodes[i + 1..] {
                if calm || storage.random.per_mille(HEALS) {
                    storage.replicas.broken.remove(&(a, b));
                } else if storage.random.per_mille(BREAKS) {
                    storage.replicas.broken.insert((a, b));
                }
            }
        }
        for writer in writers {
            let runs = |at: usize| self.machines.get(at).is_some_and(|m| m.powered && !m.stalled);
            if runs(writer) && !self.machines[writer].paused {
                let peers: Vec<usize> = nodes.iter().copied().filter(|peer| *peer != writer).collect();
                self.write_on(&mut storage, writer, &peers);
            }
        }
        self.storage = Some(storage);
        self.queue.push(next, Event::Write);
    }

    /// The log is about to hear that a replica has caught up: often the connection breaks just then.
    pub fn break_replica(&mut self, writer: usize, replica: VoterId) {
        let calm = self.faults_ended;
        if let Some(storage) = self.storage.as_mut().filter(|_| !calm)
            && storage.random.per_mille(500)
        {
            let other = Self::position(replica);
            storage.replicas.broken.insert((writer.min(other), writer.max(other)));
        }
    }

    /// Whether an agent owns the group as far as it knows, or nobody can tell.
    fn may_own(&self, at: usize) -> bool {
        let agent = self.machines.get(at).and_then(|machine| machine.agent.as_ref());
        let group =
            |agent: &Agent| agent.node.core().state().groups.get(&self.group_ids[super::SLOT]).and_then(|g| g.owner);
        agent.is_none_or(|agent| group(agent) == Some(Self::voter(at)))
    }

    fn write_on(&mut self, storage: &mut Storage, writer: usize, peers: &[usize]) {
        let Some(Client { number, peers: mut known }) = storage.writers.remove(&writer) else { return };
        let (mut frozen, mut in_sync) = (false, Vec::new());
        for &at in peers {
            let peer = known.entry(at).or_default();
            let replicas = &mut storage.replicas;
            let listens = self.machines.get(at).is_some_and(|m| m.powered && !m.stalled)
                && replicas.are_connected(writer, at)
                && !storage.writers.contains_key(&at);
            if listens && replicas.written[at] < replicas.written[writer] && storage.random.per_mille(500) {
                replicas.written[at] = replicas.written[writer];
            }
            if listens && replicas.written[at] == replicas.written[writer] {
                if peer.alone || peer.asked.is_some() {
                    *peer = Peer { connection: peer.connection + 1, ..Peer::default() };
                }
                in_sync.push(at);
            } else if !peer.alone {
                frozen = true;
                self.request_outdate(writer, at, peer);
            }
        }
        if !frozen {
            let replicas = &mut storage.replicas;
            if replicas.written[writer] != replicas.acknowledged {
                let (has, all) = (replicas.written[writer], replicas.acknowledged);
                let what = format!("lost writes: voter {} writes to a replica with {has} of {all} writes", writer + 1);
                self.checker.record_violation(self.now, what);
            }
            replicas.acknowledged += 1;
            for at in in_sync.iter().chain([&writer]) {
                replicas.written[*at] = replicas.acknowledged;
            }
        }
        storage.writers.insert(writer, Client { number, peers: known });
        for at in in_sync {
            self.report_caught_up(storage, writer, at);
        }
    }

    /// The writer's connection broke: its driver has a helper ask the agent.
    fn request_outdate(&mut self, writer: usize, at: usize, peer: &mut Peer) {
        let Some(machine) = self.machines.get_mut(writer) else { return };
        let generation = machine.generation;
        if peer.asked == Some(generation) || machine.agent.is_none() {
            return;
        }
        peer.asked = Some(generation);
        let ask = StorageRequest::Outdate { replica: Self::voter(at) };
        let item = Stimulus::StorageRequest(ask, PendingQuery::Alone(at, peer.connection));
        self.queue.push(self.now, Event::Deliver(writer, Box::new(item)));
    }

    /// The executor sees that a replica has all writes, which the log calls outdated; the core hears of it later.
    fn report_caught_up(&mut self, storage: &mut Storage, writer: usize, at: usize) {
        let agent = self.machines.get(writer).and_then(|machine| machine.agent.as_ref());
        let known = agent.and_then(|agent| agent.node.core().state().storage.get(&self.group_ids[super::SLOT]));
        let since: Option<Index> = known.and_then(|s| s.outdated.get(&Self::voter(at)).copied());
        if let Some(since) = since {
            let slow = if self.faults_ended { 1_000_000 } else { 3 * self.timing.hold_ns() };
            let later = self.now + storage.random.spread(10_000, slow);
            let item = Stimulus::Input(Input::Group(
                self.group_ids[super::SLOT].clone(),
                GroupEvent::CaughtUp(Self::voter(at), since),
            ));
            self.queue.push(later, Event::Deliver(writer, Box::new(item)));
        }
    }

    fn voter(position: usize) -> VoterId {
        VoterId(u8::try_from(position + 1).unwrap_or(0))
    }
}
