//! Tests of a cluster whose nodes also send heartbeats on the client network.

use anyhow::{Result, ensure};
use baton_lab::{baton::Baton, load::Proxied, lock::Exclusive, scene::Scene, topology::Spec};

use super::{TIMEOUT, agents, false_alarms::assert_harmless};

fn wait_for_links(scene: &Scene, node: usize, expected: [bool; 2]) -> Result<()> {
    Baton::wait_for_status(&scene.lab, &scene.lab.nodes[node], "the state of the links", |status| {
        let links = &status["voters"][1 - node]["links"];
        links[0]["up"] == expected[0] && links[1]["up"] == expected[1] && status["quorum"] == true
    })
}

#[test]
fn nodes_serve_and_start_without_their_backplane_and_use_it_when_it_appears() -> Result<()> {
    let _lock = Exclusive::take()?;
    let builder = Scene::builder(Spec { backplanes: 1, ..Spec::standard("links") })?.with_client_link();
    let mut scene = builder.with_load(Proxied::BySystem).start(Box::new(agents().with_haproxy("")))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let epoch = scene.system.failover_count(&scene.lab)?;
    assert_harmless(&mut scene, |scene| {
        let faults = scene.lab.network_faults();
        scene.lab.voters().try_for_each(|member| faults.cut_off(&member.name, &scene.lab.backplanes()))?;
        wait_for_links(scene, owner, [false, true])?;
        faults.heal()
    })?;
    ensure!(!scene.system.logs().contains("lease lost"), "{}", scene.system.logs());

    scene.wait_until_steady(TIMEOUT)?;
    let standby = scene.lab.nodes[1 - owner].clone();
    scene.system.kill(1 - owner)?;
    standby.ns.ip("address flush dev bp0")?;
    scene.system.start(&scene.lab)?;
    Baton::first_status_response(&scene.lab, &standby, TIMEOUT)?;
    scene.lab.network_faults().recreate_interface(&standby, 0)?;
    wait_for_links(&scene, 1 - owner, [true, true])?;
    scene.wait_until_steady(TIMEOUT)?;
    ensure!(scene.system.failover_count(&scene.lab)? == epoch, "the group has moved");
    Ok(())
}
