//! `baton shutdown-order`: makes systemd stop Baton before everything else when the machine shuts
//! down. `baton.service` runs it.
//!
//! systemd would otherwise stop a group's units, and the daemons that they need, at the same time
//! as the agent. Baton cannot know all of these. Ordering `baton.service` itself after all services
//! would delay its start and form cycles with units that the agent starts, so a helper unit that
//! nothing starts at boot takes that place.

use std::{collections::BTreeSet, fs, io, path::Path, thread, time::Duration};

use super::exit::{CliError, Exit};
use baton_host::process::{self, Process};
use baton_resources::systemd::SYSTEMCTL;

const AGENT_UNIT: &str = "baton.service";
const HELPER_UNIT: &str = "baton-shutdown.service";
/// Units in this directory are gone after a reboot.
const UNIT_DIR: &str = "/run/systemd/system";
const DROP_IN: &str = "[Unit]\nBefore=baton-shutdown.service\n";
/// Makes systemd run a job immediately, regardless of the ordering of units.
const IGNORE_DEPENDENCIES: &str = "--job-mode=ignore-dependencies";
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Arguments of `baton shutdown-order`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    step: Step,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Step {
    /// Create and start the helper unit
    Install,
    /// Stop the agent, if systemd is about to
    Stop,
    /// Remove the helper unit
    Remove,
}

pub(super) fn run(args: &Args) -> Result<Exit, CliError> {
    let result = match args.step {
        Step::Install => install(),
        Step::Stop => stop(),
        Step::Remove => remove(),
    };
    result.map(|()| Exit::Success).map_err(|error| CliError::Failed(format!("{HELPER_UNIT}: {error}")))
}

/// Returns the files below [`UNIT_DIR`] with their contents.
fn files() -> io::Result<[(String, String); 4]> {
    let executable = std::env::current_exe()?;
    let unit = format!(
        "[Unit]\nDescription=Stop Baton first at shutdown\nDocumentation=man:baton(1)\nDefaultDependencies=no\n\
         IgnoreOnIsolate=yes\nConflicts=shutdown.target\nAfter=local-fs.target remote-fs.target network-online.target\n\n\
         [Service]\nType=oneshot\nRemainAfterExit=yes\nExecStop=-\"{}\" shutdown-order stop\n\
         # The timeout of {AGENT_UNIT} applies.\nTimeoutStopSec=infinity\n",
        executable.display()
    );
    Ok([
        (HELPER_UNIT.to_owned(), unit),
        ("service.d/baton-shutdown.conf".to_owned(), DROP_IN.to_owned()),
        ("scope.d/baton-shutdown.conf".to_owned(), DROP_IN.to_owned()),
        // A drop-in of the same name replaces the general one.
        (format!("{HELPER_UNIT}.d/baton-shutdown.conf"), "[Unit]\n".to_owned()),
    ])
}

fn install() -> io::Result<()> {
    let mut changed = false;
    for (name, text) in files()? {
        let path = Path::new(UNIT_DIR).join(name);
        if fs::read_to_string(&path).ok().as_ref() != Some(&text) {
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            fs::write(&path, text)?;
            changed = true;
        }
    }
    if changed {
        systemctl(&["daemon-reload"])?;
    }
    systemctl(&["start", IGNORE_DEPENDENCIES, HELPER_UNIT]).map(drop)
}

fn remove() -> io::Result<()> {
    if !Path::new(UNIT_DIR).join(HELPER_UNIT).exists() {
        return Ok(());
    }
    systemctl(&["stop", HELPER_UNIT])?;
    for (name, _) in files()? {
        let file = Path::new(UNIT_DIR).join(name);
        fs::remove_file(&file).or_else(|error| match error.kind() {
            io::ErrorKind::NotFound => Ok(()),
            _ => Err(error),
        })?;
        if let Some(dir) = file.parent().filter(|dir| *dir != Path::new(UNIT_DIR)) {
            // The directory stays if it has other drop-ins.
            fs::remove_dir(dir).ok();
        }
    }
    systemctl(&["daemon-reload"]).map(drop)
}

/// Runs as the helper unit's stop command, which all other stop jobs wait for. It releases the
/// agent's stop job, and the jobs that the agent's scripts wait for.
fn stop() -> io::Result<()> {
    let mut released = BTreeSet::new();
    loop {
        let waiting = stop_jobs(&systemctl(&["list-jobs", "--no-legend", "--full"])?);
        if !waiting.contains(AGENT_UNIT) {
            return Ok(());
        }
        let wanted = stopped_by_scripts().into_iter().chain([AGENT_UNIT.to_owned()]);
        for unit in wanted.filter(|unit| waiting.contains(unit) && released.insert(unit.clone())) {
            systemctl(&["stop", "--no-block", IGNORE_DEPENDENCIES, "--", &unit])?;
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// The units with a stop job in the output of `systemctl list-jobs`.
fn stop_jobs(listing: &str) -> BTreeSet<String> {
    let stopped = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, unit, "stop", ..] => Some(unit.to_owned()),
        _ => None,
    };
    listing.lines().filter_map(stopped).collect()
}

/// The units for which a script or an OCF agent has run `systemctl stop`.
fn stopped_by_scripts() -> Vec<String> {
    let callers = Process::in_current_netns().filter(|process| {
        process.name().is_ok_and(|name| name == "systemctl") && process.service().is_some_and(|unit| unit == AGENT_UNIT)
    });
    let command_lines =
        callers.filter_map(|process| fs::read_to_string(format!("/proc/{}/cmdline", process.pid())).ok());
    command_lines.flat_map(|line| units_to_stop(&line)).collect()
}

fn units_to_stop(command_line: &str) -> Vec<String> {
    let names = command_line.split('\0').skip_while(|word| *word != "stop").skip(1);
    let names = names.filter(|name| !name.is_empty() && !name.starts_with('-'));
    names.flat_map(|name| [name.to_owned(), format!("{name}.service")]).collect()
}

fn systemctl(arguments: &[&str]) -> io::Result<String> {
    let result = process::run(Path::new(SYSTEMCTL), arguments, SYSTEMCTL_TIMEOUT)?;
    if result.success {
        return Ok(result.output);
    }
    Err(io::Error::other(format!("`systemctl {}` failed: {}", arguments.join(" "), result.output.trim())))
}
