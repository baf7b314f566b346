//! A model of two nodes that fence each other (docs/internals/safety.md, rule 12). It is checked
//! exhaustively within its bounds (docs/internals/model.md).
//!
//! With all parts of the rule, at most one node serves, no committed entry is lost, and a node that
//! is alone has the group. Disabling any one part breaks one of these properties.

#![allow(clippy::disallowed_types, reason = "the test prints the duration of the search")]

mod lost_node;
mod rules;
mod state;
mod step;

use std::time::Instant;

use stateright::{Checker, HasDiscoveries, Model};

use rules::Rule;
use step::{PAIR_AGAIN, Pair, SAFE, SERVED, TAKEN_OVER};

/// The number of checker threads.
const THREADS: usize = 2;

#[test]
fn one_of_two_machines_serves_with_all_rules() {
    let start = Instant::now();
    let checker = Pair { faults: 2, off: None }.checker().threads(THREADS).spawn_bfs().join();
    let (states, steps) = (checker.unique_state_count(), checker.state_count());
    println!("{states} states, {steps} steps between them, {:.1} s", start.elapsed().as_secs_f64());
    for broken in [SAFE, SERVED] {
        if let Some(path) = checker.discovery(broken) {
            panic!("violated: {broken}: {:#?}\nafter {:#?}", path.last_state(), path.clone().into_actions());
        }
    }
    assert!(checker.is_done(), "not explored to the end");
    checker.assert_any_discovery(TAKEN_OVER);
    checker.assert_any_discovery(PAIR_AGAIN);
}

/// Disables one part of the rule, and expects the property `broken` to be violated.
fn break_without(rule: Rule, broken: &'static str, faults: u8) {
    let start = Instant::now();
    let checker = Pair { faults, off: Some(rule) }.checker().threads(THREADS);
    let checker = checker.finish_when(HasDiscoveries::AnyOf([broken].into())).spawn_bfs().join();
    let path = checker.discovery(broken).expect("disabling this rule must violate the property");
    let (actions, states) = (path.into_actions(), checker.unique_state_count());
    let took = start.elapsed().as_secs_f64();
    println!("without {rule:?}, after {} steps ({states} states, {took:.1} s)\n  {actions:?}", actions.len());
}

/// Defines one test per part of the rule, with the property that breaks without it and the number
/// of faults that this takes.
macro_rules! broken_without {
    ($($(#[$how:meta])* $name:ident: $rule:ident, $broken:ident, $faults:expr;)*) => {
        $(
            #[test]
            $(#[$how])*
            fn $name() {
                break_without(Rule::$rule, $broken, $faults);
            }
        )*
    };
}

broken_without! {
    broken_without_both_disks: BothCommit, SAFE, 2;
    broken_without_a_verified_fence: Verified, SAFE, 2;
    broken_without_voiding_an_answer: Void, SAFE, 2;
    broken_without_the_permission: Permission, SAFE, 2;
    broken_without_an_end_of_the_permission: PermissionEnds, SAFE, 2;
    #[ignore = "six million states"]
    broken_without_both_disks_from_pair_on: PairAppended, SAFE, 3;
    broken_without_appending_alone_first: AloneFirst, SAFE, 2;
    broken_without_a_barrier: Barrier, SAFE, 2;
    broken_without_closing_first: CloseFirst, SAFE, 2;
    unserved_without_pairing_before_a_move: PairBeforeGive, SERVED, 2;
}
