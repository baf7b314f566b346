//! Calls fence agents: programs that read `name=value` lines from standard input, do one thing with a device, and end. Debian has some
//! ninety of them in `fence-agents`.

use std::{
    fs,
    io::{self, PipeWriter, pipe},
    os::fd::AsFd as _,
    path::{Path, PathBuf},
    time::Duration,
};

use baton_config::{FenceDevice, Secret};
use baton_host::{
    process::{Finished, PATH, run_with_input},
    secrets, shown,
};

use crate::output::last_lines;

/// How `status` exits when the outlet is off. The fence agent API defines no output for it.
const EXIT_OFF: &str = "exited with 2";
/// No secret is longer.
const SECRET_BYTES_MAX: u64 = 64 << 10;

/// Whether a node, or an outlet, has power.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Power {
    /// It has.
    On,
    /// It has none.
    Off,
}

impl Power {
    /// Its word, which is also the action that leads there.
    pub const fn word(self) -> &'static str {
        match self {
            Self::On => "on",
            Self::Off => "off",
        }
    }
}

/// Why a call came to nothing: the cause, and the next step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cause {
    pub what: String,
    pub remedy: String,
}

impl std::fmt::Display for Cause {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}; {}", self.what, self.remedy)
    }
}

impl Cause {
    pub fn new(what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { what: what.into(), remedy: remedy.into() }
    }
}

/// One outlet of a node: its plug, where the device has several.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outlet<'a> {
    pub node: &'a str,
    pub plug: Option<&'a str>,
}

/// Has the agent do something with an outlet.
pub(super) async fn order(
    device: &FenceDevice,
    outlet: Outlet<'_>,
    wanted: Power,
    limit: Duration,
) -> Result<(), Cause> {
    let done = call(device, outlet, wanted.word(), limit).await?;
    if done.success { Ok(()) } else { Err(refused(device, wanted.word(), &done)) }
}

/// Asks whether an outlet has power.
pub(super) async fn status(device: &FenceDevice, outlet: Outlet<'_>, limit: Duration) -> Result<Power, Cause> {
    let done = call(device, outlet, "status", limit).await?;
    if done.success {
        Ok(Power::On)
    } else if done.status == EXIT_OFF {
        Ok(Power::Off)
    } else {
        Err(refused(device, "status", &done))
    }
}

/// Calls the agent once. Dropping the future kills it, with all that it has started.
async fn call(device: &FenceDevice, outlet: Outlet<'_>, action: &str, limit: Duration) -> Result<Finished, Cause> {
    let unable =
        |error: io::Error| Cause::new(format!("cannot run the fence agent ({error})"), "check `dmesg` and try again");
    // Held until the call is over, or dropped with it.
    let (called_off, _end): (_, PipeWriter) = pipe().map_err(unable)?;
    let program = find(&device.agent)?;
    let (device, action) = (device.clone(), action.to_owned());
    let (node, plug) = (outlet.node.to_owned(), outlet.plug.map(str::to_owned));
    let blocking = move || {
        let secrets = read_secrets(&device)?;
        let input = input(&device, &secrets, &action, &node, plug.as_deref());
        let done = run_with_input::<&str>(&program, &[], input.as_bytes(), limit, called_off.as_fd());
        let known: Vec<String> = secrets.into_iter().map(|(_, secret)| secret).filter(|s| !s.is_empty()).collect();
        done.map(|done| Finished { output: secrets::without(&known, &done.output), ..done }).map_err(
            |error| match error.kind() {
                io::ErrorKind::TimedOut => Cause::new(
                    format!("`{action}` timed out after {limit:?}"),
                    "check that the device is reachable from this node, or increase its `timeout`",
                ),
                _ => unable(error),
            },
        )
    };
    tokio::task::spawn_blocking(blocking).await.map_err(|error| unable(io::Error::other(error)))?
}

