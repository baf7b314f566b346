//! An exhaustively checked model of changes to the membership and the lease duration while a node
//! serves (docs/internals/safety.md, rule 9, and docs/internals/model.md).
//!
//! `lease_model` has fixed voters, and splits rules 1 to 8 into small steps. Here, those rules are
//! atomic steps, and the log also changes the electorate: a fourth machine joins, the arbiter
//! leaves, the two nodes become a pair (rule 12), the lease duration changes, or the arbiter's
//! machine is replaced while the old one keeps acknowledging. Node A owns the
//! group, and B takes over if A is concluded lost.

#![allow(clippy::disallowed_types, reason = "the test prints the duration of the search")]

mod log;

use std::time::Instant;

use stateright::{Checker as _, Model, Property};

use self::log::{Entry, LogState, MembershipPhase};

/// A machine: A, B, the leaving arbiter, or the joining arbiter.
type Id = usize;
const A: Id = 0;
const B: Id = 1;
const LEAVING: Id = 2;
const JOINING: Id = 3;
/// The number of machines that may own the group.
const NODES: usize = 2;
const MACHINES: usize = 4;
/// The maximum number of entries in any configuration.
const ENTRIES: usize = 5;
/// The longest lease in ticks. All older acknowledgments are equivalent.
const TICKS_MAX: u8 = 2;

/// A part of rule 9 that the model can disable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    /// A change is settled once the owner's gate reflects it. Disabled: at any time.
    OwnerFollows,
    /// When the voters change, the lease is recomputed from their acknowledgments. Disabled: the
    /// old lease remains.
    Recount,
    /// The BPF programs get the electorate before the gate index is published. Disabled: some time
    /// afterward.
    ElectorateFirst,
    /// A new lease duration counts as a conclusion about every voter. Disabled: earlier promises
    /// still count.
    LeaseConcludes,
    /// A new lease duration leaves the floors as they were. Disabled: it forgets them.
    LeaseKeepsFloors,
    /// Holds use the longer lease until the change is settled. Disabled: they use the new one
    /// immediately.
    LongerHold,
    /// Once the third voter vacates, its promises no longer count. Disabled: they count until the
    /// change is settled.
    VacateEndsRounds,
    /// A node closes the gate of a lost group before it renews its own lease. Disabled: in any
    /// order.
    CloseFirst,
    /// A node ignores the acknowledgments of a replaced machine. Disabled: it counts them.
    IgnoreReplaced,
    /// A new machine starts once the owner's gate reflects the replacement. Disabled: immediately.
    RetireFirst,
}

/// The initial state and the limits of a run.
#[derive(Clone, Copy, Debug)]
struct Bounds {
    name: &'static str,
    entries: u8,
    /// Whether the fourth machine was admitted, and the voters change. Otherwise, the lease
    /// duration changes, or the arbiter vacates if both durations are equal.
    voters: bool,
    /// The initial and the new lease duration, in ticks.
    leases: (u8, u8),
    /// Whether B also obtains a lease before it owns the group, as a real node does. This
    /// multiplies the states by ten.
    early: bool,
    /// Whether the arbiter's machine is replaced, instead of vacating.
    replaces: bool,
}

const VOTERS: Bounds =
    Bounds { name: "voters", entries: 5, voters: true, leases: (1, 1), early: false, replaces: false };
const LONGER: Bounds =
    Bounds { name: "a longer lease", entries: 3, voters: false, leases: (1, 2), early: true, replaces: false };
const SHORTER: Bounds =
    Bounds { name: "a shorter lease", entries: 3, voters: false, leases: (2, 1), early: true, replaces: false };
const PAIR: Bounds =
    Bounds { name: "three to two", entries: 3, voters: false, leases: (1, 1), early: true, replaces: false };

const REPLACE: Bounds = Bounds { name: "a new machine", entries: 4, replaces: true, ..PAIR };

