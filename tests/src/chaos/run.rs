//! A run: a cluster, steps of the schedule until the time is over or one fails, and what was left.

use std::time::{Duration, Instant};

use anyhow::Result;
use baton_cluster::ids::Nanos;

use super::{
    harm,
    leaks::{self, Footprint},
    schedule::{Schedule, Step},
    step::{self, Outcome},
};
use crate::{
    baton::{Baton, Profile},
    disk::Disk,
    gates,
    lock::Exclusive,
    probe::Probe,
    scene::Scene,
    topology::{Lab, Spec, VIP6},
};

/// Between two questions of a client. Two clients that ask every millisecond would take half of a small machine.
const ASK_EVERY_NS: Nanos = 2_000_000;
/// The first start is not judged: where everything competes for the CPUs, the kernel takes long to check the BPF programs.
const FIRST_START: Duration = Duration::from_secs(180);
/// So many of each agent's last lines go into the report of a failure.
const LAST_LINES: usize = 12;
/// So many lines of each cause of an error.
const CAUSE_LINES: usize = 4;

/// What to run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// The schedule's seed.
    pub seed: u64,
    /// The first step, counted from 1: those before it are left out.
    pub from: usize,
    /// At most so many steps.
    pub steps: usize,
    /// No step begins after this time.
    pub time: Duration,
}

/// Something that must not be.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The step in which it was seen; none if at the start or the end.
    pub step: Option<Step>,
    /// What was wrong, with its causes.
    pub error: String,
    /// The agents' last lines.
    pub logs: String,
}

/// What came of a run.
#[derive(Clone, Debug, Default)]
pub struct Run {
    /// The steps that went as they must.
    pub outcomes: Vec<Outcome>,
    /// What the agents held at first, and the most that they held later.
    pub footprints: Option<(Footprint, Footprint)>,
    /// Why it ended early.
    pub failure: Option<Failure>,
}

/// Runs a plan; `done` is told of each step that went as it must.
///
/// # Errors
/// The lab cannot be made. What the cluster did wrong is in [`Run::failure`].
pub fn run(plan: Plan, mut done: impl FnMut(&Outcome)) -> Result<Run> {
    let _one = Exclusive::take()?;
    let began = Instant::now();
    let (mut scene, _disks) = scene()?;
    let mut run = Run::default();
    let failed = |scene: &mut Scene, step: Option<Step>, error: &anyhow::Error| Failure {
        step,
        error: told(error),
        logs: last_lines(scene),
    };

    let first = scene.one_serves(FIRST_START).and_then(|_| {
        // The first start takes all machines of the configuration as voters.
        harm::order(&scene, &["voter", "remove", "spare"])?;
        Footprint::of(&mut scene)
    });
    let first = match first {
        Ok(first) => first,
        Err(error) => {
            run.failure = Some(failed(&mut scene, None, &error));
            return Ok(run);
        }
    };
    let oracles = crate::oracle::Oracles::start(&scene.lab)?;
    let mut most = first;
    let mut checked = scene.began();
    for step in Schedule::new(plan.seed).skip(plan.from.saturating_sub(1)).take(plan.steps) {
        if began.elapsed() >= plan.time {
            break;
        }
        let outcome = step::run(&mut scene, &oracles, &step, &mut checked);
        let held = outcome.and_then(|outcome| Ok((outcome, Footprint::of(&mut scene)?)));
        let judged = held.and_then(|(outcome, held)| {
            most = most.or(held);
            held.check(&first).map(|()| outcome)
        });
        match judged {
            Ok(outcome) => {
                done(&outcome);
                run.outcomes.push(outcome);
            }
            Err(error) => {
                run.failure = Some(failed(&mut scene, Some(step), &error));
                return Ok(run);
            }
        }
    }
    run.footprints = Some((first, most));
    drop(oracles);
    if let Err(error) = leaks::none_after(scene) {
        run.failure = Some(Failure { step: None, error: told(&error), logs: String::new() });
    }
    Ok(run)
}

/// The usual cluster and a spare arbiter with disks that can be filled and halted, a lease that is long beside the stalls of a busy machine, and clients of both families.
fn scene() -> Result<(Scene, Vec<Disk>)> {
    let lab = Lab::new(Spec { spare: true, ..Spec::usual("chaos") })?;
    let disks = Disk::under_logs(&lab)?;
    let profile = Profile::custom(Duration::from_millis(20), Duration::from_millis(100));
    let mut scene = Scene::around(lab, Box::new(Baton::new(profile, gates::INSPECT)), ASK_EVERY_NS)?;
    scene.probe6 = Some(Probe::start(&scene.lab.client()?.ns, VIP6.into(), ASK_EVERY_NS)?);
    Ok((scene, disks))
}

/// An error with its causes, a few lines of each: some carry a whole log.
fn told(error: &anyhow::Error) -> String {
    let causes = error.chain().map(|cause| cause.to_string().lines().take(CAUSE_LINES).collect::<Vec<_>>().join("\n"));
    causes.collect::<Vec<_>>().join(": ")
}

fn last_lines(scene: &mut Scene) -> String {
    let voters = scene.lab.voters().count();
    let agents = (0..voters).filter_map(|voter| {
        let agent = scene.system.process(voter)?;
        let output = agent.output();
        let lines: Vec<_> = output.lines().collect();
        let last = lines[lines.len().saturating_sub(LAST_LINES)..].join("\n");
        Some(format!("--- {}\n{last}\n", agent.name()))
    });
    agents.collect()
}
