//! Storage that only the machines' watchdogs protect.

use baton_cluster::ids::VoterId;
use baton_simulation::script::Cluster;

use super::assert_passes;

/// An isolated node runs a database that a previous agent started. If the new agent sent watchdog
/// keepalives as if it were idle, the database would still write when the next owner begins.
#[test]
fn an_agent_that_has_just_started_does_not_keep_a_lost_node_alive() {
    assert_passes(Cluster::WatchdogStorage, |script| {
        let lost = script.settle()?.owner;
        let successor = if lost == VoterId(1) { VoterId(2) } else { VoterId(1) };
        script.isolate(lost);
        script.restart_agent(lost);
        script.run_until("the successor owns the group while the database of a previous agent writes", |s| {
            s.member(successor).owner == Some(successor) && s.member(lost).writes && !s.member(lost).has_started
        })?;
        script.run_until("the successor writes", |s| s.member(successor).writes)
    });
}
