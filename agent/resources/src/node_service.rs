//! The health of a service that runs on every node of its group. The kinds only describe it, and the
//! executor decides what it means for the group.

use std::sync::Arc;

use baton_types::{health::shortfall::Shortfall, ids::Nanos};

use crate::Work;

/// A service that runs on every node, and has no data that a move could lose.
pub trait NodeService: Send {
    /// Returns what is known without any I/O. The resource reports an event when that changes.
    fn health(&self) -> ServiceHealth;

    /// Examines the service now, because a planned move may bring clients to it. An error refuses the move,
    /// unless it is forced.
    fn examine(&mut self) -> Work<'_, ()>;
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServiceHealth {
    Up(Arc<Faults>),
    /// The service is starting or restarting, and needs no help.
    Restarting,
    /// Its process exists, but does no work.
    Hung(String),
    Down(String),
}

impl ServiceHealth {
    /// Returns why the service accepts no clients, if it does not.
    pub fn outage(&self) -> Option<&str> {
        match self {
            Self::Up(_) => None,
            Self::Restarting => Some("the service is still starting"),
            Self::Hung(reason) | Self::Down(reason) => Some(reason),
        }
    }
}

/// What does not work in a running service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    /// Each with the time at which it began, which is 0 if it is older than the agent's knowledge.
    pub shortfalls: Vec<(Shortfall, Nanos)>,
    /// A requirement of the configuration that this node does not meet. The owner's state does not excuse it.
    pub unmet: Option<String>,
}
