//! A model of what follows `fence confirm --forget` while the backplane stays broken.
//!
//! Node 0 ran alone and lost power. Node 1 has booted without permission. After the operator's
//! confirmation both logs say "alone", so the log no longer keeps them apart. Two rules do: the
//! lost node is not powered on automatically, and a node that starts alone first probes the client
//! network.

use stateright::{Checker, Model, Property};

const LOST: usize = 0;
const SURVIVOR: usize = 1;
const SAFE: &str = "at most one node serves";
const SERVED: &str = "the survivor serves while the lost node waits";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Stage {
    Off,
    /// The agent is running, and has not passed the probe.
    Booted,
    /// The node has seen another machine respond for a VIP.
    Contested,
    /// The node is about to open its gate.
    Cleared,
    Serving,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    stages: [Stage; 2],
    /// Whether the node's own log says that it is alone.
    alone: [bool; 2],
    /// The marker on the survivor's disk.
    kept_off: bool,
    /// Whether the operator has powered the lost node on again.
    returned: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Confirm,
    AutomaticPowerOn,
    ManualPowerOn,
    Probe(usize),
    Open(usize),
    /// The survivor loses power and boots again.
    Reboot,
    /// A contested node learns from its fence device that the other one is off.
    SeeOff(usize),
    PowerOffLost,
}

#[derive(Clone, Copy)]
struct LostNode {
    keeps_off: bool,
    probes_first: bool,
}

impl Model for LostNode {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State { stages: [Stage::Off, Stage::Booted], alone: [true, false], kept_off: false, returned: false }]
    }

    fn actions(&self, s: &State, actions: &mut Vec<Action>) {
        if s.stages[LOST] == Stage::Off {
            actions.extend((!s.alone[SURVIVOR]).then_some(Action::Confirm));
            actions.extend((!s.kept_off).then_some(Action::AutomaticPowerOn));
            // The probe cannot see a node that does not serve yet. docs/internals/safety.md states
            // this limit.
            actions.extend((s.stages[SURVIVOR] == Stage::Serving).then_some(Action::ManualPowerOn));
        } else {
            actions.push(Action::PowerOffLost);
        }
        actions.extend((!s.returned || s.stages[LOST] != Stage::Booted).then_some(Action::Reboot));
        for id in [LOST, SURVIVOR] {
            actions.extend(match s.stages[id] {
                Stage::Booted if s.alone[id] => Some(Action::Probe(id)),
                Stage::Contested if s.stages[1 - id] == Stage::Off => Some(Action::SeeOff(id)),
                Stage::Cleared => Some(Action::Open(id)),
                _ => None,
            });
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut s = last.clone();
        match action {
            Action::Confirm => {
                (s.alone[SURVIVOR], s.stages[SURVIVOR], s.kept_off) = (true, Stage::Cleared, self.keeps_off)
            }
            Action::AutomaticPowerOn => s.stages[LOST] = Stage::Booted,
            Action::ManualPowerOn => (s.stages[LOST], s.returned) = (Stage::Booted, true),
            Action::Probe(id) if self.probes_first && s.stages[1 - id] == Stage::Serving => {
                s.stages[id] = Stage::Contested
            }
            Action::Probe(id) | Action::SeeOff(id) => s.stages[id] = Stage::Cleared,
            Action::Open(id) => s.stages[id] = Stage::Serving,
            Action::Reboot => s.stages[SURVIVOR] = Stage::Booted,
            Action::PowerOffLost => s.stages[LOST] = Stage::Off,
        }
        Some(s)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(SAFE, |_, s: &State| s.stages != [Stage::Serving; 2]),
            Property::sometimes(SERVED, |_, s: &State| s.stages == [Stage::Contested, Stage::Serving]),
        ]
    }
}

#[test]
fn a_node_that_was_declared_lost_never_serves_beside_the_survivor() {
    LostNode { keeps_off: true, probes_first: true }.checker().spawn_bfs().join().assert_properties();
}

#[test]
fn both_serve_without_either_rule() {
    for (keeps_off, probes_first) in [(false, true), (true, false)] {
        LostNode { keeps_off, probes_first }.checker().spawn_bfs().join().assert_any_discovery(SAFE);
    }
}
