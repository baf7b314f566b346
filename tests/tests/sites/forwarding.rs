//! The paths between the nodes, and the packets that a node only routes.

use std::{fs, thread::sleep, time::Duration};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    sites::{Client, Product, Trait::*, exercise::Exercise, nft, service::Connection},
    topology::{VIP4, VIP6, bridge_port},
};
use serde_json::Value;

use super::{append, configuration, ensure_refused, on_site};

/// Replaces the additional rules of the switch.
fn filter(exercise: &Exercise, rules: &str) -> Result<()> {
    let chain = format!("chain ports {{ type filter hook forward priority 0;\n{rules}\n}}");
    let table = format!("table bridge extra\ndelete table bridge extra\ntable bridge extra {{ {chain}\n}}\n");
    nft(exercise.scene.lab.network_faults().switch(), &table)
}

fn wait_for_forwarding(exercise: &mut Exercise, expected: &str) -> Result<()> {
    exercise.eventually(|it| {
        for (position, node) in it.scene.lab.nodes.iter().enumerate() {
            let status = Baton::status(&it.scene.lab, node)?.context("no status")?;
            let found = &status["voters"][1 - position]["forwarding"];
            ensure!(found == expected, "{} forwards by {found}, and not by {expected}", node.name);
        }
        Ok(())
    })
}

#[test]
fn a_drain_survives_a_new_filter_and_a_move_without_any_path_needs_force() -> Result<()> {
    on_site(&[OneInterface], Product::WithArbiter, |exercise, owner| {
        let [old, new] = [owner, 1 - owner].map(|node| exercise.scene.lab.nodes[node].name.clone());
        wait_for_forwarding(exercise, "direct")?;
        let mut open = exercise.connect(owner, |_| true)?;
        exercise.command(owner, &["move", GROUP, &new, "--no-drain"])?;
        let sources =
            format!("iifname \"{}\" ip saddr != {{ 192.0.2.1, 192.0.2.2, {VIP4} }} drop", bridge_port(&new, "front"));
        filter(exercise, &sources)?;
        open.iter_mut().try_for_each(Connection::exchange)?;
        wait_for_forwarding(exercise, "tunnel")?;
        drop(open);
        exercise.step("the blocked tunnel", |exercise, owner| {
            filter(exercise, &format!("{sources}\nudp length > 200 drop"))?;
            exercise.eventually(|it| {
                ensure!(it.problems(owner)?.iter().any(|it| it["code"] == "no_forwarding"));
                Ok(())
            })?;
            let mut open = exercise.connect(owner, |_| true)?;
            ensure_refused(exercise.command(owner, &["move", GROUP, &old]), "--force")?;
            open.iter_mut().try_for_each(Connection::exchange)?;
            filter(exercise, "")?;
            wait_for_forwarding(exercise, "direct")
        })
    })
}

#[test]
fn a_vip_that_only_one_node_has_installed_is_not_taken_for_a_filter() -> Result<()> {
    on_site(&[OneInterface], Product::NetworkPair, |exercise, owner| {
        wait_for_forwarding(exercise, "direct")?;
        // The nodes probe a VIP of the group whose name comes first.
        append(exercise, owner, "[[group]]\nname = \"a\"\n[[group.vip]]\naddress = \"192.0.2.177/24\"")?;
        exercise.command(owner, &["config", "apply", "--yes", "--settle", "5s"])?;
        for node in &exercise.scene.lab.nodes {
            let links = String::from_utf8(node.ns.command("ip").args(["-brief", "link"]).output()?.stdout)?;
            ensure!(!links.lines().any(|link| link.starts_with("baton")), "{} has a tunnel:\n{links}", node.name);
        }
        wait_for_forwarding(exercise, "direct")
    })
}

#[test]
fn a_drain_survives_a_restart_of_either_agent_in_place() -> Result<()> {
    on_site(&[OneInterface], Product::NetworkPair, |exercise, owner| {
        let new = exercise.scene.lab.nodes[1 - owner].name.clone();
        wait_for_forwarding(exercise, "direct")?;
        let mut open = exercise.connect(owner, |_| true)?;
        exercise.command(owner, &["move", GROUP, &new, "--no-drain"])?;
        for node in [owner, 1 - owner] {
            exercise.eventually(|it| it.command(node, &["restart"]))?;
            open.iter_mut().try_for_each(Connection::exchange)?;
        }
        Ok(())
    })
}

/// Restarts one agent in place, and waits until it has decided how to forward to the other.
fn restart_alone(exercise: &mut Exercise, node: usize) -> Result<Value> {
    exercise.command(node, &["restart"])?;
    exercise.eventually(|it| {
        let status = Baton::status(&it.scene.lab, &it.scene.lab.nodes[node])?.context("no status")?;
        let peer = &status["voters"][1 - node];
        ensure!(peer["same_configuration"] == false && peer["life"] == "alive" && peer["forwarding"] != "testing");
        Ok(peer["forwarding"].clone())
    })
}

