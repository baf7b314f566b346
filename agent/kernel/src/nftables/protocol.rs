//! The protocols whose packets the gate in nftables examines.

use std::net::IpAddr;

use baton_netlink::nftables::{Field, Key, MetaKey, Rule};
use baton_types::gate::GateRole;

/// A protocol whose packets contain VIPs. Each has a set of all VIPs, and one of those that are open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Ipv4,
    Ipv6,
    Arp,
}

impl Protocol {
    pub const ALL: [Self; 3] = [Self::Ipv4, Self::Ipv6, Self::Arp];

    pub fn vips(self) -> &'static str {
        if self == Self::Ipv6 { "vips6" } else { "vips4" }
    }

    pub fn open(self) -> &'static str {
        if self == Self::Ipv6 { "open6" } else { "open4" }
    }

    /// Returns the keys of those addresses that this protocol carries.
    pub fn keys(self, addresses: impl Iterator<Item = IpAddr>) -> Vec<Key> {
        let key = |address| match address {
            IpAddr::V4(ip) => ip.octets().to_vec(),
            IpAddr::V6(ip) => ip.octets().to_vec(),
        };
        addresses.filter(|address| address.is_ipv6() == (self == Self::Ipv6)).map(key).collect()
    }

    /// A node receives or drains only with BPF, whose programs then select the flows.
    pub fn is_open_for(self, role: GateRole) -> bool {
        match role {
            GateRole::Closed => false,
            GateRole::Owner { .. } => true,
            GateRole::Drain { .. } | GateRole::Receive { .. } => self != Self::Arp,
        }
    }

    pub const fn address_bytes(self) -> u32 {
        if matches!(self, Self::Ipv6) { 16 } else { 4 }
    }

    pub fn packets(self) -> Rule {
        match self {
            Self::Ipv4 => Rule::when(Field::Meta(MetaKey::Nfproto), &[libc::NFPROTO_IPV4 as u8]),
            Self::Ipv6 => Rule::when(Field::Meta(MetaKey::Nfproto), &[libc::NFPROTO_IPV6 as u8]),
            Self::Arp => Rule::default(),
        }
    }

    pub const fn source(self) -> Field {
        match self {
            Self::Ipv4 => Field::Network(12, 4),
            Self::Ipv6 => Field::Network(8, 16),
            Self::Arp => Field::Network(14, 4),
        }
    }

    pub const fn destination(self) -> Field {
        match self {
            Self::Ipv4 => Field::Network(16, 4),
            Self::Ipv6 => Field::Network(24, 16),
            Self::Arp => Field::Network(24, 4),
        }
    }
}
