//! Addresses: any number of IPv4 and IPv6 addresses added or removed in one batch, encoded in advance.
//!
//! IPv6 addresses carry IFA_F_NODAD, so they are never tentative: the lease, not duplicate address detection, keeps a
//! second owner away. The kernel inserts the local route of an IPv6 address from a workqueue (addrconf_dad_work), which
//! waits for the CPU behind everything else; until then it drops packets to the address. So a local route is added before
//! the address, and packets are accepted when the call returns.
//!
//! Adding an IPv6 address costs time in proportion to the multicast groups of its device: for each address the kernel
//! walks all of them (ipv6_find_idev calls ipv6_mc_up), 0.3 to 0.7 µs each, so that a thousand addresses take 0.5 s and more.
//! Routes have no such cost. [`AddressSet::accept`] therefore adds all routes at once; the addresses, which only neighbours
//! that solicit need, may follow in pieces ([`AddressSet::add_range`]).
//!
//! An IPv4 address takes some 17 µs, most of them for who listens to such news, and its local route 5. Where there are many, packets are
//! accepted by their routes first ([`AddressSet::accept_early`]); these go once the addresses stand there.
//!
//! Addresses are removed in the reverse order: with `promote_secondaries` the kernel walks the rest of a network's addresses for each
//! one that goes before them, which takes 15 s for 2,000.

mod blocks;
mod set;

use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

use netlink_packet_route::{
    AddressFamily,
    address::{AddressAttribute, AddressFlags, AddressHeader, AddressMessage, AddressScope, CacheInfo},
};
use rustix::io::Errno;

use super::{error::NetlinkError, route::Route, socket::RequestSocket, wire};

pub use set::{AddressSet, Outcome};

pub(super) const RTM_NEWADDR: u16 = 20;
pub(super) const RTM_DELADDR: u16 = 21;
const RTM_GETADDR: u16 = 22;
/// struct ifaddrmsg (linux/if_addr.h) is this long.
const HEADER_LEN: usize = 8;
const IFA_ADDRESS: u16 = 1;
const IFA_LOCAL: u16 = 2;
const IFA_FLAGS: u16 = 8;
/// "For ever" in struct ifa_cacheinfo.
const FOR_EVER: u32 = u32::MAX;
/// IFNAMSIZ - 1: labels are as short as device names.
const LABEL_LEN_MAX: usize = 15;

/// One address on one device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// The address.
    pub ip: IpAddr,
    /// Prefix length in bits.
    pub prefix: u8,
    /// The device's name, for texts.
    pub device: Arc<str>,
    /// The device's ifindex.
    pub index: u32,
    /// IPv4 label ("eth0:vip"); the kernel wants it to begin with the device's name only by custom.
    pub label: Option<String>,
    /// Where the address is valid.
    pub scope: Scope,
    /// Whether the kernel adds the route of the prefix (IFA_F_NOPREFIXROUTE when false).
    pub prefix_route: bool,
    /// Whether the node may choose it as a source by itself; false makes an IPv6 address deprecated (RFC 4862, 5.5.4).
    pub preferred: bool,
}

/// Where an address is valid (RT_SCOPE_*).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scope {
    /// Everywhere.
    #[default]
    Universe,
    /// On this link.
    Link,
    /// On this machine.
    Host,
}

/// The prefix length of an address that stands for itself alone.
pub fn host_prefix(ip: IpAddr) -> u8 {
    if ip.is_ipv4() { 32 } else { 128 }
}

/// Whether two addresses have their first `prefix` bits in common.
pub fn share_network(a: IpAddr, b: IpAddr, prefix: u8) -> bool {
    let bits = |ip: IpAddr| match ip {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96, 32),
        IpAddr::V6(ip) => (ip.to_bits(), 128),
    };
    let ((a, width), (b, other)) = (bits(a), bits(b));
    let mask = u128::MAX.checked_shl(128 - u32::from(prefix.min(128))).unwrap_or(0);
    width == other && prefix > 0 && a & mask == b & mask
}

/// Applies a function to the host bits of an address. It gets them and their mask.
pub fn map_host_bits(ip: IpAddr, prefix: u8, change: impl FnOnce(u128, u128) -> u128) -> IpAddr {
    let mask = u128::MAX.checked_shr(128 - u32::from(host_prefix(ip).saturating_sub(prefix))).unwrap_or(0);
    let changed = |bits: u128| bits & !mask | change(bits & mask, mask) & mask;
    match ip {
        IpAddr::V4(ip) => IpAddr::V4((changed(ip.to_bits().into()) as u32).into()),
        IpAddr::V6(ip) => IpAddr::V6(changed(ip.to_bits()).into()),
    }
}

impl Address {
    /// An address with the defaults of a VIP: valid everywhere, no route of its prefix, usable as a source.
    pub fn vip(ip: IpAddr, prefix: u8, device: &str, index: u32) -> Self {
        Self {
            ip,
            prefix,
            device: Arc::from(device),
            index,
            label: None,
            scope: Scope::Universe,
            prefix_route: false,
            preferred: true,
        }
    }

