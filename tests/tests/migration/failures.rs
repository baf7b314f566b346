//! Cutovers and rollbacks that fail at each of their steps.

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use baton_lab::booted_site::BootedSite;
use serde_json::Value;

use crate::{
    client::Client,
    site::{NODES, NOTIFY, Site, TIMEOUT, VIP, instance},
    trial::block,
};

const STEPS: u64 = 7;

fn progress(site: &Site, node: &str) -> Result<Value> {
    let record: Value =
        serde_json::from_slice(&fs::read(site.members[node].root().join("var/lib/baton/migration.json"))?)?;
    Ok(record["progress"].clone())
}

/// Begins a cutover, and returns when `node` has done a number of steps. The command is killed as soon as it
/// has given its order.
fn begin_cutover(site: &Site, node: &str, steps: u64) -> Result<()> {
    site.await_status("Cutover: ready")?;
    site.run("lb1", "baton cutover --yes >/run/cutover.log 2>&1 & (until grep -q /7 /run/cutover.log; do sleep 0.02; done; kill -9 $!) >/dev/null 2>&1 &")?;
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let progress = progress(site, node)?;
        if progress["attempt"]["target"] == "baton" && progress["steps_done"].as_u64() >= Some(steps) {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "{}{}", site.journals(), site.run("lb1", "cat /run/cutover.log")?);
        thread::sleep(Duration::from_millis(1));
    }
}

fn await_keepalived(site: &Site) -> Result<()> {
    for node in NODES {
        site.await_output(node, "baton status", "Cutover: ready")?;
        site.run(node, "systemctl is-enabled keepalived; systemctl is-active keepalived")?;
    }
    site.await_service("lb1")
}

#[test]
fn clients_do_not_notice_a_step_that_fails() -> Result<()> {
    let site = Site::in_trial("undo", NOTIFY)?;
    let before = [site.settings("lb1")?, site.settings("lb2")?];
    let client = Client::start(&site, VIP, "lb1")?;
    for (node, fault, repair, step) in [
        ("lb2", "echo broken >>/etc/baton/baton.toml", "sed -i /^broken/d /etc/baton/baton.toml", "check the members"),
        (
            "lb1",
            "touch /run/systemd/system/keepalived.service.d",
            "rm /run/systemd/system/keepalived.service.d",
            "disable",
        ),
        ("lb1", "mkdir /run/baton/web.notified", "rmdir /run/baton/web.notified", "stop keepalived on the owners"),
        (
            "lb1",
            "cd /run/baton; rm -f next-agent.source; mkdir next-agent.source",
            "rmdir /run/baton/next-agent.source",
            "switch",
        ),
    ] {
        site.run(node, fault)?;
        site.expect("lb1", "baton cutover --yes", 1, &format!("{node} could not {step}"))?;
        site.run(node, repair)?;
        await_keepalived(&site)?;
    }

    // Only the probes fail, so the diagnosis is wrong.
    begin_cutover(&site, "lb1", 2)?;
    block(&site, "lb1", "ip saddr 192.0.2.12 tcp dport 80")?;
    site.await_status("TCP 192.0.2.10:80 was answered before, but is not now")?;
    await_keepalived(&site)?;
    NODES.iter().zip(before).try_for_each(|(node, before)| site.check_settings(node, &before))?;
    site.check_notifications()?;
    client.finish()
}

#[test]
fn keepalived_returns_if_baton_cannot_start_the_group() -> Result<()> {
    let site = Site::in_trial("nostart", NOTIFY)?;
    site.members["lb1"].write(
        "/etc/systemd/system/app.service",
        0o644,
        "[Service]\nType=oneshot\nExecStart=/bin/false\n",
    )?;
    site.members["lb2"].write("/etc/systemd/system/app.service", 0o644, "[Service]\nExecStart=/bin/sleep 1000\n")?;
    site.append("[[group.resource]]\nname = \"app\"\nkind = \"systemd\"\nunit = \"app.service\"\n")?;
    site.await_status("Cutover: ready")?;
    let client = Client::start(&site, VIP, "lb1")?;
    site.expect("lb1", "baton cutover --yes", 1, "lb1 could not adopt the groups")?;
    await_keepalived(&site)?;
    site.check_notifications()?;

    // The undo also restores a node on which it does not start keepalived.
    site.run("lb2", "systemctl stop keepalived")?;
    let before = site.settings("lb2")?;
    site.expect("lb1", "baton cutover --yes --force", 1, "lb1 could not adopt the groups")?;
    site.check_settings("lb2", &before)?;
    client.finish()
}

#[test]
fn keepalived_returns_whenever_the_standby_stops_responding() -> Result<()> {
    let site = Site::in_trial("hung", NOTIFY)?;
    for steps in 0..STEPS - 2 {
        let client = Client::start(&site, VIP, "lb1")?;
        begin_cutover(&site, "lb2", steps)?;
        site.run("lb2", "pkill -STOP -f ^/usr/bin/baton")?;
        site.await_status("Cutover: not ready").with_context(|| format!("after {steps} steps"))?;
        site.run("lb1", "systemctl is-active keepalived")?;
        site.run("lb2", "systemctl kill -s KILL baton")?;
        await_keepalived(&site)?;
        client.finish().with_context(|| site.journals())?;
    }
    site.check_notifications()
}