/// The kernel state of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Gate {
    open: bool,
    /// The gate index.
    index: u8,
    /// The index of the entry whose voters and duration the lease is based on.
    counts_by: u8,
    /// What remains of a lease from the previous voters, if [`Rule::Recount`] is disabled.
    kept: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct State {
    head: u8,
    /// The state after each entry. States that no machine needs any longer are blank.
    log: [LogState; ENTRIES + 1],
    applied: [u8; MACHINES],
    /// The voters whose floor for A is infinite, as a bit mask.
    raised: u8,
    /// The voters that have promised since the last conclusion about A. Earlier promises would be
    /// rejected, so they are not kept.
    promised: u8,
    /// The ticks since each voter last acknowledged each node.
    age: [[u8; MACHINES]; NODES],
    /// The ticks since the arbiter's old machine last acknowledged A. The new one does not know this.
    old_age: u8,
    /// The ticks since the barrier of the arbiter's machine, from which its hold counts (rule 5).
    barrier_age: u8,
    /// Whether the old machine's floor for A was finite when it was replaced.
    old_acknowledges: bool,
    gates: [Gate; NODES],
    /// The step of a change that a leader has seen in the owner's gate index. It may be settled at
    /// any time from now on.
    followed: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Tick,
    /// The node sends a heartbeat, and receives the voter's acknowledgment.
    Renew(Id, Id),
    /// The voter's hold has expired, so it raises its floor for A and promises.
    Promise(Id),
    /// The arbiter's old machine acknowledges A.
    RenewByOld,
    Apply(Id),
    /// The node's gate catches up with what its agent has applied.
    Gate(Id),
    /// The node's BPF programs get the electorate late, if [`Rule::ElectorateFirst`] is disabled.
    SetElectorate(Id),
    /// They get it before the gate is set, if [`Rule::CloseFirst`] is disabled.
    SetElectorateEarly(Id),
    Commit(Entry),
}

#[derive(Clone, Copy, Debug)]
struct Change {
    bounds: Bounds,
    off: Option<Rule>,
}

impl State {
    fn initial(bounds: &Bounds) -> Self {
        let lease = bounds.leases.0;
        let first = if bounds.voters {
            LogState {
                voters: 0b1111,
                changing_voter: Some((JOINING, MembershipPhase::Joins)),
                before: lease,
                lease,
                ..LogState::default()
            }
        } else {
            LogState { voters: 0b0111, lease, ..LogState::default() }
        };
        let mut log = [LogState::default(); ENTRIES + 1];
        log[0] = first;
        let gate = Gate::default();
        Self {
            head: 0,
            log,
            applied: [0; MACHINES],
            raised: 0,
            promised: 0,
            age: [[TICKS_MAX; MACHINES]; NODES],
            old_age: TICKS_MAX,
            barrier_age: TICKS_MAX,
            old_acknowledges: false,
            gates: [Gate { open: true, ..gate }, gate],
            followed: 0,
        }
    }

    fn committed(&self) -> &LogState {
        &self.log[usize::from(self.head)]
    }

    fn view(&self, machine: Id) -> &LogState {
        &self.log[usize::from(self.applied[machine])]
    }

    /// Returns the remaining lease of a node, counted from the newest time that a majority has
    /// acknowledged.
    fn lease(&self, node: Id) -> u8 {
        let gate = &self.gates[node];
        let by = &self.log[usize::from(gate.counts_by)];
        if by.pair {
            return by.lease;
        }
        let electorate = by.electorate();
        let age =
            |v: Id| if (node, v) == (A, LEAVING) { self.age[node][v].min(self.old_age) } else { self.age[node][v] };
        let mut ages: Vec<u8> = (0..MACHINES).filter(|v| *v != node && electorate & 1 << v != 0).map(age).collect();
        ages.sort_unstable();
        // The node counts itself.
        let age = ages.get(by.majority() - 2).copied().unwrap_or(TICKS_MAX);
        by.lease.saturating_sub(age).max(gate.kept)
    }

    fn serves(&self, node: Id) -> bool {
        self.gates[node].open && self.lease(node) > 0
    }

    fn renews(&self, voter: Id, node: Id, bounds: &Bounds) -> bool {
        let view = self.view(voter);
        let raised = node == A && self.raised & 1 << voter != 0;
        // A machine that has applied its own removal acknowledges no node.
        let earns = self.gates[node].open || (bounds.early && node == B);
        earns && view.has(voter) && !raised && self.gates[node].index >= view.floor[node]
    }

    fn set_gate(&mut self, node: Id, off: Option<Rule>) {
        let (index, open) = (self.applied[node], self.view(node).owner == node);
        self.gates[node] = Gate { open, index, ..self.gates[node] };
        if off != Some(Rule::ElectorateFirst) {
            self.set_electorate(node, off);
        }
    }

    fn set_electorate(&mut self, node: Id, off: Option<Rule>) {
        if off == Some(Rule::Recount) {
            self.gates[node].kept = self.lease(node);
        }
        self.gates[node].counts_by = self.gates[node].index;
    }

