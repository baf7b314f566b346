//! The requests of `baton drill`.

use std::{
    fmt,
    net::{IpAddr, SocketAddr},
};

use serde::{Deserialize, Serialize};

use baton_types::ids::{Incarnation, Nanos};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DrillRequest {
    /// Lists the member's TCP listeners.
    Listeners,
    /// Begins a measurement, and fails if the target does not respond. It ends by itself after the limit.
    Measure {
        target: Target,
        limit_ns: Nanos,
    },
    /// Returns the measurement so far.
    Read,
    Finish,
    /// Simulates a fault. The incarnation keeps a repeated request from crashing the next agent.
    Simulate {
        fault: Fault,
        length_ns: Nanos,
        incarnation: Incarnation,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fault {
    /// The VIPs are blocked and the agent is stopped. Both then continue.
    Pause,
    /// The same, but a new agent starts afterward.
    Crash,
}

/// What a client probes: a TCP port, or else ICMP echo.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    pub address: IpAddr,
    pub port: Option<u16>,
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            Some(port) => write!(f, "TCP {}", SocketAddr::new(self.address, port)),
            None => write!(f, "ping {}", self.address),
        }
    }
}

/// What a client has seen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Measurement {
    /// The longest time from a request to the next response.
    pub no_response_ns: Nanos,
    /// Whether the target responds now.
    pub responds: bool,
    /// The number of connections that were held open.
    pub connections: usize,
    pub broken_connections: usize,
    /// Whether two machines have answered for the address, or `None` if the client cannot tell.
    pub two_nodes_answered: Option<bool>,
}
