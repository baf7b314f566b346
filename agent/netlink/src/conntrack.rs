//! Connections that end behind this machine: in a container, a guest, or another machine, by
//! address translation. No socket here knows them, but the kernel's table of connections does.
//!
//! By ctnetlink: linux/netfilter/nfnetlink.h and nfnetlink_conntrack.h; of the calling thread's
//! network namespace.

use std::{collections::BTreeSet, fs, net::IpAddr};

use netlink_packet_core::Emitable;
use rustix::io::Errno;

use super::{
    error::NetlinkError,
    socket::RequestSocket,
    wire::{attributes, ip},
};

/// NFNL_SUBSYS_CTNETLINK and IPCTNL_MSG_CT_GET.
const GET: u16 = 1 << 8 | 1;
/// struct nfgenmsg: family, version, resource. No family: all of them.
const HEADER: [u8; 4] = [0; 4];
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_PROTOINFO: u16 = 4;
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
/// Of IPv4; those of IPv6 are two higher.
const CTA_IP_SRC: u16 = 1;
const CTA_IP_DST: u16 = 2;
const CTA_PROTO_NUM: u16 = 1;
const CTA_PROTOINFO_TCP: u16 = 1;
const CTA_PROTOINFO_TCP_STATE: u16 = 1;
const IPPROTO_TCP: u8 = 6;
/// TCP_CONNTRACK_SYN_SENT to TCP_CONNTRACK_LAST_ACK (linux/netfilter/nf_conntrack_tcp.h): who is in
/// one of these waits for data.
const ALIVE: std::ops::RangeInclusive<u8> = 1..=6;
/// Without connections there is nothing to ask, and asking would have the kernel load its module.
const COUNT: &str = "/proc/sys/net/netfilter/nf_conntrack_count";

struct All;

impl Emitable for All {
    fn buffer_len(&self) -> usize {
        HEADER.len()
    }

    fn emit(&self, buffer: &mut [u8]) {
        buffer[..HEADER.len()].copy_from_slice(&HEADER);
    }
}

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

/// How many open TCP connections to one of these addresses are translated to another one.
///
/// # Errors
/// As [`each`].
pub fn count_translated(addresses: &BTreeSet<IpAddr>) -> Result<usize, NetlinkError> {
    let mut count = 0;
    for_each(|flow| count += usize::from(flow.translated_address().is_some_and(|vip| addresses.contains(&vip))))?;
    Ok(count)
}

/// Calls `see` with each tracked connection. There are none if the kernel lacks
/// CONFIG_NF_CT_NETLINK.
///
/// # Errors
/// The errors of [`RequestSocket::dump`].
pub fn for_each(mut visit: impl FnMut(&Connection)) -> Result<(), NetlinkError> {
    if fs::read_to_string(COUNT).map_or(true, |count| count.trim() == "0") {
        return Ok(());
    }
    // A list that changed while it was read is as good as any: the caller looks again.
    let read = RequestSocket::open_netfilter()?.dump_each(GET, &All, |_, payload| {
        parse(payload).iter().for_each(&mut visit);
    });
    match read {
        Err(error) if matches!(error.errno(), Some(Errno::INVAL | Errno::OPNOTSUPP | Errno::PERM)) => {
            tracing::debug!(%error, "connections into containers and guests cannot be counted");
            Ok(())
        }
        read => read.map(drop),
    }
}

/// Parses an entry of the table. Returns `None` for a TCP connection that has ended.
fn parse(payload: &[u8]) -> Option<Connection> {
    let of = |bytes, wanted| find(bytes, 0, wanted);
    let opened = find(payload, HEADER.len(), CTA_TUPLE_ORIG)?;
    let answered = find(payload, HEADER.len(), CTA_TUPLE_REPLY)?;
    let is_tcp = of(of(opened, CTA_TUPLE_PROTO)?, CTA_PROTO_NUM)? == [IPPROTO_TCP];
    let state = || of(of(find(payload, HEADER.len(), CTA_PROTOINFO)?, CTA_PROTOINFO_TCP)?, CTA_PROTOINFO_TCP_STATE);
    if is_tcp && !ALIVE.contains(state()?.first()?) {
        return None;
    }
    let address = |tuple, which| {
        let addresses = of(tuple, CTA_TUPLE_IP)?;
        ip(of(addresses, which).or_else(|| of(addresses, which + 2))?)
    };
    let ends = |tuple| Some((address(tuple, CTA_IP_SRC)?, address(tuple, CTA_IP_DST)?));
    Some(Connection { original: ends(opened)?, reply: ends(answered)?, is_tcp })
}

fn find(bytes: &[u8], header: usize, wanted: u16) -> Option<&[u8]> {
    attributes(bytes, header).find(|(kind, _)| *kind == wanted).map(|(_, value)| value)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn to(payload: &[u8]) -> Option<IpAddr> {
        parse(payload)?.translated_address()
    }

    fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.extend(u16::try_from(4 + value.len()).unwrap().to_ne_bytes());
        bytes.extend(kind.to_ne_bytes());
        bytes.extend(value);
        bytes.resize(bytes.len().next_multiple_of(4), 0);
        bytes
    }

    fn tuple(kind: u16, source: [u8; 4], destination: [u8; 4], protocol: u8) -> Vec<u8> {
        let addresses = [attribute(1, &source), attribute(2, &destination)].concat();
        attribute(kind, &[attribute(1, &addresses), attribute(2, &attribute(1, &[protocol]))].concat())
    }

    fn connection(protocol: u8, state: u8, end: [u8; 4]) -> Vec<u8> {
        let (client, vip) = ([192, 0, 2, 9], [192, 0, 2, 1]);
        let state = attribute(4, &attribute(1, &attribute(1, &[state])));
        [HEADER.to_vec(), tuple(1, client, vip, protocol), tuple(2, end, client, protocol), state].concat()
    }

    #[test]
    fn only_open_translated_tcp_connections_count() {
        let vip = Some(IpAddr::from([192, 0, 2, 1]));
        let (inside, here) = ([10, 0, 0, 2], [192, 0, 2, 1]);
        assert_eq!(to(&connection(6, 3, inside)), vip);
        assert_eq!(to(&connection(6, 3, here)), None, "the connection is not translated");
        assert_eq!(to(&connection(6, 7, inside)), None, "TIME_WAIT");
        assert_eq!(to(&connection(17, 3, inside)), None, "UDP is tracked by the flow table");
    }

    proptest! {
        #[test]
        fn any_bytes_are_read(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            to(&bytes);
        }
    }
}
