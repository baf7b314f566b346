//! What the driver hears.

use std::{collections::BTreeSet, net::IpAddr, time::Duration};

use futures::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};

use super::{
    driver::{Answer, AttributeReply, PairReport},
    executor::Report,
    neighbor_listener::NeighborEvent,
    peer_message::PeerMessage,
    steering::Obstacle,
    weighted_checks::CheckResult,
};
use baton_api::{
    resource_request::ResourceRequest,
    status::{NodeRun, StatusReport},
};
use baton_cluster::{
    core::RequestRefused,
    entry::{Attribute, DrainSummary, Entry},
    ids::{Epoch, GroupId, Index, Nanos, VoterId},
    message::{AdminRequest, Routing},
    state::State,
    storage_requests::{StorageRequest, StorageRequestRefused},
};
use baton_keeper::HelperProcess;
use baton_netlink::watch::Event;
use baton_quorum::ProposalHook;
use baton_resources::{
    ResourceEvent,
    ocf::peers::{AttributeStore, Peers},
};
use baton_telemetry::{metrics::MetricsSnapshot, recorder::MoveRequest};

/// How long a release waits for the core to name the next owner.
const COMPLETE_LIMIT: Duration = Duration::from_millis(20);

/// One input of the driver.
#[derive(Debug)]
pub enum Input {
    /// An entry was applied; `None` is one of raft's own.
    Applied {
        /// Its index.
        index: Index,
        /// The entry.
        entry: Option<Entry>,
    },
    /// The state was replaced by a snapshot.
    Restored(State),
    /// A letter of another agent.
    Message(VoterId, PeerMessage),
    /// A message to send to another agent.
    Send(VoterId, PeerMessage),
    /// An entry could not be proposed, or its fate is unknown.
    ProposalFailed(Entry),
    /// Another voter gives a group up through this one: what shall go into the log?
    Release(Entry, oneshot::Sender<Entry>),
    /// Something in the core's view has changed, such as Raft's leader or term.
    Wake,
    /// A change of raft's members is over, done or not.
    MembersChanged,
    /// Raft has stopped by itself: its disk failed.
    RaftEnded,
    /// The executor has done something.
    Executor(Report),
    /// The flows that drained here have ended.
    Drained(GroupId, Epoch, DrainSummary),
    /// A device or an address changed.
    Network(Event),
    /// A backplane link uses another interface now, or its interface was renamed.
    BackplaneMoved(usize, baton_kernel::Interface),
    /// A resource reports by itself.
    Resource(ResourceEvent),
    /// A check that weighs has changed its verdict about this node.
    Checked(CheckResult),
    /// Something was heard on a front.
    Neighbours(NeighborEvent),
    /// The log has what an OCF agent wants remembered, as this entry.
    Remembered(Index, AttributeReply),
    /// The groups for which this node forwards stateful flows.
    Routers(Vec<(GroupId, Routing)>),
    /// The keeper of the agent before this one has ended.
    RestartHelperGone,
    /// Something about the other one of two machines is done.
    Pair(PairReport),
    /// Somebody asks.
    Request(Request),
}

/// What a move of a group would do.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// Why open connections would break; `None`: they go on.
    pub breaks: Option<Obstacle>,
    /// Whether the connections that break are forwarded ones, which have no socket here.
    pub forwards: bool,
    /// The group's VIPs, if it is served on this machine, so that its connections can be counted here.
    pub here: Option<BTreeSet<IpAddr>>,
}

