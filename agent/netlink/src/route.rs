//! Routes: the kinds that a group needs.

use std::net::IpAddr;

use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::{
    AddressFamily,
    route::{RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType},
};
use rustix::io::Errno;

use super::{batch::Batch, error::NetlinkError, socket::RequestSocket, wire};

pub(super) const RTM_NEWROUTE: u16 = 24;
pub(super) const RTM_DELROUTE: u16 = 25;
const RTM_GETROUTE: u16 = 26;
/// The length of `struct rtmsg`, and `RTA_GATEWAY` (linux/rtnetlink.h).
const HEADER_LEN: usize = 12;
const RTA_OIF: u16 = 4;
const RTA_GATEWAY: u16 = 5;
/// RT_TABLE_MAIN.
pub const TABLE_MAIN: u32 = 254;
/// RT_TABLE_LOCAL.
pub const TABLE_LOCAL: u32 = 255;
/// IP6_RT_PRIO_USER: what the kernel gives an IPv6 route without a metric; said explicitly, so that a delete matches.
const METRIC_IPV6_DEFAULT: u32 = 1024;

/// The metric of a group's IPv6 route that has none. With an equal metric, the kernel would balance between it and the node's own route.
const METRIC_IPV6_GROUP: u32 = 1;

/// The origin that routes of groups carry (rtm_protocol): free in linux/rtnetlink.h, so that a delete never meets a route of
/// somebody else. Routing daemons leave routes of unknown origin alone.
pub(super) const ORIGIN: u8 = 211;
/// RT_SCOPE_NOWHERE: in a delete, whatever the scope.
const ANY_SCOPE: RouteScope = RouteScope::NoWhere;

/// What becomes of packets that a route matches (RTN_*).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    /// They are sent.
    #[default]
    Unicast,
    /// They are this machine's.
    Local,
    /// They are dropped without a word.
    Blackhole,
    /// They are answered by "host unreachable".
    Unreachable,
    /// They are answered by "prohibited".
    Prohibit,
}

/// A route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// Where to.
    pub destination: IpAddr,
    /// Prefix length in bits.
    pub prefix: u8,
    /// The next hop; none for what is on the link.
    pub gateway: Option<IpAddr>,
    /// The outgoing device's ifindex.
    pub index: Option<u32>,
    /// Preferred source.
    pub source: Option<IpAddr>,
    /// Metric.
    pub metric: Option<u32>,
    /// Table.
    pub table: u32,
    /// What becomes of the packets.
    pub kind: Kind,
    /// Whether the gateway counts as a neighbour though no route says so (RTNH_F_ONLINK).
    pub onlink: bool,
}

impl Route {
    /// A route to a destination in the main table.
    pub fn to(destination: IpAddr, prefix: u8) -> Self {
        Self {
            destination,
            prefix,
            gateway: None,
            index: None,
            source: None,
            metric: None,
            table: TABLE_MAIN,
            kind: Kind::Unicast,
            onlink: false,
        }
    }

    /// The local route of one address: packets to it are accepted.
    pub fn local(address: IpAddr, index: u32) -> Self {
        let v4 = address.is_ipv4();
        Self {
            index: Some(index),
            metric: (!v4).then_some(METRIC_IPV6_DEFAULT),
            table: TABLE_LOCAL,
            kind: Kind::Local,
            ..Self::to(address, if v4 { 32 } else { 128 })
        }
    }

    /// Name and place, for texts.
    pub fn describe(&self) -> String {
        let via = self.gateway.map(|g| format!(" via {g}")).unwrap_or_default();
        let device = self.index.map(|i| format!(" on interface {i}")).unwrap_or_default();
        format!("route to {}/{}{via}{device} in table {}", self.destination, self.prefix, self.table)
    }

