//! A client for HAProxy's runtime API. Each command uses its own connection to the stats socket,
//! with limits on time and size.

use std::{
    io::{self, Read as _, Write as _},
    net::Shutdown,
    os::{
        fd::{AsRawFd as _, OwnedFd},
        unix::net::UnixStream,
    },
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use baton_host::lock;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::{Mode, OFlags},
};
use socket2::{Domain, SockAddr, Socket, Type};

/// How long HAProxy may be silent. A long response can take any time, as long as it keeps arriving.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
const SHORT_RESPONSE_TIME: Timespec = Timespec { tv_sec: 0, tv_nsec: 2_000_000 };
/// Enough for a map with ten million entries.
const RESPONSE_BYTES_MAX: usize = 1 << 30;

#[derive(Debug, thiserror::Error)]
pub enum RuntimeError {
    #[error("cannot connect to the HAProxy stats socket {}: {source}", path.display())]
    Unreachable { path: PathBuf, source: io::Error },
    /// The response timed out or was incomplete.
    #[error("HAProxy did not respond to `{command}` on {}: {source}", path.display())]
    NoResponse { path: PathBuf, command: String, source: io::Error },
    #[error("the HAProxy response to `{command}` exceeds {RESPONSE_BYTES_MAX} bytes")]
    TooLong { command: String },
    #[error("HAProxy refused `{command}`: {answer}")]
    Refused { command: String, answer: String },
    #[error("HAProxy did not finish a command, because of a reload, another session or a small `tune.bufsize`")]
    Interrupted,
}

impl RuntimeError {
    /// Whether no process listens on the socket.
    pub fn is_closed(&self) -> bool {
        matches!(self, Self::Unreachable { source, .. } if has_no_listener(source))
    }

    /// Describes the error together with its remedy.
    pub fn explain(self) -> String {
        format!("{self}; {}", self.remedy())
    }

    /// Returns advice for the operator.
    fn remedy(&self) -> &'static str {
        match self {
            Self::Unreachable { .. } => "check that HAProxy is running and that `socket` is its stats socket",
            Self::NoResponse { .. } => "check whether HAProxy is hung or suspended",
            Self::TooLong { .. } => "split the map into several files",
            Self::Interrupted => "try again",
            Self::Refused { answer, .. } if answer.contains("ermission denied") => {
                "add `level admin` to the stats socket in HAProxy's `global` section"
            }
            Self::Refused { .. } => "use HAProxy 2.4 or later with the same configuration on both nodes",
        }
    }
}

/// A client for one stats socket.
///
/// An HAProxy that fails to start or reload can leave its own, dead socket at the path, while the
/// previous worker keeps serving. The client then uses the socket that last responded, because the
/// group could otherwise be neither moved nor reloaded.
#[derive(Clone, Debug)]
pub struct Client {
    path: PathBuf,
    last_responsive: Arc<Mutex<Option<SocketFile>>>,
}

#[derive(Clone, Debug)]
struct SocketFile {
    /// An `O_PATH` descriptor, which still leads to the socket when its name is gone.
    handle: Arc<OwnedFd>,
    is_displaced: bool,
}