/// What an operator, or the process itself, asks of the driver.
#[derive(Debug)]
pub enum Request {
    /// An order for the cluster.
    Order(AdminRequest, oneshot::Sender<Result<(), RequestRefused>>),
    /// What an order would do; nothing is done.
    Plan(AdminRequest, oneshot::Sender<Result<Plan, RequestRefused>>),
    /// What would happen to the connections of each group that left a node; only to those of one group, if given.
    PlanLeaving(VoterId, Option<GroupId>, oneshot::Sender<Vec<(GroupId, Plan)>>),
    /// The agent is about to stop, and must not be given groups any more.
    TakeNoGroups,
    /// Something of the nodes of a group.
    ResourceOrder(ResourceRequest, oneshot::Sender<Answer>),
    /// An operator vouches for it that the other one of two machines is off; and perhaps gives up what that may have written alone.
    Vouch(VoterId, bool, oneshot::Sender<Result<(), crate::driver::ConfirmRefused>>),
    /// A storage resource, or a helper of its driver, asks the log about a group.
    Ask(GroupId, StorageRequest, oneshot::Sender<Result<(), StorageRequestRefused>>),
    /// An operator is about to move groups.
    AnnounceMove(MoveRequest),
    /// The other members, each with the reason why its events cannot be collected, if there is one.
    EventSources(oneshot::Sender<Vec<(VoterId, Option<&'static str>)>>),
    /// The status.
    Status(oneshot::Sender<StatusReport>),
    /// The cluster as OCF agents see it.
    Peers(oneshot::Sender<Peers>),
    /// Remember something for an OCF agent.
    Remember(Attribute, AttributeReply),
    /// How a group runs on each of its nodes that says so.
    Runs(GroupId, oneshot::Sender<Vec<NodeRun>>),
    /// What the metrics show, and the status of that moment.
    Metrics(oneshot::Sender<(MetricsSnapshot, StatusReport)>),
    /// Whether the agent may be restarted now, and who sends its heartbeats meanwhile.
    MayRestart(oneshot::Sender<Result<crate::restart::HeartbeatHandover, String>>),
    /// Whether a failover in a pair is waiting for a fence that this node is about to carry out.
    FencePending(oneshot::Sender<bool>),
    /// Hand over the leadership, start the new keeper if there is one, and exit.
    Restart(Option<HelperProcess>),
    /// Give everything up, then end.
    Stop {
        /// Told when it is done.
        done: oneshot::Sender<()>,
        /// How long it may take, ns.
        within: Nanos,
    },
}

/// Lets the core name the next owner in releases of other voters, if it can at once.
pub fn completing(sender: mpsc::UnboundedSender<Input>) -> ProposalHook {
    Box::new(move |entry| {
        let sender = sender.clone();
        Box::pin(async move {
            if !matches!(entry, Entry::Release { .. }) {
                return entry;
            }
            let (reply, answer) = oneshot::channel();
            // Without a driver, or with one that is busy, the release goes as it is.
            drop(sender.send(Input::Release(entry.clone(), reply)));
            tokio::time::timeout(COMPLETE_LIMIT, answer).await.ok().and_then(Result::ok).unwrap_or(entry)
        })
    })
}

/// Asks the log through the driver.
pub fn asking(
    sender: mpsc::UnboundedSender<Input>,
) -> impl Fn(GroupId, StorageRequest) -> BoxFuture<'static, Result<(), StorageRequestRefused>> + Send + Sync {
    move |group, ask| {
        let (reply, answer) = oneshot::channel();
        // Without a driver there is no answer, and so no leave.
        drop(sender.send(Input::Request(Request::Ask(group, ask, reply))));
        Box::pin(async move { answer.await.unwrap_or(Err(StorageRequestRefused::TimedOut)) })
    }
}

/// The way of OCF agents to what the cluster remembers.
pub fn remembering(sender: mpsc::UnboundedSender<Input>) -> AttributeStore {
    let restart_helper = sender.clone();
    let look = move || -> BoxFuture<'static, _> {
        let (reply, answer) = oneshot::channel();
        drop(sender.send(Input::Request(Request::Peers(reply))));
        Box::pin(async move { answer.await.ok() })
    };
    AttributeStore::new(look, move |what| {
        let (reply, answer) = oneshot::channel();
        drop(restart_helper.send(Input::Request(Request::Remember(what, reply))));
        Box::pin(async move { answer.await.unwrap_or_else(|_ended| Err("the agent is stopping".to_owned())) })
    })
}

/// The driver's inputs in the order in which they were sent, including those that arrived before it started.
#[derive(Debug)]
pub struct Queue<T = Input> {
    early: std::vec::IntoIter<T>,
    receiver: mpsc::UnboundedReceiver<T>,
}

impl<T> Queue<T> {
    /// `early` has already been taken from `receiver`.
    pub fn new(early: Vec<T>, receiver: mpsc::UnboundedReceiver<T>) -> Self {
        Self { early: early.into_iter(), receiver }
    }

    /// Waits for the next input. Returns `None` when all senders are gone. This method is cancel safe.
    pub async fn recv(&mut self) -> Option<T> {
        match self.early.next() {
            None => self.receiver.recv().await,
            early => early,
        }
    }

    /// Returns the next input if there is one.
    pub fn try_recv(&mut self) -> Result<T, mpsc::error::TryRecvError> {
        self.early.next().map_or_else(|| self.receiver.try_recv(), Ok)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_inputs_come_before_those_that_are_still_queued() {
        let (sender, receiver) = mpsc::unbounded_channel();
        sender.send("passing").unwrap();
        let mut queue = Queue::new(vec!["pending"], receiver);
        assert_eq!([queue.try_recv().ok(), queue.try_recv().ok()], [Some("pending"), Some("passing")]);
    }
}
