//! Builds LXC command lines and parses their output.

use std::{collections::BTreeMap, fs, io, path::Path, time::Duration};

use super::config::{self, ContainerId};
use crate::process::cgroup::Mounts;
use baton_host::process::run;

/// The directory of the LXC commands on Debian, Fedora and other distributions.
pub(crate) const BIN_DIR: &str = "/usr/bin";
/// The timeout of `lxc-info`, which queries the container's monitor.
const INFO_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of a container according to LXC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ContainerState {
    /// The container is stopped, or is unknown to LXC.
    Stopped,
    /// The container is running. Contains the PID of its init process.
    Running(u32),
    /// A transitional state, such as "STARTING".
    Transitioning(String),
}

/// Builds the command line of an LXC command for one container.
pub fn command_line(program: &str, place: &ContainerId) -> Vec<String> {
    let path = place.path.display().to_string();
    vec![format!("{BIN_DIR}/{program}"), "-P".to_owned(), path, "-n".to_owned(), place.container.clone()]
}

/// Builds the command that starts a container in the background. It exits once the container is
/// running or has failed.
pub fn start(spec: &config::Lxc, log: &Path, mounts: &Mounts) -> Vec<String> {
    let mut argv = command_line("lxc-start", &spec.place);
    if let Some(config) = &spec.config {
        argv.extend(["-f".to_owned(), config.display().to_string()]);
    }
    // Only the log file contains the reason for a failed start.
    argv.extend(["-d", "-l", "ERROR", "-o"].map(str::to_owned));
    argv.push(log.display().to_string());
    let mut options: BTreeMap<&str, String> =
        spec.options.iter().map(|(key, value)| (key.as_str(), value.clone())).collect();
    if let Some(bytes) = spec.memory {
        // LXC ignores or rejects the keys of a cgroup version that the machine does not use.
        let v2 = mounts.v2_with("memory").is_some();
        options
            .insert(if v2 { "lxc.cgroup2.memory.max" } else { "lxc.cgroup.memory.limit_in_bytes" }, bytes.to_string());
    }
    for (key, value) in options {
        argv.extend(["-s".to_owned(), format!("{key}={value}")]);
    }
    argv
}

/// Builds the command that requests a shutdown without waiting. LXC reads the halt signal from the
/// configuration in the container's directory, unless `config` is given.
pub fn shut_down(place: &ContainerId, config: Option<&Path>) -> Vec<String> {
    let mut argv = command_line("lxc-stop", place);
    argv.push("-W".to_owned());
    argv.extend(config.map(|file| format!("--rcfile={}", file.display())));
    argv
}

/// Builds the command that kills a container.
pub fn kill(place: &ContainerId) -> Vec<String> {
    let mut argv = command_line("lxc-stop", place);
    argv.push("-k".to_owned());
    argv
}

/// Returns the first error in the log of a failed start. Later errors are only consequences and
/// advice.
pub fn start_failure_reason(log: &Path) -> Option<String> {
    first_error(&fs::read_to_string(log).ok()?)
}

/// Returns the first error message. Lines have the form "lxc-start NAME TIME ERROR module -
/// FILE:FUNCTION:LINE - MESSAGE". Consecutive lines from one function are joined, because a
/// sentence can span them.
fn first_error(text: &str) -> Option<String> {
    let errors = text.lines().filter_map(|line| {
        let (_, rest) = line.split_once(" ERROR ")?.1.split_once(" - ")?;
        let (place, message) = rest.split_once(" - ")?;
        Some((place.rsplit_once(':')?.0, message))
    });
    let mut errors = errors.peekable();
    let (first, _) = *errors.peek()?;
    let lines: Vec<&str> = errors.take_while(|(place, _)| *place == first).map(|(_, message)| message).collect();
    Some(lines.join(" ").chars().filter(|c| !c.is_control()).collect())
}

pub fn installed() -> bool {
    Path::new(BIN_DIR).join("lxc-start").exists()
}

