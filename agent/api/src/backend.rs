//! What the agent offers to the control socket and to HTTP.

use std::future::Future;

use thiserror::Error;

use super::{
    protocol::{ErrorKind, MissingMember},
    resource_order::ResourceOrder,
    status::{NodeRun, StatusReport},
};
use baton_cluster::{
    entry::Attribute,
    ids::{GroupId, Nanos, VoterId},
    message::Order,
    storage_questions::Ask,
};
use baton_config::Shared;
use baton_resources::ocf::peers::Peers;
use baton_telemetry::{event::Event, history::History, metrics::Snapshot, notice::Notice, recorder::MoveRequest};

/// The running agent, as seen by its servers. They ask from an ordinary runtime, never from the realtime one.
pub trait Backend: Send + Sync + 'static {
    /// The shared configuration: names of voters and groups.
    fn shared(&self) -> &Shared;

    /// This machine.
    fn me(&self) -> VoterId;

    /// The failover records.
    fn history(&self) -> &History;

    /// Fails if the agent is still waiting for the other members at its first start, and so can answer nothing.
    fn formed(&self) -> impl Future<Output = Result<(), OrderError>> + Send {
        async { Ok(()) }
    }

    /// The events of the other members, and the members that could not be queried. Returns within a few seconds.
    fn remote_events(&self) -> impl Future<Output = (Vec<Event>, Vec<MissingMember>)> + Send {
        async { (Vec::new(), Vec::new()) }
    }

    /// Tells all members which operator is about to move groups.
    fn announce_move(&self, _request: MoveRequest) {}

    /// Adds an event to the history and the agent log.
    fn record(&self, _notice: Notice) {}

    /// The state now. The servers give up on it after a few seconds.
    fn status(&self) -> impl Future<Output = StatusReport> + Send;

    /// How a group runs on each of its nodes that says so within a moment.
    fn runs(&self, group: GroupId) -> impl Future<Output = Vec<NodeRun>> + Send;

    /// The state and the numbers of one instant, for the page.
    fn overview(&self) -> impl Future<Output = (StatusReport, Snapshot)> + Send;

    /// The numbers now.
    fn metrics(&self) -> impl Future<Output = Snapshot> + Send;

    /// Says what an order would do, or why it would be refused; does nothing.
    fn plan(&self, order: Order) -> impl Future<Output = Result<String, OrderError>> + Send;

    /// Refuses if connections would break when a node gives up one group, or all of them.
    fn check_leaving(
        &self,
        node: VoterId,
        group: Option<GroupId>,
    ) -> impl Future<Output = Result<(), OrderError>> + Send;

    /// Restarts this agent while a keeper beats on for at most `within` ns; with `exit` the process ends instead, to be started by
    /// others. The text says that it begins.
    fn restart(&self, within: Nanos, exit: bool) -> impl Future<Output = Result<String, OrderError>> + Send;

    /// Asks something of the nodes of a group; the text says what they do.
    fn resource_order(&self, resource_order: ResourceOrder) -> impl Future<Output = Result<String, OrderError>> + Send;

    /// Asks the log about the storage of a group that this node runs; the text says what follows from a yes.
    fn ask_log(&self, group: GroupId, ask: Ask) -> impl Future<Output = Result<String, OrderError>> + Send;

    /// The cluster as OCF agents see it.
    fn peers(&self) -> impl Future<Output = Peers> + Send;

    /// Remembers something for an OCF agent; done once the log has it.
    fn remember(&self, what: Attribute) -> impl Future<Output = Result<String, OrderError>> + Send;

    /// The other one of two machines is off, as an operator says, and what it may have written alone is perhaps given up.
    fn vouch(&self, node: VoterId, forget: bool) -> impl Future<Output = Result<String, OrderError>> + Send;

    /// Records that an operator has powered a node off, so that no member powers it on automatically.
    fn keep_off(&self, node: VoterId) -> impl Future<Output = Result<String, OrderError>> + Send;

    /// Gives an order to the cluster; the text says what happens next.
    fn order(&self, order: Order) -> impl Future<Output = Result<String, OrderError>> + Send;
}

/// Why an order was not taken.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{message}")]
pub struct OrderError {
    /// Which kind of no: `Refused` or `NoQuorum`.
    pub kind: ErrorKind,
    /// What, why, and what to do.
    pub message: String,
}

/// What an order names is not there, or makes no sense.
impl From<String> for OrderError {
    fn from(message: String) -> Self {
        Self { kind: ErrorKind::Refused, message }
    }
}
