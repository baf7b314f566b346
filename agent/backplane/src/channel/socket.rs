//! Creates TCP sockets that are bound to a link's address and tuned for low latency and fast
//! failure detection.

use std::{io, net::SocketAddr};

use baton_ebpf::wire;
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::limits::{CONNECT_INTERVAL, CONNECT_TIMEOUT, HANDSHAKES_MAX, STUCK_TIMEOUT};

fn socket(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), Some(Protocol::TCP))?;
    // The link may be down and its address missing. Bind anyway, so that the link is used once it
    // is up.
    if address.is_ipv4() {
        socket.set_freebind_v4(true)?
    } else {
        socket.set_freebind_v6(true)?
    }
    baton_netlink::vrf::enter(&socket, address.ip())?;
    Ok(socket)
}

/// Listens on one link's address.
pub(super) fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = socket(address)?;
    socket.set_reuse_address(true)?;
    // The kernel sends the SYN-ACK with the listener's priority.
    socket.set_priority(wire::PRIORITY)?;
    socket.bind(&address.into())?;
    socket.listen(HANDSHAKES_MAX as i32)?;
    TcpListener::from_std(socket.into())
}

/// Connects from one link's address to the peer's address on that link.
pub(super) async fn connect(from: SocketAddr, to: SocketAddr) -> io::Result<TcpStream> {
    let mut attempts = tokio::task::JoinSet::new();
    let mut next = tokio::time::interval(CONNECT_INTERVAL);
    let first_result = async {
        loop {
            tokio::select! {
                Some(result) = attempts.join_next() => return result?,
                _ = next.tick() => drop(attempts.spawn(connect_once(from, to))),
            }
        }
    };
    tokio::time::timeout(CONNECT_TIMEOUT, first_result).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

async fn connect_once(from: SocketAddr, to: SocketAddr) -> io::Result<TcpStream> {
    let socket = socket(from)?;
    socket.set_priority(wire::PRIORITY)?;
    socket.bind(&SocketAddr::new(from.ip(), 0).into())?;
    let stream = TcpSocket::from_std_stream(socket.into()).connect(to).await?;
    set_options(&SockRef::from(&stream))?;
    Ok(stream)
}

/// Sets the options of an outgoing or accepted connection.
pub(super) fn set_options(socket: &SockRef<'_>) -> io::Result<()> {
    socket.set_tcp_nodelay(true)?;
    socket.set_priority(wire::PRIORITY)?;
    // Unacknowledged data closes the connection quickly, and keepalives probe an idle one.
    socket.set_tcp_user_timeout(Some(STUCK_TIMEOUT))?;
    let second = std::time::Duration::from_secs(1);
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(second).with_interval(second).with_retries(2))
}
