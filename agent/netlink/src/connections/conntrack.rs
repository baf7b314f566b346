//! Lists tracked connections in the calling thread's network namespace.
//!
//! A connection that is translated to a container, a guest or another machine has no local socket,
//! so only conntrack knows about it.

use std::{
    collections::BTreeSet,
    fs,
    net::{IpAddr, SocketAddr},
    ops::RangeInclusive,
};

use libc::NETLINK_NETFILTER;
use netlink_packet_core_09::{NetlinkSerializable, ParseableParametrized as _};
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
    conntrack::{
        ConntrackAttribute, ConntrackMessage, IPTuple, ProtoInfo, ProtoInfoTCP, ProtoTuple, Protocol, Status, Tuple,
    },
};
use rustix::io::Errno;

use crate::{
    batch::Core09,
    error::{NetlinkError, UNDECODABLE},
    transport::NetlinkSocket,
};

/// TCP_CONNTRACK_SYN_SENT to TCP_CONNTRACK_LAST_ACK (linux/netfilter/nf_conntrack_tcp.h), the states
/// in which an end may still be waiting for data.
const LIVE: RangeInclusive<u8> = 1..=6;
/// This sysctl is checked first, because a request would make the kernel load its conntrack module.
pub(super) const COUNT: &str = "/proc/sys/net/netfilter/nf_conntrack_count";

/// An open TCP connection, or a flow of another protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Connection {
    /// The source and destination of the client's packets as they arrive.
    pub original: (IpAddr, IpAddr),
    /// The source and destination of the server's packets as they arrive.
    pub reply: (IpAddr, IpAddr),
    /// Whether it is a TCP connection.
    pub is_tcp: bool,
}

impl Connection {
    /// The address to which a TCP connection was opened, if it is translated to another one.
    pub fn translated_address(&self) -> Option<IpAddr> {
        (self.is_tcp && self.original.1 != self.reply.0).then_some(self.original.1)
    }
}

/// Counts the open TCP connections to these addresses that are translated to another address.
pub fn count_translated(addresses: &BTreeSet<IpAddr>) -> Result<usize, NetlinkError> {
    let mut count = 0;
    for_each(|flow| count += usize::from(flow.translated_address().is_some_and(|vip| addresses.contains(&vip))))?;
    Ok(count)
}

/// Calls `visit` for each tracked connection. There are none if the kernel lacks
/// CONFIG_NF_CT_NETLINK.
pub fn for_each(mut visit: impl FnMut(&Connection)) -> Result<(), NetlinkError> {
    for_each_entry(|entry| connection(entry).iter().for_each(&mut visit))
}

/// Returns the client and the server of each open TCP connection to these addresses whose destination is
/// not translated.
pub fn untranslated_to(servers: &BTreeSet<IpAddr>) -> Result<Vec<(SocketAddr, SocketAddr)>, NetlinkError> {
    let mut found = Vec::new();
    for_each_entry(|entry| {
        if connection(entry).is_some_and(|it| servers.contains(&it.original.1) && it.translated_address().is_none()) {
            found.extend(entry.iter().find_map(|attribute| match attribute {
                ConntrackAttribute::CtaTupleOrig(tuple) => tcp_ends(tuple),
                _ => None,
            }));
        }
    })?;
    Ok(found)
}

/// Returns the source and destination of a TCP tuple.
pub(super) fn tcp_ends(tuple: &[Tuple]) -> Option<(SocketAddr, SocketAddr)> {
    let (mut source_port, mut destination_port) = (None, None);
    for field in tuple.iter().flat_map(|part| if let Tuple::Proto(fields) = part { &fields[..] } else { &[] }) {
        match field {
            ProtoTuple::Protocol(protocol) if *protocol != Protocol::Tcp => return None,
            ProtoTuple::SourcePort(port) => source_port = Some(*port),
            ProtoTuple::DestinationPort(port) => destination_port = Some(*port),
            _ => {}
        }
    }
    let (source, destination) = addresses(tuple)?;
    Some((SocketAddr::new(source, source_port?), SocketAddr::new(destination, destination_port?)))
}

pub(super) fn for_each_entry(mut visit: impl FnMut(&[ConntrackAttribute])) -> Result<(), NetlinkError> {
    if fs::read_to_string(COUNT).map_or(true, |count| count.trim() == "0") {
        return Ok(());
    }
    match list(&mut visit) {
        Err(error) if matches!(error.errno(), Some(Errno::INVAL | Errno::OPNOTSUPP | Errno::PERM)) => {
            tracing::debug!(%error, "connections into containers and guests cannot be counted");
            Ok(())
        }
        result => result,
    }
}

/// Fails if the machine tracks connections, but cannot list them. This loads no module that is not in use.
pub fn try_list() -> Result<(), NetlinkError> {
    if fs::exists(COUNT).unwrap_or(false) { list(&mut |_| {}) } else { Ok(()) }
}

