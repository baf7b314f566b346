//! Voters and lease change while the cluster serves.

use std::{fs, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, GROUP, Profile},
    gates,
    lock::Exclusive,
    scene::Scene,
    topology::{Machine, Spec},
    trial::Fault,
    wait,
};
use serde_json::Value;

use super::{EXCUSES, LIMIT, MILLISECOND, fail_over, restart::SETTLE, scene, usual};

/// The lease of the lab's agents, and the one that it is changed to.
const LEASES: [&str; 2] = ["lease = \"1000ms\"", "lease = \"600ms\""];
const SHORTER: u64 = 600 * MILLISECOND;

fn status(scene: &Scene, machine: &Machine) -> Result<Value> {
    Baton::status(&scene.lab, machine)?.context("the agent gives no answer")
}

/// What no client may notice.
pub(super) fn unnoticed(scene: &mut Scene, what: &str, change: impl FnOnce(&mut Scene) -> Result<()>) -> Result<()> {
    let from = clock::now();
    change(scene).with_context(|| format!("{what}; the members' logs:\n{}", scene.system.logs()))?;
    thread::sleep(SETTLE);
    let to = clock::now() - u64::try_from(SETTLE.as_nanos())?;
    let report = scene.probe.report(from, to);
    ensure!(
        report.lost == 0 || scene.stall.worst(from, to) > EXCUSES,
        "a client noticed {what}: {report:?}\n{}",
        scene.system.logs()
    );
    Ok(())
}

/// Every agent reads its configuration again.
pub(super) fn read_again(scene: &mut Scene, machines: &[Machine]) -> Result<()> {
    for machine in machines {
        unnoticed(scene, "a restart", |scene| Baton::command(&scene.lab, machine, &["restart"]).map(drop))?;
    }
    Ok(())
}

/// Waits until a new machine has all that another one has.
pub(super) fn learns_the_log(scene: &mut Scene, new: &Machine, old: &Machine) -> Result<()> {
    let learnt = wait::until(LIMIT, "the new machine to learn the log", || {
        let Some(new) = Baton::status(&scene.lab, new)? else { return Ok(false) };
        Ok(new["applied"].as_u64() >= status(scene, old)?["applied"].as_u64())
    });
    learnt.with_context(|| scene.system.logs())
}

#[test]
fn a_dead_voter_is_replaced_and_the_lease_shortened_under_load() -> Result<()> {
    let _one = Exclusive::take()?;
    let spec = Spec { nodes: 3, ..Spec::usual("voters") };
    let mut scene = Scene::new(spec, Box::new(usual().without("lb3")), MILLISECOND)?;
    let owner = scene.steady(LIMIT)?;
    let epoch = scene.system.takeovers(&scene.lab)?;
    let (nodes, arbiter) = (scene.lab.nodes.clone(), scene.lab.voters().last().context("an arbiter")?.clone());
    let (section, gone) = (Baton::section(&scene.lab, &nodes[2]), Baton::section(&scene.lab, &arbiter));

    scene.system.arbiter_process().context("the arbiter runs")?.kill()?;
    Baton::edit(&scene.lab, |machine, text| {
        let text = text.replacen("\n[[group]]", &format!("{section}\n[[group]]"), 1);
        // Nobody starts it again.
        if machine.name == arbiter.name { text.replace(&gone, "") } else { text }
    })?;
    read_again(&mut scene, &nodes[..2])?;
    scene.system.start(&scene.lab)?;
    learns_the_log(&mut scene, &nodes[2], &nodes[0])?;
    let listed = Baton::command(&scene.lab, &nodes[2], &["voter", "list"])?;
    ensure!(listed.contains("not a member"), "{listed}");
    // Its starts are in no log.
    Baton::command(&scene.lab, &nodes[2], &["restart"])?;
    unnoticed(&mut scene, "the replacement", |scene| {
        let said = Baton::command(&scene.lab, &nodes[0], &["voter", "replace", "arb", "lb3"])?;
        ensure!(
            said.contains("lb3 is now a voting member") && said.contains("the cluster has 3 voting members"),
            "{said}"
        );
        Ok(())
    })?;

    Baton::edit(&scene.lab, |_, text| text.replace(&gone, "").replace(LEASES[0], LEASES[1]))?;
    read_again(&mut scene, &nodes)?;
    unnoticed(&mut scene, "the shorter lease", |scene| {
        wait::until(LIMIT, "the shorter lease", || {
            let all: Vec<Value> = nodes.iter().map(|node| status(scene, node)).collect::<Result<_>>()?;
            Ok(all.iter().all(|s| s["lease_ns"] == SHORTER && s["changing"] == false))
        })
    })?;
    ensure!(scene.steady(LIMIT)? == owner && scene.system.takeovers(&scene.lab)? == epoch, "the owner changed");
    // The log of an owner that was admitted later begins before it was a voter.
    Baton::command(&scene.lab, &nodes[2], &["move", GROUP, "lb3"])?;
    ensure!(scene.steady(LIMIT)? == 2);
    read_again(&mut scene, &nodes[2..])?;
    ensure!(scene.steady(LIMIT)? == 2, "the owner changed");
    // With the dead arbiter among the voters the death of one more would end the service.
    fail_over(&mut scene, Fault::Kill)?;
    fail_over(&mut scene, Fault::CutOff)?;
    Ok(())
}

