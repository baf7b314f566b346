//! The handle through which all other threads reach the event loop.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tracing::{debug, error, warn};

use super::{
    Snapshot,
    queue::{self, Lane},
};
use crate::{
    components::{Board, Call, Components, Context, Event},
    executor::{Job, Report},
    groups::{GroupUpdate, attributes},
    member_calls::MemberCalls,
    network::ports::Ports,
    peer_message::PeerMessage,
};
use baton_cluster::{
    core::GroupSettings,
    entry::Entry,
    ids::{GroupId, Index, Nanos, VoterId},
    message::Routing,
    storage_requests::{StorageRequest, StorageRequestRefused},
};
use baton_host::{causes::causes, clock, repeats::LogThrottle};
use baton_netlink::watch::Event as NetworkEvent;
use baton_node::{Input, Reply};
use baton_quorum::ProposeError;
use baton_resources::{Notifier, ResourceEvent};
use baton_restart_helper::HelperProcess;

/// The most calls that wait for a snapshot. Further callers wait for a free place, and time out.
const CALLS_MAX: usize = 1_024;
/// For how long, and how often, a proposal is repeated while there is no leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(3);
const PROPOSAL_INTERVAL: Duration = Duration::from_millis(20);

/// An item in the core thread's queue.
pub(super) enum Envelope {
    Input(Input),
    /// New group settings, and the digest of their configuration.
    Reconfigure(Vec<GroupSettings>, u32, Reply<()>),
    Report(Report),
    Resource(ResourceEvent),
    Job(Job),
    Group(GroupId, GroupUpdate),
    /// An encoded message for another member.
    Send(VoterId, Vec<u8>),
    /// An entry to propose. The response is its index.
    Propose(Entry, oneshot::Sender<anyhow::Result<Index>>),
    /// The groups for which this node forwards stateful flows.
    Routers(Vec<(GroupId, Routing)>),
    Ports(Ports),
    /// A member's kernel has reported a panic at this time.
    Panic(VoterId, Nanos),
    /// Begins a restart. The new helper is missing if the previous one is still running.
    Restart(Option<HelperProcess>),
    /// An event for the components, which get it with the next snapshot.
    Event(Event),
    Call(Call, OwnedSemaphorePermit),
}

/// The core thread's end of a [`NodeHandle`].
pub struct Inbox {
    pub(super) receiver: queue::Receiver<Envelope>,
    pub(super) snapshots: watch::Sender<Option<Arc<Snapshot>>>,
}

/// Sends to the core thread. Whatever is sent after that thread has exited is dropped, because the
/// process is about to exit too.
///
/// No method blocks its thread. [`Lane`] describes what happens when the queue is full.
#[derive(Clone, Debug)]
pub struct NodeHandle {
    sender: Arc<queue::Sender<Envelope>>,
    snapshots: watch::Receiver<Option<Arc<Snapshot>>>,
    calls: Arc<Semaphore>,
    stop: Arc<Notify>,
    /// Not a strong reference, because that thread has a handle and ends with its last user.
    drains: Arc<std::sync::OnceLock<crate::drains::WeakDrains>>,
    pub exchange: Arc<MemberCalls>,
    pub board: Arc<Board>,
}

impl NodeHandle {
    pub fn new() -> (Self, Inbox) {
        let (sender, receiver) = queue::channel();
        let (publisher, snapshots) = watch::channel(None);
        let handle = Self {
            sender: Arc::new(sender),
            snapshots,
            calls: Arc::new(Semaphore::new(CALLS_MAX)),
            stop: Arc::default(),
            drains: Arc::default(),
            exchange: Arc::default(),
            board: Arc::default(),
        };
        (handle, Inbox { receiver, snapshots: publisher })
    }

    fn enqueue(&self, envelope: Envelope) {
        self.sender.send_essential(envelope);
    }

