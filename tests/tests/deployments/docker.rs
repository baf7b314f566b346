//! Runs the image with Debian's Docker and Compose on booted machines, with the manual's commands.

use std::fs;

use anyhow::{Context as _, Result};
use baton_lab::{
    booted_site::{BootedSite, NODES, PATIENT, VIP, client::Client},
    manual_page::{Page, machines_and_script},
};

use super::{
    image::{COMPOSE, PAGE},
    release_file,
};

const CACHE: &str = env!("CARGO_TARGET_TMPDIR");
const BATON: &str = "docker exec $(docker ps --quiet) baton";

/// Returns a block of the manual, with the site's addresses and Debian 12's name for Compose.
fn step(text: &str) -> Result<String> {
    let block = Page::commands(PAGE).take(text)?;
    let script = machines_and_script(&block)?.1.replace("docker compose", "docker-compose");
    let script = script.replace("192.0.2.1 ", "192.0.2.11 ").replace("192.0.2.2 ", "192.0.2.12 ");
    Ok(format!("cd /opt/baton; {}", script.replace("192.0.2.100", VIP).trim()))
}

fn create_cluster(site: &BootedSite) -> Result<()> {
    let image = fs::read(release_file("BATON_IMAGE")?)?;
    for node in NODES {
        site.members[node].write("/opt/baton/compose.yaml", 0o644, COMPOSE)?;
        site.members[node].write("/opt/baton/baton-test.oci.tar", 0o644, &image)?;
    }
    site.run_on_nodes(&step("docker load")?)?;
    site.run("lb1", &format!("({} && echo finished) </dev/null >/run/init.log 2>&1 &", step("cluster init")?))?;
    let printed = site.await_output("lb1", "cat /run/init.log", "The firewalls")?;
    let token = printed.split_whitespace().skip_while(|word| *word != "join").nth(1).context("no token")?;
    site.run("lb2", &step("cluster join")?.replace("TOKEN", token))?;
    site.await_output("lb1", "cat /run/init.log", "finished")?;
    site.run_on_nodes(&format!("{PATIENT} /opt/baton/config/baton.toml"))?;
    site.run_on_nodes(&step("up --detach")?)?;
    await_health(site)
}

fn await_health(site: &BootedSite) -> Result<()> {
    NODES.iter().try_for_each(|node| site.await_output(node, &format!("{BATON} status"), "Health: OK").map(drop))
}

// Support: platforms, real: Docker, with Baton in a container
// Tested: The Compose file, a switchover that keeps connections, and a replaced and a killed container.
// Not tested: Compose 2.
#[test]
#[ignore = "needs the image; run `cargo xtask package --test`"]
fn the_image_moves_and_fails_over() -> Result<()> {
    let site = BootedSite::pair("compose")?;
    site.start_docker(CACHE)?;
    site.install(CACHE, "docker-compose")?;
    create_cluster(&site)?;
    site.expect("lb1", &format!("{BATON} status --verbose"), 0, "remaining (eBPF)")?;
    site.run("lb1", &format!("{BATON} move web lb1"))?;
    site.await_service("lb1")?;
    await_health(&site)?;

    let client = Client::before_switchover(&site, VIP, "lb1")?;
    site.run("lb1", &format!("{BATON} move web lb2 --no-drain"))?;
    site.await_service("lb2")?;
    client.finish()?;
    await_health(&site)?;

    site.run("lb2", &step("--force-recreate")?)?;
    site.await_service("lb1")?;
    await_health(&site)?;
    site.run("lb1", "docker kill $(docker ps --quiet)")?;
    site.await_service("lb2")
}
