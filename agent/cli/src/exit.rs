//! Exit codes, and what a failed command says.

use std::{
    io::{self, IsTerminal as _},
    process::ExitCode,
};

use thiserror::Error;

use super::client::ClientError;
use baton_api::protocol::ErrorKind;
use baton_config::{ConfigError, KeyError};
use baton_host::{causes::causes, shown};
use baton_import::source::ImportError;
use baton_joining::{files::FileError, guest::JoinError};

/// The list in `--help`.
pub(super) const HELP: &str = "\
Exit codes:
  0  Success
  1  Other error
  2  Invalid usage or configuration
  3  The cluster refused the request
  4  The agent is unreachable, or there is no quorum
  5  Timed out (the request may still take effect)";

/// How a command ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// Done.
    Done = 0,
    /// An error that none of the others names.
    Error = 1,
    /// Wrong usage, or a configuration with mistakes.
    Usage = 2,
    /// The cluster understood, and refused.
    Refused = 3,
    /// No agent answers, or there is no quorum.
    Unavailable = 4,
    /// No answer in time: what was ordered may still happen.
    Late = 5,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// Why a command failed.
#[derive(Debug, Error)]
pub(super) enum Failure {
    #[error(transparent)]
    Config(#[from] Box<ConfigError>),
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Join(#[from] JoinError),
    #[error(transparent)]
    Import(#[from] ImportError),
    #[error(transparent)]
    Output(#[from] io::Error),
    #[error("{0}")]
    Late(String),
    /// What was ordered was tried, and given up.
    #[error("{0}")]
    Undone(String),
    #[error("{0}")]
    Wrong(String),
    /// The machines are not ready for it.
    #[error("{0}")]
    NotReady(String),
    #[error(transparent)]
    Agent(anyhow::Error),
}

impl Failure {
    /// Says on standard error what went wrong, and gives the exit code.
    pub fn report(&self) -> Exit {
        match self {
            // It has colours of its own; what it quotes of a file is made plain where it is read.
            Self::Config(e) => eprint!("{}", e.render(colour())),
            // `baton events | head` is no failure worth a word.
            Self::Output(e) if e.kind() == io::ErrorKind::BrokenPipe => return Exit::Done,
            Self::Output(e) => eprintln!("baton: cannot write the output: {e}"),
            Self::Agent(e) => eprintln!("baton: {}", shown::plain(&format!("{e:#}"))),
            // What another machine says may hold anything.
            Self::Join(_) => eprintln!("baton: {}", causes(self).replace(char::is_control, " ")),
            Self::Client(_)
            | Self::Key(_)
            | Self::File(_)
            | Self::Import(_)
            | Self::Late(_)
            | Self::Undone(_)
            | Self::Wrong(_)
            | Self::NotReady(_) => {
                eprintln!("baton: {}", shown::plain(&causes(self)))
            }
        }
        match self {
            Self::Config(_) | Self::Import(_) | Self::Wrong(_) => Exit::Usage,
            Self::Late(_) => Exit::Late,
            Self::NotReady(_) => Exit::Refused,
            Self::Client(ClientError::Unreachable { .. }) | Self::Join(JoinError::Nobody { .. }) => Exit::Unavailable,
            Self::Join(JoinError::Refused(_) | JoinError::Stranger { .. }) => Exit::Refused,
            Self::Client(ClientError::Refused { kind, .. }) => match kind {
                ErrorKind::Refused => Exit::Refused,
                ErrorKind::NoQuorum | ErrorKind::Busy => Exit::Unavailable,
                ErrorKind::Timeout => Exit::Late,
                ErrorKind::BadRequest => Exit::Error,
            },
            Self::Client(_)
            | Self::Key(_)
            | Self::File(_)
            | Self::Join(_)
            | Self::Output(_)
            | Self::Agent(_)
            | Self::Undone(_) => Exit::Error,
        }
    }
}

/// Whether standard error takes colours.
pub(super) fn colour() -> bool {
    io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none()
}
