//! What goes with the addresses: routes and rules; another machine that looks who answers for them; and strangers who claim them.

use std::{net::IpAddr, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    probe::Probe,
    records,
    scene::Scene,
    stranger::{claim, insist},
    topology::{Lab, Machine, Spec, VIP4, VIP6},
    trial::Fault,
    wait,
};
use serde_json::Value;

use super::{LIMIT, MILLISECOND, SERVED, fail_over, usual};

const ROUTES: &str = r#"
[[group.route]]
to = "default"
via = "192.0.2.201"
source = "192.0.2.100"
table = 100
[[group.route]]
to = "198.51.100.0/24"
kind = "blackhole"
[[group.rule]]
from = "192.0.2.100"
table = 100
"#;

/// The group as the agent on a node tells of it.
fn told(scene: &Scene, node: usize) -> Result<Value> {
    let machine = &scene.lab.nodes[node];
    let status = Baton::status(&scene.lab, machine)?.context("the agent gives no answer")?;
    let groups = status["groups"].as_array().context("the status has groups")?;
    let mut group = groups.iter().find(|g| g["name"] == GROUP).cloned().context("the status has the group")?;
    group["warnings"] = status["warnings"].clone();
    Ok(group)
}

/// Runs `ip` on a machine.
fn ip(machine: &Machine, arguments: &str) -> Result<String> {
    let output = machine.ns.command("ip").args(arguments.split(' ')).output()?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Whether all of [`ROUTES`] is on a node, or nothing of it.
fn routes(machine: &Machine) -> Result<Option<bool>> {
    let found = [
        ip(machine, "route show table 100")?.contains("default via 192.0.2.201 dev front0 proto 211 src 192.0.2.100"),
        ip(machine, "route show")?.contains("blackhole 198.51.100.0/24"),
        ip(machine, "rule show")?.contains("from 192.0.2.100 lookup 100"),
    ];
    Ok(if found == [true; 3] { Some(true) } else { (found == [false; 3]).then_some(false) })
}

fn mac(machine: &Machine) -> String {
    machine.front_mac.map(|byte| format!("{byte:02x}")).join(":")
}

#[test]
fn routes_and_rules_are_where_the_group_is() -> Result<()> {
    let _one = Exclusive::take()?;
    let agents = usual().with_resources(ROUTES);
    let mut scene = Scene::new(Spec::usual("routes"), Box::new(agents), MILLISECOND)?;
    let owner = scene.steady(LIMIT)?;
    let nodes = scene.lab.nodes.clone();
    ensure!(routes(&nodes[owner])? == Some(true) && routes(&nodes[1 - owner])? == Some(false));
    Baton::command(&scene.lab, &nodes[owner], &["move", GROUP, &nodes[1 - owner].name])?;
    wait::until(LIMIT, "the routes to have gone along", || {
        Ok(routes(&nodes[1 - owner])? == Some(true) && routes(&nodes[owner])? == Some(false))
    })?;
    ensure!(scene.steady(LIMIT)? == 1 - owner);
    // What an agent that was killed has left there is removed by the next one.
    fail_over(&mut scene, Fault::Kill)?;
    wait::until(LIMIT, "the routes to have gone along", || {
        Ok(routes(&nodes[owner])? == Some(true) && routes(&nodes[1 - owner])? == Some(false))
    })
}

#[test]
fn after_a_takeover_another_machine_looks_who_answers() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = Scene::new(Spec::usual("seen"), Box::new(usual()), MILLISECOND)?;
    let owner = scene.steady(LIMIT)?;
    let (here, there) = (scene.lab.nodes[owner].clone(), scene.lab.nodes[1 - owner].clone());
    let well = |seen: &Value, by: &str| seen["by"] == by && seen["wrong"].as_array().is_some_and(Vec::is_empty);
    wait::until(LIMIT, "the standby to have looked", || Ok(well(&told(&scene, owner)?["seen"], &there.name)))?;

    // The next owner's front is dead behind its link, which nothing on that machine can notice.
    scene.lab.wires().cut_off(&there.name, &["front"])?;
    Baton::command(&scene.lab, &here, &["move", "--no-wait", GROUP, &there.name])?;
    wait::until(LIMIT, "the former owner to miss the VIPs", || {
        let group = told(&scene, 1 - owner)?;
        let wrong = group["seen"]["wrong"].as_array().is_some_and(|wrong| {
            wrong.iter().any(|w| w.as_str().is_some_and(|w| w == format!("no ARP or NDP reply for {VIP4}")))
        });
        Ok(wrong && group["warnings"].to_string().contains("clients may not reach web"))
    })?;
    let record = wait::until_some(LIMIT, "the record of the move", || {
        let records = records::of(&scene.lab, &there)?;
        Ok(records.into_iter().find(|r| r.to.as_deref() == Some(&*there.name) && r.from.is_some()))
    })?;
    let text = record.render();
    ensure!(text.contains("VIP NOT reachable from another member") && text.contains("no ARP or NDP reply"), "{text}");

    scene.lab.wires().heal()?;
    wait::until(LIMIT, "the VIPs to be seen again", || Ok(well(&told(&scene, 1 - owner)?["seen"], &here.name)))?;
    ensure!(scene.steady(LIMIT)? == 1 - owner);
    Ok(())
}

