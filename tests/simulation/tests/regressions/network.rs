//! Random sequences of faults on the client network.

use baton_cluster::ids::VoterId;
use baton_simulation::script::Cluster;

use super::assert_passes;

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
            script.set_silent(victim, false);
        }
        Ok(())
    });
}
