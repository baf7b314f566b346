//! What the driver knows of this machine's network: which front links are up, which VIPs stand on them, and whether a device that the
//! kernel side works on was made again.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use baton_cluster::ids::GroupId;
use baton_config::Config;
use baton_kernel::Interface;
use baton_netlink::{
    address::{AssignedAddress, host_prefix, share_network},
    link::{Link, Mac},
    watch::{Event, Watch},
};
use baton_resources::vip;

/// The devices and the addresses on them.
#[derive(Clone, Debug, Default)]
pub struct NetworkState {
    /// Whether each front device can carry packets, by its name in the configuration.
    client_interfaces: BTreeMap<String, bool>,
    /// The numbers of the devices that the gate was put on; empty where nothing is enforced.
    gated: BTreeSet<u32>,
    /// This machine's address on each backplane link.
    backplane: Vec<IpAddr>,
    /// All devices, by number.
    links: BTreeMap<u32, Link>,
    /// The addresses that stand somewhere, each with its prefix length.
    present: BTreeSet<(u32, IpAddr, u8)>,
    /// The VIPs of all groups.
    vips: BTreeMap<IpAddr, GroupId>,
}

impl NetworkState {
    /// The network as a watch finds it. `gated` are the devices that the gate is on; `None` where there are no programs.
    pub fn new(config: &Config, gated: Option<&[Interface]>, watch: &Watch) -> Self {
        let me = config.me();
        let mut network = Self {
            client_interfaces: me.iter().flat_map(|me| &me.interfaces).map(|device| (device.clone(), false)).collect(),
            gated: gated.iter().copied().flatten().map(|device| device.ifindex).collect(),
            backplane: me.iter().flat_map(|me| &me.links).map(|link| link.address).collect(),
            links: watch.links().map(|link| (link.index, link.clone())).collect(),
            present: watch.addresses().map(|found| (found.index, found.ip, found.prefix)).collect(),
            vips: BTreeMap::new(),
        };
        network.update_interface_states();
        network.set_vips(config);
        network
    }

    pub fn set_vips(&mut self, config: &Config) {
        let groups = config.shared.groups.values();
        self.vips = groups.flat_map(|group| group.vips.iter().map(|vip| (vip.address, group.id.clone()))).collect();
    }

    /// Takes note of a change; returns the front devices that went up or down by it.
    pub fn apply(&mut self, event: &Event) -> Vec<(String, bool)> {
        match event {
            Event::Link { now, .. } => {
                self.links.insert(now.index, now.clone());
                self.update_interface_states()
            }
            Event::LinkRemoved(link) => {
                self.links.remove(&link.index);
                self.present.retain(|(index, ..)| *index != link.index);
                self.update_interface_states()
            }
            Event::Address(address) => {
                self.present.insert((address.index, address.ip, address.prefix));
                Vec::new()
            }
            Event::AddressRemoved(address) => {
                self.present.remove(&(address.index, address.ip, address.prefix));
                Vec::new()
            }
            // What changed meanwhile has come as events of its own.
            Event::RouteOrRuleRemoved | Event::Resynced => Vec::new(),
        }
    }

    /// Looks which fronts are up, and returns those of which that has changed.
    fn update_interface_states(&mut self) -> Vec<(String, bool)> {
        let (links, gated) = (&self.links, &self.gated);
        let is_up = |device: &str| find(links, device).is_some_and(|link| link.ready() && has_gate(gated, link.index));
        let changed = self.client_interfaces.iter_mut().filter_map(|(device, known)| {
            let up = is_up(device);
            (std::mem::replace(known, up) != up).then(|| (device.clone(), up))
        });
        changed.collect()
    }

    /// A front device that the gate is not on: it was made again, or another one took its name. What is served there knows no
    /// lease, so nothing may be, and only a new start puts the gate on it.
    pub fn ungated(&self) -> Option<&str> {
        let is_ungated = |device: &&String| self.find(device).is_some_and(|link| !has_gate(&self.gated, link.index));
        self.client_interfaces.keys().find(is_ungated).map(String::as_str)
    }

