//! The interface between the agent and its control socket and HTTP servers.

use std::sync::Arc;

use thiserror::Error;

use super::{
    protocol::{ErrorKind, MissingMember},
    resource_request::{CommandIdentity, ResourceRequest},
    status::{NodeRun, StatusReport},
};
use baton_config::Config;
use baton_protocol::{
    entry::{Attribute, RevisionEntry},
    request::AdminRequest,
};
use baton_resources::ocf::peers::Peers;
use baton_rollout::protocol::{MemberReply, MemberRequest, Record};
use baton_telemetry::{
    event::Event, history::History, metrics::MetricsSnapshot, notice::Notice, recorder::MoveRequest,
};
use baton_types::{
    ids::{CommandId, GroupId, Nanos, VoterId},
    storage::StorageRequest,
};

/// The running agent, as seen by its servers.
///
/// The servers call these methods from a runtime with normal priority, never from the real-time
/// one.
pub trait Backend: Send + Sync + 'static {
    /// Returns the configuration that is in effect.
    fn config(&self) -> Arc<Config>;

    /// Returns the event history.
    fn history(&self) -> &History;

    /// Fails if the agent cannot handle requests because its first start is still waiting for the
    /// other members.
    fn ensure_formed(&self) -> impl Future<Output = Result<(), RequestError>> + Send {
        async { Ok(()) }
    }

    /// Returns the events of the other members, and the members that could not be queried.
    /// Completes within a few seconds.
    fn remote_events(&self) -> impl Future<Output = (Vec<Event>, Vec<MissingMember>)> + Send {
        async { (Vec::new(), Vec::new()) }
    }

    /// Notifies all members of which operator is about to move groups.
    fn announce_move(&self, _request: MoveRequest) {}

    /// Adds an event to the history and the agent log.
    fn record(&self, _notice: Notice) {}

    /// Returns the current status. The servers time out after a few seconds.
    fn status(&self) -> impl Future<Output = Result<StatusReport, RequestError>> + Send;

    /// Returns whether this node serves a group at this instant. This builds no status.
    fn serves_here(&self, group: &GroupId) -> bool;

    /// Returns the resource states of a group on each of its nodes that responds promptly.
    fn group_runs(&self, group: GroupId) -> impl Future<Output = Vec<NodeRun>> + Send;

    /// Returns the status and the metrics of the same instant.
    fn overview(&self) -> impl Future<Output = Result<(StatusReport, MetricsSnapshot), RequestError>> + Send;

    /// Describes what a request would do, or why it would be refused, without executing it.
    fn dry_run(&self, request: AdminRequest) -> impl Future<Output = Result<Prediction, RequestError>> + Send;

    /// Fails if clients would lose connections or service when `node` releases `group`, or all of its groups.
    fn check_lossless_release(
        &self,
        node: VoterId,
        group: Option<GroupId>,
    ) -> impl Future<Output = Result<(), RequestError>> + Send;

    /// Restarts this agent while the restart helper sends heartbeats for at most `timeout_ns`.
    ///
    /// With `exit`, the process exits instead and must be started externally. Returns a message
    /// that confirms that the restart has begun.
    fn restart(&self, timeout_ns: Nanos, exit: bool) -> impl Future<Output = Result<String, RequestError>> + Send;

    /// Applies the configuration file in the running process. Fails if that needs a restart.
    fn reconfigure(&self) -> impl Future<Output = Result<String, RequestError>> + Send;

    /// Sends a request to the nodes of a group. Returns a message that describes what they do.
    fn resource_request(&self, request: ResourceRequest) -> impl Future<Output = Result<String, RequestError>> + Send {
        self.resource_command(None, request)
    }

    /// Like [`Self::resource_request`]. With an identity, a node executes the request at most once.
    fn resource_command(
        &self,
        command: Option<CommandIdentity>,
        request: ResourceRequest,
    ) -> impl Future<Output = Result<String, RequestError>> + Send;

    /// Records that a restart or a reload is about to be sent to the nodes.
    fn record_begun(&self, id: CommandId) -> impl Future<Output = Result<CommandIdentity, RequestError>> + Send {
        async { Ok(CommandIdentity { id, earlier_attempt: None }) }
    }

    /// Records that a restart or a reload has succeeded, for [`Self::is_applied`].
    fn record_succeeded(&self, _id: CommandId) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Submits a query about the storage of a group on this node to the Raft log. Returns a message
    /// that describes the effect of an approval.
    fn query_storage(
        &self,
        group: GroupId,
        query: StorageRequest,
    ) -> impl Future<Output = Result<String, RequestError>> + Send;

    /// Returns the cluster as OCF agents see it.
    fn peers(&self) -> impl Future<Output = Peers> + Send;

    /// Stores an attribute for an OCF agent. Completes once the attribute is in the Raft log.
    fn set_attribute(&self, attribute: Attribute) -> impl Future<Output = Result<String, RequestError>> + Send;

    /// Records an operator's confirmation that the other node of a two-node cluster is off. With
    /// `forget`, anything that it may have written while it ran alone is discarded.
    fn confirm_peer_off(
        &self,
        node: VoterId,
        forget: bool,
    ) -> impl Future<Output = Result<String, RequestError>> + Send;

    /// Records that an operator has powered a node off, so that no member powers it on
    /// automatically.
    fn keep_off(&self, node: VoterId) -> impl Future<Output = Result<String, RequestError>> + Send;

    /// Returns the revisions of the configuration, and the member IDs that are not in use.
    fn revisions(&self) -> impl Future<Output = Result<Record, RequestError>> + Send;

    /// Appends an entry about a revision to the Raft log.
    fn revise(&self, entry: RevisionEntry) -> impl Future<Output = Result<(), RequestError>> + Send;

    /// Executes a step of a rollout or key rotation on a member.
    fn ask_member(
        &self,
        member: VoterId,
        request: MemberRequest,
    ) -> impl Future<Output = Result<MemberReply, RequestError>> + Send;

    /// Returns whether a recent command has taken effect, as far as this member has applied the log.
    fn is_applied(&self, id: &CommandId) -> impl Future<Output = Result<bool, RequestError>> + Send;

    /// Completes when the cluster state has changed, or when the resources' states may have.
    fn changed(&self) -> impl Future<Output = ()> + Send;

    /// Executes an operator's command, and completes once it is in the Raft log. Returns a message
    /// that describes what happens next.
    fn submit(
        &self,
        id: Option<CommandId>,
        request: AdminRequest,
    ) -> impl Future<Output = Result<String, RequestError>> + Send;
}

/// What a request would do.
#[derive(Clone, Debug)]
pub struct Prediction {
    pub message: String,
    pub breaks_connections: bool,
}

/// The reason why a request was not accepted.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{message}")]
pub struct RequestError {
    pub kind: ErrorKind,
    /// The stable code for scripts.
    pub code: &'static str,
    /// The cause and the remedy, for the operator.
    pub message: String,
}

impl RequestError {
    /// Creates an error that has no code apart from its kind.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self { kind, code: kind.code(), message: message.into() }
    }
}

/// Converts a validation error, such as an unknown name, into a refusal.
impl From<String> for RequestError {
    fn from(message: String) -> Self {
        Self::new(ErrorKind::Refused, message)
    }
}
