//! LXC's own programs: what they are called with, and what they answer.

use std::{collections::BTreeMap, fs, io, path::Path, time::Duration};

use crate::process::cgroup::Mounts;
use baton_config::kinds::{self, Place};
use baton_host::process::run;

/// Where Debian, Fedora and others have the programs.
pub(crate) const FOLDER: &str = "/usr/bin";
/// How long `lxc-info` may take: it asks the container's monitor.
const INFO_LIMIT: Duration = Duration::from_secs(10);

/// What LXC says of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ContainerState {
    /// Nothing of it runs, or LXC does not know it.
    Stopped,
    /// It runs; the number of its first process.
    Running(u32),
    /// It is on its way from one state to another: "STARTING".
    Between(String),
}

/// A program of LXC, for one container.
pub fn words(program: &str, place: &Place) -> Vec<String> {
    let path = place.path.display().to_string();
    vec![format!("{FOLDER}/{program}"), "-P".to_owned(), path, "-n".to_owned(), place.container.clone()]
}

/// What starts a container in the background: it ends once the container runs, or has failed to.
pub fn start(spec: &kinds::Lxc, log: &Path, mounts: &Mounts) -> Vec<String> {
    let mut words = words("lxc-start", &spec.place);
    if let Some(config) = &spec.config {
        words.extend(["-f".to_owned(), config.display().to_string()]);
    }
    // Why a start fails stands in its log alone.
    words.extend(["-d", "-l", "ERROR", "-o"].map(str::to_owned));
    words.push(log.display().to_string());
    let mut options: BTreeMap<&str, String> =
        spec.options.iter().map(|(key, value)| (key.as_str(), value.clone())).collect();
    if let Some(bytes) = spec.memory {
        // LXC passes over the keys of the version that the machine does not have, or refuses them.
        let v2 = mounts.v2_with("memory").is_some();
        options
            .insert(if v2 { "lxc.cgroup2.memory.max" } else { "lxc.cgroup.memory.limit_in_bytes" }, bytes.to_string());
    }
    for (key, value) in options {
        words.extend(["-s".to_owned(), format!("{key}={value}")]);
    }
    words
}

/// What asks a container to shut down, and does not wait for it. LXC takes the signal from the container's own folder unless it is
/// told of another configuration.
pub fn shut_down(place: &Place, config: Option<&Path>) -> Vec<String> {
    let mut words = words("lxc-stop", place);
    words.push("-W".to_owned());
    words.extend(config.map(|file| format!("--rcfile={}", file.display())));
    words
}

/// What kills a container.
pub fn kill(place: &Place) -> Vec<String> {
    let mut words = words("lxc-stop", place);
    words.push("-k".to_owned());
    words
}

/// Why a start failed: the first error in its log. What follows are its echoes, and advice.
pub fn reason(log: &Path) -> Option<String> {
    first_error(&fs::read_to_string(log).ok()?)
}

/// A line is "lxc-start NAME TIME ERROR    part - FILE:FUNCTION:LINE - MESSAGE". Some of a function's sentences go on in its next line.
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

/// Whether LXC is installed.
pub fn installed() -> bool {
    Path::new(FOLDER).join("lxc-start").exists()
}

/// Asks LXC about a container. Blocks for some milliseconds.
///
/// # Errors
/// The kernel's, `TimedOut` for one; or words of `lxc-info` that nobody understands.
pub fn ask(place: &Place) -> io::Result<ContainerState> {
    // Without its programs, or the folder that a running container keeps busy, LXC runs none.
    if !installed() || !place.path.is_dir() {
        return Ok(ContainerState::Stopped);
    }
    let mut words = words("lxc-info", place);
    words.extend(["-s", "-p", "-H"].map(str::to_owned));
    let (program, arguments) = words.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let answer = run(Path::new(program), arguments, INFO_LIMIT)?;
    read(&answer.output, answer.success)
        .ok_or_else(|| io::Error::other(format!("lxc-info {}: {}", answer.status, answer.output.trim())))
}

/// Reads the answer of `lxc-info -s -p -H`.
fn read(text: &str, success: bool) -> Option<ContainerState> {
    if !success {
        return text.trim_end().ends_with("doesn't exist").then_some(ContainerState::Stopped);
    }
    let field = |name: &str| text.lines().find_map(|line| Some(line.strip_prefix(name)?.trim()));
    Some(match (field("State:")?, field("PID:").and_then(|pid| pid.parse().ok())) {
        ("STOPPED", _) => ContainerState::Stopped,
        // A frozen one holds all that a running one does.
        ("RUNNING" | "FREEZING" | "FROZEN" | "THAWED", Some(pid)) => ContainerState::Running(pid),
        (state, _) => ContainerState::Between(state.to_owned()),
    })
}

/// Whether a container's own configuration has LXC start it at boot. Files that it includes are not looked at.
pub fn starts_at_boot(spec: &kinds::Lxc) -> bool {
    let file = spec.config.clone().unwrap_or_else(|| spec.place.path.join(&spec.place.container).join("config"));
    let text = fs::read_to_string(file).unwrap_or_default();
    let mut values =
        text.lines().filter_map(|line| line.trim().strip_prefix("lxc.start.auto")?.trim().strip_prefix('='));
    // The last one counts.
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
    fn answers_are_understood() {
        assert_eq!(read("State:          RUNNING\nPID:            4432\n", true), Some(ContainerState::Running(4432)));
        assert_eq!(read("State: FROZEN\nPID: 7\n", true), Some(ContainerState::Running(7)));
        assert_eq!(read("State:          STOPPED\n", true), Some(ContainerState::Stopped));
        assert_eq!(read("State: STARTING\n", true), Some(ContainerState::Between("STARTING".into())));
        assert_eq!(read("nope doesn't exist\n", false), Some(ContainerState::Stopped));
        assert_eq!(read("Insufficient privileges to control c\n", false), None);
    }
}
