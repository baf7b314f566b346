//! Scripted scenarios for states that random runs reach too rarely.
//!
//! Each scenario builds its critical state and returns. The simulation then ends all faults and
//! checks that the cluster recovers.

mod gate;
mod growth;
mod heartbeats;
mod network;
mod pair;
mod rollout;
mod timing;
mod two_logs;
mod watchdog;

use baton_cluster::{ids::VoterId, message::AdminRequest};
use baton_simulation::{
    LEGEND,
    script::{self, Cluster, Failure, Scenario, Script},
};

/// Runs a scenario with several seeds, so that it does not depend on one timing.
#[track_caller]
fn assert_passes(cluster: Cluster, scenario: Scenario) {
    for seed in (super::first()..).take(usize::try_from(super::seeds(20)).expect("a count")) {
        if let Err(run) = script::run(seed, cluster, scenario) {
            let tail = &run.trace[run.trace.len().saturating_sub(200)..];
            panic!("seed {seed}: {}\n{LEGEND}\n{}", run.failure, tail.join("\n"));
        }
    }
}

/// Asserts that a scenario, which disables a rule, ends in a violation of this kind.
#[track_caller]
fn assert_violates(cluster: Cluster, kind: &str, scenario: Scenario) {
    let failures = (1..=20).filter_map(|seed| script::run(seed, cluster, scenario).err());
    let failures: Vec<String> = failures.map(|run| run.failure.to_string()).collect();
    assert!(failures.iter().any(|failure| failure.starts_with(kind)), "no seed ends with `{kind}`: {failures:?}");
}

/// Makes the leader append an entry that does not affect the owner of the group.
fn append_entry(script: &mut Script, leader: VoterId, standby: VoterId) {
    script.request(leader, AdminRequest::Standby { node: standby, on: true });
}

/// Makes the leader replicate an entry to `standby`, and reboot before the entry is on its own disk.
fn lose_replicated_entry(script: &mut Script, leader: VoterId, standby: VoterId) -> Result<(), Failure> {
    script
        .run_until("the leader's log is durable", |s| s.member(leader).durable_index == s.member(leader).log_index)?;
    script.hang_disk(leader);
    append_entry(script, leader, standby);
    script.run_until("the standby has an entry that is not on the leader's disk", |s| {
        s.member(standby).durable_index > s.member(leader).durable_index
    })?;
    script.crash(leader);
    script.boot(leader);
    Ok(())
}

#[test]
fn a_scenario_fails_if_it_does_not_reach_its_state() {
    let outcome = script::run(1, Cluster::Pair, |script| script.run_until("an impossible state", |_| false));
    assert_eq!(outcome.map_err(|run| run.failure), Err(Failure::NotReached("an impossible state")));
}
