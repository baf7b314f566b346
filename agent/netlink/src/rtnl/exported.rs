//! The host routes that a routing daemon exports for the VIPs, and the local routes that replace
//! their addresses. These are written during a takeover, so they use batches.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use libc::{RTM_DELROUTE, RTM_NEWROUTE};
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::route::{RouteMessage, RouteProtocol, RouteScope};
use rustix::io::Errno;

use super::route::{NOT_FOUND, Route};
use crate::{NetlinkError, RequestSocket, address::host_prefix, batch::Batch};

/// The `rtm_protocol` of these routes. The value is unassigned in linux/rtnetlink.h.
const PROTOCOL: u8 = 212;
/// A VIP has several routes only while one replaces another, or if an agent died at that moment.
const ROUTES_PER_VIP_MAX: usize = 4;

/// Returns the route that exports a VIP. No packet uses it, because the VIP is local. Its gateway
/// only carries `rank`, as the one attribute besides the metric that every daemon can match.
pub fn route(vip: IpAddr, index: u32, table: u32, metric: u32, rank: u8) -> Route {
    let gateway = match vip {
        IpAddr::V4(_) => Ipv4Addr::new(169, 254, PROTOCOL, rank).into(),
        IpAddr::V6(_) => Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0x212, rank.into()).into(),
    };
    let host = Route::to(vip, host_prefix(vip));
    Route { gateway: Some(gateway), index: Some(index), metric: Some(metric), table, onlink: vip.is_ipv4(), ..host }
}

/// Adds routes, each of which replaces the one with the same destination and metric.
pub fn replace(socket: &mut RequestSocket, routes: &[Route]) -> Result<(), NetlinkError> {
    apply(socket, routes, RTM_NEWROUTE, NLM_F_CREATE | NLM_F_REPLACE).map(drop)
}

/// Adds the routes that are missing, and returns their number.
pub fn restore(socket: &mut RequestSocket, routes: &[Route]) -> Result<usize, NetlinkError> {
    apply(socket, routes, RTM_NEWROUTE, NLM_F_CREATE | NLM_F_EXCL)
}

/// Deletes the routes that exist, and returns their number.
pub fn delete(socket: &mut RequestSocket, routes: &[Route]) -> Result<usize, NetlinkError> {
    apply(socket, routes, RTM_DELROUTE, 0)
}

/// Deletes the routes of the VIPs that have this metric.
pub fn remove_with_metric(
    socket: &mut RequestSocket,
    table: u32,
    vips: &[IpAddr],
    metric: Option<u32>,
) -> Result<usize, NetlinkError> {
    let routes: Vec<_> = vips.iter().map(|vip| Route { table, metric, ..Route::to(*vip, host_prefix(*vip)) }).collect();
    delete(socket, &routes)
}

/// Deletes all exported routes of the VIPs, and returns their number.
pub fn remove(socket: &mut RequestSocket, table: u32, vips: &[IpAddr]) -> Result<usize, NetlinkError> {
    let mut total = 0;
    for _ in 0..ROUTES_PER_VIP_MAX {
        match remove_with_metric(socket, table, vips, None)? {
            0 => break,
            removed => total += removed,
        }
    }
    Ok(total)
}

/// Makes the kernel accept packets for the VIPs although no interface has them, or ends that.
/// Returns the number of changes.
pub fn set_local(socket: &mut RequestSocket, vips: &[IpAddr], present: bool) -> Result<usize, NetlinkError> {
    let routes: Vec<_> = vips.iter().map(|vip| Route::local(*vip, super::link::LOOPBACK)).collect();
    if present { restore(socket, &routes) } else { delete(socket, &routes) }
}

/// Sends one request per route, and returns the number of those that changed something.
fn apply(socket: &mut RequestSocket, routes: &[Route], kind: u16, flags: u16) -> Result<usize, NetlinkError> {
    if routes.is_empty() {
        return Ok(0);
    }
    let is_delete = kind == RTM_DELROUTE;
    let mut batch = Batch::new();
    for (tag, route) in routes.iter().enumerate() {
        let mut message: RouteMessage = route.message();
        message.header.protocol = RouteProtocol::Other(PROTOCOL);
        if is_delete {
            message.header.scope = RouteScope::Nowhere;
        }
        batch.push(kind, flags, &message, tag);
    }
    let (action, harmless) = if is_delete { ("delete", NOT_FOUND) } else { ("add", &[Errno::EXIST][..]) };
    let (mut changed, mut failure) = (routes.len(), None);
    socket.transact(&mut batch, 0..routes.len(), |tag, errno, detail| {
        changed = changed.saturating_sub(1);
        if failure.is_none() && !harmless.contains(&errno) {
            let object = routes.get(tag).map(Route::describe).unwrap_or_default();
            failure = Some(NetlinkError::Refused { action, object, errno, detail: detail.to_owned() });
        }
    })?;
    failure.map_or(Ok(changed), Err)
}
