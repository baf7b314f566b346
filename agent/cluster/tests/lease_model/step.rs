//! The effect of each action.

use super::bounds::Bounds;
use super::facts::Fact;
use super::log::{Id, Movement, NODES};
use super::model::{Action, Lease};
use super::rules::Rule;
use super::state::{Handling, INFINITE, State};

pub fn step(state: &mut State, model: &Lease, action: Action) {
    match action {
        Action::Tick(missed) => tick(state, model, missed),
        Action::Check(voter, node, age) => {
            let index = if age == 0 { index_in_heartbeat(state, model, node) } else { state.nodes[node].earlier_index };
            if floor_passes(state, model, voter, node, index) {
                let (voter, node) = (voter as u8, node as u8);
                state.handling = Some(Handling { voter, node, age, index, half: false });
            }
        }
        Action::Handle => handle(state, model),
        Action::ReceiveAck(node) => {
            let node = &mut state.nodes[node];
            let Some(age) = node.acknowledged.take() else {
                return;
            };
            let left = if model.on(Rule::DepartureStamp) { model.bounds.lease - age } else { model.bounds.lease };
            node.lease = node.lease.max(left);
        }
        Action::Renew(voter, node) => {
            if floor_passes(state, model, voter, node, index_in_heartbeat(state, model, node)) {
                state.voters[voter].since[node] = 0;
                state.nodes[node].lease = model.bounds.lease;
            }
        }
        Action::Apply(machine) => apply(state, model, machine),
        Action::Gate(node) => {
            let right = state.nodes[node].wanted_epoch(state.applied(node), node);
            let drains = state.applied(node).grace && !state.applied(node).owned_by(node);
            if !drains || model.on(Rule::GraceOnlyDrains) {
                state.nodes[node].open = right;
            }
            state.nodes[node].drains = drains;
            state.nodes[node].gate_index = state.voters[node].applied;
        }
        Action::ReadEarly(voter, node) => state.voters[voter].read_early[node] = true,
        Action::Raise(voter, node) => {
            state.voters[voter].promising[node] = true;
            set_floors(state, model, voter);
        }
        Action::Promise(voter, node) => {
            state.voters[voter].promising[node] = true;
            set_floors(state, model, voter);
            let last = state.applied(voter).concluded[node];
            let incarnation = state.voters[voter].incarnation;
            publish(state, model, Fact::Promise { voter: voter as u8, node: node as u8, last, incarnation });
        }
        Action::Release(node) => {
            let epoch = state.applied(node).epoch;
            state.budget.releases -= 1;
            if model.on(Rule::CloseBeforeRelease) {
                state.nodes[node].open = 0;
                state.nodes[node].released = epoch;
            }
            let incarnation = state.voters[node].incarnation;
            publish(state, model, Fact::Release { node: node as u8, epoch, incarnation });
        }
        Action::Divert(node) => {
            if let Some(movement) = state.applied(node).movement {
                if model.on(Rule::CloseBeforeDiverted) {
                    state.nodes[node].open = 0;
                    state.nodes[node].diverted = movement.id;
                }
                let (epoch, incarnation) = (state.applied(node).epoch, state.voters[node].incarnation);
                publish(state, model, Fact::Diverted { id: movement.id, epoch, to: movement.to, incarnation });
            }
        }
        Action::RestartAgent(machine) => {
            state.budget.restarts -= 1;
            restart(state, model, machine);
        }
        Action::RestartHost(machine) => {
            state.budget.restarts -= 1;
            lose_maps(state, model, machine);
            restart(state, model, machine);
        }
        Action::Commit(entry) => {
            if let Some(next) = state.committed().apply(state.head + 1, &entry, model.off) {
                state.budget.spend(&entry);
                state.head += 1;
                state.log[usize::from(state.head)] = next;
                state.facts.prune(&next, model.off);
            }
        }
    }
}

fn tick(state: &mut State, model: &Lease, missed: u8) {
    let Bounds { lease, hold, drift, .. } = model.bounds;
    state.phase = if drift == 0 { 0 } else { (state.phase + 1) % drift };
    for since in state.voters.iter_mut().flat_map(|v| &mut v.since) {
        *since = hold.min(*since + 1);
    }
    for node in (0..NODES).filter(|n| missed & 1 << n == 0) {
        // A heartbeat as old as the lease renews nothing, so it is treated as lost.
        let older = |age: u8| (age + 1 < lease).then_some(age + 1);
        let owner = &mut state.nodes[node];
        owner.lease = owner.lease.saturating_sub(1);
        owner.earlier_index = owner.gate_index;
        owner.acknowledged = owner.acknowledged.and_then(older);
        if let Some(handling) = state.handling.filter(|h| usize::from(h.node) == node) {
            state.handling = older(handling.age).map(|age| Handling { age, ..handling });
        }
    }
}

