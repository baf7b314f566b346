//! Tests faults in which TCP works but heartbeats are dropped, permanently by a firewall or
//! briefly.

use std::{thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    wait,
};

use super::{TIMEOUT, default_agents, scene, short_lease_agents, wait_for_warning, wait_until_serving};

#[test]
fn status_and_doctor_name_the_udp_port_where_only_heartbeats_are_dropped() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("firewall", short_lease_agents())?;
    scene.wait_until_steady(TIMEOUT)?;
    let (node, arbiter) = (&scene.lab.nodes[0], scene.lab.arbiter.as_ref().context("the lab has no arbiter")?);
    scene.lab.network_faults().block_udp(&arbiter.name, &scene.lab.backplanes())?;
    wait_for_warning(&scene, node, "arb is unreachable: TCP works but heartbeats do not arrive")?;
    let doctor = Baton::build_command(&scene.lab, node, &["doctor", "--seconds", "0"])?.output()?;
    let output = String::from_utf8_lossy(&doctor.stdout);
    ensure!(!doctor.status.success() && output.contains("a firewall drops UDP port 7420"), "{output}");
    Ok(())
}

#[test]
fn move_waits_for_a_target_whose_lease_expired_briefly() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("lapsed", default_agents())?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let (lab, here, target) = (&scene.lab, &scene.lab.nodes[owner], &scene.lab.nodes[1 - owner]);
    // The target's heartbeats arrive, but it receives no acknowledgments.
    lab.network_faults().drop_inbound(&target.name, &lab.backplanes())?;
    wait::until(TIMEOUT, "the target to report that it has no lease", || {
        let status = Baton::status(lab, here)?.context("the owner's agent does not respond")?;
        Ok(status["voters"][1 - owner]["holds_lease"] == false)
    })?;
    let move_command = Baton::build_command(lab, here, &["move", "--no-drain", GROUP, &target.name])?.spawn()?;
    // Give the request time to arrive.
    thread::sleep(Duration::from_millis(100));
    lab.network_faults().heal()?;
    ensure!(move_command.wait_with_output()?.status.success(), "the move was refused");
    wait_until_serving(&scene, 1 - owner)
}
