//! Follows the how-to pages that need more than the quick start's machines: a keepalived pair or
//! an internal network.

use anyhow::{Context, Result, ensure};
use baton_lab::{
    load::{
        server::{self, Server},
        session::HttpSession,
    },
    lock::Exclusive,
    netns::NetNs,
    safety::Claimants,
    topology::Spec,
    wait,
};

use super::{
    TIMEOUT,
    how_to_coverage::ensure_only_exempt_blocks_remain,
    page::{Page, QUICK_START},
    site::{NODES, Site, VIP},
};

const START: &str = "systemctl enable --now baton";

fn run_on(site: &mut Site, machines: &[&str], script: &str) -> Result<()> {
    machines.iter().try_for_each(|machine| site.run(machine, script).map(drop))
}

fn wait_for_owner(site: &Site, node: usize) -> Result<()> {
    wait::until(TIMEOUT, &format!("{} to serve", NODES[node]), || Ok(site.pinged_node()? == node))
}

#[test]
fn a_keepalived_pair_is_cut_over_and_rolled_back() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut page = Page::commands(include_str!("../../../docs/how-to/migrate-from-keepalived.md"));
    let site = &mut Site::new(Spec::standard("migration"), "")?;
    // keepalived holds the VIP without a lease.
    site.scene.claimants = Claimants::Any;
    for (node, priority) in NODES.into_iter().zip([150, 100]) {
        let text = format!(
            "vrrp_instance web {{\n interface front0\n virtual_router_id 51\n priority {priority}\n nopreempt\n \
             virtual_ipaddress {{\n  {VIP}/24\n }}\n}}\n"
        );
        site.members[node].write("/etc/keepalived/keepalived.conf", 0o644, &text)?;
        site.members["lb1"].write(&format!("/{node}.conf"), 0o644, &text)?;
        site.run(node, "mkdir -p /etc/baton; systemctl enable --now keepalived")?;
        wait_for_owner(site, 0)?;
    }
    let preview = page.take("lb1=lb1.conf")?;
    let one_link = (1..=3).fold(preview.clone(), |block, id| block.replace(&format!(",192.0.2.1{id}"), ""));
    let verified = site.run("lb1", &format!("{one_link}baton import verify baton.toml; rm baton.toml"))?;
    ensure!(verified.contains("WARN  backplane: only one link"), "{verified}");
    site.run("lb1", &preview)?;

    site.run("lb1", &page.take("baton import keepalived")?)?;
    let imported = site.run("lb1", "cat /etc/baton/baton.toml")?;
    site.members["lb2"].write("/etc/baton/baton.toml", 0o644, imported)?;
    let verify = page.take("baton import verify")?;
    for node in NODES {
        let verified = site.run(node, &verify)?;
        ensure!(!verified.contains("WARN"), "{verified}");
    }
    site.run("lb1", &page.take("baton cluster init")?)?;
    site.run("lb2", "baton cluster join TOKEN --force")?;
    site.run("arb", "baton cluster join TOKEN")?;
    run_on(site, &["arb", "lb2"], &page.take(START)?)?;
    ensure!(site.pinged_node()? == 0, "keepalived has lost the VIP before the cutover");
    site.run("lb1", &page.take(START)?)?;
    site.run("lb2", &page.take("disable --now keepalived")?)?;
    site.wait_for_health("OK")?;
    for node in [1, 0] {
        site.run("lb1", &format!("baton move web {}", NODES[node]))?;
        wait_for_owner(site, node)?;
    }

    site.run("lb2", &page.take("disable --now baton")?)?;
    site.run("lb1", &page.take("enable --now keepalived")?)?;
    site.run("lb2", "systemctl enable --now keepalived")?;
    site.run("arb", "systemctl disable --now baton")?;
    wait_for_owner(site, 0)?;
    site.run("lb1", "systemctl stop keepalived")?;
    wait_for_owner(site, 1)?;
    ensure_only_exempt_blocks_remain("migrate-from-keepalived", page.remaining())
}

#[test]
fn a_connection_through_the_nat_router_survives_a_move() -> Result<()> {
    let _lock = Exclusive::take()?;
    let adapt = |text: &str| text.replace("\"wan\"", "\"front0\"").replace("eth2", "bp0");
    let text = adapt(include_str!("../../../docs/how-to/nat-router.md"));
    let (mut page, sysctls) = (Page::new(&text), super::page::blocks(&text, &["text"]).concat());
    let site = &mut Site::new(Spec::standard("nat-router"), QUICK_START)?;
    let path = site.scene.lab.dir().path().join("inside.net");
    let inside = NetNs::new(path.clone())?;
    inside.ip("link add name switch up type bridge\naddress add 198.51.100.50/24 dev switch\n")?;
    inside.ip("route add default via 198.51.100.1")?;
    for node in &site.scene.lab.nodes {
        let (id, member) = (node.id, &site.members[&node.name]);
        node.ns.ip(&format!("link add name lan up type veth peer name port{id} netns {}", path.display()))?;
        node.ns.ip(&format!("address add 198.51.100.10{id}/24 dev lan"))?;
        inside.ip(&format!("link set port{id} master switch up"))?;
        let conntrackd = adapt(include_str!("../../../config/nat-router.conf"))
            .replace("IPv4_address 10.0.0.1", &format!("IPv4_address 10.0.0.{id}"))
            .replace("_Address 10.0.0.2", &format!("_Address 10.0.0.{}", 3 - id));
        member.write("/etc/conntrackd/conntrackd.conf", 0o644, conntrackd)?;
        member.write("/etc/nftables.conf", 0o644, adapt(include_str!("../../../config/nat-router.rules")))?;
        member.write("/etc/sysctl.d/router.conf", 0o644, &sysctls)?;
    }
    site.run_until("systemctl enable")?;
    site.wait_for_health("OK")?;
    run_on(site, &NODES, "sysctl -p /etc/sysctl.d/router.conf")?;
    run_on(site, &NODES, &page.take("enable nftables")?)?;
    run_on(site, &NODES, &page.take("enable conntrackd")?)?;

    // The router's group replaces that of the quick start, which has the same public address.
    let initial = site.run(
        "lb1",
        "baton group stop web >&2; EDITOR='cp -t /root' baton config edit --dry-run >&2; cat /root/baton.toml",
    )?;
    let (cluster, _) = initial.split_once("[[group]]").context("the quick start has created no group")?;
    let edited = cluster.replacen("[\"front0\"]", "[\"front0\", \"lan\"]", 2) + &page.take("[[group]]")?;
    site.members["lb1"].write("/root/edited.toml", 0o600, edited)?;
    site.run("lb1", "EDITOR='cp /root/edited.toml' baton config edit --yes --settle=200ms")?;
    site.wait_for_health("OK")?;

    let standby = 1 - site.pinged_node()?;
    let _server = Server::start(&site.scene.client()?, 9)?;
    let mut session = HttpSession::open(&inside, ([192, 0, 2, 31], server::PORT).into())?;
    session.request()?;
    let list = page.take("conntrack -L")?;
    wait::until(TIMEOUT, "the standby to have the state", || {
        Ok(site.run(NODES[standby], &list)?.contains("ESTABLISHED src=198.51.100.50"))
    })?;
    site.run("lb1", &page.take("baton move")?)?;
    wait_for_owner(site, standby)?;
    session.request()?;
    ensure_only_exempt_blocks_remain("nat-router", page.remaining())
}
