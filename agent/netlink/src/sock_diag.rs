//! Counts and resets TCP connections by address, using sock_diag(7).

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
};

use netlink_packet_core::{Emitable, NLM_F_ACK};
use rustix::io::Errno;

use super::{batch::Batch, error::NetlinkError, socket::RequestSocket};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const SOCK_DESTROY: u16 = 21;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const IPPROTO_TCP: u8 = 6;
/// struct inet_diag_sockid: ports, addresses, interface, cookie.
const ID_LEN: usize = 48;
/// struct inet_diag_req_v2.
const REQUEST_LEN: usize = 8 + ID_LEN;
/// Bits are `1 << state` (net/tcp_states.h): all but TIME_WAIT (6), CLOSE (7) and LISTEN (10), in which nobody waits for data.
const ALIVE: u32 = 0x1fff & !(1 << 6 | 1 << 7 | 1 << 10 | 1);
/// TCP_ESTABLISHED.
const ESTABLISHED: u8 = 1;
/// How many sockets are reset at a time.
const RESET_MAX: usize = 512;

/// The TCP sockets of one network namespace.
#[derive(Debug)]
pub struct TcpSockets(RequestSocket);

/// A socket as listed by the kernel. IPv4-mapped addresses are converted to IPv4.
#[derive(Clone, Copy, Debug)]
struct SocketEntry {
    family: u8,
    state: u8,
    id: [u8; ID_LEN],
    local: SocketAddr,
    remote: SocketAddr,
}

/// A request of sock_diag(7).
struct Request([u8; REQUEST_LEN]);

impl Request {
    fn new(family: u8, states: u32, id: &[u8]) -> Self {
        let mut bytes = [0; REQUEST_LEN];
        bytes[0] = family;
        bytes[1] = IPPROTO_TCP;
        bytes[4..8].copy_from_slice(&states.to_ne_bytes());
        bytes[8..8 + id.len()].copy_from_slice(id);
        Self(bytes)
    }
}

impl Emitable for Request {
    fn buffer_len(&self) -> usize {
        REQUEST_LEN
    }

    fn emit(&self, buffer: &mut [u8]) {
        buffer[..REQUEST_LEN].copy_from_slice(&self.0);
    }
}

impl TcpSockets {
    /// Opens a sock_diag socket in the calling thread's network namespace. A kernel without
    /// INET_DIAG refuses the first request.
    pub fn open() -> Result<Self, NetlinkError> {
        RequestSocket::open_diagnostics().map(Self)
    }

    /// Counts the TCP connections with one of these local addresses, including those that are
    /// opening or closing.
    pub fn count_connections(&mut self, addresses: &BTreeSet<IpAddr>) -> Result<usize, NetlinkError> {
        let mut count = 0;
        self.for_each(|socket| count += usize::from(addresses.contains(&socket.local.ip())))?;
        Ok(count)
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
            clients.extend((is_client && socket.state == ESTABLISHED).then_some(socket));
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

    fn destroy(&mut self, found: &[SocketEntry]) -> Result<usize, NetlinkError> {
        let mut reset = 0;
        for some in found.chunks(RESET_MAX) {
            let mut batch = Batch::new();
            for SocketEntry { family, id, .. } in some {
                batch.push(SOCK_DESTROY, NLM_F_ACK, &Request::new(*family, 0, id), 0);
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

    /// Calls `visit` for each live socket.
    fn for_each(&mut self, mut visit: impl FnMut(SocketEntry)) -> Result<(), NetlinkError> {
        for family in [AF_INET, AF_INET6] {
            // An interrupted dump is acceptable, because callers poll again.
            self.0.dump_each(SOCK_DIAG_BY_FAMILY, &Request::new(family, ALIVE, &[]), |_, payload| {
                parse(payload).into_iter().for_each(&mut visit);
            })?;
        }
        Ok(())
    }
}

/// Parses an inet_diag_msg.
fn parse(payload: &[u8]) -> Option<SocketEntry> {
    let (family, state) = (*payload.first()?, *payload.get(1)?);
    let id: [u8; ID_LEN] = payload.get(4..4 + ID_LEN)?.try_into().ok()?;
    let end = |port: usize, at: usize| {
        let bytes: [u8; 16] = id.get(at..at + 16)?.try_into().ok()?;
        let address = match family {
            AF_INET => IpAddr::from([bytes[0], bytes[1], bytes[2], bytes[3]]),
            AF_INET6 => IpAddr::from(bytes).to_canonical(),
            _ => return None,
        };
        Some(SocketAddr::new(address, u16::from_be_bytes([id[port], id[port + 1]])))
    };
    Some(SocketEntry { family, state, id, local: end(0, 4)?, remote: end(2, 20)? })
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
        assert_eq!(sockets.count_connections(&here).unwrap(), 0);
        let listener = TcpListener::bind("127.83.17.9:0").unwrap();
        let mut clients: Vec<_> = (0..3).map(|_| TcpStream::connect(listener.local_addr().unwrap()).unwrap()).collect();
        let _accepted: Vec<_> = (0..3).map(|_| listener.accept().unwrap()).collect();
        assert_eq!(sockets.count_connections(&here).unwrap(), 3, "the listener is not counted");
        assert_eq!(sockets.count_connections(&["127.83.17.8".parse().unwrap()].into()).unwrap(), 0);
        assert_eq!(sockets.connected_to(&here).unwrap(), here);
        assert_eq!(sockets.reset_without_server(&here, || true).unwrap(), 0);
        assert_eq!(sockets.reset(&here).unwrap(), 3);
        for client in &mut clients {
            let error = client.read(&mut [0; 1]).unwrap_err();
            assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
        }
        assert_eq!(sockets.count_connections(&here).unwrap(), 0);
    }

    #[test]
    fn short_answers_are_no_sockets() {
        assert!((0..52).all(|length| parse(&vec![2; length]).is_none()));
    }
}
