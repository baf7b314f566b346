//! Why a probe has failed.

use std::io::{self, ErrorKind};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub reason: String,
    /// Whether a service at its limit fails in this way: it answers late, or drops the connection.
    pub suggests_overload: bool,
}

impl Failure {
    pub fn unanswered(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), suggests_overload: true }
    }
}

impl From<String> for Failure {
    fn from(reason: String) -> Self {
        Self { reason, suggests_overload: false }
    }
}

impl From<&str> for Failure {
    fn from(reason: &str) -> Self {
        reason.to_owned().into()
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        let was_dropped =
            matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe | ErrorKind::UnexpectedEof);
        Self { reason: error.to_string(), suggests_overload: was_dropped }
    }
}
