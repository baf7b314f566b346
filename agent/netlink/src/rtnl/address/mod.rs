//! Lists addresses, and adds or deletes them in pre-encoded batches.
//!
//! IPv6 addresses carry IFA_F_NODAD, so they are never tentative. The lease, not duplicate address
//! detection, excludes a second owner. The kernel inserts the local route of an IPv6 address from a
//! low-priority workqueue (`addrconf_dad_work`) and drops packets to the address until then. A
//! local route is therefore added before the address, so that packets are accepted as soon as the
//! call returns.
//!
//! The time to add an IPv6 address is proportional to the number of multicast groups on its
//! interface, because the kernel walks all of them (`ipv6_find_idev` calls `ipv6_mc_up`) at 0.3 to
//! 0.7 µs each. A thousand addresses take 0.5 s or more. Routes have no such cost, so
//! [`AddressSet::add_ipv6_routes`] adds all routes first. The addresses, which are needed only to
//! answer neighbor solicitations, can follow in chunks ([`AddressSet::add_range`]).
//!
//! An IPv4 address takes about 17 µs, mostly for notifications, and its local route takes 5 µs. For
//! large sets, [`AddressSet::add_ipv4_routes`] accepts packets through temporary routes until the
//! addresses are assigned.
//!
//! Addresses are deleted in reverse order. With `promote_secondaries`, deleting the first address
//! of a subnet makes the kernel walk all the others, which takes 15 s for 2,000 addresses.

mod blocks;
mod renewal;
mod set;

use std::{collections::BTreeSet, net::IpAddr, sync::Arc, time::Duration};

use netlink_packet_route::{
    AddressFamily,
    address::{AddressAttribute, AddressCacheInfo, AddressFlags, AddressMessage, AddressScope},
};
use rustix::io::Errno;

use crate::{NetlinkError, RequestSocket, route::Route, transport::wire};

pub use renewal::Renewals;
pub use set::{AddressSet, Outcome};

/// The size of `struct ifaddrmsg`.
const HEADER_LEN: usize = 8;
/// The infinite lifetime in `struct ifa_cacheinfo`.
const INFINITE_LIFETIME: u32 = u32::MAX;
/// IFNAMSIZ - 1. Labels have the same limit as interface names.
const LABEL_LEN_MAX: usize = 15;

/// An address to assign to an interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub ip: IpAddr,
    pub prefix: u8,
    /// The interface name, used in error messages.
    pub interface: Arc<str>,
    /// The ifindex.
    pub index: u32,
    /// The IPv4 label, such as "eth0:vip". It starts with the interface name only by convention.
    pub label: Option<String>,
    pub scope: Scope,
    /// Whether the kernel adds a route for the prefix. If false, IFA_F_NOPREFIXROUTE is set.
    pub prefix_route: bool,
    /// Whether source address selection may choose the address. If false, an IPv6 address is
    /// deprecated (RFC 4862, 5.5.4).
    pub preferred: bool,
    /// After this time, the kernel removes the address unless [`Renewals`] has renewed it.
    pub lifetime: Option<Duration>,
}

/// The scope of an address (RT_SCOPE_*).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scope {
    #[default]
    Universe,
    Link,
    Host,
}

/// Returns the prefix length of a single host: 32 or 128.
pub fn host_prefix(ip: IpAddr) -> u8 {
    if ip.is_ipv4() { 32 } else { 128 }
}

/// Returns whether two addresses have the same first `prefix` bits.
pub fn share_network(a: IpAddr, b: IpAddr, prefix: u8) -> bool {
    let bits = |ip: IpAddr| match ip {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96, 32),
        IpAddr::V6(ip) => (ip.to_bits(), 128),
    };
    let ((a, width), (b, other)) = (bits(a), bits(b));
    let mask = u128::MAX.checked_shl(128 - u32::from(prefix.min(128))).unwrap_or(0);
    width == other && prefix > 0 && a & mask == b & mask
}

/// Applies `change` to the host bits of an address. The function receives the bits and their mask.
pub fn map_host_bits(ip: IpAddr, prefix: u8, change: impl FnOnce(u128, u128) -> u128) -> IpAddr {
    let mask = u128::MAX.checked_shr(128 - u32::from(host_prefix(ip).saturating_sub(prefix))).unwrap_or(0);
    let changed = |bits: u128| bits & !mask | change(bits & mask, mask) & mask;
    match ip {
        IpAddr::V4(ip) => IpAddr::V4((changed(ip.to_bits().into()) as u32).into()),
        IpAddr::V6(ip) => IpAddr::V6(changed(ip.to_bits()).into()),
    }
}

