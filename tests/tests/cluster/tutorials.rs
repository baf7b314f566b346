//! Runs the commands of the quick start and the HAProxy tutorial as they are printed, on machines
//! with systemd.

use anyhow::{Context, Result, ensure};
use baton_lab::{lock::Exclusive, topology::Spec, wait};

use super::{
    TIMEOUT,
    page::{QUICK_START, TUTORIAL},
    site::{NODES, Site},
};

/// Cuts a node off, and checks that the page's next block reports the failover.
fn fail_over_from(site: &mut Site, node: usize) -> Result<()> {
    site.wait_for_health("OK")?;
    site.scene.lab.network_faults().cut_off(NODES[node], &site.scene.lab.networks())?;
    ensure!(site.pinged_node()? != node, "the VIP did not fail over");
    let block = site.remaining.next().context("the page has no further block")?;
    wait::until(TIMEOUT, "the failover in the events", || {
        let events = site.run_block(&block)?;
        Ok(events.lines().any(|line| line.contains(&format!("{} -> ", NODES[node])) && line.contains("unreachable")))
    })
}

#[test]
fn the_quick_start_works_as_printed() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut site = Site::new(Spec::standard("quick-start"), QUICK_START)?;
    site.run_until("systemctl enable")?;
    site.wait_for_health("OK")?;
    site.run_until("baton status")?;
    let first = site.pinged_node()?;
    site.run_until("baton move")?;
    ensure!(site.pinged_node()? != first, "the VIP did not move");

    fail_over_from(&mut site, 1 - first)?;
    site.scene.lab.network_faults().heal()?;
    site.wait_for_health("OK")?;
    site.run_until("systemctl enable")?;
    wait::until(TIMEOUT, "the arbiter to vote", || {
        Ok(site.run("lb1", "cat /root/init.log")?.contains("voting member"))
    })?;
    site.wait_for_health("OK   Quorum: 3/3")?;
    ensure!(site.remaining.next().is_none(), "the test does not run the page's last blocks");
    Ok(())
}

#[test]
fn the_haproxy_tutorial_works_as_printed() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut site = Site::pair("tutorial", TUTORIAL)?;
    site.run_until("systemctl enable")?;
    site.wait_for_health("OK")?;
    let first = site.run_until("curl")?;
    site.run_until("baton move web")?;
    site.wait_for_http_from(if first.contains("lb1") { "lb2" } else { "lb1" })?;
    site.run_until("baton move web lb1")?;
    site.wait_for_http_from("lb1")?;

    site.run_until("baton config apply")?;
    site.wait_for_http_from("new-lb1")?;
    fail_over_from(&mut site, 0)?;
    site.wait_for_http_from("new-lb2")?;
    ensure!(site.remaining.next().is_none(), "the test does not run the page's last blocks");
    Ok(())
}
