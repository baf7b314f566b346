//! Tests that Ctrl-C in `baton move` cancels neither the move nor the drain.

use std::process::Stdio;

use anyhow::{Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    load::{at_vips, server, session::HttpSession},
    lock::Exclusive,
    wait,
};
use rustix::process::{Pid, Signal, kill_process};

use super::{TIMEOUT, admin_host, draining_on, wait_until_drained, without_haproxy};

#[test]
fn interrupting_the_move_command_does_not_stop_the_move_or_drain() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = without_haproxy("interrupted", 300)?;
    let old = scene.wait_until_steady(TIMEOUT)?;
    let mut line = HttpSession::open(&scene.client()?, at_vips(server::PORT)[0])?;
    ensure!(line.request()?.by == old);
    let arguments = ["move", GROUP, &scene.lab.nodes[1 - old].name];
    let mut waiting =
        Baton::build_command(&scene.lab, admin_host(&scene)?, &arguments)?.stdout(Stdio::null()).spawn()?;
    wait::until(TIMEOUT, "the connection to drain", || Ok(draining_on(&scene)? == Some(old)))?;
    ensure!(waiting.try_wait()?.is_none(), "`baton move` does not wait until the connection has ended");
    kill_process(Pid::from_child(&waiting), Signal::INT)?;
    ensure!(!waiting.wait()?.success());

    ensure!(line.request()?.by == old, "another node served the connection");
    ensure!(draining_on(&scene)? == Some(old), "interrupting the command ended the drain");
    drop(line);
    wait_until_drained(&scene)?;
    ensure!(scene.wait_until_steady(TIMEOUT)? == 1 - old);
    Ok(())
}