#[test]
fn a_drain_survives_the_restart_of_one_node_with_new_vips() -> Result<()> {
    on_site(&[OneInterface], Product::NetworkPair, |exercise, owner| {
        let new = exercise.scene.lab.nodes[1 - owner].name.clone();
        wait_for_forwarding(exercise, "direct")?;
        let mut open = exercise.connect(owner, |_| true)?;
        exercise.command(owner, &["move", GROUP, &new, "--no-drain"])?;
        let vips = "[[group.vip]]\naddress = \"192.0.2.177/24\"\n[[group.vip]]\naddress = \"2001:db8::177/64\"";
        let before = append(exercise, 1 - owner, &format!("[[group]]\nname = \"a\"\n{vips}"))?;
        let forwarding = restart_alone(exercise, 1 - owner)?;
        open.iter_mut().try_for_each(Connection::exchange)?;
        ensure!(forwarding == "direct", "{new} forwards by {forwarding}");
        fs::write(configuration(exercise, 1 - owner), before)?;
        exercise.command(1 - owner, &["restart"]).map(drop)
    })
}

#[test]
fn a_vip_that_only_one_node_has_renumbered_is_not_blamed_on_the_firewall() -> Result<()> {
    on_site(&[OneInterface], Product::NetworkPair, |exercise, owner| {
        let file = configuration(exercise, 1 - owner);
        let before = fs::read_to_string(&file)?;
        fs::write(&file, before.replace(&VIP4.to_string(), "192.0.2.177").replace(&VIP6.to_string(), "2001:db8::177"))?;
        ensure!(restart_alone(exercise, 1 - owner)? == "none");
        // This is longer than the warning's delay.
        sleep(Duration::from_secs(3));
        let problems = exercise.problems(1 - owner)?;
        let has = |code: &str| problems.iter().any(|it| it["code"] == code);
        ensure!(has("configuration_mismatch") && !has("no_forwarding"), "{problems:?}");
        fs::write(&file, before)?;
        exercise.command(1 - owner, &["restart"])?;
        wait_for_forwarding(exercise, "direct")
    })
}

#[test]
fn a_link_that_loses_large_packets_is_not_used() -> Result<()> {
    on_site(&[], Product::WithArbiter, |exercise, owner| {
        filter(exercise, "iifname { lb1.bp0, lb2.bp0 } meta length > 1400 ip daddr 192.0.2.0/24 drop")?;
        exercise.move_group(owner)
    })
}

#[test]
fn a_backplane_above_the_client_port_carries_a_drain() -> Result<()> {
    on_site(&[], Product::WithArbiter, |exercise, _| {
        for member in exercise.scene.lab.voters() {
            let address = member.backplane[0];
            // Unlike a VLAN, a macvlan hears the requests for the VIP.
            member.ns.sysctl("net/ipv4/conf/default/arp_ignore", "1")?;
            member.ns.ip(&format!(
                "link del bp0\nlink add bp0 link front0 up type macvlan\naddress add {address}/24 dev bp0"
            ))?;
        }
        filter(exercise, "ether saddr { 02:00:00:00:00:01, 02:00:00:00:00:02 } ip saddr != 192.0.2.0/25 drop")?;
        exercise.step("the move", Exercise::move_group)?;
        wait_for_forwarding(exercise, "direct")
    })
}

#[test]
fn clients_on_the_backplane_reach_the_vip_through_any_member() -> Result<()> {
    on_site(&[], Product::WithArbiter, |exercise, owner| {
        let lab = &exercise.scene.lab;
        let ns = lab.machine_behind(lab.network_faults().switch(), "inside.bp0", "inside")?;
        lab.network_faults().switch().ip("link set inside.bp0 master bp0")?;
        ns.ip("address add 10.77.0.99/24 dev eth0")?;
        for router in lab.voters() {
            router.ns.sysctl("net/ipv4/ip_forward", "1")?;
            ns.ip(&format!("route replace default via {}", router.backplane[0]))?;
            let client = Client { name: format!("the client behind {}", router.name), ns: ns.clone(), host: None };
            ensure!(Connection::open(&client, VIP4.into())?.node == owner);
        }
        Ok(())
    })
}

#[test]
fn a_new_owner_that_sends_from_the_vip_reaches_the_draining_node() -> Result<()> {
    on_site(&[OneInterface], Product::NetworkPair, |exercise, owner| {
        append(exercise, owner, &format!("[[group.route]]\nto = \"192.0.2.0/24\"\nsource = \"{VIP4}\""))?;
        exercise.command(owner, &["config", "apply", "--yes", "--settle", "100ms"])?;
        exercise.step("the drain", |exercise, owner| {
            let [old, new] = [owner, 1 - owner].map(|node| exercise.scene.lab.nodes[node].clone());
            let _keeps_the_drain_open = exercise.connect(owner, |host| host.is_none())?;
            exercise.command(owner, &["move", GROUP, &new.name, "--no-drain"])?;
            let client = Client { name: new.name, ns: new.ns, host: None };
            Connection::open(&client, old.backplane[0].into())?.exchange()?;
            client.ns.run_with_input("ping", &["-c1", "-W2", &old.backplane[0].to_string()], "")
        })
    })
}

#[test]
fn a_move_with_containers_as_clients_leaves_no_rule_or_neighbor_behind() -> Result<()> {
    on_site(&[OneInterface, Docker, SourceFilter], Product::WithArbiter, |exercise, owner| {
        let target = exercise.scene.lab.nodes[1 - owner].ns.clone();
        let settings = || -> Result<String> {
            let output =
                target.command("sh").args(["-c", "ip -details rule; ip neighbour show nud permanent"]).output()?;
            Ok(String::from_utf8(output.stdout)?)
        };
        let before = settings()?;
        exercise.move_group(owner)?;
        exercise.eventually(|_| {
            ensure!(settings()? == before, "{}", settings()?);
            Ok(())
        })
    })
}
