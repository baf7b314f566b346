//! Each kind of change, with each kind of fault on each member after each step.

use baton_cluster::ids::VoterId;
use baton_simulation::script::rollout::{Change, Fault, run};

fn survives_every_fault(change: Change) {
    let seed = crate::first();
    let steps = run(seed, change, None).unwrap_or_else(|failure| panic!("without a fault: {failure}"));
    assert!(steps >= 10, "the change took only {steps} steps");
    for fault in [Fault::AgentCrash, Fault::PowerCut, Fault::Partition] {
        for (step, member) in (0..=steps).flat_map(|step| (1..=3).map(move |id| (step, VoterId(id)))) {
            if let Err(failure) = run(seed, change, Some((fault, member, step))) {
                panic!("seed {seed}, {fault:?} of member {member} after step {step}: {failure}");
            }
        }
    }
}

#[test]
fn a_good_change_reaches_all_members_or_none() {
    survives_every_fault(Change::Good);
}

#[test]
fn a_change_that_breaks_the_standby_never_reaches_the_owner() {
    survives_every_fault(Change::BreaksStandby);
}

#[test]
fn a_change_that_breaks_the_owner_is_reverted() {
    survives_every_fault(Change::BreaksOwner);
}

#[test]
fn a_change_that_keeps_the_agent_from_starting_is_undone() {
    survives_every_fault(Change::PreventsStart);
}

#[test]
fn a_trial_that_is_not_confirmed_is_reverted() {
    survives_every_fault(Change::Unconfirmed);
}

#[test]
fn a_key_rotation_finishes_and_never_locks_a_member_out() {
    survives_every_fault(Change::Key);
}
