//! Tests changes of membership and lease duration in a serving cluster.

use std::{fs, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, GROUP, Profile},
    lock::Exclusive,
    scene::Scene,
    stall::repeat_if_stalled,
    topology::{Machine, Spec},
    trial::Fault,
    wait,
};
use serde_json::Value;

use super::{MILLISECOND, TIMEOUT, default_agents, fail_over, scene};

/// The lease of the lab's agents before and after the change.
const LEASES: [&str; 2] = ["lease = \"1000ms\"", "lease = \"600ms\""];
const SHORTER_LEASE: u64 = 600 * MILLISECOND;

fn status(scene: &Scene, machine: &Machine) -> Result<Value> {
    Baton::status(&scene.lab, machine)?.context("the agent does not respond")
}

/// Runs `change` and checks that no probe is lost.
pub(super) fn assert_hitless(
    scene: &mut Scene,
    what: &str,
    change: impl FnOnce(&mut Scene) -> Result<()>,
) -> Result<()> {
    let from = clock::now();
    change(scene).with_context(|| format!("{what}; the members' logs:\n{}", scene.system.logs()))?;
    scene.ensure_no_probe_lost(what, from, clock::now()).with_context(|| scene.system.logs())
}

/// Reloads these agents and checks that clients are not affected.
pub(super) fn reload_agents(scene: &mut Scene, machines: &[Machine]) -> Result<()> {
    for machine in machines {
        assert_hitless(scene, "a restart", |scene| {
            Baton::command(&scene.lab, machine, crate::PATIENT_RESTART).map(drop)
        })?;
    }
    Ok(())
}

/// Waits until `new` has applied as many log entries as `old`.
pub(super) fn wait_for_replication(scene: &mut Scene, new: &Machine, old: &Machine) -> Result<()> {
    let replicated = wait::until(TIMEOUT, "the new member to replicate the log", || {
        let Some(new) = Baton::status(&scene.lab, new)? else { return Ok(false) };
        Ok(new["applied"].as_u64() >= status(scene, old)?["applied"].as_u64())
    });
    replicated.with_context(|| scene.system.logs())
}

/// A member that does not know the new one could not form a majority with it.
#[test]
fn a_node_is_not_added_until_every_running_member_has_reloaded() -> Result<()> {
    repeat_if_stalled(|| {
        /// The new node reports a member as unreachable only after a hold, which is about 1 s here.
        const DETECTION_TIME: Duration = Duration::from_secs(3);
        let _lock = Exclusive::take()?;
        let spec = Spec { nodes: 3, ..Spec::standard("forgotten") };
        let mut scene = Scene::new(spec, Box::new(default_agents().without("lb3")))?;
        scene.wait_until_steady(TIMEOUT)?;
        let (nodes, arbiter) =
            (scene.lab.nodes.clone(), scene.lab.voters().last().context("the lab has no arbiter")?.clone());
        let section = Baton::section(&scene.lab, &nodes[2]);
        Baton::edit(&scene.lab, |_, text| text.replacen("\n[[group]]", &format!("{section}\n[[group]]"), 1))?;
        reload_agents(&mut scene, &nodes[..2])?;
        scene.system.start(&scene.lab)?;
        wait_for_replication(&mut scene, &nodes[2], &nodes[0])?;
        thread::sleep(DETECTION_TIME);

        let add = || Baton::command(&scene.lab, &nodes[0], &["member", "add", "lb3"]);
        let refusal = add().err().context("lb3 was added")?.to_string();
        ensure!(refusal.contains("cannot add lb3: it receives no heartbeats from arb"), "{refusal}");
        Baton::command(&scene.lab, &arbiter, &["reload"])?;
        let output = add()?;
        ensure!(output.contains("the cluster has 4 voting members"), "{output}");
        Ok(())
    })
}

