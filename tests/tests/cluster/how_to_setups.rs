//! Follows the how-to pages that need more than the quick start's machines: management controllers
//! or an internal network.

use anyhow::{Context, Result, ensure};
use baton_lab::{
    ipmi::{Bmc, PASSWORD},
    load::{
        server::{self, Server},
        session::HttpSession,
    },
    lock::Exclusive,
    netns::NetNs,
    topology::Spec,
    wait,
};
use serde_json::Value;

use super::{
    TIMEOUT,
    how_to_coverage::ensure_only_exempt_blocks_remain,
    page::{Page, QUICK_START},
    site::{NODES, Site},
};

const START: &str = "systemctl enable --now baton";
/// Ends an agent without notice, and without a restart by systemd. The stop comes last, because it would
/// also resume a paused agent for a clean shutdown.
const CRASH: &str = "systemctl kill -s KILL baton; systemctl stop --no-block baton";

fn run_on(site: &mut Site, machines: &[&str], script: &str) -> Result<()> {
    machines.iter().try_for_each(|machine| site.run(machine, script).map(drop))
}

fn wait_for_owner(site: &Site, node: usize) -> Result<()> {
    wait::until(TIMEOUT, &format!("{} to serve", NODES[node]), || Ok(site.pinged_node()? == node))
}

/// Repeats a command that is refused until the agent has noticed a change.
fn run_when_accepted(site: &mut Site, machine: &str, script: &str) -> Result<()> {
    let mut last = Ok(String::new());
    let accepted = wait::until(TIMEOUT, script, || {
        last = site.run(machine, script);
        Ok(last.is_ok())
    });
    last.and(accepted)
}

/// Gives a node a management controller at the manual's address. Its power switch ends or starts
/// the agent.
fn controller(site: &Site, number: u8) -> Result<Bmc> {
    let (lab, index) = (&site.scene.lab, usize::from(number - 1));
    let (host, member) = (&lab.backends[0], &site.members[NODES[index]]);
    host.ns.ip(&format!("address add 10.9.0.{number}/32 dev front0"))?;
    lab.nodes[index].ns.ip("route add 10.9.0.0/24 dev front0")?;
    member.write("/etc/baton/ipmi.password", 0o600, PASSWORD)?;
    let bmc = Bmc::start_at(lab.dir(), host, NODES[index], ([10, 9, 0, number], 623).into())?;
    let shell = format!("nsenter -t {} -m -p sh -c", member.init());
    bmc.on_power_change(&format!("if [ $1 = 0 ]; then {shell} '{CRASH}'; else {shell} 'systemctl start baton'; fi"))?;
    Ok(bmc)
}

fn wait_until_paired(site: &Site) -> Result<()> {
    site.wait_for_health("OK")?;
    NODES.iter().try_for_each(|node| {
        wait::until(TIMEOUT, "the nodes to form a pair", || {
            let status = site.members[*node].run(&["baton", "status", "--json"]).unwrap_or_default();
            let pair = &serde_json::from_str::<Value>(&status).unwrap_or_default()["pair"];
            Ok(pair["alone"].is_null() && pair["may_fence"] == true)
        })
    })
}

#[test]
fn a_fenced_pair_is_created_resized_and_recovered() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut page = Page::commands(include_str!("../../../docs/how-to/two-node-cluster.md"));
    let fencing = include_str!("../../../docs/how-to/fencing.md").replace("db1", "lb1").replace("db2", "lb2");
    let mut fencing = Page::commands(&fencing);
    let site = &mut Site::new(Spec::standard("fenced-pair"), "")?;
    let controllers = [controller(site, 1)?, controller(site, 2)?];
    // The simulator supports no newer cipher suite.
    site.run("lb1", &page.take("baton cluster init")?.replace("lanplus=1", "lanplus=1,cipher=3"))?;
    site.run("lb2", "baton cluster join TOKEN --accept-changes")?;
    run_on(site, &NODES, START)?;
    wait_until_paired(site)?;
    run_on(site, &NODES, &page.take("baton fence test")?)?;
    site.run("lb1", &fencing.take("baton fence reboot")?.replace("reboot lb2", "reboot lb2 --yes"))?;
    ensure!(controllers[1].power_off_count() > 0, "lb2 was not powered off");
    wait_until_paired(site)?;

    site.run("lb1", &page.take("baton member add")?)?;
    site.run("arb", "baton cluster join TOKEN --accept-changes")?;
    site.run("arb", START)?;
    run_when_accepted(site, "lb1", "grep 'arb is now a voting member' /root/init.log")?;
    site.wait_for_health("OK")?;
    site.run("lb1", &page.take("baton member remove")?)?;
    site.run("arb", "systemctl disable --now baton")?;
    wait_until_paired(site)?;
    wait_for_owner(site, 0)?;

    controllers[0].pause()?;
    site.run("lb1", CRASH)?;
    let confirm = page.take("baton fence confirm")?;
    ensure!(confirm == fencing.take("baton fence confirm")?, "the pages give different commands");
    run_when_accepted(site, "lb2", &confirm)?;
    wait_for_owner(site, 1)?;
    controllers[0].resume()?;
    site.run("lb1", START)?;
    wait_until_paired(site)?;

    run_on(site, &NODES, CRASH)?;
    // A reboot clears the run directory.
    site.run("lb2", "systemctl stop baton; rm -rf /run/baton/*; systemctl start baton")?;
    run_when_accepted(site, "lb2", &page.take("--forget")?)?;
    run_when_accepted(site, "lb2", "baton status | grep 'serving  *lb2'")?;
    wait_for_owner(site, 1)?;
    ensure_only_exempt_blocks_remain("fencing", fencing.remaining())?;
    ensure_only_exempt_blocks_remain("two-node-cluster", page.remaining())
}

#[test]
fn a_connection_through_the_nat_router_survives_a_move() -> Result<()> {
    let _lock = Exclusive::take()?;
    let adapt = |text: &str| text.replace("\"wan\"", "\"front0\"").replace("eth2", "bp0");
    let text = adapt(include_str!("../../../docs/how-to/nat-router.md"));
    let (mut page, sysctls) = (Page::new(&text), super::page::blocks(&text, &["text"]).concat());
    let site = &mut Site::pair("nat-router", QUICK_START)?;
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
