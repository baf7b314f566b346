//! `test`: setup, format check, lints, build, and the tests: all that guard the lease, and of the others what the change is about.

mod labs;
mod suites;

use std::{
    path::Path,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, anyhow, ensure};

use self::{
    labs::{Ended, Outcome},
    suites::{Choice, Suites},
};
use crate::{
    artifacts::built,
    bpf,
    run::{become_it, cargo, cargo_aside, run, start_aside, target_folder},
    setup, versions,
};

/// Options of `test`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Only tests whose name contains this; format check and lints are left out then.
    filter: Option<String>,
    /// Also the tests that run only in turns, or for changes of what they test.
    #[arg(long)]
    all: bool,
    /// Choose the tests for what has changed since this revision [default: six hours before the newest commit]
    #[arg(long, value_name = "REVISION")]
    since: Option<String>,
}

/// Seeds of the simulation (docs/contributing/simulation.md), others at each commit; `cargo test` by itself runs fewer.
const SEEDS: u64 = 4_000;
/// Continuous integration has a limit: what need not run for every change does not begin later than this.
const OCCASIONAL_WITHIN: Duration = Duration::from_secs(60 * 60);
/// How many of the slowest tests are named at the end.
const SLOWEST: usize = 20;

/// What has a command of its own.
const APART: &str = "`cargo xtask package --test`; `cargo xtask vm` with `kernels`, `steer`, `drbd`, `postgresql` or `guests`; the largest \
                     models, by `cargo test --release -p baton-cluster --test change_model --test pair_model -- --ignored`";

/// The verb.
pub fn verb(arguments: &Arguments) -> Result<()> {
    let begin = Instant::now();
    setup::ensure_for_tests()?;
    // The agent that the end-to-end tests start is the one that cargo builds for the tests: with the overflow checks that a release leaves
    // out, and in half the time.
    let tests = ["test", "--workspace", "--no-fail-fast"];
    if let Some(filter) = &arguments.filter {
        return become_it(cargo().args(tests).arg(filter));
    }
    let suites = if arguments.all { Suites::all() } else { Suites::for_change(arguments.since.as_deref())? };
    run(cargo().args(["fmt", "--all", "--check"]))?;
    let programs_kept = bpf::check();
    let mut programs = built(&["test", "--workspace", "--no-run"])?;
    programs.retain(|program| is_lab(&program.source));
    step("built", begin);
    let (first_seed, upgrades) = (1 + suites.commits() * SEEDS, suites.choose("versions::upgrade") != Choice::Left);
    let aside = thread::spawn(move || aside(first_seed, upgrades));
    // Both wait more than they compute.
    let (units, others) = thread::scope(|scope| {
        let units = scope.spawn(|| run(cargo().args(tests).args(["--lib", "--bins"])));
        let apart = ["--exclude", "baton-simulation", "--exclude", "baton-lab", "--test", "*"];
        let others = run(cargo().args(tests).args(apart));
        (units.join().unwrap_or_else(|_panic| Err(anyhow!("the unit tests' thread has panicked"))), others)
    });
    step("the tests of the crates have run", begin);
    let deadline = std::env::var_os("CI").map(|_| begin + OCCASIONAL_WITHIN);
    let mut labs = labs::run(&programs, &suites, deadline)?;
    step("the end-to-end tests have run", begin);
    let Aside { lints, simulation, released } =
        aside.join().map_err(|_panic| anyhow!("the work aside has panicked"))?;
    if matches!(released, Ok(true)) {
        labs::run_ignored(&programs, versions::TEST, &mut labs)?;
        compare();
    }
    step("all has run", begin);
    report(&labs);
    let failed = labs.ended.iter().filter(|test| test.failed.is_some());
    let failed: Vec<String> = [programs_kept, units, others, lints, simulation, released.map(drop)]
        .into_iter()
        .filter_map(Result::err)
        .map(|error| format!("{error:#}"))
        .chain(failed.map(|test| format!("{} failed", test.name)))
        .collect();
    ensure!(failed.is_empty(), "{}", failed.join("\n"));
    Ok(())
}

/// How the work ended that needs processors and nothing else.
struct Aside {
    lints: Result<()>,
    simulation: Result<()>,
    /// Whether there is an agent of the released version.
    released: Result<bool>,
}

/// Does it one after the other, with what the tests leave over: they mostly wait.
fn aside(first_seed: u64, upgrades: bool) -> Aside {
    let work = |mut command: Command, log| start_aside(&mut command, target_folder().join(log))?.end();
    let mut lints = cargo_aside();
    lints.args(["clippy", "--workspace", "--all-targets", "--", "--deny", "warnings"]);
    let mut simulation = cargo_aside();
    simulation.args(["test", "--workspace", "--test", "simulation"]);
    simulation.env("BATON_SEEDS", SEEDS.to_string()).env("BATON_FIRST_SEED", first_seed.to_string());
    Aside {
        // First what leaves cargo's folder unlocked: the tests of the crates are about to begin.
        simulation: work(simulation, "simulation.log"),
        lints: work(lints, "clippy.log"),
        released: if !upgrades {
            println!("LEFT OUT this time: the upgrade from {}", versions::RELEASED);
            Ok(false)
        } else if versions::is_here(versions::RELEASED) {
            versions::build(versions::RELEASED).and_then(|build| work(build, "released.log")).map(|()| true)
        } else {
            println!("LEFT OUT: the upgrade from {}, which this clone's history does not reach", versions::RELEASED);
            Ok(false)
        },
    }
}

/// How fast this version is beside the released one. It is there to be read: speed fails no test.
fn compare() {
    if let Err(error) = versions::compare() {
        println!("LEFT OUT: the comparison with {}: {error:#}", versions::RELEASED);
    }
}

/// Whether a test starts clusters, and so takes turns with others.
fn is_lab(source: &Path) -> bool {
    source.to_string_lossy().contains("/tests/tests/")
}

fn step(what: &str, begin: Instant) {
    eprintln!("test: {what}, after {:.1} minutes", begin.elapsed().as_secs_f64() / 60.0);
}

/// What the labs' tests come to: the slowest, those that failed with what they said, and what was left out.
fn report(outcome: &Outcome) {
    let mut slowest: Vec<&Ended> = outcome.ended.iter().collect();
    slowest.sort_by_key(|test| std::cmp::Reverse(test.took));
    println!("\nThe slowest end-to-end tests:");
    for test in slowest.iter().take(SLOWEST) {
        println!("{:6.1} s  {}", test.took.as_secs_f64(), test.name);
    }
    if !outcome.left.is_empty() {
        println!("\nLEFT OUT this time (`cargo xtask test --all` runs them): {}", outcome.left.join(", "));
    }
    println!("\nLEFT OUT always, for the time that they take: {APART}");
    for test in &outcome.unsteady {
        println!("\nUNSTEADY, failed beside other work and passed alone: {}: {}", test.name, test.reason);
    }
    let failed: Vec<&Ended> = outcome.ended.iter().filter(|test| test.failed.is_some()).collect();
    for test in &failed {
        println!("\n{} FAILED:", test.name);
        test.failed.iter().for_each(|log| labs::show(log));
    }
    println!("\n{} passed, {} failed", outcome.ended.len() - failed.len(), failed.len());
    for test in &failed {
        println!("{}: {}", test.name, test.failed.as_deref().map(labs::reason).unwrap_or_default());
    }
}