#[test]
fn a_dead_voter_is_replaced_and_the_lease_shortened_under_load() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let spec = Spec { nodes: 3, ..Spec::standard("voters") };
        let mut scene = Scene::new(spec, Box::new(default_agents().without("lb3")))?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        let epoch = scene.system.failover_count(&scene.lab)?;
        let (nodes, arbiter) =
            (scene.lab.nodes.clone(), scene.lab.voters().last().context("the lab has no arbiter")?.clone());
        let (section, gone) = (Baton::section(&scene.lab, &nodes[2]), Baton::section(&scene.lab, &arbiter));

        scene.system.arbiter_process().context("the arbiter is not running")?.kill()?;
        Baton::edit(&scene.lab, |machine, text| {
            let text = text.replacen("\n[[group]]", &format!("{section}\n[[group]]"), 1);
            // The arbiter's file omits the arbiter itself, so that the lab does not start it again.
            if machine.name == arbiter.name { text.replace(&gone, "") } else { text }
        })?;
        reload_agents(&mut scene, &nodes[..2])?;
        scene.system.start(&scene.lab)?;
        wait_for_replication(&mut scene, &nodes[2], &nodes[0])?;
        let listed = Baton::command(&scene.lab, &nodes[2], &["voter", "list"])?;
        ensure!(listed.contains("not a member"), "{listed}");
        // A reload must also work for a non-voting member, whose starts are not in the Raft log.
        Baton::command(&scene.lab, &nodes[2], &["restart"])?;
        assert_hitless(&mut scene, "the replacement", |scene| {
            let output = Baton::command(&scene.lab, &nodes[0], &["voter", "replace", "arb", "lb3"])?;
            ensure!(
                output.contains("lb3 is now a voting member") && output.contains("the cluster has 3 voting members"),
                "{output}"
            );
            Ok(())
        })?;

        Baton::edit(&scene.lab, |_, text| text.replace(&gone, "").replace(LEASES[0], LEASES[1]))?;
        reload_agents(&mut scene, &nodes)?;
        assert_hitless(&mut scene, "the shorter lease", |scene| {
            wait::until(TIMEOUT, "the shorter lease", || {
                let all: Vec<Value> = nodes.iter().map(|node| status(scene, node)).collect::<Result<_>>()?;
                Ok(all.iter().all(|s| s["lease_ns"] == SHORTER_LEASE && s["changing"] == false))
            })
        })?;
        ensure!(
            scene.wait_until_steady(TIMEOUT)? == owner && scene.system.failover_count(&scene.lab)? == epoch,
            "the owner changed"
        );
        // Reload an owner that was added later, whose log begins before it was a member.
        Baton::command(&scene.lab, &nodes[2], &["move", GROUP, "lb3"])?;
        ensure!(scene.wait_until_steady(TIMEOUT)? == 2);
        reload_agents(&mut scene, &nodes[2..])?;
        ensure!(scene.wait_until_steady(TIMEOUT)? == 2, "the owner changed");
        // If the dead arbiter still voted, one more failure would stop the service.
        fail_over(&mut scene, Fault::Kill)?;
        fail_over(&mut scene, Fault::CutOff)?;
        Ok(())
    })
}

/// Follows docs/operations/replace-a-failed-node.md after a disk was wiped.
#[test]
fn member_with_a_wiped_disk_rejoins_under_a_new_id() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        // With one member missing, the lease depends on a single peer. It must outlast that peer's
        // reload on a busy machine.
        let long_lease = Profile::custom(Duration::from_millis(20), Duration::from_secs(3));
        let mut scene = scene("wiped", Baton::new(long_lease))?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        let (survivor, wiped) = (scene.lab.nodes[owner].clone(), scene.lab.nodes[1 - owner].clone());
        let arbiter = scene.lab.voters().last().context("the lab has no arbiter")?.clone();
        // An empty data directory starts at incarnation 1 again, so advance beyond that first.
        Baton::command(&scene.lab, &wiped, &["restart"])?;
        scene.system.kill(1 - owner)?;
        fs::remove_dir_all(Baton::data_dir(&scene.lab, &wiped))?;
        scene.system.start(&scene.lab)?;
        let refusal = "The disk was wiped or replaced";
        let refused = wait::until(TIMEOUT, "a refusal", || Ok(scene.system.logs().contains(refusal)));
        refused.with_context(|| scene.system.logs())?;
        scene.system.kill(1 - owner)?;

        // The old ID keeps its vote for now, under an unused name and unused addresses.
        let section = Baton::section(&scene.lab, &wiped);
        let mut lost = section.replace(&format!("name = \"{}\"", wiped.name), "name = \"lost\"");
        for (number, address) in wiped.backplane.iter().enumerate() {
            lost = lost.replace(&format!("\"{address}\""), &format!("\"10.99.{number}.1\""));
        }
        let new = section.replace(&format!("id = {}\n", wiped.id), "id = 7\n");
        Baton::edit(&scene.lab, |_, text| text.replace(&section, &format!("{lost}{new}")))?;
        reload_agents(&mut scene, &[survivor.clone(), arbiter.clone()])?;
        scene.system.start(&scene.lab)?;
        wait_for_replication(&mut scene, &wiped, &survivor)?;
        assert_hitless(&mut scene, "the replacement", |scene| {
            let output = Baton::command(&scene.lab, &survivor, &["voter", "replace", "lost", &wiped.name])?;
            ensure!(
                output.contains("lost is no longer a voting member")
                    && output.contains("the cluster has 3 voting members"),
                "{output}"
            );
            Ok(())
        })?;
        Baton::edit(&scene.lab, |_, text| text.replace(&lost, ""))?;
        reload_agents(&mut scene, &[survivor, wiped, arbiter])?;
        ensure!(scene.wait_until_steady(TIMEOUT)? == owner, "the owner changed");
        fail_over(&mut scene, Fault::Kill)?;
        Ok(())
    })
}
