//! Changes a cluster from one machine while HTTP clients use it. No request may fail.

mod ansible;
mod configuration;
mod keys;
mod members;

use std::{fs, path::PathBuf, process::Command, time::Duration};

use anyhow::{Context as _, Result, ensure};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, Profile},
    gates,
    load::{
        http::{self, Load},
        proxy,
        stage::{Proxied, Stage, at_vips},
    },
    process::Proc,
    topology::{Machine, Spec},
    wait,
};

const TIMEOUT: Duration = Duration::from_secs(90);

/// Returns agents whose lease outlasts the stalls of a busy machine, each with its own key file.
fn agents() -> Baton {
    let profile = Profile::custom(Duration::from_millis(50), Duration::from_millis(1_500));
    Baton::new(profile, gates::INSPECT).accepting_changes().with_own_key_files()
}

/// Starts a cluster with HAProxy, and returns it with its owner.
fn start(spec: Spec, agents: Baton) -> Result<(Stage, usize)> {
    let mut stage = Stage::new(spec, Box::new(agents.with_haproxy("")), Proxied::BySystem)?;
    let owner = stage.wait_until_steady(TIMEOUT)?;
    Ok((stage, owner))
}

/// Runs `change` under load, and checks that no request fails.
fn under_load(stage: &mut Stage, port: u16, change: impl FnOnce(&mut Stage) -> Result<()>) -> Result<()> {
    let spec = http::Spec::standard(at_vips(port)[0]).scaled(0.02);
    let load = Load::start(&stage.client()?, spec.clone())?;
    load.ready(&spec, TIMEOUT)?;
    let (from, counters) = (clock::now(), stage.counters()?);
    // The stage's own checks would hide this error if they failed too.
    change(stage).inspect_err(|error| eprintln!("{error:#}"))?;
    let report = load.finish(from)?;
    ensure!(report.requests() > 0, "the clients sent no request");
    stage.ensure_no_loss(&report, &counters)
}

fn with_proxy_load(stage: &mut Stage, change: impl FnOnce(&mut Stage) -> Result<()>) -> Result<()> {
    under_load(stage, proxy::PORT, change)
}

/// Returns a member by its position: the nodes, then the arbiter.
fn member(stage: &Stage, position: usize) -> Machine {
    stage.lab.voters().cloned().collect::<Vec<_>>().swap_remove(position)
}

fn file(stage: &Stage, position: usize, name: &str) -> PathBuf {
    Baton::dir(&stage.lab, &member(stage, position)).join(name)
}

fn configuration(stage: &Stage, position: usize) -> Result<String> {
    Ok(fs::read_to_string(file(stage, position, "baton.toml"))?)
}

fn run(stage: &Stage, position: usize, arguments: &[&str]) -> Result<String> {
    Baton::command(&stage.lab, &member(stage, position), arguments)
}

/// Runs a command that must fail with this exit code and message.
fn refused(stage: &Stage, position: usize, arguments: &[&str], code: i32, message: &str) -> Result<()> {
    let output = Baton::build_command(&stage.lab, &member(stage, position), arguments)?.output()?;
    let is_expected = output.status.code() == Some(code) && String::from_utf8_lossy(&output.stderr).contains(message);
    ensure!(is_expected, "expected {code} and `{message}`: {output:?}");
    Ok(())
}

fn spawn(stage: &Stage, position: usize, arguments: &[&str]) -> Result<Proc> {
    let mut command = Command::new(Baton::binary()?);
    command.arg("--config").arg(file(stage, position, "baton.toml")).args(arguments);
    Proc::spawn(stage.lab.dir(), &member(stage, position).ns, &format!("command-{}", clock::now()), command)
}

/// Waits until a command has printed a text, and returns the rest of that line.
fn wait_for_output(command: &mut Proc, text: &str) -> Result<String> {
    wait::until_some(TIMEOUT, text, || {
        let (is_running, output) = (command.is_running(), command.output());
        let rest = output.split_once(text).and_then(|(_, rest)| rest.split_once('\n')).map(|(line, _)| line.to_owned());
        ensure!(is_running || rest.is_some(), "the command ended without `{text}`:\n{output}");
        Ok(rest)
    })
}

/// Waits until a command has ended, and returns whether it succeeded.
fn succeeds(command: &mut Proc) -> Result<bool> {
    wait::until(TIMEOUT, "the command to end", || Ok(!command.is_running())).with_context(|| command.output())?;
    Ok(command.terminate(Duration::ZERO)?.success())
}
