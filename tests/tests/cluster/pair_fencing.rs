//! Tests when a pair fences, and how an operator controls that (docs/how-to/two-node-cluster.md).

use std::{fs, thread, time::Duration};

use anyhow::{Context, Result, anyhow, ensure};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, Profile},
    disk::{Disk, FrozenFilesystem},
    lock::Exclusive,
    many_groups, power,
    scene::Scene,
    stall::repeat_if_stalled,
    topology::{Machine, Spec},
    wait,
};

use super::{
    MILLISECOND, QUIET_PERIOD, TIMEOUT, assert_keeps_serving, assert_not_served,
    liveness::wait_for_at_risk_metric,
    pair::{pair_status, restart_and_rejoin, wait_until_alone, wait_until_paired},
    wait_for_warning, wait_until_serving,
};

/// A healthy pair, with its owner first.
struct Pair {
    scene: Scene,
    owner: (usize, Machine),
    standby: (usize, Machine),
}

impl Pair {
    fn start(name: &str, gateway: bool, baton: Baton) -> Result<Self> {
        let builder = Scene::builder(Spec { arbiter: false, ..Spec::standard(name) })?;
        if gateway {
            builder.lab.add_gateway()?;
        }
        let mut scene = builder.start(Box::new(baton.two_nodes()))?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        wait_until_paired(&scene)?;
        if gateway {
            wait::until(TIMEOUT, "the standby's first probe", || {
                Ok(pair_status(&scene, 1 - owner)?["may_fence_early"] == true)
            })?;
        }
        let node = |position: usize| (position, scene.lab.nodes[position].clone());
        Ok(Self { owner: node(owner), standby: node(1 - owner), scene })
    }

    fn with_defaults(name: &str, gateway: bool) -> Result<Self> {
        Self::start(name, gateway, Baton::new(Profile::named("default")?))
    }

    fn run(&self, machine: &Machine, arguments: &[&str]) -> Result<String> {
        Baton::command(&self.scene.lab, machine, arguments)
    }

    fn cuts(&self) -> Result<Vec<String>> {
        power::fenced_nodes(&self.scene.lab)
    }

    fn cut_backplane(&self) -> Result<()> {
        self.scene.lab.network_faults().cut_off(&self.owner.1.name, &self.scene.lab.backplanes())
    }
}

#[test]
fn a_node_that_an_operator_powers_off_stays_off_until_it_runs_again() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut pair = Pair::with_defaults("pair-keep-off", false)?;
    let ((owner, node), (standby, other)) = (pair.owner.clone(), pair.standby.clone());
    pair.run(&node, &["fence", "off", &other.name, "--yes"])?;
    wait_until_alone(&pair.scene, owner)?;
    pair.run(&node, &["restart"])?;
    wait_for_warning(&pair.scene, &node, &format!("`baton fence on {}`", other.name))?;
    thread::sleep(QUIET_PERIOD);
    ensure!(!power::is_on(&pair.scene.lab, &other), "the node was powered on");

    // The operator presses the power button. After that, a fence is followed by a power-on again.
    restart_and_rejoin(&mut pair.scene, owner)?;
    wait::until(TIMEOUT, "the marker to be removed", || {
        Ok(Baton::status(&pair.scene.lab, &node)?.is_some_and(|status| status["voters"][standby]["kept_off"] == false))
    })?;
    let blocker = pair.scene.lab.dir().path().join("cannot-power-on");
    fs::write(&blocker, "")?;
    pair.scene.system.kill(standby)?;
    wait_for_warning(&pair.scene, &node, "could not be powered on")?;
    fs::remove_file(blocker)?;
    wait::until(TIMEOUT, "the power-on to be retried", || Ok(power::is_on(&pair.scene.lab, &other)))?;
    let history = pair.run(&node, &["fence", "history"])?;
    ensure!(history.matches(&format!("{} fenced {}", node.name, other.name)).count() == 2, "{history}");
    Ok(())
}

