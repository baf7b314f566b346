//! Ctrl-C while `baton move` waits ends the waiting, and neither the move nor what drains.

use std::process::Stdio;

use anyhow::{Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    load::{line::Line, server, stage::at_vips},
    lock::Exclusive,
    wait,
};
use rustix::process::{Pid, Signal, kill_process};

use super::{LIMIT, desk, drained, draining_on, without_haproxy};

#[test]
fn who_stops_waiting_for_a_move_stops_nothing_else() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut stage = without_haproxy("interrupted", 300)?;
    let old = stage.steady(LIMIT)?;
    let mut line = Line::open(&stage.client()?, at_vips(server::PORT)[0])?;
    ensure!(line.ask()?.by == old);
    let order = ["move", GROUP, &stage.lab.nodes[1 - old].name];
    let mut waiting = Baton::order(&stage.lab, desk(&stage)?, &order)?.stdout(Stdio::null()).spawn()?;
    wait::until(LIMIT, "the connection to drain", || Ok(draining_on(&stage)? == Some(old)))?;
    ensure!(waiting.try_wait()?.is_none(), "`baton move` does not wait until the connection has ended");
    kill_process(Pid::from_child(&waiting), Signal::INT)?;
    ensure!(!waiting.wait()?.success());

    ensure!(line.ask()?.by == old, "the connection went elsewhere");
    ensure!(draining_on(&stage)? == Some(old), "the drain ended with the waiting");
    drop(line);
    drained(&stage)?;
    ensure!(stage.steady(LIMIT)? == 1 - old);
    Ok(())
}
