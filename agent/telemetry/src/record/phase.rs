//! The phases of a failover.

use serde::{Deserialize, Serialize};

use crate::timeline::Stage;
use baton_types::ids::Nanos;

/// A phase of a failover, which is also the `phase` label of the duration metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PhaseName {
    /// The last heartbeat of the old owner arrived.
    LastBeat,
    /// The hold on the old owner expired without a new acknowledgment.
    #[serde(rename = "silent")]
    FailureDetected,
    /// The leader began a round.
    Round,
    /// This voter raised its floor.
    FloorRaised,
    /// A voter promised.
    Promised,
    /// The leader proposed the conclusion.
    Proposed,
    /// A resource failed on the owner.
    ResourceFailed,
    /// The Raft log records that the old owner released the group.
    Released,
    /// A planned move began.
    Prepared,
    /// The target of the move is ready to receive traffic.
    Ready,
    /// The owner forwards new flows.
    Diverted,
    /// The change of owner was committed, and applied on this member.
    Committed,
    /// The local gate closed.
    GateClosed,
    /// This node continues to serve open flows, although another node owns the group.
    Draining,
    /// A resource left the active role.
    ResourceDemoted,
    /// A resource was live-migrated to the new owner.
    #[serde(rename = "resource_sent")]
    ResourceMigrated,
    /// All resources have stopped on this node.
    Stopped,
    /// The new owner waits until the old one is fenced.
    FenceAwaited,
    /// The old owner can no longer write to the group's storage.
    Fenced,
    /// The local gate opened.
    GateOpen,
    /// The VIPs are assigned to their interfaces.
    AddressAdded,
    /// The VIPs were announced.
    Announced,
    /// A resource was started.
    ResourceStarted,
    /// A resource took the active role.
    ResourcePromoted,
    /// All resources are running.
    Started,
    /// A resource could not be started.
    StartFailed,
    /// The first packet of a client passed the gate.
    FirstPacket,
    /// Another member will probe the VIPs. This phase never appears in a record.
    #[serde(rename = "watched")]
    ProbeScheduled,
    /// The probe confirmed that this node responds for the VIPs.
    #[serde(rename = "seen")]
    ProbeSucceeded,
    /// The probe found that this node does not respond, or that another machine also does.
    #[serde(rename = "unseen")]
    ProbeFailed,
}

impl PhaseName {
    /// Whether the phase is the result of a probe after the failover, which does not count toward
    /// its duration.
    pub(crate) const fn is_probe_result(self) -> bool {
        matches!(self, Self::ProbeSucceeded | Self::ProbeFailed)
    }

    /// Whether the phase is a step of the protocol that only verbose output shows.
    pub const fn is_internal(self) -> bool {
        matches!(self, Self::FloorRaised | Self::Proposed)
    }

    /// The term that the safety argument uses for the phase, if it has its own.
    pub(super) const fn protocol_term(self) -> Option<&'static str> {
        match self {
            Self::Round => Some("round"),
            Self::FloorRaised => Some("floor"),
            Self::Promised => Some("promise"),
            Self::Proposed => Some("conclusion"),
            _ => None,
        }
    }

    /// The name in metrics and JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::LastBeat => "last_beat",
            Self::FailureDetected => "silent",
            Self::Round => "round",
            Self::FloorRaised => "floor_raised",
            Self::Promised => "promised",
            Self::Proposed => "proposed",
            Self::Released => "released",
            Self::Committed => "committed",
            Self::GateClosed => "gate_closed",
            Self::ResourceFailed => "resource_failed",
            Self::Prepared => "prepared",
            Self::Ready => "ready",
            Self::Diverted => "diverted",
            Self::Draining => "draining",
            Self::ResourceDemoted => "resource_demoted",
            Self::ResourceMigrated => "resource_sent",
            Self::Stopped => "stopped",
            Self::FenceAwaited => "fence_awaited",
            Self::Fenced => "fenced",
            Self::GateOpen => "gate_open",
            Self::AddressAdded => "address_added",
            Self::Announced => "announced",
            Self::ResourceStarted => "resource_started",
            Self::ResourcePromoted => "resource_promoted",
            Self::Started => "started",
            Self::StartFailed => "start_failed",
            Self::FirstPacket => "first_packet",
            Self::ProbeScheduled => "watched",
            Self::ProbeSucceeded => "seen",
            Self::ProbeFailed => "unseen",
        }
    }

    /// The description for operators.
    pub const fn description(self) -> &'static str {
        match self {
            Self::LastBeat => "last heartbeat",
            Self::FailureDetected => "failure detected",
            Self::Round => "failover vote started",
            Self::FloorRaised => "stopped renewing the old lease",
            Self::Promised => "vote received",
            Self::Proposed => "failover decision proposed",
            Self::Released => "released by the old owner",
            Self::Committed => "new owner committed",
            Self::GateClosed => "gate closed",
            Self::ResourceFailed => "resource failed",
            Self::Prepared => "move started",
            Self::Ready => "target ready",
            Self::Diverted => "forwarding new connections",
            Self::Draining => "draining open connections",
            Self::ResourceDemoted => "resource demoted",
            Self::ResourceMigrated => "resource live-migrated",
            Self::Stopped => "resources stopped",
            Self::FenceAwaited => "waiting for fencing",
            Self::Fenced => "fenced",
            Self::GateOpen => "gate opened",
            Self::AddressAdded => "VIPs added",
            Self::Announced => "gratuitous ARP sent",
            Self::ResourceStarted => "resource started",
            Self::ResourcePromoted => "resource promoted",
            Self::Started => "group started",
            Self::StartFailed => "start failed",
            Self::FirstPacket => "first client packet",
            Self::ProbeScheduled => "reachability probe scheduled",
            Self::ProbeSucceeded => "VIP reachable from another member",
            Self::ProbeFailed => "VIP NOT reachable from another member",
        }
    }

    /// Returns the stage to which the time before this phase is attributed.
    pub const fn stage(self) -> Stage {
        match self {
            Self::LastBeat | Self::FailureDetected | Self::ResourceFailed => Stage::Detection,
            Self::Round | Self::FloorRaised | Self::Promised | Self::Proposed | Self::Released | Self::Committed => {
                Stage::Agreement
            }
            Self::Prepared
            | Self::Ready
            | Self::Diverted
            | Self::GateClosed
            | Self::Draining
            | Self::ResourceDemoted
            | Self::ResourceMigrated
            | Self::Stopped => Stage::Handover,
            Self::FenceAwaited | Self::Fenced => Stage::Fencing,
            Self::GateOpen | Self::AddressAdded | Self::Announced => Stage::Addresses,
            Self::ResourceStarted | Self::ResourcePromoted | Self::Started | Self::StartFailed => Stage::Resources,
            Self::FirstPacket | Self::ProbeScheduled | Self::ProbeSucceeded | Self::ProbeFailed => Stage::Client,
        }
    }
}

/// One phase of a record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Phase {
    pub phase: PhaseName,
    /// The time on the recording member's `CLOCK_BOOTTIME`.
    pub at_ns: Nanos,
    /// The time since the previous phase; 0 for the first.
    pub took_ns: Nanos,
    /// The promising voter, the resource or the error, depending on the phase. Often empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
}
