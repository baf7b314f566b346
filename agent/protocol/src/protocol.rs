//! The protocol version, which determines the entries and messages that a voter can read.
//!
//! An entry that only some voters can read would make their states diverge, so it is proposed only
//! once all voters have reported a version that includes it. The first release reports no version.
//! It sends one flag per feature and expects these flags from others, so the wire format has both.

use serde::{Deserialize, Serialize};

/// A protocol version. To add an entry or message that earlier versions cannot read, add a higher
/// constant, make it [`Protocol::CURRENT`], and compare with it wherever the addition is proposed
/// or sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "Wire", into = "Wire")]
pub struct Protocol(u32);

impl Protocol {
    /// The first release. The default is lower, and stands for an earlier build or a report without
    /// a version.
    pub const RELEASED: Self = Self(1);
    /// Adds [`crate::entry::VotersEntry::Vacate`].
    pub const VACATE: Self = Self(2);
    /// Adds the messages between agents that report downtime, name the operator of a move, and
    /// carry event histories.
    pub const EVENTS: Self = Self(3);
    /// Adds the binary messages with which nodes replicate their TCP connections.
    pub const CONNECTIONS: Self = Self(4);
    /// Adds [`crate::entry::Entry::Revision`] and [`crate::entry::VotersEntry::Replace`].
    pub const REVISIONS: Self = Self(5);
    /// Adds [`crate::state::GroupState::grace`], and the message that reports a node's absence.
    pub const GRACE: Self = Self(6);
    /// Adds [`crate::entry::Entry::Command`], rollouts with health gates, key rotations in the log, and
    /// replica sets.
    pub const OPERATIONS: Self = Self(7);
    /// Adds [`crate::entry::Entry::ResourceCommand`].
    pub const RESOURCE_COMMANDS: Self = Self(8);
    /// Adds conclusions that leave some groups with their owner.
    pub const FAILOVER_DELAY: Self = Self(9);
    /// Adds the requests that restart, rebuild and copy a database server.
    pub const DATABASE_COPIES: Self = Self(10);
    /// Adds the requests of a cutover, of a drill and of cluster-wide alerts.
    pub const CUTOVER: Self = Self(11);
    /// Adds the requests that probe the target of a move, and that compare the logs of two databases.
    pub const PROBES: Self = Self(12);
    /// Adds relative readiness, forced moves, and the request that rehearses a move.
    pub const SHORTFALLS: Self = Self(13);
    /// Adds the requests that copy and list HAProxy's runtime changes.
    pub const RUNTIME_CHANGES: Self = Self(14);
    /// Adds [`crate::entry::Entry::Grace`]. The merit in a heartbeat or a beacon implies this version.
    pub const REUNION: Self = Self(15);
    /// Adds the message with the SYNs that a gate has dropped, and offloads in the tunnel.
    pub const LATE_SYNS: Self = Self(16);
    /// Adds the early copies of changes to connections.
    pub const EARLY_COPIES: Self = Self(17);
    /// Lets heartbeats use the paths in turn.
    pub const ALTERNATION: Self = Self(18);
    /// Lets a member that serves nothing rest between its heartbeats.
    pub const RESTING: Self = Self(19);
    /// The version of this build.
    pub const CURRENT: Self = Self::RESTING;
}

/// The fields that represent the version in a report.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Wire {
    /// The first release and earlier builds omit this field.
    protocol: u32,
    #[serde(flatten)]
    flags: Flags,
}

/// The flags that the first release checks before it uses a feature. [`Protocol::RELEASED`] implies
/// all of them.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Flags {
    knows_release_to: bool,
    knows_storage: bool,
    knows_questions: bool,
    tells_runs: bool,
    knows_standing: bool,
    knows_voters: bool,
    knows_attributes: bool,
    knows_acceptance: bool,
}

impl Flags {
    const ALL: Self = Self {
        knows_release_to: true,
        knows_storage: true,
        knows_questions: true,
        tells_runs: true,
        knows_standing: true,
        knows_voters: true,
        knows_attributes: true,
        knows_acceptance: true,
    };
}

impl From<Protocol> for Wire {
    fn from(Protocol(protocol): Protocol) -> Self {
        let released = Protocol(protocol) >= Protocol::RELEASED;
        Self { protocol, flags: if released { Flags::ALL } else { Flags::default() } }
    }
}

impl From<Wire> for Protocol {
    fn from(wire: Wire) -> Self {
        match wire {
            Wire { protocol: 0, flags: Flags::ALL } => Self::RELEASED,
            Wire { protocol, .. } => Self(protocol),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_version_round_trips_and_implies_the_legacy_flags() {
        for protocol in [Protocol::default(), Protocol::CURRENT, Protocol(Protocol::CURRENT.0 + 1)] {
            let text = serde_json::to_string(&protocol).unwrap();
            assert_eq!(serde_json::from_str::<Protocol>(&text).unwrap(), protocol);
            let flags: BTreeMap<String, Value> = serde_json::from_str(&text).unwrap();
            let set_flags = flags.iter().filter(|(_, flag)| **flag == json!(true)).count();
            assert_eq!(set_flags, if protocol >= Protocol::RELEASED { 8 } else { 0 }, "{text}");
        }
    }

    #[test]
    fn a_missing_legacy_flag_means_a_version_before_the_first_release() {
        let all = serde_json::to_value(Protocol::RELEASED).unwrap();
        for missing in all.as_object().unwrap().keys().filter(|key| *key != "protocol") {
            let mut flags = all.clone();
            flags.as_object_mut().unwrap().retain(|key, _| key != missing && key != "protocol");
            assert_eq!(serde_json::from_value::<Protocol>(flags).unwrap(), Protocol::default(), "without {missing}");
        }
    }
}
