//! Checks that Baton could adopt or start the HAProxy of a group on this machine.

use std::fs;

use super::{Setup, check, launch, outdated, runtime::Client, unit};
use baton_config::{Config, Group, ManagedBy};
use baton_host::process::Process;
use baton_netlink::sysctl;

/// Describes everything that would keep the group's HAProxy from serving here.
pub fn problems(config: &Config, group: &Group) -> Vec<String> {
    let problem = |setup: Setup| {
        let why = examine(&setup).err()?;
        Some(format!("{}: {why}{}", setup.name, bind_advice(&setup, group).unwrap_or_default()))
    };
    Setup::of(config, group).into_iter().filter(|setup| setup.name == setup.instance).filter_map(problem).collect()
}

/// Warns about a unit that would not start after a reboot.
pub fn advice(setup: &Setup) -> Option<String> {
    let ManagedBy::Systemd(name) = &setup.spec.managed else { return None };
    (setup.name == setup.instance && unit::is_disabled(name))
        .then(|| format!("{name} is disabled, so this node cannot serve after a reboot; run `systemctl enable {name}`"))
}

/// Runs HAProxy's configuration check, and returns a client for the stats socket.
pub(super) fn validate_file(setup: &Setup) -> Result<Client, String> {
    let (_, client) = launch::read(setup)?;
    check::check(setup).map(|()| client)
}

fn examine(setup: &Setup) -> Result<(), String> {
    let Some((process, client)) = examine_for_reload(setup)? else { return Ok(()) };
    Err(format!(
        "HAProxy (process {}) is running but does not respond on {}; reload it so that it opens this stats socket",
        process.pid(),
        client.path().display()
    ))
}

/// Checks that HAProxy could load its files. Returns a running HAProxy that has yet to open their stats socket.
pub(super) fn examine_for_reload(setup: &Setup) -> Result<Option<(Process, Client)>, String> {
    let client = validate_file(setup)?;
    if let Some(master) = launch::discover(setup, &client) {
        return launch::query_worker(&client, &master).map(|_| None);
    }
    let running = match &setup.spec.managed {
        ManagedBy::Systemd(name) => Some(unit::main_process(name)?),
        ManagedBy::Process => running_with_file(setup),
    };
    if client.path().parent().is_some_and(|directory| !directory.is_dir() && !directory.starts_with(&setup.run_dir)) {
        let socket = client.path().display();
        return Err(format!(
            "the directory of the stats socket {socket} does not exist; create it, or correct the path"
        ));
    }
    Ok(running.map(|process| (process, client)))
}

/// Before the first start of an agent, a unit cannot bind a VIP.
fn bind_advice(setup: &Setup, group: &Group) -> Option<String> {
    let ManagedBy::Systemd(name) = &setup.spec.managed else { return None };
    unit::main_process(name).err()?;
    let (cfg, _) = launch::read(setup).ok()?;
    let vip = group.vips.iter().map(|vip| vip.address).find(|vip| cfg.bound_addresses.contains(vip))?;
    let family = if vip.is_ipv4() { "ipv4" } else { "ipv6" };
    let is_allowed = sysctl::read(&format!("{family}/ip_nonlocal_bind")).ok()? != 0;
    (!is_allowed).then(|| format!(". To let HAProxy bind {vip}, first run `sysctl net.{family}.ip_nonlocal_bind=1`"))
}

/// Returns an HAProxy in this network namespace that was started with the configured file.
pub(super) fn running_with_file(setup: &Setup) -> Option<Process> {
    let mut running = Process::in_current_netns().filter(|process| launch::is_haproxy(setup, process));
    running.find(|process| {
        let arguments = fs::read_to_string(format!("/proc/{}/cmdline", process.pid())).unwrap_or_default();
        outdated::loads(process, &setup.config) == Some(true) && !arguments.split('\0').any(|word| word == "-c")
    })
}
