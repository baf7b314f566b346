//! Whether the VIPs of a configuration fit the addresses that this machine has.

use std::{collections::BTreeSet, net::IpAddr};

use baton_config::{Config, Vip};
use baton_netlink::{
    NetlinkError, RequestSocket,
    address::{self, Present, host_prefix, share_network},
    link::{self, Link},
};

/// LOOPBACK_IFINDEX (include/net/flow.h).
const LOOPBACK: u32 = 1;

/// What does not seem to fit. The agent starts all the same: it may be an address that an agent before it has left on a device without any other.
/// Nothing is said on a machine that is not the one of the configuration.
pub fn check_here(config: &Config) -> Vec<String> {
    RequestSocket::open()
        .and_then(|mut socket| look(config, &mut socket))
        .unwrap_or_else(|error| vec![format!("cannot check the VIPs against this machine's addresses: {error}")])
}

fn look(config: &Config, socket: &mut RequestSocket) -> Result<Vec<String>, NetlinkError> {
    let (links, present) = (link::list(socket)?, address::list(socket, 0)?);
    let mut doubts = Vec::new();
    let is_me = |ip: IpAddr| present.iter().any(|found| found.ip == ip);
    let Some(me) = config.me().filter(|me| me.links.iter().any(|link| is_me(link.address))) else {
        return Ok(doubts);
    };
    let vips = || config.shared.groups.values().flat_map(|group| &group.vips);
    let all: BTreeSet<IpAddr> = vips().map(|vip| vip.address).collect();
    let own: Vec<&Present> = present.iter().filter(|found| found.index != LOOPBACK && !found.deprecated).collect();
    let machine = Machine { links: &links, own: &own, vips: &all };
    let fronts = me.front.iter().filter_map(|device| links.iter().find(|link| link.goes_by(device)));
    doubts.extend(fronts.filter_map(|front| taken(front, links.iter())));
    for vip in vips() {
        let Some(device) = vip.device.get(&me.id) else { continue };
        doubts.extend(machine.is_own(vip, device));
        doubts.extend(machine.is_elsewhere(vip, device));
    }
    Ok(doubts)
}

/// What to do about a front, if another device takes its packets.
pub fn taken<'l>(front: &Link, mut links: impl Iterator<Item = &'l Link>) -> Option<String> {
    let taker = links.find(|link| front.port && Some(link.index) == front.controller)?;
    let (front, taker) = (&front.name, &taker.name);
    Some(format!(
        "interface {front} is a port of {taker}, which receives its packets, so clients may not reach the VIPs; list \
         {taker} in this node's `interfaces`, or run `ip link set {front} nomaster`"
    ))
}

/// What a machine has. An address that an agent has left there is none of its own.
struct Machine<'a> {
    links: &'a [Link],
    own: &'a [&'a Present],
    vips: &'a BTreeSet<IpAddr>,
}

impl Machine<'_> {
    fn name(&self, index: u32) -> &str {
        self.links.iter().find(|link| link.index == index).map_or("?", |link| &link.name)
    }

    /// The VIP is the machine's own address: where the group does not run the agent would take it away. One that stands on its front beside
    /// the machine's own was left there by somebody else, and may go.
    fn is_own(&self, vip: &Vip, device: &str) -> Option<String> {
        let found = self.own.iter().find(|found| found.ip == vip.address)?;
        let name = self.name(found.index);
        let front = self.links.iter().find(|link| link.goes_by(device)).map(|link| link.index);
        let beside = |other: &&&Present| {
            let link_local = matches!(other.ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
            other.index == found.index
                && other.ip.is_ipv4() == found.ip.is_ipv4()
                && !self.vips.contains(&other.ip)
                && !link_local
        };
        if front == Some(found.index) && self.own.iter().any(|other| beside(&other)) {
            return None;
        }
        Some(format!(
            "VIP {} is already an address of this machine on {name}; choose an unused address or, if other software \
             left it behind, run `ip address del {}/{} dev {name}`",
            vip.address, found.ip, found.prefix
        ))
    }

    /// The VIP belongs to the network of another device than its front.
    fn is_elsewhere(&self, vip: &Vip, device: &str) -> Option<String> {
        let front = self.links.iter().find(|link| link.goes_by(device))?;
        let covers = |found: &&&Present| {
            let own = found.prefix < host_prefix(found.ip) && !self.vips.contains(&found.ip);
            own && share_network(found.ip, vip.address, found.prefix)
        };
        let mut networks = self.own.iter().filter(covers);
        if networks.clone().any(|found| found.index == front.index) {
            return None;
        }
        let other = self.name(networks.next()?.index);
        Some(format!(
            "VIP {} is in the subnet of {other}, but is configured on {device}, where clients cannot reach it; \
             correct this node's `interfaces` or the VIP's `device`",
            vip.address
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// What is said of a VIP on `eth0` where a machine has these addresses on `eth0` (2) and `eth1` (3).
    fn said(vip: &str, own: &[(u32, &str, u8)]) -> (bool, bool) {
        let address = |(index, ip, prefix): &(u32, &str, u8)| Present {
            index: *index,
            ip: ip.parse().unwrap(),
            prefix: *prefix,
            unusable: false,
            deprecated: false,
        };
        let present: Vec<Present> = own.iter().map(address).collect();
        let link = |index, name: &str| Link { index, name: name.to_owned(), ..Link::default() };
        let address = vip.parse().unwrap();
        let machine = Machine {
            links: &[link(2, "eth0"), link(3, "eth1")],
            own: &present.iter().collect::<Vec<_>>(),
            vips: &BTreeSet::from([address]),
        };
        let vip = Vip {
            address,
            prefix: 24,
            device: BTreeMap::new(),
            label: None,
            scope: baton_config::AddressScope::Global,
        };
        (machine.is_own(&vip, "eth0").is_some(), machine.is_elsewhere(&vip, "eth0").is_some())
    }

    #[test]
    fn a_vip_must_not_be_the_machines_own_address() {
        assert_eq!(said("192.0.2.1", &[(2, "192.0.2.1", 24)]), (true, false));
        assert_eq!(said("198.51.100.1", &[(2, "192.0.2.1", 24), (3, "198.51.100.1", 32)]), (true, false));
        // Left there by another program, beside the machine's own.
        assert_eq!(said("192.0.2.10", &[(2, "192.0.2.1", 24), (2, "192.0.2.10", 24)]), (false, false));
        assert_eq!(said("2001:db8::1", &[(2, "2001:db8::1", 64), (2, "fe80::1", 64)]), (true, false));
    }

    #[test]
    fn a_front_is_no_part_of_another_device() {
        let link = |index, name: &str| Link { index, name: name.to_owned(), ..Link::default() };
        let said = |port| taken(&Link { controller: Some(3), port, ..link(2, "eth0") }, [link(3, "br0")].iter());
        assert!(said(true).unwrap().contains("eth0 is a port of br0"));
        // A VRF.
        assert_eq!(said(false), None);
    }

    #[test]
    fn a_vip_belongs_to_the_network_of_its_front() {
        let both = [(2, "192.0.2.1", 24), (3, "198.51.100.1", 24)];
        assert_eq!(said("192.0.2.10", &both), (false, false));
        assert_eq!(said("198.51.100.10", &both), (false, true));
        // A network that the machine has no address in may well be there.
        assert_eq!(said("203.0.113.10", &both), (false, false));
    }
}
