//! `baton key rotate`.

use std::fs;

use anyhow::{Result, ensure};
use baton_lab::{lock::Exclusive, topology::Spec, wait};

use super::{TIMEOUT, agents, file, run, spawn, start, with_proxy_load};

/// The command is killed after each of its nine steps in turn, and resumed on the next member.
#[test]
fn a_rotation_is_resumed_after_every_step() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut stage, owner) = start(Spec::standard("rotate"), agents().without_bpf("arb"))?;
    let key = |stage: &_, member| fs::read_to_string(file(stage, member, "cluster.key"));
    let (old, epoch) = (key(&stage, 0)?, stage.system.failover_count(&stage.lab)?);
    with_proxy_load(&mut stage, |stage| {
        for step in 1..9 {
            let mut command = spawn(stage, step % 3, &["key", "rotate"])?;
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
        let output = run(stage, 0, &["key", "rotate"])?;
        ensure!(output.contains("the key is rotated"), "{output}");
        Ok(())
    })?;
    let new = key(&stage, 0)?;
    ensure!(new != old && new.len() == old.len() && key(&stage, 1)? == new && key(&stage, 2)? == new);
    ensure!(!stage.system.logs().contains(new.lines().last().unwrap_or_default()), "the key is in a log");
    ensure!(stage.wait_until_steady(TIMEOUT)? == owner && stage.system.failover_count(&stage.lab)? == epoch);
    Ok(())
}
