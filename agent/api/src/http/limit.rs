//! Limits the number and the lifetime of unauthenticated connections.

use std::{
    future::Future as _,
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll},
    time::Duration,
};

use axum::serve::Listener;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::oneshot,
    time::{Instant, Sleep, sleep},
};

/// A listener that limits the number of concurrent connections and closes each after a fixed time.
///
/// At the limit, a new connection evicts the one that has been idle the longest. Idle connections
/// therefore cannot lock out other clients.
pub(super) struct LimitedListener<L> {
    listener: L,
    connections: usize,
    lifetime: Duration,
    opened: Instant,
    slots: Vec<ConnectionSlot>,
}

/// The listener's record of a connection, which may have been closed since.
struct ConnectionSlot {
    /// The time of the last read or write, in milliseconds since the listener was opened.
    last_active_ms: Arc<AtomicU64>,
    /// Closes the connection when dropped.
    evict: oneshot::Sender<()>,
}

impl<L> LimitedListener<L> {
    /// Allows at most `connections` concurrent connections, each for at most `lifetime`.
    pub fn new(listener: L, connections: usize, lifetime: Duration) -> Self {
        Self { listener, connections, lifetime, opened: Instant::now(), slots: Vec::new() }
    }

    fn evict_if_full(&mut self) {
        self.slots.retain(|slot| !slot.evict.is_closed());
        if self.slots.len() >= self.connections {
            let idle = self.slots.iter().enumerate().min_by_key(|(_, slot)| slot.last_active_ms.load(Relaxed));
            if let Some((number, _)) = idle {
                self.slots.remove(number);
            }
        }
    }
}

impl<L: Listener> Listener for LimitedListener<L> {
    type Io = LimitedConnection<L::Io>;
    type Addr = L::Addr;

    async fn accept(&mut self) -> (Self::Io, Self::Addr) {
        let (io, address) = self.listener.accept().await;
        self.evict_if_full();
        let (end, ended) = oneshot::channel();
        let active = Arc::new(AtomicU64::default());
        self.slots.push(ConnectionSlot { last_active_ms: Arc::clone(&active), evict: end });
        let timed = LimitedConnection {
            io,
            lifetime: Box::pin(sleep(self.lifetime)),
            evicted: ended,
            opened: self.opened,
            last_active_ms: active,
        };
        timed.touch();
        (timed, address)
    }

    fn local_addr(&self) -> io::Result<Self::Addr> {
        self.listener.local_addr()
    }
}

/// A connection that fails with `TimedOut` once its lifetime has expired or it has been evicted.
pub(super) struct LimitedConnection<T> {
    io: T,
    lifetime: Pin<Box<Sleep>>,
    evicted: oneshot::Receiver<()>,
    opened: Instant,
    last_active_ms: Arc<AtomicU64>,
}

impl<T> LimitedConnection<T> {
    fn touch(&self) {
        self.last_active_ms.store(self.opened.elapsed().as_millis().try_into().unwrap_or(u64::MAX), Relaxed);
    }

    fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let expired = self.lifetime.as_mut().poll(cx).is_ready() || Pin::new(&mut self.evicted).poll(cx).is_ready();
        if expired { Err(io::ErrorKind::TimedOut.into()) } else { Ok(()) }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for LimitedConnection<T> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.check(cx)?;
        let read = Pin::new(&mut self.io).poll_read(cx, buf);
        if read.is_ready() {
            self.touch();
        }
        read
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for LimitedConnection<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.check(cx)?;
        let written = Pin::new(&mut self.io).poll_write(cx, buf);
        if written.is_ready() {
            self.touch();
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check(cx)?;
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use axum::{Router, routing::get};
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::{TcpListener, TcpStream},
        time::timeout,
    };

    use super::*;

    const TEST_TIMEOUT: Duration = Duration::from_secs(30);

    #[tokio::test]
    async fn idle_clients_do_not_block_new_ones() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let routes = Router::new().route("/", get(|| async { "here" }));
        // The lifetime exceeds the duration of the test, so only eviction closes connections.
        let limited = LimitedListener::new(listener, 4, TEST_TIMEOUT * 10);
        tokio::spawn(async move { axum::serve(limited, routes).await });
        let mut idle = Vec::new();
        for _ in 0..12 {
            idle.push(TcpStream::connect(address).await.unwrap());
        }
        let mut next = TcpStream::connect(address).await.unwrap();
        next.write_all(b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").await.unwrap();
        let mut answer = String::new();
        timeout(TEST_TIMEOUT, next.read_to_string(&mut answer)).await.unwrap().unwrap();
        assert!(answer.ends_with("here"), "{answer}");
        // The first idle client was evicted. Either a close or a reset is acceptable.
        drop(timeout(TEST_TIMEOUT, idle[0].read(&mut [0])).await.unwrap());
    }

    #[tokio::test]
    async fn idle_client_is_closed_after_its_lifetime() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let routes = Router::new().route("/", get(|| async { "here" }));
        let limited = LimitedListener::new(listener, 1, Duration::from_millis(200));
        tokio::spawn(async move { axum::serve(limited, routes).await });

        // The client takes the only slot and sends an incomplete request.
        let mut idle = TcpStream::connect(address).await.unwrap();
        idle.write_all(b"GE").await.unwrap();
        let mut rest = Vec::new();
        // Either a close or a reset is acceptable.
        drop(timeout(TEST_TIMEOUT, idle.read_to_end(&mut rest)).await.unwrap());
    }
}
