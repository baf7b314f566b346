//! Tests a rolling upgrade from an earlier version, with failovers at every step.

use std::{env, fs, os::unix::fs::symlink, path::PathBuf};

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, GROUP},
    load::{Proxied, at_vips, http, proxy, record::Kind},
    lock::Exclusive,
    scene::Scene,
    stall::repeat_if_stalled,
    topology::{Machine, Spec},
    trial::Fault,
    wait,
};
use serde_json::Value;

use super::{
    MILLISECOND, STEADY_WINDOW, TIMEOUT, default_agents, fail_over,
    pair::wait_until_paired,
    restart::{assert_hitless_restart, reload_in_place},
    scene,
};

/// The environment variable with the path of the earlier binary, which `cargo xtask versions`
/// builds.
const EARLIER: &str = "BATON_EARLIER_BIN";

/// Runs a command with the machine's own binary, because a newer CLI may send requests that its
/// agent does not understand.
fn run_own_binary(scene: &Scene, machine: &Machine, arguments: &[&str]) -> Result<()> {
    let mut command = machine.ns.command(Baton::binary_link(&scene.lab, machine));
    let output =
        command.arg("--config").arg(Baton::dir(&scene.lab, machine).join("baton.toml")).args(arguments).output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`baton {}` on {} failed: {errors}", arguments.join(" "), machine.name);
    Ok(())
}

/// Moves the group to a node, with a command on that node.
fn move_to(scene: &Scene, node: &Machine) -> Result<()> {
    Baton::wait_until_eligible(&scene.lab, node, GROUP, &node.name)?;
    run_own_binary(scene, node, &["move", GROUP, &node.name])
}

/// Installs the current binary on a machine.
fn install(scene: &Scene, machine: &Machine) -> Result<()> {
    let link = Baton::binary_link(&scene.lab, machine);
    fs::remove_file(&link)?;
    Ok(symlink(Baton::binary()?, &link)?)
}

/// Upgrades as a package does, with a reload that clients do not notice.
fn upgrade_in_place(scene: &mut Scene, machine: &Machine) -> Result<()> {
    install(scene, machine)?;
    assert_hitless_restart(scene, machine, reload_in_place(machine))
}

/// Upgrades manually: puts the node in standby mode, replaces the binary and restarts the agent.
fn upgrade(scene: &mut Scene, machine: &Machine) -> Result<()> {
    let position = scene.lab.voters().position(|m| m.name == machine.name).context("the machine is not a member")?;
    if scene.lab.is_node(machine) {
        run_own_binary(scene, machine, &["standby", &machine.name])?;
        let other = |owner: u8| usize::from(owner) != position;
        wait::until(TIMEOUT, "the node to be empty", || {
            Ok(scene.probe.steady_owner(STEADY_WINDOW).is_some_and(other))
        })?;
    }
    scene.system.process(position).context("the agent is not running")?.terminate(TIMEOUT)?;
    install(scene, machine)?;
    scene.system.start(&scene.lab)?;
    let has_rejoined = |status: &Value| status["quorum"] == true && status["leader"].is_string();
    Baton::wait_for_status(&scene.lab, machine, "the new agent to rejoin", has_rejoined)?;
    if scene.lab.is_node(machine) {
        run_own_binary(scene, machine, &["online", &machine.name])?;
    }
    scene.wait_until_steady(TIMEOUT).map(drop)
}

/// Checks that failovers and planned moves work with the current mix of versions.
fn assert_every_node_can_serve(scene: &mut Scene, state: &str) -> Result<()> {
    for _ in 0..2 {
        fail_over(scene, Fault::Kill).with_context(|| format!("a failover with {state}"))?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        let to = scene.lab.nodes[1 - owner].clone();
        move_to(scene, &to).with_context(|| format!("with {state}"))?;
        ensure!(scene.wait_until_steady(TIMEOUT)? == 1 - owner, "nothing moved with {state}");
    }
    Ok(())
}

/// Without an earlier binary, the tests upgrade from the current one, and cover only the procedure.
fn earlier_binary() -> Result<PathBuf> {
    env::var_os(EARLIER).map_or_else(Baton::binary, |path| Ok(PathBuf::from(path)))
}

