//! A model of how voters and lease change while a node serves (docs/internals/safety.md, rule 9), explored to the end (docs/internals/model.md).
//!
//! `lease_model` has fixed voters and takes rules 1 to 8 apart. Here those are whole steps, and the log also changes who counts: a
//! fourth machine comes, the arbiter goes, the two nodes become a pair (rule 12), or the lease gets another length.
//! Node A owns the group; B takes over if A is concluded lost.

#![allow(clippy::disallowed_types, reason = "it says how long a search took")]

use std::time::Instant;

use stateright::{Checker, Model, Property};

/// A machine: A, B, the arbiter that goes, the arbiter that comes.
type Id = usize;
const A: Id = 0;
const B: Id = 1;
const GOES: Id = 2;
const COMES: Id = 3;
/// Those that may own the group.
const NODES: usize = 2;
const MACHINES: usize = 4;
/// The most entries that any configuration allows.
const ENTRIES: usize = 5;
/// The longest lease, in ticks. Older acknowledgements are all alike.
const TICKS_MAX: u8 = 2;

/// A part of rule 9 that the model can leave out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    /// A change is settled when the owner's gate reflects it. Without: at any time.
    OwnerFollows,
    /// When the voters change, the lease is worked out anew from what they acknowledged. Without: it stays.
    Recount,
    /// The kernel side is told by whom the lease counts before the gate index is published. Without: some time after.
    ToldFirst,
    /// Another lease counts as a conclusion about everybody. Without: what was promised for the earlier one counts on.
    LeaseConcludes,
    /// Holds are for the longer lease until the change is settled. Without: for the new one at once.
    LongerHold,
    /// Once the third voter vacates no promise of its counts. Without: it does until the change is settled.
    VacateEndsRounds,
    /// A node closes the gate of what it has lost before it keeps its own lease. Without: in any order.
    CloseFirst,
}

/// What a run begins with, and how much may happen.
#[derive(Clone, Copy, Debug)]
struct Bounds {
    name: &'static str,
    entries: u8,
    /// Whether the fourth machine was admitted, and voters change; otherwise the lease does, or, where that stays, the arbiter vacates.
    voters: bool,
    /// The lease at first and the one that it may become, in ticks.
    leases: (u8, u8),
    /// Whether B earns a lease before it has the group, too, as it does in truth. Ten times as many states.
    early: bool,
}

const VOTERS: Bounds = Bounds { name: "voters", entries: 5, voters: true, leases: (1, 1), early: false };
const LONGER: Bounds = Bounds { name: "a longer lease", entries: 3, voters: false, leases: (1, 2), early: true };
const SHORTER: Bounds = Bounds { name: "a shorter lease", entries: 3, voters: false, leases: (2, 1), early: true };
const PAIR: Bounds = Bounds { name: "three to two", entries: 3, voters: false, leases: (1, 1), early: true };

/// How far a machine is on its way in or out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum MembershipPhase {
    /// It acknowledges, and does not count.
    Joins,
    Comes,
    Leaves,
}

/// The state after a prefix of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Shared {
    owner: Id,
    /// The last conclusion about each node.
    concluded: [u8; NODES],
    /// Who is in the list, by bit.
    voters: u8,
    passing: Option<(Id, MembershipPhase)>,
    lease: u8,
    /// The lease of before the open change; 0 without one.
    before: u8,
    /// The last step of a change.
    change: u8,
    /// Whether A and B are a pair, in which each keeps its own lease.
    pair: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Entry {
    Both,
    Remove(Id),
    Vacate,
    Lease(u8),
    Settled,
    /// A lost its lease, and B has the group.
    Lost,
}

impl Shared {
    fn has(&self, machine: Id) -> bool {
        self.voters & 1 << machine != 0
    }

    /// Whether a change is behind it, and none under way.
    fn is_changed(&self) -> bool {
        self.change != 0 && self.before == 0
    }

    /// Who counts: of the lists with and without the machine that comes or goes, the one with an even number says both.
    fn electorate(&self) -> u8 {
        let Some((machine, passage)) = self.passing else { return self.voters };
        let without = self.voters & !(1 << machine);
        if passage == MembershipPhase::Joins || without.count_ones().is_multiple_of(2) { without } else { self.voters }
    }

    fn majority(&self) -> usize {
        self.electorate().count_ones() as usize / 2 + 1
    }

    fn longest_lease(&self) -> u8 {
        self.lease.max(self.before)
    }

