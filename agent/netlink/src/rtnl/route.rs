//! Adds, deletes and looks up routes.

use std::net::IpAddr;

use libc::{RTM_DELROUTE, RTM_NEWROUTE};
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::{
    AddressFamily, RouteNetlinkMessage,
    route::{
        RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType,
    },
};
use rustix::io::Errno;

use crate::{NetlinkError, RequestSocket, address::host_prefix, batch::Batch};

/// RT_TABLE_MAIN.
pub const TABLE_MAIN: u32 = 254;
/// RT_TABLE_LOCAL.
pub const TABLE_LOCAL: u32 = 255;
/// IP6_RT_PRIO_USER, the kernel's default metric for IPv6 routes. It is set explicitly so that a
/// delete matches.
const METRIC_IPV6_DEFAULT: u32 = 1024;

/// The default metric of a group's IPv6 route. With an equal metric, the kernel would balance
/// between it and the node's own route.
const METRIC_IPV6_GROUP: u32 = 1;

/// The `rtm_protocol` of group routes. The value is unassigned in linux/rtnetlink.h, so a delete
/// never matches a foreign route. Routing daemons ignore routes with an unknown protocol.
pub(crate) const GROUP_PROTOCOL: u8 = 211;
/// In a delete request, RT_SCOPE_NOWHERE matches any scope.
const ANY_SCOPE: RouteScope = RouteScope::Nowhere;

/// The errors with which deleting a route fails if it does not exist.
pub(super) const NOT_FOUND: &[Errno] = &[Errno::SRCH, Errno::NOENT, Errno::NODEV];

/// The route type (RTN_*).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    #[default]
    Unicast,
    /// Packets are delivered locally.
    Local,
    /// Packets are dropped silently.
    Blackhole,
    /// Packets are rejected with "host unreachable".
    Unreachable,
    /// Packets are rejected with "administratively prohibited".
    Prohibit,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    pub destination: IpAddr,
    pub prefix: u8,
    /// The next hop, or `None` for an on-link destination.
    pub gateway: Option<IpAddr>,
    /// The ifindex of the outgoing interface.
    pub index: Option<u32>,
    /// The preferred source address.
    pub source: Option<IpAddr>,
    pub metric: Option<u32>,
    pub table: u32,
    pub kind: Kind,
    /// Whether to treat the gateway as on-link even without a route to it (RTNH_F_ONLINK).
    pub onlink: bool,
}

impl Route {
    /// Returns a route to a destination in the main table.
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

    /// Returns the local route that makes the kernel accept packets to an address.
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

    /// Describes the route for error messages.
    pub fn describe(&self) -> String {
        let via = self.gateway.map(|g| format!(" via {g}")).unwrap_or_default();
        let interface = self.index.map(|i| format!(" on interface {i}")).unwrap_or_default();
        format!("route to {}/{}{via}{interface} in table {}", self.destination, self.prefix, self.table)
    }

    pub(crate) fn message(&self) -> RouteMessage {
        let mut message = RouteMessage::default();
        message.header.address_family =
            if self.destination.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
        message.header.destination_prefix_length = self.prefix;
        // A table ID above 255 is passed only in RTA_TABLE, with RT_TABLE_UNSPEC in the header.
        message.header.table = u8::try_from(self.table).unwrap_or(RouteHeader::RT_TABLE_UNSPEC);
        message.header.protocol = RouteProtocol::Static;
        message.header.scope = match (self.kind, self.gateway) {
            (Kind::Local, _) => RouteScope::Host,
            (Kind::Unicast, None) => RouteScope::Link,
            _ => RouteScope::Universe,
        };
        message.header.kind = match self.kind {
            Kind::Unicast => RouteType::Unicast,
            Kind::Local => RouteType::Local,
            Kind::Blackhole => RouteType::BlackHole,
            Kind::Unreachable => RouteType::Unreachable,
            Kind::Prohibit => RouteType::Prohibit,
        };
        message.header.flags = if self.onlink { RouteFlags::OnLink } else { RouteFlags::empty() };
        let attributes = &mut message.attributes;
        attributes.push(RouteAttribute::Destination(self.destination.into()));
        attributes.push(RouteAttribute::Table(self.table));
        attributes.extend(self.gateway.map(|g| RouteAttribute::Gateway(g.into())));
        attributes.extend(self.index.map(RouteAttribute::Oif));
        attributes.extend(self.source.map(|s| RouteAttribute::PrefSource(s.into())));
        attributes.extend(self.metric.map(RouteAttribute::Priority));
        message
    }

    /// Appends the requests that delete any existing form of a group's route and then add it.
    pub fn push_replace(&self, batch: &mut Batch, tag: usize) {
        self.push_remove(batch, tag);
        self.push_add(batch, tag);
    }

