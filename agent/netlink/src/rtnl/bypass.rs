//! Routing rules that keep a TCP connection in transit although its destination has become local.

use std::net::SocketAddr;

use libc::{RT_TABLE_LOCAL, RT_TABLE_MAIN};
use netlink_packet_core::{NLM_F_ACK, NLM_F_CREATE, NLM_F_REQUEST};
use netlink_packet_route::{
    AddressFamily, IpProtocol,
    route::RouteProtocol,
    rule::{RuleAction, RuleAttribute, RuleMessage, RulePortRange},
};
use rustix::io::Errno;

use crate::{NetlinkError, RequestSocket, address::host_prefix};

/// Adds the rule for a connection. It takes effect with [`put_first`].
pub fn add(socket: &mut RequestSocket, client: SocketAddr, server: SocketAddr) -> Result<(), NetlinkError> {
    let request = socket.handle().rule().add(rule(client, server));
    socket.execute("add", &format!("the routing rule for {client}"), &[Errno::EXIST], request.execute())
}

pub fn delete(socket: &mut RequestSocket, client: SocketAddr, server: SocketAddr) -> Result<(), NetlinkError> {
    let request = socket.handle().rule().del(rule(client, server));
    socket.execute("delete", &format!("the routing rule for {client}"), &[Errno::NOENT], request.execute())
}

/// Moves the kernel's rule for local addresses behind the rules of [`add`].
///
/// No priority precedes its 0, but rules of equal priority apply in the order of their creation. An identical
/// copy is added before the original is deleted, so the machine is never without it and nothing has to be undone.
pub fn put_first(socket: &mut RequestSocket, is_ipv6: bool) -> Result<(), NetlinkError> {
    const OBJECT: &str = "the routing rule for local addresses";
    let family = if is_ipv6 { AddressFamily::Inet6 } else { AddressFamily::Inet };
    let rules = socket.dump("routing rules", |handle| handle.rule().dump().match_family(family).execute())?;
    let Some(mut local) = rules.into_iter().find(is_kernels_local_rule) else { return Ok(()) };
    local.attributes.push(RuleAttribute::Priority(0));
    // NLM_F_EXCL would refuse the duplicate.
    let copy = socket.handle().rule().add(local.clone()).set_flags(NLM_F_REQUEST | NLM_F_ACK | NLM_F_CREATE);
    socket.execute("copy", OBJECT, &[], copy.execute())?;
    let rules = socket.dump("routing rules", |handle| handle.rule().dump().match_family(family).execute())?;
    if rules.into_iter().filter(is_kernels_local_rule).count() < 2 {
        return Err(NetlinkError::Invalid { object: OBJECT.to_owned(), why: "the kernel has not kept a copy of it" });
    }
    let original = socket.handle().rule().del(local);
    socket.execute("move", OBJECT, &[], original.execute())
}

/// An operator may have replaced this rule with a later one. The kernel omits a priority of 0, and network
/// managers leave alone only the rules with its protocol.
fn is_kernels_local_rule(rule: &RuleMessage) -> bool {
    let is_first = !rule.attributes.iter().any(|attribute| matches!(attribute, RuleAttribute::Priority(1..)));
    let is_kernels = rule.attributes.contains(&RuleAttribute::Protocol(RouteProtocol::Kernel));
    rule.header.table == RT_TABLE_LOCAL && is_first && is_kernels
}

fn rule(client: SocketAddr, server: SocketAddr) -> RuleMessage {
    let only = |port| RulePortRange::new(port, port);
    let mut message = RuleMessage::default();
    message.header.family = if server.is_ipv6() { AddressFamily::Inet6 } else { AddressFamily::Inet };
    message.header.src_len = host_prefix(client.ip());
    message.header.dst_len = host_prefix(server.ip());
    message.header.action = RuleAction::ToTable;
    message.attributes = vec![
        RuleAttribute::Priority(0),
        RuleAttribute::Table(RT_TABLE_MAIN.into()),
        RuleAttribute::Protocol(RouteProtocol::Static),
        RuleAttribute::Source(client.ip()),
        RuleAttribute::Destination(server.ip()),
        RuleAttribute::IpProtocol(IpProtocol::Tcp),
        RuleAttribute::SourcePortRange(only(client.port())),
        RuleAttribute::DestinationPortRange(only(server.port())),
    ];
    message
}
