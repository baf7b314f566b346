//! A replica on each node, as with DRBD. The writer waits for all connected replicas, and continues
//! without one only after the log has marked it as outdated.
//!
//! The invariant is that the writer's replica has every acknowledged write.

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

/// The probabilities, in permille, that a connection breaks between two writes, and that a broken
/// one recovers.
const BREAKS: u64 = 30;
const HEALS: u64 = 200;

/// All replicas, by machine position.
pub(super) struct Replicas {
    /// The number of writes that each replica has.
    written: Vec<u64>,
    /// The number of acknowledged writes.
    acknowledged: u64,
    broken: BTreeSet<(usize, usize)>,
    /// The pairs in which the first machine has fenced the second, and refuses its writes.
    refuses: BTreeSet<(usize, usize)>,
}

/// A writer's connection to another replica.
#[derive(Debug, Default)]
pub(super) struct Peer {
    /// Increases each time that the connection is restored.
    connection: u64,
    /// The log has marked the replica as outdated, so the writer continues without it.
    alone: bool,
    /// The generation of the agent that has not yet answered the request to outdate the replica.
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
    /// Records whether the writer may continue without a replica. A reply about an earlier
    /// connection grants nothing.
    pub(super) fn record_outdate_reply(&mut self, writer: usize, peer: usize, connection: u64, granted: bool) {
        let peer = self.writers.get_mut(&writer).and_then(|client| client.peers.get_mut(&peer));
        if let Some(peer) = peer {
            peer.asked = None;
            peer.alone |= granted && peer.connection == connection;
        }
    }
}

impl World {
    /// Breaks and restores connections at random, and lets each writer attempt one write.
    pub fn write(&mut self) {
        let next = self.now + self.timing.hold_ns() / 4;
        let faults_ended = self.faults_ended;
        let Some(mut storage) = self.storage.take_if(|s| s.kind == Kind::Replicated) else { return };
        let writers: Vec<usize> = storage.writers.keys().copied().collect();
        // A node reconnects to a fenced peer once it has lost the group, or if it writes and the
        // peer does not.
        storage.replicas.refuses.retain(|(by, from)| {
            let writes = |at: &usize| writers.contains(at);
            self.may_own(*by) && (!writes(by) || writes(from))
        });
        let nodes: Vec<usize> =
            self.voters.iter().filter(|(_, r)| *r == Role::Node).map(|(v, _)| Self::position(*v)).collect();
        for (i, &a) in nodes.iter().enumerate() {
            for &b in &nodes[i + 1..] {
                if faults_ended || storage.random.per_mille(HEALS) {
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

    /// Often breaks a replica's connection just before the log records that it has caught up.
    pub fn break_replica(&mut self, writer: usize, replica: VoterId) {
        let faults_ended = self.faults_ended;
        if let Some(storage) = self.storage.as_mut().filter(|_| !faults_ended)
            && storage.random.per_mille(500)
        {
            let other = Self::position(replica);
            storage.replicas.broken.insert((writer.min(other), writer.max(other)));
        }
    }

    /// Returns whether a machine's agent believes that it owns the group. True if no agent is
    /// running.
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

    /// Asks the agent to outdate a disconnected replica, as DRBD's fence-peer handler does.
    fn request_outdate(&mut self, writer: usize, at: usize, peer: &mut Peer) {
        let Some(machine) = self.machines.get_mut(writer) else { return };
        let generation = machine.generation;
        if peer.asked == Some(generation) || machine.agent.is_none() {
            return;
        }
        peer.asked = Some(generation);
        let request = StorageRequest::Outdate { replica: Self::voter(at) };
        let item = Stimulus::StorageRequest(request, PendingQuery::Alone(at, peer.connection));
        self.queue.push(self.now, Event::Deliver(writer, Box::new(item)));
    }

    /// Reports to the core, after a delay, that an outdated replica has all writes.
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
