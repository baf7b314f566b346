//! A firewall on the way that lets the agents' connections through, and not their heartbeats.

use anyhow::{Context, Result, ensure};
use baton_lab::{baton::Baton, lock::Exclusive};

use super::{LIMIT, hasty, scene, warned};

#[test]
fn status_and_doctor_name_the_udp_port_where_only_heartbeats_are_dropped() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = scene("firewall", hasty())?;
    scene.steady(LIMIT)?;
    let (node, arbiter) = (&scene.lab.nodes[0], scene.lab.arbiter.as_ref().context("an arbiter")?);
    scene.lab.wires().block_udp(&arbiter.name, &scene.lab.backplanes())?;
    warned(&scene, node, "arb is silent: its agent is connected, and its heartbeats do not arrive")?;
    let doctor = Baton::order(&scene.lab, node, &["doctor", "--seconds", "0"])?.output()?;
    let said = String::from_utf8_lossy(&doctor.stdout);
    ensure!(!doctor.status.success() && said.contains("a firewall drops UDP port 7420"), "{said}");
    Ok(())
}
