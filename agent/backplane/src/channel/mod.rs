//! The authenticated, encrypted RPC channel between voters.
//!
//! There is one TCP connection per peer and link, opened by the voter with the smaller ID. Every
//! request is sent on all connected links and executed once. Replies are also sent on all links,
//! and the first to arrive is used. A link failure therefore causes no delay, and a caller sees one
//! future with one deadline.

mod connect_failures;
mod counters;
mod handshake;
mod limits;
mod link;
mod message;
mod peer;
mod socket;
mod tasks;
mod window;

use std::{
    collections::BTreeMap,
    future::Future,
    iter,
    net::{IpAddr, SocketAddr},
    pin::Pin,
    sync::{Arc, Mutex, OnceLock, atomic::Ordering::Relaxed},
    time::Duration,
};

use baton_host::lock;
use bytes::Bytes;
use rand::{TryRng as _, rngs::SysRng};
use tokio::{
    sync::{Semaphore, mpsc},
    task::AbortHandle,
};

pub use counters::Counters;
use handshake::Secret;
pub use limits::MESSAGE_BYTES_MAX;
use peer::Peer;

use baton_types::ids::{Incarnation, VoterId};

pub struct ChannelConfig {
    pub me: VoterId,
    /// The cluster name.
    pub cluster: String,
    /// The cluster key, of any length; the channel derives its own key from it.
    pub key: Vec<u8>,
    /// The second key that peers may use during a key rotation.
    pub other_key: Option<Vec<u8>>,
    /// The incarnation of this agent. Peers drop messages from older incarnations.
    pub incarnation: Incarnation,
    /// This machine's address on each backplane link.
    pub links: Vec<IpAddr>,
    /// The TCP port, which is the same on all machines.
    pub port: u16,
    /// The other voters, each with its addresses in the order of `links`. Only the links that both
    /// machines have are used.
    pub peers: Vec<(VoterId, Vec<IpAddr>)>,
}

/// An error from starting the channel.
#[derive(Debug, thiserror::Error)]
pub enum ChannelError {
    #[error("no backplane link is configured; specify at least one backplane address for this machine")]
    NoLinks,
    #[error("cannot get a random number from the kernel: {0}")]
    Random(String),
}

/// An error from a call.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RpcError {
    /// The peer is not in the configuration, or is this voter itself. Nothing was sent.
    #[error("{} is not a known peer", .0.name())]
    UnknownPeer(VoterId),
    /// No link to the peer is connected. Nothing was sent.
    #[error("not connected to {}", .0.name())]
    NotConnected(VoterId),
    /// Too many calls to the peer are pending. Nothing was sent.
    #[error("too many pending requests to {}", .0.name())]
    Busy(VoterId),
    /// The body exceeds the size limit. Nothing was sent.
    #[error("message of {0} bytes exceeds the limit of {MESSAGE_BYTES_MAX}")]
    TooLarge(usize),
    /// No reply arrived before the deadline. The peer may or may not have executed the request.
    #[error("request to {} timed out", .0.name())]
    Timeout(VoterId),
    /// The peer restarted during the call. It may or may not have executed the request.
    #[error("{} restarted before it responded", .0.name())]
    Restarted(VoterId),
    /// The peer's handler returned an error.
    #[error("{} returned an error: {reason}", .peer.name())]
    Failed { peer: VoterId, reason: String },
}

impl RpcError {
    /// Whether the request certainly had no effect.
    pub fn had_no_effect(&self) -> bool {
        matches!(self, Self::UnknownPeer(_) | Self::NotConnected(_) | Self::Busy(_) | Self::TooLarge(_))
    }
}

/// A handler for the requests of peers. It receives the caller, the method and the body, and
/// returns the reply or an error message.
pub type Handler = Arc<dyn Fn(VoterId, u8, Bytes) -> HandlerFuture + Send + Sync>;
pub type HandlerFuture = Pin<Box<dyn Future<Output = Result<Bytes, String>> + Send>>;

