//! The variants of the shipped BGP configurations, and faults of the sessions.

use std::{fs, thread, time::Duration};

use anyhow::{Context as _, Result, ensure};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    routed::{self, Daemon, Fabric, Routing, Sessions},
    scene::Scene,
    stall::repeat_if_stalled,
    topology::{CLIENT_NETWORK, Spec},
    trial::Fault,
    wait,
};
use rustix::process::Signal;

use super::{
    TIMEOUT, agents, group_state,
    routed::{SERVED_NS, routed, start, wait_for_other},
};

fn with_each_daemon(scenario: impl Fn(Daemon) -> Result<()>) -> Result<()> {
    [Daemon::Bird, Daemon::Frr].into_iter().try_for_each(|daemon| {
        repeat_if_stalled(|| {
            let _lock = Exclusive::take()?;
            scenario(daemon)
        })
        .with_context(|| format!("with {daemon:?}"))
    })
}

fn fabric(scene: &mut Scene) -> Result<&mut Fabric> {
    scene.lab.fabric.as_mut().context("the lab is not routed")
}

fn wait_for_sessions(scene: &Scene, node: usize, count: usize) -> Result<()> {
    Baton::wait_for_status(&scene.lab, &scene.lab.nodes[node], "the sessions", |status| {
        status.to_string().matches("\"Established\"").count() >= count
    })
}

fn move_away(scene: &Scene, owner: usize) -> Result<String> {
    let lab = &scene.lab;
    Baton::move_group(lab, &lab.nodes[owner], GROUP, &lab.nodes[1 - owner].name, &["--no-drain"])
}

fn moves_and_fails_over(routing: Routing, spec: Spec, agents: Baton) -> Result<()> {
    let (mut scene, first) = start(routed(routing, spec)?, agents)?;
    move_away(&scene, first)?;
    let second = wait_for_other(&scene, first, &[])?;
    Fault::CutOff.apply(&mut scene, second)?;
    scene.system.kill(second)?;
    scene.wait_for_other_owner(second, SERVED_NS, TIMEOUT)?;
    wait_for_other(&scene, second, &[]).map(drop)
}

// Support: networks, real: BGP with route reflectors (iBGP)
// Tested: Switchover and failover, with BIRD and FRR.
#[test]
fn route_reflectors_follow_the_owner() -> Result<()> {
    with_each_daemon(|daemon| {
        moves_and_fails_over(
            Routing { sessions: Sessions::Ibgp, ..Routing::leaf_spine(daemon) },
            Spec::standard("ibgp"),
            agents(),
        )
    })
}

// Support: networks, real: BGP with BFD
// Tested: Switchover and failover behind one router, with BIRD and FRR.
#[test]
fn routers_with_bfd_follow_the_owner() -> Result<()> {
    with_each_daemon(|daemon| {
        moves_and_fails_over(
            Routing { sessions: Sessions::Bfd, ..Routing::one_router(daemon) },
            Spec::standard("bfd"),
            agents(),
        )
    })
}

#[test]
fn routers_follow_the_owner_in_a_pair() -> Result<()> {
    with_each_daemon(|daemon| {
        let spec = Spec { arbiter: false, ..Spec::standard("routed-pair") };
        moves_and_fails_over(Routing::one_router(daemon), spec, agents().two_nodes())
    })
}

// Support: networks, real: BGP with unnumbered sessions
// Tested: A second uplink replaces the first, with BIRD and FRR.
#[test]
fn an_unnumbered_second_uplink_replaces_the_first() -> Result<()> {
    with_each_daemon(|daemon| {
        let routing = Routing { sessions: Sessions::SecondUplink, ..Routing::one_router(daemon) };
        let (mut scene, owner) = start(routed(routing, Spec::standard("uplinks"))?, agents())?;
        (0..2).try_for_each(|node| wait_for_sessions(&scene, node, 3))?;
        let epoch = scene.system.failover_count(&scene.lab)?;
        fabric(&mut scene)?.leaves[0].ns.ip("link set front0 down\n")?;
        scene.lab.nodes.iter().try_for_each(|node| scene.lab.network_faults().link_down(&node.name, CLIENT_NETWORK))?;
        thread::sleep(Duration::from_secs(3));
        wait_for_other(&scene, 1 - owner, &[]).with_context(|| scene.system.logs())?;
        ensure!(scene.system.failover_count(&scene.lab)? == epoch, "the group has moved");
        move_away(&scene, owner)?;
        wait_for_other(&scene, owner, &[]).map(drop)
    })
}

/// Checks that the owner keeps the group and answers every probe during a fault.
fn goes_unnoticed(daemon: Daemon, fault: impl Fn(&mut Scene, usize) -> Result<()>) -> Result<()> {
    let (mut scene, owner) = start(routed(Routing::one_router(daemon), Spec::standard("graceful"))?, agents())?;
    wait_for_sessions(&scene, owner, 2)?;
    wait_for_other(&scene, 1 - owner, &[])?;
    let (from, epoch) = (clock::now(), scene.system.failover_count(&scene.lab)?);
    fault(&mut scene, owner)?;
    thread::sleep(Duration::from_secs(5));
    scene.ensure_no_probe_lost("the restart", from, clock::now() - SERVED_NS).with_context(|| scene.system.logs())?;
    ensure!(scene.system.failover_count(&scene.lab)? == epoch, "the group has moved");
    Ok(())
}

#[test]
fn a_graceful_restart_of_the_owners_daemon_goes_unnoticed() -> Result<()> {
    with_each_daemon(|daemon| {
        goes_unnoticed(daemon, |scene, owner| {
            fabric(scene)?.node_daemons[owner].kill()?;
            thread::sleep(Duration::from_secs(2));
            routed::restart_daemon(&mut scene.lab, owner)?;
            wait_for_sessions(scene, owner, 2)
        })
    })
}

#[test]
fn a_router_that_forwards_without_its_daemon_goes_unnoticed() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        goes_unnoticed(Daemon::Bird, |scene, _| fabric(scene)?.leaf_daemons[0].kill())
    })
}

#[test]
fn a_move_to_a_node_whose_route_is_filtered_is_undone() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let (mut scene, owner) =
            start(routed(Routing::leaf_spine(Daemon::Bird), Spec::standard("filtered"))?, agents())?;
        let leaf = fabric(&mut scene)?.leaves[1 - owner].name.clone();
        let file = routed::dir(scene.lab.dir(), &leaf).join("bird.conf");
        // The sessions with the node come first.
        fs::write(&file, fs::read_to_string(&file)?.replacen("import all", "import none", 2))?;
        fabric(&mut scene)?.leaf_daemons[1 - owner].signal(Signal::HUP)?;
        wait_for_other(&scene, 1 - owner, &[])?;

        let from = clock::now();
        let result = move_away(&scene, owner);
        ensure!(result.is_err(), "{result:?}");
        wait_for_other(&scene, 1 - owner, &[])?;
        wait::until(TIMEOUT, "the group to be serving", || {
            Ok(group_state(&scene.lab, &scene.lab.nodes[owner])? == "serving")
        })?;
        scene.ensure_no_probe_lost("the move", from, clock::now() - SERVED_NS).with_context(|| scene.system.logs())
    })
}
