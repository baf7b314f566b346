//! The components that subscribe to snapshots. They share one thread with normal priority, so a
//! failover never waits for them.
//!
//! A [`Component`] has private state and does no I/O. It receives events and snapshots, and adds
//! [`Action`]s to its [`Context`]. To add one, implement the trait and list it in [`Components`].

mod board;
mod facts;
mod host;
#[cfg(test)]
pub mod testing;

use std::{collections::BTreeMap, sync::Arc};

pub(crate) use self::host::{Call, Update, Updates, spawn};
pub use self::{
    board::Board,
    facts::{Bulletin, Facts, Sources},
    host::Components,
};
use crate::{
    configuration::withheld,
    drains::LostGroup,
    executor::{Job, Ticket},
    health::weighted_checks::CheckResult,
    node::Snapshot,
    peer_message::{PeerMessage, ProbeReply, ProbeRequest},
    reachability::{Examination, Observation, VipConflict},
    requests::resource_requests::Answer,
};
use baton_api::status::NodeRun;
use baton_cluster::{
    command::ClusterEvent,
    health::Condition,
    ids::{Epoch, GroupId, Nanos, VoterId},
    reachability::Reachability,
};
use baton_node::GroupEvent;
use baton_telemetry::{mark::Mark, notice::Notice, outage::ServiceState, recorder::MoveRequest, run::GroupRun};

/// Something that has happened. Every component receives every event, together with the first
/// snapshot that was taken after it.
#[derive(Debug)]
pub enum Event {
    Cluster(ClusterEvent),
    /// All resources of a group have started on this node.
    GroupStarted(GroupId, Epoch),
    /// This node releases a group because of a failure.
    GroupFailed(GroupId, Epoch, ServiceState),
    /// The state of a group's resources on this node has changed.
    Run(GroupId, GroupRun),
    /// A reconciler has finished an operator's request.
    ResourceRequestDone(Ticket, Answer),
    /// A message from another member that is not for the core or the reconcilers.
    Peer(VoterId, Box<PeerMessage>),
    /// This node has reset the connections of a group's previous owner.
    ConnectionsReset(baton_recovery::Report),
    WeightedCheck(CheckResult),
    VipConflict(VipConflict),
    /// This member has probed VIPs for their owner.
    Probed(VoterId, ProbeReply),
    Examined(Observation),
    /// An interface, an address or a route has changed.
    NetworkChanged,
    /// The first snapshot has arrived, or a reload has changed the configuration.
    ConfigChanged,
}

impl Event {
    /// Whether an idle cluster has such events all the time. What they change shows in the [`Facts`].
    fn is_routine(&self) -> bool {
        match self {
            Self::Peer(_, message) => {
                matches!(**message, PeerMessage::ProbeRequest(_) | PeerMessage::ProbeReply(_) | PeerMessage::Service(_))
            }
            _ => matches!(self, Self::Probed(..) | Self::Examined(_)),
        }
    }
}

/// Something that a component wants done.
#[derive(Debug)]
pub enum Action {
    Send(VoterId, Box<PeerMessage>),
    /// Passes an event to the core.
    Group(GroupId, GroupEvent),
    /// Replaces the conditions of the named source.
    Publish(String, Vec<Condition>),
    /// Passes a job to a reconciler.
    Job(Job),
    /// Passes an event to the other components.
    Emit(Event),
    Mark(Nanos, Mark),
    Notice(Notice),
    /// Records in the history a result of the downtime accounting.
    RecordService(GroupId, baton_cluster::service::Change),
    /// Records in the history who is about to move groups.
    RecordMoveRequest(MoveRequest),
    /// Probes VIPs on the client network for their owner.
    Probe(VoterId, ProbeRequest),
    Examine(Examination),
    /// Tells the core whether clients can reach this node.
    Reachability(Reachability),
    ResetConnections(LostGroup),
    /// Another node serves a group, with its announcements confirmed.
    Announced(GroupId, Epoch),
}

/// What a component can read, and where it puts its actions.
pub struct Context<'a> {
    /// The time of the event, or the current time.
    pub now: Nanos,
    pub snapshot: &'a Arc<Snapshot>,
    /// The state of each group's resources on this node.
    pub runs: &'a BTreeMap<GroupId, GroupRun>,
    pub actions: &'a mut Vec<Action>,
}

impl Context<'_> {
    pub fn act(&mut self, action: Action) {
        self.actions.push(action);
    }

    /// Returns the state of a group's resources on this node.
    pub fn local_run(&self, group: &GroupId) -> Option<NodeRun> {
        local_run(self.snapshot, self.runs, group)
    }

    pub fn send(&mut self, to: VoterId, message: PeerMessage) {
        self.act(Action::Send(to, Box::new(message)));
    }
}

fn local_run(snapshot: &Snapshot, runs: &BTreeMap<GroupId, GroupRun>, group: &GroupId) -> Option<NodeRun> {
    let mut run = runs.get(group)?.clone();
    run.announcement = withheld::outage(snapshot, group).or(run.announcement);
    Some(NodeRun { node: snapshot.name(snapshot.me()), run })
}

pub trait Component {
    fn on_event(&mut self, _event: &Event, _context: &mut Context<'_>) {}

    /// Called with each snapshot after its events, and with the last snapshot at a deadline.
    fn update(&mut self, _context: &mut Context<'_>) {}

    /// Returns when [`Self::update`] must be called, even without a new snapshot.
    fn deadline(&self) -> Option<Nanos> {
        None
    }
}
