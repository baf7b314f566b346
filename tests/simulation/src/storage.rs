//! Shared storage, and writers that outlive their lease (docs/internals/safety.md, rule 11).
//!
//! In some layouts, group g0 has storage of some [`Kind`]. The writer is separate from the
//! agent: it continues when the agent is dead, paused or unaware that it has lost the group. It
//! ends only when its machine crashes or the executor stops it. Fences take time and may fail.

mod replicas;
#[cfg(test)]
mod tests;
mod watchdogs;

use baton_node::{GroupEvent, Input};
use std::collections::{BTreeMap, BTreeSet};

use baton_cluster::{
    core::GroupSettings,
    entry::{Tenure, Writer},
    ids::Epoch,
    storage_requests::{StorageRequest, StorageRequestRefused},
};

use super::{
    agent::Process,
    machine::Running,
    mutation::Mutation,
    random::Random,
    world::{Event, Outcome, World},
};

/// The slot of the group with storage.
const SLOT: usize = 0;

/// The kind of storage, which determines how a node is fenced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A shared disk. The fence powers the node off.
    Plain,
    /// A shared disk that identifies its clients. The fence blocklists the clients whose claims are
    /// in the log.
    Named,
    /// A shared disk without a fence device. Each machine's watchdog resets it ([`watchdogs`]).
    Watched,
    /// A replica on each node. The fence cuts the replication link ([`replicas`]).
    Replicated,
}

/// The longest that a stop hangs, and the time after which the group is disowned without stopping.
const HANGS_FOR: u64 = 800_000_000;
const YIELDS_AFTER: u64 = HANGS_FOR / 4;

pub struct Storage {
    random: Random,
    kind: Kind,
    /// The clients that have the storage open, by machine position.
    writers: BTreeMap<usize, Client>,
    /// The number of the last client.
    last: u64,
    /// The clients that a fence has blocklisted, including those that have not begun to write.
    blocklisted: BTreeSet<u64>,
    replicas: replicas::Replicas,
    watchdogs: watchdogs::Watchdogs,
    /// The machines and epochs in which the group was disowned without being stopped.
    disowned: BTreeSet<(usize, Epoch)>,
}

/// The writer on one machine.
#[derive(Debug, Default)]
struct Client {
    number: u64,
    /// The connections to the other machines' replicas.
    peers: BTreeMap<usize, replicas::Peer>,
}

/// A step of a storage operation that an agent has started.
#[derive(Clone, Debug)]
pub enum StorageStep {
    /// The executor opens the storage, and first records a claim in the log if this kind needs one.
    Open(Epoch, Outcome),
    /// The client with this number begins to write.
    Begin(Epoch, Outcome, u64),
    /// A fence completes, successfully or not.
    Fence(Writer, BTreeMap<String, String>, bool),
}

/// A storage request that waits for the log's decision.
#[derive(Clone, Debug)]
pub enum PendingQuery {
    /// Whether a new client may write.
    Claim(Epoch, Outcome, u64),
    /// Whether the writer may continue without a replica, given its position and connection number.
    Alone(usize, u64),
}

impl Storage {
    /// Gives the first group storage. That group is exclusive.
    pub fn of(seed: u64, kind: Kind, machines: usize, groups: &mut [GroupSettings]) -> Self {
        let mut random = Random::new(seed, 6);
        // `Layout` uses the first number of this stream.
        random.draw();
        Self::new(kind, random, machines, &mut groups[SLOT])
    }

    pub const fn kind(&self) -> Kind {
        self.kind
    }

    /// Gives a group a shared disk that is protected only by the machines' watchdogs.
    pub fn watched(seed: u64, machines: usize, group: &mut GroupSettings) -> Self {
        Self::new(Kind::Watched, Random::new(seed, 6), machines, group)
    }

    fn new(kind: Kind, random: Random, machines: usize, group: &mut GroupSettings) -> Self {
        group.storage = true;
        group.disown_after = Some(YIELDS_AFTER);
        Self {
            kind,
            random,
            writers: BTreeMap::new(),
            last: 0,
            blocklisted: BTreeSet::new(),
            replicas: replicas::Replicas::new(machines),
            watchdogs: watchdogs::Watchdogs::default(),
            disowned: BTreeSet::new(),
        }
    }

    /// Returns whether the writes of the machine at a position reach the storage.
    pub fn writes(&self, at: usize) -> bool {
        self.writers.get(&at).is_some_and(|client| !self.blocklisted.contains(&client.number))
    }
}

impl World {
    pub fn has_storage(&self, slot: usize) -> bool {
        slot == SLOT && self.storage.is_some()
    }

    /// Begins to start the group by opening its storage.
    pub fn start_storage(&mut self, position: usize, epoch: Epoch, outcome: Outcome) {
        self.storage_step(position, StorageStep::Open(epoch, outcome), 4 * self.timing.hold_ns());
    }

    /// Begins to fence a node from the storage.
    pub fn fence(&mut self, position: usize, writer: Writer, claims: BTreeMap<String, String>) {
        let faults_ended = self.faults_ended;
        let Some(storage) = self.storage.as_mut() else { return };
        if storage.kind == Kind::Watched {
            // A node that has never claimed an armed watchdog must confirm that it has stopped.
            let (_, bound) = watchdogs::timeouts(self.timing.hold_ns());
            let step = StorageStep::Fence(writer, claims.clone(), !claims.is_empty());
            let generation = self.machines.get(position).map_or(0, |machine| machine.generation);
            self.queue.push(self.now + bound, Event::Storage(position, generation, step));
            return;
        }
        let works = faults_ended || storage.random.per_mille(700);
        self.storage_step(position, StorageStep::Fence(writer, claims, works), 8 * self.timing.hold_ns());
    }

