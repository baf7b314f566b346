//! Finds the capabilities of the service, which may differ from those of the operator's shell.

use std::{
    io,
    os::unix::net::UnixStream,
    path::Path,
    process::{Command, Stdio},
};

use baton_config::Config;
use baton_kernel::capabilities::Capabilities;

use super::Finding;

const SUBJECT: &str = "capabilities";
/// The prefixes of the settings that start and stop a service or create its files, and so are not copied.
const LIFECYCLE: [&str; 12] = [
    "Exec",
    "Type",
    "Restart",
    "Kill",
    "Notify",
    "Timeout",
    "Watchdog",
    "Standard",
    "PIDFile",
    "RemainAfterExit",
    "StateDirectory",
    "RuntimeDirectory",
];

/// The prefixes of the settings that must not appear on a command line.
const SECRETS: [&str; 2] = ["Environment", "SetCredential"];

/// The systemd unit that runs an agent, and its configuration file.
#[derive(Clone, Copy, Debug)]
pub struct Service<'a> {
    pub unit: &'a str,
    pub file: &'a Path,
}

/// Returns the capabilities, and a finding that says whose they are.
pub(super) fn capabilities(config: Option<&Config>, service: Option<Service<'_>>) -> (Capabilities, Finding) {
    if let Some(config) = config
        && UnixStream::connect(config.socket()).is_ok()
        && let Some(table) = Capabilities::published(config)
    {
        return (table, Finding::good(SUBJECT, "tried by the running agent when it started"));
    }
    let mut source = Finding::good(SUBJECT, "tried by this command, because no agent is running");
    if let Some(service) = service
        && Path::new("/run/systemd/system").exists()
        && let Ok(unit_text) = output(Command::new("systemctl").args(["cat", service.unit]))
    {
        match try_in_unit(service.file, &unit_text) {
            Ok(table) => {
                return (table, Finding::good(SUBJECT, format!("tried with the settings of {}.service", service.unit)));
            }
            Err(error) => {
                let cause = format!("tried by this command, and not with the service's settings: {error}");
                source = Finding::doubtful(
                    SUBJECT,
                    cause,
                    super::privileged_remedy("start the agent, and run `baton doctor`"),
                );
            }
        }
    }
    (Capabilities::try_all(config), source)
}

/// Runs this program in a transient unit with the service's settings.
fn try_in_unit(file: &Path, unit_text: &str) -> io::Result<Capabilities> {
    // SELinux does not let a pipe pass through D-Bus.
    let result = tempfile::Builder::new().prefix("baton-doctor").tempfile_in("/run")?;
    let mut command = Command::new("systemd-run");
    command.args(["--quiet", "--wait", "--collect", "--no-ask-password", "--property=RuntimeMaxSec=120"]);
    command.args(settings(unit_text).iter().map(|setting| format!("--property={setting}")));
    command.arg(std::env::current_exe()?).arg("--config").arg(std::path::absolute(file)?);
    output(command.args(["doctor", "--capabilities"]).arg(result.path()))?;
    Ok(serde_json::from_reader(result)?)
}

/// Returns the settings of the `[Service]` sections that determine what a process may do.
fn settings(unit_text: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut is_in_service = false;
    for line in unit_text.replace("\\\n", " ").lines().map(str::trim) {
        if line.starts_with('[') {
            is_in_service = line == "[Service]";
        } else if is_in_service
            && !line.starts_with(['#', ';'])
            && !LIFECYCLE.iter().chain(&SECRETS).any(|prefix| line.starts_with(prefix))
            && let Some((key, value)) = line.split_once('=')
        {
            found.push(format!("{}={}", key.trim(), value.trim()));
        }
    }
    found
}

fn output(command: &mut Command) -> io::Result<String> {
    let output = command.stdin(Stdio::null()).output()?;
    if !output.status.success() {
        return Err(io::Error::other(format!("{} {}", output.status, String::from_utf8_lossy(&output.stderr).trim())));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    #[test]
    fn limits_and_drop_ins_are_copied_but_no_commands_or_secrets() {
        let drop_in = "[Service]\nEnvironment=TOKEN=x\nCapabilityBoundingSet = CAP_NET_ADMIN\\\nCAP_NET_RAW\n";
        let found = super::settings(&[include_str!("../../../config/baton.service"), drop_in].concat());
        assert_eq!(found.first().unwrap(), "LimitRTPRIO=99");
        assert_eq!(found[found.len() - 2..], ["IOWeight=10000", "CapabilityBoundingSet=CAP_NET_ADMIN CAP_NET_RAW"]);
    }
}
