//! The commands that change all members from one machine. Each is killed at some step, and then
//! run again.

use std::{fs, process::Command, time::Duration};

use anyhow::{Context as _, Result};
use baton_host::clock;

use super::inject::run_command;
use crate::{
    baton::{Baton, GROUP, configuration_file},
    process::Proc,
    scene::Scene,
    topology::{Lab, Machine},
    wait,
};

const TIMEOUT: Duration = Duration::from_secs(60);

fn spawn(lab: &Lab, machine: &Machine, arguments: &[&str]) -> Result<Proc> {
    let mut command = Command::new(Baton::binary()?);
    command.arg("--config").arg(configuration_file(lab, machine)).args(arguments);
    Proc::spawn(lab.dir(), &machine.ns, &format!("command-{}", clock::now()), command)
}

/// Runs a command, and kills it after some of its lines or after `limit`. Returns whether it had
/// succeeded by then.
pub fn interrupt(lab: &Lab, machine: &Machine, arguments: &[&str], lines: usize, limit: Duration) -> Result<bool> {
    let mut command = spawn(lab, machine, arguments)?;
    let printed =
        |command: &Proc| command.output().lines().filter(|line| !line.starts_with([' ', '+', '-', '@'])).count();
    wait::until(limit, "the command", || Ok(!command.is_running() || printed(&command) >= lines)).ok();
    if command.is_running() {
        return command.kill().map(|()| false);
    }
    Ok(command.terminate(Duration::ZERO)?.success())
}

/// Writes a copy of a machine's configuration in which one setting is toggled, and returns its path.
pub fn toggled_configuration(lab: &Lab, machine: &Machine) -> Result<String> {
    let (text, path) = (fs::read_to_string(configuration_file(lab, machine))?, lab.dir().path().join("toggled.toml"));
    let without = format!("name = \"{GROUP}\"\n");
    let with = format!("{without}migration_threshold = 4\n");
    fs::write(&path, if text.contains(&with) { text.replace(&with, &without) } else { text.replace(&without, &with) })?;
    Ok(path.display().to_string())
}

/// Runs a command that prints `lines` lines, kills it after any of them, and repeats it.
fn interrupt_and_repeat(scene: &Scene, arguments: &[&str], lines: u64) -> Result<()> {
    let lines = usize::try_from(clock::now() / 1_000 % (lines + 1))?;
    interrupt(&scene.lab, &scene.lab.nodes[1], arguments, lines, TIMEOUT)?;
    run_command(scene, arguments)
}

pub(super) fn apply(scene: &Scene) -> Result<()> {
    let file = toggled_configuration(&scene.lab, &scene.lab.nodes[0])?;
    interrupt_and_repeat(scene, &["config", "apply", "--yes", &file], 8)
}

pub(super) fn rotate(scene: &Scene) -> Result<()> {
    interrupt_and_repeat(scene, &["key", "rotate"], 12)
}

/// Empties the arbiter's data directory, and gives the machine its ID back.
pub(super) fn reinstall(scene: &mut Scene) -> Result<()> {
    scene.system.arbiter_process().context("the arbiter is not running")?.kill()?;
    let lab = &scene.lab;
    for entry in fs::read_dir(Baton::data_dir(lab, lab.arbiter.as_ref().context("the lab has no arbiter")?))? {
        let path = entry?.path();
        if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }?;
    }
    // The command is refused until the arbiter counts as down, and is not needed once it has
    // printed its token: the machine still has its key and configuration.
    wait::until(TIMEOUT, "the arbiter's machine to be retired", || {
        let mut command = spawn(lab, &lab.nodes[0], &["member", "replace", "arb"])?;
        let has_token = |command: &Proc| command.output().contains("baton cluster join");
        wait::until(TIMEOUT, "a token", || Ok(!command.is_running() || has_token(&command)))?;
        command.kill()?;
        Ok(has_token(&command))
    })?;
    scene.system.start(lab)
}
