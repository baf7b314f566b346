//! Carries [`MemberRequest`]s and their replies between agents.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use anyhow::{Result, anyhow, ensure};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{Semaphore, mpsc, oneshot},
    time::{sleep, timeout},
};

use super::Rollouts;
use crate::{
    admin::in_time,
    node::{NodeHandle, Snapshot},
    peer_message::PeerMessage,
};
use baton_cluster::{ids::VoterId, protocol::Protocol};
use baton_host::clock;
use baton_rollout::protocol::{MemberReply, MemberRequest};

/// The most messages in the inbox, and the most requests that are executed at a time.
pub const INBOX_MAX: usize = 64;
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

#[derive(Debug)]
pub struct Exchange {
    next_number: AtomicU64,
    pending: Mutex<BTreeMap<(VoterId, u64), oneshot::Sender<Answer>>>,
}

impl Default for Exchange {
    fn default() -> Self {
        // A late reply to the previous agent must not match a request of this one.
        Self { next_number: AtomicU64::new(clock::now()), pending: Mutex::default() }
    }
}

impl Exchange {
    fn pending(&self) -> MutexGuard<'_, BTreeMap<(VoterId, u64), oneshot::Sender<Answer>>> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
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
        ensure!(before.supports(peer, Protocol::OPERATIONS), "it runs an older version of Baton; upgrade it first");
        let is_quick = matches!(request, MemberRequest::Inspect | MemberRequest::Read { .. });
        let deadline = Instant::now() + if is_quick { QUICK_TIMEOUT } else { SLOW_TIMEOUT };
        let (number, (sender, mut reply)) = (self.next_number.fetch_add(1, Relaxed), oneshot::channel());
        self.pending().retain(|_, waiting| !waiting.is_closed());
        self.pending().insert((peer, number), sender);
        node.send_message(peer, &PeerMessage::Rollout(RolloutMessage::Request(number, request)));
        loop {
            if let Ok(answer) = timeout(CHECK_INTERVAL, &mut reply).await {
                return answer?.map(Some).map_err(|error| anyhow!(error));
            }
            let now = in_time(node.snapshot()).await?;
            if now.peer(peer).incarnation != before.peer(peer).incarnation {
                return Ok(None);
            }
            ensure!(now.receives_heartbeats(peer), "its agent has stopped; try again");
            ensure!(Instant::now() < deadline, "it did not respond in time; see its agent log");
        }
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

/// Executes the requests of other members, and delivers their replies.
pub async fn serve(rollouts: Arc<Rollouts>, mut inbox: mpsc::Receiver<(VoterId, RolloutMessage)>) {
    let slots = Arc::new(Semaphore::new(INBOX_MAX));
    while let Some((from, message)) = inbox.recv().await {
        match message {
            RolloutMessage::Reply(number, answer) => {
                drop(rollouts.node.exchange.pending().remove(&(from, number)).map(|caller| caller.send(answer)));
            }
            RolloutMessage::Request(number, request) => {
                let (rollouts, Ok(slot)) = (Arc::clone(&rollouts), Arc::clone(&slots).try_acquire_owned()) else {
                    continue;
                };
                tokio::spawn(async move {
                    let answer = rollouts.receive(from, request).await.map_err(|error| format!("{error:#}"));
                    rollouts.node.send_message(from, &PeerMessage::Rollout(RolloutMessage::Reply(number, answer)));
                    drop(slot);
                });
            }
        }
    }
}