/// Queries the state of a container. Blocks for a few milliseconds.
///
/// # Errors
/// `lxc-info` cannot be run, times out, or prints something unexpected.
pub fn query_state(place: &ContainerId) -> io::Result<ContainerState> {
    // No container can be running without LXC, or without the directory that it would keep busy.
    if !installed() || !place.path.is_dir() {
        return Ok(ContainerState::Stopped);
    }
    let mut argv = command_line("lxc-info", place);
    argv.extend(["-s", "-p", "-H"].map(str::to_owned));
    let (program, arguments) = argv.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let outcome = run(Path::new(program), arguments, INFO_TIMEOUT)?;
    parse_state(&outcome.output, outcome.success)
        .ok_or_else(|| io::Error::other(format!("lxc-info {}: {}", outcome.status, outcome.output.trim())))
}

/// Parses the output of `lxc-info -s -p -H`.
fn parse_state(text: &str, success: bool) -> Option<ContainerState> {
    if !success {
        return text.trim_end().ends_with("doesn't exist").then_some(ContainerState::Stopped);
    }
    let field = |name: &str| text.lines().find_map(|line| Some(line.strip_prefix(name)?.trim()));
    Some(match (field("State:")?, field("PID:").and_then(|pid| pid.parse().ok())) {
        ("STOPPED", _) => ContainerState::Stopped,
        // A frozen container holds the same resources as a running one.
        ("RUNNING" | "FREEZING" | "FROZEN" | "THAWED", Some(pid)) => ContainerState::Running(pid),
        (state, _) => ContainerState::Transitioning(state.to_owned()),
    })
}

/// Returns whether the container's configuration enables autostart. Included files are not read.
pub fn starts_at_boot(spec: &config::Lxc) -> bool {
    let file = spec.config.clone().unwrap_or_else(|| spec.place.path.join(&spec.place.container).join("config"));
    let text = fs::read_to_string(file).unwrap_or_default();
    let mut values =
        text.lines().filter_map(|line| line.trim().strip_prefix("lxc.start.auto")?.trim().strip_prefix('='));
    // The last setting wins.
    values.next_back().is_some_and(|value| value.trim() == "1")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_error_is_the_reason() {
        let text = "lxc-start c 2026 NOTICE start - x.c:y:1 - Well\n\
                    lxc-start c 2026 ERROR    start - ../src/lxc/start.c:start:2197 - Permission denied - Failed to exec \"/init\"\n\
                    lxc-start c 2026 ERROR    lxc_start - main.c:main:306 - The container failed to start\n";
        assert_eq!(first_error(text).as_deref(), Some("Permission denied - Failed to exec \"/init\""));
        let text = "lxc-start c 2026 ERROR    apparmor - ../lsm/apparmor.c:prepare:1066 - If you really want to start it, set\n\
                    lxc-start c 2026 ERROR    apparmor - ../lsm/apparmor.c:prepare:1067 - lxc.apparmor.allow_incomplete = 1\n\
                    lxc-start c 2026 ERROR    start - ../src/lxc/start.c:init:845 - Failed to initialize LSM\n";
        assert_eq!(
            first_error(text).as_deref(),
            Some("If you really want to start it, set lxc.apparmor.allow_incomplete = 1")
        );
        assert_eq!(first_error("nothing of the kind"), None);
    }

    #[test]
    fn parses_lxc_info_output() {
        assert_eq!(
            parse_state("State:          RUNNING\nPID:            4432\n", true),
            Some(ContainerState::Running(4432))
        );
        assert_eq!(parse_state("State: FROZEN\nPID: 7\n", true), Some(ContainerState::Running(7)));
        assert_eq!(parse_state("State:          STOPPED\n", true), Some(ContainerState::Stopped));
        assert_eq!(parse_state("State: STARTING\n", true), Some(ContainerState::Transitioning("STARTING".into())));
        assert_eq!(parse_state("nope doesn't exist\n", false), Some(ContainerState::Stopped));
        assert_eq!(parse_state("Insufficient privileges to control c\n", false), None);
    }
}
