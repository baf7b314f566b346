//! Counts and resets TCP connections by address, using sock_diag(7).

use std::{
    collections::{BTreeSet, HashMap},
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use libc::NETLINK_SOCK_DIAG;
use netlink_packet_core::NLM_F_ACK;
use netlink_packet_core_09::Parseable as _;
use netlink_packet_sock_diag::{
    constants::{
        AF_INET, AF_INET6, IPPROTO_TCP, SOCK_DESTROY, SOCK_DIAG_BY_FAMILY, TCP_ESTABLISHED, TCP_SYN_RECV, TCP_SYN_SENT,
    },
    inet::{ExtensionFlags, InetRequest, InetResponseHeader, SocketId, StateFlags},
};
use rustix::io::Errno;

use crate::{
    NetlinkError,
    batch::{Batch, Core09},
    error::UNDECODABLE,
    transport::{NetlinkSocket, wire},
};

/// The states in which an end of the connection may still be waiting for data.
const LIVE: StateFlags =
    StateFlags::all().difference(StateFlags::TIME_WAIT.union(StateFlags::CLOSE).union(StateFlags::LISTEN));
/// The number of sockets that are reset per batch.
const RESET_MAX: usize = 512;
/// The size of `struct inet_diag_msg`.
const HEADER_BYTES: usize = 72;
const INET_DIAG_INFO: u16 = 2;
/// The offsets of fields in `struct tcp_info`.
const RETRANSMITS: usize = 2;
const UNACKED: usize = 24;
const LAST_DATA_SENT: usize = 44;
const SEGMENTS_IN: usize = 140;
const INET_DIAG_SOCKOPT: u16 = 22;
/// The bits `freebind` and `transparent` of that attribute, in either bit order.
const FOREIGN_BIND: u8 = 0b0010_0100;

/// The TCP sockets of one network namespace.
#[derive(Debug)]
pub struct TcpSockets(NetlinkSocket);

/// An established connection that a process has open.
#[derive(Clone, Copy, Debug)]
pub struct OpenConnection {
    pub local: IpAddr,
    pub remote: IpAddr,
    pub inode: u32,
    pub has_unread_data: bool,
    /// The time since it last sent data, or since it was opened.
    pub silent_for: Duration,
    pub replies: Replies,
}

/// What has become of the data that a connection has sent.
#[derive(Clone, Copy, Debug, Default)]
pub struct Replies {
    pub are_acknowledged: bool,
    /// How often in a row the oldest segment has timed out.
    pub timeouts: u8,
    /// The segments from the other end. Unlike the kernel's timestamps, this includes repeated ones.
    pub segments_in: u32,
}

/// A socket as listed by the kernel. IPv4-mapped addresses are converted to IPv4, except in `id`.
#[derive(Clone, Debug)]
struct SocketEntry {
    family: u8,
    state: u8,
    id: SocketId,
    local: SocketAddr,
    remote: SocketAddr,
    /// Whether an option lets the socket use a foreign address. Linux reports this since 5.10.
    binds_freely: Option<bool>,
}

impl SocketEntry {
    fn is_connecting(&self) -> bool {
        matches!(self.state, TCP_SYN_SENT | TCP_SYN_RECV)
    }

    fn may_be_transparent(&self) -> bool {
        !self.is_connecting() && self.binds_freely.unwrap_or(self.state == TCP_ESTABLISHED)
    }
}

impl TcpSockets {
    /// Opens a sock_diag socket in the calling thread's network namespace. A kernel without
    /// INET_DIAG refuses the first request.
    pub fn open() -> Result<Self, NetlinkError> {
        NetlinkSocket::open(NETLINK_SOCK_DIAG).map(Self)
    }

    /// Counts the TCP connections of each local address, including those that are opening or closing.
    pub fn count_by_address(&mut self) -> Result<HashMap<IpAddr, usize>, NetlinkError> {
        let mut counts = HashMap::new();
        self.for_each(|socket| *counts.entry(socket.local.ip()).or_default() += 1)?;
        Ok(counts)
    }

    /// Calls `visit` with the local and the remote address of each connection that has completed its
    /// handshake and is not closed.
    pub fn for_each_established(&mut self, mut visit: impl FnMut(SocketAddr, SocketAddr)) -> Result<(), NetlinkError> {
        self.for_each(|socket| {
            if !socket.is_connecting() {
                visit(socket.local, socket.remote);
            }
        })
    }

    /// Visits the established connections, except those that wait in a listen queue.
    pub fn for_each_open(&mut self, mut visit: impl FnMut(OpenConnection)) -> Result<(), NetlinkError> {
        for family in [AF_INET, AF_INET6] {
            let request = InetRequest {
                extensions: ExtensionFlags::INFO,
                ..request(family, StateFlags::ESTABLISHED, SocketId::new_v4())
            };
            self.0.dump(SOCK_DIAG_BY_FAMILY, &Core09(&request), "TCP sockets", |_, payload| {
                parse_open(payload).into_iter().for_each(&mut visit);
            })?;
        }
        Ok(())
    }

    /// Visits the connections that may belong to a transparent proxy. A foreign local address alone does not
    /// show that, because a socket outlives the removal of its address.
    pub fn for_each_transparent(&mut self, mut visit: impl FnMut(SocketAddr, SocketAddr)) -> Result<(), NetlinkError> {
        self.for_each(|socket| {
            if socket.may_be_transparent() {
                visit(socket.local, socket.remote);
            }
        })
    }

    /// Returns whether a connection has a live socket, without listing all sockets. A socket that is
    /// bound to an interface is found only if `ifindex` is that interface.
    pub fn is_connected(&mut self, local: SocketAddr, remote: SocketAddr, ifindex: u32) -> Result<bool, NetlinkError> {
        let id = SocketId {
            source_port: local.port(),
            destination_port: remote.port(),
            source_address: local.ip(),
            destination_address: remote.ip(),
            interface_id: ifindex,
            // INET_DIAG_NOCOOKIE.
            cookie: [0xff; 8],
        };
        let family = if local.is_ipv4() { AF_INET } else { AF_INET6 };
        match self.0.get(SOCK_DIAG_BY_FAMILY, &Core09(&request(family, LIVE, id)), "a TCP socket") {
            // The kernel may return the listening socket, or one in TIME_WAIT.
            Ok(payload) => Ok(LIVE.bits() >> (parse(&payload).ok_or(UNDECODABLE)?.state & 31) & 1 != 0),
            Err(error) if error.errno() == Some(Errno::NOENT) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns those of `addresses` that are the local address of a connection.
    pub fn in_use(&mut self, addresses: &BTreeSet<IpAddr>) -> Result<BTreeSet<IpAddr>, NetlinkError> {
        let mut found = BTreeSet::new();
        self.for_each(|socket| found.extend(addresses.get(&socket.local.ip())))?;
        Ok(found)
    }

    /// Returns those of `addresses` that are the remote address of a connection.
    pub fn connected_to(&mut self, addresses: &BTreeSet<IpAddr>) -> Result<BTreeSet<IpAddr>, NetlinkError> {
        let mut found = BTreeSet::new();
        self.for_each(|socket| found.extend(addresses.get(&socket.remote.ip())))?;
        Ok(found)
    }

    /// Resets the established connections to these addresses whose server side is not on this
    /// machine, unless `confirm` returns false. Returns their number.
    pub fn reset_without_server(
        &mut self,
        addresses: &BTreeSet<IpAddr>,
        confirm: impl FnOnce() -> bool,
    ) -> Result<usize, NetlinkError> {
        let mut clients = Vec::new();
        self.for_each(|socket| {
            let is_client = addresses.contains(&socket.remote.ip()) && !addresses.contains(&socket.local.ip());
            clients.extend((is_client && socket.state == TCP_ESTABLISHED).then_some(socket));
        })?;
        if clients.is_empty() {
            return Ok(0);
        }
        // List the sockets again, because the first dump may have missed the server side of a new
        // connection.
        let mut served = BTreeSet::new();
        self.for_each(|socket| {
            served.extend(addresses.contains(&socket.local.ip()).then_some((socket.remote, socket.local)))
        })?;
        clients.retain(|client| !served.contains(&(client.local, client.remote)));
        if clients.is_empty() || !confirm() { Ok(0) } else { self.destroy(&clients) }
    }

    /// Resets the connections with one of these local addresses, which notifies their clients
    /// immediately. Returns their number. Sockets that close in the meantime are skipped.
    pub fn reset(&mut self, addresses: &BTreeSet<IpAddr>) -> Result<usize, NetlinkError> {
        self.reset_if(addresses, || true)
    }

    /// Like [`Self::reset`], but does nothing if `confirm` returns false after the sockets have
    /// been listed. Connections opened after the listing are never reset.
    pub fn reset_if(
        &mut self,
        addresses: &BTreeSet<IpAddr>,
        confirm: impl FnOnce() -> bool,
    ) -> Result<usize, NetlinkError> {
        let mut found = Vec::new();
        self.for_each(|socket| found.extend(addresses.contains(&socket.local.ip()).then_some(socket)))?;
        if found.is_empty() || !confirm() { Ok(0) } else { self.destroy(&found) }
    }

    /// Lists the sockets that are in no state, which is quick even on a busy machine.
    pub fn try_list(&mut self) -> Result<(), NetlinkError> {
        let nothing = request(AF_INET, StateFlags::empty(), SocketId::new_v4());
        self.0.dump(SOCK_DIAG_BY_FAMILY, &Core09(&nothing), "TCP sockets", |_, _| {}).map(drop)
    }

    /// Destroys a socket that it opens for this purpose.
    pub fn try_reset(&mut self) -> Result<(), NetlinkError> {
        let failed = || crate::error::setup_error("a test socket");
        let listener = std::net::TcpListener::bind((std::net::Ipv4Addr::LOCALHOST, 0)).map_err(failed())?;
        let local = listener.local_addr().map_err(failed())?;
        let id =
            SocketId { source_port: local.port(), source_address: local.ip(), cookie: [0xff; 8], ..SocketId::new_v4() };
        self.destroy(&[SocketEntry { family: AF_INET, state: 0, id, local, remote: local, binds_freely: None }])
            .map(drop)
    }

    fn destroy(&mut self, found: &[SocketEntry]) -> Result<usize, NetlinkError> {
        let mut reset = 0;
        for some in found.chunks(RESET_MAX) {
            let mut batch = Batch::new();
            for SocketEntry { family, id, .. } in some {
                batch.push(SOCK_DESTROY, NLM_F_ACK, &Core09(&request(*family, StateFlags::empty(), id.clone())), 0);
            }
            reset += some.len();
            let mut refused = None;
            self.0.transact(&mut batch, 0..some.len(), |_, errno, _| {
                reset -= 1;
                if errno != Errno::NOENT {
                    refused = Some(errno);
                }
            })?;
            if let Some(errno) = refused {
                return Err(NetlinkError::Refused {
                    action: "reset",
                    object: "TCP sockets".to_owned(),
                    errno,
                    detail: "the kernel needs CONFIG_INET_DIAG_DESTROY".to_owned(),
                });
            }
        }
        Ok(reset)
    }

    /// Returns the addresses on which sockets listen.
    pub fn listeners(&mut self) -> Result<BTreeSet<SocketAddr>, NetlinkError> {
        let mut found = BTreeSet::new();
        self.for_each_in(StateFlags::LISTEN, |socket| found.extend([socket.local]))?;
        Ok(found)
    }

    fn for_each(&mut self, visit: impl FnMut(SocketEntry)) -> Result<(), NetlinkError> {
        self.for_each_in(LIVE, visit)
    }

    fn for_each_in(&mut self, states: StateFlags, mut visit: impl FnMut(SocketEntry)) -> Result<(), NetlinkError> {
        for family in [AF_INET, AF_INET6] {
            // An interrupted dump is acceptable, because callers poll again.
            self.0.dump(
                SOCK_DIAG_BY_FAMILY,
                &Core09(&request(family, states.clone(), SocketId::new_v4())),
                "TCP sockets",
                |_, payload| {
                    parse(payload).into_iter().for_each(&mut visit);
                },
            )?;
        }
        Ok(())
    }
}

fn request(family: u8, states: StateFlags, socket_id: SocketId) -> InetRequest {
    InetRequest { family, protocol: IPPROTO_TCP, extensions: ExtensionFlags::empty(), states, socket_id }
}

/// Decodes without allocating, because a dump may list hundreds of thousands of sockets.
fn parse(payload: &[u8]) -> Option<SocketEntry> {
    let InetResponseHeader { family, state, socket_id: id, .. } = InetResponseHeader::parse(payload).ok()?;
    let local = SocketAddr::new(id.source_address.to_canonical(), id.source_port);
    let remote = SocketAddr::new(id.destination_address.to_canonical(), id.destination_port);
    let options = wire::attribute(payload, HEADER_BYTES, INET_DIAG_SOCKOPT);
    let binds_freely = options.and_then(|bytes| bytes.first()).map(|bits| bits & FOREIGN_BIND != 0);
    Some(SocketEntry { family, state, id, local, remote, binds_freely })
}

fn parse_open(payload: &[u8]) -> Option<OpenConnection> {
    let InetResponseHeader { socket_id, inode, recv_queue, .. } = InetResponseHeader::parse(payload).ok()?;
    // A connection in the listen queue has no inode.
    if inode == 0 {
        return None;
    }
    let info = wire::attribute(payload, HEADER_BYTES, INET_DIAG_INFO)?;
    let field = |offset: usize| Some(u32::from_ne_bytes(*info.get(offset..)?.first_chunk()?));
    Some(OpenConnection {
        local: socket_id.source_address.to_canonical(),
        remote: socket_id.destination_address.to_canonical(),
        inode,
        has_unread_data: recv_queue > 0,
        silent_for: Duration::from_millis(field(LAST_DATA_SENT)?.into()),
        replies: Replies {
            are_acknowledged: field(UNACKED)? == 0,
            timeouts: *info.get(RETRANSMITS)?,
            segments_in: field(SEGMENTS_IN)?,
        },
    })
}

#[cfg(test)]
mod tests {
    use std::{
        io::Read as _,
        net::{TcpListener, TcpStream},
    };

    use super::*;

    /// The test uses loopback addresses that no other test uses.
    #[test]
    fn connections_are_counted_by_address_and_reset() {
        let here: BTreeSet<IpAddr> = [[127, 83, 17, 9].into()].into();
        let mut sockets = TcpSockets::open().unwrap();
        let count = |sockets: &mut TcpSockets| -> usize {
            let counts = sockets.count_by_address().unwrap();
            counts.iter().filter(|(ip, _)| BTreeSet::contains(&here, *ip)).map(|(_, count)| count).sum()
        };
        assert_eq!(count(&mut sockets), 0);
        let listener = TcpListener::bind("127.83.17.9:0").unwrap();
        let mut clients: Vec<_> = (0..3).map(|_| TcpStream::connect(listener.local_addr().unwrap()).unwrap()).collect();
        let _accepted: Vec<_> = (0..3).map(|_| listener.accept().unwrap()).collect();
        assert_eq!(count(&mut sockets), 3, "the listener is not counted");
        assert_eq!(sockets.count_by_address().unwrap().get(&IpAddr::from([127, 83, 17, 8])), None);
        assert_eq!(sockets.connected_to(&here).unwrap(), here);
        assert_eq!(sockets.reset_without_server(&here, || true).unwrap(), 0);
        assert_eq!(sockets.reset(&here).unwrap(), 3);
        for client in &mut clients {
            let error = client.read(&mut [0; 1]).unwrap_err();
            assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
        }
        assert_eq!(count(&mut sockets), 0);
    }

    #[test]
    fn truncated_messages_are_rejected() {
        assert!((0..52).all(|length| parse(&vec![2; length]).is_none()));
    }

    #[test]
    fn an_attempt_to_connect_does_not_show_a_proxy() {
        let local = SocketAddr::from(([192, 0, 2, 1], 1));
        let id = SocketId::new_v4();
        let mut socket =
            SocketEntry { family: AF_INET, state: TCP_SYN_SENT, id, local, remote: local, binds_freely: Some(true) };
        assert!(!socket.may_be_transparent());
        socket.state = TCP_ESTABLISHED;
        assert!(socket.may_be_transparent());
    }
}