    /// Records what a leader can observe, and clears what can no longer affect anything.
    fn normalize(&mut self, bounds: &Bounds) {
        for machine in 0..MACHINES {
            let view = *self.view(machine);
            if view.has(machine) && view.before != 0 && self.gates[view.owner].index >= view.change {
                self.followed = self.followed.max(view.change);
            }
        }
        for node in 0..NODES {
            let idle = !self.gates[node].open && self.committed().owner != node;
            if idle && !(bounds.early && node == B) {
                self.age[node] = [TICKS_MAX; MACHINES];
                self.gates[node].kept = 0;
            }
        }
        if self.committed().owner != A {
            // There will be no further conclusion.
            self.promised = 0;
        }
        let counted = self.gates.iter().map(|gate| gate.counts_by);
        let needed = self.applied.iter().copied().chain(counted).min().unwrap_or(0);
        self.log[..usize::from(needed)].fill(LogState::default());
    }
}

impl Model for Change {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::initial(&self.bounds)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.push(Action::Tick);
        for machine in 0..if self.bounds.voters { MACHINES } else { JOINING } {
            if state.applied[machine] < state.head {
                actions.push(Action::Apply(machine));
            }
            let log = state.committed();
            if machine == LEAVING && log.replaced && log.before != 0 && self.off != Some(Rule::RetireFirst) {
                continue;
            }
            let view = state.view(machine);
            let hold = if self.off == Some(Rule::LongerHold) { view.lease } else { view.longest_lease() };
            let held = state.age[A][machine].min(if machine == LEAVING { state.barrier_age } else { TICKS_MAX });
            if machine != A && view.owner == A && view.has(machine) && held >= hold {
                actions.push(Action::Promise(machine));
            }
            let renewed = (0..NODES).filter(|node| *node != machine && state.renews(machine, *node, &self.bounds));
            actions.extend(renewed.map(|node| Action::Renew(machine, node)));
        }
        for node in 0..NODES {
            let gate = &state.gates[node];
            if gate.index < state.applied[node] {
                actions.push(Action::Gate(node));
                actions.extend((self.off == Some(Rule::CloseFirst)).then_some(Action::SetElectorateEarly(node)));
            }
            if gate.counts_by < gate.index {
                actions.push(Action::SetElectorate(node));
            }
        }
        let knows = state.log[usize::from(state.gates[A].counts_by)].replaced && self.off != Some(Rule::IgnoreReplaced);
        if state.committed().replaced && state.old_acknowledges && !knows {
            actions.push(Action::RenewByOld);
        }
        if state.head < self.bounds.entries {
            let entries =
                [Entry::Both, Entry::Remove(LEAVING), Entry::Lease(self.bounds.leases.1), Entry::Settled, Entry::Lost];
            actions.extend(entries.map(Action::Commit));
            if !self.bounds.voters && self.bounds.leases.0 == self.bounds.leases.1 {
                actions.push(Action::Commit(if self.bounds.replaces { Entry::Replace } else { Entry::Vacate }));
            }
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut next = *last;
        match action {
            Action::RenewByOld => next.old_age = 0,
            Action::Tick => {
                next.old_age = TICKS_MAX.min(next.old_age + 1);
                next.barrier_age = TICKS_MAX.min(next.barrier_age + 1);
                next.age.as_flattened_mut().iter_mut().for_each(|age| *age = TICKS_MAX.min(*age + 1));
                next.gates.iter_mut().for_each(|gate| gate.kept = gate.kept.saturating_sub(1));
            }
            Action::Renew(voter, node) => next.age[node][voter] = 0,
            Action::Promise(voter) => {
                next.raised |= 1 << voter;
                if next.view(voter).concluded[A] == next.committed().concluded[A] {
                    next.promised |= 1 << voter;
                }
            }
            Action::Apply(machine) => {
                let before = next.view(machine).concluded[A];
                next.applied[machine] += 1;
                if next.view(machine).concluded[A] != before {
                    next.raised &= !(1 << machine);
                }
            }
            Action::Gate(node) => next.set_gate(node, self.off),
            Action::SetElectorate(node) => next.set_electorate(node, self.off),
            Action::SetElectorateEarly(node) => next.gates[node].counts_by = next.applied[node],
            Action::Commit(entry) => {
                let settles = next.committed().pair
                    || next.followed == next.committed().change
                    || self.off == Some(Rule::OwnerFollows);
                if entry == Entry::Settled && !settles {
                    return None;
                }
                let index = next.head + 1;
                let state = next.committed().apply(index, entry, next.promised, self.off)?;
                if state.concluded[A] != next.committed().concluded[A] {
                    next.promised = 0;
                }
                if entry == Entry::Replace {
                    next.old_acknowledges = next.renews(LEAVING, A, &self.bounds);
                    next.promised &= !(1 << LEAVING);
                }
                let starts = if self.off == Some(Rule::RetireFirst) { Entry::Replace } else { Entry::Settled };
                if state.replaced && entry == starts {
                    // The new machine has applied its barrier.
                    (next.applied[LEAVING], next.barrier_age) = (index, 0);
                    next.raised &= !(1 << LEAVING);
                }
                next.head = index;
                next.log[usize::from(index)] = state;
            }
        }
        next.normalize(&self.bounds);
        (next != *last).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let never_two = Property::always(NEVER_TWO, |_: &Self, s: &State| !(s.serves(A) && s.serves(B)));
        if self.off.is_some() {
            return vec![never_two];
        }
        vec![
            never_two,
            Property::sometimes(REPLACED, |model: &Self, s: &State| {
                (!model.bounds.voters || !s.committed().has(LEAVING)) && s.committed().is_changed() && s.serves(A)
            }),
            Property::sometimes(TAKEN_OVER, |_, s: &State| s.committed().is_changed() && s.serves(B)),
            Property::sometimes(KEEPS_SERVING, |_, s: &State| {
                s.committed().is_changed() && s.serves(A) && s.gates[A].index == s.head
            }),
        ]
    }
}

