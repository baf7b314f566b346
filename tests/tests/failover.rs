//! Tests the faults that Baton must survive, with real agents on the real kernel. The service must
//! recover, and two nodes must never serve at the same time.
//!
//! These tests do not measure speed; the benchmarks do. They wait for conditions with generous
//! timeouts, and the lease is long enough that a stall of the test machine does not affect the
//! result.

use std::{thread, time::Duration};

use anyhow::{Context, Result, anyhow, ensure};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, GROUP, Profile},
    burn::Burners,
    lock::Exclusive,
    scene::Scene,
    stall::repeat_if_stalled,
    topology::{CLIENT_NETWORK, Spec, VIP4, VIP6},
    trial::{self, Expectation, Fault, Outcome, TrialOptions},
    wait,
};

const TIMEOUT: Duration = Duration::from_secs(60);
const MILLISECOND: u64 = 1_000_000;
const STEADY_WINDOW: u64 = 50 * MILLISECOND;
/// This lease outlasts the stalls of a busy machine, so only the injected fault causes a failover.
const LONG_LEASE: Duration = Duration::from_secs(1);

fn scene(name: &str) -> Result<Scene> {
    scene_with(name, LONG_LEASE)
}

fn scene_with(name: &str, lease: Duration) -> Result<Scene> {
    let profile = Profile::custom(Duration::from_millis(20), lease);
    let baton = Baton::new(profile).with_drain_timeout(2);
    let scene = Scene::builder(Spec::standard(name))?.dual_stack().start(Box::new(baton))?;
    Ok(scene)
}

/// Runs a trial, and checks that it ends as the fault expects, without overlap.
fn survive(scene: &mut Scene, fault: Fault) -> Result<Outcome> {
    let outcome = trial::run(scene, fault, TrialOptions { steady_timeout: TIMEOUT, ..TrialOptions::default() })?;
    eprintln!(
        "{}: gap {:.1} ms, {} probes lost, stall {:.1} ms",
        fault.name(),
        outcome.gap_ns as f64 / 1e6,
        outcome.lost,
        outcome.stall_ns as f64 / 1e6
    );
    let after = outcome.after.with_context(|| format!("no node served after `{}`: {outcome:?}", fault.name()))?;
    match fault.expectation() {
        Expectation::Moves => ensure!(after != outcome.before, "the owner did not change: {outcome:?}"),
        Expectation::Stays => ensure!(after == outcome.before, "the owner changed unnecessarily: {outcome:?}"),
        Expectation::Serves => {}
    }
    Ok(outcome)
}

/// Locks the lab and runs one fault. Returns the recovered scene for further checks.
fn run_fault(name: &str, fault: Fault) -> Result<(Exclusive, Scene, Outcome)> {
    let lock = Exclusive::take()?;
    // A hung agent is detected only after eight leases, so use a shorter lease.
    let lease = if fault == Fault::Hang { Duration::from_millis(400) } else { LONG_LEASE };
    let mut scene = scene_with(name, lease)?;
    let outcome = survive(&mut scene, fault)?;
    Ok((lock, scene, outcome))
}

/// Runs one fault without further checks.
fn assert_survives(name: &str, fault: Fault) -> Result<()> {
    // Bindings are dropped in reverse order, so the lock is held until the scene is gone.
    let (_lock, _scene, _outcome) = run_fault(name, fault)?;
    Ok(())
}

#[test]
fn owner_cut_off_all_links() -> Result<()> {
    let (_lock, mut scene, first) = run_fault("cut-off", Fault::CutOff)?;
    // The old owner is healthy again, but the group does not fail back.
    let epoch = scene.system.failover_count(&scene.lab)?;
    thread::sleep(Duration::from_secs(1));
    ensure!(Some(scene.wait_until_steady(TIMEOUT)?) == first.after, "the group failed back automatically");
    ensure!(scene.system.failover_count(&scene.lab)? == epoch, "the group moved without a fault");
    // Fail over in the other direction.
    let second = survive(&mut scene, Fault::CutOff)?;
    ensure!(second.after == Some(first.before));
    Ok(())
}

#[test]
fn agent_killed() -> Result<()> {
    assert_survives("sigkill", Fault::Kill)
}

#[test]
fn agent_stopped_and_continued() -> Result<()> {
    assert_survives("sigstop", Fault::Stop)
}

#[test]
fn client_link_down() -> Result<()> {
    assert_survives("front-down", Fault::ClientLinkDown)
}

#[test]
fn one_of_two_backplane_links_down() -> Result<()> {
    assert_survives("one-link", Fault::OneLink)
}

#[test]
fn owner_backplane_down_while_its_client_link_stays_up() -> Result<()> {
    assert_survives("backplane", Fault::Backplane)
}

#[test]
fn backplane_between_the_nodes_down_while_both_reach_the_arbiter() -> Result<()> {
    assert_survives("partition", Fault::Partition)
}

#[test]
fn owner_cannot_receive_heartbeats() -> Result<()> {
    assert_survives("deaf", Fault::DropInbound)
}

#[test]
fn owner_cannot_send_heartbeats() -> Result<()> {
    assert_survives("mute", Fault::DropOutbound)
}

#[test]
fn event_loop_hung_while_heartbeats_continue() -> Result<()> {
    assert_survives("wedge", Fault::Hang)
}

#[test]
fn arbiter_dead() -> Result<()> {
    assert_survives("arbiter", Fault::ArbiterDead)
}

