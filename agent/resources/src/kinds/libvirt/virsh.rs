//! Builds `virsh` command lines and parses their output.

use std::{io, net::IpAddr, path::Path, time::Duration};

use super::config::{Guest, Libvirt};
use crate::output::last_lines;
use baton_host::process::run;

/// The path on Debian, Fedora and other distributions.
pub(crate) const VIRSH: &str = "/usr/bin/virsh";
/// Used to set `LC_ALL=C`, so that the output is not translated.
const ENV: &str = "/usr/bin/env";
/// The reasons in `virsh domstate --reason` for which a paused guest counts as failed.
const FATAL_PAUSE_REASONS: [&str; 5] = ["I/O error", "watchdog", "crashed", "panicked", "post-copy failed"];
/// The reason in `virsh domstate --reason` for a guest that has migrated away.
pub const MIGRATED: &str = "migrated";
/// The error message for an unknown domain, but also for a failed lookup. [`query_state`]
/// distinguishes the two.
pub const NO_DOMAIN: &str = "failed to get domain";

/// The state of a guest according to libvirt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    Running,
    /// The guest is paused and can be resumed.
    Paused(String),
    /// The guest has crashed, or is paused because of an error.
    Failed(String),
    /// The guest is shut off for this reason.
    Off(String),
    /// libvirt has no such guest.
    Unknown,
    /// Any other state, such as "in shutdown" or "pmsuspended".
    Other(String),
}

/// Builds a complete command line, including the executable.
pub fn command_line(uri: &str, command: &[&str]) -> Vec<String> {
    // Disable keepalives, so that `virsh` never mistakes a busy libvirt for a dead one. Its exit
    // must mean that the request has finished.
    command_line_with_keepalive(uri, "0", command)
}

/// Builds a command line with a keepalive interval in seconds. `virsh` gives up after several
/// missed keepalives, and 0 disables them.
fn command_line_with_keepalive(uri: &str, interval: &str, command: &[&str]) -> Vec<String> {
    let fixed = [ENV, "LC_ALL=C", VIRSH, "--quiet", "--keepalive-interval", interval, "--connect", uri];
    fixed.iter().chain(command).map(|arg| (*arg).to_owned()).collect()
}

/// Builds the command that live-migrates a guest to the libvirt at `to` and leaves it paused there.
/// The memory is sent to `address`, or to an address that libvirt chooses.
pub fn migrate(guest: &Guest, to: &str, address: Option<IpAddr>) -> Vec<String> {
    // `--auto-converge` throttles a guest that dirties memory faster than it can be sent.
    let command = ["migrate", "--live", "--suspend", "--abort-on-error", "--auto-converge"];
    let mut command = [&command[..], &["--domain", &guest.domain, "--desturi", to]].concat();
    let endpoint = address.map(|address| (format!("tcp://{}", uri_host(address)), address.to_string()));
    if let Some((uri, listen)) = &endpoint {
        command.extend(["--migrateuri", uri, "--listen-address", listen]);
    }
    command_line_with_keepalive(&guest.uri, "2", &command)
}

/// Formats an address as the host part of a URI.
pub fn uri_host(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => format!("[{address}]"),
    }
}

/// Builds the command that starts a guest.
pub fn start(spec: &Libvirt) -> Vec<String> {
    match &spec.definition {
        Some(file) => command_line(&spec.guest.uri, &["create", "--file", &file.display().to_string()]),
        // Discard a saved memory image, which is older than the disks if the guest has run
        // elsewhere.
        None => command_line(&spec.guest.uri, &["start", "--force-boot", "--domain", &spec.guest.domain]),
    }
}

pub fn installed() -> bool {
    Path::new(VIRSH).exists()
}

/// Runs a `virsh` command and returns its output. Blocks.
///
/// # Errors
/// `virsh` cannot be run, times out, or reports an error.
pub fn call(uri: &str, command: &[&str], limit: Duration) -> io::Result<String> {
    let argv = command_line(uri, command);
    let (program, arguments) = argv.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let result = run(Path::new(program), arguments, limit)?;
    if result.success {
        return Ok(result.output.trim().to_owned());
    }
    Err(io::Error::other(last_lines(result.output.as_bytes()).unwrap_or_else(|| result.status.to_string())))
}

/// Queries the state of a guest. Blocks.
///
/// # Errors
/// As [`call`].
pub fn query_state(guest: &Guest, limit: Duration) -> io::Result<State> {
    match call(&guest.uri, &["domstate", "--reason", "--domain", &guest.domain], limit) {
        Ok(text) => Ok(parse_state(&text)),
        // Only the list of domains proves that the guest is unknown, because a failed lookup has
        // the same message.
        Err(e) if e.to_string().contains(NO_DOMAIN) => {
            let known = call(&guest.uri, &["list", "--all", "--name", "--uuid"], limit)?;
            if is_listed(&known, &guest.domain) { Err(e) } else { Ok(State::Unknown) }
        }
        Err(e) => Err(e),
    }
}

/// Returns whether a list of UUIDs and names contains a guest, by either of them.
fn is_listed(list: &str, domain: &str) -> bool {
    let mut rows = list.lines().map(|row| row.trim().split_once(' ').unwrap_or((row.trim(), "")));
    rows.any(|(uuid, name)| uuid == domain || name.trim() == domain)
}

/// Parses a state such as "paused (I/O error)".
fn parse_state(text: &str) -> State {
    let (state, reason) = text.split_once(" (").unwrap_or((text, ""));
    let reason = reason.trim_end_matches(')');
    match state {
        "running" | "idle" => State::Running,
        "crashed" => State::Failed(text.to_owned()),
        "paused" if FATAL_PAUSE_REASONS.contains(&reason) => State::Failed(text.to_owned()),
        "paused" => State::Paused(text.to_owned()),
        "shut off" => State::Off(reason.to_owned()),
        _ => State::Other(text.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guest_is_listed_by_name_or_uuid() {
        let list = "6695eb01-f6a4-8304-79aa-97f2502e193f web1\n0d3a5e0c-2b5e-4f43-9a3c-5b8f0c1f5d1e my guest\n";
        for (domain, listed) in [
            ("web1", true),
            ("my guest", true),
            ("6695eb01-f6a4-8304-79aa-97f2502e193f", true),
            ("web", false),
            ("", false),
        ] {
            assert_eq!(is_listed(list, domain), listed, "{domain}");
        }
    }

    #[test]
    fn parses_domstate_output() {
        assert_eq!(parse_state("running (booted)"), State::Running);
        assert_eq!(parse_state("paused (user)"), State::Paused("paused (user)".into()));
        assert_eq!(parse_state("paused (I/O error)"), State::Failed("paused (I/O error)".into()));
        assert_eq!(parse_state("shut off (migrated)"), State::Off("migrated".into()));
        assert_eq!(parse_state("in shutdown (user)"), State::Other("in shutdown (user)".into()));
    }
}