    /// Whether an event requires programs to be attached or detached.
    pub fn changes_interfaces(&self, event: &Event) -> bool {
        match event {
            Event::Link { now, before } => before.as_ref().is_none_or(|before| before.name != now.name),
            Event::Address(address) | Event::AddressRemoved(address) => self.backplane.contains(&address.ip),
            Event::LinkRemoved(_) | Event::Resynced => true,
            Event::RouteOrRuleRemoved => false,
        }
    }

    /// The interface with this index, and the prefix length of a backplane link's address on it.
    pub fn backplane_interface(&self, link: usize, index: u32) -> Option<(&Link, u8)> {
        let ip = *self.backplane.get(link)?;
        let (.., prefix) = self.present.range((index, ip, 0)..=(index, ip, u8::MAX)).next()?;
        Some((self.links.get(&index)?, *prefix))
    }

    /// While a front is down: the groups that need none of those that are.
    pub fn unaffected_groups(&self, config: &Config) -> Vec<GroupId> {
        if self.all_interfaces_up() {
            return Vec::new();
        }
        let down = || self.client_interfaces.iter().filter(|(_, up)| !**up).map(|(device, _)| device);
        let groups = config.shared.groups.values();
        let unaffected_groups =
            groups.filter(|group| !down().any(|device| group.needs_interface(config.this.id, device)));
        unaffected_groups.map(|group| group.id.clone()).collect()
    }

    /// Whether all front links are up. An arbiter has none: true.
    pub fn all_interfaces_up(&self) -> bool {
        self.client_interfaces.values().all(|up| *up)
    }

    /// Each front device, and whether it is up.
    pub fn client_interfaces(&self) -> impl Iterator<Item = (&str, bool)> {
        self.client_interfaces.iter().map(|(device, up)| (device.as_str(), *up))
    }

    /// What to do about fronts whose packets other devices take.
    pub fn enslaved_warnings(&self) -> impl Iterator<Item = String> {
        let interfaces = self.client_interfaces.keys().filter_map(|device| self.find(device));
        interfaces.filter_map(|interface| vip::enslaved_interface_warning(interface, self.links.values()))
    }

    /// The device of a name.
    pub fn find(&self, device: &str) -> Option<&Link> {
        find(&self.links, device)
    }

    /// Whether a device of this machine has an Ethernet address.
    pub fn is_own(&self, mac: Mac) -> bool {
        self.links.values().any(|link| link.mac == Some(mac))
    }

    /// Whether an address stands on a device.
    pub fn has(&self, device: &str, ip: IpAddr) -> bool {
        self.find(device).is_some_and(|link| self.is_assigned(link.index, ip))
    }

    fn is_assigned(&self, index: u32, ip: IpAddr) -> bool {
        self.present.range((index, ip, 0)..=(index, ip, u8::MAX)).next().is_some()
    }

    /// Whether an interface has an address of the node's own in a VIP's network.
    pub fn has_own_address(&self, device: &str, vip: IpAddr) -> bool {
        let Some(link) = self.find(device) else { return false };
        let lowest = IpAddr::from([0; 4]);
        let on_link = self.present.range((link.index, lowest, 0)..(link.index + 1, lowest, 0));
        let mut own = on_link.filter(|(_, ip, prefix)| *prefix < host_prefix(*ip) && !self.vips.contains_key(ip));
        own.any(|(_, ip, prefix)| share_network(*ip, vip, *prefix))
    }

    /// Whether an event may have changed the result of [`Self::has_own_address`].
    pub fn changes_own_addresses(&self, event: &Event) -> bool {
        matches!(event, Event::Address(address) | Event::AddressRemoved(address) if !self.vips.contains_key(&address.ip))
    }

    /// Whether a change is news to the resources. Of addresses only those on a front are, and not a VIP that the agent itself has added or
    /// removed, as its group is `served` here or not: a thousand of them would flood the resources.
    pub fn concerns_resources(&self, event: &Event, served: impl Fn(&GroupId) -> bool) -> bool {
        let on_client_interface = |address: &AssignedAddress| {
            let link = self.links.get(&address.index);
            link.is_some_and(|link| self.client_interfaces.keys().any(|device| link.has_name(device)))
        };
        match event {
            Event::Address(found) => {
                let whole = !found.unusable && (found.deprecated || found.prefix == host_prefix(found.ip));
                on_client_interface(found) && !(whole && self.vips.get(&found.ip).is_some_and(served))
            }
            Event::AddressRemoved(gone) => on_client_interface(gone) && self.vips.get(&gone.ip).is_none_or(served),
            Event::Link { .. } | Event::LinkRemoved(_) | Event::RouteOrRuleRemoved | Event::Resynced => true,
        }
    }
}

