//! Changes a cluster from one machine while HTTP clients use it. No request may fail.

mod admin_key;
mod ansible;
mod commands;
mod configuration;
mod disturbances;
mod files;
mod health_gate;
mod keys;
mod members;
mod network_pair;

use std::{fs, path::PathBuf, process::Command, time::Duration};

use anyhow::{Context as _, Result, ensure};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, Profile},
    load::{
        Proxied, at_vips,
        http::{self, Load},
        proxy,
    },
    process::Proc,
    scene::Scene,
    topology::{Machine, Spec},
    wait,
};

const ARBITER: usize = 2;
const TIMEOUT: Duration = Duration::from_secs(90);

/// Returns agents whose lease outlasts the stalls of a busy machine, each with its own key file.
fn agents() -> Baton {
    let profile = Profile::custom(Duration::from_millis(50), Duration::from_millis(1_500));
    Baton::new(profile).accepting_changes().with_own_key_files()
}

/// Starts a cluster with HAProxy, and returns it with its owner.
fn start(spec: Spec, agents: Baton) -> Result<(Scene, usize)> {
    let mut scene = Scene::builder(spec)?.with_load(Proxied::BySystem).start(Box::new(agents.with_haproxy("")))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    Ok((scene, owner))
}

/// Runs `change` under load, and checks that no request fails.
fn under_load(scene: &mut Scene, port: u16, change: impl FnOnce(&mut Scene) -> Result<()>) -> Result<()> {
    let spec = http::Spec::standard(at_vips(port)[0]).scaled(0.02);
    let load = Load::start(&scene.client()?, spec.clone())?;
    load.ready(&spec, TIMEOUT)?;
    let (from, counters) = (clock::now(), scene.counters()?);
    // The scene's own checks would hide this error if they failed too.
    change(scene).inspect_err(|error| eprintln!("{error:#}"))?;
    let report = load.finish(from)?;
    ensure!(report.requests() > 0, "the clients sent no request");
    scene.ensure_no_loss(&report, &counters)
}

fn with_proxy_load(scene: &mut Scene, change: impl FnOnce(&mut Scene) -> Result<()>) -> Result<()> {
    under_load(scene, proxy::PORT, change)
}

/// Returns a member by its position: the nodes, then the arbiter.
fn member(scene: &Scene, position: usize) -> Machine {
    scene.lab.voters().cloned().collect::<Vec<_>>().swap_remove(position)
}

fn file(scene: &Scene, position: usize, name: &str) -> PathBuf {
    Baton::dir(&scene.lab, &member(scene, position)).join(name)
}

fn configuration(scene: &Scene, position: usize) -> Result<String> {
    Ok(fs::read_to_string(file(scene, position, "baton.toml"))?)
}

fn run(scene: &Scene, position: usize, arguments: &[&str]) -> Result<String> {
    Baton::command(&scene.lab, &member(scene, position), arguments)
}

/// Runs a command that must fail with this exit code and message.
fn refused(scene: &Scene, position: usize, arguments: &[&str], code: i32, message: &str) -> Result<()> {
    let output = Baton::build_command(&scene.lab, &member(scene, position), arguments)?.output()?;
    let is_expected = output.status.code() == Some(code) && String::from_utf8_lossy(&output.stderr).contains(message);
    ensure!(is_expected, "expected {code} and `{message}`: {output:?}");
    Ok(())
}

fn spawn(scene: &Scene, position: usize, arguments: &[&str]) -> Result<Proc> {
    let mut command = Command::new(Baton::binary()?);
    command.arg("--config").arg(file(scene, position, "baton.toml")).args(arguments);
    Proc::spawn(scene.lab.dir(), &member(scene, position).ns, &format!("command-{}", clock::now()), command)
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

/// Applies a change that must succeed, with a short settling time.
fn apply(scene: &Scene, position: usize, arguments: &[&str]) -> Result<String> {
    run(scene, position, &[&["config", "apply", "--yes", "--settle=100ms"], arguments].concat())
}

/// Waits until the output of a command contains a text.
fn wait_for_text(scene: &Scene, position: usize, arguments: &[&str], text: &str) -> Result<()> {
    wait::until(TIMEOUT, text, || Ok(run(scene, position, arguments).is_ok_and(|output| output.contains(text))))
}

/// Writes a changed copy of the first node's file, and returns its path.
fn draft(scene: &Scene, name: &str, change: impl Fn(&str) -> String) -> Result<String> {
    let path = scene.lab.dir().path().join(name);
    fs::write(&path, change(&configuration(scene, 0)?))?;
    Ok(path.display().to_string())
}
