//! The channel's tasks: listening, dialling, and what happens to each message.

use std::{
    io::ErrorKind,
    net::SocketAddr,
    sync::{Arc, PoisonError, atomic::Ordering::Relaxed},
};

use bytes::Bytes;
use snow::StatelessTransportState;
use socket2::SockRef;
use tokio::{
    net::TcpStream,
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{
    Inner, RpcError,
    counters::count,
    handshake::{self, Hello, Secret},
    hindrance,
    limits::{CONNECT_PAUSE, HANDSHAKE_TIMEOUT, LISTEN_PAUSE, REQUESTS_MAX},
    link::{Link, LinkEnd, pause},
    message::{self, Kind},
    peer::{Arrival, Peer},
    socket,
};
use baton_cluster::ids::Incarnation;
use baton_host::repeats::Repeats;

/// Starts the listeners and the diallers. The voter with the smaller id dials, so that there is one connection a link.
pub(super) fn start(inner: &Arc<Inner>) {
    let mut tasks = Vec::new();
    for (index, local) in inner.links.iter().enumerate() {
        tasks.push(tokio::spawn(listen(Arc::clone(inner), index, *local)).abort_handle());
        for peer in inner.peers.values().filter(|peer| inner.me < peer.id) {
            tasks.push(tokio::spawn(dial(Arc::clone(inner), Arc::clone(peer), index, *local)).abort_handle());
        }
    }
    inner.tasks.lock().unwrap_or_else(PoisonError::into_inner).extend(tasks);
}

async fn listen(inner: Arc<Inner>, index: usize, local: SocketAddr) {
    // Dropped with this task, and the connections with it.
    let mut connections = JoinSet::new();
    let mut told = None;
    let mut accept_failures = Repeats::default();
    loop {
        let listener = match socket::listen(local) {
            Ok(listener) => listener,
            Err(error) => {
                // Once for each cause: it is tried again and again.
                if told.replace(error.kind()) != Some(error.kind()) {
                    let next = match error.kind() {
                        ErrorKind::AddrInUse => {
                            "another process is using the port; check `ss -ltnp`, or choose another \
                                     `port` in [cluster]"
                        }
                        ErrorKind::AddrNotAvailable => {
                            "the address is not assigned to any interface yet; check `ip address` and \
                                     this machine's `backplane`"
                        }
                        _ => "will retry",
                    };
                    tracing::warn!(address = %local, %error, hint = next, "cannot listen on backplane address");
                }
                sleep(LISTEN_PAUSE).await;
                continue;
            }
        };
        if told.is_some() {
            tracing::info!(address = %local, "listening on backplane address");
        }
        loop {
            tokio::select! {
                accepted = listener.accept() => match accepted {
                    Ok((stream, from)) => {
                        if let Some(failures) = accept_failures.recovered() {
                            tracing::info!(address = %local, failures, "accepting backplane connections again");
                        }
                        accept(&inner, index, stream, from, &mut connections);
                    }
                    Err(error) => {
                        // Out of descriptors or memory: wait, the connections in the queue stay there.
                        if accept_failures.failed() {
                            tracing::warn!(address = %local, %error, "cannot accept backplane connection");
                        }
                        sleep(CONNECT_PAUSE).await;
                    }
                },
                Some(_) = connections.join_next() => {}
            }
        }
    }
}

fn accept(inner: &Arc<Inner>, index: usize, stream: TcpStream, from: SocketAddr, connections: &mut JoinSet<()>) {
    let known = inner.peers.values().any(|peer| peer.addresses.get(index).is_some_and(|at| at.ip() == from.ip()));
    if !known {
        count(&inner.counters.strangers);
        return;
    }
    let Ok(permit) = Arc::clone(&inner.handshakes).try_acquire_owned() else {
        count(&inner.counters.crowded);
        return;
    };
    let inner = Arc::clone(inner);
    // Before the handshake: its answer must overtake whatever fills the link.
    if let Err(error) = socket::tune(&SockRef::from(&stream)) {
        tracing::debug!(%from, %error, "a connection ended before it was used");
        return;
    }
    connections.spawn(async move {
        let mut stream = stream;
        let answer = |theirs: &Hello, secret: &Secret| Hello {
            cluster: secret.cluster,
            from: inner.me,
            to: theirs.from,
            link: theirs.link,
            incarnation: inner.incarnation,
        };
        let shaken = timeout(HANDSHAKE_TIMEOUT, handshake::respond(&mut stream, &inner.secrets, answer)).await;
        drop(permit);
        let caller = inner.peers.values().find(|peer| peer.addresses.get(index).is_some_and(|at| at.ip() == from.ip()));
        if let (Ok(Err(error)), Some(peer)) = (&shaken, caller) {
            peer.hindrances.note(peer.id, index, from, hindrance::of_handshake(error));
        }
        let Some((noise, theirs)) = settled(&inner, shaken, from) else {
            return;
        };
        // The address must be that voter's, on that link: a voter speaks only for itself.
        let peer = inner.peers.get(&theirs.from).filter(|peer| {
            usize::from(theirs.link) == index && peer.addresses.get(index).is_some_and(|at| at.ip() == from.ip())
        });
        let Some(peer) = peer else {
            count(&inner.counters.strangers);
            return;
        };
        let peer = Arc::clone(peer);
        let link = Link::new(stream, noise, 0);
        connection(&inner, &peer, index, theirs.incarnation, link, 1).await;
    });
}

async fn dial(inner: Arc<Inner>, peer: Arc<Peer>, index: usize, local: SocketAddr) {
    let (Some(remote), Ok(link), Some(secret)) =
        (peer.addresses.get(index).copied(), u8::try_from(index), inner.secrets.first())
    else {
        return;
    };
    let hello = Hello { cluster: secret.cluster, from: inner.me, to: peer.id, link, incarnation: inner.incarnation };
    loop {
        let mut wait = CONNECT_PAUSE;
        let attempt = async {
            let hindered = |why| peer.hindrances.note(peer.id, index, remote, why);
            let connected = socket::connect(local, remote).await;
            let mut stream = connected.inspect_err(|error| hindered(hindrance::of_connect(error, remote))).ok()?;
            let handshake = handshake::initiate(&mut stream, secret, hello);
            let shaken = timeout(HANDSHAKE_TIMEOUT, handshake).await;
            if let Ok(Err(error)) = &shaken {
                hindered(hindrance::of_handshake(error));
            }
            settled(&inner, shaken, remote).map(|(noise, theirs)| (stream, noise, theirs))
        };
        let connected = tokio::select! {
            connected = attempt => connected,
            // The first packet of an attempt that began while the link was dead is lost, and TCP repeats it after a second.
            () = peer.heard(index) => continue,
        };
        if let Some((stream, noise, theirs)) = connected {
            let link = Link::new(stream, noise, 1);
            let end = connection(&inner, &peer, index, theirs.incarnation, link, 0).await;
            wait = pause(&end, CONNECT_PAUSE);
        }
        tokio::select! {
            () = sleep(wait) => {}
            () = peer.heard(index) => {}
        }
    }
}

type HandshakeResult = Result<(StatelessTransportState, Hello), handshake::HandshakeError>;

/// Counts and logs a handshake that failed.
fn settled(
    inner: &Inner,
    shaken: Result<HandshakeResult, tokio::time::error::Elapsed>,
    other: SocketAddr,
) -> Option<(StatelessTransportState, Hello)> {
    match shaken {
        Ok(Ok(good)) => Some(good),
        Ok(Err(error)) => {
            count(&inner.counters.bad_handshakes);
            tracing::debug!(%other, %error, "a handshake failed");
            None
        }
        Err(_) => {
            count(&inner.counters.slow_handshakes);
            None
        }
    }
}

/// Runs one connection to its end.
async fn connection(
    inner: &Arc<Inner>,
    peer: &Arc<Peer>,
    index: usize,
    incarnation: Incarnation,
    link: Link,
    received: u64,
) -> LinkEnd {
    let link = Arc::new(link);
    if let Err(known) = peer.join(index, incarnation, &link, &inner.counters) {
        count(&inner.counters.former_starts);
        if let Some(word) = message::encode(Kind::Outlived, 0, known, &[]) {
            link.send(&word);
        }
        return LinkEnd::Replaced;
    }
    count(&inner.counters.connections);
    peer.hindrances.over(peer.id, index);
    tracing::debug!(peer = %peer.id, link = index, incarnation, "connected");
    let end = link.run(received, |message| receive(inner, peer, incarnation, &link, message)).await;
    peer.leave(index, &link);
    count(&inner.counters.disconnections);
    match &end {
        LinkEnd::Ciphertext | LinkEnd::Message => count(&inner.counters.bad_frames),
        LinkEnd::Stuck => count(&inner.counters.stuck),
        _ => {}
    }
    tracing::debug!(peer = %peer.id, link = index, reason = %end, "disconnected");
    end
}

/// One message of a peer; `false` when it makes no sense.
fn receive(inner: &Arc<Inner>, peer: &Arc<Peer>, incarnation: Incarnation, link: &Link, message: Bytes) -> bool {
    let Some(message) = message::decode(message) else {
        return false;
    };
    match message.kind {
        Kind::Reply => settle(inner, peer, message.id, Ok(message.body)),
        Kind::Failure => {
            let reason = String::from_utf8_lossy(&message.body).into_owned();
            settle(inner, peer, message.id, Err(RpcError::Failed { peer: peer.id, reason }));
        }
        Kind::Outlived => {
            if message.id > inner.incarnation {
                peer.outlived.fetch_max(message.id, Relaxed);
            }
        }
        Kind::OneWay => match peer.arrive(incarnation, message.id, false) {
            Arrival::New => {
                if inner.one_way.try_send((peer.id, message.body)).is_err() {
                    count(&inner.counters.one_way_dropped);
                }
            }
            _ => count(&inner.counters.duplicates),
        },
        Kind::Request | Kind::Again => match peer.arrive(incarnation, message.id, message.kind == Kind::Again) {
            Arrival::New => work(inner, peer, incarnation, message.method, message.id, message.body),
            Arrival::Copy => count(&inner.counters.duplicates),
            Arrival::Answered(reply) => {
                link.send(&reply);
            }
        },
    }
    true
}

fn settle(inner: &Inner, peer: &Peer, id: u64, result: Result<Bytes, RpcError>) {
    if !peer.finish(id, result) {
        count(&inner.counters.late_replies);
    }
}

/// Carries a request out, in a task of its own.
fn work(inner: &Arc<Inner>, peer: &Arc<Peer>, incarnation: Incarnation, method: u8, id: u64, body: Bytes) {
    let Some(place) = peer.take_place(REQUESTS_MAX) else {
        count(&inner.counters.requests_dropped);
        return;
    };
    let Some(handler) = inner.handler.get() else {
        peer.reply(incarnation, id, &Err("not ready yet".to_owned()));
        return;
    };
    let answer = handler(peer.id, method, body);
    let peer = Arc::clone(peer);
    tokio::spawn(async move {
        let answer = answer.await;
        peer.reply(incarnation, id, &answer);
        drop(place);
    });
}
