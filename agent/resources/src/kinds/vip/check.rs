//! Checks the configured VIPs against the addresses of this machine.

use std::{collections::BTreeSet, net::IpAddr};

use baton_config::{Config, Vip};
use baton_netlink::{
    NetlinkError, RequestSocket,
    address::{self, AssignedAddress, host_prefix, share_network},
    link::{self, Kind, Link},
    link_cache,
};

/// Returns warnings about VIPs that seem to conflict with this machine's addresses.
///
/// They are not errors, because a previous agent may have left a VIP as the only address of an
/// interface. The list is empty on a machine that does not have the configured member's backplane
/// address.
pub fn check_local_addresses(config: &Config) -> Vec<String> {
    RequestSocket::open()
        .and_then(|mut socket| find_problems(config, &mut socket))
        .unwrap_or_else(|error| vec![format!("cannot check the VIPs against this machine's addresses: {error}")])
}

fn find_problems(config: &Config, socket: &mut RequestSocket) -> Result<Vec<String>, NetlinkError> {
    let links = link_cache::list(socket)?;
    let present = address::list(socket, 0)?;
    let mut warnings = Vec::new();
    let is_me = |ip: IpAddr| present.iter().any(|found| found.ip == ip);
    let Some(me) = config.me().filter(|me| me.current_addresses().any(is_me)) else {
        return Ok(warnings);
    };
    let vips = || config.shared.groups.values().flat_map(|group| &group.vips);
    let all: BTreeSet<IpAddr> = vips().map(|vip| vip.address).collect();
    let own: Vec<&AssignedAddress> =
        present.iter().filter(|found| found.index != baton_netlink::link::LOOPBACK && !found.deprecated).collect();
    let machine = LocalAddresses { links: &links, own: &own, vips: &all };
    let interfaces = me.interfaces.iter().filter_map(|device| links.iter().find(|link| link.has_name(device)));
    warnings.extend(interfaces.filter_map(|interface| enslaved_interface_warning(interface, links.iter())));
    for vip in vips() {
        let Some(device) = vip.interface.get(&me.id) else { continue };
        warnings.extend(machine.check_not_local_address(vip, device));
        warnings.extend(machine.check_subnet_interface(vip, device));
    }
    Ok(warnings)
}

/// Returns an error for each interface that can never receive the frames for a group's virtual MAC address.
pub fn check_virtual_macs(config: &Config) -> Vec<String> {
    let mut errors = Vec::new();
    for group in config.shared.groups.values().filter(|group| group.virtual_mac.is_some()) {
        let interfaces: BTreeSet<&String> =
            group.vips.iter().filter_map(|vip| vip.interface.get(&config.this.id)).collect();
        for name in interfaces {
            // A missing interface is reported elsewhere.
            let found = RequestSocket::open().and_then(|mut socket| link::by_name(&mut socket, name));
            if found.is_ok_and(|link| link.kind == Kind::SingleMac) {
                errors.push(format!(
                    "the `virtual_mac` of group {} cannot work on {name}, because a macvlan or ipvlan receives only \
                     the frames for its own MAC address; remove `virtual_mac`, or use the interface below {name}",
                    group.id
                ));
            }
        }
    }
    errors
}

/// Returns a warning if a client interface is a port of another interface, which then receives its
/// packets.
pub fn enslaved_interface_warning<'l>(interface: &Link, mut links: impl Iterator<Item = &'l Link>) -> Option<String> {
    let controller = links.find(|link| interface.port && Some(link.index) == interface.controller)?;
    let interface = &interface.name;
    let controller = &controller.name;
    Some(format!(
        "interface {interface} is a port of {controller}, which receives its packets, so clients may not reach the VIPs; list \
         {controller} in this node's `interfaces`, or run `ip link set {interface} nomaster`"
    ))
}

/// The interfaces and addresses of this machine. Addresses that an agent left behind do not count
/// as its own.
struct LocalAddresses<'a> {
    links: &'a [Link],
    own: &'a [&'a AssignedAddress],
    vips: &'a BTreeSet<IpAddr>,
}