/// Follows docs/operations/upgrade.md. The final move shows that the connections from before the
/// upgrade still drain.
fn upgrade_under_load(scene: &mut Scene) -> Result<()> {
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let nodes = scene.lab.nodes.clone();
    let arbiter = scene.lab.arbiter.clone();
    let (spec, from) = (http::Spec::standard(at_vips(proxy::PORT)[0]).scaled(0.2), clock::now());
    let load = http::Load::start(&scene.client()?, spec.clone())?;
    load.ready(&spec, TIMEOUT)?;

    for machine in arbiter.iter().chain([&nodes[1 - owner], &nodes[owner]]) {
        install(scene, machine)?;
        reload_in_place(machine)(scene).with_context(|| format!("the upgrade of {}", machine.name))?;
        ensure!(scene.wait_until_steady(TIMEOUT)? == owner, "the upgrade of {} moved the group", machine.name);
    }
    // The clients never close their connections, so waiting for the drain would end in a reset.
    let target = &nodes[1 - owner];
    Baton::wait_until_eligible(&scene.lab, target, GROUP, &target.name)?;
    run_own_binary(scene, target, &["move", "--no-wait", GROUP, &target.name])?;
    wait::until(TIMEOUT, "a response from the new owner", || {
        Ok(load.first_response(from, Kind::New, 1 - owner).is_some())
    })?;
    let moved = clock::now();
    wait::until(TIMEOUT, "a response on an old connection", || {
        Ok(load.first_response(moved, Kind::Persistent, owner).is_some())
    })?;
    let report = load.finish(from)?;
    eprintln!("{report}");
    report.ensure_no_loss()
}

// Support: procedures, real: Rolling upgrade
// Tested: From each released version in the shard `upgrades`, under client load.
#[test]
fn an_upgrade_under_load_loses_no_request() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let agents = default_agents().with_drain_timeout(60).with_initial_binary(earlier_binary()?);
        let mut scene = Scene::builder(Spec::standard("upgrade"))?.with_load(Proxied::ByLab).start(Box::new(agents))?;
        upgrade_under_load(&mut scene)
    })
}

fn earlier_network_pair(agents: Baton) -> Result<Scene> {
    let agents = agents.network_pair().with_initial_binary(earlier_binary()?);
    let builder = Scene::builder(Spec { arbiter: false, ..Spec::standard("upgrade-pair") })?.with_gateway()?;
    let mut scene = builder.with_load(Proxied::ByLab).probe_every(MILLISECOND).start(Box::new(agents))?;
    scene.wait_until_steady(TIMEOUT)?;
    wait_until_paired(&scene)?;
    Ok(scene)
}

// Support: procedures, real: Rolling upgrade of two machines
// Tested: From 0.3.0 in the shard `upgrades`, under client load.
// Not tested: A pair with fence devices.
#[test]
fn a_network_pair_is_upgraded_under_load_without_losing_a_request() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        upgrade_under_load(&mut earlier_network_pair(default_agents().with_drain_timeout(60))?)
    })
}

#[test]
fn a_network_pair_of_two_versions_fails_over_in_both_directions() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let mut scene = earlier_network_pair(default_agents())?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        let standby = scene.lab.nodes[1 - owner].clone();
        upgrade_in_place(&mut scene, &standby)?;
        for fault in [Fault::CutOff, Fault::CutOff, Fault::Kill, Fault::Kill] {
            wait_until_paired(&scene)?;
            fail_over(&mut scene, fault)?;
        }
        Ok(())
    })
}

#[test]
fn a_cluster_is_upgraded_machine_by_machine() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        // The maps of another version cannot be read, so only the wire observer identifies the owner.
        let mut scene = scene("versions", default_agents().with_initial_binary(earlier_binary()?))?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        let (nodes, arbiter) = (scene.lab.nodes.clone(), scene.lab.arbiter.clone().context("the lab has no arbiter")?);
        upgrade(&mut scene, &arbiter)?;
        assert_every_node_can_serve(&mut scene, "a new arbiter")?;
        upgrade(&mut scene, &nodes[1 - owner])?;
        assert_every_node_can_serve(&mut scene, "one new node")?;
        if scene.wait_until_steady(TIMEOUT)? != owner {
            move_to(&scene, &nodes[owner])?;
        }
        upgrade_in_place(&mut scene, &nodes[owner])?;
        assert_every_node_can_serve(&mut scene, "only new agents")?;
        Ok(())
    })
}
