//! Runs `rtnetlink` connections on the calling thread, without a background task.
//!
//! Callers are synchronous threads, tasks on current-thread runtimes, and threads in other network
//! namespaces, so a connection is polled in place. It reads and writes the queues of an [`Adapter`],
//! and this module moves the bytes. That also lets it filter and sanitize messages before they are
//! decoded.

use std::{
    collections::VecDeque,
    fmt, io,
    ops::Range,
    pin::pin,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, Wake, Waker},
};

use baton_host::lock;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _};
use libc::NETLINK_ROUTE;
use netlink_packet_core::{NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_sys::{AsyncSocket, Socket, SocketAddr};
use rtnetlink::{Handle, MulticastGroup, proto::NetlinkUnsolicitedStream};
use rustix::io::Errno;

use super::{
    NetlinkSocket,
    batch::Batch,
    is_final, retry_interrupted,
    sanitize::sanitize,
    subscription::{Delivery, Subscription},
};
use crate::{
    error::{NetlinkError, UNDECODABLE, UNENCODABLE, setup_error},
    listener::attach_filter,
};

type Connection = rtnetlink::proto::Connection<RouteNetlinkMessage, Adapter>;

/// A synchronous connection to the kernel's routing subsystem.
pub struct RequestSocket {
    connection: Connection,
    handle: Handle,
}

impl fmt::Debug for RequestSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RequestSocket").finish_non_exhaustive()
    }
}

/// The response to one request, as decoded by `rtnetlink`.
struct Response<T> {
    value: T,
    /// The number of objects that were passed on for decoding.
    objects: usize,
    interrupted: bool,
}

impl RequestSocket {
    /// Opens a socket in the calling thread's network namespace.
    pub fn open() -> Result<Self, NetlinkError> {
        NetlinkSocket::open(NETLINK_ROUTE).map(Self::new)
    }

    pub(crate) fn new(socket: NetlinkSocket) -> Self {
        let (connection, handle, _) = rtnetlink::from_socket(Adapter { socket, queues: Mutex::default() });
        Self { connection, handle }
    }

    /// Sends a range of a pre-encoded batch, and waits until the kernel has executed it.
    ///
    /// For each refused request, in order, `refused` is called with the tag, the errno and the
    /// kernel's message, which is often empty. A refusal does not stop the requests after it.
    ///
    /// # Errors
    /// Returns [`NetlinkError::Transport`] or [`NetlinkError::NoAnswer`] if the outcome is unknown.
    pub fn transact(
        &mut self,
        batch: &mut Batch,
        range: Range<usize>,
        refused: impl FnMut(usize, Errno, &str),
    ) -> Result<(), NetlinkError> {
        self.connection.socket_mut().socket.transact(batch, range, refused)
    }

    pub(crate) fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// Executes a request that changes something. Errors in `harmless` count as success.
    pub(crate) fn execute(
        &mut self,
        action: &'static str,
        object: &str,
        harmless: &[Errno],
        request: impl Future<Output = Result<(), rtnetlink::Error>>,
    ) -> Result<(), NetlinkError> {
        match self.run(action, object, request, &|_| true) {
            Err(error @ NetlinkError::Refused { errno, .. }) => harmless.contains(&errno).then_some(()).ok_or(error),
            result => result.map(drop),
        }
    }

    /// Requests one object. The library's own lookups are not used, because it discards a link that was found by
    /// an alternative name.
    pub(crate) fn get(
        &mut self,
        object: &str,
        request: RouteNetlinkMessage,
    ) -> Result<RouteNetlinkMessage, NetlinkError> {
        let mut request = NetlinkMessage::from(request);
        request.header.flags = NLM_F_REQUEST;
        let handle = self.handle();
        let responses = async { handle.request(request)?.try_collect::<Vec<_>>().await };
        match self.run("find", object, responses, &|_| true)?.value.pop().map(|response| response.payload) {
            Some(NetlinkPayload::InnerMessage(message)) => Ok(message),
            _ => Err(UNDECODABLE),
        }
    }

    /// Executes a dump, and repeats it if it was interrupted. A dump that fails halfway or has an
    /// undecodable message is an error, never a partial list.
    pub(crate) fn dump<T, S: Stream<Item = Result<T, rtnetlink::Error>>>(
        &mut self,
        object: &str,
        request: impl Fn(Handle) -> S,
    ) -> Result<Vec<T>, NetlinkError> {
        self.dump_filtered(object, request, &|_| true)
    }

    /// Like [`Self::dump`], but decodes only the messages whose payload `is_wanted` accepts.
    pub(crate) fn dump_filtered<T, S: Stream<Item = Result<T, rtnetlink::Error>>>(
        &mut self,
        object: &str,
        request: impl Fn(Handle) -> S,
        is_wanted: &dyn Fn(&[u8]) -> bool,
    ) -> Result<Vec<T>, NetlinkError> {
        retry_interrupted(|| {
            let Response { value, objects, interrupted } =
                self.run("list", object, request(self.handle()).try_collect::<Vec<T>>(), is_wanted)?;
            if value.len() == objects { Ok((value, interrupted)) } else { Err(UNDECODABLE) }
        })
    }

