//! Tests routes and rules, VIP reachability probes, address conflicts and virtual MAC addresses.

use std::{net::IpAddr, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use baton_lab::{
    address_conflict::{claim, claim_repeatedly},
    baton::{Baton, GROUP},
    lock::Exclusive,
    records,
    scene::Scene,
    stall::repeat_if_stalled,
    topology::{Lab, Machine, Spec, VIP4},
    trial::Fault,
    wait,
};
use serde_json::Value;

use super::{STEADY_WINDOW, TIMEOUT, default_agents, fail_over};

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

/// Returns the group's status on a node, with the agent's warnings added.
fn group_status(scene: &Scene, node: usize) -> Result<Value> {
    let machine = &scene.lab.nodes[node];
    let status = Baton::status(&scene.lab, machine)?.context("the agent does not respond")?;
    let groups = status["groups"].as_array().context("the status has no groups")?;
    let mut group =
        groups.iter().find(|g| g["name"] == GROUP).cloned().context("the group is missing from the status")?;
    group["warnings"] = status["warnings"].clone();
    Ok(group)
}

/// Runs `ip` on a machine.
fn ip(machine: &Machine, arguments: &str) -> Result<String> {
    let output = machine.ns.command("ip").args(arguments.split(' ')).output()?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Returns `Some(true)` if a node has all of [`ROUTES`], `Some(false)` if it has none, and `None`
/// otherwise.
fn has_routes(machine: &Machine) -> Result<Option<bool>> {
    let found = [
        ip(machine, "route show table 100")?.contains("default via 192.0.2.201 dev front0 proto 211 src 192.0.2.100"),
        ip(machine, "route show")?.contains("blackhole 198.51.100.0/24"),
        ip(machine, "rule show")?.contains("from 192.0.2.100 lookup 100"),
    ];
    Ok(if found == [true; 3] { Some(true) } else { (found == [false; 3]).then_some(false) })
}

fn mac(machine: &Machine) -> String {
    machine.client_mac.map(|byte| format!("{byte:02x}")).join(":")
}

#[test]
fn routes_and_rules_move_with_the_group() -> Result<()> {
    let _lock = Exclusive::take()?;
    let agents = default_agents().with_resources(ROUTES);
    let mut scene = Scene::new(Spec::standard("routes"), Box::new(agents))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let nodes = scene.lab.nodes.clone();
    ensure!(has_routes(&nodes[owner])? == Some(true) && has_routes(&nodes[1 - owner])? == Some(false));
    Baton::command(&scene.lab, &nodes[owner], &["move", GROUP, &nodes[1 - owner].name])?;
    wait::until(TIMEOUT, "the routes to move with the group", || {
        Ok(has_routes(&nodes[1 - owner])? == Some(true) && has_routes(&nodes[owner])? == Some(false))
    })?;
    ensure!(scene.wait_until_steady(TIMEOUT)? == 1 - owner);
    // The next agent removes the routes that the killed agent left behind.
    fail_over(&mut scene, Fault::Kill)?;
    wait::until(TIMEOUT, "the routes to move with the group", || {
        Ok(has_routes(&nodes[owner])? == Some(true) && has_routes(&nodes[1 - owner])? == Some(false))
    })
}

#[test]
fn another_member_probes_the_vips_after_a_move() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = Scene::new(Spec::standard("seen"), Box::new(default_agents()))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let (old_owner, new_owner) = (scene.lab.nodes[owner].clone(), scene.lab.nodes[1 - owner].clone());
    let is_reachable = |seen: &Value, by: &str| seen["by"] == by && seen["wrong"].as_array().is_some_and(Vec::is_empty);
    wait::until(TIMEOUT, "the standby to probe the VIPs", || {
        Ok(is_reachable(&group_status(&scene, owner)?["seen"], &new_owner.name))
    })?;

    // The next owner's client network fails beyond its link, so that node cannot detect the
    // failure.
    scene.lab.network_faults().cut_off(&new_owner.name, &["front"])?;
    Baton::command(&scene.lab, &old_owner, &["move", "--no-wait", GROUP, &new_owner.name])?;
    wait::until(TIMEOUT, "the old owner to report the VIPs as unreachable", || {
        let group = group_status(&scene, 1 - owner)?;
        let wrong = group["seen"]["wrong"].as_array().is_some_and(|wrong| {
            wrong.iter().any(|w| w.as_str().is_some_and(|w| w == format!("no ARP or NDP reply for {VIP4}")))
        });
        Ok(wrong && group["warnings"].to_string().contains("clients may not reach web"))
    })?;
    let record = wait::until_some(TIMEOUT, "the record of the move", || {
        let records = records::of(&scene.lab, &new_owner)?;
        Ok(records.into_iter().find(|r| r.to.as_deref() == Some(&*new_owner.name) && r.from.is_some()))
    })?;
    let text = record.render();
    ensure!(text.contains("VIP NOT reachable from another member") && text.contains("no ARP or NDP reply"), "{text}");

    scene.lab.network_faults().heal()?;
    wait::until(TIMEOUT, "the VIPs to be reachable again", || {
        Ok(is_reachable(&group_status(&scene, 1 - owner)?["seen"], &old_owner.name))
    })?;
    ensure!(scene.wait_until_steady(TIMEOUT)? == 1 - owner);
    Ok(())
}

#[test]
fn arbiter_probes_the_vips_when_no_other_node_is_left() -> Result<()> {
    let _lock = Exclusive::take()?;
    let spec = Spec { arbiter_probes: true, ..Spec::standard("arbiter-asks") };
    let mut scene = Scene::new(spec, Box::new(default_agents()))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    scene.system.kill(owner)?;
    let next = scene.wait_for_other_owner(owner, STEADY_WINDOW, TIMEOUT)?;
    wait::until(TIMEOUT, "the arbiter to probe the VIPs", || {
        let seen = &group_status(&scene, next)?["seen"];
        Ok(seen["by"] == "arb" && seen["wrong"].as_array().is_some_and(Vec::is_empty))
    })
}

/// A VIP that has never replied to an echo request is not expected to.
#[test]
fn a_prober_that_gets_the_vips_does_not_count_its_own_echo_reply() -> Result<()> {
    const FIREWALL: &str = "table ip test { chain input { type filter hook input priority 0; \
        iifname front0 icmp type echo-request drop; }; }";
    let _lock = Exclusive::take()?;
    let builder = Scene::builder(Spec::standard("own-echo"))?;
    builder.lab.nodes.iter().try_for_each(|node| node.ns.run_with_input("nft", &["-f", "-"], FIREWALL))?;
    let mut scene = builder.start(Box::new(default_agents().with_vips(vec![VIP4.into()])))?;
    let mut owner = scene.wait_until_steady(TIMEOUT)?;
    // The probes repeat every 2 s and wait for 0.9 s, so some of these moves overtake one.
    for pause in (2_000..4_000).step_by(400) {
        thread::sleep(Duration::from_millis(pause));
        owner = 1 - owner;
        let lab = &scene.lab;
        Baton::move_group(lab, &lab.nodes[owner], GROUP, &lab.nodes[owner].name, &[])?;
    }
    for _ in 0..24 {
        thread::sleep(Duration::from_millis(250));
        let group = group_status(&scene, owner)?;
        ensure!(group["seen"]["wrong"].as_array().is_none_or(Vec::is_empty), "{group}");
    }
    ensure!(group_status(&scene, owner)?["seen"]["by"].is_string(), "nobody has probed the VIP");
    Ok(())
}

#[test]
fn address_conflict_is_reported_and_defended() -> Result<()> {
    let _lock = Exclusive::take()?;
    let spec = Spec { clients: 2, backends: 1, ..Spec::standard("defended") };
    let mut scene = Scene::new(spec, Box::new(default_agents()))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let (node, client, other_host) =
        (scene.lab.nodes[owner].clone(), scene.lab.clients[1].clone(), scene.lab.backends[0].clone());
    let resolves_to = |mac: &str| -> Result<bool> {
        let all = Lab::vips().into_iter().map(|vip: IpAddr| ip(&client, &format!("neigh show {vip} dev front0")));
        Ok(all.collect::<Result<Vec<_>>>()?.iter().all(|known| known.contains(mac)))
    };
    for vip in Lab::vips() {
        client.ns.command("ping").args(["-c1", "-W5", &vip.to_string()]).output()?;
    }
    ensure!(resolves_to(&mac(&node))?, "the client's neighbor entries do not point to the owner");
    claim_repeatedly(&other_host)?;
    wait::until(TIMEOUT, "the address conflicts to be reported", || {
        let group = group_status(&scene, owner)?;
        let vips = group["vips"].as_array().context("the group has no VIPs")?;
        Ok(vips.iter().all(|vip| vip["claimed_by"]["mac"] == mac(&other_host).as_str()))
    })?;
    wait::until(TIMEOUT, "the client's neighbor entries to be corrected", || resolves_to(&mac(&node)))?;
    ensure!(scene.wait_until_steady(TIMEOUT)? == owner, "the group moved");
    Ok(())
}

#[test]
fn address_conflict_releases_the_group_under_the_release_policy() -> Result<()> {
    let _lock = Exclusive::take()?;
    let spec = Spec { backends: 1, ..Spec::standard("released") };
    let agents = default_agents().with_group_settings("on_conflict = \"release\"\n");
    let mut scene = Scene::new(spec, Box::new(agents))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let epoch = scene.system.failover_count(&scene.lab)?;
    let other_host = scene.lab.backends[0].clone();
    claim(&other_host)?;
    thread::sleep(Duration::from_secs(1));
    ensure!(scene.system.failover_count(&scene.lab)? == epoch, "the group was released after a single claim");
    claim(&other_host)?;
    scene.wait_for_other_owner(owner, STEADY_WINDOW, TIMEOUT)?;
    Ok(())
}

#[test]
fn virtual_mac_works_with_static_neighbor_entries() -> Result<()> {
    repeat_if_stalled(|| {
        const MAC: &str = "00:00:5e:00:01:33";
        let _lock = Exclusive::take()?;
        let agents = default_agents().with_group_settings(&format!("virtual_mac = \"{MAC}\"\n"));
        let mut scene = Scene::builder(Spec::standard("virtual-mac"))?.dual_stack().start(Box::new(agents))?;
        let client = scene.lab.client()?.clone();
        // The wire observer identifies nodes by MAC address, which they share here. Use the probes
        // instead.
        let served = |scene: &mut Scene, before: Option<usize>| {
            wait::until_some(TIMEOUT, "one node to serve both families, and the other to be ready", || {
                let owner = scene.probe.steady_owner(STEADY_WINDOW);
                let six = scene.probe6.as_ref().and_then(|probe| probe.steady_owner(STEADY_WINDOW));
                let owner = owner.filter(|_| six == owner).map(usize::from).filter(|owner| Some(*owner) != before);
                Ok(owner.filter(|_| scene.system.ready(&scene.lab).unwrap_or(false)))
            })
        };
        let first = served(&mut scene, None)?;
        for vip in Lab::vips() {
            let known = ip(&client, &format!("neigh show {vip} dev front0"))?;
            ensure!(known.contains(MAC), "the client has learned another MAC address: {known}");
            client.ns.ip(&format!("neigh replace {vip} lladdr {MAC} dev front0 nud permanent"))?;
        }

        scene.system.kill(first)?;
        scene.wait_for_other_owner(first, STEADY_WINDOW, TIMEOUT)?;
        scene.system.start(&scene.lab)?;
        let second = served(&mut scene, Some(first))?;
        let (from, nodes) = (clock::now(), scene.lab.nodes.clone());
        Baton::command(&scene.lab, &nodes[second], &["move", GROUP, &nodes[first].name])?;
        served(&mut scene, Some(second))?;
        scene.ensure_no_probe_lost("the move", from, clock::now() - STEADY_WINDOW)?;

        wait::until(TIMEOUT, "another member to probe the VIPs", || {
            let seen = &group_status(&scene, first)?["seen"];
            Ok(seen["by"] == nodes[second].name.as_str() && seen["wrong"].as_array().is_some_and(Vec::is_empty))
        })?;
        Ok(())
    })
}
