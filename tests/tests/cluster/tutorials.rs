//! Runs the commands of the quick start and the HAProxy tutorial as they are printed, on machines
//! with systemd.

use anyhow::{Context, Result, ensure};
use baton_lab::{lock::Exclusive, topology::Spec, wait};

use super::{
    TIMEOUT,
    page::{QUICK_START, TUTORIAL},
    site::Site,
};

/// Checks that the page's last block reports a failover away from `node`.
fn finish_with_failover_from(mut site: Site, node: &str) -> Result<()> {
    let last = site.remaining.next().context("the page has no further block")?;
    ensure!(site.remaining.next().is_none(), "the test does not run the page's last blocks");
    wait::until(TIMEOUT, "the failover in the events", || {
        let events = site.run_block(&last)?;
        Ok(events.lines().any(|line| line.contains(&format!("{node} -> ")) && line.contains("unreachable")))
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

    let owner = site.scene.lab.nodes[1 - first].name.clone();
    site.scene.lab.network_faults().cut_off(&owner, &site.scene.lab.networks())?;
    ensure!(site.pinged_node()? == first, "the VIP did not fail over");
    finish_with_failover_from(site, &owner)
}

#[test]
fn the_haproxy_tutorial_works_as_printed() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut site = Site::new(Spec::standard("tutorial"), TUTORIAL)?;
    site.run_until("systemctl enable")?;
    site.wait_for_health("OK")?;
    let first = site.run_until("curl")?;
    site.run_until("baton move web")?;
    site.wait_for_http_from(if first.contains("lb1") { "lb2" } else { "lb1" })?;
    site.run_until("baton move web lb1")?;
    site.wait_for_http_from("lb1")?;

    site.run_until("baton config apply")?;
    site.wait_for_health("OK")?;
    site.run_until("touch")?;
    site.wait_for_http_from("lb2")?;
    site.wait_for_health("DEGRADED")?;
    site.run_until("rm ")?;
    site.wait_for_health("OK")?;
    site.wait_for_http_from("lb2")?;

    site.scene.lab.network_faults().cut_off("lb2", &site.scene.lab.networks())?;
    site.wait_for_http_from("lb1")?;
    finish_with_failover_from(site, "lb2")
}