/// The queue of received one-way messages, with their senders.
pub type Incoming = mpsc::Receiver<(VoterId, Bytes)>;

/// The RPC channel. Dropping it closes all connections and listeners.
pub struct Channel {
    inner: Arc<ChannelState>,
}

struct ChannelState {
    me: VoterId,
    /// Outgoing connections use the first secret. Incoming connections may use any.
    secrets: Vec<Secret>,
    incarnation: Incarnation,
    /// This machine's address and port on each link.
    links: Vec<SocketAddr>,
    peers: BTreeMap<VoterId, Arc<Peer>>,
    handler: OnceLock<Handler>,
    one_way: mpsc::Sender<(VoterId, Bytes)>,
    handshakes: Arc<Semaphore>,
    counters: Counters,
    tasks: Mutex<Vec<AbortHandle>>,
}

impl Channel {
    /// Starts listening and connecting on the current tokio runtime.
    pub fn start(config: ChannelConfig) -> Result<(Arc<Self>, Incoming), ChannelError> {
        if config.links.is_empty() {
            return Err(ChannelError::NoLinks);
        }
        let mine = config.links.len();
        let random = SysRng.try_next_u64().map_err(|error| ChannelError::Random(error.to_string()))?;
        let mut peers = BTreeMap::new();
        for (peer, addresses) in config.peers.into_iter().filter(|(peer, _)| *peer != config.me) {
            let addresses =
                addresses.into_iter().take(mine).map(|address| SocketAddr::new(address, config.port)).collect();
            peers.insert(peer, Arc::new(Peer::new(peer, addresses, window::first_id(random))));
        }
        let (one_way, incoming) = mpsc::channel(limits::ONE_WAY_MAX);
        let keys = iter::once(&config.key).chain(&config.other_key);
        let inner = Arc::new(ChannelState {
            me: config.me,
            secrets: keys.map(|key| Secret::new(key, &config.cluster)).collect(),
            incarnation: config.incarnation,
            links: config.links.into_iter().map(|address| SocketAddr::new(address, config.port)).collect(),
            peers,
            handler: OnceLock::new(),
            one_way,
            handshakes: Arc::new(Semaphore::new(limits::HANDSHAKES_MAX)),
            counters: Counters::default(),
            tasks: Mutex::new(Vec::new()),
        });
        tasks::start(&inner);
        Ok((Arc::new(Self { inner }), incoming))
    }

    /// Sets the request handler, which can be done only once. Until then, requests fail with "not
    /// ready".
    pub fn serve(&self, handler: Handler) {
        if self.inner.handler.set(handler).is_err() {
            tracing::error!("backplane request handler is already set; ignoring the new one");
        }
    }

    /// Calls a peer on all connected links, and waits at most `deadline` for the first reply.
    pub async fn call(&self, peer: VoterId, method: u8, body: Bytes, deadline: Duration) -> Result<Bytes, RpcError> {
        let peer = self.peer(peer)?;
        let (id, reply) = peer.start_call(method, body)?;
        // The guard also removes the call if the caller drops this future.
        let _guard = PendingCallGuard { peer, id };
        match tokio::time::timeout(deadline, reply).await {
            Ok(Ok(result)) => result,
            // The sender is dropped only together with the channel.
            Ok(Err(_)) => Err(RpcError::NotConnected(peer.id)),
            Err(_) => Err(RpcError::Timeout(peer.id)),
        }
    }

    /// Sends a one-way message over all connected links; it may be lost.
    pub fn send(&self, peer: VoterId, body: &[u8]) -> Result<(), RpcError> {
        self.peer(peer)?.send(body, usize::MAX)
    }

    /// Like [`Self::send`], over only the first connected link. This keeps bulk data off the client
    /// network while the backplane works.
    pub fn send_bulk(&self, peer: VoterId, body: &[u8]) -> Result<(), RpcError> {
        self.peer(peer)?.send(body, 1)
    }