    fn run<T>(
        &mut self,
        action: &'static str,
        object: &str,
        request: impl Future<Output = Result<T, rtnetlink::Error>>,
        is_wanted: &dyn Fn(&[u8]) -> bool,
    ) -> Result<Response<T>, NetlinkError> {
        // The first poll encodes the request and hands it to the connection.
        let mut request = pin!(request);
        if drive(request.as_mut()).is_some() {
            return Err(UNENCODABLE);
        }
        drive(&mut self.connection);

        let Adapter { socket, queues } = self.connection.socket_mut();
        let Queues { outgoing, incoming } = queues.get_mut().unwrap_or_else(PoisonError::into_inner);
        let mut objects = 0;
        let exchanged = socket.exchange(&std::mem::take(outgoing), action, object, |message| {
            if is_final(message) || is_wanted(message.payload()) {
                objects += usize::from(!is_final(message));
                incoming.push_back(sanitize(message));
            }
        });
        // Let the connection retire the request, even if it has failed.
        drive(&mut self.connection);
        let interrupted = exchanged?;
        let value = drive(request).and_then(Result::ok).ok_or(UNDECODABLE)?;
        Ok(Response { value, objects, interrupted })
    }
}

/// Polls a future until it completes or has to wait. The library yields after every few dozen messages.
fn drive<F: Future>(future: F) -> Option<F::Output> {
    struct Woken(AtomicBool);
    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Relaxed);
        }
    }
    let woken = Arc::new(Woken(AtomicBool::new(true)));
    let waker = Waker::from(Arc::clone(&woken));
    let mut future = pin!(future);
    while woken.0.swap(false, Relaxed) {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return Some(output);
        }
    }
    None
}

/// An `rtnetlink` connection that receives multicast notifications.
pub(crate) struct Notifications {
    connection: Connection,
    decoded: NetlinkUnsolicitedStream<RouteNetlinkMessage>,
    subscription: Subscription,
}

impl Notifications {
    /// Joins the groups, and has the kernel drop what `filter` rejects. Requires a tokio runtime.
    pub(crate) fn open(groups: &[MulticastGroup], filter: &[libc::sock_filter]) -> Result<Self, NetlinkError> {
        let (mut connection, _, decoded) = rtnetlink::new_multicast_connection_with_socket::<Adapter>(groups)
            .map_err(setup_error("the netlink subscription"))?;
        let socket = connection.socket_mut().socket_ref();
        attach_filter(socket, filter).map_err(setup_error("monitoring of routes and rules"))?;
        let subscription = Subscription::new(socket)?;
        Ok(Self { connection, decoded, subscription })
    }

    /// Waits for notifications and calls `visit` for each one. An undecodable message counts as
    /// lost. This method is cancel-safe.
    pub(crate) async fn receive(
        &mut self,
        mut visit: impl FnMut(RouteNetlinkMessage),
    ) -> Result<Delivery, NetlinkError> {
        let mut incoming = VecDeque::new();
        let delivery = self.subscription.receive(|message| incoming.push_back(sanitize(message))).await?;
        let mut missing = incoming.len();
        self.connection.socket_mut().queues().incoming = incoming;
        drive(&mut self.connection);
        while let Some(Ok((message, _))) = drive(self.decoded.next()).flatten() {
            if let NetlinkPayload::InnerMessage(message) = message.payload {
                missing -= 1;
                visit(message);
            }
        }
        Ok(if missing == 0 { delivery } else { Delivery::Lost })
    }

    /// Discards all queued notifications.
    pub(crate) fn discard(&mut self) -> Result<(), NetlinkError> {
        self.subscription.discard()
    }
}

/// The socket as `rtnetlink` sees it. Sending and receiving only touch the queues.
struct Adapter {
    socket: NetlinkSocket,
    /// The methods of [`AsyncSocket`] take `&self`.
    queues: Mutex<Queues>,
}

#[derive(Default)]
struct Queues {
    outgoing: Vec<u8>,
    incoming: VecDeque<Vec<u8>>,
}

impl Adapter {
    fn queues(&self) -> MutexGuard<'_, Queues> {
        lock(&self.queues)
    }
}

impl AsyncSocket for Adapter {
    fn from_socket(socket: Socket) -> io::Result<Self> {
        Ok(Self { socket: NetlinkSocket::new(socket), queues: Mutex::default() })
    }

    fn socket_ref(&self) -> &Socket {
        &self.socket.socket
    }

    fn poll_send(&self, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.queues().outgoing.extend(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_send_to(&self, cx: &mut Context<'_>, bytes: &[u8], _: &SocketAddr) -> Poll<io::Result<usize>> {
        self.poll_send(cx, bytes)
    }

    fn poll_recv(&self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        self.poll_recv_from(cx, buffer).map_ok(|(length, _)| length)
    }

    fn poll_recv_from(&self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<(usize, SocketAddr)>> {
        self.poll_recv_from_full(cx).map_ok(|(message, kernel)| {
            let length = message.len().min(buffer.len());
            buffer[..length].copy_from_slice(&message[..length]);
            (length, kernel)
        })
    }

    /// No waker is registered, because the owner polls the connection after filling the queue.
    fn poll_recv_from_full(&self, _: &mut Context<'_>) -> Poll<io::Result<(Vec<u8>, SocketAddr)>> {
        self.queues()
            .incoming
            .pop_front()
            .map_or(Poll::Pending, |message| Poll::Ready(Ok((message, SocketAddr::new(0, 0)))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The kernel notices the missing interface only after the dump has begun.
    #[test]
    fn dump_that_fails_halfway_is_an_error_and_not_an_empty_list() {
        let mut socket = RequestSocket::open().unwrap();
        let mut addresses =
            |index| socket.dump("addresses", |handle| handle.address().dump().match_ifindex(index).execute());
        let error = addresses(0x7fff_fff0).unwrap_err();
        assert_eq!(error.errno(), Some(Errno::NODEV), "{error}");
        assert!(!addresses(0).unwrap().is_empty(), "the next one is complete");
    }

    #[test]
    fn dump_with_a_missing_object_is_an_error() {
        let error = RequestSocket::open().unwrap().dump("interfaces", |handle| handle.link().dump().execute().skip(1));
        assert_eq!(error.unwrap_err(), UNDECODABLE);
    }
}
