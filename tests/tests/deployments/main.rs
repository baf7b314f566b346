//! Deploys the release files as an operator would. `cargo xtask package --test` builds them and runs these tests.

mod confined;
mod docker;
mod image;

use std::{path::PathBuf, process::Command, time::Duration};

use anyhow::{Context as _, Result, ensure};
use baton_lab::wait;

fn release_file(variable: &str) -> Result<PathBuf> {
    std::env::var_os(variable).map(PathBuf::from).with_context(|| format!("{variable} is not set"))
}

/// Runs a command that must succeed, and returns all that it has printed.
fn output(command: &mut Command) -> Result<String> {
    let output = command.output()?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    ensure!(output.status.success(), "{command:?} failed: {text}");
    Ok(text)
}

/// Repeats a command until it prints a text, and returns its output.
fn await_text(timeout: Duration, text: &str, mut run: impl FnMut() -> Result<String>) -> Result<String> {
    let mut last = String::new();
    let found = wait::until(timeout, text, || {
        std::thread::sleep(Duration::from_millis(500));
        let result = run();
        let is_found = result.as_ref().is_ok_and(|output| output.contains(text));
        last = result.unwrap_or_else(|error| error.to_string());
        Ok(is_found)
    });
    found.with_context(|| last.clone()).map(|()| last)
}

/// Waits for the token in the output of `baton cluster init`.
fn token(init: &baton_lab::process::Proc) -> Result<String> {
    const COMMAND: &str = "baton cluster join ";
    let output = await_text(Duration::from_secs(40), COMMAND, || Ok(init.output()))?;
    Ok(output.split(COMMAND).nth(1).and_then(|rest| rest.split_whitespace().next()).context("no token")?.to_owned())
}
