//! `vm`: guests under QEMU, for what this machine's own kernel cannot show.

use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::{
    artifacts::{Program, built},
    run::{become_it, target_folder},
    setup,
};

/// Options of `vm`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Test to run, followed by its options: kernels, steer, failover, takeovers, drbd, postgresql, storage,
    /// containers, guests or nfs. Add `--help` after the name for details, or see docs/internals/vm.md.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    words: Vec<String>,
}

/// The test binaries that run on other kernels.
const TESTS: [&str; 2] = ["programs", "heartbeats"];
/// What runs the whole agent in guests. All of it is optimized there: time is measured, and an emulated processor is slow.
const WITH_AGENT: [&str; 6] = ["failover", "takeovers", "postgresql", "storage", "containers", "guests"];

/// Builds what the guests need, and hands the words on to `baton-vm`, which knows them.
pub fn verb(arguments: &Arguments) -> Result<()> {
    setup::ensure_for_tests()?;
    let what = arguments.words.iter().find(|word| !word.starts_with('-')).map_or("", String::as_str);
    let whole = WITH_AGENT.contains(&what);
    let programs = if whole {
        built(&["build", "--release", "--package", "baton", "--package", "baton-lab", "--bins"])?
    } else {
        // With the workspace's features, so that what the tests have built is not built again.
        built(&["build", "--workspace", "--bin", "baton-vm", "--bin", "baton-guest", "--bin", "baton-gate"])?
    };
    let file = |name: &str| {
        let found = programs.iter().find(|program| program.name == name).map(|program| &program.file);
        found.with_context(|| format!("cargo did not build {name}"))
    };
    let mut command = Command::new(file("baton-vm")?);
    command.arg("--cache").arg(target_folder().join("vm")).arg("--guest").arg(file("baton-guest")?);
    command.args(&arguments.words);
    if whole {
        command.env("BATON_BIN", file("baton")?);
    } else if what == "steer" {
        command.arg("--gate").arg(file("baton-gate")?);
    } else if what == "kernels" {
        let mut tests = built(&["test", "--workspace", "--test", TESTS[0], "--test", TESTS[1], "--no-run"])?;
        tests.retain(|test| TESTS.contains(&test.name.as_str()));
        if tests.len() != TESTS.len() {
            bail!("cargo did not build the tests {}", TESTS.join(" and "));
        }
        for Program { name, file, .. } in tests {
            command.arg("--test").arg(format!("{name}={}", file.display()));
        }
    }
    become_it(&mut command)
}
