//! `baton key rotate`.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    os::unix::net::UnixStream,
};

use anyhow::{Result, ensure};
use baton_lab::{lock::Exclusive, topology::Spec, wait};

use super::{TIMEOUT, agents, file, run, spawn, start, with_proxy_load};

const RELOADED: &str = "executing the new agent";

/// The command is killed after each of its nine steps in turn, and resumed on the next member.
#[test]
fn a_rotation_is_resumed_after_every_step() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, owner) = start(Spec::standard("rotate"), agents().without_bpf("arb"))?;
    let key = |scene: &_, member| fs::read_to_string(file(scene, member, "cluster.key"));
    let (old, epoch) = (key(&scene, 0)?, scene.system.failover_count(&scene.lab)?);
    with_proxy_load(&mut scene, |scene| {
        for step in 1..9 {
            let mut command = spawn(scene, step % 3, &["key", "rotate"])?;
            let mut has_ended = false;
            wait::until(TIMEOUT, "the next step", || {
                has_ended = !command.is_running();
                let done =
                    command.output().lines().filter(|line| line.starts_with("lb") || line.starts_with("arb")).count();
                ensure!(done >= step || !has_ended, "{}", command.output());
                Ok(done >= step)
            })?;
            command.kill()?;
            if has_ended {
                break;
            }
        }
        let output = run(scene, 0, &["key", "rotate"])?;
        ensure!(output.contains("the key is rotated"), "{output}");
        Ok(())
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
    // This request stands for a repeated one that arrives after the reload that it asked for.
    let (mut socket, mut response) = (UnixStream::connect(file(&scene, 0, "run/control.sock"))?, String::new());
    writeln!(socket, r#"{{"request":"member","member":2,"ask":"load_keys"}}"#)?;
    BufReader::new(socket).read_line(&mut response)?;
    ensure!(response.contains("done"), "{response}");
    scene.wait_until_steady(TIMEOUT)?;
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