fn list(visit: &mut dyn FnMut(&[ConntrackAttribute])) -> Result<(), NetlinkError> {
    let header = NetfilterHeader::new(NetfilterProtoFamily::Unspec, 0, 0);
    let request = NetfilterMessage::new(header, ConntrackMessage::Get(Vec::new()));
    let mut result = Ok(());
    // An interrupted dump is acceptable, because callers poll again.
    NetlinkSocket::open(NETLINK_NETFILTER)?.dump(
        NetlinkSerializable::message_type(&request),
        &Core09(&request),
        "tracked connections",
        |kind, payload| match NetfilterMessage::parse_with_param(payload, kind).map(|message| message.inner) {
            Ok(NetfilterMessageInner::Conntrack(ConntrackMessage::New(entry))) => visit(&entry),
            _ => result = Err(UNDECODABLE),
        },
    )?;
    result
}

/// Converts an entry of the table. Returns `None` for a TCP connection that has ended.
fn connection(entry: &[ConntrackAttribute]) -> Option<Connection> {
    let (mut original, mut reply, mut is_tcp, mut is_live) = (None, None, false, false);
    for attribute in entry {
        match attribute {
            ConntrackAttribute::CtaTupleOrig(tuple) => {
                original = addresses(tuple);
                is_tcp = tuple.iter().any(|part| matches!(part, Tuple::Proto(fields) if fields.contains(&ProtoTuple::Protocol(Protocol::Tcp))));
            }
            ConntrackAttribute::CtaTupleReply(tuple) => reply = addresses(tuple),
            // The kernel omits the TCP state while a flowtable has the connection.
            ConntrackAttribute::CtaStatus(status) => is_live |= status.contains(Status::Offload),
            ConntrackAttribute::CtaProtoInfo(info) => {
                let live = |field: &ProtoInfoTCP| matches!(field, ProtoInfoTCP::State(state) if LIVE.contains(state));
                is_live |= info.iter().any(|info| matches!(info, ProtoInfo::TCP(fields) if fields.iter().any(live)));
            }
            _ => {}
        }
    }
    (is_live || !is_tcp).then_some(Connection { original: original?, reply: reply?, is_tcp })
}

/// Returns the source and destination of a tuple.
pub(super) fn addresses(tuple: &[Tuple]) -> Option<(IpAddr, IpAddr)> {
    let (mut source, mut destination) = (None, None);
    for field in tuple.iter().flat_map(|part| if let Tuple::Ip(fields) = part { &fields[..] } else { &[] }) {
        match field {
            IPTuple::SourceAddress(ip) => source = Some(*ip),
            IPTuple::DestinationAddress(ip) => destination = Some(*ip),
            _ => {}
        }
    }
    source.zip(destination)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT: [u8; 4] = [192, 0, 2, 9];
    const VIP: [u8; 4] = [192, 0, 2, 1];

    fn entry(protocol: Protocol, server: [u8; 4], state: ConntrackAttribute) -> [ConntrackAttribute; 3] {
        let tuple = |source: [u8; 4], destination: [u8; 4]| {
            let ips = vec![IPTuple::SourceAddress(source.into()), IPTuple::DestinationAddress(destination.into())];
            let fields =
                vec![ProtoTuple::Protocol(protocol), ProtoTuple::SourcePort(1), ProtoTuple::DestinationPort(1)];
            vec![Tuple::Ip(ips), Tuple::Proto(fields)]
        };
        [
            ConntrackAttribute::CtaTupleOrig(tuple(CLIENT, VIP)),
            ConntrackAttribute::CtaTupleReply(tuple(server, CLIENT)),
            state,
        ]
    }

    fn translated(protocol: Protocol, state: u8, server: [u8; 4]) -> Option<IpAddr> {
        let state = ConntrackAttribute::CtaProtoInfo(vec![ProtoInfo::TCP(vec![ProtoInfoTCP::State(state)])]);
        connection(&entry(protocol, server, state))?.translated_address()
    }

    #[test]
    fn an_offloaded_connection_is_open_without_a_tcp_state() {
        use crate::connections::translations::{Phase, translation};

        let status = ConntrackAttribute::CtaStatus(Status::DstNat | Status::SeenReply | Status::Offload);
        let entry = entry(Protocol::Tcp, [10, 0, 0, 2], status);
        assert_eq!(connection(&entry).and_then(|found| found.translated_address()), Some(VIP.into()));
        assert_eq!(translation(&entry).map(|found| found.phase), Some(Phase::Open));
    }

    #[test]
    fn only_open_translated_tcp_connections_count() {
        let container = [10, 0, 0, 2];
        assert_eq!(translated(Protocol::Tcp, 3, container), Some(VIP.into()));
        assert_eq!(translated(Protocol::Tcp, 3, VIP), None, "the connection is not translated");
        assert_eq!(translated(Protocol::Tcp, 7, container), None, "TIME_WAIT");
        assert_eq!(translated(Protocol::Udp, 3, container), None, "UDP is tracked by the flow table");
    }
}
