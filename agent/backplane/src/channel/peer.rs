//! The channel's state for one peer: connections, pending calls and duplicate detection.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
};

use baton_host::lock;
use bytes::Bytes;
use tokio::sync::{Notify, oneshot};

use super::{
    RpcError,
    connect_failures::ConnectFailures,
    counters::{Counters, increment},
    limits::PENDING_MAX,
    link::Link,
    message::{self, MessageKind},
    window::{DedupWindow, ReplyCache},
};
use baton_types::ids::{Incarnation, VoterId};

pub(super) struct Peer {
    pub id: VoterId,
    /// The peer's address on each link.
    pub addresses: Vec<SocketAddr>,
    /// The number of the peer's requests that are being handled.
    pub requests_in_flight: AtomicUsize,
    /// A newer incarnation of this voter that the peer knows, or 0.
    pub superseding_incarnation: AtomicU64,
    pub connect_failures: ConnectFailures,
    /// When the peer last closed or reset a connection, or 0.
    pub hung_up_at: AtomicU64,
    /// How often a connection was added while no other link had one.
    pub reconnections: AtomicU64,
    /// Notified when heartbeats resume, one per link.
    link_up: Vec<Notify>,
    state: Mutex<PeerState>,
}

struct PeerState {
    incarnation: Incarnation,
    links: Vec<Option<Arc<Link>>>,
    next_id: u64,
    pending: BTreeMap<u64, PendingCall>,
    window: DedupWindow,
    replies: ReplyCache,
}

struct PendingCall {
    method: u8,
    body: Bytes,
    reply: oneshot::Sender<Result<Bytes, RpcError>>,
}

/// The result of duplicate detection for a message.
pub(super) enum Arrival {
    New,
    Duplicate,
    /// The request was already answered, possibly on a connection that failed. The reply must be
    /// sent again.
    Answered(Bytes),
}

impl Peer {
    /// `next` is the ID of the first message to the peer ([`super::window::first_id`]).
    pub fn new(id: VoterId, addresses: Vec<SocketAddr>, next: u64) -> Self {
        let links = addresses.iter().map(|_| None).collect();
        let link_up = addresses.iter().map(|_| Notify::new()).collect();
        Self {
            id,
            addresses,
            requests_in_flight: AtomicUsize::new(0),
            superseding_incarnation: AtomicU64::new(0),
            connect_failures: ConnectFailures::default(),
            hung_up_at: AtomicU64::new(0),
            reconnections: AtomicU64::new(0),
            link_up,
            state: Mutex::new(PeerState {
                incarnation: 0,
                links,
                next_id: next,
                pending: BTreeMap::new(),
                window: DedupWindow::default(),
                replies: ReplyCache::default(),
            }),
        }
    }

    /// Records an incarnation that was learned from others. Connections of older incarnations are
    /// closed, and rejected from now on.
    pub fn record_incarnation(&self, incarnation: Incarnation) {
        self.advance_incarnation(&mut lock(&self.state), incarnation);
    }

    /// Discards all state that belongs to older incarnations.
    fn advance_incarnation(&self, state: &mut PeerState, incarnation: Incarnation) {
        if incarnation <= state.incarnation {
            return;
        }
        state.incarnation = incarnation;
        state.window = DedupWindow::default();
        state.replies = ReplyCache::default();
        for old in state.links.iter_mut().filter_map(Option::take) {
            old.close();
        }
        // The old incarnation may have executed these calls, so only the caller can decide whether
        // to retry.
        for (_, call) in std::mem::take(&mut state.pending) {
            answer(call.reply, Err(RpcError::Restarted(self.id)));
        }
    }

    /// Registers a new connection, and resends the pending calls on it.
    ///
    /// # Errors
    /// Returns the known incarnation if the connection belongs to an older one.
    pub fn add_connection(
        &self,
        index: usize,
        incarnation: Incarnation,
        link: &Arc<Link>,
        counters: &Counters,
    ) -> Result<(), Incarnation> {
        let mut state = lock(&self.state);
        if incarnation < state.incarnation || index >= state.links.len() {
            return Err(state.incarnation);
        }
        self.advance_incarnation(&mut state, incarnation);
        if let Some(old) = state.links[index].replace(Arc::clone(link)) {
            old.close();
        }
        if state.links.iter().flatten().count() == 1 {
            self.reconnections.fetch_add(1, Relaxed);
        }
        for (id, call) in &state.pending {
            if let Some(again) = message::encode(MessageKind::Retry, call.method, *id, &call.body) {
                link.send(&again);
                increment(&counters.sent_again);
            }
        }
        Ok(())
    }

    /// Unregisters a connection, unless it has already been replaced.
    pub fn remove_connection(&self, index: usize, link: &Arc<Link>) {
        let mut state = lock(&self.state);
        if let Some(slot) = state.links.get_mut(index)
            && slot.as_ref().is_some_and(|now| Arc::ptr_eq(now, link))
        {
            *slot = None;
        }
    }

    /// Returns whether each link is connected.
    pub fn connected(&self) -> Vec<bool> {
        lock(&self.state).links.iter().map(Option::is_some).collect()
    }

    /// Returns the newest known incarnation, or 0 if none is known.
    pub fn incarnation(&self) -> Incarnation {
        lock(&self.state).incarnation
    }