impl Address {
    /// Returns an address with the defaults for a VIP: global scope, no prefix route, and usable as
    /// a source.
    pub fn vip(ip: IpAddr, prefix: u8, interface: &str, index: u32) -> Self {
        Self {
            ip,
            prefix,
            interface: Arc::from(interface),
            index,
            label: None,
            scope: Scope::Universe,
            prefix_route: false,
            preferred: true,
            lifetime: None,
        }
    }

    /// Describes the address for error messages, such as "address 192.0.2.10/32 on eth0".
    pub fn describe(&self) -> String {
        format!("address {}/{} on {}", self.ip, self.prefix, self.interface)
    }

    fn validate(&self) -> Result<(), NetlinkError> {
        let invalid = |why| Err(NetlinkError::Invalid { object: self.describe(), why });
        if self.prefix > host_prefix(self.ip) {
            return invalid("the prefix length must be at most 32 for IPv4 and 128 for IPv6");
        }
        if self.ip.is_unspecified() || self.ip.is_multicast() {
            return invalid("a VIP must be a unicast address");
        }
        if self.label.as_ref().is_some_and(|l| l.is_empty() || l.len() > LABEL_LEN_MAX || l.contains('\0')) {
            return invalid("a label must have 1 to 15 characters");
        }
        Ok(())
    }

    fn message(&self) -> AddressMessage {
        let mut flags = AddressFlags::NoDad;
        flags.set(AddressFlags::NoPrefixRoute, !self.prefix_route);
        let mut message = AddressMessage::default();
        message.header.family = if self.ip.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
        message.header.prefix_len = self.prefix;
        message.header.scope = match self.scope {
            Scope::Universe => AddressScope::Universe,
            Scope::Link => AddressScope::Link,
            Scope::Host => AddressScope::Host,
        };
        message.header.index = self.index;
        message.attributes =
            vec![AddressAttribute::Local(self.ip), AddressAttribute::Address(self.ip), AddressAttribute::Flags(flags)];
        if let (Some(label), IpAddr::V4(_)) = (&self.label, self.ip) {
            message.attributes.push(AddressAttribute::Label(label.clone()));
        }
        let valid = seconds(self.lifetime);
        message.attributes.push(lifetimes(valid, if self.preferred { valid } else { 0 }));
        message
    }

    /// Returns the local route that makes an IPv6 address usable immediately (see the module
    /// documentation).
    fn local_route(&self) -> Option<Route> {
        match self.ip {
            IpAddr::V6(ip) => Some(Route::local(ip.into(), self.index)),
            IpAddr::V4(_) => None,
        }
    }
}

fn seconds(lifetime: Option<Duration>) -> u32 {
    lifetime.and_then(|lifetime| lifetime.as_secs().try_into().ok()).unwrap_or(INFINITE_LIFETIME)
}

fn lifetimes(valid: u32, preferred: u32) -> AddressAttribute {
    let mut lifetimes = AddressCacheInfo::default();
    lifetimes.ifa_valid = valid;
    lifetimes.ifa_preferred = preferred;
    AddressAttribute::CacheInfo(lifetimes)
}

/// An address as reported by the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AssignedAddress {
    /// The ifindex.
    pub index: u32,
    pub ip: IpAddr,
    pub prefix: u8,
    /// Whether the address is tentative (and not optimistic), or failed duplicate address
    /// detection.
    pub unusable: bool,
    /// Whether IFA_F_DEPRECATED is set. The agent sets it on VIPs, and little other software does.
    pub deprecated: bool,
}

