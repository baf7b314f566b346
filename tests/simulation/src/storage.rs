//! Storage that two nodes can reach, and writers that outlive their lease (docs/internals/safety.md, rule 11).
//!
//! In one world of four, group g0 has storage, of one of four kinds ([`Kind`]). What writes is not the agent: it goes on
//! when the agent is dead, paused or does not know that it lost the group, and ends with its machine, or when the executor has
//! stopped it. Fences take their time, and fail.

mod replicas;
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

/// The group that has it.
const SLOT: usize = 0;

/// What the storage is, and so how a node is kept from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// One disk that everybody reaches: the fence is a switch that takes the node's power.
    Plain,
    /// The same, but it knows its clients by their numbers: the fence shuts out those whose claims are in the log.
    Named,
    /// One disk that everybody reaches, and no switch: each machine's own watchdog resets it ([`watchdogs`]).
    Watched,
    /// A replica on each node: the fence cuts the connection ([`replicas`]).
    Replicated,
}

/// A stop that hangs takes so long at most, and after this time the group is given up without it.
const HANGS_FOR: u64 = 800_000_000;
const YIELDS_AFTER: u64 = HANGS_FOR / 4;

/// The storage of a world.
pub struct Storage {
    random: Random,
    kind: Kind,
    /// Who has it open, by the position of the machine.
    writers: BTreeMap<usize, Client>,
    /// The number of the last client.
    last: u64,
    /// Clients that a fence has shut out, also those that write only later.
    blocklisted: BTreeSet<u64>,
    replicas: replicas::Replicas,
    watchdogs: watchdogs::Watchdogs,
    /// The epochs in which the group was given up without being stopped, with the machine.
    disowned: BTreeSet<(usize, Epoch)>,
}

/// What writes on a machine.
#[derive(Debug, Default)]
struct Client {
    number: u64,
    /// How it gets on with the replicas of the others.
    peers: BTreeMap<usize, replicas::Peer>,
}

/// What happens to storage because an agent wants it.
#[derive(Clone, Debug)]
pub enum StorageStep {
    /// The executor comes to the group's storage: it asks the log, where that is the way.
    Open(Epoch, Outcome),
    /// What the executor has started begins to write.
    Begin(Epoch, Outcome, u64),
    /// A fence is through.
    Fence(Writer, BTreeMap<String, String>, bool),
}

/// What an agent has asked the log.
#[derive(Clone, Debug)]
pub enum PendingQuery {
    /// Whether a client that is about to begin may write.
    Claim(Epoch, Outcome, u64),
    /// Whether the writer may go on without a node's replica; the connection to it is the one of this number.
    Alone(usize, u64),
}

impl Storage {
    /// That of a seed, if it has any: its group must not run twice.
    pub fn of(seed: u64, machines: usize, groups: &mut [GroupSettings]) -> Option<Self> {
        let group = groups.get_mut(SLOT).filter(|g| seed % 4 == 1 && g.exclusive_stop_timeout.is_some())?;
        group.storage = true;
        group.disown_after = Some(YIELDS_AFTER);
        let mut random = Random::new(seed, 6);
        let kind = match [Kind::Plain, Kind::Named, Kind::Replicated, Kind::Replicated][random.index(4)] {
            // Two machines have no lease by which their watchdogs could be fed.
            Kind::Plain | Kind::Named if seed % 8 == 1 && machines > 2 => Kind::Watched,
            kind => kind,
        };
        Some(Self {
            kind,
            random,
            writers: BTreeMap::new(),
            last: 0,
            blocklisted: BTreeSet::new(),
            replicas: replicas::Replicas::new(machines),
            watchdogs: watchdogs::Watchdogs::default(),
            disowned: BTreeSet::new(),
        })
    }

    fn writes(&self, at: usize) -> bool {
        self.writers.get(&at).is_some_and(|client| !self.blocklisted.contains(&client.number))
    }
}

impl World {
    /// Whether a group has storage.
    pub fn has_storage(&self, slot: usize) -> bool {
        slot == SLOT && self.storage.is_some()
    }

    /// The executor starts the group: its storage comes first.
    pub fn start_storage(&mut self, position: usize, epoch: Epoch, outcome: Outcome) {
        self.storage_step(position, StorageStep::Open(epoch, outcome), 4 * self.timing.hold_ns());
    }

