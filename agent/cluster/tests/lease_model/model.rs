//! The possible actions in each state, and the invariant that at most one node serves.

use stateright::{Model, Property};

use super::bounds::{Bounds, Grain};
use super::facts::Fact;
use super::log::{Entry, Id, MAJORITY, Movement, NODES, VOTERS};
use super::rules::Rule;
use super::state::State;
use super::step::step;

/// The model, with its bounds and the rule that it disables.
#[derive(Clone, Debug)]
pub struct Lease {
    pub bounds: Bounds,
    /// The disabled rule, if any.
    pub off: Option<Rule>,
}

/// An action of one machine, or of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// A tick of time, which the clocks of the machines in the mask miss.
    Tick(u8),
    /// The voter's program receives a heartbeat of the node, with this age on the node's clock, and
    /// checks the floor.
    Check(Id, Id, u8),
    /// The program that is handling a heartbeat takes its next step. It exchanges R, or it checks
    /// the floor again and replies.
    Handle,
    /// An acknowledgment arrives at the node.
    ReceiveAck(Id),
    /// The node sends a heartbeat, and receives the voter's acknowledgment.
    Renew(Id, Id),
    /// The agent applies the next entry.
    Apply(Id),
    /// The node's gate catches up with what its agent has applied.
    Gate(Id),
    /// The voter's agent reads R before it raises the floor, if [`Rule::ReadAfterFloor`] is
    /// disabled.
    ReadEarly(Id, Id),
    /// The voter's hold has expired, so its agent raises the floor for the node to infinity.
    Raise(Id, Id),
    /// The voter's agent reads R again, finds that the hold has still expired, and promises. With
    /// [`Grain::Whole`], this also raises the floor.
    Promise(Id, Id),
    /// The owner closes its gate and proposes its release.
    Release(Id),
    /// The owner closes its gate and proposes that it has diverted.
    Divert(Id),
    /// The agent restarts, and the kernel maps are kept.
    RestartAgent(Id),
    /// The host reboots, and the kernel maps are lost.
    RestartHost(Id),
    /// An entry is committed.
    Commit(Entry),
}

impl Lease {
    /// Whether a rule is enabled.
    pub fn on(&self, rule: Rule) -> bool {
        self.off != Some(rule)
    }

    /// Returns how long a voter waits after its last acknowledgment.
    pub fn hold(&self) -> u8 {
        match self.off {
            Some(Rule::Hold) => 0,
            Some(Rule::HoldCoversDrift) => self.bounds.lease,
            _ => self.bounds.hold,
        }
    }

    fn time(&self, state: &State, actions: &mut Vec<Action>) {
        // Each node's clock may occasionally miss a tick. A voter's clock misses none, because a
        // voter only waits, and a slow one would wait longer.
        let masks = if state.phase + 1 == self.bounds.drift { 1 << NODES } else { 1 };
        actions.extend((0..masks).map(Action::Tick));
    }

    fn heartbeats(&self, state: &State, actions: &mut Vec<Action>) {
        for node in 0..NODES {
            if state.nodes[node].acknowledged.is_some() {
                actions.push(Action::ReceiveAck(node));
            }
            if !state.takes_part(node) || state.handling.is_some() {
                continue;
            }
            for voter in (0..VOTERS).filter(|v| *v != node) {
                match self.bounds.grain {
                    Grain::Fine => actions.extend((0..self.bounds.lease).map(|age| Action::Check(voter, node, age))),
                    Grain::Whole => actions.push(Action::Renew(voter, node)),
                }
            }
        }
        if state.handling.is_some() {
            actions.push(Action::Handle);
        }
    }

    fn agents(&self, state: &State, actions: &mut Vec<Action>) {
        for voter in 0..VOTERS {
            let agent = &state.voters[voter];
            if agent.applied < state.head {
                actions.push(Action::Apply(voter));
            }
            if state.budget.restarts > 0 {
                actions.extend([Action::RestartAgent(voter), Action::RestartHost(voter)]);
            }
            if !state.past_barrier(voter, self.off) {
                continue;
            }
            if state.budget.lost == 0 || state.head == self.bounds.entries {
                continue;
            }
            for node in (0..NODES).filter(|node| *node != voter && state.applied(voter).involves(*node)) {
                let over = agent.since[node] >= self.hold();
                if self.bounds.grain == Grain::Whole {
                    if over && !agent.promising[node] {
                        actions.push(Action::Promise(voter, node));
                    }
                    continue;
                }
                if !self.on(Rule::ReadAfterFloor) && over && !agent.read_early[node] {
                    actions.push(Action::ReadEarly(voter, node));
                }
                let may_go_on = if self.on(Rule::ReadAfterFloor) { over } else { agent.read_early[node] };
                if may_go_on {
                    let step = if agent.promising[node] { Action::Promise } else { Action::Raise };
                    actions.push(step(voter, node));
                }
            }
        }
    }

