//! Finds the capabilities of the service, which may differ from those of the operator's shell.

use std::{ffi::OsString, io, os::unix::net::UnixStream, path::Path, time::Duration};

use baton_config::Config;
use baton_host::process;
use baton_kernel::capabilities::Capabilities;

use super::Finding;

const SUBJECT: &str = "capabilities";
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// This exceeds the limit of the transient unit.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(130);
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
    let running = config.filter(|config| UnixStream::connect(config.socket()).is_ok());
    if let Some(table) = running.and_then(Capabilities::published) {
        return (table, Finding::good(SUBJECT, "tried by the running agent when it started"));
    }
    let reason =
        if running.is_some() { "the running agent is older, and does not report them" } else { "no agent is running" };
    let mut source = Finding::good(SUBJECT, format!("tried by this command, because {reason}"));
    if let Some(service) = service
        && Path::new("/run/systemd/system").exists()
        && let Ok(unit_text) = output("systemctl", &["cat".into(), service.unit.into()], QUERY_TIMEOUT)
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
    let options = ["--quiet", "--wait", "--collect", "--no-ask-password", "--property=RuntimeMaxSec=120"];
    let mut arguments: Vec<OsString> = options.map(Into::into).into();
    arguments.extend(settings(unit_text).iter().map(|setting| format!("--property={setting}").into()));
    arguments.extend([std::env::current_exe()?.into(), "--config".into(), std::path::absolute(file)?.into()]);
    arguments.extend(["doctor".into(), "--capabilities".into(), result.path().into()]);
    output("systemd-run", &arguments, TRIAL_TIMEOUT)?;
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

fn output(program: &str, arguments: &[OsString], timeout: Duration) -> io::Result<String> {
    let result = process::run(Path::new(program), arguments, timeout)?;
    if !result.success {
        return Err(io::Error::other(format!("{} {}", result.status, result.output.trim())));
    }
    Ok(result.output)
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