    /// Waits for a place in a lane, and sends an item. Only tasks on the core thread may call this.
    pub(super) async fn relay(&self, lane: Lane, envelope: Envelope) {
        self.sender.send_when_free(lane, envelope).await;
    }

    pub fn send(&self, input: Input) {
        self.enqueue(Envelope::Input(input));
    }

    /// Makes the core step with a new view.
    pub fn wake(&self) {
        self.sender.try_send(Lane::Wake, Envelope::Input(Input::Wake));
    }

    /// Tells the components that an interface, an address or a route has changed.
    pub fn network_changed(&self) {
        self.sender.try_send(Lane::NetworkChanged, Envelope::Event(Event::NetworkChanged));
    }

    /// Passes a network event to the reconcilers. If too many wait, they recheck everything instead.
    pub fn send_network_event(&self, event: NetworkEvent) {
        let lane = match event {
            NetworkEvent::Link { .. } | NetworkEvent::LinkRemoved(_) => Lane::Interfaces,
            _ => Lane::Network,
        };
        if lane == Lane::Network && self.sender.is_full(Lane::Recheck) {
            // The queued recheck has not begun, so it will find this change too.
            return;
        }
        let job = |event| Envelope::Job(Job::Network(Arc::new(event)));
        if !self.sender.try_send(lane, job(event)) {
            self.sender.try_send(Lane::Recheck, job(NetworkEvent::Resynced));
        }
    }

    /// Passes an event to the components.
    pub fn emit(&self, event: Event) {
        self.enqueue(Envelope::Event(event));
    }

    pub fn report(&self, report: Report) {
        self.enqueue(Envelope::Report(report));
    }

    pub fn send_job(&self, job: Job) {
        self.enqueue(Envelope::Job(job));
    }

    pub fn update_group(&self, group: GroupId, update: GroupUpdate) {
        self.enqueue(Envelope::Group(group, update));
    }

    /// Sends a message to another member. It may be lost.
    pub fn send_message(&self, to: VoterId, message: &PeerMessage) {
        match serde_json::to_vec(message) {
            Ok(bytes) => {
                if !self.sender.try_send(Lane::Outgoing, Envelope::Send(to, bytes)) {
                    debug!(member = %to.name(), "dropped a peer message, because too many are queued");
                }
            }
            Err(error) => error!(%error, "cannot encode a peer message"),
        }
    }

    pub fn set_routers(&self, routers: Vec<(GroupId, Routing)>) {
        self.enqueue(Envelope::Routers(routers));
    }

    pub fn set_ports(&self, ports: Ports) {
        self.enqueue(Envelope::Ports(ports));
    }

    pub fn report_panic(&self, member: VoterId, at: Nanos) {
        self.enqueue(Envelope::Panic(member, at));
    }

    pub fn restart(&self, helper: Option<HelperProcess>) {
        self.enqueue(Envelope::Restart(helper));
    }

    /// Begins an orderly stop. This also works while the agent waits for Raft to start.
    pub fn stop(&self, timeout: Nanos) {
        self.send(Input::Stop(timeout));
        self.stop.notify_one();
    }

    pub(super) async fn stop_requested(&self) {
        self.stop.notified().await;
    }

