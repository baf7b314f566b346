//! Tests configuration changes in a serving cluster. Adding and removing VIPs and groups does not
//! affect other clients, and a VIP that changes its group is never served by two nodes.

use std::thread;

use anyhow::{Context, Result, ensure};
use baton_lab::{baton::Baton, lock::Exclusive, scene::Scene, stall::repeat_if_stalled, topology::Spec};

use super::{
    QUIET_PERIOD, TIMEOUT, default_agents,
    owners::VipObservers,
    restart::{assert_hitless_restart, reload_in_place},
    wait_for_warning,
};

/// Adds a VIP to the lab's group, which is the last one in the file, and a group whose name sorts
/// before it.
pub(super) const ADDED_VIP_AND_GROUP: &str = r#"
[[group.vip]]
address = "192.0.2.20/24"
device = "front0"

[[group]]
name = "also"

[[group.vip]]
address = "192.0.2.21/24"
device = "front0"
"#;

/// Each node serves one of these groups. The test moves the last VIP of the first group to the
/// second.
pub(super) const PAIR: &str = r#"
[[group]]
name = "left"
prefer = { lb1 = 200 }
failback = true

[[group.vip]]
address = "192.0.2.20/24"
device = "front0"
@MOVES
[[group]]
name = "right"
prefer = { lb2 = 200 }
failback = true

[[group.vip]]
address = "192.0.2.21/24"
device = "front0"
"#;
pub(super) const MOVING_VIP: &str = r#"
[[group.vip]]
address = "192.0.2.22/24"
device = "front0"
"#;

/// Reloads all agents, the owner last, and checks that clients are not affected.
fn reload_all(scene: &mut Scene, owner: usize) -> Result<()> {
    let (arbiter, nodes) = (scene.lab.arbiter.clone().context("the lab has no arbiter")?, scene.lab.nodes.clone());
    [&arbiter, &nodes[1 - owner], &nodes[owner]]
        .into_iter()
        .try_for_each(|m| assert_hitless_restart(scene, m, reload_in_place(m)))
}

#[test]
fn adding_and_removing_vips_and_groups_does_not_affect_other_clients() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let builder = Scene::builder(Spec::standard("regrouped"))?;
        let observers = VipObservers::start(&builder.lab, &["192.0.2.20", "192.0.2.21"])?;
        let mut scene = builder.dual_stack().start(Box::new(default_agents()))?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        Baton::edit(&scene.lab, |_, text| text.to_owned() + ADDED_VIP_AND_GROUP)?;
        reload_all(&mut scene, owner)?;
        observers.await_owners("the new VIPs to be served", |owners| owners == [owner, 1 - owner])?;
        // Otherwise an owner would be the leader while the arbiter's configuration differs from that of
        // both nodes.
        Baton::command(&scene.lab, &scene.lab.nodes[owner], &["move", "also", &scene.lab.nodes[owner].name])?;

        Baton::edit(&scene.lab, |_, text| text.replace(ADDED_VIP_AND_GROUP, ""))?;
        reload_all(&mut scene, owner)?;
        // An address that is no longer configured must be removed, because no gate protects it.
        for node in &scene.lab.nodes {
            let remaining = node.ns.command("ip").args(["-o", "address"]).output()?;
            let remaining = String::from_utf8_lossy(&remaining.stdout);
            ensure!(
                !remaining.contains("192.0.2.20/") && !remaining.contains("192.0.2.21/"),
                "{} has addresses that are no longer configured: {remaining}",
                node.name
            );
        }

        // A dead node does not delay new VIPs.
        scene.system.kill(1 - owner)?;
        Baton::edit(&scene.lab, |_, text| text.to_owned() + ADDED_VIP_AND_GROUP)?;
        for machine in [scene.lab.arbiter.as_ref().context("the lab has no arbiter")?, &scene.lab.nodes[owner]] {
            Baton::command(&scene.lab, machine, &["restart"])?;
        }
        observers.await_owners("the new VIPs to be served despite a dead node", |owners| owners == [owner; 2])?;
        observers.assert_single_owners(&scene.lab)
    })
}

#[test]
fn a_vip_that_changes_its_group_is_never_served_twice() -> Result<()> {
    let _lock = Exclusive::take()?;
    let builder = Scene::builder(Spec::standard("regrouped-vip"))?;
    let observers = VipObservers::start(&builder.lab, &["192.0.2.20", "192.0.2.21", "192.0.2.22"])?;
    let agents = default_agents().with_groups(&PAIR.replace("@MOVES", MOVING_VIP));
    let mut scene = builder.start(Box::new(agents))?;
    scene.wait_until_steady(TIMEOUT)?;
    observers.await_owners("each node to serve its own VIPs", |owners| owners == [0, 1, 0])?;

    Baton::edit(&scene.lab, |_, text| text.replacen(MOVING_VIP, "", 1) + MOVING_VIP)?;
    let restart = |node: usize| {
        let machine = &scene.lab.nodes[node];
        Baton::command(&scene.lab, machine, crate::PATIENT_RESTART).map(drop)
    };
    // The VIP's new owner has the new configuration, and its old owner still has the old one.
    restart(1)?;
    thread::sleep(QUIET_PERIOD);
    observers.await_owners("the VIPs to stay on their nodes", |owners| owners == [0, 1, 0])?;
    wait_for_warning(&scene, &scene.lab.nodes[1], "of right is not served yet")?;
    // The VIP's old group has no owner for a while, and then starts again on a node with the old
    // configuration.
    let group_command = |action| Baton::command(&scene.lab, &scene.lab.nodes[0], &["group", action, "left"]);
    group_command("stop")?;
    thread::sleep(QUIET_PERIOD);
    ensure!(observers.owners()[2].is_none(), "{:?}", observers.owners());
    group_command("start")?;
    observers.await_owners("each node to serve its own VIPs again", |owners| owners == [0, 1, 0])?;
    restart(0)?;
    observers.await_owners("the VIP to follow its group", |owners| owners == [0, 1, 1])?;
    observers.assert_single_owners(&scene.lab)
}
