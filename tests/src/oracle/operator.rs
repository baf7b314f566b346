//! An operator who issues each command once, and judges its result by its
//! [preconditions](super::preconditions).

use std::{
    fmt,
    process::{self, ExitStatus},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, bail, ensure};
use baton_host::clock;
use baton_types::ids::Nanos;
use serde::Serialize;

use super::preconditions::{self, Operation, Situation};
use crate::{
    baton::{Baton, configuration_file},
    power,
    process::Proc,
    scene::Scene,
    topology::Machine,
};

/// How long a command may take to succeed. A rotation restarts every member three times.
const SUCCESS_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a command may take if its preconditions do not hold. The longest documented wait is
/// that of a reload for a pending fence, 20 s.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(25);
/// How long the request of a killed or failed command may remain invisible in the cluster state.
const IN_FLIGHT_TIME: Duration = Duration::from_secs(1);
/// A test machine that stalls during this many attempts in a row cannot test anything.
const EXCUSES_MAX: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A `baton` command, and the member on which it runs.
#[derive(Clone, Copy, Debug)]
pub struct Command<'a> {
    pub operation: Operation,
    pub host: &'a Machine,
    pub arguments: &'a [&'a str],
}

impl fmt::Display for Command<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`baton {}` on {}", self.arguments.join(" "), self.host.name)
    }
}

/// How a command ended, if that did not fail the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    Succeeded,
    /// The test killed it.
    Interrupted,
    /// It failed, and one of its preconditions did not hold.
    Refused,
}

/// The number of commands by result.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Tally {
    pub succeeded: usize,
    /// The commands that the test killed.
    pub interrupted: usize,
    /// The commands that failed while one of their preconditions did not hold.
    pub refused: usize,
    /// A description of each failure that a stall of the test machine excused.
    pub excused: Vec<String>,
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { succeeded, interrupted, refused, excused } = self;
        write!(
            f,
            "commands: {succeeded} succeeded, {interrupted} interrupted, {refused} refused as expected, {} excused by \
             a stall of the test machine",
            excused.len()
        )?;
        excused.iter().try_for_each(|failure| write!(f, "\n  {failure}"))
    }
}

/// What to do with a command that is still running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reaction {
    Wait,
    Kill,
}

enum Exit {
    Status(ExitStatus),
    Interrupted,
    TimedOut,
}

/// Issues commands and counts their results.
#[derive(Debug, Default)]
pub struct Operator {
    pub tally: Tally,
}

impl Operator {
    /// Runs a command to its end.
    ///
    /// # Errors
    /// The command failed although its preconditions held, or it neither succeeded nor ended with a
    /// prompt refusal.
    pub fn run(&mut self, scene: &mut Scene, situation: &Situation, command: Command<'_>) -> Result<Ending> {
        self.run_watching(scene, situation, command, |_, _| Ok(Reaction::Wait))
    }

    /// Kills a command once it has printed `lines` lines of progress, and then runs it to its end.
    pub fn interrupt_and_resume(
        &mut self,
        scene: &mut Scene,
        situation: &Situation,
        command: Command<'_>,
        lines: usize,
    ) -> Result<Ending> {
        let ending = self.run_watching(scene, situation, command, |_, output| {
            let progress = output.lines().filter(|line| !line.starts_with([' ', '+', '-', '@']));
            Ok(if progress.count() >= lines { Reaction::Kill } else { Reaction::Wait })
        })?;
        if ending != Ending::Interrupted {
            return Ok(ending);
        }
        if command.operation == Operation::Apply {
            // The cluster refuses a second change while it installs the first.
            thread::sleep(IN_FLIGHT_TIME);
        }
        self.run(scene, situation, command)
    }

