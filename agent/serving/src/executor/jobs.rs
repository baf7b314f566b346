//! The one-time jobs that the executor receives, and the reports that it sends.

use std::sync::Arc;

use crate::peer_message::PeerMessage;
use baton_cluster::{
    command::ReceiveFailure,
    entry::Writer,
    health::Condition,
    ids::{Epoch, GroupId, Index, Nanos, VoterId},
    rollout::Fitness,
};
use baton_netlink::watch::Event;
use baton_resources::ReloadStep;
use baton_rollout::protocol::Rehearsal;
use baton_telemetry::run::GroupRun;
use tokio::sync::mpsc;

/// An event or a one-time request. Lasting state is in [`DesiredState`](super::DesiredState).
#[derive(Clone, Debug)]
pub enum Job {
    /// Send the new owner the connectionless flows that this node keeps serving.
    SendFlows {
        group: GroupId,
        /// The group's slot in the gate.
        slot: u32,
        /// The epoch whose flows are draining.
        epoch: Epoch,
        /// The new owner.
        to: VoterId,
    },
    /// Announce a group's VIPs again, with the quick repeats of a takeover.
    Announce(GroupId),
    /// No earlier owner's route competes with that of this epoch.
    Uncontested(GroupId, Epoch),
    /// Report the fitness of each resource.
    Verify(GroupId, super::Evidence, mpsc::Sender<Vec<(String, Fitness)>>),
    /// Interrupt and postpone the start of resources until this time. A start can wait for a long
    /// time for something that only a revert will repair.
    PauseStarts(GroupId, Nanos),
    /// Check now whether this node could take over each group.
    CheckReadiness,
    /// Monitor the group's resources now, because their instances on another node have changed.
    MonitorNow(GroupId),
    /// The named resource has died with this exit status.
    Died(GroupId, String, String),
    /// The core has been told to release this epoch, because the named resource has died with this status.
    Released(GroupId, Epoch, String, String),
    /// Do this node's part of the preparations for a planned move, as far as they change nothing.
    Rehearse(GroupId, mpsc::Sender<Rehearsal>),
    /// A link, an address or a route has changed.
    Network(Arc<Event>),
    /// Perform an operator's request for a resource, and send [`Report::Answer`].
    Operate { group: GroupId, resource: String, action: Action, ticket: Ticket },
    /// Clear the failures of one resource or of the whole group, and retry a blocked stop now.
    Cleanup(GroupId, Option<String>),
    /// End the reconciler, and leave the resources as they are.
    Shutdown,
}

/// An operator's request for a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Stop the resource and its dependents, and start them again.
    Restart,
    /// Perform one step of a reload.
    Reload(ReloadStep),
    /// Work on the replica of a node that does not own the group.
    Replica(baton_resources::ReplicaOperation),
}

/// The answer to a [`Job::Operate`] that a change of the group's stage has cut short. The resource has not failed.
pub const INTERRUPTED: &str = "the group was moved or stopped in the meantime; run the command again";

/// Identifies an operator's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    /// The member that received the request.
    pub requester: VoterId,
    /// The request's number on that member.
    pub number: u64,
}

impl Job {
    /// Returns the group that the job is for, or `None` if it is for all groups.
    pub fn group(&self) -> Option<&GroupId> {
        match self {
            Self::SendFlows { group, .. }
            | Self::Announce(group)
            | Self::Uncontested(group, _)
            | Self::Verify(group, ..)
            | Self::PauseStarts(group, _)
            | Self::MonitorNow(group)
            | Self::Operate { group, .. }
            | Self::Cleanup(group, _)
            | Self::Released(group, ..)
            | Self::Rehearse(group, _)
            | Self::Died(group, ..) => Some(group),
            Self::CheckReadiness | Self::Network(_) | Self::Shutdown => None,
        }
    }
}

/// The outcome of a stage or a job, or a change that a reconciler has observed.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "the largest variant is the most frequent one")]
pub enum Report {
    Started(GroupId, Epoch),
    /// Nothing of the group runs on this node anymore, except standby instances.
    Stopped(GroupId, Epoch),
    /// The names of the fences that verified that a node can no longer write, or the error.
    Fenced(GroupId, Writer, Result<String, String>),
    /// A node's replica has all writes again. It was checked after the entry with this index marked
    /// it as outdated.
    CaughtUp(GroupId, VoterId, Index),
    /// A node's replica is missing writes, although the Raft log does not say so.
    Behind(GroupId, VoterId),
    /// This node is ready to receive traffic for the planned move with this index.
    Received(GroupId, Index),
    /// The preparation for a planned move failed. The core requests a stop of what was prepared.
    ReceiveFailed(GroupId, Index, ReceiveFailure),
    /// The outcome of [`Job::Operate`].
    Answer(Ticket, Result<String, String>),
    /// A message for another agent.
    Message(VoterId, PeerMessage),
    /// Why this node cannot take over the group, or `None` if it can.
    Readiness(GroupId, Option<String>),
    /// The problems of the group's services that run on every node.
    Services(GroupId, Vec<Condition>),
    /// The service for whose failure the group was released works again.
    Recovered(GroupId),
    /// A resource of the running group has failed and cannot be restarted in place, so the group
    /// must be released.
    Failed(GroupId, Epoch, String),
    /// The state of the group's resources, which is sent after every change.
    Run(GroupId, GroupRun),
    /// The group could not be started, so it must be released.
    StartFailed(GroupId, Epoch, String),
}
