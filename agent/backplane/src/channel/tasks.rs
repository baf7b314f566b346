//! The channel's tasks, which listen, connect and dispatch received messages.

use std::{
    io::ErrorKind,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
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
    ChannelState, RpcError, connect_failures,
    counters::increment,
    handshake::{self, Hello, Secret},
    limits::{HANDSHAKE_TIMEOUT, LISTEN_RETRY_DELAY, RECONNECT_DELAY, REQUESTS_MAX},
    link::{DisconnectReason, Link, reconnect_delay},
    message::{self, MessageKind},
    peer::{Arrival, Peer},
    socket,
};
use baton_host::{address_book, lock, repeats::Repeats, tasks};
use baton_types::ids::Incarnation;

/// Spawns the listeners and dialers. Only the voter with the smaller ID dials, so there is one
/// connection per link.
pub(super) fn start(inner: &Arc<ChannelState>) {
    let mut tasks = Vec::new();
    for (index, local) in inner.links.iter().enumerate() {
        tasks.push(tasks::spawn(listen(Arc::clone(inner), index, *local)).abort_handle());
        for peer in inner.peers.values().filter(|peer| inner.me < peer.id) {
            tasks.push(tasks::spawn(dial(Arc::clone(inner), Arc::clone(peer), index, *local)).abort_handle());
        }
    }
    lock(&inner.tasks).extend(tasks);
}

async fn listen(inner: Arc<ChannelState>, index: usize, configured: SocketAddr) {
    // Dropping this task also drops its connections.
    let mut connections = JoinSet::new();
    let mut logged_error = None;
    let mut accept_failures = Repeats::default();
    let mut addresses = address_book::subscribe();
    loop {
        let local = address_book::endpoint(inner.me, configured);
        let listener = match socket::listen(local) {
            Ok(listener) => listener,
            Err(error) => {
                // Log each cause only once, because this is retried indefinitely.
                if logged_error.replace(error.kind()) != Some(error.kind()) {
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
                sleep(LISTEN_RETRY_DELAY).await;
                continue;
            }
        };
        if logged_error.is_some() {
            tracing::info!(address = %local, "listening on backplane address");
        }
        while local == address_book::endpoint(inner.me, configured) {
            tokio::select! {
                Ok(()) = addresses.changed() => {}
                accepted = listener.accept() => match accepted {
                    Ok((stream, from)) => {
                        if let Some(failures) = accept_failures.recovered() {
                            tracing::info!(address = %local, failures, "accepting backplane connections again");
                        }
                        accept(&inner, index, stream, from, &mut connections);
                    }
                    Err(error) => {
                        // The process is out of descriptors or memory. Pending connections stay in
                        // the backlog.
                        if accept_failures.failed() {
                            tracing::warn!(address = %local, %error, "cannot accept backplane connection");
                        }
                        sleep(RECONNECT_DELAY).await;
                    }
                },
                Some(_) = connections.join_next() => {}
            }
        }
    }
}

fn is_address_of(peer: &Peer, link: usize, from: SocketAddr) -> bool {
    peer.addresses.get(link).is_some_and(|configured| address_book::current(peer.id, configured.ip()) == from.ip())
}

fn accept(inner: &Arc<ChannelState>, index: usize, stream: TcpStream, from: SocketAddr, connections: &mut JoinSet<()>) {
    let known = inner.peers.values().any(|peer| is_address_of(peer, index, from));
    if !known {
        increment(&inner.counters.strangers);
        return;
    }
    let Ok(permit) = Arc::clone(&inner.handshakes).try_acquire_owned() else {
        increment(&inner.counters.crowded);
        return;
    };
    let inner = Arc::clone(inner);
    // Set the priority before the handshake, so that the response overtakes other traffic on a
    // congested link.
    if let Err(error) = socket::set_options(&SockRef::from(&stream)) {
        tracing::debug!(%from, %error, "connection closed before the handshake");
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
        let handshake_result =
            timeout(HANDSHAKE_TIMEOUT, handshake::respond(&mut stream, &inner.secrets, answer)).await;
        drop(permit);
        let caller = inner.peers.values().find(|peer| is_address_of(peer, index, from));
        if let (Ok(Err(error)), Some(peer)) = (&handshake_result, caller) {
            peer.connect_failures.record(peer.id, index, from, connect_failures::describe_handshake_error(error));
        }
        let Some((noise, theirs)) = check_handshake(&inner, handshake_result, from) else {
            return;
        };
        // The source address must belong to that voter on that link, so that no voter can
        // impersonate another.
        let peer = inner
            .peers
            .get(&theirs.from)
            .filter(|peer| usize::from(theirs.link) == index && is_address_of(peer, index, from));
        let Some(peer) = peer else {
            increment(&inner.counters.strangers);
            return;
        };
        let peer = Arc::clone(peer);
        let link = Link::new(stream, noise, 0);
        run_connection(&inner, &peer, index, theirs.incarnation, link, 1).await;
    });
}

