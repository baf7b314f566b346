//! `test`: installs what the tests need, and runs whole shards of them.

mod nextest;
mod prove;
mod results;
mod shards;

use std::{
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    process::Command,
    time::Instant,
};

use anyhow::{Result, ensure};
use clap::ValueEnum as _;

use self::{nextest::TestId, results::Results};
pub use self::{results::take_failures, shards::Shard};
use crate::{
    lint,
    run::{cargo, first_line, root, run},
    setup, versions,
};

/// Options of `test`.
#[derive(clap::Args)]
#[group(multiple = false)]
pub struct Arguments {
    /// Run only the tests whose name contains this text.
    ///
    /// If it begins with a program in tests/tests, as `moves::nat` does, only that program is built.
    filter: Option<String>,
    /// Run these shards instead of the default one.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "NAME")]
    shard: Vec<Shard>,
    /// Run the shards that the changes since this revision affect.
    #[arg(long, value_name = "REVISION")]
    since: Option<String>,
    /// Run all shards.
    #[arg(long)]
    all: bool,
    /// Install the tools and build the tests, but run none.
    #[arg(long)]
    no_run: bool,
}

/// The number of simulation seeds in [`Shard::Models`]. Each commit gets different seeds.
const SEEDS: u64 = 4_000;
/// The prefix of the tests that upgrade a cluster.
const UPGRADE_TESTS: &str = "cluster::versions::";
/// The prefixes of the tests that depend on HAProxy's version. The machines of `moves::systemd` boot
/// from an overlay, which does not show a binary that is mounted over the installed one.
const HAPROXY_TESTS: [&str; 7] = [
    "baton-resources::haproxy::",
    "changes::files::files_refer_",
    "moves::balancers::changes::",
    "moves::balancers::protocols::",
    "moves::haproxy::a_killed_",
    "moves::keepalive::moves_under_load_over_ipv4",
    "moves::reloads::",
];
const NFTABLES_TESTS: &str = "baton-kernel::programs::nftables::";

impl Arguments {
    fn shards(&self) -> Result<BTreeSet<Shard>> {
        let all = Shard::value_variants().iter().copied();
        if self.all {
            return Ok(all.collect());
        }
        if !self.shard.is_empty() {
            return Ok(self.shard.iter().copied().collect());
        }
        let changed = self.since.as_deref().map_or(Ok(Vec::new()), shards::changed_files)?;
        Ok(all.filter(|shard| shard.is_touched_by(&changed)).chain([Shard::Default]).collect())
    }
}

pub fn execute(arguments: &Arguments) -> Result<()> {
    let shards = arguments.shards()?;
    let mut results = Results::default();
    let tests = build(arguments.filter.as_deref().and_then(end_to_end_program), &mut results)?;
    if arguments.no_run {
        return results.finish();
    }
    if let Some(text) = &arguments.filter {
        results.run(&select(&tests, |test| test.name().contains(text)), &[])?;
        return results.finish();
    }
    for shard in &shards {
        let began = Instant::now();
        let outcome = run_shard(*shard, &tests, &mut results);
        results.step(outcome);
        results.took(&format!("shard {}", shard.name()), began);
    }
    let others = Shard::value_variants().iter().filter(|shard| !shards.contains(shard));
    let others: Vec<String> = others.map(|shard| shard.name()).collect();
    if !others.is_empty() {
        println!("\nRun the other shards with `cargo xtask test --shard {}`.", others.join(","));
    }
    results.save_failures()?;
    results.finish()
}

/// Runs the upgrade tests with the agents of these revisions.
pub fn upgrade_from(revisions: &[String]) -> Result<()> {
    let mut results = Results::default();
    let tests = build(end_to_end_program(UPGRADE_TESTS), &mut results)?;
    revisions.iter().try_for_each(|revision| run_upgrade(revision, &tests, &mut results))?;
    results.finish()
}