#[test]
fn a_node_that_was_declared_lost_stays_off_and_does_not_serve_if_it_boots() -> Result<()> {
    const GROUPS: usize = 20;
    let _lock = Exclusive::take()?;
    let baton = many_groups::configure(Baton::new(Profile::named("default")?), GROUPS, GROUPS + 1);
    let mut pair = Pair::start("pair-forget", false, baton)?;
    let ((lost, node), (survivor, other)) = (pair.owner.clone(), pair.standby.clone());
    // The requests for these silent groups come first, and use up the ARP budget.
    (1..GROUPS).try_for_each(|number| pair.run(&node, &["group", "stop", &format!("g{number}")]).map(drop))?;
    pair.cut_backplane()?;
    wait_until_alone(&pair.scene, lost)?;
    wait::until(TIMEOUT, "the power-on", || Ok(power::is_on(&pair.scene.lab, &other)))?;
    // An agent with many groups needs a while to exit, and would be taken for a running one.
    pair.scene.system.kill(survivor)?;
    pair.scene.system.start(&pair.scene.lab)?;
    let confirm = ["fence", "confirm", &node.name, "--forget"];
    wait_for_warning(&pair.scene, &other, "another machine answers for a VIP")?;
    ensure!(pair.run(&other, &confirm).is_err(), "the confirmation is false, and the other node serves");

    pair.run(&other, &["fence", "off", &node.name, "--yes", "--force"])?;
    wait_for_warning(&pair.scene, &other, &format!("`baton {}`", confirm.join(" ")))?;
    pair.run(&other, &confirm)?;
    wait_until_serving(&pair.scene, survivor)?;
    thread::sleep(QUIET_PERIOD);
    ensure!(!power::is_on(&pair.scene.lab, &node), "the node was powered on");

    // The operator ignores the manual. The teardown checks that there was one owner throughout.
    pair.scene.system.kill(lost)?;
    pair.scene.system.start(&pair.scene.lab)?;
    wait_for_warning(&pair.scene, &node, "another machine answers for a VIP")?;
    thread::sleep(QUIET_PERIOD);
    pair.scene.lab.network_faults().heal()?;
    wait::until(TIMEOUT, "the node to rejoin", || {
        // Its agent exits to set the overruled log aside, and systemd would restart it.
        pair.scene.system.start(&pair.scene.lab)?;
        thread::sleep(Duration::from_millis(200));
        Ok(pair_status(&pair.scene, survivor)?["alone"].is_null())
    })?;
    wait_until_serving(&pair.scene, survivor)
}

/// Checks that only the expected node is powered off. The device takes almost ten seconds, and
/// completes a request even if its sender has died.
fn assert_one_node_survives(
    name: &str,
    gateway: bool,
    fault: impl FnOnce(&Pair) -> Result<()>,
    victim_is_owner: bool,
) -> Result<()> {
    let _lock = Exclusive::take()?;
    let device =
        "\n[[fence_device]]\nname = \"power\"\nagent = \"{lab}/fence_lab\"\nplugs = { lb1 = \"lb1\", lb2 = \"lb2\" }\n";
    let baton = Baton::new(Profile::named("default")?).with_fence_devices(device);
    let pair = Pair::start(name, gateway, baton)?;
    power::set_delay(&pair.scene.lab, Duration::from_millis(9_500))?;
    fault(&pair)?;
    let (victim, survivor) = if victim_is_owner { (&pair.owner, &pair.standby) } else { (&pair.standby, &pair.owner) };
    wait_until_alone(&pair.scene, survivor.0)?;
    wait_until_serving(&pair.scene, survivor.0)?;
    ensure!(pair.cuts()? == [victim.1.name.clone()], "{:?}", pair.cuts()?);
    Ok(())
}

fn cut_off(pair: &Pair, machine: &Machine) -> Result<()> {
    pair.scene.lab.network_faults().cut_off(&machine.name, &pair.scene.lab.networks())
}

