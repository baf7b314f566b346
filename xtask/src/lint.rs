//! `lint`: the format check, clippy, and the check that the BPF object matches its sources.

use std::process::Command;

use anyhow::Result;

use crate::{
    bpf,
    run::{cargo, cargo_low_priority, root, run, spawn_background, target_dir},
    setup,
};

pub fn execute() -> Result<()> {
    setup::ensure_for_tests()?;
    format()?;
    clippy()?;
    bpf::check()
}

/// Checks the formatting, and the shell scripts and the Ansible role that are shipped.
pub fn format() -> Result<()> {
    run(cargo().args(["fmt", "--all", "--check"]))?;
    let providers = std::fs::read_dir(root().join("config/providers"))?.map(|entry| Ok(entry?.path()));
    run(Command::new("shellcheck").args(providers.collect::<Result<Vec<_>>>()?))?;
    let mut lint = Command::new("ansible-lint");
    lint.env("LC_ALL", "C.UTF-8").env("ANSIBLE_HOME", target_dir().join("ansible"));
    run(lint.args(["--offline", "-q", "config/ansible/roles/baton"]).current_dir(root()))
}

/// Runs clippy at low priority. With its own directory, it does not block the cargo that runs the
/// tests.
pub fn clippy() -> Result<()> {
    let mut clippy = cargo_low_priority();
    clippy.args(["clippy", "--workspace", "--all-targets", "--target-dir"]).arg(target_dir().join("clippy"));
    clippy.args(["--", "--deny", "warnings"]);
    spawn_background(&mut clippy, target_dir().join("clippy.log"))?.wait()
}
