//! VIPs in networks where a node has no address of its own, and routes that compete with the
//! node's.

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    topology::{Machine, VIP4},
    wait,
};

use super::{TIMEOUT, default_agents, scene, wait_for_warning, wait_until_serving};

fn output(machine: &Machine, line: &str) -> Result<String> {
    let output = machine.ns.command("sh").args(["-c", line]).output()?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn wait_until_reachable(machine: &Machine, address: &str) -> Result<()> {
    wait::until(TIMEOUT, &format!("{} to reach {address}", machine.name), || {
        Ok(output(machine, &format!("busybox ping -c 1 -W 1 {address}"))?.contains("1 packets received"))
    })
}

#[test]
fn a_single_public_address_works_with_its_gateway() -> Result<()> {
    let _lock = Exclusive::take()?;
    let public =
        "[[group.vip]]\naddress = \"203.0.113.2/30\"\n[[group.route]]\nto = \"default\"\nvia = \"203.0.113.1\"\n";
    let mut scene = scene("public-address", default_agents().with_resources(public))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let (nodes, client) = (scene.lab.nodes.clone(), scene.lab.client()?.clone());
    client.ns.ip("address add 203.0.113.1/30 dev front0\n")?;
    nodes[1 - owner].ns.ip("route add default via 192.0.2.254\n")?;
    let own_routes = output(&nodes[1 - owner], "ip route")?;

    for node in [owner, 1 - owner, owner] {
        Baton::move_group(&scene.lab, &nodes[node], GROUP, &nodes[node].name, &[])?;
        wait_until_reachable(&client, "203.0.113.2")?;
        let route = output(&nodes[node], "ip route get 198.51.100.7")?;
        ensure!(route.contains("via 203.0.113.1") && route.contains("src 203.0.113.2"), "{route}");
    }
    wait::until(TIMEOUT, "the node's own routes", || Ok(output(&nodes[1 - owner], "ip route")? == own_routes))
}

#[test]
fn an_owner_repairs_its_route_and_yields_without_its_address() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("own-address", default_agents())?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let node = scene.lab.nodes[owner].clone();
    node.ns.ip("route delete 192.0.2.0/24\n")?;
    wait_until_reachable(scene.lab.client()?, &VIP4.to_string())?;
    wait_until_serving(&scene, owner)?;

    node.ns.ip(&format!(
        "address delete {}/24 dev front0\n",
        node.client_addresses.context("the node has no client interface")?.0
    ))?;
    wait_until_serving(&scene, 1 - owner)?;
    wait_for_warning(&scene, &node, "has lost its address")
}

#[test]
fn a_neighbor_that_missed_the_takeover_is_corrected() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("announce-again", default_agents().with_group_settings("announce_interval = \"1s\"\n"))?;
    scene.wait_until_steady(TIMEOUT)?;
    let client = scene.lab.client()?;
    // The client would not refresh the entry for at least ten minutes.
    client.ns.sysctl("net/ipv4/neigh/front0/base_reachable_time_ms", "1200000")?;
    // The gratuitous ARPs after a takeover stop after 5 s.
    std::thread::sleep(std::time::Duration::from_secs(6));
    client.ns.ip(&format!("neigh replace {VIP4} lladdr 02:00:00:00:00:99 dev front0 nud reachable\n"))?;
    wait_until_reachable(client, &VIP4.to_string())
}