#[test]
fn with_a_gateway_only_an_owner_that_is_cut_off_loses_power() -> Result<()> {
    assert_one_node_survives("pair-owner-cut", true, |pair| cut_off(pair, &pair.owner.1), true)
}

#[test]
fn without_a_gateway_only_an_owner_that_is_cut_off_loses_power() -> Result<()> {
    assert_one_node_survives("pair-owner-quiet", false, |pair| cut_off(pair, &pair.owner.1), true)
}

#[test]
fn standby_without_the_gateway_does_not_fence_despite_neighbor_traffic() -> Result<()> {
    let fault = |pair: &Pair| {
        // The client's broadcasts still reach the standby, as those of a machine in the same rack
        // would.
        let (lab, standby) = (&pair.scene.lab, &pair.standby.1.name);
        lab.network_faults().cut_between(standby, &lab.observer.name, &["front"])?;
        lab.network_faults().cut_between(standby, &pair.owner.1.name, &lab.networks())
    };
    assert_one_node_survives("pair-standby-cut", true, fault, false)
}

#[test]
fn an_owner_whose_agent_hangs_is_replaced_and_the_status_shows_the_time_left() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut pair = Pair::with_defaults("pair-countdown", false)?;
    pair.scene.system.pause(pair.owner.0)?;
    wait_for_warning(&pair.scene, &pair.standby.1, "will be fenced in 1")?;
    wait_for_warning(&pair.scene, &pair.standby.1, &format!("`baton fence confirm {}`", pair.owner.1.name))?;
    // The expired lease makes the confirmation harmless, although the machine has power.
    let confirmed = pair.run(&pair.standby.1, &["fence", "confirm", &pair.owner.1.name]);
    confirmed.and_then(|_| wait_until_serving(&pair.scene, pair.standby.0))?;
    pair.scene.system.kill(pair.owner.0)
}

#[test]
fn a_reload_of_the_standby_does_not_postpone_the_fence() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut pair = Pair::with_defaults("pair-reload-waits", false)?;
    pair.scene.system.pause(pair.owner.0)?;
    wait_for_warning(&pair.scene, &pair.standby.1, "will be fenced in")?;
    pair.run(&pair.standby.1, &["restart", "--no-wait"])?;
    ensure!(pair.cuts()? == [pair.owner.1.name.clone()], "the agent restarted before it had fenced the owner");
    wait_until_serving(&pair.scene, pair.standby.0)
}

#[test]
fn a_group_without_a_vip_fails_over() -> Result<()> {
    let _lock = Exclusive::take()?;
    let group = "[[group]]\nname = \"guest\"\nfence = [\"device\"]\n[[group.resource]]\nname = \"up\"\nkind = \"check\"\ncommand = [\"/bin/true\"]\n";
    let mut pair = Pair::start("pair-no-vip", true, Baton::new(Profile::named("default")?).with_groups(group))?;
    let (standby, survivor) = (pair.standby.clone(), pair.owner.clone());
    let owner_of_guest = |scene: &Scene| -> Result<_> {
        let status = Baton::status(&scene.lab, &survivor.1)?.context("the agent does not respond")?;
        Ok(status["groups"][0]["owner"].as_str().map(str::to_owned))
    };
    if owner_of_guest(&pair.scene)?.as_ref() != Some(&standby.1.name) {
        Baton::move_group(&pair.scene.lab, &standby.1, "guest", &standby.1.name, &[])?;
    }
    pair.scene.system.kill(standby.0)?;
    wait::until(TIMEOUT, "the failover", || Ok(owner_of_guest(&pair.scene)?.as_ref() == Some(&survivor.1.name)))
}

#[test]
fn one_second_stall_causes_no_fence() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let mut pair = Pair::with_defaults("pair-stall", true)?;
        for node in [pair.owner.0, pair.standby.0] {
            let from = clock::now();
            pair.scene.system.process(node).context("the agent is not running")?.pause_for(Duration::from_secs(1))?;
            thread::sleep(QUIET_PERIOD);
            let cuts = pair.cuts()?;
            let unfenced = if cuts.is_empty() { Ok(()) } else { Err(anyhow!("fenced: {cuts:?}")) };
            // A stall at either end of the pause makes it longer.
            pair.scene.stall.explain((from, from + 1_200 * MILLISECOND), 100 * MILLISECOND, unfenced)?;
        }
        wait_until_serving(&pair.scene, pair.owner.0)
    })
}

