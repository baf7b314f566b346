//! Exit codes and error reporting.

use std::{
    io::{self, IsTerminal as _, Write as _},
    process::ExitCode,
};

use serde_json::json;
use thiserror::Error;

use super::client::ClientError;
use baton_api::protocol::ErrorKind;
use baton_config::{ConfigError, KeyError};
use baton_host::{causes::causes, sanitize};
use baton_import::source::ImportError;
use baton_joining::{client::JoinError, files::FileError};

/// The list of exit codes in `--help`.
pub(super) const HELP: &str = "\
Exit codes:
  0  Success
  1  Other error
  2  Invalid usage or configuration
  3  The cluster refused the request
  4  The agent is unreachable, or there is no quorum
  5  Timed out (the request may still take effect)";

/// The exit code of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    Success = 0,
    /// An error that no other code covers.
    Error = 1,
    /// Invalid usage or an invalid configuration.
    Usage = 2,
    /// The cluster refused the request.
    Refused = 3,
    /// The agent is unreachable, or there is no quorum.
    Unavailable = 4,
    /// The command timed out. The request may still take effect.
    Timeout = 5,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// The reason why a command failed.
#[derive(Debug, Error)]
pub(super) enum CliError {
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
    Timeout(String),
    /// The operation was attempted and failed, or was canceled.
    #[error("{0}")]
    Failed(String),
    #[error("{0}")]
    Usage(String),
    /// A precondition of the operation is not met.
    #[error("{0}")]
    NotReady(String),
    #[error(transparent)]
    Agent(#[from] anyhow::Error),
}

impl CliError {
    /// Returns the stable code for scripts.
    pub fn code(&self) -> &str {
        match self {
            Self::Config(_) => "invalid_configuration",
            Self::Client(ClientError::Refused { kind, code, .. }) => code.as_deref().unwrap_or(kind.code()),
            Self::Client(ClientError::Unreachable { .. }) => "agent_unreachable",
            Self::Import(_) | Self::Usage(_) => "usage",
            Self::Timeout(_) => "timeout",
            Self::NotReady(_) => "refused",
            Self::Client(_)
            | Self::Key(_)
            | Self::File(_)
            | Self::Join(_)
            | Self::Output(_)
            | Self::Agent(_)
            | Self::Failed(_) => "failed",
        }
    }

    /// Creates a refusal with a code of its own.
    pub fn refused(code: &str, message: String) -> Self {
        ClientError::Refused { kind: ErrorKind::Refused, code: Some(code.to_owned()), message }.into()
    }

    /// Prints the error on standard output if the command line has `--json`. This reads the arguments
    /// itself, because they may be the error.
    pub fn report_as_json(&self) {
        if !std::env::args_os().any(|argument| argument == "--json") {
            return;
        }
        let message = if let Self::Config(error) = self { format!("{error:#}") } else { causes(self) };
        let report = json!({ "result": "error", "code": self.code(), "message": sanitize::strip_controls(&message) });
        // If nobody reads the output, the exit code still reports the failure.
        writeln!(io::stdout().lock(), "{report}").ok();
    }

    /// Prints the error to standard error and returns its exit code.
    pub fn report(&self) -> Exit {
        let text = match self {
            // The report has its own colors. Escape sequences in quoted lines were removed when the
            // file was read.
            Self::Config(e) => e.render(stderr_has_color()),
            // A closed pipe, as in `baton events | head`, is not an error.
            Self::Output(e) if e.kind() == io::ErrorKind::BrokenPipe => return Exit::Success,
            Self::Output(e) => format!("baton: cannot write the output: {e}"),
            Self::Agent(e) => format!("baton: {}", sanitize::strip_controls(&format!("{e:#}"))),
            // The message may contain untrusted text from another machine.
            Self::Join(_) => format!("baton: {}", causes(self).replace(char::is_control, " ")),
            Self::Client(_)
            | Self::Key(_)
            | Self::File(_)
            | Self::Import(_)
            | Self::Timeout(_)
            | Self::Failed(_)
            | Self::Usage(_)
            | Self::NotReady(_) => {
                format!("baton: {}", sanitize::strip_controls(&causes(self)))
            }
        };
        baton_telemetry::log::print_error(&text);
        match self {
            Self::Config(_) | Self::Import(_) | Self::Usage(_) => Exit::Usage,
            Self::Timeout(_) => Exit::Timeout,
            Self::NotReady(_) => Exit::Refused,
            Self::Client(ClientError::Unreachable { .. }) | Self::Join(JoinError::Unreachable { .. }) => {
                Exit::Unavailable
            }
            Self::Join(JoinError::Refused(_) | JoinError::TokenRejected { .. }) => Exit::Refused,
            Self::Client(ClientError::Refused { kind, .. }) => match kind {
                ErrorKind::Refused => Exit::Refused,
                ErrorKind::NoQuorum | ErrorKind::Busy => Exit::Unavailable,
                ErrorKind::Timeout => Exit::Timeout,
                ErrorKind::BadRequest => Exit::Error,
            },
            Self::Client(_)
            | Self::Key(_)
            | Self::File(_)
            | Self::Join(_)
            | Self::Output(_)
            | Self::Agent(_)
            | Self::Failed(_) => Exit::Error,
        }
    }
}

/// Returns whether standard error is a terminal and `NO_COLOR` is not set.
pub(super) fn stderr_has_color() -> bool {
    io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none()
}
