//! A model of rule 12 (docs/internals/safety.md): two machines that switch each other off, explored to the end within its bounds
//! (docs/internals/model.md).
//!
//! With all parts of the rule one serves at most, nothing committed is lost, and whoever is alone has the group. Without any one of them one of
//! these is broken.

#![allow(clippy::disallowed_types, reason = "it says how long a search took")]

mod lost_node;
mod rules;
mod state;
mod step;

use std::time::Instant;

use stateright::{Checker, HasDiscoveries, Model};

use rules::Rule;
use step::{PAIR_AGAIN, Pair, SAFE, SERVED, TAKEN_OVER};

/// The machine that builds Baton has two cores.
const THREADS: usize = 2;

#[test]
fn one_of_two_machines_serves_with_all_rules() {
    let start = Instant::now();
    let checker = Pair { faults: 2, off: None }.checker().threads(THREADS).spawn_bfs().join();
    let (states, steps) = (checker.unique_state_count(), checker.state_count());
    println!("{states} states, {steps} steps between them, {:.1} s", start.elapsed().as_secs_f64());
    for broken in [SAFE, SERVED] {
        if let Some(path) = checker.discovery(broken) {
            panic!("not so: {broken}: {:#?}\nafter {:#?}", path.last_state(), path.clone().into_actions());
        }
    }
    assert!(checker.is_done(), "not explored to the end");
    checker.assert_any_discovery(TAKEN_OVER);
    checker.assert_any_discovery(PAIR_AGAIN);
}

/// Leaves a part of the rule out, and expects that something is broken.
fn break_without(rule: Rule, broken: &'static str, faults: u8) {
    let start = Instant::now();
    let checker = Pair { faults, off: Some(rule) }.checker().threads(THREADS);
    let checker = checker.finish_when(HasDiscoveries::AnyOf([broken].into())).spawn_bfs().join();
    let path = checker.discovery(broken).expect("without this it must be broken");
    let (actions, states) = (path.into_actions(), checker.unique_state_count());
    let took = start.elapsed().as_secs_f64();
    println!("without {rule:?}, after {} steps ({states} states, {took:.1} s)\n  {actions:?}", actions.len());
}

/// One test a part of the rule: what is broken without it, and by how many faults.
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
    broken_without_saying_alone_first: AloneFirst, SAFE, 2;
    broken_without_a_barrier: Barrier, SAFE, 2;
    broken_without_closing_first: CloseFirst, SAFE, 2;
    deserted_without_a_pair_before_it_gives: PairBeforeGive, SERVED, 2;
}
