//! Tests that a reload that cannot succeed leaves the running agent untouched.

use std::{fs, net::TcpListener};

use anyhow::{Result, ensure};
use baton_lab::{baton::Baton, lock::Exclusive, metrics::Scrape, stall::repeat_if_stalled, wait};

use super::{
    TIMEOUT, default_agents, membership::assert_hitless, restart::incarnation, scene, wait_for_warning,
    wait_until_serving,
};

#[test]
fn a_reload_is_refused_for_anything_that_would_fail_the_start() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("bad-reloads", default_agents())?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let node = scene.lab.nodes[owner].clone();
    let file = Baton::dir(&scene.lab, &node).join("baton.toml");
    let (valid, before) = (fs::read_to_string(&file)?, incarnation(&scene, &node)?);
    let typo =
        "[[group.track]]\nname = \"t\"\nweight = 5\ncommand = [\"/bin/true\", \"--check\"]\nintervall = \"1s\"\n";
    for (text, reason) in [
        (format!("{valid}{typo}"), "intervall"),
        (valid.replace("front0", "fornt0"), "fornt0"),
        (valid.replace("[this]", "[this]\nstatus_group = \"prometeus\""), "prometeus"),
        (valid.replace(&format!("\"{}\"", node.backplane[0]), "\"10.77.0.99\""), "10.77.0.99"),
        (valid.replace("/data\"", "/other-data\""), "data_dir"),
        (valid.replace("port = 7420", "port = 7421"), "port"),
    ] {
        fs::write(&file, text)?;
        let refusal = Baton::command(&scene.lab, &node, &["restart"]).err().map(|error| format!("{error:#}"));
        ensure!(refusal.as_ref().is_some_and(|refusal| refusal.contains(reason)), "{reason}: {refusal:?}");
        ensure!(incarnation(&scene, &node)? == before, "the agent was replaced despite {reason}");
    }
    wait_until_serving(&scene, owner)
}

#[test]
fn a_metrics_port_that_is_in_use_is_reported_and_opened_later() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let mut scene = scene("metrics-port", default_agents())?;
        let node = scene.lab.nodes.clone().swap_remove(scene.wait_until_steady(TIMEOUT)?);
        Baton::edit_one(&scene.lab, &node, "127.0.0.1:9420", "127.0.0.1:9421")?;
        Baton::command(&scene.lab, &node, &["restart"])?;
        let taken = node.ns.run(|| TcpListener::bind("127.0.0.1:9420"))??;
        Baton::edit_one(&scene.lab, &node, "127.0.0.1:9421", "127.0.0.1:9420")?;
        assert_hitless(&mut scene, "the reload", |scene| {
            Baton::command(&scene.lab, &node, crate::PATIENT_RESTART).map(drop)
        })?;
        wait_for_warning(&scene, &node, "cannot serve metrics on 127.0.0.1:9420")?;
        drop(taken);
        wait::until(TIMEOUT, "the metrics", || Ok(Scrape::of(&node).is_ok()))
    })
}
