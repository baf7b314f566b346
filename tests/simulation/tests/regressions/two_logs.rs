//! The nodes of a network pair run one after the other, and the first one's log does not say that it is alone.

use baton_cluster::ids::{MILLISECOND, VoterId};
use baton_simulation::script::{Cluster, Failure, Roles, Script};

use super::{append_entry, assert_passes, assert_violates};

fn crash_standby(script: &mut Script) -> Result<Roles, Failure> {
    script.run_for_holds(30)?;
    let roles = script.settle()?;
    script.crash(roles.leader);
    Ok(roles)
}

/// Lets the second node take over without the last entries of the first, which then returns.
fn change_places(script: &mut Script, first: VoterId, second: VoterId) -> Result<(), Failure> {
    script.crash(first);
    script.crash(second);
    script.isolate(first);
    script.boot(second);
    script.run_until("the second node is alone", |s| s.member(second).alone == Some(second))?;
    script.reconnect();
    script.boot(first);
    Ok(())
}

fn crash_before_alone_is_durable(script: &mut Script) -> Result<(), Failure> {
    let Roles { owner, leader } = crash_standby(script)?;
    let shared = script.member(owner).log_index;
    script.run_until("the owner has committed an entry by itself", |s| s.member(owner).applied_index > shared)?;
    change_places(script, owner, leader)
}

fn crash_before_pair_is_committed(script: &mut Script) -> Result<(), Failure> {
    let Roles { owner, leader } = crash_standby(script)?;
    script.run_until("the owner is alone", |s| s.member(owner).alone == Some(owner))?;
    script.boot(leader);
    script.run_until("the standby has started", |s| s.member(leader).has_started)?;
    script.hang_disk(leader);
    append_entry(script, owner, leader);
    script.run_until("`pair` is on the owner's disk", |s| {
        let owner = s.member(owner);
        owner.alone_in_log.is_none() && owner.durable_index == owner.log_index
    })?;
    change_places(script, owner, leader)
}

#[test]
fn nothing_is_committed_before_alone_is_on_the_disk() {
    assert_passes(Cluster::NetworkPair, crash_before_alone_is_durable);
    assert_violates(Cluster::NetworkPair, "logs differ", |script| {
        script.disable_rule("commit_before_alone");
        crash_before_alone_is_durable(script)
    });
}

#[test]
fn a_node_sets_its_log_aside_instead_of_replacing_committed_entries() {
    assert_passes(Cluster::NetworkPair, crash_before_pair_is_committed);
    assert_violates(Cluster::NetworkPair, "logs differ", |script| {
        script.disable_rule("overwrite_committed");
        crash_before_pair_is_committed(script)
    });
}

/// The first node is still alone on its disk when it has applied the second one's takeover, and restarts.
fn reload_without_the_takeover(script: &mut Script) -> Result<(), Failure> {
    let Roles { owner: first, leader: second } = crash_standby(script)?;
    script.run_until("the first node is alone", |s| s.member(first).alone == Some(first))?;
    script.run_for_holds(90)?;
    script.boot(second);
    script.run_until("the first node has appended `pair`", |s| s.member(first).alone_in_log.is_none())?;
    script.hang_disk(first);
    script.run_for_holds(2)?;
    script.hang_core_for(first, 1_200 * MILLISECOND);
    script.run_until("the second node serves", |s| s.member(second).serves)?;
    script.run_for_holds(25)?;
    script.reload_agent(first);
    script.run_for_holds(30)
}

#[test]
fn a_node_that_has_lost_its_partners_takeover_adopts_no_lease() {
    assert_passes(Cluster::NetworkPair, reload_without_the_takeover);
    assert_violates(Cluster::NetworkPair, "two owners", |script| {
        script.disable_rule("adopt_idle_lease");
        reload_without_the_takeover(script)
    });
}
