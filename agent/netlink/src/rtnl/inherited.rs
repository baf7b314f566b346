//! The routes, rules and interfaces that keepalived leaves behind in a cutover.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use libc::{RTM_DELROUTE, RTM_NEWROUTE};
use netlink_packet_core::NLM_F_CREATE;
use netlink_packet_route::{
    AddressFamily,
    route::{RouteAddress, RouteAttribute, RouteFlags, RouteMessage, RouteProtocol},
    rule::RuleAttribute,
};
use rustix::io::Errno;

use super::{link::Link, route::GROUP_PROTOCOL};
use crate::{NetlinkError, RequestSocket, batch::Batch};

/// The `rtm_protocol` of keepalived. Versions before 2.1 use the second value.
const KEEPALIVED_PROTOCOLS: [u8; 2] = [18, 112];

/// Identifies a route within one protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Destination {
    pub network: IpAddr,
    pub prefix: u8,
    pub table: u32,
}

impl Destination {
    fn of(route: &RouteMessage) -> Self {
        let mut network = match route.header.address_family {
            AddressFamily::Inet6 => Ipv6Addr::UNSPECIFIED.into(),
            _ => Ipv4Addr::UNSPECIFIED.into(),
        };
        let mut table = route.header.table.into();
        for attribute in &route.attributes {
            match attribute {
                RouteAttribute::Destination(RouteAddress::Inet(ip)) => network = (*ip).into(),
                RouteAttribute::Destination(RouteAddress::Inet6(ip)) => network = (*ip).into(),
                RouteAttribute::Table(number) => table = *number,
                _ => {}
            }
        }
        Self { network, prefix: route.header.destination_prefix_length, table }
    }
}

/// Turns keepalived's routes to these destinations into a group's routes.
pub fn adopt_routes(socket: &mut RequestSocket, destinations: &[Destination]) -> Result<(), NetlinkError> {
    // The protocol is the sixth byte of struct rtmsg.
    let is_inherited = |payload: &[u8]| payload.get(5).is_some_and(|protocol| KEEPALIVED_PROTOCOLS.contains(protocol));
    let mut batch = Batch::new();
    for family in [AddressFamily::Inet, AddressFamily::Inet6] {
        let routes = socket.dump_filtered(
            "routes",
            |handle| handle.route().dump().match_family(family).execute(),
            &is_inherited,
        )?;
        for mut route in routes.into_iter().filter(|route| destinations.contains(&Destination::of(route))) {
            // The kernel reports the other flags, but does not accept them.
            route.header.flags &= RouteFlags::OnLink;
            // A replacement could hit the node's own route to the same destination.
            batch.push(RTM_DELROUTE, 0, &route, 0);
            route.header.protocol = RouteProtocol::Other(GROUP_PROTOCOL);
            batch.push(RTM_NEWROUTE, NLM_F_CREATE, &route, 0);
        }
    }
    let mut result = Ok(());
    let all = 0..batch.len();
    if !all.is_empty() {
        socket.transact(&mut batch, all, |_, errno, detail| {
            if errno != Errno::EXIST {
                let object = "a route of keepalived".to_owned();
                result = Err(NetlinkError::Refused { action: "adopt", object, errno, detail: detail.to_owned() });
            }
        })?;
    }
    result
}

/// Deletes keepalived's rules that select one of these tables.
pub fn delete_rules(socket: &mut RequestSocket, tables: &[u32]) -> Result<(), NetlinkError> {
    let markers = KEEPALIVED_PROTOCOLS.map(|protocol| RuleAttribute::Protocol(protocol.into()));
    for family in [AddressFamily::Inet, AddressFamily::Inet6] {
        for rule in socket.dump("routing rules", |handle| handle.rule().dump().match_family(family).execute())? {
            let is_inherited = markers.iter().any(|marker| rule.attributes.contains(marker));
            if is_inherited && tables.iter().any(|table| rule.attributes.contains(&RuleAttribute::Table(*table))) {
                let request = socket.handle().rule().del(rule);
                socket.execute("delete", "a rule of keepalived", &[Errno::NOENT], request.execute())?;
            }
        }
    }
    Ok(())
}

pub fn delete_interface(socket: &mut RequestSocket, link: &Link) -> Result<(), NetlinkError> {
    let request = socket.handle().link().del_ifindex(link.index);
    socket.execute("delete", &format!("interface {}", link.name), &[Errno::NODEV], request.execute())
}
