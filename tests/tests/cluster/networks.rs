//! Tests backplanes that are saturated by storage traffic, lose packets or fail.

use std::{
    net::{Ipv4Addr, UdpSocket},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, Profile},
    lock::Exclusive,
    netns::NetNs,
    saturation::Saturated,
    scene::Scene,
    stall::repeat_if_stalled,
    topology::{Machine, Spec},
    trial::Fault,
    wait,
};

use super::{TIMEOUT, default_agents, fail_over, membership::assert_hitless, scene};

/// The lease is longer than the stalls of a busy machine, and shorter than the queuing delay of a
/// saturated link.
const LEASE: Duration = Duration::from_millis(400);
/// The fault lasts for many leases.
const FAULT_DURATION: Duration = Duration::from_secs(5);

/// Measures the one-way delay of a datagram without priority. Returns `None` if it was dropped.
fn delay(from: &Machine, to: &Machine) -> Result<Option<Duration>> {
    let socket =
        |ns: &NetNs, address: Ipv4Addr| ns.run(move || UdpSocket::bind((address, 0)))?.context("cannot bind a socket");
    let (sender, receiver) = (socket(&from.ns, from.backplane[0])?, socket(&to.ns, to.backplane[0])?);
    receiver.set_read_timeout(Some(Duration::from_secs(5)))?;
    let began = Instant::now();
    sender.send_to(&[1], receiver.local_addr()?)?;
    Ok(receiver.recv(&mut [0; 8]).is_ok().then(|| began.elapsed()))
}

/// Checks that the owner keeps serving for [`FAULT_DURATION`] and that no probe is lost.
fn assert_owner_keeps_serving(scene: &mut Scene, owner: usize, epoch: u64) -> Result<()> {
    assert_hitless(scene, "the backplane fault", |_| {
        thread::sleep(FAULT_DURATION);
        Ok(())
    })?;
    ensure!(
        scene.wait_until_steady(TIMEOUT)? == owner && scene.system.failover_count(&scene.lab)? == epoch,
        "the owner changed"
    );
    Ok(())
}

#[test]
fn saturated_backplane_does_not_expire_the_lease() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let agents = Baton::new(Profile::custom(Duration::from_millis(20), LEASE));
        let mut scene = scene("saturated", agents)?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        let epoch = scene.system.failover_count(&scene.lab)?;
        let machines: Vec<Machine> = scene.lab.voters().cloned().collect();
        let storage = Saturated::start(&scene.lab)?;
        wait::until(TIMEOUT, "queues longer than a lease", || {
            Ok(delay(&machines[0], &machines[1])?.is_none_or(|d| d > LEASE))
        })?;

        assert_owner_keeps_serving(&mut scene, owner, epoch)?;
        fail_over(&mut scene, Fault::Kill)?;
        drop(storage);
        Ok(())
    })
}

#[test]
fn heartbeats_on_the_client_network_survive_a_backplane_failure() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let mut builder = Scene::builder(Spec { arbiter_probes: true, ..Spec::standard("front-beats") })?;
        for machine in builder.lab.nodes.iter_mut().chain(&mut builder.lab.arbiter) {
            let (front, _) = machine.client_addresses.context("a member has no client interface")?;
            machine.backplane.push(front);
        }
        let mut scene = builder.start(Box::new(default_agents()))?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        let epoch = scene.system.failover_count(&scene.lab)?;
        for machine in scene.lab.voters() {
            scene.lab.network_faults().cut_off(&machine.name, &scene.lab.backplanes())?;
        }
        assert_owner_keeps_serving(&mut scene, owner, epoch)?;
        fail_over(&mut scene, Fault::Kill)?;
        Ok(())
    })
}

#[test]
fn lossy_link_is_reported_and_steering_uses_another_link() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("lossy", default_agents())?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let (node, other) = (scene.lab.nodes[owner].clone(), scene.lab.nodes[1 - owner].name.clone());
    // Returns `None` if the agent does not respond.
    let warned = |scene: &Scene| -> Result<Option<bool>> {
        let Some(status) = Baton::status(&scene.lab, &node)? else { return Ok(None) };
        let warnings = status["warnings"].as_array().context("the status has no warnings field")?;
        let about = format!("backplane link bp0 to {other} is losing ");
        Ok(Some(warnings.iter().filter_map(|w| w.as_str()).any(|w| w.starts_with(&about))))
    };
    // The agent logs each change of the steering link, with its own address on that link.
    let steered_by = |scene: &mut Scene| -> Result<Option<usize>> {
        let output = scene.system.process(owner).context("the owner's agent is not running")?.output();
        let last = output.lines().rfind(|line| line.contains("connection forwarding available"));
        let last = last.context("steering is not available")?;
        Ok(node.backplane.iter().position(|address| last.trim_end().ends_with(&format!("source={address}"))))
    };
    ensure!(
        warned(&scene)? == Some(false) && steered_by(&mut scene)? == Some(0),
        "the first link should be healthy and carry steered packets"
    );

    // Only outgoing packets are lost, so the node can detect the loss only by missing
    // acknowledgments.
    scene.lab.network_faults().add_outbound_packet_loss(&node.name, "bp0", 10)?;
    wait::until(TIMEOUT, "the packet loss to be reported", || Ok(warned(&scene)? == Some(true)))?;
    wait::until(TIMEOUT, "steering to use the other link", || Ok(steered_by(&mut scene)? == Some(1)))?;
    ensure!(scene.wait_until_steady(TIMEOUT)? == owner, "the owner changed");
    scene.lab.network_faults().heal()?;
    wait::until(TIMEOUT, "the first link to recover", || {
        Ok(warned(&scene)? == Some(false) && steered_by(&mut scene)? == Some(0))
    })?;
    Ok(())
}

#[test]
fn a_backplane_interface_that_is_recreated_is_used_without_a_restart() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let mut scene = scene("replugged", default_agents())?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        let epoch = scene.system.failover_count(&scene.lab)?;
        let (node, other) = (scene.lab.nodes[owner].clone(), scene.lab.nodes[1 - owner].clone());
        // Re-create one link after the other, so that in the end only new interfaces carry heartbeats.
        for (machine, backplane) in [(&node, 0), (&node, 1), (&other, 0), (&other, 1)] {
            scene.lab.network_faults().recreate_interface(machine, backplane)?;
            // The link counts as up for another hold after it has been removed.
            std::thread::sleep(Duration::from_millis(1_500));
            wait::until(TIMEOUT, "all links to be up", || {
                let status = Baton::status(&scene.lab, machine)?.context("the agent has exited")?;
                let mut links = status["voters"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .flat_map(|voter| voter["links"].as_array())
                    .flatten();
                Ok(links.all(|link| link["up"] == true))
            })?;
        }
        assert_owner_keeps_serving(&mut scene, owner, epoch)?;
        let moved = Baton::move_group(&scene.lab, &node, baton_lab::baton::GROUP, &other.name, &[])?;
        ensure!(!moved.contains("without draining"), "packets are not steered over the new interfaces: {moved}");
        fail_over(&mut scene, Fault::Kill)?;
        Ok(())
    })
}
