//! The settings, view and commands that the core of a two-node cluster exchanges with its driver.

use std::time::Duration;

use super::{ClientProbe, FenceAttempt, LoneStart, NetworkCommand, NetworkStatus, Records};
use crate::{
    ids::{Incarnation, Nanos, VoterId},
    time::Instant,
};

/// The configuration of one node of a pair. All times count from the other node's last heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PairSettings {
    pub other: VoterId,
    /// The earliest that a node with power is fenced. A shorter stall is tolerated.
    pub early_ns: Nanos,
    /// The first regular turn to fence. A crashed agent has been restarted by then.
    pub first_turn_ns: Nanos,
    /// The time between two turns, which must exceed the time that a device takes to cut the power.
    pub fence_ns: Nanos,
    /// Set if the network is the tie-breaker (rule 15), with what the previous agent has stored.
    pub network: Option<Records>,
}

impl PairSettings {
    pub const fn uses_network(self) -> bool {
        self.network.is_some()
    }

    pub(super) const fn early(self) -> Duration {
        Duration::from_nanos(self.early_ns)
    }

    pub(super) const fn first_turn(self) -> Duration {
        Duration::from_nanos(self.first_turn_ns)
    }

    pub(super) const fn turn_length(self) -> Duration {
        Duration::from_nanos(self.fence_ns)
    }
}

/// A command that concerns the other node of a pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PairCommand {
    /// Stores (`true`) or removes the permission to fence. The permission must not survive a
    /// reboot.
    Permit(bool),
    /// Probes the client network. The result goes to [`crate::core::Core::on_client_probe`].
    ProbeClientNetwork(u64),
    /// Queries the other node's power state. The result goes to
    /// [`crate::core::Core::on_power_state`].
    QueryPower(u64),
    /// Powers the other node off, and verifies that. The result goes to
    /// [`crate::core::Core::on_power_off`].
    Fence(u64),
    /// Takes the tie-breaker vote, unless the log has a later incarnation of the other node than
    /// the given one. The flag is set if an operator has agreed to discard what the other node may
    /// have written alone. Success shows in the next view, and failure goes to
    /// [`crate::core::Core::on_tie_breaker_refused`].
    TakeTieBreaker(u64, Incarnation, bool),
    /// Powers the other node on, unless an operator keeps it off. The driver retries after a
    /// failure.
    PowerOn,
    /// The results go to [`crate::core::Core::on_network_event`].
    Network(NetworkCommand),
}

/// Why an operator's confirmation does not let this node continue alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfirmationRefused {
    /// The other node is reachable.
    Alive,
    /// Another machine responds for a VIP.
    Serving,
    /// The other node's beacons say that it serves.
    SendsBeacons,
    /// This node is already alone.
    Alone,
    /// The other node may have run alone since this node was last part of the pair, and may have
    /// newer entries.
    Behind,
}

/// The status of one node of a two-node cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PairStatus {
    pub other: VoterId,
    /// The node that is alone according to the log, and whether the other node left with a clean
    /// shutdown.
    pub alone: Option<(VoterId, bool)>,
    /// When contact with the other node was lost.
    pub contact_lost_at: Option<Instant>,
    pub attempt: FenceAttempt,
    pub failed: Option<String>,
    /// Whether this node has the permission to fence, which means that it has been part of the pair
    /// since it booted.
    pub may_fence: bool,
    /// Whether this node may fence before its regular turn.
    pub may_fence_early: bool,
    /// When the next fence begins, if one is planned.
    pub fence_at: Option<Instant>,
    /// Whether maintenance mode prevents automatic fencing.
    pub maintenance: bool,
    /// The latest probe of the client network.
    pub client_probe: Option<ClientProbe>,
    /// Whether and why a node that starts alone still waits.
    pub lone_start: LoneStart,
    /// Set if the network is the tie-breaker.
    pub network: Option<NetworkStatus>,
    /// When this node last outlasted a split brain.
    pub split_at: Option<Instant>,
    /// When it last found that both nodes had run alone, without evidence of a split brain.
    pub diverged_at: Option<Instant>,
}
