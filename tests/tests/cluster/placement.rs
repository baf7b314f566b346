//! Tests failback and weighted checks.

use std::{fs, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    scene::Scene,
    topology::Spec,
    wait,
};

use super::{STEADY_WINDOW, TIMEOUT, default_agents, scene};

/// The index of lb1, which [`PREFER`] strongly prefers.
const PREFERRED: usize = 0;
const PREFER: &str = "prefer = { lb1 = 1000 }\nfailback = ";
/// A failback would happen in far less time than this.
const QUIET_PERIOD: Duration = Duration::from_secs(5);

/// Makes the preferred node the owner. A move is needed if its agent started much later than the
/// other.
fn move_to_preferred(scene: &mut Scene) -> Result<()> {
    let first = scene.wait_until_steady(TIMEOUT)?;
    if first != PREFERRED {
        scene.system.planned_move(&scene.lab, first, PREFERRED)?;
        scene.wait_for_other_owner(first, STEADY_WINDOW, TIMEOUT)?;
    }
    ensure!(scene.wait_until_steady(TIMEOUT)? == PREFERRED, "{GROUP} left the preferred node");
    Ok(())
}

/// Crashes the preferred node while it serves, and restarts it after the other node has taken over.
fn crash_and_restart_preferred(name: &str, failback: bool) -> Result<Scene> {
    let mut scene = scene(name, default_agents().with_group_settings(&format!("{PREFER}{failback}\n")))?;
    move_to_preferred(&mut scene)?;
    scene.system.kill(PREFERRED)?;
    scene.wait_for_other_owner(PREFERRED, STEADY_WINDOW, TIMEOUT)?;
    scene.system.start(&scene.lab)?;
    Ok(scene)
}

#[test]
fn a_group_stays_when_a_better_node_returns() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = crash_and_restart_preferred("no-failback", false)?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let epoch = scene.system.failover_count(&scene.lab)?;
    thread::sleep(QUIET_PERIOD);
    ensure!(scene.wait_until_steady(TIMEOUT)? == owner && owner != PREFERRED, "{GROUP} failed back automatically");
    ensure!(scene.system.failover_count(&scene.lab)? == epoch, "{GROUP} moved without a fault");
    Ok(())
}

#[test]
fn a_group_with_failback_returns() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = crash_and_restart_preferred("failback", true)?;
    wait::until(TIMEOUT, "the preferred node to serve again", || {
        Ok(scene.probe.steady_owner(STEADY_WINDOW).map(usize::from) == Some(PREFERRED))
    })?;
    ensure!(scene.wait_until_steady(TIMEOUT)? == PREFERRED);
    let epoch = scene.system.failover_count(&scene.lab)?;
    thread::sleep(QUIET_PERIOD);
    ensure!(scene.system.failover_count(&scene.lab)? == epoch, "{GROUP} keeps moving");
    Ok(())
}

/// Passes on a node unless the file `ill-NODE` exists.
const SCRIPT: &str = "#!/bin/sh\n[ ! -e \"$(dirname \"$0\")/ill-$BATON_NODE\" ]\n";
const CHECK: &str = r#"
[[group.track]]
name = "uplink"
command = "{lab}/uplink"
interval = "100ms"
fall = 2
weight = 500
"#;

#[test]
fn failed_weighted_check_moves_the_group_without_failback() -> Result<()> {
    let _lock = Exclusive::take()?;
    let agents = default_agents()
        .with_group_settings("prefer = { lb1 = 1000 }\n")
        .with_resources(CHECK)
        .with_script("uplink", SCRIPT);
    let mut scene = Scene::new(Spec::standard("weighed"), Box::new(agents))?;
    move_to_preferred(&mut scene)?;
    let node = scene.lab.nodes[PREFERRED].clone();
    let failure_marker = scene.lab.dir().path().join(format!("ill-{}", node.name));
    fs::write(&failure_marker, "")?;
    scene.wait_for_other_owner(PREFERRED, STEADY_WINDOW, TIMEOUT)?;
    let warned = || -> Result<bool> {
        let status = Baton::status(&scene.lab, &node)?.context("the agent does not respond")?;
        Ok(status["warnings"].to_string().contains("weighted check web/uplink fails on lb1 (score -500)"))
    };
    ensure!(warned()?);
    fs::remove_file(&failure_marker)?;
    wait::until(TIMEOUT, "the check to pass again", || Ok(!warned()?))?;
    let epoch = scene.system.failover_count(&scene.lab)?;
    thread::sleep(QUIET_PERIOD);
    ensure!(scene.system.failover_count(&scene.lab)? == epoch, "{GROUP} failed back automatically");
    Ok(())
}

#[test]
fn every_member_reports_a_failing_check_of_the_standby_as_one_problem() -> Result<()> {
    let _lock = Exclusive::take()?;
    let agents = default_agents().with_resources(CHECK).with_script("uplink", SCRIPT);
    let mut scene = Scene::new(Spec::standard("one-verdict"), Box::new(agents))?;
    let standby = 1 - scene.wait_until_steady(TIMEOUT)?;
    let failure_marker = scene.lab.dir().path().join(format!("ill-{}", scene.lab.nodes[standby].name));
    let wait_for_kinds = |expected: &[&str]| {
        scene.lab.voters().try_for_each(|member| {
            wait::until(TIMEOUT, &format!("the problems {expected:?} on {}", member.name), || {
                let status = Baton::status(&scene.lab, member)?.context("the agent does not respond")?;
                let problems = status["health"]["problems"].as_array().into_iter().flatten();
                let serious = problems.filter(|problem| problem["severity"] != "info");
                Ok(serious.map(|problem| &problem["kind"]).eq(expected))
            })
        })
    };
    fs::write(&failure_marker, "")?;
    wait_for_kinds(&["check_failed"])?;
    fs::remove_file(&failure_marker)?;
    wait_for_kinds(&[])?;
    let events = Baton::command(&scene.lab, &scene.lab.nodes[1 - standby], &["events"])?;
    ensure!(events.contains("problem detected: weighted check web/uplink"), "{events}");
    Ok(())
}