#[test]
fn planned_move_there_and_back() -> Result<()> {
    let (_lock, mut scene, first) = run_fault("move", Fault::Move)?;
    let second = survive(&mut scene, Fault::Move)?;
    ensure!(second.after == Some(first.before));
    Ok(())
}

#[test]
fn owner_stopped_gracefully() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("sigterm")?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let agent = scene.system.process(owner).context("the owner's agent is not running")?;
    let status = agent.terminate(Duration::from_secs(20))?;
    ensure!(status.success(), "the agent did not exit cleanly: {status}\n{}", scene.system.logs());
    scene.wait_for_other_owner(owner, STEADY_WINDOW, TIMEOUT)?;
    scene.system.start(&scene.lab)?;
    scene.wait_until_steady(TIMEOUT)?;
    Ok(())
}

#[test]
fn standby_and_online() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("standby")?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let machine = scene.lab.nodes[owner].clone();
    Baton::command(&scene.lab, &machine, &["standby", &machine.name])?;
    let other = scene.wait_for_other_owner(owner, STEADY_WINDOW, TIMEOUT)?;
    Baton::command(&scene.lab, &machine, &["online", &machine.name])?;
    ensure!(scene.wait_until_steady(TIMEOUT)? == other, "the group failed back when the node came online");
    Ok(())
}

#[test]
fn healed_partition_with_the_clients_cache_pointing_at_the_loser() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("stale-cache")?;
    let loser = scene.wait_until_steady(TIMEOUT)?;
    // The client must not refresh its neighbor entry during the test.
    let client = scene.lab.client()?.clone();
    for family in ["ipv4", "ipv6"] {
        client.ns.sysctl(&format!("net/{family}/neigh/front0/base_reachable_time_ms"), "3600000")?;
    }
    client.ns.ip("neigh flush dev front0")?;
    scene.wait_until_steady(TIMEOUT)?;

    let winner = 1 - loser;
    let winner_name = scene.lab.nodes[winner].name.clone();
    let wires = scene.lab.network_faults();
    // The client is on the loser's side of the partition, so it misses the winner's announcements.
    wires.cut_between(&client.name, &winner_name, &[CLIENT_NETWORK])?;
    wires.cut_off(&scene.lab.nodes[loser].name, &scene.lab.backplanes())?;
    wait::until(TIMEOUT, "the winner to answer on the wire", || {
        Ok(scene.wire.answering(VIP4.into(), STEADY_WINDOW) == [winner])
    })?;
    ensure!(scene.probe.steady_owner(STEADY_WINDOW).is_none(), "the loser still serves the client");
    wires.heal()?;
    let served = scene.wait_for_other_owner(loser, STEADY_WINDOW, Duration::from_secs(30))?;
    ensure!(served == winner);
    scene.wait_until_steady(TIMEOUT)?;
    Ok(())
}

#[test]
fn recreated_interface_is_not_used_until_the_agent_restarts() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("front-anew")?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let ns = scene.lab.nodes[owner].ns.clone();
    // Create a new interface with the same name, as reloading the driver would. The gate stays
    // attached to the old one.
    ns.ip("link set front0 down\nlink set front0 name former0\nlink add front0 type veth peer name spare0\nlink set spare0 up\nlink set front0 up")?;
    scene.wait_for_other_owner(owner, STEADY_WINDOW, TIMEOUT)?;
    wait::until(TIMEOUT, "the agent to exit", || {
        Ok(scene.system.process(owner).is_none_or(|agent| !agent.is_running()))
    })?;
    ensure!(
        scene.system.logs().contains("re-created without the gate"),
        "the reason is not logged: {}",
        scene.system.logs()
    );
    ns.ip("link del front0\nlink set former0 name front0\nlink set front0 up")?;
    scene.system.start(&scene.lab)?;
    scene.wait_until_steady(TIMEOUT)?;
    Ok(())
}

#[test]
fn deleted_address_is_restored() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("deleted")?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    for (vip, prefix) in [(std::net::IpAddr::from(VIP4), 32), (VIP6.into(), 128)] {
        let before = scene.addresses.events().len();
        scene.lab.nodes[owner].ns.ip(&format!("address del {vip}/{prefix} dev front0"))?;
        wait::until(TIMEOUT, "the address to be restored", || {
            let events = scene.addresses.events();
            let mut new = events[before..].iter().filter(|e| e.node == owner && e.address == vip);
            Ok(new.any(|e| !e.added) && new.any(|e| e.added))
        })?;
    }
    ensure!(scene.wait_until_steady(TIMEOUT)? == owner, "a deleted address moved the group");
    Ok(())
}

#[test]
fn cpu_saturated() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let mut scene = scene("saturated")?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        let before = scene.system.failover_count(&scene.lab)?;
        let burners = Burners::start(scene.lab.dir(), &scene.lab.observer.ns, 8)?;
        let from = clock::now();
        thread::sleep(Duration::from_secs(10));
        let has_moved =
            scene.wait_until_steady(TIMEOUT)? != owner || scene.system.failover_count(&scene.lab)? != before;
        let stayed = if has_moved { Err(anyhow!("{GROUP} moved under load without a fault")) } else { Ok(()) };
        scene.stall.explain((from, clock::now()), scene.harmless_stall_ns(), stayed)?;
        survive(&mut scene, Fault::CutOff)?;
        drop(burners);
        scene.wait_until_steady(TIMEOUT)?;
        Ok(())
    })
}