    /// The state after an entry; nothing if it is refused. `promised` are those who promised after the last conclusion about A.
    fn apply(&self, index: u8, entry: Entry, promised: u8, off: Option<Rule>) -> Option<Self> {
        let mut next = Self { change: index, before: self.lease, ..*self };
        let open = self.before != 0;
        match entry {
            Entry::Both => {
                let (machine, _) = self.passing.filter(|(_, passage)| *passage == MembershipPhase::Joins)?;
                next.passing = Some((machine, MembershipPhase::Comes));
            }
            Entry::Remove(machine) => {
                if open || !self.has(machine) || self.voters.count_ones() <= 3 {
                    return None;
                }
                next.passing = Some((machine, MembershipPhase::Leaves));
            }
            Entry::Vacate if self.pair => return None,
            Entry::Vacate if off == Some(Rule::VacateEndsRounds) => next.pair = true,
            Entry::Vacate => {
                next = Self {
                    pair: true,
                    passing: Some((GOES, MembershipPhase::Leaves)),
                    concluded: [index; NODES],
                    ..next
                };
            }
            Entry::Lease(lease) => {
                if open || lease == self.lease {
                    return None;
                }
                next.lease = lease;
                if off != Some(Rule::LeaseConcludes) {
                    next.concluded = [index; NODES];
                }
            }
            Entry::Settled => {
                if !open || matches!(self.passing, Some((_, MembershipPhase::Joins))) {
                    return None;
                }
                if let Some((machine, MembershipPhase::Leaves)) = self.passing {
                    next.voters &= !(1 << machine);
                }
                next = Self { passing: None, before: 0, change: self.change, ..next };
            }
            Entry::Lost => {
                if self.owner != A || (promised & self.electorate()).count_ones() < self.majority() as u32 {
                    return None;
                }
                next = Self { owner: B, ..*self };
                next.concluded[A] = index;
            }
        }
        Some(next)
    }
}