async fn dial(inner: Arc<ChannelState>, peer: Arc<Peer>, index: usize, local: SocketAddr) {
    let (Some(remote), Ok(link), Some(secret)) =
        (peer.addresses.get(index).copied(), u8::try_from(index), inner.secrets.first())
    else {
        return;
    };
    let hello = Hello { cluster: secret.cluster, from: inner.me, to: peer.id, link, incarnation: inner.incarnation };
    loop {
        let mut wait = RECONNECT_DELAY;
        let local = address_book::endpoint(inner.me, local);
        let remote = address_book::endpoint(peer.id, remote);
        let attempt = async {
            let record_failure = |why| peer.connect_failures.record(peer.id, index, remote, why);
            let connected = socket::connect(local, remote).await;
            let mut stream = connected
                .inspect_err(|error| record_failure(connect_failures::describe_connect_error(error, remote)))
                .ok()?;
            let handshake = handshake::initiate(&mut stream, secret, hello);
            let handshake_result = timeout(HANDSHAKE_TIMEOUT, handshake).await;
            if let Ok(Err(error)) = &handshake_result {
                record_failure(connect_failures::describe_handshake_error(error));
            }
            check_handshake(&inner, handshake_result, remote).map(|(noise, theirs)| (stream, noise, theirs))
        };
        let connected = tokio::select! {
            connected = attempt => connected,
            // An attempt that began while the link was down has lost its SYN, which TCP retransmits
            // only after a second.
            () = peer.link_up(index) => continue,
        };
        if let Some((stream, noise, theirs)) = connected {
            let link = Link::new(stream, noise, 1);
            let end = run_connection(&inner, &peer, index, theirs.incarnation, link, 0).await;
            wait = reconnect_delay(&end, RECONNECT_DELAY);
        }
        tokio::select! {
            () = sleep(wait) => {}
            () = peer.link_up(index) => {}
        }
    }
}

type HandshakeResult = Result<(StatelessTransportState, Hello), handshake::HandshakeError>;

/// Returns the result of a successful handshake. A failure is counted and logged.
fn check_handshake(
    inner: &ChannelState,
    handshake_result: Result<HandshakeResult, tokio::time::error::Elapsed>,
    other: SocketAddr,
) -> Option<(StatelessTransportState, Hello)> {
    match handshake_result {
        Ok(Ok(good)) => Some(good),
        Ok(Err(error)) => {
            increment(&inner.counters.bad_handshakes);
            tracing::debug!(%other, %error, "a handshake failed");
            None
        }
        Err(_) => {
            increment(&inner.counters.slow_handshakes);
            None
        }
    }
}

/// Runs one connection until it closes.
async fn run_connection(
    inner: &Arc<ChannelState>,
    peer: &Arc<Peer>,
    index: usize,
    incarnation: Incarnation,
    link: Link,
    received: u64,
) -> DisconnectReason {
    let link = Arc::new(link);
    if let Err(known) = peer.add_connection(index, incarnation, &link, &inner.counters) {
        increment(&inner.counters.former_starts);
        if let Some(notice) = message::encode(MessageKind::StaleIncarnation, 0, known, &[]) {
            link.send(&notice);
        }
        return DisconnectReason::Replaced;
    }
    increment(&inner.counters.connections);
    peer.connect_failures.clear(peer.id, index);
    tracing::debug!(peer = %peer.id, link = index, incarnation, "connected");
    let end = link.run(received, |message| receive(inner, peer, incarnation, &link, message)).await;
    peer.remove_connection(index, &link);
    increment(&inner.counters.disconnections);
    if end.is_hang_up() {
        peer.hung_up_at.store(baton_host::clock::now(), Relaxed);
    }
    match &end {
        DisconnectReason::Ciphertext | DisconnectReason::Message => increment(&inner.counters.bad_frames),
        DisconnectReason::Stuck => increment(&inner.counters.stuck),
        _ => {}
    }
    tracing::debug!(peer = %peer.id, link = index, reason = %end, "disconnected");
    end
}

/// Handles one message from a peer. Returns `false` if it is malformed.
fn receive(inner: &Arc<ChannelState>, peer: &Arc<Peer>, incarnation: Incarnation, link: &Link, message: Bytes) -> bool {
    let Some(message) = message::decode(message) else {
        return false;
    };
    match message.kind {
        MessageKind::Reply => deliver_reply(inner, peer, message.id, Ok(message.body)),
        MessageKind::Failure => {
            let reason = String::from_utf8_lossy(&message.body).into_owned();
            deliver_reply(inner, peer, message.id, Err(RpcError::Failed { peer: peer.id, reason }));
        }
        MessageKind::StaleIncarnation => {
            if message.id > inner.incarnation {
                peer.superseding_incarnation.fetch_max(message.id, Relaxed);
            }
        }
        MessageKind::OneWay => match peer.record_arrival(incarnation, message.id, false) {
            Arrival::New => {
                if inner.one_way.try_send((peer.id, message.body)).is_err() {
                    increment(&inner.counters.one_way_dropped);
                }
            }
            _ => increment(&inner.counters.duplicates),
        },
        MessageKind::Request | MessageKind::Retry => {
            match peer.record_arrival(incarnation, message.id, message.kind == MessageKind::Retry) {
                Arrival::New => spawn_request(inner, peer, incarnation, message.method, message.id, message.body),
                Arrival::Duplicate => increment(&inner.counters.duplicates),
                Arrival::Answered(reply) => {
                    link.send(&reply);
                }
            }
        }
    }
    true
}

fn deliver_reply(inner: &ChannelState, peer: &Peer, id: u64, result: Result<Bytes, RpcError>) {
    if !peer.complete_call(id, result) {
        increment(&inner.counters.late_replies);
    }
}

/// Handles a request in a separate task.
fn spawn_request(
    inner: &Arc<ChannelState>,
    peer: &Arc<Peer>,
    incarnation: Incarnation,
    method: u8,
    id: u64,
    body: Bytes,
) {
    let Some(permit) = peer.acquire_request_permit(REQUESTS_MAX) else {
        increment(&inner.counters.requests_dropped);
        return;
    };
    let Some(handler) = inner.handler.get() else {
        peer.reply(incarnation, id, &Err("not ready yet".to_owned()));
        return;
    };
    let answer = handler(peer.id, method, body);
    let peer = Arc::clone(peer);
    tasks::spawn(async move {
        let answer = answer.await;
        peer.reply(incarnation, id, &answer);
        drop(permit);
    });
}
