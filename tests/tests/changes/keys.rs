//! `baton key rotate`.

use std::fs;

use anyhow::{Result, ensure};
use baton_lab::{lock::Exclusive, topology::Spec, wait};

use super::{TIMEOUT, agents, file, run, spawn, start, wait_for_output, wait_for_text, with_proxy_load};

const RELOADED: &str = "executing the new agent";

#[test]
fn a_rotation_finishes_without_its_command() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, owner) = start(Spec::standard("rotate"), agents().without_bpf("arb"))?;
    let key = |scene: &_, member| fs::read_to_string(file(scene, member, "cluster.key"));
    let (old, epoch) = (key(&scene, 0)?, scene.system.failover_count(&scene.lab)?);
    with_proxy_load(&mut scene, |scene| {
        let mut command = spawn(scene, 2, &["key", "rotate"])?;
        wait_for_output(&mut command, "accepts the new key")?;
        command.kill()?;
        wait_for_text(scene, 0, &["key", "list"], "all members use the same single key")
    })?;
    let new = key(&scene, 0)?;
    ensure!(new != old && new.len() == old.len() && key(&scene, 1)? == new && key(&scene, 2)? == new);
    ensure!(!scene.system.logs().contains(new.lines().last().unwrap_or_default()), "the key is in a log");
    ensure!(scene.wait_until_steady(TIMEOUT)? == owner && scene.system.failover_count(&scene.lab)? == epoch);
    Ok(())
}

/// A needless reload could overlap with that of the next member.
#[test]
fn a_rotation_reloads_each_member_once_per_step() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, _) = start(Spec::standard("rotate-once"), agents())?;
    run(&scene, 0, &["key", "rotate"])?;
    scene.wait_until_steady(TIMEOUT)?;
    let reloads = scene.system.logs().matches(RELOADED).count();
    ensure!(reloads == 9, "three steps on three members caused {reloads} reloads");
    Ok(())
}

#[test]
fn a_rotation_waits_for_an_agent_that_is_reloading() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, _) = start(Spec::standard("rotate-wait"), agents())?;
    run(&scene, 0, &["restart", "--no-wait"])?;
    wait::until(TIMEOUT, "the reload to begin", || Ok(scene.system.logs().contains(RELOADED)))?;
    let output = run(&scene, 0, &["key", "rotate"])?;
    ensure!(output.contains("the key is rotated"), "{output}");
    Ok(())
}