/// What the agent reads.
fn input(device: &FenceDevice, secrets: &[(String, String)], action: &str, node: &str, plug: Option<&str>) -> String {
    let own = [("action", action), ("nodename", node)].into_iter();
    // Older agents know the second name alone, and none minds a name that it does not know.
    let plugs = plug.into_iter().flat_map(|plug| [("plug", plug), ("port", plug)]);
    let parameters = device.parameters.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let secrets = secrets.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    own.chain(plugs).chain(parameters).chain(secrets).map(|(name, value)| line(name, value)).collect()
}

/// Agents strip spaces around a value, and then quotes; some know no quotes at all, so they stand only where they are needed.
fn line(name: &str, value: &str) -> String {
    let is_stripped = value.trim() != value || value.len() > 1 && value.starts_with('"') && value.ends_with('"');
    if is_stripped { format!("{name}=\"{value}\"\n") } else { format!("{name}={value}\n") }
}

/// The secrets of a device, by parameter, as they are just now.
pub(super) fn read_secrets(device: &FenceDevice) -> Result<Vec<(String, String)>, Cause> {
    device.secrets.iter().map(|(name, place)| Ok((name.clone(), read_secret(name, place)?))).collect()
}

fn read_secret(name: &str, place: &Secret) -> Result<String, Cause> {
    let path = match place {
        Secret::File(path) => path.clone(),
        Secret::Credential(id) => {
            let folder = std::env::var_os("CREDENTIALS_DIRECTORY").ok_or_else(|| {
                let remedy = format!(
                    "add `LoadCredential={id}:/etc/baton/{id}` to the agent's systemd unit, and restart the unit"
                );
                Cause::new(
                    format!("`{name}` is a systemd credential, but systemd passed no credentials to the agent"),
                    remedy,
                )
            })?;
            Path::new(&folder).join(id)
        }
    };
    let unusable = |why: String| {
        let remedy = "store the secret there as a single line, readable only by root";
        Cause::new(format!("cannot read `{name}` from {} ({why})", path.display()), remedy)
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

/// The agent's program, by its path or where programs are.
pub(super) fn find(agent: &Path) -> Result<PathBuf, Cause> {
    let places = || PATH.split(':').map(|folder| Path::new(folder).join(agent));
    // An absolute path replaces the folder.
    places().find(|path| path.is_file()).ok_or_else(|| {
        let remedy = "install it (Debian: `apt-get install fence-agents`), or correct `agent`";
        Cause::new(format!("fence agent {} is not installed on this machine", agent.display()), remedy)
    })
}

fn refused(device: &FenceDevice, action: &str, done: &Finished) -> Cause {
    let said = complaint(&done.output);
    let remedy = "check that the device is reachable and that `parameters` and `secrets` are correct";
    Cause::new(format!("{} {action} {}: {said}", device.agent.display(), done.status), remedy)
}

/// What an agent complains of: what it logs as an error, else what it said last.
fn complaint(output: &str) -> String {
    let errors = output.lines().filter_map(|line| Some(line.split_once("ERROR: ")?.1.trim()));
    let errors: Vec<&str> = errors.filter(|e| !e.is_empty() && !e.starts_with("Please use '-h'")).collect();
    let text = if errors.is_empty() { output.to_owned() } else { errors.join("\n") };
    last_lines(text.as_bytes()).map_or_else(|| "no output".to_owned(), |said| shown::quoted(&said))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_survives_what_agents_strip() {
        let lines = [("a", "b c"), ("a", " b"), ("a", "\"b\""), ("a", "\""), ("a", "")].map(|(n, v)| line(n, v));
        assert_eq!(lines, ["a=b c\n", "a=\" b\"\n", "a=\"\"b\"\"\n", "a=\"\n", "a=\n"]);
    }

    #[test]
    fn what_an_agent_complains_of_is_found_in_what_it_says() {
        let output = "/usr/sbin/x:5: DeprecationWarning: 'pipes' is deprecated\n  from pipes import quote\n\
            2026-12-22 21:00:00,001 ERROR: Failed: no plug\n\n\n2026-12-22 21:00:00,001 ERROR: Please use '-h' for usage\n";
        assert_eq!(complaint(output), shown::quoted("Failed: no plug"));
        assert_eq!(complaint(""), "no output");
    }
}
