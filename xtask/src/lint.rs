//! `lint`: the format check, clippy, and the check that the BPF object matches its sources.

use anyhow::Result;

use crate::{
    bpf,
    run::{cargo, cargo_aside, run, start_aside, target_folder},
    setup,
};

/// The verb.
pub fn verb() -> Result<()> {
    setup::ensure_for_tests()?;
    format()?;
    clippy()?;
    bpf::check()
}

/// Checks the formatting.
pub fn format() -> Result<()> {
    run(cargo().args(["fmt", "--all", "--check"]))
}

/// Runs clippy at low priority. With its own directory, it does not block the cargo that runs the tests.
pub fn clippy() -> Result<()> {
    let mut clippy = cargo_aside();
    clippy.args(["clippy", "--workspace", "--all-targets", "--target-dir"]).arg(target_folder().join("clippy"));
    clippy.args(["--", "--deny", "warnings"]);
    start_aside(&mut clippy, target_folder().join("clippy.log"))?.end()
}