/// The names of the invariant, and of the properties that show that the model makes progress.
const NEVER_TWO: &str = "never two nodes serve";
const REPLACED: &str = "the first owner serves when all changes are made";
const TAKEN_OVER: &str = "the other node serves after the change";
const KEEPS_SERVING: &str = "the first owner serves after the change";

#[test]
fn never_two_while_voters_and_lease_change() {
    explore([VOTERS, LONGER, SHORTER, PAIR, REPLACE]);
}

#[test]
#[ignore = "14 million states take minutes"]
fn never_two_while_voters_change_and_both_earn_leases() {
    explore([Bounds { name: "voters, early", early: true, ..VOTERS }]);
}

fn explore<const N: usize>(all: [Bounds; N]) {
    for bounds in all {
        let start = Instant::now();
        let checker = Change { bounds, off: None }.checker().threads(2).spawn_bfs().join();
        println!(
            "{:<16} {:>8} states, {:>9} steps between them, {:>2} deep, {:.1} s",
            bounds.name,
            checker.unique_state_count(),
            checker.state_count(),
            checker.max_depth(),
            start.elapsed().as_secs_f64()
        );
        if let Some(path) = checker.discovery(NEVER_TWO) {
            panic!(
                "{}: two nodes serve after {:#?}\nat {:#?}",
                bounds.name,
                path.clone().into_actions(),
                path.last_state()
            );
        }
        assert!(checker.is_done(), "{}: not explored to the end", bounds.name);
        checker.assert_any_discovery(REPLACED);
        checker.assert_any_discovery(TAKEN_OVER);
        checker.assert_any_discovery(KEEPS_SERVING);
    }
}

/// Disables one part of the rule, and expects two nodes to serve.
fn break_without(rule: Rule, bounds: Bounds) {
    let checker = Change { bounds, off: Some(rule) }.checker().threads(2).spawn_bfs().join();
    let path = checker.discovery(NEVER_TWO).expect("without this rule two nodes must be able to serve");
    let actions = path.into_actions();
    println!("without {rule:?}: two nodes serve after {} steps ({})\n  {actions:?}", actions.len(), bounds.name);
}

#[test]
fn two_without_waiting_for_the_owners_gate() {
    break_without(Rule::OwnerFollows, VOTERS);
}

#[test]
fn two_without_recomputing_the_lease() {
    break_without(Rule::Recount, VOTERS);
}

#[test]
fn two_without_setting_the_electorate_first() {
    break_without(Rule::ElectorateFirst, VOTERS);
}

#[test]
fn two_without_a_conclusion_by_another_lease() {
    break_without(Rule::LeaseConcludes, LONGER);
}

#[test]
fn two_without_the_floors_from_before_another_lease() {
    break_without(Rule::LeaseKeepsFloors, LONGER);
}

#[test]
fn two_without_holds_for_the_longer_lease() {
    break_without(Rule::LongerHold, SHORTER);
}

#[test]
fn two_without_an_end_of_rounds_when_the_third_voter_vacates() {
    break_without(Rule::VacateEndsRounds, PAIR);
}

#[test]
fn two_without_closing_before_a_node_keeps_its_own_lease() {
    break_without(Rule::CloseFirst, PAIR);
}

#[test]
fn two_without_ignoring_a_replaced_machine() {
    break_without(Rule::IgnoreReplaced, REPLACE);
}

#[test]
fn two_without_retiring_the_old_machine_first() {
    break_without(Rule::RetireFirst, REPLACE);
}
