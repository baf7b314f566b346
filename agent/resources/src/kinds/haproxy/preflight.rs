//! Checks that Baton could adopt or start the HAProxy of a group on this machine.

use std::fs;

use super::{Setup, check, launch, outdated, runtime::Client, unit};
use baton_config::{Config, Group, ManagedBy};
use baton_host::process::Process;

/// Describes everything that would keep the group's HAProxy from serving here.
pub fn problems(config: &Config, group: &Group) -> Vec<String> {
    let problem = |setup: Setup| examine(&setup).err().map(|why| format!("{}: {why}", setup.name));
    Setup::of(config, group).into_iter().filter(|setup| setup.name == setup.instance).filter_map(problem).collect()
}

/// Runs HAProxy's configuration check, and returns a client for the stats socket.
pub(super) fn validate_file(setup: &Setup) -> Result<Client, String> {
    let (_, client) = launch::read(setup)?;
    check::check(setup).map(|()| client)
}

pub(super) fn examine(setup: &Setup) -> Result<(), String> {
    let client = validate_file(setup)?;
    if let Some(master) = launch::discover(setup, &client) {
        return launch::query_worker(&client, &master).map(drop);
    }
    let socket = client.path().display();
    let unreachable = match &setup.spec.managed {
        ManagedBy::Systemd(name) => Some(unit::main_process(name)?),
        ManagedBy::Process => running_with_file(setup),
    };
    match (unreachable, client.path().parent()) {
        (Some(process), _) => Err(format!(
            "HAProxy (process {}) is running but does not respond on {socket}; reload it so that it opens this stats \
             socket",
            process.pid()
        )),
        (None, Some(directory)) if !directory.is_dir() && !directory.starts_with(&setup.run_dir) => {
            Err(format!("the directory of the stats socket {socket} does not exist; create it, or correct the path"))
        }
        (None, _) => Ok(()),
    }
}

/// Returns an HAProxy in this network namespace that was started with the configured file.
pub(super) fn running_with_file(setup: &Setup) -> Option<Process> {
    let mut running = Process::in_current_netns().filter(|process| launch::is_haproxy(setup, process));
    running.find(|process| {
        let arguments = fs::read_to_string(format!("/proc/{}/cmdline", process.pid())).unwrap_or_default();
        outdated::loads(process, &setup.config) == Some(true) && !arguments.split('\0').any(|word| word == "-c")
    })
}