    fn storage_step(&mut self, position: usize, step: StorageStep, slow: u64) {
        let slow = if self.faults_ended { 10_000_000 } else { slow };
        let (Some(storage), Some(machine)) = (self.storage.as_mut(), self.machines.get(position)) else { return };
        let at = self.now + storage.random.spread(50_000, slow);
        self.queue.push(at, Event::Storage(position, machine.generation, step));
    }

    pub fn continue_storage_step(&mut self, position: usize, process: &mut Process, step: StorageStep) {
        let unclaimed = self.mutation == Some(Mutation::StartUnclaimed);
        let Some(storage) = self.storage.as_mut() else { return };
        // The completion of an earlier start in the same epoch may have been mistaken for this
        // one's.
        let begun = match process.running.get(&SLOT) {
            Some(Running::Starting(epoch) | Running::Started(epoch)) => Some(*epoch),
            _ => None,
        };
        match step {
            StorageStep::Open(epoch, _) | StorageStep::Begin(epoch, ..) if begun != Some(epoch) => {}
            // The writer is already running, and is adopted.
            StorageStep::Open(epoch, outcome) if storage.writers.contains_key(&position) => {
                self.finish_later(position, SLOT, epoch, outcome, 0);
            }
            StorageStep::Open(epoch, outcome) => {
                storage.last += 1;
                let client = storage.last;
                if storage.kind == Kind::Watched {
                    storage.watchdogs.arm(position, self.now);
                }
                if !matches!(storage.kind, Kind::Named | Kind::Watched) || unclaimed {
                    self.storage_step(position, StorageStep::Begin(epoch, outcome, client), 4 * self.timing.hold_ns());
                } else {
                    let request = StorageRequest::Claim { resource: "disk".to_owned(), client: client.to_string() };
                    process.request_storage(self, request, PendingQuery::Claim(epoch, outcome, client));
                }
            }
            StorageStep::Begin(epoch, outcome, number) => {
                let client = Client { number, ..Client::default() };
                storage.writers.insert(position, client);
                let other = storage.writers.keys().copied().find(|at| *at != position && storage.writes(*at));
                if let Some(other) = other.filter(|_| storage.kind != Kind::Replicated && storage.writes(position)) {
                    let what = format!(
                        "two writers: voter {} begins to write to the storage of g0 while voter {} does",
                        position + 1,
                        other + 1
                    );
                    self.checker.record_violation(self.now, what);
                }
                self.trace_line(Some(position), || format!("  client {number} begins to write, epoch {epoch}"));
                self.finish_later(position, SLOT, epoch, outcome, 0);
            }
            StorageStep::Fence(writer, claims, works) => {
                let (victim, kind) = (Self::position(writer.node), storage.kind);
                if works && kind != Kind::Watched {
                    storage.blocklisted.extend(claims.values().filter_map(|client| client.parse::<u64>().ok()));
                    storage.replicas.disconnect(position, victim);
                }
                if works && kind == Kind::Plain {
                    self.crash_machine(victim);
                    self.queue.push(self.now + self.timing.hold_ns(), Event::Boot(victim));
                }
                self.trace_line(Some(position), || {
                    format!("  the fence of {writer:?} by its claims {claims:?}: {works}")
                });
                let outcome = if works { Ok("test".to_owned()) } else { Err("the fence failed".to_owned()) };
                process
                    .inbox
                    .push_back(Input::Group(self.group_ids[SLOT].clone(), GroupEvent::Fenced(writer, outcome)));
            }
        }
    }

    /// Handles the response to a storage request.
    pub fn storage_answered(
        &mut self,
        position: usize,
        query: PendingQuery,
        answer: Result<(), StorageRequestRefused>,
    ) {
        match (query, answer) {
            (PendingQuery::Claim(epoch, outcome, client), Ok(())) => {
                self.storage_step(position, StorageStep::Begin(epoch, outcome, client), 4 * self.timing.hold_ns());
            }
            // Without a majority, the executor retries.
            (
                PendingQuery::Claim(epoch, outcome, _),
                Err(StorageRequestRefused::TimedOut | StorageRequestRefused::Busy),
            ) => {
                self.storage_step(position, StorageStep::Open(epoch, outcome), self.timing.hold_ns());
            }
            // The group is lost, and a stop command follows.
            (PendingQuery::Claim(..), Err(_)) => {}
            (PendingQuery::Alone(peer, connection), answer) => {
                if let Some(storage) = self.storage.as_mut() {
                    storage.record_outdate_reply(position, peer, connection, answer.is_ok());
                }
            }
        }
    }

    /// Returns the extra time that a stop takes, because a user of the storage may hang.
    pub fn stop_hangs(&mut self, slot: usize) -> u64 {
        let faults_ended = self.faults_ended;
        let Some(storage) = self.storage.as_mut().filter(|_| slot == SLOT && !faults_ended) else { return 0 };
        let per_mille_rate = if storage.kind == Kind::Watched { 400 } else { 100 };
        if storage.random.per_mille(per_mille_rate) { storage.random.below(HANGS_FOR) } else { 0 }
    }

    /// Records that a machine has released the group without stopping it.
    pub fn disowned(&mut self, by: Tenure) {
        if let Some(storage) = self.storage.as_mut() {
            storage.disowned.insert((Self::position(by.node), by.epoch));
        }
    }

    pub fn has_disowned(&self, position: usize, slot: usize, epoch: Epoch) -> bool {
        slot == SLOT && self.storage.as_ref().is_some_and(|storage| storage.disowned.contains(&(position, epoch)))
    }

    /// Ends a machine's use of the storage.
    pub fn close_storage(&mut self, position: usize) {
        if let Some(storage) = self.storage.as_mut() {
            storage.writers.remove(&position);
            storage.replicas.connect(position);
        }
    }
}
