//! README's first command, `cargo xtask demo`, from where that has built the programs.

use std::process::Command;

use anyhow::{Result, ensure};
use serde_json::Value;

#[test]
fn the_demo_runs_to_its_end() -> Result<()> {
    // It waits for the lab by itself, and fails where two nodes served at once.
    let output = Command::new(env!("CARGO_BIN_EXE_baton-demo")).arg("--json").output()?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "the demo failed: {said}");
    ensure!(serde_json::from_slice::<Value>(&output.stdout)?.is_object(), "the demo printed no JSON object: {said}");
    ensure!(said.contains("Switchovers complete."), "{said}");
    Ok(())
}