#[test]
fn maintenance_mode_prevents_fencing() -> Result<()> {
    let _lock = Exclusive::take()?;
    let pair = Pair::with_defaults("pair-maintenance", false)?;
    pair.run(&pair.owner.1, &["maintenance", "on", "--node", &pair.standby.1.name])?;
    pair.cut_backplane()?;
    wait_for_warning(&pair.scene, &pair.owner.1, "maintenance mode prevents fencing")?;
    thread::sleep(QUIET_PERIOD);
    ensure!(pair.cuts()?.is_empty(), "{:?}", pair.cuts()?);
    Ok(())
}

/// Checks that a node serves beyond the time limit of its restart helper. The new agent must start within that
/// limit, which takes three seconds on a busy machine.
fn restart_and_outlast_the_helper(scene: &Scene, node: usize) -> Result<()> {
    Baton::command(&scene.lab, &scene.lab.nodes[node], &["restart", "--no-wait", "--within", "10s"])?;
    assert_keeps_serving(scene, node, Duration::from_secs(12))
}

#[test]
fn an_owner_keeps_serving_and_may_still_fence_after_reloads_with_a_dead_peer() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut pair = Pair::with_defaults("pair-reload", false)?;
    let (owner, node) = pair.owner.clone();
    power::set_broken(&pair.scene.lab, true)?;
    pair.scene.system.kill(pair.standby.0)?;
    for _ in 0..2 {
        wait_for_warning(&pair.scene, &node, "could not be fenced")?;
        restart_and_outlast_the_helper(&pair.scene, owner)?;
    }
    power::set_broken(&pair.scene.lab, false)?;
    wait_until_alone(&pair.scene, owner)?;
    wait_until_serving(&pair.scene, owner)
}

#[test]
fn an_owner_keeps_serving_after_a_reload_while_the_disk_of_its_peer_hangs() -> Result<()> {
    let _lock = Exclusive::take()?;
    let builder = Scene::builder(Spec { arbiter: false, ..Spec::standard("pair-hung-disk") })?;
    let _disks = Disk::for_raft_logs(&builder.lab)?;
    let mut scene = builder.start(Box::new(super::default_agents().two_nodes()))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    wait_until_paired(&scene)?;
    let halted = FrozenFilesystem::new(&Baton::data_dir(&scene.lab, &scene.lab.nodes[1 - owner]))?;
    restart_and_outlast_the_helper(&scene, owner)?;
    drop(halted);
    ensure!(scene.wait_until_steady(TIMEOUT)? == owner, "the owner has changed");
    Ok(())
}

#[test]
fn a_device_that_reports_a_running_node_as_off_is_reported_and_not_trusted() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut pair = Pair::with_defaults("pair-wrong-plug", true)?;
    let (owner, standby) = (pair.owner.clone(), pair.standby.clone());
    fs::write(Baton::dir(&pair.scene.lab, &owner.1).join("off"), "")?;
    let tested = pair.run(&standby.1, &["fence", "test"]).err().map(|error| error.to_string());
    ensure!(tested.as_ref().is_some_and(|error| error.contains("although")), "{tested:?}");
    pair.run(&standby.1, &["restart"])?;
    wait_for_warning(&pair.scene, &standby.1, "is running, so it is not trusted")?;
    wait_for_at_risk_metric(&pair.scene, true)?;

    pair.scene.system.pause(owner.0)?;
    wait_for_warning(&pair.scene, &standby.1, "could not be fenced")?;
    assert_not_served(&pair.scene)?;
    ensure!(pair.cuts()?.is_empty(), "the wrong machine would have lost power");
    Ok(())
}