#[test]
fn the_standby_serves_if_the_master_loses_power_in_the_middle() -> Result<()> {
    for steps in [3, 4, 5] {
        let mut site = Site::in_trial("power", NOTIFY)?;
        begin_cutover(&site, "lb1", steps)?;
        site.power_off("lb1")?;
        let began = Instant::now();
        site.await_service("lb2")?;
        let outage = began.elapsed();
        println!("after {steps} steps, the standby served within {outage:?}");
        site.await_output("lb2", "baton status --json", "cutover_undone")?;
        // A dead member must not get the 20 s of one that hangs.
        ensure!(outage < Duration::from_secs(18), "{}", site.journals());
        // keepalived has held no election, and has run the script once.
        site.run("lb2", "cat /run/states; test $(cat /run/states) = MASTER")?;
    }
    Ok(())
}

/// Cuts a node's power, and boots it with the units that are enabled.
fn reset(site: &mut Site, node: &str) -> Result<()> {
    let machine = site.scene.lab.voters().find(|machine| machine.name == node).cloned().context("no such node")?;
    site.power_off(node)?;
    BootedSite::forget(&machine)?;
    machine.ns.ip(&format!("address flush dev front0 to {VIP}"))?;
    site.power_on(&machine, "")?;
    site.scene.lab.network_faults().heal()?;
    let script = ": >/run/states; systemctl start nginx; \
        for unit in keepalived baton; do ! systemctl is-enabled $unit || systemctl start $unit; done";
    site.run(node, script).map(drop)
}

/// Waits until both nodes have done all steps of one attempt, and returns its target.
fn await_outcome(site: &Site) -> Result<Value> {
    baton_lab::wait::until(TIMEOUT, "the end of the cutover or of its undoing", || {
        let (first, second) = (progress(site, "lb1")?, progress(site, "lb2")?);
        Ok(first["attempt"]["target"] == second["attempt"]["target"]
            && first["steps_done"] == STEPS
            && second["steps_done"] == STEPS)
    })?;
    Ok(progress(site, "lb1")?["attempt"]["target"].clone())
}

#[test]
fn a_node_that_reboots_in_the_middle_leaves_one_daemon_in_charge() -> Result<()> {
    let mut site = Site::in_trial("reboot", "")?;
    for (node, steps) in [("lb2", 3), ("lb1", 3), ("lb1", 4)] {
        begin_cutover(&site, node, steps)?;
        reset(&mut site, node)?;
        // A step takes milliseconds. If the power has gone after a later one, the agents may finish the cutover.
        if await_outcome(&site).with_context(|| site.journals())? == "baton" {
            site.await_status("Health: OK")?;
            site.run_on_nodes("! systemctl is-active keepalived")?;
            site.run("lb1", "baton move web lb1; baton cutover --rollback --yes")?;
        }
        await_keepalived(&site).with_context(|| format!("{node} rebooted after {steps} steps"))?;
        site.await_output("lb2", &format!("ip address show to {VIP} | wc -l"), "0")?;
    }
    let client = Client::start(&site, VIP, "lb1")?;
    site.run("lb1", "baton cutover --yes")?;
    client.finish()
}

#[test]
fn a_sysctl_that_cannot_be_restored_does_not_prevent_the_rollback() -> Result<()> {
    const DIR: &str = "/proc/sys/net/ipv4/conf/front0";
    let site = Site::in_trial("sysctl", NOTIFY)?;
    let client = Client::start(&site, VIP, "lb1")?;
    site.run("lb1", &format!("baton cutover --yes; mount -o bind,ro {DIR}/arp_announce {DIR}/arp_announce"))?;
    site.run("lb1", "baton cutover --rollback --yes; journalctl -u baton | grep 'cannot restore a sysctl'")?;
    ensure!(site.run("lb1", &format!("cat {DIR}/arp_announce {DIR}/arp_ignore"))? == "2\n0\n");
    await_keepalived(&site)?;
    site.check_notifications()?;
    client.finish()
}

#[test]
fn the_standby_does_not_serve_if_the_master_is_only_away_for_a_moment() -> Result<()> {
    let site = Site::pair("away")?;
    site.start_keepalived(&instance("web", 51, "192.0.2.10/24", &format!("{NOTIFY}\nadvert_int 4")))?;
    site.start_trial()?;
    begin_cutover(&site, "lb1", 3)?;
    let lab = &site.scene.lab;
    lab.network_faults().replace(|faults| faults.cut_off("lb1", &lab.networks()))?;
    baton_lab::wait::until(
        TIMEOUT,
        "lb2 to give lb1 up",
        || Ok(progress(&site, "lb2")?["attempt"]["lost_owner"] == 1),
    )?;
    lab.network_faults().replace(|_| Ok(()))?;
    await_keepalived(&site)?;
    site.check_notifications()
}

#[test]
fn baton_returns_if_keepalived_does_not_start() -> Result<()> {
    let mut site = Site::in_trial("norollback", NOTIFY)?;
    site.run("lb1", "baton cutover --yes")?;
    let client = Client::start(&site, VIP, "lb1")?;
    for node in NODES {
        site.run(node, "chmod -x /usr/sbin/keepalived")?;
        site.expect("lb1", "baton cutover --rollback --yes", 1, &format!("{node} could not start keepalived"))?;
        site.run(node, "chmod +x /usr/sbin/keepalived")?;
        site.await_status("the rollback was undone")?;
        site.await_output("lb1", r"baton status --json | tr -d ' \n'", r#""candidates":["lb2"]"#)?;
    }
    site.check_notifications()?;

    site.power_off("lb2")?;
    site.await_status("1/2 members online")?;
    site.expect("lb1", "baton cutover --rollback --yes", 3, "--force")?;
    site.expect("lb1", "baton cutover --rollback --yes --force", 0, "keepalived is in charge")?;
    client.finish()
}