    /// Sends an input and waits for its reply. Returns `None` if the event loop has exited.
    pub fn request<T: Send + 'static, F: FnOnce(Reply<T>) -> Input>(
        &self,
        input: F,
    ) -> impl Future<Output = Option<T>> + use<T, F> {
        let (sender, response) = oneshot::channel();
        self.send(input(Reply::new(move |value| drop(sender.send(value)))));
        async move { response.await.ok() }
    }

    /// Gives the core the groups of a new configuration. Returns `None` if the event loop has exited.
    pub async fn reconfigure(&self, groups: Vec<GroupSettings>, digest: u32) -> Option<()> {
        let (sender, response) = oneshot::channel();
        self.enqueue(Envelope::Reconfigure(groups, digest, Reply::new(move |()| sender.send(()).unwrap_or(()))));
        response.await.ok()
    }

    /// Appends an entry to the log, and returns its index.
    async fn propose(&self, entry: Entry) -> anyhow::Result<Index> {
        let (reply, response) = oneshot::channel();
        self.enqueue(Envelope::Propose(entry, reply));
        response.await.unwrap_or_else(|_| Err(anyhow::anyhow!("the agent is stopping")))
    }

    /// Appends an entry at most once, and returns when this member has applied it. Waits for an election if
    /// the leader has just failed.
    pub async fn commit(&self, entry: Entry) -> anyhow::Result<()> {
        let deadline = tokio::time::Instant::now() + ELECTION_TIMEOUT;
        loop {
            let attempt = async {
                let index = self.propose(entry.clone()).await?;
                self.wait_for(|snapshot| snapshot.core.state().applied >= index).await;
                anyhow::Ok(())
            };
            let result = self.commit_in_time(attempt).await?;
            let lacks_leader =
                result.as_ref().is_err_and(|error| error.downcast_ref() == Some(&ProposeError::NoLeader));
            if !lacks_leader || tokio::time::Instant::now() >= deadline {
                return result;
            }
            tokio::time::sleep(PROPOSAL_INTERVAL).await;
        }
    }

    /// Appends an entry that may be applied twice, and returns its index. It outlasts a change of the
    /// leader, which often follows a takeover.
    pub async fn propose_repeatable(&self, entry: Entry) -> Result<Index, String> {
        let deadline = tokio::time::Instant::now() + ELECTION_TIMEOUT;
        loop {
            match self.propose(entry.clone()).await {
                Err(_) if tokio::time::Instant::now() < deadline => tokio::time::sleep(PROPOSAL_INTERVAL).await,
                result => return result.map_err(|error| error.to_string()),
            }
        }
    }

    /// Asks the log for a decision about a group's storage (rule 11).
    pub async fn request_storage(&self, group: GroupId, request: StorageRequest) -> Result<(), StorageRequestRefused> {
        static THROTTLE: std::sync::Mutex<LogThrottle> = std::sync::Mutex::new(LogThrottle::new());
        let response = self.request(|reply| Input::StorageRequest(group.clone(), request, reply)).await;
        response.unwrap_or(Err(StorageRequestRefused::TimedOut)).inspect_err(|refused| {
            let error = causes(refused);
            if THROTTLE.try_lock().is_ok_and(|mut throttle| throttle.is_due(clock::now(), format!("{group}: {error}")))
            {
                warn!(%group, error, "permission to write to storage denied");
            }
        })
    }

    /// Runs a function on the components' thread, with a snapshot that is newer than this call.
    /// Never returns while the event loop is not running, so callers need a timeout.
    pub async fn call<T: Send + 'static>(
        &self,
        function: impl FnOnce(&mut Components, &mut Context<'_>) -> T + Send + 'static,
    ) -> T {
        let (sender, response) = oneshot::channel();
        if let Ok(permit) = Arc::clone(&self.calls).acquire_owned().await {
            let call: Call = Box::new(move |components, context| {
                if !sender.is_closed() {
                    drop(sender.send(function(components, context)));
                }
            });
            self.enqueue(Envelope::Call(call, permit));
        }
        match response.await {
            Ok(value) => value,
            Err(_) => std::future::pending().await,
        }
    }

    /// Returns a snapshot that is newer than this call.
    pub async fn snapshot(&self) -> Arc<Snapshot> {
        self.call(|_, context| Arc::clone(context.snapshot)).await
    }

    /// Returns the first snapshot after this call for which a condition holds. Callers need a timeout.
    pub async fn wait_for(&self, condition: impl Fn(&Snapshot) -> bool) -> Arc<Snapshot> {
        let mut snapshots = self.subscribe();
        let mut snapshot = self.snapshot().await;
        while !condition(&snapshot) {
            if snapshots.changed().await.is_err() {
                return std::future::pending().await;
            }
            snapshot = self.latest().filter(|latest| latest.now() >= snapshot.now()).unwrap_or(snapshot);
        }
        snapshot
    }

    /// Returns the last snapshot, or `None` before the event loop has started.
    pub fn latest(&self) -> Option<Arc<Snapshot>> {
        self.snapshots.borrow().clone()
    }

    pub(super) fn set_drains(&self, drains: &crate::drains::Drains) {
        self.drains.get_or_init(|| drains.downgrade());
    }

    /// Resets the connections that still drain. Completes when the core has been told how many there were.
    pub async fn expire_drains(&self) {
        if let Some(done) = self.drains.get().and_then(crate::drains::WeakDrains::expire) {
            done.await.ok();
        }
    }

    /// Returns a receiver of all future snapshots.
    pub fn subscribe(&self) -> watch::Receiver<Option<Arc<Snapshot>>> {
        self.snapshots.clone()
    }

    /// Returns the notifier through which resources report events and query the cluster.
    pub fn notifier(&self) -> Notifier {
        let storage = self.clone();
        let request_storage = move |group, request| -> BoxFuture<'static, _> {
            let node = storage.clone();
            Box::pin(async move { node.request_storage(group, request).await })
        };
        let (events, node) = (self.clone(), self.clone());
        Notifier::new(move |event| events.enqueue(Envelope::Resource(event)))
            .with_log_queries(request_storage)
            .with_memory(attributes::store(self))
            .with_replica_log(Arc::new(self.clone()))
            .with_courier(Arc::new(self.clone()))
            .with_overload_test(move || node.may_be_overloaded())
    }

    /// See [`Snapshot::may_be_overloaded`].
    pub fn may_be_overloaded(&self) -> bool {
        self.latest().is_some_and(|snapshot| snapshot.may_be_overloaded())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drain(inbox: &mut Inbox) -> Vec<Envelope> {
        std::iter::from_fn(|| inbox.receiver.try_recv()).collect()
    }

    #[test]
    fn repeated_notices_are_merged_until_they_are_received() {
        let (node, mut inbox) = NodeHandle::new();
        for _round in 0..2 {
            for _ in 0..10 {
                node.wake();
                node.network_changed();
            }
            assert!(matches!(
                drain(&mut inbox)[..],
                [Envelope::Input(Input::Wake), Envelope::Event(Event::NetworkChanged)]
            ));
        }
    }

    #[test]
    fn a_storm_of_network_events_ends_in_one_recheck() {
        let (node, mut inbox) = NodeHandle::new();
        for _ in 0..2 * Lane::Network.places() {
            node.send_network_event(NetworkEvent::RouteOrRuleRemoved);
        }
        // A place that becomes free must not let an event follow the recheck while others are dropped.
        inbox.receiver.try_recv().unwrap();
        node.send_network_event(NetworkEvent::RouteOrRuleRemoved);
        let queued = drain(&mut inbox);
        assert_eq!(queued.len(), Lane::Network.places());
        let Some(Envelope::Job(Job::Network(last))) = queued.last() else { panic!("expected a network event") };
        assert!(matches!(**last, NetworkEvent::Resynced));
    }

    #[test]
    fn a_flood_of_outgoing_messages_does_not_displace_the_report_of_a_failure() {
        let (node, mut inbox) = NodeHandle::new();
        let web = GroupId::new("web");
        for _ in 0..Lane::Outgoing.places() + 10 {
            node.send_message(VoterId(2), &PeerMessage::RunQuery { number: 1, group: web.clone() });
        }
        node.report(Report::Failed(web, 1, String::new()));
        let queued = drain(&mut inbox);
        assert_eq!(queued.len(), Lane::Outgoing.places() + 1);
        assert!(matches!(queued.last(), Some(Envelope::Report(Report::Failed(..)))));
    }
}