/// Runs the HAProxy tests, and labels their results with this version.
pub fn with_haproxy(version: &str) -> Result<()> {
    let mut results = Results::default();
    let all = build(None, &mut results)?;
    let mut tests = Vec::new();
    for prefix in HAPROXY_TESTS {
        let selected = select(&all, |test| test.name().starts_with(prefix));
        ensure!(!selected.is_empty(), "no test begins with `{prefix}`; update xtask/src/test/mod.rs");
        tests.extend(selected);
    }
    results.run_as(&format!("_with_{version}"), &tests, &[])?;
    results.finish()
}

/// Runs the tests of the gate in nftables with each `PATH`, and labels their results with its name.
pub fn with_nft(paths: &[(&str, OsString)]) -> Result<()> {
    let mut results = Results::default();
    let tests = select(&build(None, &mut results)?, |test| test.name().starts_with(NFTABLES_TESTS));
    ensure!(!tests.is_empty(), "no test begins with `{NFTABLES_TESTS}`; update xtask/src/test/mod.rs");
    for (name, path) in paths {
        results.run_as(&format!("_with_{name}"), &tests, &[("PATH", path)])?;
    }
    results.finish()
}

/// Returns the end-to-end program with which a test's name begins.
fn end_to_end_program(name: &str) -> Option<&str> {
    let (program, _) = name.split_once("::")?;
    let path = root().join("tests/tests").join(program);
    (path.join("main.rs").exists() || path.with_extension("rs").exists()).then_some(program)
}

/// Builds one end-to-end program or all tests, and returns the tests that are not ignored.
fn build(program: Option<&str>, results: &mut Results) -> Result<Vec<TestId>> {
    let began = Instant::now();
    setup::ensure_for_tests()?;
    results.took("setup", began);

    let began = Instant::now();
    // The end-to-end tests start this build of the agent, which has overflow checks.
    match program {
        Some(program) => run(cargo("build").args(["--workspace", "--bin", "baton", "--test", program]))?,
        None => run(cargo("test").args(["--workspace", "--no-run"]))?,
    }
    let tests = nextest::list(program)?;
    results.took("compilation", began);
    if program.is_none() {
        shards::check_prefixes(&tests)?;
    }
    Ok(tests)
}

fn select(tests: &[TestId], is_wanted: impl Fn(&TestId) -> bool) -> Vec<TestId> {
    tests.iter().filter(|test| is_wanted(test)).cloned().collect()
}

fn run_shard(shard: Shard, all: &[TestId], results: &mut Results) -> Result<()> {
    let own = select(all, |test| Shard::of(test) == shard);
    match shard {
        Shard::Default => {
            // Beside the tests, the lints would stall the labs.
            results.step(lint::run_all());
            results.run(&own, &[])
        }
        Shard::Cluster | Shard::Services | Shard::Sites | Shard::GuestSites | Shard::Guests => results.run(&own, &[]),
        Shard::Chaos => {
            results.run(&own, &[])?;
            prove::missing_gate_is_detected(all)
        }
        Shard::Models => {
            let (seeds, first) = (SEEDS.to_string(), (1 + commit_count() * SEEDS).to_string());
            let environment = [("BATON_SEEDS", OsStr::new(&seeds)), ("BATON_FIRST_SEED", OsStr::new(&first))];
            results.run(&own, &[])?;
            let is_search =
                |test: &TestId| test.binary.starts_with("baton-simulation") && test.test.ends_with("_and_recover");
            results.run(&select(all, is_search), &environment)
        }
        Shard::Upgrades => versions::RELEASED.iter().try_for_each(|revision| run_upgrade(revision, all, results)),
    }
}

fn run_upgrade(revision: &str, all: &[TestId], results: &mut Results) -> Result<()> {
    let agent = versions::build(revision)?;
    let mut tests = select(all, |test| test.name().starts_with(UPGRADE_TESTS));
    if !versions::has_network_pairs(revision) {
        tests.retain(|test| !test.name().contains("network_pair"));
    }
    results.run_as(&format!("_from_{revision}"), &tests, &[("BATON_EARLIER_BIN", agent.as_os_str())])
}

/// The number of commits in the history.
fn commit_count() -> u64 {
    let count = first_line(Command::new("git").current_dir(root()).args(["rev-list", "--count", "HEAD"]));
    count.and_then(|count| count.parse().ok()).unwrap_or(0)
}