#[test]
fn an_arbiter_on_the_front_looks_when_no_node_is_left() -> Result<()> {
    let _one = Exclusive::take()?;
    let spec = Spec { arbiter_asks: true, ..Spec::usual("arbiter-asks") };
    let mut scene = Scene::new(spec, Box::new(usual()), MILLISECOND)?;
    let owner = scene.steady(LIMIT)?;
    scene.system.kill(owner)?;
    let next = scene.served_by_another(owner, SERVED, LIMIT)?;
    wait::until(LIMIT, "the arbiter to have looked", || {
        let seen = &told(&scene, next)?["seen"];
        Ok(seen["by"] == "arb" && seen["wrong"].as_array().is_some_and(Vec::is_empty))
    })
}

#[test]
fn a_vip_that_a_stranger_claims_is_told_of_and_defended() -> Result<()> {
    let _one = Exclusive::take()?;
    let spec = Spec { clients: 2, back_ends: 1, ..Spec::usual("defended") };
    let mut scene = Scene::new(spec, Box::new(usual()), MILLISECOND)?;
    let owner = scene.steady(LIMIT)?;
    let (node, client, stranger) =
        (scene.lab.nodes[owner].clone(), scene.lab.clients[1].clone(), scene.lab.back_ends[0].clone());
    let leads_to = |mac: &str| -> Result<bool> {
        let all = Lab::vips().into_iter().map(|vip: IpAddr| ip(&client, &format!("neigh show {vip} dev front0")));
        Ok(all.collect::<Result<Vec<_>>>()?.iter().all(|known| known.contains(mac)))
    };
    for vip in Lab::vips() {
        client.ns.command("ping").args(["-c1", "-W5", &vip.to_string()]).output()?;
    }
    ensure!(leads_to(&mac(&node))?, "the client does not know the owner");
    insist(&stranger)?;
    wait::until(LIMIT, "the claims to be told", || {
        let group = told(&scene, owner)?;
        let vips = group["vips"].as_array().context("the group has VIPs")?;
        Ok(vips.iter().all(|vip| vip["claimed_by"]["mac"] == mac(&stranger).as_str()))
    })?;
    wait::until(LIMIT, "the client to be led back", || leads_to(&mac(&node)))?;
    ensure!(scene.steady(LIMIT)? == owner, "the group moved");
    Ok(())
}

#[test]
fn a_group_is_given_up_to_a_stranger_where_that_is_the_policy() -> Result<()> {
    let _one = Exclusive::take()?;
    let spec = Spec { back_ends: 1, ..Spec::usual("released") };
    let agents = usual().placed_by("on_conflict = \"release\"\n");
    let mut scene = Scene::new(spec, Box::new(agents), MILLISECOND)?;
    let owner = scene.steady(LIMIT)?;
    let epoch = scene.system.takeovers(&scene.lab)?;
    let stranger = scene.lab.back_ends[0].clone();
    claim(&stranger)?;
    thread::sleep(Duration::from_secs(1));
    ensure!(scene.system.takeovers(&scene.lab)? == epoch, "it was given up for one claim");
    claim(&stranger)?;
    scene.served_by_another(owner, SERVED, LIMIT)?;
    Ok(())
}

#[test]
fn neighbours_that_never_learn_follow_a_virtual_mac() -> Result<()> {
    const MAC: &str = "00:00:5e:00:01:33";
    let _one = Exclusive::take()?;
    let agents = usual().placed_by(&format!("virtual_mac = \"{MAC}\"\n"));
    let mut scene = Scene::new(Spec::usual("virtual-mac"), Box::new(agents), MILLISECOND)?;
    let client = scene.lab.client()?.clone();
    scene.probe6 = Some(Probe::start(&client.ns, VIP6.into(), MILLISECOND)?);
    // The wire tells nodes apart by the address that they share here.
    let served = |scene: &mut Scene, before: Option<usize>| {
        wait::until_some(LIMIT, "one node to serve both families, and the other to be ready", || {
            let owner = scene.probe.steady_owner(SERVED);
            let six = scene.probe6.as_ref().and_then(|probe| probe.steady_owner(SERVED));
            let owner = owner.filter(|_| six == owner).map(usize::from).filter(|owner| Some(*owner) != before);
            Ok(owner.filter(|_| scene.system.ready(&scene.lab).unwrap_or(false)))
        })
    };
    let first = served(&mut scene, None)?;
    for vip in Lab::vips() {
        let known = ip(&client, &format!("neigh show {vip} dev front0"))?;
        ensure!(known.contains(MAC), "the client has learned another address: {known}");
        client.ns.ip(&format!("neigh replace {vip} lladdr {MAC} dev front0 nud permanent"))?;
    }

    scene.system.kill(first)?;
    scene.served_by_another(first, SERVED, LIMIT)?;
    scene.system.start(&scene.lab)?;
    let second = served(&mut scene, Some(first))?;
    let (from, nodes) = (clock::now(), scene.lab.nodes.clone());
    Baton::command(&scene.lab, &nodes[second], &["move", GROUP, &nodes[first].name])?;
    served(&mut scene, Some(second))?;
    let to = clock::now();
    let report = scene.probe.report(from, to - SERVED);
    ensure!(report.lost == 0 || scene.stall.worst(from, to) > super::EXCUSES, "the move lost answers: {report:?}");

    wait::until(LIMIT, "another machine to have seen the address", || {
        let seen = &told(&scene, first)?["seen"];
        Ok(seen["by"] == nodes[second].name.as_str() && seen["wrong"].as_array().is_some_and(Vec::is_empty))
    })?;
    Ok(())
}
