//! Changes that coincide with a fault of the backplane or of the leader.

use std::{fs, thread, time::Duration};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    baton::Baton,
    lock::Exclusive,
    wait,
    web_site::{WebSite, page_rule},
};

use super::{ARBITER, TIMEOUT, agents, file, member, spawn, succeeds, wait_for_output};

/// Runs the machine's own `etc/before-check`, if there is one, before it validates a configuration.
const SLOW_HAPROXY: &str = r#"#!/bin/sh
case " $* " in *" -c "*) [ ! -e "${0%/*}/etc/before-check" ] || (cd "${0%/*}" && . ./etc/before-check) ;; esac
exec /usr/sbin/haproxy "$@"
"#;

fn start(name: &str) -> Result<WebSite> {
    WebSite::start(name, agents().with_script("slow-haproxy", SLOW_HAPROXY), "binary = \"{lab}/slow-haproxy\"\n")
}

#[test]
fn a_change_waits_for_the_election_of_a_new_leader() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut site = start("no-leader")?;
    let (owner, standby) = (site.owner, 1 - site.owner);
    let hold = site.scene.lab.dir().path().join("hold");
    fs::write(&hold, "")?;
    fs::write(file(&site.scene, owner, "etc/before-check"), "while [ -e hold ]; do sleep 0.05; done")?;
    let change = site.carry_rules(&page_rule("second"))?;
    let mut command = spawn(&site.scene, owner, &["config", "apply", "--yes", "--settle=100ms", &change])?;
    // The other members finish their validation meanwhile. The owner of a steady cluster is not its leader.
    thread::sleep(Duration::from_secs(4));
    let status = Baton::status(&site.scene.lab, &member(&site.scene, owner))?.context("the owner has no status")?;
    let arbiter_leads = status["leader"] == member(&site.scene, ARBITER).name;
    site.scene.system.kill(if arbiter_leads { ARBITER } else { standby })?;
    fs::remove_file(&hold)?;
    // The members may still revert it, because one of them went down.
    wait_for_output(&mut command, "committed revision 1").map(drop)
}

/// A machine that stalls again and again loses its connections this often.
#[test]
fn a_slow_validation_outlasts_any_number_of_lost_connections() -> Result<()> {
    let _lock = Exclusive::take()?;
    let site = start("flapping")?;
    fs::write(file(&site.scene, 1 - site.owner, "etc/before-check"), "sleep 3")?;
    let mut command = spawn(&site.scene, site.owner, &["config", "apply", "--dry-run", &site.carry_rules("")?])?;
    let standby = member(&site.scene, 1 - site.owner);
    wait::until(TIMEOUT, "the validation to end", || {
        thread::sleep(Duration::from_millis(600));
        standby.ns.run_with_input("ss", &["--kill", "--tcp", "state", "connected"], "")?;
        Ok(!command.is_running())
    })?;
    ensure!(succeeds(&mut command)?, "{}", command.output());
    Ok(())
}
