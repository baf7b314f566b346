//! Tests machines without BPF. An arbiter does not need it, and a node that is allowed to serve
//! without it shows a warning.

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    metrics::Scrape,
    topology::{Lab, Machine},
    trial::Fault,
};

use super::{STEADY_WINDOW, TIMEOUT, default_agents, fail_over, scene};

fn is_lease_enforced(lab: &Lab, machine: &Machine) -> Result<bool> {
    let status = Baton::status(lab, machine)?.context("the agent does not respond")?;
    status["lease"]["enforced"].as_bool().context("the status has no lease.enforced field")
}

#[test]
fn an_arbiter_without_bpf_promises_and_acknowledges() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("bare-arbiter", default_agents().without_bpf("arb"))?;
    scene.wait_until_steady(TIMEOUT)?;
    let arbiter = scene.lab.arbiter.clone().context("the lab has no arbiter")?;
    ensure!(!is_lease_enforced(&scene.lab, &arbiter)?, "the arbiter unexpectedly uses BPF");
    for node in &scene.lab.nodes {
        ensure!(is_lease_enforced(&scene.lab, node)?, "{} does not enforce its lease", node.name);
    }
    // Isolate each node in turn. Both times, the new owner's majority depends on the arbiter's
    // acknowledgments.
    let first = fail_over(&mut scene, Fault::CutOff)?;
    let second = fail_over(&mut scene, Fault::CutOff)?;
    ensure!(second.after == Some(first.before), "{second:?}");
    ensure!(Scrape::of(&arbiter)?.sum("baton_acknowledgements_sent_total", "") > 0.0);
    Ok(())
}

#[test]
fn node_without_bpf_serves_if_allowed_and_warns() -> Result<()> {
    let _lock = Exclusive::take()?;
    // A node without BPF has no gate records, so only the wire observer checks for two owners.
    let mut scene = scene("bare-node", default_agents().without_bpf("lb1"))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let node_without_bpf = scene.lab.nodes[0].clone();
    if owner != 0 {
        Baton::command(&scene.lab, &node_without_bpf, &["move", "--force", GROUP, &node_without_bpf.name])?;
        scene.wait_for_other_owner(owner, STEADY_WINDOW, TIMEOUT)?;
        scene.wait_until_steady(TIMEOUT)?;
    }
    ensure!(!is_lease_enforced(&scene.lab, &node_without_bpf)?, "the node unexpectedly uses BPF");
    ensure!(is_lease_enforced(&scene.lab, &scene.lab.nodes[1])?);
    let shown = Baton::command(&scene.lab, &node_without_bpf, &["status"])?;
    ensure!(shown.contains("warning: the lease is not enforced in the kernel"), "no warning in\n{shown}");
    ensure!(Scrape::of(&node_without_bpf)?.sum("baton_lease_enforced", "") == 0.0);
    // Planned moves do not need enforcement, so they work in both directions. Open connections
    // cannot be steered, so a member that cannot see whether there are any requires `--force`.
    let arbiter = scene.lab.arbiter.clone().context("the lab has no arbiter")?;
    for (from, to) in [(0, 1), (1, 0)] {
        let name = scene.lab.nodes[to].name.clone();
        let refused = Baton::command(&scene.lab, &arbiter, &["move", GROUP, &name]);
        let refused = format!("{:#}", refused.err().context("the move was not refused")?);
        ensure!(refused.contains("open connections would break") && refused.contains("--force"), "{refused}");
        let plan = Baton::command(&scene.lab, &arbiter, &["move", "--dry-run", GROUP, &name])?;
        ensure!(plan.contains("open connections would break"), "{plan}");
        Baton::command(&scene.lab, &arbiter, &["move", "--force", GROUP, &name])?;
        ensure!(scene.wait_for_other_owner(from, STEADY_WINDOW, TIMEOUT)? == to);
        scene.wait_until_steady(TIMEOUT)?;
    }
    Ok(())
}
