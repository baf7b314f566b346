//! The progress marks that the executor sends to the flight recorder.

use super::record::PhaseName;
use baton_types::ids::{Epoch, GroupId, VoterId};

/// A step that the executor or the event loop reports. The core reports its steps as
/// [`baton_protocol::event::ClusterEvent`]s.
///
/// Each mark is sent with the time at which it happened. For kernel timestamps, that is earlier
/// than the call. For marks about stopping, demoting, migrating or draining, `epoch` is the epoch
/// that ends on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mark {
    /// The last valid heartbeat of a voter arrived. This is sent when the voter becomes
    /// unreachable.
    LastHeartbeat { node: VoterId },
    /// The gate map specifies that this node owns the group.
    GateOpen { group: GroupId, epoch: Epoch },
    /// The gate map specifies that this node no longer owns the group.
    GateClosed { group: GroupId, epoch: Epoch },
    /// The gate map specifies that new flows are forwarded to the target of a planned move.
    Diverted { group: GroupId, epoch: Epoch },
    /// All VIPs of the group are assigned to their interfaces.
    AddressesAdded { group: GroupId, epoch: Epoch, count: usize },
    /// The first gratuitous ARP or unsolicited NA of each VIP has been sent.
    Announced { group: GroupId, epoch: Epoch },
    /// A resource is running.
    ResourceStarted { group: GroupId, epoch: Epoch, resource: String },
    /// A resource took the active role.
    ResourcePromoted { group: GroupId, epoch: Epoch, resource: String },
    /// A resource left the active role.
    ResourceDemoted { group: GroupId, epoch: Epoch, resource: String },
    /// A resource was live-migrated to the target of a planned move.
    ResourceMigrated { group: GroupId, epoch: Epoch, resource: String },
    /// All resources of the group are running on this node.
    Started { group: GroupId, epoch: Epoch },
    /// This node continues to serve the epoch's flows, although another node owns the group.
    Draining { group: GroupId, epoch: Epoch },
    /// The group could not be started on this node.
    StartFailed { group: GroupId, epoch: Epoch, reason: String },
    /// A running resource failed.
    ResourceFailed { group: GroupId, epoch: Epoch, reason: String },
    /// All resources of the group have stopped on this node.
    Stopped { group: GroupId, epoch: Epoch },
    /// The gate passed the first client packet of this epoch.
    FirstPacket { group: GroupId, epoch: Epoch },
    /// Another member will probe the VIPs, and the record should wait for the result.
    ProbeScheduled { group: GroupId, epoch: Epoch },
    /// Another member has confirmed that this node responds for the VIPs.
    ProbeSucceeded {
        group: GroupId,
        epoch: Epoch,
        /// The name of the probing member.
        by: String,
    },
    /// Another member has found that this node does not respond for the VIPs, or that another
    /// machine also does.
    ProbeFailed {
        group: GroupId,
        epoch: Epoch,
        /// The name of the probing member, and who responded.
        detail: String,
    },
}

impl Mark {
    /// Returns the phase that the mark completes, and its detail text.
    pub(super) fn phase(&self) -> (PhaseName, String) {
        match self {
            Self::LastHeartbeat { .. } => (PhaseName::LastBeat, String::new()),
            Self::GateOpen { .. } => (PhaseName::GateOpen, String::new()),
            Self::GateClosed { .. } => (PhaseName::GateClosed, String::new()),
            Self::Diverted { .. } => (PhaseName::Diverted, String::new()),
            Self::AddressesAdded { count, .. } => {
                (PhaseName::AddressAdded, format!("{count} VIP{}", if *count == 1 { "" } else { "s" }))
            }
            Self::Announced { .. } => (PhaseName::Announced, String::new()),
            Self::ResourceStarted { resource, .. } => (PhaseName::ResourceStarted, resource.clone()),
            Self::ResourcePromoted { resource, .. } => (PhaseName::ResourcePromoted, resource.clone()),
            Self::ResourceDemoted { resource, .. } => (PhaseName::ResourceDemoted, resource.clone()),
            Self::ResourceMigrated { resource, .. } => (PhaseName::ResourceMigrated, resource.clone()),
            Self::Started { .. } => (PhaseName::Started, String::new()),
            Self::Draining { .. } => (PhaseName::Draining, String::new()),
            Self::StartFailed { reason, .. } => (PhaseName::StartFailed, reason.clone()),
            Self::ResourceFailed { reason, .. } => (PhaseName::ResourceFailed, reason.clone()),
            Self::Stopped { .. } => (PhaseName::Stopped, String::new()),
            Self::FirstPacket { .. } => (PhaseName::FirstPacket, String::new()),
            Self::ProbeScheduled { .. } => (PhaseName::ProbeScheduled, String::new()),
            Self::ProbeSucceeded { by, .. } => (PhaseName::ProbeSucceeded, by.clone()),
            Self::ProbeFailed { detail, .. } => (PhaseName::ProbeFailed, detail.clone()),
        }
    }

    /// Returns the group and epoch, or `None` for a mark about a node.
    pub(super) fn group_and_epoch(&self) -> Option<(&GroupId, Epoch)> {
        match self {
            Self::LastHeartbeat { .. } => None,
            Self::GateOpen { group, epoch }
            | Self::GateClosed { group, epoch }
            | Self::AddressesAdded { group, epoch, .. }
            | Self::Announced { group, epoch }
            | Self::ResourceStarted { group, epoch, .. }
            | Self::ResourcePromoted { group, epoch, .. }
            | Self::ResourceDemoted { group, epoch, .. }
            | Self::ResourceMigrated { group, epoch, .. }
            | Self::Started { group, epoch }
            | Self::Draining { group, epoch }
            | Self::Diverted { group, epoch }
            | Self::StartFailed { group, epoch, .. }
            | Self::ResourceFailed { group, epoch, .. }
            | Self::Stopped { group, epoch }
            | Self::ProbeScheduled { group, epoch }
            | Self::ProbeSucceeded { group, epoch, .. }
            | Self::ProbeFailed { group, epoch, .. }
            | Self::FirstPacket { group, epoch } => Some((group, *epoch)),
        }
    }
}