    /// Appends the request that adds a group's route. It fails with EEXIST if the route exists. The
    /// node's own route to the same destination remains, with lower precedence.
    pub fn push_add(&self, batch: &mut Batch, tag: usize) {
        // IPv4 prepends the route to those with the same metric. IPv6 would merge them into a
        // multipath route.
        let flags = if self.destination.is_ipv4() { NLM_F_CREATE } else { NLM_F_CREATE | NLM_F_EXCL };
        batch.push(RTM_NEWROUTE, flags, &self.group_message(METRIC_IPV6_GROUP), tag);
    }

    /// Appends the requests that delete a group's route, regardless of its preferred source.
    pub fn push_remove(&self, batch: &mut Batch, tag: usize) {
        // Earlier versions used the kernel's default metric.
        let earlier = (self.destination.is_ipv6() && self.metric.is_none()).then_some(METRIC_IPV6_DEFAULT);
        for metric in [METRIC_IPV6_GROUP].into_iter().chain(earlier) {
            let mut message = Self { source: None, ..self.clone() }.group_message(metric);
            message.header.scope = ANY_SCOPE;
            batch.push(RTM_DELROUTE, 0, &message, tag);
        }
    }

    fn group_message(&self, default_ipv6_metric: u32) -> RouteMessage {
        let metric = self.metric.or(self.destination.is_ipv6().then_some(default_ipv6_metric));
        let mut message = Self { metric, ..self.clone() }.message();
        message.header.protocol = RouteProtocol::Other(GROUP_PROTOCOL);
        message
    }

    /// Adds or deletes the route as a group's route. It is not an error if the route is already in
    /// that state.
    ///
    /// This runs during a takeover, so it uses a batch.
    pub fn set_for_group(&self, socket: &mut RequestSocket, present: bool) -> Result<(), NetlinkError> {
        let mut batch = Batch::new();
        let (action, harmless) = if present {
            self.push_add(&mut batch, 0);
            ("add", &[Errno::EXIST][..])
        } else {
            self.push_remove(&mut batch, 0);
            ("delete", NOT_FOUND)
        };
        let (requests, mut result) = (0..batch.len(), Ok(()));
        socket.transact(&mut batch, requests, |_, errno, detail| {
            if !harmless.contains(&errno) {
                result =
                    Err(NetlinkError::Refused { action, object: self.describe(), errno, detail: detail.to_owned() });
            }
        })?;
        result
    }

    /// Adds the route. It is not an error if the route exists.
    pub fn add(&self, socket: &mut RequestSocket) -> Result<(), NetlinkError> {
        let request = socket.handle().route().add(self.validated_message()?);
        socket.execute("add", &self.describe(), &[Errno::EXIST], request.execute())
    }

    /// Deletes the route. It is not an error if the route does not exist.
    pub fn delete(&self, socket: &mut RequestSocket) -> Result<(), NetlinkError> {
        let request = socket.handle().route().del(self.validated_message()?);
        socket.execute("delete", &self.describe(), NOT_FOUND, request.execute())
    }

    fn validated_message(&self) -> Result<RouteMessage, NetlinkError> {
        if self.prefix > host_prefix(self.destination) {
            let why = "the prefix length must be at most 32 for IPv4 and 128 for IPv6";
            return Err(NetlinkError::Invalid { object: self.describe(), why });
        }
        Ok(self.message())
    }
}

/// How the kernel would reach a destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NextHop {
    /// The outgoing interface. It is loopback for the machine's own addresses.
    pub index: u32,
    /// The router, unless the destination is on-link.
    pub gateway: Option<IpAddr>,
}

/// Looks up a destination, optionally through one interface. Returns `None` if it has no route. No
/// packet is sent.
pub fn next_hop(socket: &mut RequestSocket, destination: IpAddr, index: Option<u32>) -> Option<NextHop> {
    let mut request = RouteMessage::default();
    request.header.address_family = if destination.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    request.header.destination_prefix_length = host_prefix(destination);
    request.attributes.push(RouteAttribute::Destination(destination.into()));
    request.attributes.extend(index.map(RouteAttribute::Oif));
    let RouteNetlinkMessage::NewRoute(route) = socket.get("a route", RouteNetlinkMessage::GetRoute(request)).ok()?
    else {
        return None;
    };
    let (mut index, mut gateway) = (None, None);
    for attribute in route.attributes {
        match attribute {
            RouteAttribute::Oif(oif) => index = Some(oif),
            RouteAttribute::Gateway(RouteAddress::Inet(ip)) => gateway = Some(ip.into()),
            RouteAttribute::Gateway(RouteAddress::Inet6(ip)) => gateway = Some(ip.into()),
            _ => {}
        }
    }
    Some(NextHop { index: index?, gateway })
}

/// The router that the kernel would use to reach `destination` through an interface. Returns `None`
/// if the destination is on-link or has no route there.
pub fn gateway(socket: &mut RequestSocket, destination: IpAddr, index: u32) -> Option<IpAddr> {
    next_hop(socket, destination, Some(index))?.gateway
}
