//! Verifies the observers: when a test forces two gates open, both the gate records and the wire
//! observer must report two owners.

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use baton_kernel::inspect::Inspector;
use baton_lab::{
    baton::{Baton, CLUSTER},
    force, gates,
    lock::Exclusive,
    topology::{VIP4, VIP6},
    wait,
};

use super::{MILLISECOND, STEADY_WINDOW, TIMEOUT, default_agents, scene};

/// A lease that is far longer than the test.
const LEASE_NS: u64 = 600_000 * MILLISECOND;

#[test]
fn two_gates_that_are_forced_open_are_seen_by_the_gates_and_on_the_wire() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("two-gates", default_agents())?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let standby = 1 - owner;

    scene.check_safety()?;
    scene.claimants = baton_lab::safety::Claimants::Any;
    // Paused agents no longer update their gates, and the owner's lease expires without heartbeats.
    scene.system.pause(standby)?;
    scene.system.pause(owner)?;
    wait::until(TIMEOUT, "the gate to close when the lease expires", || {
        Ok(scene.wire.answering(VIP4.into(), STEADY_WINDOW).is_empty())
    })?;
    let machine = &scene.lab.nodes[owner];
    let inspector = Inspector::for_node(&Baton::bpffs(&scene.lab, machine), CLUSTER, &machine.name)?;
    let gate = inspector.gate(gates::SLOT).context("the group has no gate")?;
    ensure!(gate.is_owner(), "only the lease should have closed the paused owner's gate: {gate:?}");

    let forced = clock::now();
    for node in [owner, standby] {
        force::open_gate(&scene.lab, &scene.lab.nodes[node], gates::SLOT, gate.epoch, forced + LEASE_NS)?;
    }
    // The owner still has its addresses, so add them only on the standby.
    let add = format!("address add {VIP4}/24 dev front0\naddress add {VIP6}/64 dev front0 nodad");
    scene.lab.nodes[standby].ns.ip(&add)?;
    for vip in [VIP4.into(), VIP6.into()] {
        wait::until(TIMEOUT, "both nodes to answer", || Ok(scene.wire.answering(vip, STEADY_WINDOW) == [0, 1]))?;
    }
    // Either node serves the client, depending on the client's neighbor entry.
    let client = scene.lab.client()?.clone();
    for node in [standby, owner, standby, owner] {
        let mac = scene.lab.nodes[node].client_mac.map(|b| format!("{b:02x}")).join(":");
        client.ns.ip(&format!("neigh replace {VIP4} lladdr {mac} dev front0 nud permanent"))?;
        wait::until(TIMEOUT, "the client's probes to reach the node", || {
            Ok(scene.probe.steady_owner(STEADY_WINDOW).map(usize::from) == Some(node))
        })?;
    }

    let seen = scene.overlap(forced, clock::now())?;
    ensure!(seen.kernel_ns.is_some_and(|ns| ns > STEADY_WINDOW), "the gates missed two owners: {seen:?}");
    ensure!(seen.wire_ns > STEADY_WINDOW, "the wire observer missed two owners: {seen:?}");
    ensure!(seen.ns() == seen.kernel_ns.unwrap_or(0), "the overlap must come from the gate records");
    ensure!(!seen.conflicts.is_empty());
    Ok(())
}