impl AssignedAddress {
    /// Whether other machines can know this one by the address. That excludes the VIPs that Baton has added.
    pub fn is_machine_address(&self) -> bool {
        let is_link_local = matches!(self.ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
        !self.unusable && !self.deprecated && !is_link_local && !self.ip.is_loopback()
    }

    /// Returns `None` for an address that is neither IPv4 nor IPv6.
    pub(crate) fn from_message(message: &AddressMessage) -> Option<Self> {
        let mut flags = AddressFlags::from_bits_retain(message.header.flags.bits().into());
        let (mut local, mut peer) = (None, None);
        for attribute in &message.attributes {
            match attribute {
                AddressAttribute::Local(ip) => local = Some(*ip),
                AddressAttribute::Address(ip) => peer = Some(*ip),
                AddressAttribute::Flags(all) => flags = *all,
                _ => {}
            }
        }
        let tentative = flags.contains(AddressFlags::Tentative) && !flags.contains(AddressFlags::Optimistic);
        Some(Self {
            index: message.header.index,
            // On a point-to-point link, IFA_ADDRESS is the peer's address and IFA_LOCAL is ours.
            ip: local.or(peer)?,
            prefix: message.header.prefix_len,
            unusable: tentative || flags.contains(AddressFlags::DadFailed),
            deprecated: flags.contains(AddressFlags::Deprecated),
        })
    }
}

/// Returns the addresses of the interface `index`, or of all interfaces if it is 0.
pub fn list(socket: &mut RequestSocket, index: u32) -> Result<BTreeSet<AssignedAddress>, NetlinkError> {
    Ok(list_in_order(socket, index)?.into_iter().collect())
}

/// Like [`list`], but in the kernel's order. An interface's first IPv4 address is the source
/// address unless a route specifies another.
pub fn list_in_order(socket: &mut RequestSocket, index: u32) -> Result<Vec<AssignedAddress>, NetlinkError> {
    dump(socket, index, &|_| true)
}

/// Returns the addresses with a limited lifetime, such as those from DHCP or from router advertisements.
pub fn leased(socket: &mut RequestSocket) -> Result<Vec<IpAddr>, NetlinkError> {
    let mut messages = socket.dump("addresses", |handle| handle.address().dump().execute())?;
    messages.retain(|message| u32::from(message.header.flags.bits()) & AddressFlags::Permanent.bits() == 0);
    Ok(messages.iter().filter_map(AssignedAddress::from_message).map(|address| address.ip).collect())
}

/// Like [`list`], but only for these addresses. Decoding all others would take most of the time.
pub fn find(
    socket: &mut RequestSocket,
    index: u32,
    wanted: &BTreeSet<IpAddr>,
) -> Result<BTreeSet<AssignedAddress>, NetlinkError> {
    Ok(dump(socket, index, &|payload| is_among(payload, wanted))?.into_iter().collect())
}

/// Returns one of `vips` that an agent has added. The addresses of another daemon are not deprecated.
pub fn find_added_vip(socket: &mut RequestSocket, vips: &BTreeSet<IpAddr>) -> Result<Option<IpAddr>, NetlinkError> {
    Ok(find(socket, 0, vips)?.iter().find(|address| address.deprecated).map(|address| address.ip))
}

fn is_among(payload: &[u8], wanted: &BTreeSet<IpAddr>) -> bool {
    let attribute = |kind| wire::attribute(payload, HEADER_LEN, kind);
    let bytes = attribute(libc::IFA_LOCAL).or_else(|| attribute(libc::IFA_ADDRESS)).unwrap_or_default();
    let ip = <[u8; 4]>::try_from(bytes).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
    ip.is_ok_and(|ip| wanted.contains(&ip))
}

fn dump(
    socket: &mut RequestSocket,
    index: u32,
    is_wanted: &dyn Fn(&[u8]) -> bool,
) -> Result<Vec<AssignedAddress>, NetlinkError> {
    Ok(dump_messages(socket, index, is_wanted)?.iter().filter_map(AssignedAddress::from_message).collect())
}

fn dump_messages(
    socket: &mut RequestSocket,
    index: u32,
    is_wanted: &dyn Fn(&[u8]) -> bool,
) -> Result<Vec<AddressMessage>, NetlinkError> {
    let request = |handle: rtnetlink::Handle| handle.address().dump().match_ifindex(index).execute();
    // An old kernel ignores the filter. The index is the last field of `struct ifaddrmsg`.
    let is_wanted = |payload: &[u8]| (index == 0 || wire::u32_at(payload, 4) == Some(index)) && is_wanted(payload);
    match socket.dump_filtered("addresses", request, &is_wanted) {
        // An interface that has been removed has no addresses.
        Err(error) if error.errno() == Some(Errno::NODEV) => Ok(Vec::new()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn share_network_compares_the_prefix() {
        let near = |a: &str, b: &str, prefix| share_network(a.parse().unwrap(), b.parse().unwrap(), prefix);
        assert!(near("10.0.0.1", "10.0.0.2", 24) && near("10.0.0.1", "10.0.0.1", 32));
        assert!(!near("10.0.0.1", "10.0.1.2", 24) && !near("10.0.0.1", "10.0.0.2", 32));
        assert!(near("fd00::1", "fd00::2", 64) && !near("fd00::1", "fd00:0:0:1::2", 64));
        assert!(!near("10.0.0.1", "fd00::1", 8) && !near("10.0.0.1", "10.0.0.2", 0));
    }
}
