//! The state of the model: the log, the sent messages, and each machine's agent, kernel maps, clock
//! and gate.

use super::bounds::Bounds;
use super::facts::Facts;
use super::log::{Entry, Id, LogState, NODES, VOTERS};
use super::rules::Rule;

/// The maximum number of entries in any configuration.
pub const ENTRIES: usize = 7;
/// A floor that no gate index reaches.
pub const INFINITE: u8 = u8::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct State {
    /// The ticks since the clocks could last miss one.
    pub phase: u8,
    /// The index of the last committed entry.
    pub head: u8,
    /// The state after each entry. States that every machine has passed are blank.
    pub log: [LogState; ENTRIES + 1],
    /// Promises and proposals.
    pub facts: Facts,
    /// What the bounds still allow.
    pub budget: Budget,
    /// The heartbeat that a voter's program is handling.
    pub handling: Option<Handling>,
    /// Each machine as a voter.
    pub voters: [Voter; VOTERS],
    /// Each node as an owner.
    pub nodes: [Node; NODES],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Budget {
    /// The remaining conclusions that a node is lost.
    pub lost: u8,
    /// The remaining conclusions that a node is alive.
    pub alive: u8,
    pub restarts: u8,
    pub releases: u8,
    pub moves: u8,
}

impl Budget {
    /// Deducts an applied entry from the budget, which the model never exceeds.
    pub fn spend(&mut self, entry: &Entry) {
        match entry {
            Entry::Lost { .. } => self.lost -= 1,
            Entry::Alive { .. } => self.alive -= 1,
            Entry::Prepare { .. } => self.moves -= 1,
            _ => {}
        }
    }
}

/// A machine as a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Voter {
    /// The running incarnation.
    pub incarnation: u8,
    /// The index that the agent has applied.
    pub applied: u8,
    /// The floor in the kernel's map, for each node.
    pub floor: [u8; NODES],
    /// The ticks since R for each node, capped at the hold.
    pub since: [u8; NODES],
    /// Whether the agent is promising about each node.
    pub promising: [bool; NODES],
    /// Whether the agent found its hold expired before it raised the floor. This is used only if
    /// [`Rule::ReadAfterFloor`] is disabled.
    pub read_early: [bool; NODES],
}

/// A heartbeat in a voter's program, between the two floor checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Handling {
    /// The receiver.
    pub voter: u8,
    /// The sender.
    pub node: u8,
    /// The ticks since the heartbeat was sent, on the sender's clock.
    pub age: u8,
    /// The gate index in the heartbeat.
    pub index: u8,
    /// Whether the first of the two steps (the exchange of R and the reply) is done.
    pub half: bool,
}

/// A node as an owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Node {
    /// The ticks until the lease expires, on the node's own clock.
    pub lease: u8,
    /// The epoch for which the gate is open, or 0 if it is closed.
    pub open: u8,
    /// Whether the gate passes existing connections in a grace period.
    pub drains: bool,
    pub gate_index: u8,
    /// The epoch that this incarnation has released, or 0.
    pub released: u8,
    /// The move that this incarnation has diverted, or 0.
    pub diverted: u8,
    /// The gate index before the last tick of the node's clock, which a heartbeat of age 1 carries.
    pub earlier_index: u8,
    /// The age of the newest heartbeat whose acknowledgment is in flight.
    pub acknowledged: Option<u8>,
}

impl Node {
    /// Returns the epoch for which the gate should be open in a state of the log, or 0 for closed.
    pub fn wanted_epoch(&self, view: &LogState, node: Id) -> u8 {
        let diverted = self.diverted != 0 && view.movement.is_some_and(|m| m.id == self.diverted);
        if view.owned_by(node) && self.released != view.epoch && !diverted { view.epoch } else { 0 }
    }
}