impl LocalAddresses<'_> {
    fn name(&self, index: u32) -> &str {
        self.links.iter().find(|link| link.index == index).map_or("?", |link| &link.name)
    }

    /// Warns if the VIP is the machine's own address, which the agent would remove wherever the
    /// group does not run. A VIP that is on its interface next to the machine's own address was
    /// left by other software, and can be removed.
    fn check_not_local_address(&self, vip: &Vip, device: &str) -> Option<String> {
        let found = self.own.iter().find(|found| found.ip == vip.address)?;
        let name = self.name(found.index);
        let interface = self.links.iter().find(|link| link.has_name(device)).map(|link| link.index);
        let beside = |other: &&&AssignedAddress| {
            let link_local = matches!(other.ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
            other.index == found.index
                && other.ip.is_ipv4() == found.ip.is_ipv4()
                && !self.vips.contains(&other.ip)
                && !link_local
        };
        if interface == Some(found.index) && self.own.iter().any(|other| beside(&other)) {
            return None;
        }
        Some(format!(
            "VIP {} is already an address of this machine on {name}; choose an unused address or, if other software \
             left it behind, run `ip address del {}/{} dev {name}`",
            vip.address, found.ip, found.prefix
        ))
    }

    /// Warns if the VIP is in the subnet of a different interface than the configured one.
    fn check_subnet_interface(&self, vip: &Vip, device: &str) -> Option<String> {
        let interface = self.links.iter().find(|link| link.has_name(device))?;
        let covers = |found: &&&AssignedAddress| {
            let own = found.prefix < host_prefix(found.ip) && !self.vips.contains(&found.ip);
            own && share_network(found.ip, vip.address, found.prefix)
        };
        let mut networks = self.own.iter().filter(covers);
        if networks.clone().any(|found| found.index == interface.index) {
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

    /// Returns which of the two warnings a VIP on `eth0` gets, given these addresses on `eth0` (2)
    /// and `eth1` (3).
    fn warnings_for(vip: &str, own: &[(u32, &str, u8)]) -> (bool, bool) {
        let address = |(index, ip, prefix): &(u32, &str, u8)| AssignedAddress {
            index: *index,
            ip: ip.parse().unwrap(),
            prefix: *prefix,
            unusable: false,
            deprecated: false,
        };
        let present: Vec<AssignedAddress> = own.iter().map(address).collect();
        let link = |index, name: &str| Link { index, name: name.to_owned(), ..Link::default() };
        let address = vip.parse().unwrap();
        let machine = LocalAddresses {
            links: &[link(2, "eth0"), link(3, "eth1")],
            own: &present.iter().collect::<Vec<_>>(),
            vips: &BTreeSet::from([address]),
        };
        let vip = Vip {
            address,
            prefix: 24,
            interface: BTreeMap::new(),
            label: None,
            scope: baton_config::AddressScope::Global,
        };
        (
            machine.check_not_local_address(&vip, "eth0").is_some(),
            machine.check_subnet_interface(&vip, "eth0").is_some(),
        )
    }

    #[test]
    fn a_vip_must_not_be_the_machines_own_address() {
        assert_eq!(warnings_for("192.0.2.1", &[(2, "192.0.2.1", 24)]), (true, false));
        assert_eq!(warnings_for("198.51.100.1", &[(2, "192.0.2.1", 24), (3, "198.51.100.1", 32)]), (true, false));
        // Another program left the VIP next to the machine's own address.
        assert_eq!(warnings_for("192.0.2.10", &[(2, "192.0.2.1", 24), (2, "192.0.2.10", 24)]), (false, false));
        assert_eq!(warnings_for("2001:db8::1", &[(2, "2001:db8::1", 64), (2, "fe80::1", 64)]), (true, false));
    }

    #[test]
    fn client_interface_must_not_be_a_bridge_port() {
        let link = |index, name: &str| Link { index, name: name.to_owned(), ..Link::default() };
        let warnings_for = |port| {
            enslaved_interface_warning(&Link { controller: Some(3), port, ..link(2, "eth0") }, [link(3, "br0")].iter())
        };
        assert!(warnings_for(true).unwrap().contains("eth0 is a port of br0"));
        // A VRF is a controller too, but does not take the packets.
        assert_eq!(warnings_for(false), None);
    }

    #[test]
    fn vip_must_be_in_the_subnet_of_its_interface() {
        let both = [(2, "192.0.2.1", 24), (3, "198.51.100.1", 24)];
        assert_eq!(warnings_for("192.0.2.10", &both), (false, false));
        assert_eq!(warnings_for("198.51.100.10", &both), (false, true));
        // A subnet in which the machine has no address can still be on the link.
        assert_eq!(warnings_for("203.0.113.10", &both), (false, false));
    }
}
