//! The adaptive lease. Times are in holds of 65 ms.

use baton_cluster::{
    ids::{MILLISECOND, VoterId},
    message::AdminRequest,
};
use baton_simulation::script::{self, Cluster, Failure, Roles, Script, Traffic};

use super::{assert_passes, assert_violates};

const NODES: [VoterId; 2] = [VoterId(1), VoterId(2)];

fn start(script: &mut Script) -> Result<Roles, Failure> {
    script.adapt_lease();
    script.run_for_holds(50)?;
    script.settle()
}

fn interrupt(script: &mut Script, member: VoterId, holds: u64) -> Result<(), Failure> {
    script.isolate(member);
    script.run_for_holds(holds)?;
    script.reconnect();
    script.run_for_holds(40)
}

#[test]
fn repeated_interruptions_cause_two_failovers_and_a_crash_still_takes_less_than_a_second() {
    assert_passes(Cluster::Plain, |script| {
        start(script)?;
        for _ in 0..6 {
            let owner = script.settle()?.owner;
            interrupt(script, owner, 3)?;
        }
        script.require("there were at most two failovers", |s| s.takeovers() <= 2)?;
        let owner = script.settle()?.owner;
        script.crash(owner);
        script.run_for_holds(15)?;
        script.require("the other node serves", |s| NODES.iter().any(|node| s.member(*node).serves))
    });
}

#[test]
fn one_pause_long_pauses_and_pauses_of_the_arbiter_change_nothing() {
    assert_passes(Cluster::Plain, |script| {
        let owner = start(script)?.owner;
        for (member, holds) in [(owner, 5), (owner, 30), (owner, 30), (script::THIRD, 3), (script::THIRD, 3)] {
            interrupt(script, member, holds)?;
        }
        script.require("the lease is the shortest", |s| s.member(owner).lease_ms == 50)
    });
}

#[test]
fn a_growing_queue_costs_the_owner_neither_its_group_nor_its_lease() {
    for cluster in [Cluster::Plain, Cluster::NetworkPair] {
        assert_passes(cluster, |script| {
            let owner = start(script)?.owner;
            for latency_ms in 1..=60 {
                script.set_latency(latency_ms * MILLISECOND);
                script.run_for_holds(2)?;
                script.require("the owner serves", |s| s.member(owner).serves)?;
            }
            script.require("the lease is longer", |s| s.member(owner).lease_ms > 50 && s.takeovers() == 0)
        });
    }
}

/// The other two members notice the leader's crash at almost the same time.
#[test]
fn one_election_follows_a_crash_on_a_slow_link() {
    assert_passes(Cluster::Plain, |script| {
        let Roles { leader, .. } = start(script)?;
        for latency_ms in 1..=70 {
            script.set_latency(latency_ms * MILLISECOND);
            script.run_for_holds(2)?;
        }
        script.run_for_holds(40)?;
        let others = [NODES[0], NODES[1], script::THIRD].into_iter().filter(|id| *id != leader);
        let others: Vec<VoterId> = others.collect();
        let term = script.member(leader).term;
        script.crash(leader);
        script.run_until("another member leads", |s| others.iter().any(|id| s.member(*id).leads))?;
        script.require("there was one election", |s| others.iter().all(|id| s.member(*id).term == term + 1))
    });
}

/// The owner is cut off after it has applied a longer lease, and before its partner has.
fn cut_off_during_a_change(script: &mut Script) -> Result<(), Failure> {
    let Roles { owner, leader } = start(script)?;
    // The nodes have started without acknowledgments, which is a named risk for a while.
    script.run_for_holds(90)?;
    script.set_latency(2 * MILLISECOND);
    // A group that has just moved is on the leader, which applies each entry first.
    script.request(leader, AdminRequest::Standby { node: owner, on: true });
    script.run_until("the leader serves", |s| s.member(leader).serves)?;
    script.propose_lease(leader, 330 * MILLISECOND);
    script.run_until("the leader has applied the lease", |s| s.member(leader).lease_ms == 330)?;
    script.isolate(leader);
    script.set_silent(leader, true);
    script.run_until("the partner is alone", |s| s.member(owner).alone == Some(owner))?;
    script.request(owner, AdminRequest::Standby { node: owner, on: false });
    script.run_until("the partner serves", |s| s.member(owner).serves)
}

