//! Another configuration while the cluster serves: VIPs and groups come and go and nobody else's clients notice, and a VIP that changes its
//! group is never served by two nodes.

use std::thread;

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::Baton,
    lock::Exclusive,
    scene::Scene,
    topology::{Lab, Spec},
};

use super::{
    LIMIT, MILLISECOND, STAYS,
    owners::Others,
    restart::{both_probed, in_place, unnoticed},
    usual, warned,
};

/// Another VIP for the lab's group, which is the last in the file, and another group, whose name comes before its.
const MORE: &str = r#"
[[group.vip]]
address = "192.0.2.20/24"
device = "front0"

[[group]]
name = "also"

[[group.vip]]
address = "192.0.2.21/24"
device = "front0"
"#;

/// Each node serves one of these groups; the last VIP of the first one is to change to the second.
const PAIR: &str = r#"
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
const MOVES: &str = r#"
[[group.vip]]
address = "192.0.2.22/24"
device = "front0"
"#;

/// The owner last, and none of them so that a client notices.
fn restart_all(scene: &mut Scene, owner: usize) -> Result<()> {
    let (arbiter, nodes) = (scene.lab.arbiter.clone().context("the lab has an arbiter")?, scene.lab.nodes.clone());
    [&arbiter, &nodes[1 - owner], &nodes[owner]].into_iter().try_for_each(|m| unnoticed(scene, m, in_place(m)))
}

#[test]
fn vips_and_groups_come_and_go_and_no_client_of_others_notices() -> Result<()> {
    let _one = Exclusive::take()?;
    let lab = Lab::new(Spec::usual("regrouped"))?;
    let others = Others::watch(&lab, &["192.0.2.20", "192.0.2.21"])?;
    let mut scene = both_probed(Scene::around(lab, Box::new(usual()), MILLISECOND)?)?;
    let owner = scene.steady(LIMIT)?;
    Baton::edit(&scene.lab, |_, text| text.to_owned() + MORE)?;
    restart_all(&mut scene, owner)?;
    others.await_owners("the new VIPs to be served", |owners| owners == [owner, 1 - owner])?;
    // Else an owner would lead while the arbiter has another file than both.
    Baton::command(&scene.lab, &scene.lab.nodes[owner], &["move", "also", &scene.lab.nodes[owner].name])?;

    Baton::edit(&scene.lab, |_, text| text.replace(MORE, ""))?;
    restart_all(&mut scene, owner)?;
    // What is in no file any more would answer unguarded.
    for node in &scene.lab.nodes {
        let left = node.ns.command("ip").args(["-o", "address"]).output()?;
        let left = String::from_utf8_lossy(&left.stdout);
        ensure!(
            !left.contains("192.0.2.20/") && !left.contains("192.0.2.21/"),
            "{} has addresses that are in no file: {left}",
            node.name
        );
    }

    // A node that is dead keeps no new VIP waiting.
    scene.system.kill(1 - owner)?;
    Baton::edit(&scene.lab, |_, text| text.to_owned() + MORE)?;
    for machine in [scene.lab.arbiter.as_ref().context("the lab has an arbiter")?, &scene.lab.nodes[owner]] {
        Baton::command(&scene.lab, machine, &["restart"])?;
    }
    others.await_owners("the new VIPs to be served beside a dead node", |owners| owners == [owner; 2])?;
    others.one_owner_each(&scene.lab)
}

#[test]
fn a_vip_that_changes_its_group_is_never_served_twice() -> Result<()> {
    let _one = Exclusive::take()?;
    let lab = Lab::new(Spec::usual("regrouped-vip"))?;
    let others = Others::watch(&lab, &["192.0.2.20", "192.0.2.21", "192.0.2.22"])?;
    let agents = usual().with_groups(&PAIR.replace("@MOVES", MOVES));
    let mut scene = Scene::around(lab, Box::new(agents), MILLISECOND)?;
    scene.steady(LIMIT)?;
    others.await_owners("each node to serve its own", |owners| owners == [0, 1, 0])?;

    Baton::edit(&scene.lab, |_, text| text.replacen(MOVES, "", 1) + MOVES)?;
    let restart = |node: usize| {
        let machine = &scene.lab.nodes[node];
        Baton::command(&scene.lab, machine, &["restart"]).map(drop)
    };
    // The new owner has the new file, and the one before it the old one.
    restart(1)?;
    thread::sleep(STAYS);
    others.await_owners("nobody to have moved", |owners| owners == [0, 1, 0])?;
    warned(&scene, &scene.lab.nodes[1], "of right is not served yet")?;
    // Nobody has its former group for a moment; then a node with the old file gets it again.
    let order = |what| Baton::command(&scene.lab, &scene.lab.nodes[0], &["group", what, "left"]);
    order("stop")?;
    thread::sleep(STAYS);
    ensure!(others.owners()[2].is_none(), "{:?}", others.owners());
    order("start")?;
    others.await_owners("each node to serve its own again", |owners| owners == [0, 1, 0])?;
    restart(0)?;
    others.await_owners("the VIP to follow its group", |owners| owners == [0, 1, 1])?;
    others.one_owner_each(&scene.lab)
}
