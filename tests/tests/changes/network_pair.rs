//! Changes of a network pair whose nodes run alone, one after the other.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    baton::{Baton, Profile},
    chaos::pair::cut_power_of_both,
    lock::Exclusive,
    safety::Claimants,
    scene::Scene,
    topology::Spec,
    wait,
};

use super::{TIMEOUT, apply, configuration, member, run, wait_for_text};

fn with_pair(scenario: impl FnOnce(&mut Scene) -> Result<()>) -> Result<()> {
    let _lock = Exclusive::take()?;
    let agents = Baton::new(Profile::named("default")?).accepting_changes().with_own_key_files().network_pair();
    let builder = Scene::builder(Spec { arbiter: false, ..Spec::standard("lone-changes") })?.with_gateway()?;
    let mut scene = builder.start(Box::new(agents))?;
    scene.wait_until_steady(TIMEOUT)?;
    // A node that resumes an old epoch has a tenure that spans its absence.
    scene.claimants = Claimants::Any;
    scenario(&mut scene).with_context(|| scene.system.logs())?;
    ensure!(scene.overlap(scene.began(), baton_host::clock::now())?.wire_ns == 0, "both nodes have answered");
    Ok(())
}

/// Reboots both nodes, of which only one comes back on the network.
fn boot_alone(scene: &mut Scene, node: usize) -> Result<()> {
    cut_power_of_both(scene)?;
    let lab = &scene.lab;
    lab.network_faults().replace(|faults| faults.cut_off(&lab.nodes[1 - node].name, &lab.networks()))?;
    scene.system.start(&scene.lab)?;
    Baton::wait_for_status(&scene.lab, &member(scene, node), "the node to serve", |status| {
        status["groups"][0]["serving_here"] == true && status["lease"]["held"] == true
    })
}

fn apply_with(scene: &Scene, node: usize, section: &str, line: &str) -> Result<String> {
    let text = configuration(scene, node)?;
    let kept: String = text.split_inclusive('\n').filter(|line| !line.starts_with("stickiness")).collect();
    let draft = scene.lab.dir().path().join("draft.toml");
    fs::write(&draft, kept.replacen(section, &format!("{section}\n{line}"), 1))?;
    apply(scene, node, &[&draft.display().to_string()])
}

fn change(scene: &Scene, node: usize, value: u32) -> Result<()> {
    apply_with(scene, node, "[[group]]", &format!("stickiness = {value}")).map(drop)
}

fn reunite(scene: &mut Scene, value: u32) -> Result<()> {
    scene.lab.network_faults().heal()?;
    let line = format!("stickiness = {value}");
    wait::until(TIMEOUT, &line, || {
        Ok(configuration(scene, 0)?.contains(&line) && configuration(scene, 1)?.contains(&line))
    })?;
    scene.wait_until_steady(TIMEOUT).map(drop)
}

#[test]
fn a_stale_node_that_boots_first_takes_the_newer_changes() -> Result<()> {
    with_pair(|scene| {
        change(scene, 0, 101)?;
        boot_alone(scene, 1)?;
        [102, 103].into_iter().try_for_each(|value| change(scene, 1, value))?;
        boot_alone(scene, 0)?;
        reunite(scene, 103)?;
        wait_for_text(scene, 0, &["events", "--local"], "had accepted no changes")?;
        change(scene, 0, 104)?;
        reunite(scene, 104)
    })
}

#[test]
fn of_two_revisions_with_one_number_the_loser_is_kept_until_an_operator_decides() -> Result<()> {
    with_pair(|scene| {
        for node in [1, 0] {
            boot_alone(scene, node)?;
            change(scene, node, 200 + node as u32)?;
        }
        reunite(scene, 200)?;
        let original = super::file(scene, 1, "baton.toml");
        let copy = Baton::data_dir(&scene.lab, &member(scene, 1)).join("discarded-1").join(original.strip_prefix("/")?);
        ensure!(fs::read_to_string(&copy)?.contains("stickiness = 201"), "{} has another revision", copy.display());
        run(scene, 1, &["restart"])?;
        let warns = |status: &serde_json::Value| status["conditions"].to_string().contains("has discarded revision 1");
        Baton::wait_for_status(&scene.lab, &member(scene, 0), "the warning", warns)?;
        apply(scene, 1, &[&copy.display().to_string()])?;
        reunite(scene, 201)?;
        Baton::wait_for_status(&scene.lab, &member(scene, 0), "the end of the warning", |status| !warns(status))
    })
}

#[test]
fn a_probe_target_that_does_not_answer_is_refused() -> Result<()> {
    with_pair(|scene| {
        let before = configuration(scene, 0)?;
        let applied = apply_with(scene, 0, "[cluster]", "probe_targets = [\"192.0.2.177\"]");
        let error = applied.err().context("the change was accepted")?;
        ensure!(format!("{error:#}").contains("no probe target answers"), "{error:#}");
        ensure!(configuration(scene, 0)? == before, "the file has changed");
        Ok(())
    })
}