    pub(super) fn message(&self) -> RouteMessage {
        let mut message = RouteMessage::default();
        message.header = RouteHeader {
            address_family: if self.destination.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 },
            destination_prefix_length: self.prefix,
            // Tables above 255 go by attribute only (RTA_TABLE); the header's field is then RT_TABLE_UNSPEC.
            table: u8::try_from(self.table).unwrap_or(RouteHeader::RT_TABLE_UNSPEC),
            protocol: RouteProtocol::Static,
            scope: match (self.kind, self.gateway) {
                (Kind::Local, _) => RouteScope::Host,
                (Kind::Unicast, None) => RouteScope::Link,
                _ => RouteScope::Universe,
            },
            kind: match self.kind {
                Kind::Unicast => RouteType::Unicast,
                Kind::Local => RouteType::Local,
                Kind::Blackhole => RouteType::BlackHole,
                Kind::Unreachable => RouteType::Unreachable,
                Kind::Prohibit => RouteType::Prohibit,
            },
            flags: if self.onlink { RouteFlags::Onlink } else { RouteFlags::empty() },
            ..RouteHeader::default()
        };
        let attributes = &mut message.attributes;
        attributes.push(RouteAttribute::Destination(self.destination.into()));
        attributes.push(RouteAttribute::Table(self.table));
        attributes.extend(self.gateway.map(|g| RouteAttribute::Gateway(g.into())));
        attributes.extend(self.index.map(RouteAttribute::Oif));
        attributes.extend(self.source.map(|s| RouteAttribute::PrefSource(s.into())));
        attributes.extend(self.metric.map(RouteAttribute::Priority));
        message
    }

    /// The requests that put a group's route in place, whatever form of it is there: away with the old, and in with the new.
    pub fn push_place(&self, batch: &mut Batch, tag: usize) {
        self.push_remove(batch, tag);
        self.push_restore(batch, tag);
    }

    /// The request that adds a group's route unless it is there (EEXIST). The node's own route to the same destination stays, behind it.
    pub fn push_restore(&self, batch: &mut Batch, tag: usize) {
        // IPv4 prepends to routes of the same metric. IPv6 would merge with them.
        let flags = if self.destination.is_ipv4() { NLM_F_CREATE } else { NLM_F_CREATE | NLM_F_EXCL };
        batch.push(RTM_NEWROUTE, flags, &self.of_a_group(METRIC_IPV6_GROUP), tag);
    }

    /// The requests that remove a group's route, with whatever preferred source it has.
    pub fn push_remove(&self, batch: &mut Batch, tag: usize) {
        // Earlier versions used the kernel's default metric.
        let earlier = (self.destination.is_ipv6() && self.metric.is_none()).then_some(METRIC_IPV6_DEFAULT);
        for metric in [METRIC_IPV6_GROUP].into_iter().chain(earlier) {
            let mut message = Self { source: None, ..self.clone() }.of_a_group(metric);
            message.header.scope = ANY_SCOPE;
            batch.push(RTM_DELROUTE, 0, &message, tag);
        }
    }

    fn of_a_group(&self, default_ipv6_metric: u32) -> RouteMessage {
        let metric = self.metric.or(self.destination.is_ipv6().then_some(default_ipv6_metric));
        let mut message = Self { metric, ..self.clone() }.message();
        message.header.protocol = RouteProtocol::Other(ORIGIN);
        message
    }

    /// Adds or removes the route as a group's. It is no error if it is there already, or is not there.
    ///
    /// # Errors
    /// [`NetlinkError::Refused`], or a transport error.
    pub fn set_for_group(&self, socket: &mut RequestSocket, present: bool) -> Result<(), NetlinkError> {
        let mut batch = Batch::new();
        if present {
            self.push_restore(&mut batch, 0);
            single(socket, &mut batch, "add", &[Errno::EXIST], || self.describe())
        } else {
            self.push_remove(&mut batch, 0);
            single(socket, &mut batch, "delete", &[Errno::SRCH, Errno::NOENT, Errno::NODEV], || self.describe())
        }
    }

    /// Add the route; one that is there already is success.
    ///
    /// # Errors
    /// [`NetlinkError::Refused`], or a transport error.
    pub fn add(&self, socket: &mut RequestSocket) -> Result<(), NetlinkError> {
        self.run(socket, RTM_NEWROUTE, NLM_F_CREATE | NLM_F_EXCL, "add", &[Errno::EXIST])
    }

    /// Remove the route; one that is not there is success.
    ///
    /// # Errors
    /// [`NetlinkError::Refused`], or a transport error.
    pub fn delete(&self, socket: &mut RequestSocket) -> Result<(), NetlinkError> {
        self.run(socket, RTM_DELROUTE, 0, "delete", &[Errno::SRCH, Errno::NOENT, Errno::NODEV])
    }

    fn run(
        &self,
        socket: &mut RequestSocket,
        kind: u16,
        flags: u16,
        action: &'static str,
        harmless: &[Errno],
    ) -> Result<(), NetlinkError> {
        if self.prefix > if self.destination.is_ipv4() { 32 } else { 128 } {
            let why = "the prefix length must be at most 32 for IPv4 and 128 for IPv6";
            return Err(NetlinkError::Invalid { object: self.describe(), why });
        }
        let mut batch = Batch::new();
        batch.push(kind, flags, &self.message(), 0);
        single(socket, &mut batch, action, harmless, || self.describe())
    }
}

/// Run a batch of one request.
pub(super) fn single(
    socket: &mut RequestSocket,
    batch: &mut Batch,
    action: &'static str,
    harmless: &[Errno],
    describe: impl Fn() -> String,
) -> Result<(), NetlinkError> {
    let mut failure = None;
    socket.transact(batch, 0..batch.len(), |_, errno, detail| {
        if !harmless.contains(&errno) {
            failure = Some(NetlinkError::Refused { action, object: describe(), errno, detail: detail.to_owned() });
        }
    })?;
    failure.map_or(Ok(()), Err)
}

/// How the kernel would reach a destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NextHop {
    /// The outgoing interface. It is loopback for the machine's own addresses.
    pub index: u32,
    /// The router, unless the destination is on-link.
    pub gateway: Option<IpAddr>,
}

/// Looks up a destination, optionally through one interface. Returns `None` if it has no route. No packet is sent.
pub fn next_hop(socket: &mut RequestSocket, destination: IpAddr, index: Option<u32>) -> Option<NextHop> {
    let mut request = RouteMessage::default();
    request.header.address_family = if destination.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    request.header.destination_prefix_length = super::address::host_prefix(destination);
    request.attributes.push(RouteAttribute::Destination(destination.into()));
    request.attributes.extend(index.map(RouteAttribute::Oif));
    let (_, reply) = socket.get(RTM_GETROUTE, &request, "a route").ok()?;
    let attribute = |wanted| wire::attributes(&reply, HEADER_LEN).find(|(kind, _)| *kind == wanted).map(|(_, v)| v);
    Some(NextHop { index: wire::u32_at(attribute(RTA_OIF)?, 0)?, gateway: attribute(RTA_GATEWAY).and_then(wire::ip) })
}

/// The router that the kernel would use to reach `destination` through an interface. Returns `None`
/// if the destination is on-link or has no route there.
pub fn gateway(socket: &mut RequestSocket, destination: IpAddr, index: u32) -> Option<IpAddr> {
    next_hop(socket, destination, Some(index))?.gateway
}
