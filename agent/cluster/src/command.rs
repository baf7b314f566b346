//! The commands that the core returns to its driver. The driver executes them in order.

use std::{collections::BTreeMap, fmt};

pub use baton_protocol::event::ClusterEvent;
pub use baton_types::gate::{Electorate, GateRole, vip_lifetime};

use super::{
    entry::{Cause, Entry, Writer},
    ids::{CommandId, Epoch, GroupId, Index, VoterId},
    message::Message,
    pair::PairCommand,
    settings::RequestRefused,
    storage_requests::StorageRequestRefused,
};

#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "a step has few commands, and a box would allocate on the failover path")]
pub enum Command {
    /// Sets the floor for a peer. The driver must then execute a full memory fence, take a fresh
    /// view, and step the core again.
    SetFloor {
        peer: VoterId,
        /// The new floor. [`u64::MAX`] means infinity.
        floor: Index,
    },
    /// Sets a group's role in the gate.
    SetGate {
        group: GroupId,
        epoch: Epoch,
        /// What the gate does with the group's packets while the lease is valid.
        role: GateRole,
    },
    /// Sets whether the group's drain covers only TCP connections (rule 13). This command precedes the
    /// `SetGate` that it applies to.
    SetOnlyTcp { group: GroupId, only_tcp: bool },
    /// Sets the voters and the duration of this node's lease. The current lease is discarded, and
    /// recomputed from what these voters have acknowledged. This command precedes the opening of
    /// gates and the gate index.
    SetElectorate(Electorate),
    /// Publishes the gate index. This command follows the `SetGate` commands for all entries up to
    /// that index.
    SetGateIndex(Index),
    /// Starts the group's resources, which includes adding and announcing its VIPs. The gate is
    /// already open.
    Start {
        group: GroupId,
        epoch: Epoch,
        /// Why the group moved to this node.
        cause: Cause,
    },
    /// Prepares the group's resources for the traffic that the owner will forward, and adds the
    /// VIPs without announcing them. The gate is already set. The driver reports the result through
    /// [`crate::core::Core::on_received`] or [`crate::core::Core::on_receive_failed`].
    Receive {
        group: GroupId,
        /// The ID of the planned move.
        movement: Index,
    },
    /// Sends the state of the group's resources, such as HAProxy's server states, to the target of
    /// a planned move that has just begun.
    Export {
        group: GroupId,
        /// The ID of the planned move.
        movement: Index,
        /// The target of the move.
        to: VoterId,
    },
    /// Serves the existing flows of a group that has moved away until they end, and accepts no new
    /// ones. The driver reports the end through [`crate::core::Core::on_drained`].
    Drain {
        group: GroupId,
        /// The epoch whose flows are draining.
        epoch: Epoch,
        kind: DrainKind,
    },
    /// Stops the group's resources. The gate is already closed.
    Stop {
        group: GroupId,
        /// The epoch that has ended.
        epoch: Epoch,
        /// Whether the sockets stay, because they may be served again. Otherwise they are reset.
        keeps_connections: bool,
    },
    /// Fences a node that has lost the group from the group's storage, and verifies the result. The
    /// command is not repeated until the driver has called [`crate::core::Core::on_fenced`]. A
    /// [`Command::Stop`] cancels it.
    Fence {
        group: GroupId,
        /// The epoch in which this node owns the group.
        epoch: Epoch,
        /// The node that may still write. Anything that it starts late in its epoch must not reach
        /// the storage either.
        writer: Writer,
        /// The names of that node's storage clients, by resource.
        claims: BTreeMap<String, String>,
    },
    /// The response to a request that was passed to [`crate::core::Core::on_storage_request`].
    StorageResponse {
        number: u64,
        /// Whether the request was granted.
        answer: Result<(), StorageRequestRefused>,
    },
    /// The result of a command that was passed to [`crate::core::Core::on_command`].
    Outcome { id: CommandId, result: Result<(), RequestRefused> },
    /// Announces the group's addresses again, because a healed partition may have left stale
    /// neighbor caches.
    Announce { group: GroupId },
    /// Sends a message to one voter.
    Send { to: VoterId, message: Message },
    /// Appends an entry through the leader. The core learns the outcome when the entry is applied,
    /// or through [`crate::core::Core::on_proposal_failed`].
    Propose(Entry),
    /// Starts a Raft election now.
    Elect,
    /// Stops sending Raft heartbeats, so that `to` can be elected.
    StepAside {
        /// The successor.
        to: VoterId,
    },
    /// Resumes sending Raft heartbeats because no successor was elected, if this machine is still
    /// the leader.
    ResumeLeadership,
    /// An action that concerns the other node of a two-node cluster.
    Pair(PairCommand),
    /// Records an event in the flight recorder.
    Record(ClusterEvent),
    /// Terminates the agent. The text explains the cause and the remedy.
    Abort(String),
    /// Restarts the agent with an empty log. Both nodes of a pair have run alone, and the other one's log continues.
    Rejoin,
}

impl Command {
    /// Whether an idle member gives this command from time to time.
    pub const fn is_routine(&self) -> bool {
        matches!(self, Self::Send { .. } | Self::Pair(PairCommand::Network(_)))
    }
}

/// Why the target of a move cannot follow a [`Command::Receive`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReceiveFailure {
    Unready(String),
    /// The target has no fault of its own.
    RefusedByOwner(String),
}

impl fmt::Display for ReceiveFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unready(reason) => f.write_str(reason),
            Self::RefusedByOwner(reason) => write!(f, "the owner cannot hand over the group now: {reason}"),
        }
    }
}

/// How a drain ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DrainKind {
    /// The node is meant to become idle. Its services send their clients away, and the drain times out.
    #[default]
    Bounded,
    /// The node lost the group in a failover that no one asked for, so its connections last for as
    /// long as they would have without it.
    Unbounded,
}
