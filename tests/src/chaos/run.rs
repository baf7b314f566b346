//! A chaos run: starts a cluster, executes steps until the time is up or one fails, and checks for
//! leaks.

use std::time::{Duration, Instant};

use anyhow::Result;
use baton_types::ids::Nanos;

use super::{
    leaks::{self, Footprint},
    schedule::{Schedule, Step},
    step::{self, Outcome},
};
use crate::{
    baton::{Baton, Profile},
    disk::Disk,
    evidence,
    lock::Exclusive,
    oracle::{
        Oracles,
        operator::{Command, Operator, Tally},
        preconditions::{Operation, Situation},
    },
    routed::{Daemon, Routing},
    safety,
    scene::Scene,
    topology::Spec,
};

/// Two clients that probe every millisecond would use half the CPU time of a small machine.
const PROBE_INTERVAL_NS: Nanos = 2_000_000;
/// The first start is not measured. The BPF verifier takes a long time when the CPUs are busy.
const FIRST_START_TIMEOUT: Duration = Duration::from_secs(180);
/// The number of log lines per agent in a failure report.
const LAST_LINES: usize = 12;
/// The number of lines to keep from each cause of an error.
const CAUSE_LINES: usize = 4;

/// The parameters of a run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    pub seed: u64,
    /// The first step to run, counted from 1.
    pub from: usize,
    /// The maximum number of steps.
    pub steps: usize,
    /// No step begins after this time.
    pub time: Duration,
    /// Whether the VIPs are announced over BGP, with BIRD in a leaf-spine fabric.
    pub routed: bool,
}

/// A failed check.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The step that failed, or `None` for a failure during setup or teardown.
    pub step: Option<Step>,
    /// The error and its causes.
    pub error: String,
    /// The last lines of the agents' logs.
    pub logs: String,
}

/// The results of a run.
#[derive(Clone, Debug, Default)]
pub struct Run {
    /// The steps that passed.
    pub outcomes: Vec<Outcome>,
    /// The results of the operator's commands in those steps.
    pub commands: Tally,
    /// The agents' initial and peak resource usage.
    pub footprints: Option<(Footprint, Footprint)>,
    /// The failure that ended the run, if any.
    pub failure: Option<Failure>,
}

/// Runs a plan, and calls `done` after each step that passes.
///
/// # Errors
/// Fails if the lab cannot be created. A failure of the cluster is returned in [`Run::failure`].
pub fn run(plan: Plan, mut done: impl FnMut(&Outcome)) -> Result<Run> {
    let _lock = Exclusive::take()?;
    let began = Instant::now();
    let (mut scene, _disks) = scene(plan.routed)?;
    let (mut run, mut operator) = (Run::default(), Operator::default());

    let first = scene.wait_for_single_owner(FIRST_START_TIMEOUT).and_then(|owner| {
        // At the first start, every configured machine becomes a voter.
        let (situation, host) = (Situation::healthy(&scene.lab, owner), scene.lab.nodes[0].clone());
        let arguments = &["voter", "remove", "spare", "--keep-config"];
        operator.run(
            &mut scene,
            &situation,
            Command { operation: Operation::ChangeMembers, host: &host, arguments },
        )?;
        Footprint::measure(&mut scene)
    });
    let first = match first {
        Ok(first) => first,
        Err(error) => {
            run.failure = Some(failed(&mut scene, None, &error));
            return Ok(run);
        }
    };
    let oracles = Oracles::start(&scene.lab)?;
    let mut peak = first;
    let mut checked = scene.began();
    for step in Schedule::new(plan.seed).skip(plan.from.saturating_sub(1)).take(plan.steps) {
        if began.elapsed() >= plan.time {
            break;
        }
        let outcome = step::run(&mut scene, &oracles, &mut operator, &step, &mut checked);
        run.commands.clone_from(&operator.tally);
        let footprint = outcome.and_then(|outcome| Ok((outcome, Footprint::measure(&mut scene)?)));
        let result = footprint.and_then(|(outcome, footprint)| {
            peak = peak.max_with(footprint);
            footprint.check(&first).map(|()| outcome)
        });
        match result {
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
    run.footprints = Some((first, peak));
    drop(oracles);
    if let Err(error) = leaks::check_teardown(scene) {
        run.failure = Some(Failure { step: None, error: summarize_error(&error), logs: String::new() });
    }
    Ok(run)
}

fn failed(scene: &mut Scene, step: Option<Step>, error: &anyhow::Error) -> Failure {
    // After a violation, the scene's teardown keeps the evidence.
    if !safety::was_violated() {
        evidence::keep(scene);
    }
    Failure { step, error: summarize_error(error), logs: last_lines(scene) }
}

/// Creates the standard cluster with a spare arbiter, disks that can be filled and frozen, and IPv4
/// and IPv6 clients. The lease is long enough to outlast the stalls of a busy machine.
fn scene(routed: bool) -> Result<(Scene, Vec<Disk>)> {
    // With a short `settle_time`, faults hit owners at several ranks. BFD is off, so it must still
    // be longer than a fault.
    let routing =
        routed.then_some(Routing { settle_time: Duration::from_secs(8), ..Routing::leaf_spine(Daemon::Bird) });
    let builder = Scene::builder(Spec { spare: true, routing, ..Spec::standard("chaos") })?;
    let disks = Disk::for_raft_logs(&builder.lab)?;
    let profile = Profile::custom(Duration::from_millis(20), Duration::from_millis(100));
    let mut agents = Baton::new(profile).accepting_changes();
    if routed {
        // As with the defaults, a drain ends before the new owner gives up its better rank.
        agents = agents.with_drain_timeout(4);
    }
    let scene = builder.probe_every(PROBE_INTERVAL_NS).dual_stack().start(Box::new(agents))?;
    Ok((scene, disks))
}

/// Formats an error with the first few lines of each cause, since a cause may contain a whole log.
fn summarize_error(error: &anyhow::Error) -> String {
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
