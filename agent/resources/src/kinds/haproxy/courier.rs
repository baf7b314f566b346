//! The thread that sends this node's records to the other nodes. It sleeps while they have everything.

use std::{
    io,
    sync::Arc,
    thread::JoinHandle,
    time::{Duration, Instant},
};

use futures::future::{BoxFuture, join_all};
use tokio::time::timeout;

use super::{phase::SharedState, users::User};
use baton_host::{lock, workers};
use baton_types::ids::VoterId;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(5);

/// The agent's channel to the other nodes.
pub trait Courier: Send + Sync {
    fn contact(&self, node: VoterId) -> Contact;

    /// Has the node pass a page to [`super::accept_changes`].
    fn deliver(&self, node: VoterId, resource: String, page: Vec<u8>) -> BoxFuture<'_, Result<(), String>>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contact {
    Ready,
    /// The node's agent knows only the handover of a whole state.
    Outdated,
    Unreachable,
}

/// The greatest outcome among the nodes decides when the next attempt begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    NothingToSend,
    Failed,
    Sent,
}

pub fn spawn(shared: &Arc<SharedState>) -> io::Result<JoinHandle<()>> {
    let shared = Arc::clone(shared);
    let runtime = workers::runtime()?;
    workers::HAPROXY_COURIER.spawn(move || workers::block_on(&runtime, run(&shared)))
}

async fn run(shared: &SharedState) {
    while !shared.is_dismissed() {
        let attempts = shared.users.peers().into_iter().map(|(node, user)| send(shared, node, user));
        let news = shared.changes.courier.notified();
        match join_all(attempts).await.into_iter().max() {
            Some(Outcome::Sent) => {}
            // The timeout and the news both lead to another attempt.
            Some(Outcome::Failed) => drop(timeout(RETRY_INTERVAL, news).await),
            Some(Outcome::NothingToSend) | None => news.await,
        }
    }
}

async fn send(shared: &SharedState, node: VoterId, user: Arc<User>) -> Outcome {
    let result = send_page(shared, node, &user).await;
    let mut refusals = lock(&shared.changes.refusals);
    let earlier = refusals.remove(&node);
    result.unwrap_or_else(|reason| {
        refusals.insert(node, (earlier.map_or_else(Instant::now, |(since, _)| since), reason));
        Outcome::Failed
    })
}

async fn send_page(shared: &SharedState, node: VoterId, user: &User) -> Result<Outcome, String> {
    let ledger = shared.changes.ledger.get().filter(|_| shared.users.want_copies());
    let Some((ledger, courier)) = ledger.zip(user.notifier.courier()) else { return Ok(Outcome::NothingToSend) };
    if courier.contact(node) != Contact::Ready {
        return Ok(Outcome::Failed);
    }
    let Some((page, receipt)) = lock(ledger).next_page(node.0) else { return Ok(Outcome::NothingToSend) };
    let page = serde_json::to_vec(&page).map_err(|error| error.to_string())?;
    let delivery = timeout(DELIVERY_TIMEOUT, courier.deliver(node, user.setup.name.clone(), page));
    delivery.await.map_err(|_| "it does not respond in time")??;
    lock(ledger).confirm(node.0, receipt);
    Ok(Outcome::Sent)
}