    /// The core wants a node fenced.
    pub fn fence(&mut self, position: usize, writer: Writer, claims: BTreeMap<String, String>) {
        let calm = self.faults_ended;
        let Some(storage) = self.storage.as_mut() else { return };
        if storage.kind == Kind::Watched {
            // Whoever never said that it is armed has to speak for itself.
            let (_, bound) = watchdogs::timeouts(self.timing.hold_ns());
            let step = StorageStep::Fence(writer, claims.clone(), !claims.is_empty());
            let generation = self.machines.get(position).map_or(0, |machine| machine.generation);
            self.queue.push(self.now + bound, Event::Storage(position, generation, step));
            return;
        }
        let works = calm || storage.random.per_mille(700);
        self.storage_step(position, StorageStep::Fence(writer, claims, works), 8 * self.timing.hold_ns());
    }

    fn storage_step(&mut self, position: usize, step: StorageStep, slow: u64) {
        let slow = if self.faults_ended { 10_000_000 } else { slow };
        let (Some(storage), Some(machine)) = (self.storage.as_mut(), self.machines.get(position)) else { return };
        let at = self.now + storage.random.spread(50_000, slow);
        self.queue.push(at, Event::Storage(position, machine.generation, step));
    }

    /// The agent's part of it goes on.
    pub fn continue_storage_step(&mut self, position: usize, process: &mut Process, step: StorageStep) {
        let unclaimed = self.mutation == Some(Mutation::StartUnclaimed);
        let Some(storage) = self.storage.as_mut() else { return };
        // The end of an earlier start in the same epoch may have been taken for that of this one.
        let begun = match process.running.get(&SLOT) {
            Some(Running::Starting(epoch) | Running::Started(epoch)) => Some(*epoch),
            _ => None,
        };
        match step {
            StorageStep::Open(epoch, _) | StorageStep::Begin(epoch, ..) if begun != Some(epoch) => {}
            // It runs already, and is adopted.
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
                    let ask = StorageRequest::Claim { resource: "disk".to_owned(), client: client.to_string() };
                    process.request_storage(self, ask, PendingQuery::Claim(epoch, outcome, client));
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

    /// The log has answered.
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
            // Without a majority the executor asks again.
            (
                PendingQuery::Claim(epoch, outcome, _),
                Err(StorageRequestRefused::TimedOut | StorageRequestRefused::Busy),
            ) => {
                self.storage_step(position, StorageStep::Open(epoch, outcome), self.timing.hold_ns());
            }
            // The group is lost, and the order to stop follows.
            (PendingQuery::Claim(..), Err(_)) => {}
            (PendingQuery::Alone(peer, connection), answer) => {
                if let Some(storage) = self.storage.as_mut() {
                    storage.record_outdate_reply(position, peer, connection, answer.is_ok());
                }
            }
        }
    }

    /// How much longer than usual a stop of the group takes: what uses the storage may hang.
    pub fn stop_hangs(&mut self, slot: usize) -> u64 {
        let calm = self.faults_ended;
        let Some(storage) = self.storage.as_mut().filter(|_| slot == SLOT && !calm) else { return 0 };
        let often = if storage.kind == Kind::Watched { 400 } else { 100 };
        if storage.random.per_mille(often) { storage.random.below(HANGS_FOR) } else { 0 }
    }

    /// A machine gives the group up although it could not stop it.
    pub fn disowned(&mut self, by: Tenure) {
        if let Some(storage) = self.storage.as_mut() {
            storage.disowned.insert((Self::position(by.node), by.epoch));
        }
    }

    /// Whether a machine has given the group up so.
    pub fn has_disowned(&self, position: usize, slot: usize, epoch: Epoch) -> bool {
        slot == SLOT && self.storage.as_ref().is_some_and(|storage| storage.disowned.contains(&(position, epoch)))
    }

    /// Nothing on the machine has the storage open any more.
    pub fn close_storage(&mut self, position: usize) {
        if let Some(storage) = self.storage.as_mut() {
            storage.writers.remove(&position);
            storage.replicas.connect(position);
        }
    }
}
