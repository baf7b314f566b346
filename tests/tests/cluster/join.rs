//! Tests a cluster that is formed by `baton cluster init` and `baton cluster join`.

use std::fs;

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, Profile},
    lock::Exclusive,
};

use super::{TIMEOUT, scene};

#[test]
fn machines_that_joined_by_a_token_form_a_cluster_and_serve() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("joined", Baton::new(Profile::named("default")?).joined())?;
    scene.wait_until_steady(TIMEOUT)?;
    let mut keys = Vec::new();
    for machine in scene.lab.voters() {
        keys.push(fs::read(Baton::dir(&scene.lab, machine).join("cluster.key"))?);
        ensure!(Baton::dir(&scene.lab, machine).join("admin.key").exists() == scene.lab.is_node(machine));
        let status = Baton::status(&scene.lab, machine)?.context("the agent does not respond")?;
        ensure!(status["voters"].as_array().is_some_and(|voters| voters.len() == 3), "{status}");
        let file = fs::read_to_string(Baton::dir(&scene.lab, machine).join("baton.toml"))?;
        for (address, _) in scene.lab.nodes.iter().filter_map(|node| node.client_addresses) {
            ensure!(file.contains(&format!(", \"{address}\"]")), "the client network is not a link:\n{file}");
        }
        // The exit code depends on the test machine, so only the output is checked.
        let examined =
            Baton::build_command(&scene.lab, machine, &["doctor", "--seconds", "0", "--name", &machine.name])?
                .output()?;
        let findings = String::from_utf8_lossy(&examined.stdout);
        ensure!(findings.contains("OK    ") && !findings.contains("FAIL  connection to "), "{findings}");
        let shown = Baton::command(&scene.lab, machine, &["status"])?;
        ensure!(!shown.contains("configuration mismatch"), "the configurations differ:\n{shown}");
    }
    ensure!(keys.windows(2).all(|pair| pair[0] == pair[1]), "the keys differ");
    Baton::command(&scene.lab, &scene.lab.nodes[1], &["config", "apply", "--yes", "--force"])?;
    Ok(())
}
