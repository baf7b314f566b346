//! What is known about the announcements of a group's VIPs.

use serde::{Deserialize, Serialize};

/// An announcement of a group's VIPs that is not known to be in effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnnouncementProblem {
    /// The announcement, such as "the BGP route".
    pub method: String,
    /// Whether it was in effect when that was last known. If not, clients do not reach the owner.
    pub was_confirmed: bool,
    /// The error of the last attempt, or `None` while the first one is in progress.
    pub error: Option<String>,
}

impl std::fmt::Display for AnnouncementProblem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.method, if self.was_confirmed { "cannot be verified" } else { "is not confirmed" })?;
        self.error.as_ref().map_or(Ok(()), |error| write!(f, " ({error})"))
    }
}

/// A BGP session of the routing daemon on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BgpSession {
    /// The protocol name in BIRD, or the neighbor in FRR.
    pub name: String,
    pub neighbor: String,
    /// The state as the daemon names it, such as "Established".
    pub state: String,
    /// Whether the session is established and carries IPv4 routes.
    pub ipv4: bool,
    /// Whether the session is established and carries IPv6 routes.
    pub ipv6: bool,
    /// Whether the daemon's configuration keeps all kernel routes out of the session, for IPv4 and IPv6.
    #[serde(skip)]
    pub cannot_export: [bool; 2],
    /// Whether the session has exported no route, for IPv4 and IPv6.
    #[serde(skip)]
    pub exports_nothing: [bool; 2],
}
