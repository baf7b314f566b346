//! `test`: setup, format check and a fixed set of tests, plus the lints and the slow suites on
//! request.

mod deadline;
mod nextest;
mod results;
mod suites;

use std::{ffi::OsStr, path::PathBuf, thread, time::Instant};

use anyhow::{Result, anyhow, ensure};

pub use self::results::Results;
use self::{deadline::Deadline, nextest::Verdict, suites::Selection};
use crate::{
    bpf, lint,
    run::{cargo, run, target_dir},
    setup, versions,
};

/// Options of `test`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Run only the tests whose name contains this text.
    #[arg(conflicts_with_all = ["all", "since", "prove"])]
    filter: Option<String>,
    /// Also run the lints and all slow suites.
    #[arg(long, conflicts_with = "since")]
    all: bool,
    /// Also run the lints, and the slow suites affected by changes since this revision.
    #[arg(long, value_name = "REVISION")]
    since: Option<String>,
    /// Skip and list the long tests (guests, storage, chaos, demo) that have not started after this
    /// many minutes.
    #[arg(long, value_name = "MINUTES")]
    deadline: Option<u16>,
    /// Run four suites against an agent without the gate, and succeed only if each of them fails.
    #[arg(long, conflicts_with_all = ["all", "since"])]
    prove: bool,
}

/// The number of simulation seeds in the slow suite. Each commit gets different seeds.
const SEEDS: u64 = 4_000;
/// The tests that only their own command runs.
const SEPARATE: &str = "`cargo xtask soak`, `cargo xtask package --test`, `cargo xtask vm`, and the largest models \
    (`cargo test --release -p baton-cluster --test change_model --test pair_model -- --ignored`)";

pub fn execute(arguments: &Arguments) -> Result<()> {
    let deadline = Deadline::after(arguments.deadline);
    setup::ensure_for_tests()?;
    let begin = Instant::now();
    let progress = |what: &str| eprintln!("test: {what} after {:.1} minutes", begin.elapsed().as_secs_f64() / 60.0);
    let mut results = Results::default();
    if let Some(filter) = &arguments.filter {
        results.run(&format!("test(~{filter})"), &[])?;
        return results.finish();
    }
    let selection = match &arguments.since {
        Some(revision) => Selection::changed_since(revision)?,
        None if arguments.all => Selection::All,
        None => Selection::Fixed,
    };
    lint::format()?;
    // The end-to-end tests start this build of the agent, which has overflow checks.
    run(cargo().args(["test", "--workspace", "--no-run"]))?;
    progress("compiled");
    if arguments.prove {
        return prove();
    }

    let (lints, upgrades) = (selection.includes_lints(), selection.includes_upgrades());
    let background = thread::spawn(move || background(lints, upgrades));
    results.run(&selection.filter(), &[])?;
    progress("tests finished");
    let (checks, earlier) = background.join().map_err(|_panic| anyhow!("the background thread panicked"))?;
    checks.into_iter().for_each(|check| results.step(check));
    for (revision, agent) in earlier {
        let upgraded = agent.and_then(|agent| results.upgrade_from(revision, &agent));
        results.step(upgraded);
    }
    if selection.includes_models() {
        let (seeds, first) = (SEEDS.to_string(), (1 + suites::commits() * SEEDS).to_string());
        let environment = [("BATON_SEEDS", OsStr::new(&seeds)), ("BATON_FIRST_SEED", OsStr::new(&first))];
        results.run("package(baton-simulation) & test(/_and_recover$/)", &environment)?;
    }
    progress("upgrades and simulation finished");
    let long = selection.long_filter().map_or(Ok(Vec::new()), |filter| nextest::list(&filter))?;
    let late = deadline.run_each(long, suites::commits(), |test| results.run(&test.filter(), &[]))?;
    progress("everything finished");
    for test in late {
        println!("NOT RUN, because the deadline had passed: {}", test.name());
    }
    println!("\nNot run (`--all` adds them): {}", selection.omitted());
    println!("Not run, because they have their own command: {SEPARATE}");
    results.finish()
}

/// The agents of the released revisions.
type ReleasedAgents = Vec<(&'static str, Result<PathBuf>)>;

/// Runs the steps that only need CPU time, at low priority beside the tests.
fn background(lints: bool, upgrades: bool) -> (Vec<Result<()>>, ReleasedAgents) {
    let checks = if lints { vec![lint::clippy(), bpf::check()] } else { Vec::new() };
    let released = versions::RELEASED.into_iter().filter(|_| upgrades);
    let (present, missing): (Vec<_>, Vec<_>) = released.partition(|revision| versions::has_revision(revision));
    for revision in missing {
        println!("NOT RUN: the upgrade from {revision}, because the history of this clone does not contain it");
    }
    (checks, present.into_iter().map(|revision| (revision, versions::build(revision))).collect())
}

/// Shows that the tests cannot hide two owners.
fn prove() -> Result<()> {
    let agent = target_dir().join("debug/baton-without-gate");
    bpf::without_gate(&target_dir().join("debug/baton"), &agent)?;
    let suites = [
        ("failover", "binary_id(=baton-lab::failover) & test(=agent_killed)"),
        ("move", "binary_id(=baton-lab::moves) & test(/^crashes::gate_blocks_the_new_owner/)"),
        ("pair", "binary_id(=baton-lab::cluster) & test(/^pair::failed_fence_device_blocks/)"),
        ("upgrade", results::UPGRADE),
    ];
    let mut missed = Vec::new();
    for (suite, filter) in suites {
        let mut results = Results::default();
        results.run(filter, &[("BATON_BIN", agent.as_os_str())])?;
        let violations = results.runs.iter().filter(|run| run.verdict == Verdict::Violation).count();
        println!("{suite}: {violations} of {} tests reported a safety violation", results.runs.len());
        missed.extend((violations == 0).then_some(suite));
    }
    ensure!(missed.is_empty(), "these suites did not detect the missing gate: {}", missed.join(", "));
    Ok(())
}
