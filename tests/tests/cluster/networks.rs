//! Backplanes that are full of storage traffic, that lose packets, and that are dead.

use std::{
    net::{Ipv4Addr, UdpSocket},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, Profile},
    gates,
    lock::Exclusive,
    netns::NetNs,
    saturation::Saturated,
    scene::Scene,
    topology::{Lab, Machine, Spec},
    trial::Fault,
    wait,
};

use super::{LIMIT, MILLISECOND, fail_over, scene, usual, voters::unnoticed};

/// Longer than a busy machine stands still, and shorter than the queues of full links.
const LEASE: Duration = Duration::from_millis(400);
/// Many leases.
const LASTS: Duration = Duration::from_secs(5);

/// How long a datagram without priority takes from one machine to the other; `None` if it was dropped.
fn delay(from: &Machine, to: &Machine) -> Result<Option<Duration>> {
    let socket = |ns: &NetNs, address: Ipv4Addr| ns.run(move || UdpSocket::bind((address, 0)))?.context("a socket");
    let (sender, receiver) = (socket(&from.ns, from.backplane[0])?, socket(&to.ns, to.backplane[0])?);
    receiver.set_read_timeout(Some(Duration::from_secs(5)))?;
    let began = Instant::now();
    sender.send_to(&[1], receiver.local_addr()?)?;
    Ok(receiver.recv(&mut [0; 8]).is_ok().then(|| began.elapsed()))
}

/// The owner serves on for a while, and no client loses an answer.
fn goes_on(scene: &mut Scene, owner: usize, epoch: u64) -> Result<()> {
    unnoticed(scene, "the state of the backplane", |_| {
        thread::sleep(LASTS);
        Ok(())
    })?;
    ensure!(scene.steady(LIMIT)? == owner && scene.system.takeovers(&scene.lab)? == epoch, "the owner changed");
    Ok(())
}

#[test]
fn a_backplane_full_of_storage_traffic_costs_no_lease() -> Result<()> {
    let _one = Exclusive::take()?;
    let agents = Baton::new(Profile::custom(Duration::from_millis(20), LEASE), gates::INSPECT);
    let mut scene = scene("saturated", agents)?;
    let owner = scene.steady(LIMIT)?;
    let epoch = scene.system.takeovers(&scene.lab)?;
    let machines: Vec<Machine> = scene.lab.voters().cloned().collect();
    let storage = Saturated::start(&scene.lab)?;
    wait::until(LIMIT, "queues longer than a lease", || {
        Ok(delay(&machines[0], &machines[1])?.is_none_or(|d| d > LEASE))
    })?;

    goes_on(&mut scene, owner, epoch)?;
    fail_over(&mut scene, Fault::Kill)?;
    drop(storage);
    Ok(())
}

#[test]
fn a_dead_backplane_is_survived_where_the_front_carries_heartbeats() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut lab = Lab::new(Spec { arbiter_asks: true, ..Spec::usual("front-beats") })?;
    for machine in lab.nodes.iter_mut().chain(&mut lab.arbiter) {
        let (front, _) = machine.front.context("every voter stands on the front")?;
        machine.backplane.push(front);
    }
    let mut scene = Scene::around(lab, Box::new(usual()), MILLISECOND)?;
    let owner = scene.steady(LIMIT)?;
    let epoch = scene.system.takeovers(&scene.lab)?;
    for machine in scene.lab.voters() {
        scene.lab.wires().cut_off(&machine.name, &scene.lab.backplanes())?;
    }
    goes_on(&mut scene, owner, epoch)?;
    fail_over(&mut scene, Fault::Kill)?;
    Ok(())
}

#[test]
fn a_link_that_loses_heartbeats_is_said_and_steered_packets_take_another() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = scene("lossy", usual())?;
    let owner = scene.steady(LIMIT)?;
    let (node, other) = (scene.lab.nodes[owner].clone(), scene.lab.nodes[1 - owner].name.clone());
    // `None`: the agent gives no answer.
    let warned = |scene: &Scene| -> Result<Option<bool>> {
        let Some(status) = Baton::status(&scene.lab, &node)? else { return Ok(None) };
        let warnings = status["warnings"].as_array().context("the status has warnings")?;
        let about = format!("backplane link bp0 to {other} is losing ");
        Ok(Some(warnings.iter().filter_map(|w| w.as_str()).any(|w| w.starts_with(&about))))
    };
    // The agent tells each change of the way, by its own address there.
    let steered_by = |scene: &mut Scene| -> Result<Option<usize>> {
        let output = scene.system.process(owner).context("the owner's agent runs")?.output();
        let last = output.lines().rfind(|line| line.contains("connection forwarding available"));
        let last = last.context("packets can be steered")?;
        Ok(node.backplane.iter().position(|address| last.trim_end().ends_with(&format!("source={address}"))))
    };
    ensure!(
        warned(&scene)? == Some(false) && steered_by(&mut scene)? == Some(0),
        "the first link is well and carries steered packets"
    );

    // All that comes arrives: only the answers that lack tell of it.
    scene.lab.wires().lose_some_sent(&node.name, "bp0", 10)?;
    wait::until(LIMIT, "the loss to be told", || Ok(warned(&scene)? == Some(true)))?;
    wait::until(LIMIT, "the other link to be taken", || Ok(steered_by(&mut scene)? == Some(1)))?;
    ensure!(scene.steady(LIMIT)? == owner, "the owner changed");
    scene.lab.wires().heal()?;
    wait::until(LIMIT, "the first link to be well", || {
        Ok(warned(&scene)? == Some(false) && steered_by(&mut scene)? == Some(0))
    })?;
    Ok(())
}

#[test]
fn a_backplane_interface_that_is_recreated_is_used_without_a_restart() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = scene("replugged", usual())?;
    let owner = scene.steady(LIMIT)?;
    let epoch = scene.system.takeovers(&scene.lab)?;
    let (node, other) = (scene.lab.nodes[owner].clone(), scene.lab.nodes[1 - owner].clone());
    // One link after the other, so that in the end only re-created interfaces carry heartbeats.
    for (machine, backplane) in [(&node, 0), (&node, 1), (&other, 0), (&other, 1)] {
        scene.lab.wires().replug(machine, backplane)?;
        // The link counts as up for another hold after it has been removed.
        std::thread::sleep(Duration::from_millis(1_500));
        wait::until(LIMIT, "all links to be up", || {
            let status = Baton::status(&scene.lab, machine)?.context("the agent has exited")?;
            let mut links =
                status["voters"].as_array().into_iter().flatten().flat_map(|voter| voter["links"].as_array()).flatten();
            Ok(links.all(|link| link["up"] == true))
        })?;
    }
    goes_on(&mut scene, owner, epoch)?;
    let moved = Baton::move_group(&scene.lab, &node, &[baton_lab::baton::GROUP, &other.name])?;
    ensure!(!moved.contains("without draining"), "packets are steered over the new interfaces: {moved}");
    fail_over(&mut scene, Fault::Kill)?;
    Ok(())
}