    /// Runs a command, and passes its output so far to `watch` until it ends.
    pub fn run_watching(
        &mut self,
        scene: &mut Scene,
        situation: &Situation,
        command: Command<'_>,
        mut watch: impl FnMut(&mut Scene, &str) -> Result<Reaction>,
    ) -> Result<Ending> {
        let unmet = command.operation.unmet_precondition(situation);
        let timeout = if unmet.is_some() { REFUSAL_TIMEOUT } else { SUCCESS_TIMEOUT };
        for _ in 0..EXCUSES_MAX {
            if unmet.is_none() {
                preconditions::wait_until_due(&scene.lab, situation, command.operation, command.host)?;
            }
            let (from, fences) = (clock::now(), power::fenced_nodes(&scene.lab)?.len());
            let (exit, output) = execute(scene, command, timeout, &mut watch)?;
            let took = Duration::from_nanos(clock::now() - from);
            let is_host_fenced = power::fenced_nodes(&scene.lab)?[fences..].contains(&command.host.name);
            let result = match (exit, unmet) {
                (Exit::Status(status), _) if status.success() => {
                    self.tally.succeeded += 1;
                    return Ok(Ending::Succeeded);
                }
                (Exit::Interrupted, _) => {
                    self.tally.interrupted += 1;
                    return Ok(Ending::Interrupted);
                }
                (Exit::Status(status), Some(reason)) if is_refusal(status, &output) || is_host_fenced => {
                    eprintln!("      {command} was refused after {took:.1?} ({reason}): {}", last_line(&output));
                    self.tally.refused += 1;
                    return Ok(Ending::Refused);
                }
                (Exit::Status(status), _) => format!("failed after {took:.1?} ({status})"),
                (Exit::TimedOut, _) => format!("did not end within {timeout:?}"),
            };
            let failure = format!("{command} {result}: {}", last_line(&output));
            if let Some(reason) = unmet {
                bail!("{failure}; expected success or a prompt refusal, because {reason}\n{output}");
            }
            let Some(stall) = excusing_stall(scene, from) else {
                bail!("{failure}; its preconditions held in {situation:?}\n{output}");
            };
            let excuse = format!("{failure}; the test machine stalled for {stall:.1?}");
            eprintln!("      excused: {excuse}");
            self.tally.excused.push(excuse);
            // The rest of the run depends on the command's effect, so the attempt does not count.
            thread::sleep(IN_FLIGHT_TIME);
        }
        bail!("{command} failed {EXCUSES_MAX} times in a row, each time during a stall of the test machine")
    }
}

fn execute(
    scene: &mut Scene,
    command: Command<'_>,
    timeout: Duration,
    watch: &mut impl FnMut(&mut Scene, &str) -> Result<Reaction>,
) -> Result<(Exit, String)> {
    let mut program = process::Command::new(Baton::binary()?);
    program.arg("--config").arg(configuration_file(&scene.lab, command.host)).args(command.arguments);
    let mut process = Proc::spawn(scene.lab.dir(), &command.host.ns, &format!("command-{}", clock::now()), program)?;
    let start = Instant::now();
    let exit = loop {
        let reaction = watch(scene, &process.output())?;
        if !process.is_running() {
            break Exit::Status(process.terminate(Duration::ZERO)?);
        }
        if reaction == Reaction::Kill {
            break Exit::Interrupted;
        }
        if start.elapsed() > timeout {
            break Exit::TimedOut;
        }
        thread::sleep(POLL_INTERVAL);
    };
    process.kill()?;
    ensure!(!process.output().contains("panicked"), "{command} panicked:\n{}", process.output());
    Ok((exit, process.output()))
}

/// Whether a command has explained its failure. Exit code 2 would be a usage error of the test.
fn is_refusal(status: ExitStatus, output: &str) -> bool {
    matches!(status.code(), Some(1 | 3..=5)) && output.lines().any(|line| line.starts_with("baton: "))
}

/// Returns the longest stall of the test machine since `from`, if it is long enough to be
/// indistinguishable from a fault.
fn excusing_stall(scene: &Scene, from: Nanos) -> Option<Duration> {
    let stall = scene.stall.worst(from, clock::now());
    (stall > scene.harmless_stall_ns()).then(|| Duration::from_nanos(stall))
}

fn last_line(output: &str) -> &str {
    output.lines().last().unwrap_or("no output")
}
