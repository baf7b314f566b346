//! `baton shutdown-order`: makes systemd stop Baton before everything else when the machine shuts down. `baton.service` runs it.
//!
//! systemd would otherwise stop a group's units, and the daemons that they need, at the same time as the agent. Baton
//! cannot know all of these. Ordering `baton.service` itself after all services would delay its start and form cycles
//! with units that the agent starts, so a helper unit that nothing starts at boot takes that place.

use std::{collections::BTreeSet, fs, io, path::Path, thread, time::Duration};

use super::exit::{Exit, Failure};
use baton_host::process::{self, Process};
use baton_resources::systemd::SYSTEMCTL;

const AGENT: &str = "baton.service";
const HELPER: &str = "baton-shutdown.service";
/// Units in this directory are gone after a reboot.
const UNITS: &str = "/run/systemd/system";
const DROP_IN: &str = "[Unit]\nBefore=baton-shutdown.service\n";
/// Runs a job at once, without regard to the order of units.
const AT_ONCE: &str = "--job-mode=ignore-dependencies";
const LIMIT: Duration = Duration::from_secs(60);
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

pub(super) fn run(args: &Args) -> Result<Exit, Failure> {
    let done = match args.step {
        Step::Install => install(),
        Step::Stop => stop(),
        Step::Remove => remove(),
    };
    done.map(|()| Exit::Done).map_err(|error| Failure::Undone(format!("{HELPER}: {error}")))
}

/// The files below [`UNITS`], with their contents.
fn files() -> io::Result<[(String, String); 4]> {
    let program = std::env::current_exe()?;
    let unit = format!(
        "[Unit]\nDescription=Stop Baton first at shutdown\nDocumentation=man:baton(1)\nDefaultDependencies=no\n\
         IgnoreOnIsolate=yes\nConflicts=shutdown.target\nAfter=local-fs.target remote-fs.target network-online.target\n\n\
         [Service]\nType=oneshot\nRemainAfterExit=yes\nExecStop=-\"{}\" shutdown-order stop\n\
         # The timeout of {AGENT} applies.\nTimeoutStopSec=infinity\n",
        program.display()
    );
    Ok([
        (HELPER.to_owned(), unit),
        ("service.d/baton-shutdown.conf".to_owned(), DROP_IN.to_owned()),
        ("scope.d/baton-shutdown.conf".to_owned(), DROP_IN.to_owned()),
        // A drop-in of the same name replaces the general one.
        (format!("{HELPER}.d/baton-shutdown.conf"), "[Unit]\n".to_owned()),
    ])
}

fn install() -> io::Result<()> {
    let mut changed = false;
    for (name, text) in files()? {
        let path = Path::new(UNITS).join(name);
        if fs::read_to_string(&path).ok().as_ref() != Some(&text) {
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            fs::write(&path, text)?;
            changed = true;
        }
    }
    if changed {
        systemctl(&["daemon-reload"])?;
    }
    systemctl(&["start", AT_ONCE, HELPER]).map(drop)
}

fn remove() -> io::Result<()> {
    if !Path::new(UNITS).join(HELPER).exists() {
        return Ok(());
    }
    systemctl(&["stop", HELPER])?;
    for (name, _) in files()? {
        fs::remove_file(Path::new(UNITS).join(name)).or_else(|error| match error.kind() {
            io::ErrorKind::NotFound => Ok(()),
            _ => Err(error),
        })?;
    }
    systemctl(&["daemon-reload"]).map(drop)
}

/// All stop jobs wait for this function. It releases the agent's, and those that the agent's programs wait for.
fn stop() -> io::Result<()> {
    let mut released = BTreeSet::new();
    loop {
        let waiting = stop_jobs(&systemctl(&["list-jobs", "--no-legend", "--full"])?);
        if !waiting.contains(AGENT) {
            return Ok(());
        }
        let wanted = stopped_by_scripts().into_iter().chain([AGENT.to_owned()]);
        for unit in wanted.filter(|unit| waiting.contains(unit) && released.insert(unit.clone())) {
            systemctl(&["stop", "--no-block", AT_ONCE, "--", &unit])?;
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
    let callers = Process::in_own_network().filter(|process| {
        process.name().is_ok_and(|name| name == "systemctl") && process.service().is_some_and(|unit| unit == AGENT)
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
    let done = process::run(Path::new(SYSTEMCTL), arguments, LIMIT)?;
    if done.success {
        return Ok(done.output);
    }
    Err(io::Error::other(format!("`systemctl {}` failed: {}", arguments.join(" "), done.output.trim())))
}
