//! Runs the binary behind `cargo xtask demo`, the first command in the README.

use std::process::Command;

use anyhow::{Result, ensure};
use serde_json::Value;

#[test]
fn demo_runs_to_completion() -> Result<()> {
    // The demo takes the lab lock itself, and fails if two nodes serve at the same time.
    let output = Command::new(env!("CARGO_BIN_EXE_baton-demo")).arg("--json").output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "the demo failed: {stderr}");
    ensure!(serde_json::from_slice::<Value>(&output.stdout)?.is_object(), "the demo printed no JSON object: {stderr}");
    ensure!(stderr.contains("Switchovers complete."), "{stderr}");
    Ok(())
}