/// A node's kernel side.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Gate {
    open: bool,
    /// The entry that it reflects.
    index: u8,
    /// The entry by whose voters and length the lease counts.
    counts_by: u8,
    /// What is left of a lease that other voters gave ([`Rule::Recount`] left out).
    kept: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct State {
    head: u8,
    /// The state after each entry. Those that nobody needs any more are blank.
    log: [Shared; ENTRIES + 1],
    applied: [u8; MACHINES],
    /// The voters whose floor for A is infinite, by bit.
    raised: u8,
    /// Those who promised after the last conclusion about A. An earlier promise is refused, so it is as good as none.
    promised: u8,
    /// Ticks since a voter last acknowledged a node.
    age: [[u8; MACHINES]; NODES],
    gates: [Gate; NODES],
    /// The step of a change that was seen at the owner's gate by somebody who leads: it may be settled at any time from now on.
    followed: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Tick,
    /// A beat of the node is sent, acknowledged by the voter, and heard.
    Renew(Id, Id),
    /// The voter, its hold over, raises its floor for A and promises.
    Promise(Id),
    Apply(Id),
    /// The node's gate does what its agent has applied.
    Gate(Id),
    /// The node's kernel side hears by whom its lease counts ([`Rule::ToldFirst`] left out).
    Tell(Id),
    /// It hears so before its gate is set ([`Rule::CloseFirst`] left out).
    TellEarly(Id),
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
            Shared {
                voters: 0b1111,
                passing: Some((COMES, MembershipPhase::Joins)),
                before: lease,
                lease,
                ..Shared::default()
            }
        } else {
            Shared { voters: 0b0111, lease, ..Shared::default() }
        };
        let mut log = [Shared::default(); ENTRIES + 1];
        log[0] = first;
        let gate = Gate::default();
        Self {
            head: 0,
            log,
            applied: [0; MACHINES],
            raised: 0,
            promised: 0,
            age: [[TICKS_MAX; MACHINES]; NODES],
            gates: [Gate { open: true, ..gate }, gate],
            followed: 0,
        }
    }

    fn committed(&self) -> &Shared {
        &self.log[usize::from(self.head)]
    }

    fn view(&self, machine: Id) -> &Shared {
        &self.log[usize::from(self.applied[machine])]
    }

    /// What is left of a node's lease: it lasts as long as the newest instant since which a majority has acknowledged.
    fn lease(&self, node: Id) -> u8 {
        let gate = &self.gates[node];
        let by = &self.log[usize::from(gate.counts_by)];
        if by.pair {
            return by.lease;
        }
        let electorate = by.electorate();
        let mut ages: Vec<u8> =
            (0..MACHINES).filter(|v| *v != node && electorate & 1 << v != 0).map(|v| self.age[node][v]).collect();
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
        // A machine that has applied that it does not vote any more acknowledges nobody.
        let earns = self.gates[node].open || (bounds.early && node == B);
        earns && view.has(voter) && !raised && self.gates[node].index >= view.concluded[node]
    }

    fn set_gate(&mut self, node: Id, off: Option<Rule>) {
        let (index, open) = (self.applied[node], self.view(node).owner == node);
        self.gates[node] = Gate { open, index, ..self.gates[node] };
        if off != Some(Rule::ToldFirst) {
            self.tell(node, off);
        }
    }

    fn tell(&mut self, node: Id, off: Option<Rule>) {
        if off == Some(Rule::Recount) {
            self.gates[node].kept = self.lease(node);
        }
        self.gates[node].counts_by = self.gates[node].index;
    }

    /// Takes note of what whoever leads can see, and blanks what cannot change anything any more.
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
            // Nobody concludes anything any more.
            self.promised = 0;
        }
        let counted = self.gates.iter().map(|gate| gate.counts_by);
        let needed = self.applied.iter().copied().chain(counted).min().unwrap_or(0);
        self.log[..usize::from(needed)].fill(Shared::default());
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
        for machine in 0..if self.bounds.voters { MACHINES } else { COMES } {
            if state.applied[machine] < state.head {
                actions.push(Action::Apply(machine));
            }
            let view = state.view(machine);
            let hold = if self.off == Some(Rule::LongerHold) { view.lease } else { view.longest_lease() };
            if machine != A && view.owner == A && view.has(machine) && state.age[A][machine] >= hold {
                actions.push(Action::Promise(machine));
            }
            let renewed = (0..NODES).filter(|node| *node != machine && state.renews(machine, *node, &self.bounds));
            actions.extend(renewed.map(|node| Action::Renew(machine, node)));
        }
        for node in 0..NODES {
            let gate = &state.gates[node];
            if gate.index < state.applied[node] {
                actions.push(Action::Gate(node));
                actions.extend((self.off == Some(Rule::CloseFirst)).then_some(Action::TellEarly(node)));
            }
            if gate.counts_by < gate.index {
                actions.push(Action::Tell(node));
            }
        }
        if state.head < self.bounds.entries {
            let entries =
                [Entry::Both, Entry::Remove(GOES), Entry::Lease(self.bounds.leases.1), Entry::Settled, Entry::Lost];
            actions.extend(entries.map(Action::Commit));
            if !self.bounds.voters && self.bounds.leases.0 == self.bounds.leases.1 {
                actions.push(Action::Commit(Entry::Vacate));
            }
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut next = *last;
        match action {
            Action::Tick => {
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
            Action::Tell(node) => next.tell(node, self.off),
            Action::TellEarly(node) => next.gates[node].counts_by = next.applied[node],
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
                (!model.bounds.voters || !s.committed().has(GOES)) && s.committed().is_changed() && s.serves(A)
            }),
            Property::sometimes(TAKEN_OVER, |_, s: &State| s.committed().is_changed() && s.serves(B)),
            Property::sometimes(GOES_ON, |_, s: &State| {
                s.committed().is_changed() && s.serves(A) && s.gates[A].index == s.head
            }),
        ]
    }
}

/// The invariant's name, and those of signs that the model is alive.
const NEVER_TWO: &str = "never two nodes serve";
const REPLACED: &str = "the first owner serves when all changes are made";
const TAKEN_OVER: &str = "the other node serves after the change";
const GOES_ON: &str = "the first owner serves after the change";

#[test]
fn never_two_while_voters_and_lease_change() {
    explore([VOTERS, LONGER, SHORTER, PAIR]);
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
        checker.assert_any_discovery(GOES_ON);
    }
}

/// Leaves one part of the rule out, and expects to see two nodes serve.
fn break_without(rule: Rule, bounds: Bounds) {
    let checker = Change { bounds, off: Some(rule) }.checker().threads(2).spawn_bfs().join();
    let path = checker.discovery(NEVER_TWO).expect("without this rule two nodes must be able to serve");
    let actions = path.into_actions();
    println!("without {rule:?}: two nodes serve after {} steps ({})\n  {actions:?}", actions.len(), bounds.name);
}

#[test]
fn two_without_the_owner_following() {
    break_without(Rule::OwnerFollows, VOTERS);
}

#[test]
fn two_without_counting_the_lease_anew() {
    break_without(Rule::Recount, VOTERS);
}

#[test]
fn two_without_telling_the_kernel_side_first() {
    break_without(Rule::ToldFirst, VOTERS);
}

#[test]
fn two_without_a_conclusion_by_another_lease() {
    break_without(Rule::LeaseConcludes, LONGER);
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
