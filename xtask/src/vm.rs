//! `vm`: runs the tests that need another kernel in QEMU guests.

use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::{
    artifacts::{Executable, build},
    run::{chosen_agent, exec, target_dir},
    setup,
};

/// Options of `vm`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Test to run, followed by its options: kernels, steer, failover, takeovers, drbd, postgresql,
    /// storage, containers, guests or nfs. Add `--help` after the name for details, or see
    /// docs/internals/vm.md.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    words: Vec<String>,
}

/// The test binaries that run on other kernels.
const TESTS: [&str; 2] = ["programs", "heartbeats"];
/// The tests that run the whole agent in guests. They use release builds, because they measure time
/// on a slow emulated CPU.
const WITH_AGENT: [&str; 6] = ["failover", "takeovers", "postgresql", "storage", "containers", "guests"];

/// Builds the binaries for the guests and passes the arguments to `baton-vm`.
pub fn execute(arguments: &Arguments) -> Result<()> {
    setup::ensure_for_tests()?;
    let test_name = arguments.words.iter().find(|word| !word.starts_with('-')).map_or("", String::as_str);
    let needs_agent = WITH_AGENT.contains(&test_name);
    let programs = if needs_agent {
        build("build", &["--release", "--package", "baton", "--package", "baton-lab", "--bins"])?
    } else {
        // Build with the workspace's features, so that the artifacts of the test build are reused.
        build("build", &["--workspace", "--bin", "baton-vm", "--bin", "baton-guest", "--bin", "baton-gate"])?
    };
    let file = |name: &str| {
        let found = programs.iter().find(|program| program.name == name).map(|program| &program.file);
        found.with_context(|| format!("cargo did not build {name}"))
    };
    let mut command = Command::new(file("baton-vm")?);
    command.arg("--cache").arg(target_dir().join("vm")).arg("--guest").arg(file("baton-guest")?);
    command.args(&arguments.words);
    if needs_agent {
        let agent = match chosen_agent()? {
            Some(chosen) => chosen,
            None => file("baton")?.clone(),
        };
        command.env("BATON_BIN", agent);
    } else if test_name == "steer" {
        command.arg("--gate").arg(file("baton-gate")?);
    } else if test_name == "kernels" {
        let mut tests = build("test", &["--workspace", "--test", TESTS[0], "--test", TESTS[1], "--no-run"])?;
        tests.retain(|test| TESTS.contains(&test.name.as_str()));
        if tests.len() != TESTS.len() {
            bail!("cargo did not build the tests {}", TESTS.join(" and "));
        }
        for Executable { name, file, .. } in tests {
            command.arg("--test").arg(format!("{name}={}", file.display()));
        }
    }
    exec(&mut command)
}