impl State {
    /// All machines are up, and node 0 is the owner with an open gate.
    pub fn initial(bounds: &Bounds) -> Self {
        let voter = Voter {
            incarnation: 0,
            applied: 0,
            floor: [0; NODES],
            since: [bounds.hold; NODES],
            promising: [false; NODES],
            read_early: [false; NODES],
        };
        let node = Node {
            lease: 0,
            open: 0,
            drains: false,
            gate_index: 0,
            released: 0,
            diverted: 0,
            earlier_index: 0,
            acknowledged: None,
        };
        let mut log = [LogState::default(); ENTRIES + 1];
        log[0] = LogState::initial();
        Self {
            phase: 0,
            head: 0,
            log,
            facts: Facts::default(),
            budget: Budget {
                lost: bounds.lost,
                alive: bounds.alive,
                restarts: bounds.restarts,
                releases: bounds.releases,
                moves: bounds.moves,
            },
            handling: None,
            voters: [voter; VOTERS],
            nodes: [Node { open: 1, ..node }, node],
        }
    }

    /// Returns the state after the whole log.
    pub fn committed(&self) -> &LogState {
        &self.log[usize::from(self.head)]
    }

    /// Returns the state that the agent of `machine` has applied.
    pub fn applied(&self, machine: Id) -> &LogState {
        &self.log[usize::from(self.voters[machine].applied)]
    }

    /// Whether the agent of `machine` has applied the barrier of its running incarnation (rule 5).
    pub fn past_barrier(&self, machine: Id, off: Option<Rule>) -> bool {
        off == Some(Rule::Barrier) || self.applied(machine).incarnation[machine] == self.voters[machine].incarnation
    }

    /// Whether `node` accepts new connections now.
    pub fn serves(&self, node: Id) -> bool {
        self.nodes[node].open != 0 && self.nodes[node].lease > 0
    }

    /// Whether the lease of `node` can matter, because its gate is open or some machine sees it as
    /// the owner or a target.
    pub fn takes_part(&self, node: Id) -> bool {
        let passed = usize::from(self.passed());
        self.nodes[node].open != 0
            || self.log[passed..=usize::from(self.head)].iter().any(|s| s.involves(node) || s.grace)
    }

    /// Returns the index that every machine has applied.
    fn passed(&self) -> u8 {
        self.voters.iter().map(|v| v.applied).min().unwrap_or(0)
    }

    /// Clears what can no longer affect anything, so that states that differ only in this count
    /// once.
    pub fn normalize(&mut self, bounds: &Bounds, off: Option<Rule>) {
        if off.is_none() {
            for machine in 0..VOTERS {
                if !self.past_barrier(machine, off) {
                    self.wait_for_barrier(machine, bounds.hold);
                }
            }
        }
        let passed = usize::from(self.passed());
        for blank in &mut self.log[..passed] {
            *blank = LogState::default();
        }
        for node in 0..NODES {
            let ahead = &self.log[usize::from(self.voters[node].applied)..=usize::from(self.head)];
            let owner = &mut self.nodes[node];
            if !ahead.iter().any(|s| s.owned_by(node) && s.epoch == owner.released) {
                owner.released = 0;
            }
            if !ahead.iter().any(|s| s.movement.is_some_and(|m| m.id == owner.diverted)) {
                owner.diverted = 0;
            }
        }
        if self.budget.lost == 0 {
            // There will be no further promises.
            for voter in &mut self.voters {
                voter.since = [bounds.hold; NODES];
            }
        }
        let idle = |n: &Node| n.lease == 0 && n.acknowledged.is_none() && n.earlier_index == n.gate_index;
        let over = |v: &Voter| v.since == [bounds.hold; NODES];
        if self.nodes.iter().all(idle) && self.voters.iter().all(over) && self.handling.is_none() {
            // Ticks alone lead from any phase to any other.
            self.phase = 0;
        }
    }

    /// Skips ahead to the barrier of the running incarnation. Nothing depends on the entries
    /// applied before it, or on R, which is reset there.
    fn wait_for_barrier(&mut self, machine: Id, hold: u8) {
        let voter = &mut self.voters[machine];
        voter.since = [hold; NODES];
        let barrier = self.log[usize::from(voter.applied)..=usize::from(self.head)]
            .iter()
            .take_while(|s| s.incarnation[machine] != voter.incarnation)
            .count();
        voter.applied += barrier as u8 - 1;
    }
}
