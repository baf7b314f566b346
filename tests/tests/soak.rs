//! A short soak run for each topology. `cargo xtask soak` runs the long ones.

use std::{fs, time::Duration};

use anyhow::{Result, ensure};
use baton_lab::{
    baton::{Baton, Profile},
    chaos::commands,
    differential::{self, Mix},
    disk::{Disk, FrozenFilesystem},
    lock::Exclusive,
    oracle::{
        operator::{Command, Operator},
        preconditions::{Condition, Operation, Situation},
    },
    scene::Scene,
    soak::{self, Plan, ROUND, TASKS, Topology},
    topology::Spec,
};

fn short_run(topology: Topology) -> Result<()> {
    let _lock = Exclusive::take()?;
    // The number of episodes ends the run, so that a slow machine has enough time.
    let (time, longest_fault) = (Duration::MAX, Duration::from_secs(5));
    let summary = soak::run(Plan { topology, seed: 1, from: 1, episodes: ROUND, time, longest_fault })?;
    eprintln!("{summary}");
    ensure!(TASKS.iter().all(|task| summary.completed.contains_key(task)), "a task never completed");
    ensure!(summary.commands.succeeded > 2 * summary.commands.refused, "too few commands had to succeed");
    Ok(())
}

#[test]
fn three_members_serve_and_report_accurately() -> Result<()> {
    short_run(Topology::Three)
}

#[test]
fn five_members_serve_and_report_accurately() -> Result<()> {
    short_run(Topology::Five)
}

#[test]
fn pair_serves_and_reports_accurately() -> Result<()> {
    short_run(Topology::Pair)
}

#[test]
fn network_pair_serves_and_reports_accurately() -> Result<()> {
    short_run(Topology::NetworkPair)
}

#[test]
fn a_balancers_working_life_is_not_worse_than_with_keepalived() -> Result<()> {
    let _lock = Exclusive::take()?;
    differential::run(&differential::Plan { seed: 1, mix: Mix::All, operations: 45, ..Default::default() })
}

#[test]
fn a_site_with_random_traits_passes_the_standard_exercise() -> Result<()> {
    let _lock = Exclusive::take()?;
    baton_lab::sites::exercise::run_random(1)
}

/// In an idle cluster no member writes to its Raft log, so none knows that its disk hangs.
#[test]
fn commands_that_need_a_hung_disk_are_refused_promptly() -> Result<()> {
    let _lock = Exclusive::take()?;
    let builder = Scene::builder(Spec::standard("hung-disk"))?;
    let _disks = Disk::for_raft_logs(&builder.lab)?;
    let profile = Profile::custom(Duration::from_millis(50), Duration::from_millis(1_500));
    let agents = Baton::new(profile).accepting_changes().with_own_key_files();
    let mut scene = builder.probe_every(10_000_000).start(Box::new(agents))?;
    let owner = scene.wait_until_steady(Duration::from_secs(90))?;
    let (healthy, hung) = (scene.lab.nodes[1 - owner].clone(), scene.lab.nodes[owner].clone());
    let key = Baton::dir(&scene.lab, &healthy).join("cluster.key");
    let old_key = fs::read(&key)?;

    let _frozen = FrozenFilesystem::new(&Baton::data_dir(&scene.lab, &hung))?;
    let (mut operator, mut situation) = (Operator::default(), Situation::healthy(&scene.lab, owner));
    situation.members[owner] = Condition::DiskHangs;
    let reload = Command { operation: Operation::Reload { member: owner }, host: &hung, arguments: &["restart"] };
    operator.run(&mut scene, &situation, reload)?;
    commands::apply(&mut scene, &mut operator, &situation, &healthy, 5)?;
    commands::rotate(&mut scene, &mut operator, &situation, &healthy, 5)?;
    ensure!(operator.tally.refused == 3, "{}", operator.tally);
    ensure!(fs::read(&key)? == old_key, "a rotation began that cannot finish");
    Ok(())
}
