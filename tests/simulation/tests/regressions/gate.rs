//! A gate that fails.

use baton_cluster::ids::VoterId;
use baton_simulation::script::{Cluster, Failure, Script};

use super::{assert_passes, assert_violates};

/// Longer than a VIP's lifetime.
const HOLDS: u64 = 170;

fn fail_gate_and(script: &mut Script, fault: fn(&mut Script, VoterId)) -> Result<(), Failure> {
    let old = script.settle()?.owner;
    script.fail_gate(old);
    fault(script, old);
    let other = VoterId(3 - old.0);
    script.run_until("the other node serves", |s| s.member(other).serves)?;
    script.run_for_holds(HOLDS)
}

#[test]
fn a_running_agent_removes_the_vip_without_waiting_for_its_lifetime() {
    assert_passes(Cluster::Plain, |script| {
        script.disable_rule("permanent_vips");
        fail_gate_and(script, |_, _| {})
    });
}

#[test]
fn the_vip_of_a_dead_or_hung_agent_ends_with_its_lifetime() {
    assert_passes(Cluster::Plain, |script| fail_gate_and(script, Script::kill_agent));
    assert_passes(Cluster::Plain, |script| fail_gate_and(script, Script::hang_core));
    assert_passes(Cluster::NetworkPair, |script| fail_gate_and(script, Script::kill_agent));
}

#[test]
fn a_vip_without_a_lifetime_gives_two_owners() {
    assert_violates(Cluster::Plain, "two owners", |script| {
        script.disable_rule("permanent_vips");
        fail_gate_and(script, Script::kill_agent)
    });
}
