//! `baton drill`.

use std::process::Stdio;

use anyhow::{Result, ensure};
use baton_lab::baton::Baton;
use serde_json::Value;

use crate::site::{Site, VIP};

fn serving(name: &str) -> Result<Site> {
    let site = Site::in_trial(name, "nopreempt")?;
    site.run("lb1", "baton cutover --yes")?;
    Ok(site)
}

#[test]
fn a_member_and_a_client_measure_each_fault() -> Result<()> {
    let site = serving("drill")?;
    site.expect("lb1", "baton drill", 2, "--yes")?;
    let mut watch = site.scene.client()?.command(Baton::binary()?);
    let mut watch = watch.args(["drill", "--watch", VIP, "--json"]).stdout(Stdio::piped()).spawn()?;
    // A busy machine may be slower than promised.
    let report = site.run("lb1", "baton drill web --yes --json || test $? = 1");
    watch.kill()?;
    let watched = String::from_utf8(watch.wait_with_output()?.stdout)?;
    eprintln!("{watched}");
    let report: Value = serde_json::from_str(&report?)?;
    for (number, (part, broken)) in [("move", 0), ("pause", 0), ("crash", 4)].into_iter().enumerate() {
        let result = &report["results"][number];
        let measured = &result["measured"];
        ensure!(
            result["part"] == part && measured["responds"] == true && measured["two_nodes_answered"] == false,
            "{result}"
        );
        ensure!(measured["broken_connections"] == broken, "{result}");
        // No failover is faster than the lease.
        ensure!(part == "move" || measured["no_response_ns"].as_u64() > Some(400_000_000), "{result}");
    }
    ensure!(watched.contains(r#""broken_connections":4"#) && !watched.contains(r#"answered":true"#), "{watched}");
    site.await_service("lb1")
}

#[test]
fn a_crash_ends_although_the_command_is_killed() -> Result<()> {
    let site = serving("killed")?;
    site.run("lb2", "baton drill --yes --only crash >/dev/null 2>&1 & echo $! >/run/drill.pid")?;
    site.await_service("lb2")?;
    site.run("lb2", "kill -9 $(cat /run/drill.pid)")?;
    site.await_status("2/2 members online. Tolerates 1 failure")?;
    site.run("lb1", "baton standby lb2")?;
    site.await_service("lb1")?;
    site.expect("lb1", "baton drill --yes", 3, "the drill is refused")
}

#[test]
fn a_standby_that_does_not_serve_and_a_second_holder_are_found() -> Result<()> {
    let site = serving("faulty")?;
    site.run("lb2", "systemctl stop nginx")?;
    site.expect("lb1", "baton drill --yes", 3, "nothing on lb2 listens")?;
    site.run("lb2", "systemctl start nginx")?;
    crate::trial::block(&site, "lb2", "tcp dport 80")?;
    site.expect("lb1", "baton drill --yes", 1, "move: the new owner did not serve")?;
    site.await_service("lb1")?;
    site.await_status("Tolerates 1 failure")?;
    site.scene.client()?.ip(&format!("address add {VIP}/32 dev front0"))?;
    site.await_output("lb2", &format!("baton drill --watch {VIP} --for 2s"), "YES").map(drop)
}
