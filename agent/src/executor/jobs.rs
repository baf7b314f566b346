//! What the executor is told once, and what it answers.

use std::sync::Arc;

use crate::peer_message::PeerMessage;
use baton_cluster::{
    entry::Writer,
    ids::{Epoch, GroupId, Index, VoterId},
};
use baton_netlink::watch::Event;
use baton_resources::ReloadStep;
use baton_telemetry::run::GroupRun;

/// What happened, or is asked for once. What lasts is in [`Wanted`](super::Wanted).
#[derive(Clone, Debug)]
pub enum Job {
    /// Tell the new owner which flows without connections this node goes on serving.
    SendFlows {
        /// The group.
        group: GroupId,
        /// Its row in the gate.
        slot: u32,
        /// The epoch whose flows drain.
        epoch: Epoch,
        /// The new owner.
        to: VoterId,
    },
    /// Announce a group's addresses again, and repeat it on the schedule.
    Announce(GroupId),
    /// Look again whether the groups could be taken over here.
    CheckReadiness,
    /// The instances of the group's agents have changed somewhere: look at the ones here now.
    MonitorNow(GroupId),
    /// A resource of a group reports that it has died.
    Died(GroupId, String, String),
    /// Something changed in the network.
    Network(Arc<Event>),
    /// Carry out an operator's order for a resource, and send [`Report::Answer`].
    Operate {
        /// The group.
        group: GroupId,
        /// The resource.
        resource: String,
        /// What to do.
        action: Action,
        /// Who waits for the answer.
        ticket: Ticket,
    },
    /// Forget what failed of a resource, or of all of the group, and try again at once what could not be stopped.
    Cleanup(GroupId, Option<String>),
    /// End the group's task.
    Shutdown,
}

/// What an operator can order for a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Stop it and what requires it, and start them again.
    Restart,
    /// Perform one step of a reload.
    Reload(ReloadStep),
}

/// Identifies an operator's order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    /// The member on which the order was given.
    pub requester: VoterId,
    /// The order's number there.
    pub number: u64,
}

impl Job {
    /// The group that it is for; `None`: all of them.
    pub fn group(&self) -> Option<&GroupId> {
        match self {
            Self::SendFlows { group, .. }
            | Self::Announce(group)
            | Self::MonitorNow(group)
            | Self::Operate { group, .. }
            | Self::Cleanup(group, _)
            | Self::Died(group, ..) => Some(group),
            Self::CheckReadiness | Self::Network(_) | Self::Shutdown => None,
        }
    }
}

/// What the executor has done.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "it travels inside `Input`, which is as large anyway")]
pub enum Report {
    /// The group runs.
    Started(GroupId, Epoch),
    /// Nothing of the group runs here any more.
    Stopped(GroupId, Epoch),
    /// The fences of the group have verified that a node can write to its storage no more, and which they are; or why not.
    Fenced(GroupId, Writer, Result<String, String>),
    /// A node's replica of the group's storage has all writes again. It was looked at after the entry that had called it outdated.
    CaughtUp(GroupId, VoterId, Index),
    /// It lacks writes, and the log has not said so here.
    Behind(GroupId, VoterId),
    /// The group can receive, for a planned move.
    Received(GroupId, Index),
    /// It cannot; what was begun of it is stopped by the core.
    ReceiveFailed(GroupId, Index, String),
    /// The outcome of [`Job::Operate`].
    Answer(Ticket, Result<String, String>),
    /// A letter for another agent.
    Message(VoterId, PeerMessage),
    /// Whether a group could be taken over here; the text says why not.
    Readiness(GroupId, Option<String>),
    /// A resource of a running group failed beyond what a restart in place mends: the group is to be given up.
    Failed(GroupId, Epoch, String),
    /// How the group's resources run here now; told at each change.
    Run(GroupId, GroupRun),
    /// The group could not be started; what was started of it has been stopped.
    StartFailed(GroupId, Epoch, String),
}
