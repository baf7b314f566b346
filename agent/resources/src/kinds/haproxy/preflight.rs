//! Checks that Baton could adopt or start the HAProxy of a group on this machine.

use std::{fs, net::IpAddr};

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
    let text = fs::read_to_string(&setup.config).ok()?;
    let vip = group.vips.iter().map(|vip| vip.address).find(|vip| binds(&text, *vip))?;
    let family = if vip.is_ipv4() { "ipv4" } else { "ipv6" };
    let is_allowed = sysctl::read(&format!("{family}/ip_nonlocal_bind")).ok()? != 0;
    (!is_allowed).then(|| format!(". To let HAProxy bind {vip}, first run `sysctl net.{family}.ip_nonlocal_bind=1`"))
}

/// Returns whether a `bind` line names the address, as in `bind :80,ipv6@[2001:db8::1]:443`.
fn binds(text: &str, address: IpAddr) -> bool {
    let lists = text.lines().filter_map(|line| line.trim_start().strip_prefix("bind")?.split_whitespace().next());
    let hosts = lists.flat_map(|list| list.split(',')).filter_map(|item| item.rsplit('@').next()?.rsplit_once(':'));
    hosts.filter_map(|(host, _)| host.trim_matches(['[', ']']).parse().ok()).any(|host: IpAddr| host == address)
}

/// Returns an HAProxy in this network namespace that was started with the configured file.
pub(super) fn running_with_file(setup: &Setup) -> Option<Process> {
    let mut running = Process::in_current_netns().filter(|process| launch::is_haproxy(setup, process));
    running.find(|process| {
        let arguments = fs::read_to_string(format!("/proc/{}/cmdline", process.pid())).unwrap_or_default();
        outdated::loads(process, &setup.config) == Some(true) && !arguments.split('\0').any(|word| word == "-c")
    })
}

#[cfg(test)]
mod tests {
    use super::binds;

    #[test]
    fn only_a_whole_address_on_a_bind_line_counts() {
        let text = "  bind :81,192.0.2.10:80\n\tbind ipv6@[2001:db8::1]:443 ssl\n  server a 192.0.2.7:80\n";
        let found = ["192.0.2.10", "2001:db8::1", "192.0.2.1", "192.0.2.7"].map(|a| binds(text, a.parse().unwrap()));
        assert_eq!(found, [true, true, false, false]);
    }
}