impl Client {
    /// Creates a client without connecting.
    pub fn new(path: &Path) -> Self {
        Self { path: path.to_owned(), last_responsive: Arc::default() }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns whether the last response came from a socket that the path no longer leads to.
    pub fn is_displaced(&self) -> bool {
        lock(&self.last_responsive).as_ref().is_some_and(|file| file.is_displaced)
    }

    /// Sends a command, or several separated by `;`, and returns the response.
    ///
    /// # Errors
    /// Returns `Refused` only if the command is unknown or not permitted. Other refusals are part
    /// of the response, and their wording differs between versions.
    pub fn query(&self, command: &str) -> Result<String, RuntimeError> {
        self.exchange(command, &format!("{command}\n"))
    }

    /// Like [`Self::query`], with a payload of non-empty lines.
    pub fn query_with_payload(&self, command: &str, payload: &str) -> Result<String, RuntimeError> {
        self.exchange(command, &format!("{command} <<\n{payload}\n\n"))
    }

    /// Sends a command that prints nothing on success. Any response is returned as a `Refused`
    /// error.
    pub fn execute(&self, command: &str) -> Result<(), RuntimeError> {
        let answer = self.query(command)?;
        match answer.trim() {
            "" => Ok(()),
            text => Err(RuntimeError::Refused { command: command.to_owned(), answer: text.to_owned() }),
        }
    }

    fn exchange(&self, command: &str, request: &str) -> Result<String, RuntimeError> {
        let unreachable = |source| RuntimeError::Unreachable { path: self.path.clone(), source };
        // The further words can be the secret entries of a map.
        let command =
            command.split(';').take(1).flat_map(|first| first.split(' ')).take(3).collect::<Vec<_>>().join(" ");
        let no_response =
            |source| RuntimeError::NoResponse { path: self.path.clone(), command: command.clone(), source };
        let (mut stream, file) = self.connect().map_err(unreachable)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT)).map_err(no_response)?;
        stream.set_write_timeout(Some(RESPONSE_TIMEOUT)).map_err(no_response)?;
        stream.write_all(request.as_bytes()).map_err(no_response)?;
        // After the shutdown, HAProxy responds to what it has received and closes the connection.
        stream.shutdown(Shutdown::Write).map_err(no_response)?;
        // A short response and its end then cost one wake-up. After an error, the read waits instead.
        poll(&mut [PollFd::new(&stream, PollFlags::RDHUP)], Some(&SHORT_RESPONSE_TIME)).ok();
        let mut answer = Vec::new();
        let mut piece = vec![0; 64 << 10];
        loop {
            match stream.read(&mut piece) {
                Ok(0) => break,
                Ok(n) => answer.extend_from_slice(&piece[..n]),
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => {
                    return Err(no_response(io::ErrorKind::TimedOut.into()));
                }
                Err(e) => return Err(no_response(e)),
            }
            if answer.len() > RESPONSE_BYTES_MAX {
                return Err(RuntimeError::TooLong { command });
            }
        }
        if !answer.is_empty() {
            *lock(&self.last_responsive) = Some(file);
        }
        let answer =
            String::from_utf8(answer).unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned());
        let first = answer.trim_start().lines().next().unwrap_or("");
        if first.starts_with("Unknown command") || first.starts_with("Permission denied") {
            return Err(RuntimeError::Refused { command, answer: first.to_owned() });
        }
        Ok(answer)
    }

    fn connect(&self) -> io::Result<(UnixStream, SocketFile)> {
        let at_path = || SocketFile::open(&self.path)?.connect();
        match at_path() {
            Err(error) if has_no_listener(&error) => {
                let Some(earlier) = lock(&self.last_responsive).clone() else { return Err(error) };
                // The error about the path is the one that an operator can act on.
                SocketFile { is_displaced: true, ..earlier }.connect().or(Err(error))
            }
            result => result,
        }
    }
}

impl SocketFile {
    fn open(path: &Path) -> io::Result<Self> {
        let handle = rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        Ok(Self { handle: Arc::new(handle), is_displaced: false })
    }

    /// Connects without blocking, so that a full listen backlog is an error.
    fn connect(self) -> io::Result<(UnixStream, Self)> {
        let socket = Socket::new(Domain::UNIX, Type::STREAM.cloexec(), None)?;
        socket.set_nonblocking(true)?;
        socket.connect(&SockAddr::unix(format!("/proc/self/fd/{}", self.handle.as_raw_fd()))?)?;
        socket.set_nonblocking(false)?;
        Ok((UnixStream::from(OwnedFd::from(socket)), self))
    }
}

fn has_no_listener(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused)
}
