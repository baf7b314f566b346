//! What a new user does first.

use anyhow::{Context, Result, ensure};
use baton_lab::manual_page::Page;

use crate::{
    client::Client,
    site::{NODES, Site, VIP, instance},
};

const README: &str = include_str!("../../../README.md");

#[test]
fn the_pair_of_the_readme_leaves_a_failed_web_server() -> Result<()> {
    let mut page = Page::new(README);
    let site = Site::pair("readme")?;
    let script = page.take("cluster init")?.replace("\\\n", "");
    let line = |text: &str| script.lines().find(|line| line.contains(text)).context("the README lacks a command");
    site.create(line("cluster init")?)?;
    for node in NODES {
        site.run(node, line("systemctl")?)?;
    }
    site.await_status("Health: OK")?;
    site.append(&page.take("kind = \"check\"")?)?;
    site.await_status("Health: OK")?;
    site.run("lb1", "baton move web lb1")?;
    site.await_service("lb1")?;
    site.run("lb1", "systemctl stop nginx")?;
    site.await_service("lb2")
}

#[test]
fn a_move_that_would_not_last_is_refused_or_announced() -> Result<()> {
    let site = Site::pair("first-day")?;
    let check = "vrrp_script nginx {\n script \"/usr/bin/pgrep nginx\"\n interval 1\n weight 60\n}\n";
    let web = instance("web", 51, "192.0.2.10/24", "track_script {\n nginx\n}");
    site.start_keepalived(&format!("{check}{web}"))?;
    site.start_trial()?;
    site.await_output("lb1", "baton explain web", "This is a trial, so keepalived is in charge")?;
    site.await_output("lb1", "baton events", "start web@1")?;
    site.run("lb1", "baton cutover --yes")?;
    site.expect("lb1", "baton events", 0, "only simulated in the trial")?;
    // lb2 leaves the trial first, and must not conclude that the link to lb1 is filtered.
    site.expect("lb2", "journalctl -u baton | grep 'forwarding tunnel'", 1, "")?;

    let client = Client::start(&site, VIP, "lb1")?;
    site.expect("lb2", "systemctl stop nginx; baton move web", 3, "a check fails there (nginx)")?;
    site.await_status("lb2 (check fails)")?;
    site.expect("lb1", "baton move web", 3, "a check fails there (nginx)")?;
    client.finish()?;

    site.run("lb2", "systemctl start nginx")?;
    site.await_output("lb1", "baton move web --dry-run", "would soon fail back to lb1")?;
    site.expect("lb1", "baton move web --no-drain", 0, "will soon fail back to lb1")?;
    site.await_status("web serving lb1")?;
    site.run("lb1", "baton move web lb2 --for 1h")?;
    site.expect("lb1", "baton cutover --rollback --dry-run", 0, "keepalived may then move web to lb1")?;
    site.expect("lb1", "baton cutover --rollback --yes", 0, "run `baton unban web`")?;
    let events = site.run("lb1", "baton events --failovers 2>&1 | grep -v simulated")?;
    ensure!(events.contains("switchover web@") && !events.contains("trial"), "real moves look simulated: {events}");
    Ok(())
}