    /// Name and place, for texts: "address 192.0.2.10/32 on eth0".
    pub fn describe(&self) -> String {
        format!("address {}/{} on {}", self.ip, self.prefix, self.device)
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
        let mut flags = AddressFlags::Nodad;
        flags.set(AddressFlags::Noprefixroute, !self.prefix_route);
        let mut message = AddressMessage::default();
        message.header = AddressHeader {
            family: if self.ip.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 },
            prefix_len: self.prefix,
            scope: match self.scope {
                Scope::Universe => AddressScope::Universe,
                Scope::Link => AddressScope::Link,
                Scope::Host => AddressScope::Host,
            },
            index: self.index,
            ..AddressHeader::default()
        };
        message.attributes =
            vec![AddressAttribute::Local(self.ip), AddressAttribute::Address(self.ip), AddressAttribute::Flags(flags)];
        if let (Some(label), IpAddr::V4(_)) = (&self.label, self.ip) {
            message.attributes.push(AddressAttribute::Label(label.clone()));
        }
        if !self.preferred {
            let mut life = CacheInfo::default();
            life.ifa_preferred = 0;
            life.ifa_valid = FOR_EVER;
            message.attributes.push(AddressAttribute::CacheInfo(life));
        }
        message
    }

    /// The local route that makes an IPv6 address work at once (see the module's text).
    fn local_route(&self) -> Option<Route> {
        match self.ip {
            IpAddr::V6(ip) => Some(Route::local(ip.into(), self.index)),
            IpAddr::V4(_) => None,
        }
    }
}

/// An address as the kernel reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Present {
    /// The device's ifindex.
    pub index: u32,
    /// The address.
    pub ip: IpAddr,
    /// Prefix length in bits.
    pub prefix: u8,
    /// Whether the kernel does not use it yet, or found a duplicate (IFA_F_TENTATIVE without OPTIMISTIC, IFA_F_DADFAILED).
    pub unusable: bool,
    /// Whether the node does not choose it as a source by itself (IFA_F_DEPRECATED): so the agent adds VIPs, and hardly anybody else.
    pub deprecated: bool,
}

/// Read an RTM_NEWADDR or RTM_DELADDR payload.
pub fn parse(payload: &[u8]) -> Option<Present> {
    let prefix = *payload.get(1)?;
    let mut flags = u32::from(*payload.get(2)?);
    let index = wire::u32_at(payload, 4)?;
    let (mut local, mut remote) = (None, None);
    for (kind, value) in wire::attributes(payload, HEADER_LEN) {
        match kind {
            IFA_LOCAL => local = wire::ip(value),
            IFA_ADDRESS => remote = wire::ip(value),
            IFA_FLAGS => flags = wire::u32_at(value, 0).unwrap_or(flags),
            _ => {}
        }
    }
    let flags = AddressFlags::from_bits_retain(flags);
    let tentative = flags.contains(AddressFlags::Tentative) && !flags.contains(AddressFlags::Optimistic);
    let unusable = tentative || flags.contains(AddressFlags::Dadfailed);
    // On point-to-point links IFA_ADDRESS is the peer's: the node's own is IFA_LOCAL where that is given.
    let deprecated = flags.contains(AddressFlags::Deprecated);
    Some(Present { index, ip: local.or(remote)?, prefix, unusable, deprecated })
}

/// The addresses on one device (`index`), or on all (0).
///
/// # Errors
/// As [`RequestSocket::dump`].
pub fn list(socket: &mut RequestSocket, index: u32) -> Result<BTreeSet<Present>, NetlinkError> {
    Ok(in_order(socket, index)?.into_iter().collect())
}

/// The same in the kernel's order: the node speaks by a device's first IPv4 address where no route says otherwise.
///
/// # Errors
/// As [`RequestSocket::dump`].
pub fn in_order(socket: &mut RequestSocket, index: u32) -> Result<Vec<Present>, NetlinkError> {
    let mut message = AddressMessage::default();
    message.header.index = index;
    let kept = match socket.dump(RTM_GETADDR, &message) {
        // A device that is gone has no addresses.
        Err(error) if error.errno() == Some(Errno::NODEV) => Vec::new(),
        other => other?,
    };
    Ok(kept
        .iter()
        .filter(|(kind, _)| *kind == RTM_NEWADDR)
        .filter_map(|(_, payload)| parse(payload))
        .filter(|present| index == 0 || present.index == index)
        .collect())
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("netlink", |bytes| {
    parse(bytes);
    super::link::parse(bytes);
    super::generic::Family::parse(bytes);
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_share_their_network() {
        let near = |a: &str, b: &str, prefix| share_network(a.parse().unwrap(), b.parse().unwrap(), prefix);
        assert!(near("10.0.0.1", "10.0.0.2", 24) && near("10.0.0.1", "10.0.0.1", 32));
        assert!(!near("10.0.0.1", "10.0.1.2", 24) && !near("10.0.0.1", "10.0.0.2", 32));
        assert!(near("fd00::1", "fd00::2", 64) && !near("fd00::1", "fd00:0:0:1::2", 64));
        assert!(!near("10.0.0.1", "fd00::1", 8) && !near("10.0.0.1", "10.0.0.2", 0));
    }
}
