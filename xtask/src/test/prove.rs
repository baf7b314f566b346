//! Shows that no user of the lab can hide an agent whose gate does not work.

use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};

use super::{
    UPGRADE_TESTS,
    nextest::{self, EXIT_VIOLATION, TestId, Verdict},
};
use crate::{
    bpf,
    run::{cargo, run, target_dir},
};

/// One test of each kind of cluster.
const TESTS: [&str; 4] = [
    "failover::agent_killed",
    "moves::crashes::gate_blocks_the_new_owner",
    "cluster::pair::failed_fence_device_blocks",
    UPGRADE_TESTS,
];
/// The shortest run of each program that starts a cluster.
const PROGRAMS: [&str; 6] = [
    "baton-demo",
    "baton-chaos --steps 1",
    "baton-soak --topology three --minutes 0",
    "baton-bench failover --systems baton-default --rows sigkill --trials 1",
    "baton-bench idle --profile default --seconds 1",
    "baton-bench stack --rounds 1 --deaths 1 --failovers 1 --groups 2",
];

/// Runs the tests and programs against an agent without the gate. Each must report a violation.
pub fn missing_gate_is_detected(all: &[TestId]) -> Result<()> {
    run(cargo("build").args(["--workspace", "--bins"]))?;
    let (dir, mut missed) = (target_dir().join("debug"), Vec::new());
    let agent = dir.join("baton-without-gate");
    bpf::without_gate(&dir.join("baton"), &agent)?;

    let tests = TESTS.iter().map(|prefix| {
        all.iter().find(|test| test.name().starts_with(prefix)).cloned().with_context(|| format!("no test `{prefix}`"))
    });
    for test in nextest::run_quietly(&tests.collect::<Result<Vec<_>>>()?, &[("BATON_BIN", agent.as_os_str())])? {
        println!("without the gate, {}: {:?}", test.id.name(), test.verdict);
        missed.extend((test.verdict != Verdict::Violation).then(|| test.id.name()));
    }
    for line in PROGRAMS {
        let (program, arguments) = line.split_once(' ').unwrap_or((line, ""));
        let mut command = Command::new(dir.join(program));
        command.args(arguments.split_whitespace()).env("BATON_BIN", &agent).stdin(Stdio::null());
        let output = command.output().with_context(|| format!("cannot run {program}"))?;
        println!("without the gate, {line}: {}", output.status);
        if output.status.code() != Some(EXIT_VIOLATION) {
            eprintln!("{}", String::from_utf8_lossy(&output.stderr));
            missed.push(line.to_owned());
        }
    }
    ensure!(missed.is_empty(), "these did not detect the missing gate: {}", missed.join(", "));
    Ok(())
}