    /// Reports whether a peer's heartbeats arrive on a link.
    ///
    /// The link's connection is closed as soon as they stop, and reopened as soon as they resume.
    /// Otherwise TCP would keep a connection whose retransmission timer has backed off, which would
    /// delay messages after a partition has healed.
    pub fn set_link_alive(&self, peer: VoterId, link: usize, alive: bool) {
        if let Some(peer) = self.inner.peers.get(&peer) {
            if alive {
                peer.notify_link_up(link);
            } else {
                peer.disconnect(link);
            }
        }
    }

    /// Returns whether each link to a peer is connected, in configuration order. Empty for an
    /// unknown peer.
    pub fn connected(&self, peer: VoterId) -> Vec<bool> {
        self.inner.peers.get(&peer).map(|peer| peer.connected()).unwrap_or_default()
    }

    /// Returns why no link to a peer can be connected, if that has lasted for several seconds.
    pub fn connect_error(&self, peer: VoterId) -> Option<String> {
        let peer = self.inner.peers.get(&peer)?;
        if peer.connected().contains(&true) { None } else { peer.connect_failures.persistent_cause() }
    }

    /// Returns when a peer last closed or reset a connection, in nanoseconds on the boot clock, or 0.
    pub fn hung_up_at(&self, peer: VoterId) -> u64 {
        self.inner.peers.get(&peer).map_or(0, |peer| peer.hung_up_at.load(Relaxed))
    }

    /// Returns a number that changes after one-way messages to or from a peer may have been lost.
    pub fn reconnections(&self, peer: VoterId) -> u64 {
        self.inner.peers.get(&peer).map_or(0, |peer| peer.reconnections.load(Relaxed))
    }

    /// Returns the newest known incarnation of a peer, or 0 if none is known.
    pub fn incarnation(&self, peer: VoterId) -> Incarnation {
        self.inner.peers.get(&peer).map_or(0, |peer| peer.incarnation())
    }

    /// Records an incarnation of a peer from the Raft log, and rejects older incarnations from now
    /// on.
    ///
    /// Otherwise a peer that was started from a stale copy of its data directory could vote before
    /// it finds that out.
    pub fn record_incarnation(&self, peer: VoterId, incarnation: Incarnation) {
        if let Some(peer) = self.inner.peers.get(&peer) {
            peer.record_incarnation(incarnation);
        }
    }

    /// Returns a peer that knows a newer incarnation of this voter, and that incarnation. This
    /// means that the data directory was lost or is a stale copy, or that another machine uses this
    /// ID.
    pub fn superseded_by(&self) -> Option<(VoterId, Incarnation)> {
        self.inner.peers.values().find_map(|peer| match peer.superseding_incarnation.load(Relaxed) {
            0 => None,
            incarnation => Some((peer.id, incarnation)),
        })
    }

    /// Returns the incarnation that this voter sends in its handshakes.
    pub fn own_incarnation(&self) -> Incarnation {
        self.inner.incarnation
    }

    pub fn peers(&self) -> impl Iterator<Item = VoterId> {
        self.inner.peers.keys().copied()
    }

    pub fn counters(&self) -> &Counters {
        &self.inner.counters
    }

    /// Closes the connection to a peer on one link, to inject a fault in tests. It is reopened
    /// after the usual delay.
    pub fn disconnect(&self, peer: VoterId, link: usize) {
        if let Some(peer) = self.inner.peers.get(&peer) {
            peer.disconnect(link);
        }
    }

    fn peer(&self, peer: VoterId) -> Result<&Arc<Peer>, RpcError> {
        self.inner.peers.get(&peer).ok_or(RpcError::UnknownPeer(peer))
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        for task in lock(&self.inner.tasks).drain(..) {
            task.abort();
        }
        for peer in self.inner.peers.values() {
            peer.close();
        }
    }
}

/// Removes a call from the pending calls, no matter how its future ends.
struct PendingCallGuard<'a> {
    peer: &'a Peer,
    id: u64,
}

impl Drop for PendingCallGuard<'_> {
    fn drop(&mut self) {
        self.peer.cancel_call(self.id);
    }
}