/// docs/troubleshooting/messages.md, "A disk was wiped".
#[test]
fn a_machine_whose_disk_was_wiped_comes_back_under_a_new_number() -> Result<()> {
    let _one = Exclusive::take()?;
    // With one voter missing the lease hangs on a single one, which has to outlast that one's restart on a busy machine.
    let lasting = Profile::custom(Duration::from_millis(20), Duration::from_secs(3));
    let mut scene = scene("wiped", Baton::new(lasting, gates::INSPECT))?;
    let owner = scene.steady(LIMIT)?;
    let (keeps, wiped) = (scene.lab.nodes[owner].clone(), scene.lab.nodes[1 - owner].clone());
    let arbiter = scene.lab.voters().last().context("an arbiter")?.clone();
    // An empty folder counts its starts from 1 again, which the others have long heard of.
    Baton::command(&scene.lab, &wiped, &["restart"])?;
    scene.system.kill(1 - owner)?;
    fs::remove_dir_all(Baton::data(&scene.lab, &wiped))?;
    scene.system.start(&scene.lab)?;
    let refusal = "The disk was wiped or replaced";
    let refused = wait::until(LIMIT, "a refusal", || Ok(scene.system.logs().contains(refusal)));
    refused.with_context(|| scene.system.logs())?;
    scene.system.kill(1 - owner)?;

    // The old number keeps its vote for now, under a name and addresses that nobody has.
    let section = Baton::section(&scene.lab, &wiped);
    let mut lost = section.replace(&format!("name = \"{}\"", wiped.name), "name = \"lost\"");
    for (number, address) in wiped.backplane.iter().enumerate() {
        lost = lost.replace(&format!("\"{address}\""), &format!("\"10.99.{number}.1\""));
    }
    let new = section.replace(&format!("id = {}\n", wiped.id), "id = 7\n");
    Baton::edit(&scene.lab, |_, text| text.replace(&section, &format!("{lost}{new}")))?;
    read_again(&mut scene, &[keeps.clone(), arbiter.clone()])?;
    scene.system.start(&scene.lab)?;
    learns_the_log(&mut scene, &wiped, &keeps)?;
    unnoticed(&mut scene, "the replacement", |scene| {
        let said = Baton::command(&scene.lab, &keeps, &["voter", "replace", "lost", &wiped.name])?;
        ensure!(
            said.contains("lost is no longer a voting member") && said.contains("the cluster has 3 voting members"),
            "{said}"
        );
        Ok(())
    })?;
    Baton::edit(&scene.lab, |_, text| text.replace(&lost, ""))?;
    read_again(&mut scene, &[keeps, wiped, arbiter])?;
    ensure!(scene.steady(LIMIT)? == owner, "the owner changed");
    fail_over(&mut scene, Fault::Kill)?;
    Ok(())
}
