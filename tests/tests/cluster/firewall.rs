//! The agents' connections get through, and their heartbeats do not: for good behind a firewall, or for a moment.

use std::{thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    wait,
};

use super::{LIMIT, hasty, scene, serves, usual, warned};

#[test]
fn status_and_doctor_name_the_udp_port_where_only_heartbeats_are_dropped() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = scene("firewall", hasty())?;
    scene.steady(LIMIT)?;
    let (node, arbiter) = (&scene.lab.nodes[0], scene.lab.arbiter.as_ref().context("an arbiter")?);
    scene.lab.wires().block_udp(&arbiter.name, &scene.lab.backplanes())?;
    warned(&scene, node, "arb is unreachable: TCP works but heartbeats do not arrive")?;
    let doctor = Baton::order(&scene.lab, node, &["doctor", "--seconds", "0"])?.output()?;
    let said = String::from_utf8_lossy(&doctor.stdout);
    ensure!(!doctor.status.success() && said.contains("a firewall drops UDP port 7420"), "{said}");
    Ok(())
}

#[test]
fn a_move_waits_for_a_target_whose_lease_has_lapsed_for_a_moment() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = scene("lapsed", usual())?;
    let owner = scene.steady(LIMIT)?;
    let (lab, here, target) = (&scene.lab, &scene.lab.nodes[owner], &scene.lab.nodes[1 - owner]);
    // Its beats arrive, and no answer comes back.
    lab.wires().deafen(&target.name, &lab.backplanes())?;
    wait::until(LIMIT, "the target to say that it has no lease", || {
        let status = Baton::status(lab, here)?.context("the owner's agent gives no answer")?;
        Ok(status["voters"][1 - owner]["holds_lease"] == false)
    })?;
    let order = Baton::order(lab, here, &["move", "--no-drain", GROUP, &target.name])?.spawn()?;
    // The order has come by then.
    thread::sleep(Duration::from_millis(100));
    lab.wires().heal()?;
    ensure!(order.wait_with_output()?.status.success(), "the move was refused");
    serves(&scene, 1 - owner)
}
