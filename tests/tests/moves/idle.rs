//! Tests that connections that are idle during a move still work afterward.

use std::{thread, time::Duration};

use anyhow::{Result, ensure};
use baton_lab::{
    load::{at_vips, idle::IdleConnections, proxy},
    lock::Exclusive,
    scene::Scene,
};

use super::{TIMEOUT, divert_to, draining_on, wait_until_drained, with_haproxy};

const COUNT: usize = 100;

#[test]
fn idle_upgraded_connections_survive_a_move() -> Result<()> {
    let _lock = Exclusive::take()?;
    assert_idle_connections_survive_move(&mut with_haproxy("idle")?, proxy::PORT)
}

/// Checks that connections to `port` survive a move while they are idle for longer than the minimum
/// drain time.
pub(super) fn assert_idle_connections_survive_move(scene: &mut Scene, port: u16) -> Result<()> {
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let client = scene.client()?;
    let mut idle = Vec::new();
    for target in at_vips(port) {
        idle.push(IdleConnections::open(&client, target, COUNT / 2)?);
    }
    divert_to(scene, 1 - owner)?;
    // Wait long enough for neighbor entries to expire, and for a proxy to close idle connections if
    // it does that.
    thread::sleep(Duration::from_secs(5));
    ensure!(draining_on(scene)? == Some(owner), "the drain ended with {COUNT} connections open");
    for connections in &mut idle {
        let failed = connections.exchange("still there?");
        ensure!(failed.is_empty(), "idle connections broke: {failed:?}");
    }
    drop(idle);
    wait_until_drained(scene)?;
    ensure!(scene.wait_until_steady(TIMEOUT)? == 1 - owner);
    Ok(())
}