    /// Closes every connection.
    pub fn close(&self) {
        for link in lock(&self.state).links.iter_mut().filter_map(Option::take) {
            link.close();
        }
    }

    /// Reports that heartbeats have resumed on a link.
    pub fn notify_link_up(&self, index: usize) {
        if let Some(link_up) = self.link_up.get(index) {
            link_up.notify_one();
        }
    }

    /// Waits until heartbeats resume on a link. Never completes for an unknown link.
    pub async fn link_up(&self, index: usize) {
        match self.link_up.get(index) {
            Some(link_up) => link_up.notified().await,
            None => std::future::pending().await,
        }
    }

    /// Closes the connection on one link, if there is one.
    pub fn disconnect(&self, index: usize) {
        if let Some(link) = lock(&self.state).links.get(index).and_then(Option::as_ref) {
            link.close();
        }
    }

    /// Sends a message on all connected links. Returns the number of links that accepted it.
    fn broadcast(state: &PeerState, message: &[u8]) -> usize {
        state.links.iter().flatten().filter(|link| link.send(message)).count()
    }

    /// Sends a request on all connected links. Returns its ID and the receiver for the reply.
    pub fn start_call(
        &self,
        method: u8,
        body: Bytes,
    ) -> Result<(u64, oneshot::Receiver<Result<Bytes, RpcError>>), RpcError> {
        let mut state = lock(&self.state);
        if state.pending.len() >= PENDING_MAX {
            return Err(RpcError::Busy(self.id));
        }
        let id = state.next_id;
        let request = message::encode(MessageKind::Request, method, id, &body).ok_or(RpcError::TooLarge(body.len()))?;
        if Self::broadcast(&state, &request) == 0 {
            return Err(RpcError::NotConnected(self.id));
        }
        state.next_id += 1;
        let (reply, receiver) = oneshot::channel();
        state.pending.insert(id, PendingCall { method, body, reply });
        Ok((id, receiver))
    }

    /// Removes a call whose caller no longer waits.
    pub fn cancel_call(&self, id: u64) {
        lock(&self.state).pending.remove(&id);
    }

    /// Delivers a reply. Returns whether a caller was waiting for it.
    pub fn complete_call(&self, id: u64, result: Result<Bytes, RpcError>) -> bool {
        let call = lock(&self.state).pending.remove(&id);
        call.is_some_and(|call| answer(call.reply, result))
    }

    /// Sends a one-way message over at most `copies` connected links.
    pub fn send(&self, body: &[u8], copies: usize) -> Result<(), RpcError> {
        let mut state = lock(&self.state);
        let message =
            message::encode(MessageKind::OneWay, 0, state.next_id, body).ok_or(RpcError::TooLarge(body.len()))?;
        state.next_id += 1;
        let sent = state.links.iter().flatten().filter(|link| link.send(&message)).take(copies).count();
        if sent == 0 { Err(RpcError::NotConnected(self.id)) } else { Ok(()) }
    }

    /// Sends the reply to a request on all connected links, and caches it.
    pub fn reply(&self, incarnation: Incarnation, id: u64, answer: &Result<Bytes, String>) {
        let message = match answer {
            Ok(body) => message::encode(MessageKind::Reply, 0, id, body),
            Err(reason) => message::encode(MessageKind::Failure, 0, id, reason.as_bytes()),
        };
        let Some(message) = message.or_else(|| message::encode(MessageKind::Failure, 0, id, b"the reply is too large"))
        else {
            return;
        };
        let mut state = lock(&self.state);
        if state.incarnation == incarnation {
            Self::broadcast(&state, &message);
            state.replies.insert(id, message);
        }
    }

    /// Records the arrival of a message and detects duplicates. Requests and one-way messages share
    /// one ID space.
    pub fn record_arrival(&self, incarnation: Incarnation, id: u64, again: bool) -> Arrival {
        let mut state = lock(&self.state);
        if state.incarnation != incarnation {
            return Arrival::Duplicate;
        }
        if state.window.is_from_another_start(id) {
            state.window = DedupWindow::default();
            state.replies = ReplyCache::default();
        }
        if state.window.insert(id) {
            return Arrival::New;
        }
        match state.replies.get(id) {
            Some(reply) if again => Arrival::Answered(reply),
            _ => Arrival::Duplicate,
        }
    }

    /// Returns a permit to handle a request, unless `limit` requests are already in progress.
    pub fn acquire_request_permit(self: &Arc<Self>, limit: usize) -> Option<RequestPermit> {
        if self.requests_in_flight.fetch_add(1, Relaxed) >= limit {
            self.requests_in_flight.fetch_sub(1, Relaxed);
            return None;
        }
        Some(RequestPermit(Arc::clone(self)))
    }
}

fn answer(reply: oneshot::Sender<Result<Bytes, RpcError>>, result: Result<Bytes, RpcError>) -> bool {
    reply.send(result).is_ok()
}

/// Counts as one request in progress until it is dropped.
pub(super) struct RequestPermit(Arc<Peer>);

impl Drop for RequestPermit {
    fn drop(&mut self) {
        self.0.requests_in_flight.fetch_sub(1, Relaxed);
    }
}
