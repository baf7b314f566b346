//! Client networks that pass nothing although they have a carrier (docs/concepts/reachability.md).

use std::thread;

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    scene::Scene,
    topology::{CLIENT_NETWORK, Spec},
    trial::Fault,
};

use super::{QUIET_PERIOD, TIMEOUT, assert_keeps_serving, default_agents, fail_over, wait_until_serving};

fn start() -> Result<(Scene, usize)> {
    let mut scene =
        Scene::builder(Spec::standard("reachability"))?.with_gateway()?.start(Box::new(default_agents()))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    (0..2).try_for_each(|node| wait_for_state(&scene, node, "reachable"))?;
    Ok((scene, owner))
}

fn wait_for_state(scene: &Scene, node: usize, state: &str) -> Result<()> {
    let name = &scene.lab.nodes[node].name;
    scene.lab.voters().try_for_each(|member| {
        Baton::wait_for_status(&scene.lab, member, state, |status| {
            status["groups"][0]["reachability"][name]["state"] == state
        })
    })
}

#[test]
fn an_owner_with_a_silent_link_fails_over() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, _) = start()?;
    (0..2).try_for_each(|_| fail_over(&mut scene, Fault::ClientLinkSilent).map(drop))
}

#[test]
fn no_move_goes_to_a_standby_with_a_silent_link() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, owner) = start()?;
    Fault::ClientLinkSilent.apply(&mut scene, 1 - owner)?;
    wait_for_state(&scene, 1 - owner, "unreachable")?;
    let move_away =
        || Baton::command(&scene.lab, &scene.lab.nodes[owner], &["move", GROUP, &scene.lab.nodes[1 - owner].name]);
    let refusal = move_away().err().context("the group has moved")?.to_string();
    ensure!(refusal.contains("front0"), "{refusal}");
    assert_keeps_serving(&scene, owner, QUIET_PERIOD)?;
    scene.lab.network_faults().heal()?;
    wait_for_state(&scene, 1 - owner, "reachable")?;
    move_away()?;
    wait_until_serving(&scene, 1 - owner)
}

#[test]
fn nothing_moves_if_no_node_is_better_off() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, owner) = start()?;
    let epoch = scene.system.failover_count(&scene.lab)?;
    for node in [1 - owner, owner] {
        Fault::ClientLinkSilent.apply(&mut scene, node)?;
    }
    wait_for_state(&scene, owner, "unreachable")?;
    thread::sleep(QUIET_PERIOD);
    let status = Baton::status(&scene.lab, &scene.lab.nodes[owner])?.unwrap_or_default();
    ensure!(status["health"]["groups"][0]["state"] == "unreachable", "{status}");
    scene.lab.network_faults().heal()?;
    scene.wait_until_steady(TIMEOUT)?;
    assert_keeps_serving(&scene, owner, QUIET_PERIOD).with_context(|| scene.system.logs())?;
    ensure!(scene.system.failover_count(&scene.lab)? == epoch, "the group has moved");
    Ok(())
}

#[test]
fn a_filter_between_the_nodes_or_a_dead_gateway_moves_nothing() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (scene, owner) = start()?;
    let (lab, wires) = (&scene.lab, scene.lab.network_faults());
    wires.cut_between(&lab.nodes[0].name, &lab.nodes[1].name, &[CLIENT_NETWORK])?;
    assert_keeps_serving(&scene, owner, 3 * QUIET_PERIOD)?;
    wires.heal()?;
    wires.cut_off(&lab.observer.name, &[CLIENT_NETWORK])?;
    assert_keeps_serving(&scene, owner, 4 * QUIET_PERIOD)
}
