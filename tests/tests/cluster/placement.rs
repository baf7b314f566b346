//! Where a group goes when its old owner is back, and when checks speak against its node.

use std::{fs, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    scene::Scene,
    topology::Spec,
    wait,
};

use super::{LIMIT, MILLISECOND, SERVED, scene, usual};

/// lb1 by far; the first node of the lab.
const PREFERRED: usize = 0;
const PREFER: &str = "prefer = { lb1 = 1000 }\nfailback = ";
/// A group that wanted to go back would have done so many times over.
const STAYS: Duration = Duration::from_secs(5);

/// The preferred node serves. One whose agent came up much later than the other's has to be told.
fn prefers(scene: &mut Scene) -> Result<()> {
    let first = scene.steady(LIMIT)?;
    if first != PREFERRED {
        scene.system.planned_move(&scene.lab, first, PREFERRED)?;
        scene.served_by_another(first, SERVED, LIMIT)?;
    }
    ensure!(scene.steady(LIMIT)? == PREFERRED, "{GROUP} left the preferred node");
    Ok(())
}

/// The preferred node serves, dies, and is back; the other one serves by then.
fn died_and_is_back(name: &str, failback: bool) -> Result<Scene> {
    let mut scene = scene(name, usual().placed_by(&format!("{PREFER}{failback}\n")))?;
    prefers(&mut scene)?;
    scene.system.kill(PREFERRED)?;
    scene.served_by_another(PREFERRED, SERVED, LIMIT)?;
    scene.system.start(&scene.lab)?;
    Ok(scene)
}

#[test]
fn a_group_stays_when_a_better_node_returns() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = died_and_is_back("no-failback", false)?;
    let owner = scene.steady(LIMIT)?;
    let epoch = scene.system.takeovers(&scene.lab)?;
    thread::sleep(STAYS);
    ensure!(scene.steady(LIMIT)? == owner && owner != PREFERRED, "{GROUP} went back by itself");
    ensure!(scene.system.takeovers(&scene.lab)? == epoch, "{GROUP} moved without a fault");
    Ok(())
}

#[test]
fn a_group_with_failback_returns() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = died_and_is_back("failback", true)?;
    wait::until(LIMIT, "the preferred node to serve again", || {
        Ok(scene.probe.steady_owner(SERVED).map(usize::from) == Some(PREFERRED))
    })?;
    ensure!(scene.steady(LIMIT)? == PREFERRED);
    let epoch = scene.system.takeovers(&scene.lab)?;
    thread::sleep(STAYS);
    ensure!(scene.system.takeovers(&scene.lab)? == epoch, "{GROUP} goes to and fro");
    Ok(())
}

/// Holds on a node until `ill-NODE` is there.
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
fn a_group_leaves_a_node_against_which_checks_speak_and_stays_away() -> Result<()> {
    let _one = Exclusive::take()?;
    let agents = usual().placed_by("prefer = { lb1 = 1000 }\n").with_resources(CHECK).with_program("uplink", SCRIPT);
    let mut scene = Scene::new(Spec::usual("weighed"), Box::new(agents), MILLISECOND)?;
    prefers(&mut scene)?;
    let node = scene.lab.nodes[PREFERRED].clone();
    let ill = scene.lab.home().path().join(format!("ill-{}", node.name));
    fs::write(&ill, "")?;
    scene.served_by_another(PREFERRED, SERVED, LIMIT)?;
    let warned = || -> Result<bool> {
        let status = Baton::status(&scene.lab, &node)?.context("the agent gives no answer")?;
        Ok(status["warnings"].to_string().contains("weighted check web/uplink fails on lb1 (score -500)"))
    };
    ensure!(warned()?);
    fs::remove_file(&ill)?;
    wait::until(LIMIT, "the check to hold again", || Ok(!warned()?))?;
    let epoch = scene.system.takeovers(&scene.lab)?;
    thread::sleep(STAYS);
    ensure!(scene.system.takeovers(&scene.lab)? == epoch, "{GROUP} went back by itself");
    Ok(())
}
