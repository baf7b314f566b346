//! A node of a network pair whose partner is away.

use std::{fs, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use baton_lab::{baton::Baton, chaos::pair::lose_memory, safety::Claimants, scene::Scene, trial::Fault};

use super::{with_agents, with_pair};
use crate::{
    QUIET_PERIOD, TIMEOUT, assert_keeps_serving, assert_not_served,
    membership::assert_hitless,
    pair::{restart_and_rejoin, wait_until_alone},
    wait_for_events, wait_for_warning, wait_until_serving,
};

/// Shorter than a whole extension, and several times the wait for an objection.
const SHORT_WAIT_MAX: Duration = Duration::from_secs(3);

fn power_off(scene: &mut Scene, node: usize) -> Result<()> {
    Fault::CutOff.apply(scene, node)?;
    lose_memory(scene, node)
}

fn confirm_off(scene: &Scene, survivor: usize, options: &[&str]) -> Result<String> {
    let nodes = &scene.lab.nodes;
    Baton::command(&scene.lab, &nodes[survivor], &[&["fence", "confirm", &nodes[1 - survivor].name], options].concat())
}

#[test]
fn no_lapse_needs_a_long_wait() -> Result<()> {
    with_pair(|scene, owner| {
        let standby = scene.lab.nodes[1 - owner].name.clone();
        for absence_ms in [500, 10_000] {
            scene.lab.network_faults().silence_gateway(&scene.lab)?;
            power_off(scene, 1 - owner)?;
            thread::sleep(Duration::from_millis(absence_ms));
            let returned = clock::now();
            ensure!(scene.probe.first_response(returned - 200_000_000).is_none(), "the node served without a target");
            scene.lab.network_faults().replace(|faults| faults.cut_off(&standby, &scene.lab.networks()))?;
            scene.wait_for_other_owner(1 - owner, crate::STEADY_WINDOW, SHORT_WAIT_MAX)?;
            thread::sleep(2 * QUIET_PERIOD);
        }
        scene.system.kill(owner)?;
        scene.system.start(&scene.lab)?;
        wait_until_alone(scene, owner)?;
        scene.wait_for_other_owner(1 - owner, crate::STEADY_WINDOW, SHORT_WAIT_MAX).map(drop)
    })
}

#[test]
fn a_slow_reload_costs_nothing() -> Result<()> {
    with_pair(|scene, owner| {
        power_off(scene, 1 - owner)?;
        wait_until_alone(scene, owner)?;
        assert_hitless(scene, "a slow reload", |scene| {
            let mut reload =
                Baton::build_command(&scene.lab, &scene.lab.nodes[owner], &["reload", "--exit"])?.spawn()?;
            baton_lab::wait::until(TIMEOUT, "the agent to exit", || {
                Ok(scene.system.process(owner).is_none_or(|agent| !agent.is_running()))
            })?;
            thread::sleep(Duration::from_secs(4));
            scene.system.start(&scene.lab)?;
            ensure!(reload.wait()?.success(), "the reload failed");
            assert_keeps_serving(scene, owner, QUIET_PERIOD)
        })
    })
}

#[test]
fn without_a_target_a_clean_stop_costs_nothing_and_a_crash_needs_one_command() -> Result<()> {
    with_pair(|scene, owner| {
        let (machine, standby) = (scene.lab.nodes[owner].clone(), scene.lab.nodes[1 - owner].clone());
        scene.lab.network_faults().silence_gateway(&scene.lab)?;
        wait_for_warning(scene, &standby, "no probe target answers")?;
        assert_hitless(scene, "the reboot of the standby", |scene| {
            scene.system.process(1 - owner).context("the agent is not running")?.terminate(TIMEOUT)?;
            // The standby boots where only it reaches the gateway, and must keep its promise.
            scene
                .lab
                .network_faults()
                .replace(|faults| faults.cut_between(&machine.name, &standby.name, &scene.lab.networks()))?;
            scene.system.start(&scene.lab)?;
            wait_for_warning(scene, &standby, "may be serving without a probe target")?;
            thread::sleep(2 * QUIET_PERIOD);
            scene.lab.network_faults().replace(|faults| faults.silence_gateway(&scene.lab))?;
            thread::sleep(QUIET_PERIOD);
            restart_and_rejoin(scene, owner)
        })?;
        power_off(scene, 1 - owner)?;
        assert_not_served(scene)?;
        wait_for_warning(scene, &machine, &format!("`baton fence confirm {}`", standby.name))?;
        confirm_off(scene, owner, &[])?;
        wait_until_serving(scene, owner)?;
        crate::membership::reload_agents(scene, &[machine])?;
        assert_keeps_serving(scene, owner, 2 * QUIET_PERIOD)
    })
}

#[test]
fn the_last_machine_serves_without_its_log_and_the_other_joins_it_later() -> Result<()> {
    with_pair(|scene, owner| {
        // The new cluster counts its epochs from the beginning.
        scene.claimants = Claimants::Any;
        let machine = scene.lab.nodes[owner].clone();
        power_off(scene, 1 - owner)?;
        lose_memory(scene, owner)?;
        fs::remove_dir_all(Baton::data_dir(&scene.lab, &machine))?;
        scene.system.start(&scene.lab)?;
        assert_not_served(scene)?;
        let refusal = confirm_off(scene, owner, &[]).err().context("the cluster was created without `--forget`")?;
        ensure!(format!("{refusal:#}").contains("--forget`"), "{refusal:#}");
        confirm_off(scene, owner, &["--forget"])?;
        wait_until_serving(scene, owner)?;
        assert_hitless(scene, "the return of the old log", |scene| {
            scene.lab.network_faults().heal()?;
            restart_and_rejoin(scene, owner)
        })?;
        wait_for_events(scene, 1 - owner, &["Raft log set aside"])?;
        crate::fail_over(scene, Fault::CutOff)?;
        ensure!(scene.overlap(scene.began(), clock::now())?.wire_ns == 0, "both nodes have answered");
        Ok(())
    })
}

#[test]
fn a_stranger_blocks_a_takeover_only_where_beacons_do_not_pass() -> Result<()> {
    let second = [192, 0, 2, 177].into();
    let agents = |agents: Baton| agents.with_vips(vec![second, baton_lab::topology::VIP4.into()]);
    with_agents(agents, |scene, owner| {
        scene.lab.observer.ns.ip(&format!("address add {second}/24 dev front0"))?;
        crate::fail_over(scene, Fault::CutOff)?;

        let standby = scene.lab.nodes[owner].clone();
        super::drop_beacons(scene, owner)?;
        wait_for_warning(scene, &standby, "does not carry the beacons")?;
        let status =
            Baton::command(&scene.lab, &standby, &["status", "-v"]).unwrap_or_else(|error| format!("{error:#}"));
        ensure!(!status.contains("Failover: after") && !status.contains("takes over after"), "{status}");
        power_off(scene, 1 - owner)?;
        wait_for_warning(scene, &standby, &format!("another machine answers for a VIP ({second} at 02:"))?;
        confirm_off(scene, owner, &[])?;
        wait_until_serving(scene, owner)
    })
}
