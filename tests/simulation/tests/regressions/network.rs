//! Random sequences of faults on the client network.

use baton_cluster::ids::{MILLISECOND, VoterId};
use baton_simulation::script::{Cluster, Distraction, Failure, Script};

use super::{assert_passes, assert_violates};

const NODES: [VoterId; 2] = [VoterId(1), VoterId(2)];

#[test]
fn a_reachable_node_serves_and_nothing_moves_otherwise() {
    assert_passes(Cluster::Plain, |script| {
        for round in 0..8 {
            let (owner, silent) = (script.settle()?.owner, if round == 7 { 0 } else { script.below(4) });
            let is_silent = |node: VoterId| silent & u64::from(node.0) != 0;
            NODES.into_iter().for_each(|node| script.set_silent(node, is_silent(node)));
            script.run_for_holds(16)?;
            match NODES.into_iter().find(|node| is_silent(owner) && !is_silent(*node)) {
                Some(better) => script.run_until("the reachable node serves", |s| s.member(better).serves)?,
                None => script.require("the owner is unchanged", |s| s.member(owner).serves)?,
            }
        }
        Ok(())
    });
}

#[test]
fn faults_that_do_not_affect_the_client_move_nothing() {
    assert_passes(Cluster::Plain, |script| {
        let owner = script.settle()?.owner;
        script.run_for_holds(80)?;
        let applied = script.member(owner).applied_index;
        for distractions in Distraction::ALL.chunks(1).chain([&Distraction::ALL[..]]) {
            script.distract(distractions);
            script.run_for_holds(100)?;
        }
        script.require("nothing has changed", |s| s.member(owner).serves && s.member(owner).applied_index == applied)
    });
}

#[test]
fn an_owner_that_answers_arp_but_gets_no_traffic_is_replaced() {
    assert_passes(Cluster::Plain, |script| {
        let owner = script.settle()?.owner;
        // Missing pings count only after the first one has been answered.
        script.run_for_holds(80)?;
        script.drop_vip_traffic(owner);
        script.run_until("the other node serves", |s| NODES.iter().any(|node| *node != owner && s.member(*node).serves))
    });
}

#[test]
fn a_pair_without_fences_survives_each_single_fault() {
    assert_passes(Cluster::NetworkPair, |script| {
        for _ in 0..8 {
            script.settle()?;
            script.run_until("the nodes are a pair", |s| NODES.iter().all(|node| s.member(*node).alone.is_none()))?;
            script.run_for_holds(8)?;
            let [victim, survivor] = if script.below(2) == 0 { NODES } else { [NODES[1], NODES[0]] };
            let (fault, holds) = (script.below(3), script.below(16));
            match fault {
                0 => script.restart_agent(victim),
                1 => script.crash(victim),
                _ => {
                    script.isolate(victim);
                    script.set_silent(victim, true);
                }
            }
            script.run_for_holds(holds)?;
            script.require("the survivor serves", |s| fault == 0 || holds < 10 || s.member(survivor).serves)?;
            if fault == 1 {
                script.boot(victim);
            }
            script.reconnect();
            script.set_silent(victim, false);
            script.run_for_holds(5)?;
        }
        Ok(())
    });
}

fn wait_until_paired(script: &mut Script) -> Result<[VoterId; 2], Failure> {
    script.settle()?;
    script.run_until("the nodes are a pair", |s| NODES.iter().all(|node| s.member(*node).alone.is_none()))?;
    script.run_for_holds(8)?;
    Ok(if script.member(NODES[0]).serves { NODES } else { [NODES[1], NODES[0]] })
}

#[test]
fn an_owner_whose_heartbeat_thread_hangs_does_not_continue_alone() {
    assert_passes(Cluster::NetworkPair, |script| {
        let [owner, standby] = wait_until_paired(script)?;
        // Without an extension, the owner outranks the standby only until it counts as unfit.
        script.distract(&[Distraction::GatewayDown]);
        script.hang_heartbeats(owner);
        let length = 1 + script.below(3);
        script.run_for_holds(length)?;
        script.distract(&[]);
        script.run_for_holds(16)?;
        script.require("the owner is not alone", |s| s.member(owner).alone != Some(owner))?;
        // The agent aborts once it has noticed the hang.
        script.kill_agent(owner);
        script.run_until("the standby serves", |s| s.member(standby).serves)
    });
}

#[test]
fn a_pair_without_fences_serves_soon_after_its_gateway_returns() {
    assert_passes(Cluster::NetworkPair, |script| {
        for _ in 0..4 {
            let mut nodes = wait_until_paired(script)?;
            nodes.rotate_left(script.below(2) as usize);
            let ([victim, survivor], lead, length) = (nodes, script.below(3), 1 + script.below(14));
            script.crash(victim);
            script.run_for_holds(lead)?;
            script.distract(&[Distraction::GatewayDown]);
            script.run_for_holds(length)?;
            script.distract(&[]);
            script.run_for_holds(12)?;
            script.require("the survivor serves", |s| s.member(survivor).serves)?;
            script.boot(victim);
        }
        Ok(())
    });
}

#[test]
fn a_pair_without_fences_has_one_owner_after_booting_behind_a_filter() {
    assert_passes(Cluster::NetworkPair, |script| {
        wait_until_paired(script)?;
        NODES.into_iter().for_each(|node| script.crash(node));
        script.isolate(NODES[0]);
        script.distract(&[Distraction::GatewayDown]);
        NODES.into_iter().for_each(|node| script.boot(node));
        script.run_for_holds(20)?;
        script.distract(&[]);
        script.run_for_holds(100)?;
        script.require("one node serves", |s| NODES.iter().filter(|node| s.member(**node).serves).count() == 1)
    });
}

/// The standby hangs at the end of its wait, in which the owner was silent. The owner takes over in that time.
fn take_over_late(script: &mut Script) -> Result<(), Failure> {
    // The nodes have started without acknowledgments, which is a named risk for a while.
    script.run_for_holds(90)?;
    let owner = script.settle()?.owner;
    let resumes_after = (55 + script.below(20)) * MILLISECOND;
    let standby_hangs_at = script.now() + resumes_after - MILLISECOND;
    script.isolate(owner);
    script.hang_core_for(owner, resumes_after);
    script.run_until("the standby's wait has almost ended", |s| s.now() >= standby_hangs_at)?;
    script.hang_core_for(VoterId(3 - owner.0), 140 * MILLISECOND);
    script.run_for_holds(8)
}

#[test]
fn a_node_that_takes_over_late_assigns_nothing_once_it_has_heard_its_partner() {
    assert_passes(Cluster::NetworkPair, take_over_late);
    assert_violates(Cluster::NetworkPair, "two owners", |script| {
        script.disable_rule("assign_overruled");
        take_over_late(script)
    });
}
