//! Carries [`MemberRequest`]s and their replies between agents.

use std::{
    collections::BTreeSet,
    pin::pin,
    sync::{Arc, Mutex, OnceLock, Weak},
    time::Duration,
};

use anyhow::{Result, anyhow, bail, ensure};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout},
};

use crate::{
    node::{NodeHandle, Snapshot, in_time},
    peer_calls::{CallError, PeerCalls},
    peer_message::PeerMessage,
};
use baton_backplane::channel::Channel;
use baton_cluster::ids::VoterId;
use baton_host::{lock, tasks, workers};
use baton_rollout::protocol::{MemberReply, MemberRequest};

/// The most messages in the inbox, and the most requests that are executed at a time.
pub const INBOX_MAX: usize = 64;
/// The most calls that wait for a reply. This lets hundreds of replicated resources query all of
/// their nodes at the same time. Further calls fail.
const PENDING_MAX: usize = 4_096;
const QUICK_TIMEOUT: Duration = Duration::from_secs(6);
/// The timeout of a request that downloads files, or runs the validation.
const SLOW_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a caller checks whether the other agent is gone.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

const ATTEMPTS: u32 = 3;

type Answer = Result<MemberReply, String>;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RolloutMessage {
    Request(u64, MemberRequest),
    Reply(u64, Answer),
}

/// The service that has the admin key, and executes requests.
pub trait Requests: Send + Sync {
    fn send(self: Arc<Self>, to: VoterId, request: MemberRequest) -> BoxFuture<'static, Result<MemberReply>>;

    fn answer(self: Arc<Self>, from: VoterId, request: MemberRequest) -> BoxFuture<'static, Result<MemberReply>>;
}

#[derive(Debug)]
pub struct MemberCalls {
    calls: PeerCalls<Answer>,
    requests: OnceLock<Weak<dyn Requests>>,
    pub(crate) channel: OnceLock<Weak<Channel>>,
}

impl Default for MemberCalls {
    fn default() -> Self {
        Self { calls: PeerCalls::new(PENDING_MAX), requests: OnceLock::new(), channel: OnceLock::new() }
    }
}

impl MemberCalls {
    /// Sends a request that needs the admin key, if the cluster has one.
    pub async fn call_privileged(&self, peer: VoterId, request: MemberRequest) -> Result<MemberReply> {
        let Some(requests) = self.requests.get().and_then(Weak::upgrade) else { bail!("the agent is starting") };
        requests.send(peer, request).await
    }

    pub async fn call(&self, node: &NodeHandle, peer: VoterId, request: MemberRequest) -> Result<MemberReply> {
        // Every request can be repeated, so one that a restart in place has swallowed is sent again.
        for _ in 0..ATTEMPTS {
            if let Some(reply) = self.attempt(node, peer, request.clone()).await? {
                return Ok(reply);
            }
        }
        Err(anyhow!("its agent keeps restarting; see its agent log"))
    }

    /// Returns `None` if the other agent has restarted.
    async fn attempt(&self, node: &NodeHandle, peer: VoterId, request: MemberRequest) -> Result<Option<MemberReply>> {
        let before = wait_for_connection(node, peer).await?;
        ensure!(before.supports(peer, request.protocol()), "it runs an older version of Baton; upgrade it first");
        let time_limit = match request {
            MemberRequest::Inspect | MemberRequest::Read { .. } => QUICK_TIMEOUT,
            MemberRequest::Validate { .. } => SLOW_TIMEOUT + baton_config::Haproxy::RELOAD_TIMEOUT,
            _ => SLOW_TIMEOUT,
        };
        let mut reconnections = self.reconnections(peer);
        let message = OnceLock::new();
        let send = |number| {
            node.send_message(
                peer,
                message.get_or_init(|| PeerMessage::Rollout(RolloutMessage::Request(number, request))),
            );
        };
        let mut call = pin!(self.calls.call(peer, time_limit, send));
        loop {
            if let Ok(outcome) = timeout(CHECK_INTERVAL, &mut call).await {
                match outcome {
                    Ok(Ok(reply)) => return Ok(Some(reply)),
                    Ok(Err(refusal)) => bail!(refusal),
                    Err(CallError::Full(full)) => bail!(full),
                    Err(CallError::TimedOut) => bail!("it did not respond in time; see its agent log"),
                }
            }
            let now = in_time(node.snapshot()).await?;
            if now.peer(peer).incarnation != before.peer(peer).incarnation {
                return Ok(None);
            }
            ensure!(now.receives_heartbeats(peer), "its agent has stopped; try again");
            // The old connection may have swallowed the request or its reply. The number stays the same, so a
            // slow request completes even if the connection is replaced again and again.
            let earlier = std::mem::replace(&mut reconnections, self.reconnections(peer));
            if earlier != reconnections
                && let Some(message) = message.get()
            {
                node.send_message(peer, message);
            }
        }
    }

    fn reconnections(&self, peer: VoterId) -> u64 {
        self.channel.get().and_then(Weak::upgrade).map_or(0, |channel| channel.reconnections(peer))
    }
}

/// Waits until a report of the peer's current agent has arrived. That takes a moment after either
/// agent has restarted, and a message would be lost until then.
async fn wait_for_connection(node: &NodeHandle, peer: VoterId) -> Result<Arc<Snapshot>> {
    let deadline = Instant::now() + QUICK_TIMEOUT;
    loop {
        let snapshot = in_time(node.snapshot()).await?;
        ensure!(
            snapshot.receives_heartbeats(peer) && Instant::now() < deadline,
            "it is unreachable; if it has just stopped, try again when `baton status` shows that"
        );
        if snapshot.core.report_of(peer).is_some_and(|report| report.incarnation == snapshot.peer(peer).incarnation) {
            return Ok(snapshot);
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// The senders and numbers of the requests that are being executed.
type Executing = Arc<Mutex<BTreeSet<(VoterId, u64)>>>;

/// Marks a request as being executed until it is dropped.
struct Slot(Executing, (VoterId, u64));

impl Slot {
    fn take(executing: &Executing, request: (VoterId, u64)) -> Option<Self> {
        let mut all = lock(executing);
        (all.len() < INBOX_MAX && all.insert(request)).then(|| Self(Arc::clone(executing), request))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        lock(&self.0).remove(&self.1);
    }
}

/// Executes the requests of other members, and delivers their replies.
pub async fn serve(
    node: &NodeHandle,
    requests: Arc<dyn Requests>,
    inbox: &mut mpsc::Receiver<(VoterId, RolloutMessage)>,
) {
    node.exchange.requests.get_or_init(|| Arc::downgrade(&requests));
    let executing = Executing::default();
    while let Some((from, message)) = inbox.recv().await {
        match message {
            RolloutMessage::Reply(number, answer) => node.exchange.calls.deliver(from, number, answer),
            RolloutMessage::Request(number, request) => {
                // A repetition is answered by the first execution. Without a free slot, the request times out on
                // the other member.
                let Some(slot) = Slot::take(&executing, (from, number)) else { continue };
                let requests = Arc::clone(&requests);
                let node = node.clone();
                tasks::spawn(workers::request(async move {
                    let answer = requests.answer(from, request).await.map_err(|error| format!("{error:#}"));
                    // A repetition that follows a lost reply must not be ignored.
                    drop(slot);
                    node.send_message(from, &PeerMessage::Rollout(RolloutMessage::Reply(number, answer)));
                }));
            }
        }
    }
}
