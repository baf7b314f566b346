//! The records of a load's client: one for each outcome of a request or connection.

use std::{fmt, io};

use baton_types::ids::Nanos;

/// The node index of a response that does not identify its node.
pub const UNKNOWN_NODE: u8 = u8::MAX;

/// The kind of connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// A connection that carries many requests.
    Persistent,
    /// A connection opened for one request.
    New,
}

/// Why a request or a connection failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reason {
    /// The connection was reset.
    Reset,
    /// The connection was closed during a request, or without `Connection: close`.
    ClosedEarly,
    /// No response arrived within the client's timeout.
    TimedOut,
    /// The connection was refused.
    Refused,
    /// The response was not valid HTTP, or belonged to another request.
    InvalidResponse,
    /// Any other socket error.
    Socket,
}

impl Reason {
    /// Classifies a socket error.
    pub fn of(error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionAborted => {
                Self::Reset
            }
            io::ErrorKind::ConnectionRefused => Self::Refused,
            io::ErrorKind::TimedOut => Self::TimedOut,
            io::ErrorKind::InvalidData => Self::InvalidResponse,
            io::ErrorKind::UnexpectedEof => Self::ClosedEarly,
            _ => Self::Socket,
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Reset => "reset",
            Self::ClosedEarly => "closed early",
            Self::TimedOut => "timed out",
            Self::Refused => "refused",
            Self::InvalidResponse => "invalid response",
            Self::Socket => "socket error",
        })
    }
}

/// The outcome of a request or connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A connection was established.
    Opened,
    /// A connection attempt failed.
    ConnectFailed(Reason),
    /// A request received the correct response.
    Answered {
        /// The time since the request was sent, or since connect(2) for a new connection.
        took_ns: Nanos,
        /// The index of the node that responded, or [`UNKNOWN_NODE`].
        by: u8,
    },
    /// A request received no response, or an invalid one.
    Failed(Reason),
    /// An established connection was reset, timed out, or was closed during a request.
    Broken(Reason),
    /// The server closed an idle connection gracefully, but without `Connection: close`.
    IdleClosed,
    /// The server sent `Connection: close` and closed gracefully, and the client reconnected.
    Reopened,
}

/// A timestamped event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    /// The time at which the client observed the event, in nanoseconds of `CLOCK_BOOTTIME`.
    pub at: Nanos,
    pub kind: Kind,
    pub event: Event,
}
