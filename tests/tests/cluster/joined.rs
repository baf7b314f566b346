//! A new cluster, formed by `baton cluster init` and `baton cluster join` alone, and the rest of the quick start on it.

use std::fs;

use anyhow::{Context, Result, bail, ensure};
use baton_lab::{
    baton::{Baton, Profile},
    gates,
    lock::Exclusive,
    scene::Scene,
    wait,
};

use super::{LIMIT, SERVED, scene, serves};

const QUICK_START: &str = include_str!("../../../docs/getting-started/quick-start.md");

#[test]
fn machines_that_joined_by_a_token_form_a_cluster_and_serve() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = scene("joined", Baton::new(Profile::named("default")?, gates::INSPECT).joined())?;
    scene.steady(LIMIT)?;
    let mut keys = Vec::new();
    for machine in scene.lab.voters() {
        keys.push(fs::read(Baton::folder(&scene.lab, machine).join("cluster.key"))?);
        let status = Baton::status(&scene.lab, machine)?.context("the agent gives no answer")?;
        ensure!(status["voters"].as_array().is_some_and(|voters| voters.len() == 3), "{status}");
        // Its verdict is about the machine that tests.
        let examined =
            Baton::order(&scene.lab, machine, &["doctor", "--seconds", "0", "--name", &machine.name])?.output()?;
        let findings = String::from_utf8_lossy(&examined.stdout);
        ensure!(findings.contains("good  ") && !findings.contains("way to "), "{findings}");
        let shown = Baton::command(&scene.lab, machine, &["status"])?;
        ensure!(!shown.contains("configuration of"), "the configurations differ:\n{shown}");
    }
    ensure!(keys.windows(2).all(|pair| pair[0] == pair[1]), "the keys differ");
    follow_quick_start(&mut scene)?;
    Ok(())
}

/// Types the page's commands that follow the start, and looks for what the page shows of their output.
fn follow_quick_start(scene: &mut Scene) -> Result<()> {
    let (_, started) = QUICK_START.split_once("## 3. Start it").context("the page starts no agent")?;
    let typed = started.lines().filter_map(|line| line.strip_prefix("baton ")).filter(|line| !line.starts_with("as "));
    let [status, moves, events] = typed.collect::<Vec<_>>()[..] else {
        bail!("the page has other commands: type them here")
    };
    let first = scene.steady(LIMIT)?;
    let shows = |scene: &Scene, command: &str, words: &str| -> Result<bool> {
        ensure!(QUICK_START.contains(words), "the page does not show `{words}`");
        // The page's lb1 is the node that does not have the group at first.
        let command = command.replace("lb1", &scene.lab.nodes[1 - first].name);
        let said = Baton::command(&scene.lab, &scene.lab.nodes[first], &command.split(' ').collect::<Vec<_>>())?;
        Ok(said.contains(words))
    };
    ensure!(shows(scene, status, "3 of 3 voters alive")?);
    ensure!(shows(scene, moves, "web is owned by")?);
    serves(scene, 1 - first)?;
    scene.steady(LIMIT)?;
    scene.lab.wires().cut_off(&scene.lab.nodes[1 - first].name, &scene.lab.networks())?;
    scene.served_by_another(1 - first, SERVED, LIMIT)?;
    wait::until(LIMIT, "the failover's record", || shows(scene, events, "because the owner was silent"))?;
    scene.lab.wires().heal()
}
