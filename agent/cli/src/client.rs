//! A blocking client for the agent's control socket.

use std::{
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use serde::Deserialize;
use serde_json::Value;
use thiserror::Error;

use super::exit::CliError;
use baton_api::{
    protocol::{ErrorKind, RESPONSE_BYTES_MAX, Request, Response, new_command_id},
    status::StatusReport,
};
use baton_host::sanitize;
use baton_host::supervisor::Supervisor;
use baton_types::ids::{Incarnation, VoterId};

/// The read and write timeout of the socket.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the agent may be away while it restarts in place.
const RESTART_TIMEOUT: Duration = Duration::from_secs(15);
/// The delay between two attempts to reach an agent that cannot report its own return.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(50);

/// An error in the communication with the agent, or a refusal by it.
#[derive(Debug, Error)]
pub(super) enum ClientError {
    #[error("cannot connect to the agent at {path} (check `{}`, and run this command as root)", Supervisor::current().status_command())]
    Unreachable { path: PathBuf, source: io::Error },
    #[error("lost the connection to the agent")]
    Disconnected(#[source] io::Error),
    #[error("cannot parse the agent's response (check that `baton` and the running agent have the same version)")]
    InvalidJson(#[source] serde_json::Error),
    #[error("unexpected response from the agent (check that `baton` and the running agent have the same version)")]
    Unexpected,
    #[error("{message}")]
    Refused { kind: ErrorKind, code: Option<String>, message: String },
}

/// The fields of a status that identify the agent. All versions of the agent report them.
#[derive(Debug, Deserialize)]
pub(super) struct AgentIdentity {
    pub version: String,
    id: VoterId,
    pub incarnation: Incarnation,
    voters: Vec<RecordedMember>,
}

/// A member as the Raft log records it.
#[derive(Debug, Deserialize)]
struct RecordedMember {
    id: VoterId,
    incarnation: Incarnation,
    /// `None` for older agents, whose members all vote.
    votes: Option<bool>,
}

impl AgentIdentity {
    /// Returns whether the Raft log records this incarnation. This is always true for a non-voting
    /// member, whose starts are not recorded.
    pub fn is_start_committed(&self) -> bool {
        let is_committed = |v: &RecordedMember| v.incarnation == self.incarnation || v.votes == Some(false);
        self.voters.iter().any(|v| v.id == self.id && is_committed(v))
    }
}

/// A connection to the agent.
#[derive(Debug)]
pub(super) struct Client {
    stream: BufReader<UnixStream>,
    path: PathBuf,
}

impl Client {
    /// Connects to the control socket at `path`.
    pub fn connect(path: PathBuf) -> Result<Self, ClientError> {
        let connect = || -> io::Result<UnixStream> {
            let stream = UnixStream::connect(&path)?;
            stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
            stream.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
            Ok(stream)
        };
        match connect() {
            Ok(stream) => Ok(Self { stream: BufReader::new(stream), path }),
            Err(source) => Err(ClientError::Unreachable { path, source }),
        }
    }

    /// Opens a new connection to the same socket, which may now belong to another agent process.
    pub fn reconnect(&self) -> Result<Self, ClientError> {
        Self::connect(self.path.clone())
    }

    /// Like [`Self::reconnect`], but waits for an agent that restarts in place.
    pub fn await_agent(&self) -> Result<Self, ClientError> {
        Self::connect_within(&self.path, RESTART_TIMEOUT)
    }

    pub fn connect_within(path: &Path, timeout: Duration) -> Result<Self, ClientError> {
        let deadline = Instant::now() + timeout;
        loop {
            match Self::connect(path.to_owned()) {
                Err(ClientError::Unreachable { source, .. })
                    if source.kind() != io::ErrorKind::PermissionDenied && Instant::now() < deadline =>
                {
                    thread::sleep(RECONNECT_INTERVAL)
                }
                connected => return connected,
            }
        }
    }

    /// Sends a request without waiting for the response.
    pub fn send(&mut self, request: &Request) -> Result<(), ClientError> {
        self.write_line(request)
    }

    fn write_line(&mut self, request: &impl serde::Serialize) -> Result<(), ClientError> {
        let mut line = serde_json::to_vec(request).map_err(ClientError::InvalidJson)?;
        line.push(b'\n');
        self.stream.get_mut().write_all(&line).map_err(classify_io_error)
    }

    /// Removes the read timeout, for event streams and long-running requests.
    pub fn disable_read_timeout(&self) -> Result<(), ClientError> {
        self.stream.get_ref().set_read_timeout(None).map_err(classify_io_error)
    }

    fn read_line(&mut self) -> Result<Vec<u8>, ClientError> {
        let mut line = Vec::new();
        let timeout = RESPONSE_BYTES_MAX as u64 + 1;
        (&mut self.stream).take(timeout).read_until(b'\n', &mut line).map_err(classify_io_error)?;
        if line.last() != Some(&b'\n') {
            return Err(ClientError::Disconnected(io::ErrorKind::UnexpectedEof.into()));
        }
        Ok(line)
    }

    /// Reads one response. An error response is returned as [`ClientError::Refused`].
    pub fn receive(&mut self) -> Result<Response, ClientError> {
        let mut value: Value = serde_json::from_slice(&self.read_line()?).map_err(ClientError::InvalidJson)?;
        strip_escape_sequences(&mut value);
        match serde_json::from_value(value).map_err(ClientError::InvalidJson)? {
            Response::Error { kind, code, message } => Err(ClientError::Refused { kind, code, message }),
            response => Ok(response),
        }
    }

    /// Queries the status. Reconnects once if the connection is closed, which happens after an idle
    /// timeout and when the agent restarts.
    pub fn status(&mut self) -> Result<StatusReport, ClientError> {
        self.status_with_retry(None)
    }

    /// Like [`Self::status`], but includes the state of a group's resources on its other nodes.
    pub fn group_status(&mut self, group: &str) -> Result<StatusReport, ClientError> {
        self.status_with_retry(Some(group))
    }

    fn status_with_retry(&mut self, group: Option<&str>) -> Result<StatusReport, ClientError> {
        match self.query_status(group) {
            Err(ClientError::Disconnected(_)) => {
                *self = self.reconnect()?;
                self.query_status(group)
            }
            response => response,
        }
    }

    fn query_status(&mut self, group: Option<&str>) -> Result<StatusReport, ClientError> {
        self.send(&Request::Status { group: group.map(str::to_owned) })?;
        match self.receive()? {
            Response::Status { status } => Ok(*status),
            _ => Err(ClientError::Unexpected),
        }
    }

    /// Identifies the agent, even if it has another version whose status has different fields.
    pub fn identity(&mut self) -> Result<AgentIdentity, ClientError> {
        #[derive(Deserialize)]
        struct StatusResponse {
            status: AgentIdentity,
        }
        self.send(&Request::Status { group: None })?;
        let response: StatusResponse = serde_json::from_slice(&self.read_line()?).map_err(ClientError::InvalidJson)?;
        Ok(response.status)
    }

    /// Sends a request and returns the agent's message, which describes what happens next.
    pub fn execute(&mut self, request: &Request) -> Result<String, ClientError> {
        self.send(request)?;
        match self.receive()? {
            Response::Done { message, .. } => Ok(message),
            _ => Err(ClientError::Unexpected),
        }
    }

    /// Executes a command of the cluster, and returns when it has taken effect. If the agent
    /// restarts meanwhile, the command is sent again, and its ID keeps it from taking effect twice.
    pub fn command(&mut self, request: &Request) -> Result<String, ClientError> {
        let mut line = serde_json::to_value(request).map_err(ClientError::InvalidJson)?;
        line["id"] = Value::from(&*new_command_id().0);
        match self.repeatable(&line) {
            Ok(Response::Done { message, .. }) => Ok(message),
            // An older agent knows no IDs, and responds before the command is committed.
            Err(ClientError::Refused { kind: ErrorKind::BadRequest, .. }) => self.execute(request),
            other => Err(other.err().unwrap_or(ClientError::Unexpected)),
        }
    }

    /// Sends a request that may be repeated, and waits for an agent that restarts in place.
    pub fn repeatable(&mut self, request: &impl serde::Serialize) -> Result<Response, ClientError> {
        let mut deadline = None;
        loop {
            match self.write_line(request).and_then(|()| self.receive()) {
                Err(ClientError::Disconnected(_)) if deadline.is_none_or(|deadline| Instant::now() < deadline) => {}
                response => return response,
            }
            deadline.get_or_insert_with(|| Instant::now() + RESTART_TIMEOUT);
            let read_timeout = self.stream.get_ref().read_timeout().map_err(classify_io_error)?;
            *self = self.await_agent()?;
            self.stream.get_ref().set_read_timeout(read_timeout).map_err(classify_io_error)?;
        }
    }

    /// Blocks until the agent reports that its status may have changed.
    pub fn wait_for_change(&mut self) -> Result<(), ClientError> {
        match self.repeatable(&Request::Wait {}) {
            // The agent is older, or is still starting.
            Err(ClientError::Refused { .. }) => thread::sleep(RECONNECT_INTERVAL),
            response => drop(response?),
        }
        Ok(())
    }

    /// Watches the status until `condition` holds. `unmet_condition` completes the sentence "the
    /// request was accepted, but … after 10 s".
    pub fn wait(
        &mut self,
        timeout: Duration,
        unmet_condition: &str,
        condition: impl Fn(&StatusReport) -> bool,
    ) -> Result<StatusReport, CliError> {
        let start = Instant::now();
        loop {
            let status = match self.status() {
                // A busy agent still carries the request out.
                Err(ClientError::Refused { kind: ErrorKind::Timeout, .. }) if start.elapsed() < timeout => {
                    *self = self.reconnect()?;
                    continue;
                }
                status => status?,
            };
            if condition(&status) {
                return Ok(status);
            }
            if start.elapsed() >= timeout {
                return Err(CliError::Timeout(format!(
                    "the request was accepted, but {unmet_condition} after {} s; see `baton status`",
                    timeout.as_secs()
                )));
            }
            self.wait_for_change()?;
        }
    }
}

/// Removes escape sequences from all strings. Responses quote text from health checks, HAProxy and
/// other members, which must not be able to control the terminal.
fn strip_escape_sequences(value: &mut Value) {
    match value {
        Value::String(text) if text.contains(|c: char| !matches!(c, ' '..='~')) => {
            *text = sanitize::strip_controls(text)
        }
        Value::Array(values) => values.iter_mut().for_each(strip_escape_sequences),
        Value::Object(fields) => fields.values_mut().for_each(strip_escape_sequences),
        _ => {}
    }
}

fn classify_io_error(error: io::Error) -> ClientError {
    match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => ClientError::Refused {
            kind: ErrorKind::Timeout,
            code: None,
            message: format!(
                "the agent did not respond within {} s and may be hung; see `{}`",
                RESPONSE_TIMEOUT.as_secs(),
                Supervisor::current().log_command()
            ),
        },
        _ => ClientError::Disconnected(error),
    }
}

#[cfg(test)]
mod tests {
    use super::{AgentIdentity, strip_escape_sequences};

    #[test]
    fn escape_sequences_are_removed_from_responses() {
        let mut response = serde_json::json!({"a": ["x\u{1b}[2J\u{7}y\nz"], "n": 1});
        strip_escape_sequences(&mut response);
        assert_eq!(response, serde_json::json!({"a": ["xy\nz"], "n": 1}));
    }

    #[test]
    fn identity_is_parsed_from_the_status_of_another_version() {
        let parse = |recorded_incarnation: u64| {
            let text = r#"{"version":"9","id":2,"incarnation":5,"new":1,"voters":[{"id":1,"incarnation":5},{"id":2,"incarnation":OWN,"x":0}]}"#;
            serde_json::from_str::<AgentIdentity>(&text.replace("OWN", &recorded_incarnation.to_string())).unwrap()
        };
        assert!(parse(5).is_start_committed() && parse(5).incarnation == 5);
        assert!(!parse(4).is_start_committed(), "the start is not in the Raft log yet");
    }
}
