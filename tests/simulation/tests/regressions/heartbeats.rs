//! Heartbeats that rest and use the paths in turn, against those on all paths at every tick, which an older agent needs.

use std::cell::Cell;

use baton_cluster::ids::{MILLISECOND, VoterId};
use baton_simulation::script::{self, Cluster};

const SEEDS: u64 = 20;

/// The sums of all seeds.
#[derive(Clone, Copy, Debug, Default)]
struct Costs {
    datagrams: u64,
    lapses: u64,
    failover_ns: u64,
}

/// Runs a cluster with two links for 5 s, and then crashes its owner.
fn measure(cluster: Cluster, alternates: bool, loss: u64, loses_path: bool) -> Costs {
    let sum = Cell::new(Costs::default());
    for seed in 1..=SEEDS {
        let outcome = script::run(seed, cluster, |script| {
            script.network().set_links(2);
            script.network().alternates = alternates;
            script.run_for_holds(50)?;
            let owner = script.settle()?.owner;
            let standby = VoterId(3 - owner.0);
            script.network().conditions.loss = loss;
            script.network().set_cut(owner.0, standby.0, 0, loses_path);
            let (mut costs, before, end) = (sum.get(), script.network().datagrams, script.now() + 5_000 * MILLISECOND);
            while script.now() < end {
                script.run_until("a lapse or the end", |s| !s.member(owner).serves || s.now() >= end)?;
                costs.lapses += u64::from(script.now() < end);
                script.run_until("the owner serves again", |s| s.member(owner).serves)?;
            }
            costs.datagrams += script.network().datagrams - before;
            // The retransmissions of the log's entries would hide any difference.
            script.network().conditions.loss = 0;
            let crash_at = script.now() + script.below(100 * MILLISECOND);
            script.run_until("the time of the crash", |s| s.now() >= crash_at)?;
            let crashed_at = script.now();
            script.crash(owner);
            script.run_until("the standby owns the group", |s| s.member(standby).owner == Some(standby))?;
            costs.failover_ns += script.now() - crashed_at;
            sum.set(costs);
            script.network().heal();
            Ok(())
        });
        assert_eq!(outcome.map_err(|run| run.failure), Ok(()), "seed {seed}");
    }
    sum.get()
}

#[test]
fn fewer_heartbeats_cause_neither_lapses_nor_slower_failovers() {
    for (cluster, saving) in [(Cluster::Plain, 5.5), (Cluster::NetworkPair, 2.8)] {
        for (loss, loses_path) in [(0, false), (0, true), (2, false), (2, true), (20, false)] {
            let [all, few] = [false, true].map(|alternates| measure(cluster, alternates, loss, loses_path));
            let context = format!("{cluster:?}, loss {loss}, dead path {loses_path}: {few:?} against {all:?}");
            assert!(few.lapses <= all.lapses, "{context}");
            assert!(few.failover_ns <= all.failover_ns + SEEDS * 4 * MILLISECOND, "{context}");
            assert!(loss > 0 || loses_path || all.datagrams as f64 >= saving * few.datagrams as f64, "{context}");
        }
    }
}
