//! The heartbeat sockets, one per peer and link.
//!
//! Datagrams that wait for an ARP reply from a dead neighbor stay charged to their socket. A shared
//! socket would fill up with them and block the heartbeats to the other peers.

use std::{
    io,
    net::{SocketAddr, UdpSocket},
    os::fd::AsRawFd,
};

use baton_ebpf::wire;
use baton_types::ids::VoterId;

use super::HeartbeatError;

/// The socket that sends to one peer on one link.
///
/// All sockets of a link share one address and port, so any of them may receive from any peer.
#[derive(Debug)]
pub struct PeerSocket {
    pub peer: VoterId,
    /// The index of the backplane link.
    pub link: usize,
    /// The peer's address on that link.
    pub address: SocketAddr,
    /// The socket, bound to this machine's address on that link.
    pub socket: UdpSocket,
}

/// Opens the sockets for all peers. `links` has this machine's address on each link, and `peers`
/// has each peer's addresses in the same order.
pub fn open_sockets(
    links: &[SocketAddr],
    peers: &[(VoterId, Vec<SocketAddr>)],
) -> Result<Vec<PeerSocket>, HeartbeatError> {
    let mut sockets = Vec::new();
    for (peer, addresses) in peers {
        for (link, (local, address)) in links.iter().zip(addresses).enumerate() {
            sockets.push(PeerSocket { peer: *peer, link, address: *address, socket: bind(*local)? });
        }
    }
    Ok(sockets)
}

/// Opens a heartbeat socket with the highest ordinary priority and DSCP CS6. The UDP checksum is
/// disabled, because the BPF programs rewrite the payload. That also keeps the kernel from joining heartbeats
/// with the datagrams of the tunnel.
///
/// The address need not be assigned yet (`IP_FREEBIND`), so a backplane that comes up later is
/// used.
pub fn bind(address: SocketAddr) -> Result<UdpSocket, HeartbeatError> {
    let open = || -> io::Result<UdpSocket> {
        use socket2::{Domain, Protocol, Socket, Type};
        let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
        let on: libc::c_int = 1;
        match address {
            SocketAddr::V4(_) => {
                socket.set_freebind_v4(true)?;
                socket.set_tos_v4(0xc0)?;
                set_option(&socket, libc::SOL_SOCKET, libc::SO_NO_CHECK, on)?;
            }
            SocketAddr::V6(_) => {
                socket.set_only_v6(true)?;
                socket.set_freebind_v6(true)?;
                // UDP_NO_CHECK6_TX and UDP_NO_CHECK6_RX (linux/udp.h).
                set_option(&socket, libc::IPPROTO_UDP, 101, on)?;
                set_option(&socket, libc::IPPROTO_UDP, 102, on)?;
            }
        }
        socket.set_priority(wire::PRIORITY)?;
        // The port is shared by the sockets of all peers, and by the restart helper during a
        // restart.
        socket.set_reuse_port(true)?;
        socket.set_nonblocking(true)?;
        baton_netlink::vrf::enter(&socket, address.ip())?;
        socket.bind(&address.into())?;
        Ok(socket.into())
    };
    open().map_err(|source| HeartbeatError::Bind { address, source })
}

pub(crate) fn set_option(
    socket: &impl AsRawFd,
    level: libc::c_int,
    name: libc::c_int,
    value: libc::c_int,
) -> io::Result<()> {
    // SAFETY: the value outlives the call and its size is given.
    let result = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            level,
            name,
            (&raw const value).cast(),
            size_of::<libc::c_int>() as libc::socklen_t,
        )
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
