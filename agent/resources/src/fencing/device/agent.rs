//! Runs fence agents.
//!
//! A fence agent reads `name=value` lines from standard input, performs one action on a device, and
//! exits. Debian's `fence-agents` package has about ninety of them.

use std::{
    fs,
    io::{self, PipeWriter, pipe},
    os::fd::AsFd as _,
    path::{Path, PathBuf},
    time::Duration,
};

use baton_config::{FenceDevice, Secret};
use baton_host::{
    process::{CommandOutput, ExitReason, PATH, run_with_input},
    secrets,
    tasks::spawn_blocking,
};

use crate::output::last_lines;

/// The exit status of the `status` action when the outlet is off. The fence agent API defines no
/// output for it.
const EXIT_OFF: i32 = 2;
/// The maximum size of a secret file.
const SECRET_BYTES_MAX: u64 = 64 << 10;
/// How long after the device's timeout a fence agent is killed if its caller has stalled.
const BACKSTOP_MARGIN: Duration = Duration::from_secs(5);

/// The power state of a node or an outlet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Power {
    On,
    Off,
}

impl Power {
    /// Returns the name of the state, which is also the name of the action that sets it.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::On => "on",
            Self::Off => "off",
        }
    }
}

/// The cause of a failed call to a fence agent, and the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AgentError {
    pub cause: String,
    pub remedy: String,
}

impl std::fmt::Display for AgentError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}; {}", self.cause, self.remedy)
    }
}

impl AgentError {
    pub fn new(cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { cause: cause.into(), remedy: remedy.into() }
    }
}

/// One outlet of a node. `plug` selects it on a device that has several.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outlet<'a> {
    pub node: &'a str,
    pub plug: Option<&'a str>,
}

/// Runs the `on` or `off` action for an outlet.
pub(super) async fn set_power(device: &FenceDevice, outlet: Outlet<'_>, wanted: Power) -> Result<(), AgentError> {
    let done = call(device, outlet, wanted.as_str()).await?;
    if done.success { Ok(()) } else { Err(action_error(device, wanted.as_str(), &done)) }
}

/// Queries the power state of an outlet.
pub(super) async fn status(device: &FenceDevice, outlet: Outlet<'_>) -> Result<Power, AgentError> {
    let done = call(device, outlet, "status").await?;
    match done.status {
        ExitReason::Code(0) => Ok(Power::On),
        ExitReason::Code(EXIT_OFF) => Ok(Power::Off),
        _ => Err(action_error(device, "status", &done)),
    }
}

/// Runs the fence agent once. The caller enforces the device's timeout by dropping the future, which
/// kills the agent and its children.
async fn call(device: &FenceDevice, outlet: Outlet<'_>, action: &str) -> Result<CommandOutput, AgentError> {
    let spawn_error = |error: io::Error| {
        AgentError::new(format!("cannot run the fence agent ({error})"), "check `dmesg` and try again")
    };
    // Closing the write end cancels the call, so it lives as long as this future.
    let (cancelled, _keep_open): (_, PipeWriter) = pipe().map_err(spawn_error)?;
    let program = find(&device.agent)?;
    let device = device.clone();
    let action = action.to_owned();
    let node = outlet.node.to_owned();
    let plug = outlet.plug.map(str::to_owned);
    let blocking = move || {
        let secrets = read_secrets(&device)?;
        let input = input(&device, &secrets, &action, &node, plug.as_deref());
        let limit = device.timeout() + BACKSTOP_MARGIN;
        let done = run_with_input::<&str>(&program, &[], input.as_bytes(), limit, cancelled.as_fd());
        let known: Vec<String> = secrets.into_iter().map(|(_, secret)| secret).collect();
        let done = done.map_err(spawn_error)?;
        Ok(CommandOutput { output: secrets::redact_values(&known, &done.output), ..done })
    };
    spawn_blocking(blocking).await.map_err(|error| spawn_error(io::Error::other(error)))?
}

/// Builds the standard input of the fence agent.
fn input(device: &FenceDevice, secrets: &[(String, String)], action: &str, node: &str, plug: Option<&str>) -> String {
    let builtin = [("action", action), ("nodename", node)].into_iter();
    // Older agents know only `port`, and all agents ignore unknown names.
    let plugs = plug.into_iter().flat_map(|plug| [("plug", plug), ("port", plug)]);
    let parameters = device.parameters.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let secrets = secrets.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    builtin.chain(plugs).chain(parameters).chain(secrets).map(|(name, value)| input_line(name, value)).collect()
}