#[test]
fn a_network_pair_uses_a_longer_lease_only_once_both_nodes_have_applied_it() {
    assert_passes(Cluster::NetworkPair, cut_off_during_a_change);
    assert_violates(Cluster::NetworkPair, "two owners", |script| {
        script.disable_rule("lengthen_unagreed");
        cut_off_during_a_change(script)
    });
}

/// The phases of an admission wait for the lease of an absent member, so the deadline for a recovery must grow with it.
#[test]
fn a_member_is_admitted_in_a_time_that_follows_the_lease() {
    assert_passes(Cluster::Five, |script| {
        let Roles { owner, leader } = start(script)?;
        for _ in 0..4 {
            let owner = script.settle()?.owner;
            interrupt(script, owner, 7)?;
        }
        script.require("the lease is long", |s| s.member(leader).lease_ms >= 500)?;
        let removed = (1..=5).rev().map(VoterId).find(|id| ![owner, leader].contains(id)).expect("five members");
        script.request(leader, AdminRequest::Voter { voter: removed, on: false });
        script.run_for_holds(60)?;
        let Roles { owner, leader } = script.settle()?;
        script.require("the member has left", |s| !s.is_admitted(removed))?;
        let (began, lease) = (script.now(), script.member(leader).lease_ms * MILLISECOND);
        script.crash(owner);
        script.request(leader, AdminRequest::Voter { voter: removed, on: true });
        script.run_until("the member is admitted", |s| s.is_admitted(removed))?;
        script.require("that took two to five leases", |s| (2 * lease..5 * lease).contains(&(s.now() - began)))
    });
}

/// The owner is cut off while it has declared the probe time of a slow target, which then answers quickly.
fn cut_off_with_a_long_probe_time(script: &mut Script) -> Result<(), Failure> {
    script.set_site(60 * MILLISECOND, false);
    script.run_for_holds(400)?;
    let owner = script.settle()?.owner;
    script.set_site(MILLISECOND, false);
    script.isolate(owner);
    script.set_silent(owner, true);
    script.run_until("the partner serves", |s| s.member(VoterId(3 - owner.0)).serves)
}

#[test]
fn a_takeover_waits_for_the_declared_probe_time() {
    assert_passes(Cluster::NetworkPair, cut_off_with_a_long_probe_time);
    assert_violates(Cluster::NetworkPair, "two owners", |script| {
        script.disable_rule("ignore_probe_time");
        cut_off_with_a_long_probe_time(script)
    });
}

/// The owner's heartbeats are lost, but it applies a longer lease that is proposed as the promises are made.
fn lengthen_during_a_conclusion(script: &mut Script) -> Result<(), Failure> {
    script.run_for_holds(10)?;
    let Roles { owner, leader } = script.settle()?;
    script.set_latency(2 * MILLISECOND);
    (1..=3).map(VoterId).filter(|id| *id != owner).for_each(|id| script.drop_traffic(Traffic::Heartbeats, owner, id));
    let proposed_at = script.now() + (55 + script.below(15)) * MILLISECOND;
    script.run_until("the hold has almost ended", |s| s.now() >= proposed_at)?;
    script.propose_lease(leader, 500 * MILLISECOND);
    script.run_for_holds(20)
}

#[test]
fn a_change_of_the_lease_voids_the_promises_for_the_shorter_one() {
    assert_passes(Cluster::Plain, lengthen_during_a_conclusion);
    assert_violates(Cluster::Plain, "two owners", |script| {
        script.disable_rule("skip_change_conclusion");
        lengthen_during_a_conclusion(script)
    });
}

/// The lease ends and is renewed while the owner's core hangs. All members are cut off, so none replaces the owner.
#[test]
fn an_outage_during_a_hang_of_the_owner_is_reported() {
    assert_passes(Cluster::Plain, |script| {
        script.run_for_holds(10)?;
        let owner = script.settle()?.owner;
        let began = script.now();
        script.hang_core_for(owner, 750 * MILLISECOND);
        (1..=3).map(VoterId).for_each(|id| script.isolate(id));
        script.run_until("the outage has lasted", |s| s.now() >= began + 700 * MILLISECOND)?;
        let others = (1..=3).map(VoterId).filter(|id| *id != owner);
        others.for_each(|id| script.hang_core_for(id, 100 * MILLISECOND));
        script.reconnect();
        script.run_for_holds(40)
    });
}
