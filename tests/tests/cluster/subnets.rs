//! VIPs in networks where a node has no address of its own, and routes that compete with the node's.

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    topology::{Machine, VIP4},
    wait,
};

use super::{LIMIT, scene, serves, usual, warned};

fn output(machine: &Machine, line: &str) -> Result<String> {
    let output = machine.ns.command("sh").args(["-c", line]).output()?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn reaches(machine: &Machine, address: &str) -> Result<()> {
    wait::until(LIMIT, &format!("{} to reach {address}", machine.name), || {
        Ok(output(machine, &format!("busybox ping -c 1 -W 1 {address}"))?.contains("1 packets received"))
    })
}

#[test]
fn a_single_public_address_works_with_its_gateway() -> Result<()> {
    let _one = Exclusive::take()?;
    let public =
        "[[group.vip]]\naddress = \"203.0.113.2/30\"\n[[group.route]]\nto = \"default\"\nvia = \"203.0.113.1\"\n";
    let mut scene = scene("public-address", usual().with_resources(public))?;
    let owner = scene.steady(LIMIT)?;
    let (nodes, client) = (scene.lab.nodes.clone(), scene.lab.client()?.clone());
    client.ns.ip("address add 203.0.113.1/30 dev front0\n")?;
    nodes[1 - owner].ns.ip("route add default via 192.0.2.254\n")?;
    let own_routes = output(&nodes[1 - owner], "ip route")?;

    for node in [owner, 1 - owner, owner] {
        Baton::move_group(&scene.lab, &nodes[node], &[GROUP, &nodes[node].name])?;
        reaches(&client, "203.0.113.2")?;
        let route = output(&nodes[node], "ip route get 198.51.100.7")?;
        ensure!(route.contains("via 203.0.113.1") && route.contains("src 203.0.113.2"), "{route}");
    }
    wait::until(LIMIT, "the node's own routes", || Ok(output(&nodes[1 - owner], "ip route")? == own_routes))
}

#[test]
fn an_owner_repairs_its_route_and_yields_without_its_address() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = scene("own-address", usual())?;
    let owner = scene.steady(LIMIT)?;
    let node = scene.lab.nodes[owner].clone();
    node.ns.ip("route delete 192.0.2.0/24\n")?;
    reaches(scene.lab.client()?, &VIP4.to_string())?;
    serves(&scene, owner)?;

    node.ns.ip(&format!("address delete {}/24 dev front0\n", node.front.context("a node has a front")?.0))?;
    serves(&scene, 1 - owner)?;
    warned(&scene, &node, "has lost its address")
}

#[test]
fn a_neighbor_that_missed_the_takeover_is_corrected() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = scene("announce-again", usual().placed_by("announce_interval = \"1s\"\n"))?;
    scene.steady(LIMIT)?;
    let client = scene.lab.client()?;
    // The client itself would ask again only after ten minutes.
    client.ns.sysctl("net/ipv4/neigh/front0/base_reachable_time_ms", "1200000")?;
    // The announcements of the takeover end after 5 s.
    std::thread::sleep(std::time::Duration::from_secs(6));
    client.ns.ip(&format!("neigh replace {VIP4} lladdr 02:00:00:00:00:99 dev front0 nud reachable\n"))?;
    reaches(client, &VIP4.to_string())
}
