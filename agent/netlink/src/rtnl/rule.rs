//! Policy routing rules, which select a routing table for a packet.

use std::net::IpAddr;

use libc::NETLINK_ROUTE;
use libc::{RTM_DELRULE, RTM_NEWRULE};
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::{
    AddressFamily,
    route::RouteProtocol,
    rule::{RuleAction, RuleAttribute, RuleMessage},
};
use rustix::io::Errno;

use crate::{NetlinkError, RequestSocket, batch::Batch, transport::NetlinkSocket};

/// A rule that routes matching packets through a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    pub ipv6: bool,
    /// Rules with lower numbers are evaluated first.
    pub priority: u32,
    pub table: u32,
    /// The source prefix to match.
    pub from: Option<(IpAddr, u8)>,
    /// The destination prefix to match.
    pub to: Option<(IpAddr, u8)>,
    /// The incoming interface to match.
    pub interface: Option<String>,
    /// The firewall mark to match.
    pub mark: Option<u32>,
}

/// Returns whether any rule selects a table other than the three that the kernel creates.
pub fn has_custom_tables() -> Result<bool, NetlinkError> {
    let (mut socket, mut found) = (NetlinkSocket::open(NETLINK_ROUTE)?, false);
    socket.dump(libc::RTM_GETRULE, &RuleMessage::default(), "routing rules", |_, payload| {
        // The table is the fifth byte of struct fib_rule_hdr. A number above 255 appears as 252.
        found |= payload.get(4).is_some_and(|table| *table < libc::RT_TABLE_DEFAULT);
    })?;
    Ok(found)
}

/// Fails if the kernel has no routing rules for a family, `AF_INET` or `AF_INET6`.
pub fn try_list(family: u8) -> Result<(), NetlinkError> {
    let mut request = RuleMessage::default();
    request.header.family = family.into();
    NetlinkSocket::open(NETLINK_ROUTE)?.dump(libc::RTM_GETRULE, &request, "routing rules", |_, _| {}).map(drop)
}

impl Rule {
    /// Describes the rule for error messages.
    pub fn describe(&self) -> String {
        format!("{} rule {} for table {}", if self.ipv6 { "IPv6" } else { "IPv4" }, self.priority, self.table)
    }

    fn message(&self) -> Result<RuleMessage, NetlinkError> {
        for (ip, prefix) in self.from.iter().chain(&self.to) {
            if ip.is_ipv6() != self.ipv6 || *prefix > if self.ipv6 { 128 } else { 32 } {
                let why = "the prefixes must match the rule's address family and must not be longer than an address";
                return Err(NetlinkError::Invalid { object: self.describe(), why });
            }
        }
        let mut message = RuleMessage::default();
        message.header.family = if self.ipv6 { AddressFamily::Inet6 } else { AddressFamily::Inet };
        message.header.dst_len = self.to.map_or(0, |(_, prefix)| prefix);
        message.header.src_len = self.from.map_or(0, |(_, prefix)| prefix);
        message.header.action = RuleAction::ToTable;
        let attributes = &mut message.attributes;
        attributes.push(RuleAttribute::Priority(self.priority));
        attributes.push(RuleAttribute::Table(self.table));
        attributes.push(RuleAttribute::Protocol(RouteProtocol::Static));
        attributes.extend(self.from.map(|(ip, _)| RuleAttribute::Source(ip)));
        attributes.extend(self.to.map(|(ip, _)| RuleAttribute::Destination(ip)));
        attributes.extend(self.interface.clone().map(RuleAttribute::IifName));
        attributes.extend(self.mark.map(RuleAttribute::FwMark));
        Ok(message)
    }

    /// Appends the request that adds the rule. Fails if a prefix is invalid.
    pub fn push_add(&self, batch: &mut Batch, tag: usize) -> Result<(), NetlinkError> {
        batch.push(RTM_NEWRULE, NLM_F_CREATE | NLM_F_EXCL, &self.message()?, tag);
        Ok(())
    }

    /// Appends the request that deletes the rule. Fails if a prefix is invalid.
    pub fn push_remove(&self, batch: &mut Batch, tag: usize) -> Result<(), NetlinkError> {
        batch.push(RTM_DELRULE, 0, &self.message()?, tag);
        Ok(())
    }

    /// Adds the rule. It is not an error if the rule exists.
    pub fn add(&self, socket: &mut RequestSocket) -> Result<(), NetlinkError> {
        let request = socket.handle().rule().add(self.message()?);
        socket.execute("add", &self.describe(), &[Errno::EXIST], request.execute())
    }

    /// Deletes the rule. It is not an error if the rule does not exist.
    pub fn delete(&self, socket: &mut RequestSocket) -> Result<(), NetlinkError> {
        let request = socket.handle().rule().del(self.message()?);
        socket.execute("delete", &self.describe(), &[Errno::NOENT, Errno::SRCH], request.execute())
    }
}
