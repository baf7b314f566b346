//! Finds the members' addresses on the client network, so that heartbeats use it as a further link.

use std::net::IpAddr;

use baton_types::ids::Role;

use crate::invitees::{Invitee, same_network};

/// Returns a member's own address on the network of `neighbor`, unless it has a link there. A VIP
/// may be assigned, because another daemon still serves it.
pub fn address_near(member: &Invitee, neighbor: IpAddr, vips: &[IpAddr]) -> Option<IpAddr> {
    let unused =
        member.devices.iter().filter(|device| device.addresses.iter().all(|(own, _)| !member.backplane.contains(own)));
    let mut addresses = unused.flat_map(|device| &device.addresses);
    // The kernel sends through only one of two cards in the same subnet.
    let has_link = |own: (IpAddr, u8)| member.backplane.iter().any(|link| same_network(*link, own));
    addresses
        .find(|own| same_network(neighbor, **own) && !vips.contains(&own.0) && !has_link(**own))
        .map(|(address, _)| *address)
}

/// Returns the addresses on a node's client-facing interfaces that could become a link.
pub fn client_addresses(node: &Invitee, vips: &[IpAddr]) -> Vec<IpAddr> {
    let devices = node.devices.iter().filter(|device| node.interfaces.contains(&device.name));
    devices.flat_map(|device| &device.addresses).filter_map(|(address, _)| address_near(node, *address, vips)).collect()
}

/// Appends the first client network that at least two members share to their links. Members that are
/// not on it, or have not connected, keep their links.
pub fn with_client_network(members: &[Invitee], vips: &[IpAddr]) -> Vec<Invitee> {
    let mut extended = members.to_vec();
    let links = members.iter().map(|member| member.backplane.len()).max().unwrap_or(0);
    let nodes = members.iter().filter(|member| member.role == Role::Node && links < baton_config::LINKS_MAX);
    for neighbor in nodes.flat_map(|node| client_addresses(node, vips)) {
        let near = |member: &Invitee| {
            if member.backplane.len() == links { address_near(member, neighbor, vips) } else { None }
        };
        let found: Vec<IpAddr> = members.iter().filter_map(near).collect();
        let are_distinct = found.iter().enumerate().all(|(at, address)| !found[..at].contains(address));
        if found.len() >= 2 && are_distinct {
            for member in &mut extended {
                member.backplane.extend(near(member));
            }
            break;
        }
    }
    extended
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::Interface;

    /// Returns the links of two nodes and an arbiter that have these addresses on eth0.
    fn links(backplane: [u8; 3], eth0: [&[&str]; 3]) -> Vec<String> {
        let member = |(host, addresses): (u8, &[&str])| {
            let (role, [a, b, c]) = (if host == 3 { Role::Arbiter } else { Role::Node }, backplane);
            let mut member = Invitee::new("m", role, vec![[a, b, c, host].into()], vec!["eth0".to_owned()]);
            let addresses = addresses.iter().map(|address| (address.parse().unwrap(), 24)).collect();
            member.devices = vec![Interface { name: "eth0".to_owned(), addresses }];
            member
        };
        let members: Vec<_> = (1..).zip(eth0).map(member).collect();
        let extended = with_client_network(&members, &[[192, 0, 2, 10].into()]);
        extended.iter().flat_map(|member| &member.backplane[1..]).map(IpAddr::to_string).collect()
    }

    #[test]
    fn the_members_on_the_client_network_get_their_own_address_there() {
        let added = links([10, 0, 0], [&["192.0.2.10", "192.0.2.1"], &["192.0.2.2"], &["198.51.100.3"]]);
        assert_eq!(added, ["192.0.2.1", "192.0.2.2"]);
    }

    #[test]
    fn a_network_that_is_not_shared_or_is_already_a_link_is_not_added() {
        assert!(links([10, 0, 0], [&["192.0.2.1"], &["198.51.100.2"], &[]]).is_empty());
        assert!(links([10, 0, 0], [&["192.0.2.1"], &["192.0.2.1"], &[]]).is_empty());
        assert!(links([192, 0, 2], [&["192.0.2.5"], &["192.0.2.6"], &[]]).is_empty());
        assert!(links([192, 0, 2], [&["192.0.2.1", "192.0.2.5"], &["192.0.2.2", "192.0.2.6"], &[]]).is_empty());
    }
}