fn find<'l>(links: &'l BTreeMap<u32, Link>, device: &str) -> Option<&'l Link> {
    links.values().find(|link| link.has_name(device))
}

/// Whether the gate, where it is enforced, is on this very device.
fn has_gate(gated: &BTreeSet<u32>, index: u32) -> bool {
    gated.is_empty() || gated.contains(&index)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(index: u32, name: &str) -> Link {
        Link { index, name: name.to_owned(), mtu: 1500, up: true, carrier: true, running: true, ..Link::default() }
    }

    fn network(gated: &[u32]) -> NetworkState {
        NetworkState {
            client_interfaces: BTreeMap::from([("front".to_owned(), true)]),
            gated: gated.iter().copied().collect(),
            links: BTreeMap::from([(7, link(7, "front")), (8, link(8, "other"))]),
            ..NetworkState::default()
        }
    }

    #[test]
    fn a_recreated_interface_has_no_gate_and_stays_down() {
        let mut network = network(&[7]);
        assert_eq!((network.all_interfaces_up(), network.ungated()), (true, None));
        network.apply(&Event::LinkRemoved(link(7, "front")));
        assert_eq!((network.all_interfaces_up(), network.ungated()), (false, None));
        assert!(network.apply(&Event::Link { now: link(9, "front"), before: None }).is_empty());
        assert_eq!((network.all_interfaces_up(), network.ungated()), (false, Some("front")));
    }

    #[test]
    fn another_interface_that_takes_the_name_has_no_gate() {
        let mut network = network(&[7]);
        network.apply(&Event::Link { now: link(7, "former"), before: Some(link(7, "front")) });
        assert!(!network.all_interfaces_up());
        network.apply(&Event::Link { now: link(8, "front"), before: Some(link(8, "other")) });
        assert_eq!((network.all_interfaces_up(), network.ungated()), (false, Some("front")));
    }

    #[test]
    fn without_enforcement_a_recreated_interface_is_usable() {
        let mut network = network(&[]);
        network.apply(&Event::LinkRemoved(link(7, "front")));
        network.apply(&Event::Link { now: link(9, "front"), before: None });
        assert_eq!((network.all_interfaces_up(), network.ungated()), (true, None));
    }

    #[test]
    fn an_interface_may_be_configured_by_an_alternative_name() {
        let mut network = network(&[7]);
        let renamed = Link { altnames: vec!["front".to_owned()], ..link(7, "eth0") };
        assert!(network.apply(&Event::Link { now: renamed.clone(), before: Some(link(7, "front")) }).is_empty());
        assert_eq!((network.all_interfaces_up(), network.ungated()), (true, None));
        let down = Link { running: false, ..renamed.clone() };
        assert_eq!(network.apply(&Event::Link { now: down, before: Some(renamed) }), [("front".to_owned(), false)]);
    }

    #[test]
    fn new_interfaces_and_backplane_addresses_require_attaching() {
        let ip: IpAddr = [10, 0, 0, 1].into();
        let address =
            |ip| Event::Address(AssignedAddress { index: 8, ip, prefix: 24, unusable: false, deprecated: false });
        let mut network = NetworkState { backplane: vec![ip], ..network(&[7]) };
        assert!(network.changes_interfaces(&Event::Link { now: link(9, "tun0"), before: None }));
        assert!(!network.changes_interfaces(&Event::Link { now: link(8, "other"), before: Some(link(8, "other")) }));
        assert!(network.changes_interfaces(&address(ip)));
        assert!(!network.changes_interfaces(&address([192, 0, 2, 100].into())), "a failover adds thousands of these");
        network.apply(&address(ip));
        assert_eq!(network.backplane_interface(0, 8), Some((&link(8, "other"), 24)));
    }
}
