//! A client of the control socket.

use std::{
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    os::unix::net::UnixStream,
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};

use serde::Deserialize;
use serde_json::Value;
use thiserror::Error;

use super::exit::Failure;
use baton_api::{
    protocol::{ErrorKind, RESPONSE_BYTES_MAX, Request, Response},
    status::StatusReport,
};
use baton_cluster::ids::{Incarnation, VoterId};
use baton_host::shown;

/// How long an answer may take.
const ANSWER_TIME: Duration = Duration::from_secs(10);
/// How long it may take until the log says what was ordered.
pub const LOGGED_WITHIN: Duration = Duration::from_secs(10);
/// Describes a request that the cluster state does not reflect yet, for [`Client::wait`].
pub const NOT_APPLIED: &str = "it has not taken effect";
/// How often the state is looked at while an order is carried out.
pub(super) const LOOK: Duration = Duration::from_millis(50);

/// Why the agent was of no use.
#[derive(Debug, Error)]
pub(super) enum ClientError {
    #[error("cannot connect to the agent at {path} (check `systemctl status baton`, and run this command as root)")]
    Unreachable { path: PathBuf, source: io::Error },
    #[error("lost the connection to the agent")]
    Broken(#[source] io::Error),
    #[error("cannot parse the agent's response (check that `baton` and the running agent have the same version)")]
    Garbled(#[source] serde_json::Error),
    #[error("unexpected response from the agent (check that `baton` and the running agent have the same version)")]
    Unexpected,
    #[error("{message}")]
    Refused { kind: ErrorKind, message: String },
}

/// The part of a status that tells which agent answers.
#[derive(Debug, Deserialize)]
pub(super) struct Life {
    /// Its version.
    pub version: String,
    id: VoterId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    voters: Vec<OnRecord>,
}

/// A voter in the log.
#[derive(Debug, Deserialize)]
struct OnRecord {
    id: VoterId,
    incarnation: Incarnation,
    /// Earlier versions know of none that does not.
    votes: Option<bool>,
}

impl Life {
    /// Whether its start is in the log, where only voters' starts are.
    pub fn is_on_record(&self) -> bool {
        let on_record = |v: &OnRecord| v.incarnation == self.incarnation || v.votes == Some(false);
        self.voters.iter().any(|v| v.id == self.id && on_record(v))
    }
}

/// A connection to the agent.
#[derive(Debug)]
pub(super) struct Client {
    stream: BufReader<UnixStream>,
    path: PathBuf,
}

impl Client {
    /// Connects to the agent on a socket.
    pub fn connect(path: PathBuf) -> Result<Self, ClientError> {
        let connect = || -> io::Result<UnixStream> {
            let stream = UnixStream::connect(&path)?;
            stream.set_read_timeout(Some(ANSWER_TIME))?;
            stream.set_write_timeout(Some(ANSWER_TIME))?;
            Ok(stream)
        };
        match connect() {
            Ok(stream) => Ok(Self { stream: BufReader::new(stream), path }),
            Err(source) => Err(ClientError::Unreachable { path, source }),
        }
    }

    /// A new connection to whatever agent is there.
    pub fn again(&self) -> Result<Self, ClientError> {
        Self::connect(self.path.clone())
    }

    /// Sends a request.
    pub fn ask(&mut self, request: &Request) -> Result<(), ClientError> {
        let mut line = serde_json::to_vec(request).map_err(ClientError::Garbled)?;
        line.push(b'\n');
        self.stream.get_mut().write_all(&line).map_err(broken)
    }

    /// Waits for the next response for as long as it takes: for streams.
    pub fn be_patient(&self) -> Result<(), ClientError> {
        self.stream.get_ref().set_read_timeout(None).map_err(broken)
    }

    /// Reads one line.
    fn line(&mut self) -> Result<Vec<u8>, ClientError> {
        let mut line = Vec::new();
        let limit = RESPONSE_BYTES_MAX as u64 + 1;
        (&mut self.stream).take(limit).read_until(b'\n', &mut line).map_err(broken)?;
        if line.last() != Some(&b'\n') {
            return Err(ClientError::Broken(io::ErrorKind::UnexpectedEof.into()));
        }
        Ok(line)
    }

    /// Reads one response. A refusal is an error.
    pub fn hear(&mut self) -> Result<Response, ClientError> {
        let mut answer: Value = serde_json::from_slice(&self.line()?).map_err(ClientError::Garbled)?;
        make_plain(&mut answer);
        match serde_json::from_value(answer).map_err(ClientError::Garbled)? {
            Response::Error { kind, message } => Err(ClientError::Refused { kind, message }),
            response => Ok(response),
        }
    }

    /// The status. The agent ends a connection after some time, and may have been started again: then it is asked on a new one.
    pub fn status(&mut self) -> Result<StatusReport, ClientError> {
        self.status_with(None)
    }

    /// The same, and how a group runs on its other nodes.
    pub fn status_of(&mut self, group: &str) -> Result<StatusReport, ClientError> {
        self.status_with(Some(group))
    }

    fn status_with(&mut self, group: Option<&str>) -> Result<StatusReport, ClientError> {
        match self.ask_status(group) {
            Err(ClientError::Broken(_)) => {
                *self = self.again()?;
                self.ask_status(group)
            }
            answer => answer,
        }
    }

    fn ask_status(&mut self, group: Option<&str>) -> Result<StatusReport, ClientError> {
        self.ask(&Request::Status { group: group.map(str::to_owned) })?;
        match self.hear()? {
            Response::Status { status } => Ok(*status),
            _ => Err(ClientError::Unexpected),
        }
    }

    /// Which agent answers: also one of another version, whose status has other fields.
    pub fn life(&mut self) -> Result<Life, ClientError> {
        #[derive(Deserialize)]
        struct Answer {
            status: Life,
        }
        self.ask(&Request::Status { group: None })?;
        let answer: Answer = serde_json::from_slice(&self.line()?).map_err(ClientError::Garbled)?;
        Ok(answer.status)
    }

    /// Gives an order; the text says what happens next.
    pub fn order(&mut self, request: &Request) -> Result<String, ClientError> {
        self.ask(request)?;
        match self.hear()? {
            Response::Done { message } => Ok(message),
            _ => Err(ClientError::Unexpected),
        }
    }

    /// Polls the status until `wanted` holds. `what` completes "the request was accepted, but … after 10 s".
    pub fn wait(
        &mut self,
        limit: Duration,
        what: &str,
        wanted: impl Fn(&StatusReport) -> bool,
    ) -> Result<StatusReport, Failure> {
        let start = Instant::now();
        loop {
            let status = self.status()?;
            if wanted(&status) {
                return Ok(status);
            }
            if start.elapsed() >= limit {
                return Err(Failure::Late(format!(
                    "the request was accepted, but {what} after {} s; see `baton status`",
                    limit.as_secs()
                )));
            }
            thread::sleep(LOOK);
        }
    }
}

/// Checks, HAProxy and other machines may say anything: no escape sequence of theirs reaches a terminal.
fn make_plain(value: &mut Value) {
    match value {
        Value::String(text) if text.contains(|c: char| !matches!(c, ' '..='~')) => *text = shown::plain(text),
        Value::Array(values) => values.iter_mut().for_each(make_plain),
        Value::Object(fields) => fields.values_mut().for_each(make_plain),
        _ => {}
    }
}

fn broken(error: io::Error) -> ClientError {
    match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => ClientError::Refused {
            kind: ErrorKind::Timeout,
            message: format!(
                "the agent did not respond within {} s and may be hung; see `journalctl -u baton`",
                ANSWER_TIME.as_secs()
            ),
        },
        _ => ClientError::Broken(error),
    }
}

#[cfg(test)]
mod tests {
    use super::{Life, make_plain};

    #[test]
    fn no_answer_moves_the_cursor() {
        let mut answer = serde_json::json!({"a": ["x\u{1b}[2J\u{7}y\nz"], "n": 1});
        make_plain(&mut answer);
        assert_eq!(answer, serde_json::json!({"a": ["xy\nz"], "n": 1}));
    }

    #[test]
    fn a_status_of_another_version_tells_which_agent_answers() {
        let of = |own: u64| {
            let text = r#"{"version":"9","id":2,"incarnation":5,"new":1,"voters":[{"id":1,"incarnation":5},{"id":2,"incarnation":OWN,"x":0}]}"#;
            serde_json::from_str::<Life>(&text.replace("OWN", &own.to_string())).unwrap()
        };
        assert!(of(5).is_on_record() && of(5).incarnation == 5);
        assert!(!of(4).is_on_record(), "its start is not in the log yet");
    }
}