    fn owners(&self, state: &State, actions: &mut Vec<Action>) {
        for node in 0..NODES {
            let (owner, agent) = (&state.nodes[node], &state.voters[node]);
            if !state.past_barrier(node, self.off) && self.on(Rule::OwnerBarrier) {
                continue;
            }
            let view = state.applied(node);
            if owner.gate_index != agent.applied || owner.open != owner.wanted_epoch(view, node) {
                actions.push(Action::Gate(node));
            }
            if state.budget.releases > 0 && view.owned_by(node) && owner.released != view.epoch {
                actions.push(Action::Release(node));
            }
            let may_divert = |m: &Movement| {
                m.ready && m.from_incarnation == agent.incarnation && owner.diverted != m.id && view.owned_by(node)
            };
            if view.movement.as_ref().is_some_and(may_divert) {
                actions.push(Action::Divert(node));
            }
        }
    }

    /// Collects the entries that a current or former leader may have proposed. Each is checked when
    /// it is applied.
    fn entries(&self, state: &State, entries: &mut Vec<Entry>) {
        let head = state.committed();
        for voter in 0..VOTERS {
            let incarnations = head.incarnation[voter] + 1..=state.voters[voter].incarnation;
            entries.extend(incarnations.map(|incarnation| Entry::Barrier { voter, incarnation }));
        }
        for node in 0..NODES {
            let last = head.concluded[node];
            if state.budget.alive > 0 && head.involves(node) {
                entries.push(Entry::Alive { node, last });
            }
            if state.budget.lost > 0 && head.involves(node) {
                self.conclusions(state, node, entries);
            }
            if head.owner == 0 {
                entries.push(Entry::Assign { to: node, epoch: head.epoch });
            } else if state.budget.moves > 0 && !head.owned_by(node) {
                let to_incarnation = head.incarnation[node];
                entries.push(Entry::Prepare { to: node, epoch: head.epoch, to_incarnation });
            }
        }
        if head.grace {
            entries.push(Entry::Drained { epoch: head.epoch });
        }
        if let Some(movement) = head.movement {
            entries.push(Entry::Abandon { id: movement.id, epoch: head.epoch });
        }
        for fact in state.facts.iter() {
            match fact {
                Fact::None | Fact::Promise { .. } => {}
                Fact::Release { node, epoch, incarnation } => {
                    entries.push(Entry::Release { node: node.into(), epoch, incarnation });
                }
                Fact::Ready { id, epoch, to, incarnation } => {
                    entries.push(Entry::Ready { id, epoch, to: to.into(), incarnation });
                }
                Fact::Diverted { id, epoch, to, incarnation } => {
                    entries.push(Entry::Diverted { id, epoch, to: to.into(), incarnation });
                }
            }
        }
    }

    fn conclusions(&self, state: &State, node: Id, entries: &mut Vec<Entry>) {
        let head = state.committed();
        let other = NODES - 1 - node;
        let successors: &[Option<Id>] = if head.owned_by(node) { &[Some(other), None] } else { &[None] };
        let mut add = |last: u8, promised: [Option<(Id, u8)>; MAJORITY]| {
            entries.extend(successors.iter().map(|successor| Entry::Lost {
                node,
                last,
                promised,
                epoch: head.epoch,
                successor: *successor,
                grace: self.bounds.grace,
            }));
        };
        for (voter, last, incarnation) in state.facts.promises(node) {
            if !self.on(Rule::Promise) {
                add(last, [Some((voter, incarnation)), None]);
            }
            for (second, second_last, second_incarnation) in state.facts.promises(node) {
                if voter < second && last == second_last {
                    add(last, [Some((voter, incarnation)), Some((second, second_incarnation))]);
                }
            }
        }
    }
}

impl Model for Lease {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::initial(&self.bounds)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        self.time(state, actions);
        self.heartbeats(state, actions);
        self.agents(state, actions);
        self.owners(state, actions);
        if state.head < self.bounds.entries {
            let mut entries = Vec::new();
            self.entries(state, &mut entries);
            actions.extend(entries.into_iter().map(Action::Commit));
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut next = *last;
        step(&mut next, self, action);
        next.normalize(&self.bounds, self.off);
        (next != *last).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let never_two = Property::always(NEVER_TWO, |_: &Self, s: &State| !(s.serves(0) && s.serves(1)));
        if self.off.is_some() {
            return vec![never_two];
        }
        // These show that the model makes progress: a node takes over, and the first owner can
        // outlast the whole log.
        vec![
            never_two,
            Property::sometimes(RETURNED, |_, s: &State| s.serves(1) && s.nodes[0].drains && s.nodes[0].lease > 0),
            Property::sometimes(TAKEN_OVER, |_, s: &State| s.serves(1)),
            Property::sometimes(OUTLIVES_THE_LOG, |model: &Self, s: &State| {
                s.serves(0) && s.nodes[0].gate_index == model.bounds.entries
            }),
        ]
    }
}

/// The invariant's name.
pub const NEVER_TWO: &str = "never two nodes serve";
/// The name of the first progress property.
pub const TAKEN_OVER: &str = "the other node serves";
/// The name of the second progress property.
pub const OUTLIVES_THE_LOG: &str = "the first owner serves after the last entry";
/// The name of the progress property of a grace period.
pub const RETURNED: &str = "the old owner drains under a new lease while the other node serves";