fn index_in_heartbeat(state: &State, model: &Lease, node: Id) -> u8 {
    if model.on(Rule::HeartbeatCarriesGateIndex) { state.nodes[node].gate_index } else { state.voters[node].applied }
}

fn floor_passes(state: &State, model: &Lease, voter: Id, node: Id, index: u8) -> bool {
    let floor = state.voters[voter].floor[node];
    if model.on(Rule::FloorChecksIndex) { index >= floor } else { floor != INFINITE }
}

/// Runs the program's next step. It exchanges R, and then checks the floor again and replies.
/// Without the rule, the order is reversed.
fn handle(state: &mut State, model: &Lease) {
    let Some(handling) = state.handling else {
        return;
    };
    let (voter, node) = (usize::from(handling.voter), usize::from(handling.node));
    let exchange = handling.half != model.on(Rule::ExchangeBeforeAnswer);
    if exchange {
        state.voters[voter].since[node] = 0;
    } else if !model.on(Rule::SecondFloorCheck) || floor_passes(state, model, voter, node, handling.index) {
        let youngest = state.nodes[node].acknowledged.map_or(handling.age, |age| age.min(handling.age));
        state.nodes[node].acknowledged = Some(youngest);
    }
    state.handling = if handling.half { None } else { Some(Handling { half: true, ..handling }) };
}

fn apply(state: &mut State, model: &Lease, machine: Id) {
    let before = *state.applied(machine);
    let was_past = state.past_barrier(machine, model.off);
    state.voters[machine].applied += 1;
    let after = *state.applied(machine);
    let past = state.past_barrier(machine, model.off);
    let voter = &mut state.voters[machine];
    if past && !was_past && model.on(Rule::HoldAfterBarrier) {
        voter.since = [0; NODES];
    }
    for node in 0..NODES {
        if before.concluded[node] != after.concluded[node] {
            voter.promising[node] = false;
            voter.read_early[node] = false;
        }
    }
    if past {
        set_floors(state, model, machine);
        propose_ready(state, model, machine);
    }
}

/// A target proposes `Ready` as soon as it can. A later proposal is equivalent to a later
/// arrival.
fn propose_ready(state: &mut State, model: &Lease, machine: Id) {
    let (view, incarnation) = (*state.applied(machine), state.voters[machine].incarnation);
    let wanted = |m: &Movement| usize::from(m.to) == machine && !m.ready && m.to_incarnation == incarnation;
    if let Some(movement) = view.movement.filter(wanted) {
        publish(state, model, Fact::Ready { id: movement.id, epoch: view.epoch, to: movement.to, incarnation });
    }
}

fn set_floors(state: &mut State, model: &Lease, machine: Id) {
    let concluded = state.applied(machine).concluded;
    let voter = &mut state.voters[machine];
    for node in (0..NODES).filter(|node| *node != machine) {
        let infinite = voter.promising[node] && model.on(Rule::PromiseRaisesFloor);
        voter.floor[node] = if infinite { INFINITE } else { concluded[node] };
    }
}

/// A reboot loses the kernel maps: the gate, the lease, the floors and R.
fn lose_maps(state: &mut State, model: &Lease, machine: Id) {
    state.handling = state.handling.filter(|h| usize::from(h.voter) != machine);
    let voter = &mut state.voters[machine];
    voter.since = [model.bounds.hold; NODES];
    let floor = if model.on(Rule::FloorAfterRestart) { INFINITE } else { 0 };
    for node in (0..NODES).filter(|node| *node != machine) {
        voter.floor[node] = floor;
    }
    if let Some(owner) = state.nodes.get_mut(machine) {
        owner.lease = 0;
        owner.open = 0;
        owner.drains = false;
        owner.gate_index = 0;
    }
}

fn restart(state: &mut State, model: &Lease, machine: Id) {
    let voter = &mut state.voters[machine];
    voter.promising = [false; NODES];
    voter.read_early = [false; NODES];
    if model.on(Rule::Barrier) {
        voter.incarnation += 1;
    } else {
        // The rest of rule 5 still holds. The floors come from the log, and the holds restart.
        voter.since = [0; NODES];
        set_floors(state, model, machine);
    }
    if let Some(owner) = state.nodes.get_mut(machine) {
        owner.released = 0;
        owner.diverted = 0;
        // The new incarnation ignores acknowledgments for the old one.
        owner.earlier_index = owner.gate_index;
        owner.acknowledged = None;
        state.handling = state.handling.filter(|h| usize::from(h.node) != machine);
    }
}

fn publish(state: &mut State, model: &Lease, fact: Fact) {
    state.facts.insert(fact);
    let head = *state.committed();
    state.facts.prune(&head, model.off);
}
