//! `virsh`, libvirt's own program: what it is called with, and what it answers.

use std::{io, net::IpAddr, path::Path, time::Duration};

use crate::output::last_lines;
use baton_config::kinds::{Guest, Libvirt};
use baton_host::process::run;

/// Where Debian, Fedora and others have it.
pub(crate) const VIRSH: &str = "/usr/bin/virsh";
/// Calls it with the words of its answers untranslated.
const ENV: &str = "/usr/bin/env";
/// Why a guest stands still for good, in the words of `virsh domstate --reason`.
const FAILED: [&str; 5] = ["I/O error", "watchdog", "crashed", "panicked", "post-copy failed"];
/// Why a guest does not run that was moved away, in the same words.
pub const MIGRATED: &str = "migrated";
/// What it says of a guest that libvirt does not have, and just so where libvirt could not tell: [`ask`] tells the two apart.
pub const NO_DOMAIN: &str = "failed to get domain";

/// What libvirt says of a guest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    /// It runs.
    Running,
    /// It stands still, and goes on when somebody says so.
    Paused(String),
    /// It stands still or has crashed, and does not go on by itself.
    Failed(String),
    /// It does not run; why, as far as libvirt knows.
    Off(String),
    /// libvirt has no such guest.
    Unknown,
    /// Anything else: "in shutdown", "pmsuspended".
    Other(String),
}

/// The whole command, for [`run`] and the like: the program first.
pub fn words(uri: &str, command: &[&str]) -> Vec<String> {
    // Without an interval it never takes a busy libvirt for a dead one: its end must mean that the request is over.
    words_alive(uri, "0", command)
}

/// The same for one that gives up when libvirt has not answered so often in a row, asked by this interval in seconds; 0: never.
fn words_alive(uri: &str, interval: &str, command: &[&str]) -> Vec<String> {
    let fixed = [ENV, "LC_ALL=C", VIRSH, "--quiet", "--keepalive-interval", interval, "--connect", uri];
    fixed.iter().chain(command).map(|word| (*word).to_owned()).collect()
}

/// What sends a guest as it runs to the libvirt at `to`, where it stands still afterwards. Its memory goes to `address`; without one
/// libvirt chooses the way.
pub fn migrate(guest: &Guest, to: &str, address: Option<IpAddr>) -> Vec<String> {
    // One that writes to its memory faster than that can be sent is slowed down until it is over.
    let command = ["migrate", "--live", "--suspend", "--abort-on-error", "--auto-converge"];
    let mut command = [&command[..], &["--domain", &guest.domain, "--desturi", to]].concat();
    let way = address.map(|address| (format!("tcp://{}", in_uri(address)), address.to_string()));
    if let Some((uri, listen)) = &way {
        command.extend(["--migrateuri", uri, "--listen-address", listen]);
    }
    words_alive(&guest.uri, "2", &command)
}

/// An address as it stands in a URI.
pub fn in_uri(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => format!("[{address}]"),
    }
}

/// What starts a guest.
pub fn start(spec: &Libvirt) -> Vec<String> {
    match &spec.definition {
        Some(file) => words(&spec.guest.uri, &["create", "--file", &file.display().to_string()]),
        // A memory image that was saved here is older than the disks, once the guest ran elsewhere.
        None => words(&spec.guest.uri, &["start", "--force-boot", "--domain", &spec.guest.domain]),
    }
}

/// Whether it is installed.
pub fn installed() -> bool {
    Path::new(VIRSH).exists()
}

/// Calls it, and returns what it says. Blocks until it answers.
///
/// # Errors
/// The kernel's, `TimedOut` for one; or its own words.
pub fn call(uri: &str, command: &[&str], limit: Duration) -> io::Result<String> {
    let words = words(uri, command);
    let (program, arguments) = words.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let answer = run(Path::new(program), arguments, limit)?;
    if answer.success {
        return Ok(answer.output.trim().to_owned());
    }
    Err(io::Error::other(last_lines(answer.output.as_bytes()).unwrap_or(answer.status)))
}

/// Asks how a guest is. Blocks until it answers.
///
/// # Errors
/// As [`call`]: libvirt cannot be asked.
pub fn ask(guest: &Guest, limit: Duration) -> io::Result<State> {
    match call(&guest.uri, &["domstate", "--reason", "--domain", &guest.domain], limit) {
        Ok(text) => Ok(read(&text)),
        // Only a list without it says that there is no such guest, and not that libvirt cannot tell now.
        Err(e) if e.to_string().contains(NO_DOMAIN) => {
            let known = call(&guest.uri, &["list", "--all", "--name", "--uuid"], limit)?;
            if is_listed(&known, &guest.domain) { Err(e) } else { Ok(State::Unknown) }
        }
        Err(e) => Err(e),
    }
}

/// Whether a list of UUIDs and names has a guest, by either.
fn is_listed(list: &str, domain: &str) -> bool {
    let mut rows = list.lines().map(|row| row.trim().split_once(' ').unwrap_or((row.trim(), "")));
    rows.any(|(uuid, name)| uuid == domain || name.trim() == domain)
}

/// Reads "paused (I/O error)".
fn read(text: &str) -> State {
    let (state, reason) = text.split_once(" (").unwrap_or((text, ""));
    let reason = reason.trim_end_matches(')');
    match state {
        "running" | "idle" => State::Running,
        "crashed" => State::Failed(text.to_owned()),
        "paused" if FAILED.contains(&reason) => State::Failed(text.to_owned()),
        "paused" => State::Paused(text.to_owned()),
        "shut off" => State::Off(reason.to_owned()),
        _ => State::Other(text.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guest_is_in_the_list_by_its_name_or_uuid() {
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
    fn answers_are_understood() {
        assert_eq!(read("running (booted)"), State::Running);
        assert_eq!(read("paused (user)"), State::Paused("paused (user)".into()));
        assert_eq!(read("paused (I/O error)"), State::Failed("paused (I/O error)".into()));
        assert_eq!(read("shut off (migrated)"), State::Off("migrated".into()));
        assert_eq!(read("in shutdown (user)"), State::Other("in shutdown (user)".into()));
    }
}
