//! Compares the state of a unit with the invocation that Baton has started or adopted.

use super::bus::UnitState;

/// Where a unit runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    /// Only Baton may start the unit, so any restart is a failure.
    Owner,
    /// Operators, packages and notify scripts restart the unit as they would without Baton.
    EveryNode,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Expectation {
    invocation: Vec<u8>,
    automatic_restarts: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    None,
    Restarting,
    Restarted,
    /// The unit runs again, but after a failure.
    Replaced,
    Stopped,
}

impl Expectation {
    pub fn of(state: &UnitState) -> Self {
        Self { invocation: state.invocation.clone(), automatic_restarts: state.automatic_restarts }
    }

    pub fn compare(&self, state: &UnitState, placement: Placement) -> Change {
        let has_crashed = state.automatic_restarts > self.automatic_restarts;
        let is_deliberate = placement == Placement::EveryNode && !has_crashed;
        if !state.is_running() {
            return if is_deliberate && state.is_starting() { Change::Restarting } else { Change::Stopped };
        }
        if state.invocation == self.invocation {
            Change::None
        } else if is_deliberate {
            Change::Restarted
        } else {
            Change::Replaced
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unit(active: &str, sub: &str, invocation: u8) -> UnitState {
        UnitState { active: active.into(), sub: sub.into(), invocation: vec![invocation], ..UnitState::default() }
    }

    #[test]
    fn only_a_requested_restart_of_a_unit_on_every_node_is_no_failure() {
        let expected = Expectation::of(&unit("active", "running", 1));
        for (state, on_every_node, on_owner) in [
            (unit("reloading", "reload", 1), Change::None, Change::None),
            (UnitState { job_starts: true, ..unit("deactivating", "stop", 1) }, Change::Restarting, Change::Stopped),
            (unit("activating", "start", 2), Change::Restarting, Change::Stopped),
            (unit("active", "running", 2), Change::Restarted, Change::Replaced),
            (unit("deactivating", "stop", 1), Change::Stopped, Change::Stopped),
            (unit("activating", "auto-restart", 1), Change::Stopped, Change::Stopped),
            (UnitState { automatic_restarts: 1, ..unit("active", "running", 2) }, Change::Replaced, Change::Replaced),
        ] {
            assert_eq!(expected.compare(&state, Placement::EveryNode), on_every_node, "{state:?}");
            assert_eq!(expected.compare(&state, Placement::Owner), on_owner, "{state:?}");
        }
    }
}
