//! `lint`: the format check, clippy, the links of the site, and the checks that generated files
//! match their sources.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::{
    bpf,
    run::{cargo, cargo_tool, root, run, target_dir},
    setup, site,
};

const USERS_OF_CORE: [&str; 6] =
    ["baton", "baton-bench", "baton-cluster", "baton-node", "baton-serving", "baton-simulation"];

pub fn execute() -> Result<()> {
    setup::ensure_for_lints()?;
    run_all()
}

/// Runs every lint, and stops at the first that fails.
pub fn run_all() -> Result<()> {
    format()?;
    run(cargo_tool("hakari generate").arg("--diff"))
        .context("workspace-hack is outdated; run `cargo hakari generate`")?;
    run(cargo_tool("hakari manage-deps").arg("--dry-run"))
        .context("a crate does not depend on workspace-hack; run `cargo hakari manage-deps`")?;
    independent_of_core()?;
    site::build()?;
    clippy()?;
    bpf::check()
}

/// Checks that a change to a rule of the core recompiles only the crates that run it.
fn independent_of_core() -> Result<()> {
    let tree = cargo("tree --workspace --invert baton-cluster --prefix none").output()?;
    ensure!(tree.status.success(), "cannot list the dependencies: {}", String::from_utf8_lossy(&tree.stderr));
    for name in String::from_utf8_lossy(&tree.stdout).lines().filter_map(|line| line.split(' ').next()) {
        ensure!(
            USERS_OF_CORE.contains(&name),
            "{name} depends on baton-cluster; move the shared types to baton-protocol or baton-types"
        );
    }
    Ok(())
}

/// Checks the formatting, and the shell scripts and the Ansible role that are shipped.
fn format() -> Result<()> {
    run(cargo_tool("fmt").args(["--all", "--check"]))?;
    let providers = std::fs::read_dir(root().join("config/providers"))?.map(|entry| Ok(entry?.path()));
    run(Command::new("shellcheck").args(providers.collect::<Result<Vec<_>>>()?))?;
    let mut lint = Command::new("ansible-lint");
    lint.env("LC_ALL", "C.UTF-8").env("ANSIBLE_HOME", target_dir().join("ansible"));
    run(lint.args(["--offline", "-q", "config/ansible/roles/baton"]).current_dir(root()))
}

pub fn clippy() -> Result<()> {
    let mut clippy = cargo("clippy");
    clippy.args(["--workspace", "--all-targets", "--target-dir"]).arg(target_dir().join("clippy"));
    run(clippy.args(["--", "--deny", "warnings"]))
}
