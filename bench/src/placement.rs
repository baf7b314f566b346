//! `placement`: the time that the leader needs to plan the placement of all groups after a node
//! fails.

use std::{collections::BTreeMap, time::Instant};

use anyhow::{Result, ensure};
use baton_cluster::{
    ids::{GroupId, VoterId},
    placement::{
        Amount, Constraints, NodeCapacity, Plan, PlanInput,
        input::{Group, Node},
        plan,
    },
};
use serde_json::json;

use crate::stats;

const TARGET_MS: f64 = 10.0;

/// Options of `placement`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Number of groups.
    #[arg(long, default_value_t = 500)]
    groups: u32,
    /// Number of nodes. Every node can run every group.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u8).range(2..=i64::from(VoterId::MAX)))]
    nodes: u8,
    /// Number of plans to compute.
    #[arg(long, default_value_t = 200)]
    trials: usize,
    /// Print one JSON object on standard output.
    #[arg(long)]
    json: bool,
}

/// Runs the benchmark.
pub fn run(arguments: &Arguments) -> Result<()> {
    if cfg!(debug_assertions) {
        eprintln!("the benchmark was built without optimizations; use `cargo xtask bench`");
    }
    let mut world = build_world(arguments.groups, arguments.nodes);
    world.lose(VoterId(1));
    let mut took = Vec::with_capacity(arguments.trials);
    let mut steps = 0;
    for _ in 0..arguments.trials {
        let began = Instant::now();
        let plan = plan(&world);
        took.push(u64::try_from(began.elapsed().as_nanos())?);
        steps = count_steps(&plan)?;
    }
    let (median, worst) = (stats::median(&took) as f64 / 1e6, stats::quantile(&took, 1.0) as f64 / 1e6);
    let Arguments { groups, nodes, .. } = arguments;
    if arguments.json {
        let row = json!({ "groups": groups, "nodes": nodes, "steps": steps, "median_ms": median, "worst_ms": worst });
        println!("{row}");
    } else {
        println!(
            "{groups} groups on {nodes} nodes, one failed: {steps} steps planned in {median:.2} ms (max {worst:.2})"
        );
        println!("target: {TARGET_MS} ms");
    }
    Ok(())
}

/// Builds a cluster in which all groups are placed. Relative to its predecessor, every third group
/// starts after it, every fifth is colocated with it, and every seventh is kept apart from it. All
/// groups need CPU and memory.
fn build_world(groups: u32, nodes: u8) -> PlanInput {
    let mut world = PlanInput::default();
    let name = |number: u32| GroupId::new(&format!("group{number:04}"));
    let all = || (1..=nodes).map(VoterId);
    for number in 0..groups {
        let before = |every: u32| (number > 0 && number % every == 0).then(|| name(number - 1)).into_iter().collect();
        let with: Vec<GroupId> = before(5);
        let constraints = Constraints {
            after: before(3),
            apart: if with.is_empty() { before(7) } else { Vec::new() },
            with,
            needs: Amount { cpu: 1_000, memory: 1 << 30 },
            ..Constraints::default()
        };
        let against: BTreeMap<VoterId, Vec<_>> = all().map(|node| (node, Vec::new())).collect();
        world
            .groups
            .insert(name(number), Group { ineligible: against, constraints, stickiness: 100, ..Group::default() });
    }
    // The surviving nodes have just enough capacity for the groups of the failed node.
    let capacity = u64::from(groups) * 5 / (u64::from(nodes - 1) * 4) + 2;
    let capacity = NodeCapacity { cpu: Some(capacity * 1_000), memory: Some(capacity << 30) };
    world.nodes = all().map(|node| (node, Node { capacity, ..Node::default() })).collect();
    let first = plan(&world);
    let mut world = world.after(&first);
    for node in all() {
        let owned = world.groups.values().filter(|g| g.owner == Some(node)).count();
        if let Some(node) = world.nodes.get_mut(&node) {
            node.load = owned;
        }
    }
    world
}

/// Returns the number of steps in the plan, or an error if a group has no node.
fn count_steps(plan: &Plan) -> Result<usize> {
    let unplaced = plan.places.values().filter(|place| place.node.is_none()).count();
    ensure!(unplaced == 0, "{unplaced} groups could not be placed");
    Ok(plan.steps.len())
}
