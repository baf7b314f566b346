//! Tests commands that follow each other without a pause, as in a script.

use std::net::Ipv4Addr;

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    load::Proxied,
    lock::Exclusive,
    scene::Scene,
    topology::{Lab, Spec},
    wait,
};
use serde_json::json;

use super::{TIMEOUT, admin_host, agents, divert_to, wait_until_drained, without_haproxy};

/// When a drain ends, the old owner is not eligible until it has stopped the group.
#[test]
fn a_group_moves_back_as_soon_as_its_drain_ends() -> Result<()> {
    let _lock = Exclusive::take()?;
    // Removing this many addresses takes longer than starting a command.
    let more = (0..1_000).map(|index| Ipv4Addr::from(u32::from(Ipv4Addr::new(198, 18, 0, 1)) + index).into());
    let agents = agents().with_drain_timeout(1).with_vips(Lab::vips().into_iter().chain(more).collect());
    let mut scene = Scene::builder(Spec::standard("consecutive"))?.with_load(Proxied::No).start(Box::new(agents))?;
    let mut owner = 1 - scene.wait_until_steady(TIMEOUT)?;
    divert_to(&scene, owner)?;
    for names_target in [true, false, false, true].repeat(3) {
        wait_until_drained(&scene)?;
        owner = 1 - owner;
        let target = &scene.lab.nodes[owner].name;
        let mut command = vec!["move", "--no-drain", GROUP];
        command.extend(names_target.then_some(target.as_str()));
        let output = Baton::command(&scene.lab, admin_host(&scene)?, &command)?;
        ensure!(output.contains(&format!("is running on {target}")), "{output}");
    }
    Ok(())
}

/// A leader that becomes an owner hands over the leadership, so a move can start an election.
#[test]
fn commands_are_accepted_during_a_change_of_leader() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = without_haproxy("election", 1)?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let machine = &scene.lab.nodes[owner];
    let leader = || -> Result<Option<String>> {
        let status = Baton::status(&scene.lab, machine)?.context("the agent does not respond")?;
        Ok(status["leader"].as_str().map(str::to_owned))
    };
    let first = wait::until_some(TIMEOUT, "a leader that is not the owner", || {
        Ok(leader()?.filter(|leader| *leader != machine.name))
    })?;
    scene.lab.network_faults().cut_off(&first, &scene.lab.networks())?;
    let survivors: Vec<_> = scene.lab.voters().filter(|member| member.name != first).collect();
    let online = json!({"request": "standby", "node": machine.name, "on": false});
    wait::until(TIMEOUT, "another leader", || {
        for member in survivors.iter().cycle().take(100) {
            let response = Baton::request(&scene.lab, member, &online)?;
            ensure!(response["response"] == "done", "{response}");
        }
        Ok(leader()?.is_some_and(|leader| leader != first))
    })
}