/// Formats one input line. Agents strip whitespace and then quotes from a value. Some do not
/// support quotes, so a value is quoted only if necessary.
fn input_line(name: &str, value: &str) -> String {
    let is_stripped = value.trim() != value || value.len() > 1 && value.starts_with('"') && value.ends_with('"');
    if is_stripped { format!("{name}=\"{value}\"\n") } else { format!("{name}={value}\n") }
}

/// Reads the current secrets of a device, as pairs of parameter name and value.
pub(super) fn read_secrets(device: &FenceDevice) -> Result<Vec<(String, String)>, AgentError> {
    device.secrets.iter().map(|(name, source)| Ok((name.clone(), read_secret(name, source)?))).collect()
}

fn read_secret(name: &str, source: &Secret) -> Result<String, AgentError> {
    let path = match source {
        Secret::File(path) => path.clone(),
        Secret::Credential(id) => {
            let dir = std::env::var_os("CREDENTIALS_DIRECTORY").ok_or_else(|| {
                let remedy = format!(
                    "add `LoadCredential={id}:/etc/baton/{id}` to the agent's systemd unit, and restart the unit"
                );
                AgentError::new(
                    format!("`{name}` is a systemd credential, but systemd passed no credentials to the agent"),
                    remedy,
                )
            })?;
            Path::new(&dir).join(id)
        }
    };
    let unusable = |reason: String| {
        let remedy = "store the secret there as a single line, readable only by root";
        AgentError::new(format!("cannot read `{name}` from {} ({reason})", path.display()), remedy)
    };
    let size = fs::metadata(&path).map_err(|e| unusable(e.to_string()))?.len();
    if size > SECRET_BYTES_MAX {
        return Err(unusable("the file is too long".to_owned()));
    }
    let text = fs::read_to_string(&path).map_err(|e| unusable(e.to_string()))?;
    let secret = text.strip_suffix('\n').unwrap_or(&text);
    let secret = secret.strip_suffix('\r').unwrap_or(secret);
    if secret.is_empty() || secret.chars().any(char::is_control) {
        return Err(unusable(
            if secret.is_empty() { "the file is empty" } else { "the file has more than one line" }.to_owned(),
        ));
    }
    Ok(secret.to_owned())
}

/// Resolves the fence agent's executable, by absolute path or in [`PATH`].
pub(super) fn find(agent: &Path) -> Result<PathBuf, AgentError> {
    let candidates = || PATH.split(':').map(|dir| Path::new(dir).join(agent));
    // `join` ignores the directory if the agent's path is absolute.
    candidates().find(|path| path.is_file()).ok_or_else(|| {
        let remedy = "install it (Debian: `apt-get install fence-agents`), or correct `agent`";
        AgentError::new(format!("fence agent {} is not installed on this machine", agent.display()), remedy)
    })
}

fn action_error(device: &FenceDevice, action: &str, done: &CommandOutput) -> AgentError {
    let message = error_summary(&done.output);
    let remedy = "check that the device is reachable and that `parameters` and `secrets` are correct";
    AgentError::new(format!("{} {action} {}: {message}", device.agent.display(), done.status), remedy)
}

/// Returns the lines that the agent logged as errors, or otherwise its last lines of output.
fn error_summary(output: &str) -> String {
    let errors = output.lines().filter_map(|input_line| Some(input_line.split_once("ERROR: ")?.1.trim()));
    let errors: Vec<&str> = errors.filter(|e| !e.is_empty() && !e.starts_with("Please use '-h'")).collect();
    let text = if errors.is_empty() { output.to_owned() } else { errors.join("\n") };
    last_lines(text.as_bytes()).map_or_else(|| "no output".to_owned(), |message| secrets::quote_output(&message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_that_agents_would_strip_are_quoted() {
        let lines = [("a", "b c"), ("a", " b"), ("a", "\"b\""), ("a", "\""), ("a", "")].map(|(n, v)| input_line(n, v));
        assert_eq!(lines, ["a=b c\n", "a=\" b\"\n", "a=\"\"b\"\"\n", "a=\"\n", "a=\n"]);
    }

    #[test]
    fn error_lines_are_extracted_from_agent_output() {
        let output = "/usr/sbin/x:5: DeprecationWarning: 'pipes' is deprecated\n  from pipes import quote\n\
            2026-12-22 21:00:00,001 ERROR: Failed: no plug\n\n\n2026-12-22 21:00:00,001 ERROR: Please use '-h' for usage\n";
        assert_eq!(error_summary(output), secrets::quote_output("Failed: no plug"));
        assert_eq!(error_summary(""), "no output");
    }
}
