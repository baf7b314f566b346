//! The state of this machine's network: which client interfaces are up, which addresses are
//! assigned, and whether an interface was re-created without the gate.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use baton_cluster::{ids::GroupId, view::InterfaceLoss};
use baton_config::{Announce, Config, Group};
use baton_kernel::Interface;
use baton_netlink::{
    address::{AssignedAddress, host_prefix, share_network},
    link::{Link, Mac},
    watch::{Event, Watch},
};
use baton_resources::vip;

#[derive(Clone, Debug, Default)]
pub struct NetworkState {
    /// Whether each client interface is usable, by its name in the configuration.
    client_interfaces: BTreeMap<String, bool>,
    /// The indexes of the interfaces that have the gate. Empty if the lease is not enforced.
    gated: BTreeSet<u32>,
    /// This machine's address on each backplane link.
    backplane: Vec<IpAddr>,
    /// All interfaces, by index.
    links: BTreeMap<u32, Link>,
    /// The interface index, address and prefix length of each assigned address.
    present: BTreeSet<(u32, IpAddr, u8)>,
    /// Those of them that have a network prefix, which are few even with thousands of VIPs.
    networks: BTreeSet<(u32, IpAddr, u8)>,
    /// The VIPs of all groups.
    vips: Arc<BTreeMap<IpAddr, GroupId>>,
}

impl NetworkState {
    /// Reads the initial state from `watch`. `gated` has the interfaces with the gate, and is
    /// `None` without BPF.
    pub fn new(config: &Config, gated: Option<&[Interface]>, watch: &Watch) -> Self {
        let me = config.me();
        let mut network = Self {
            client_interfaces: me.iter().flat_map(|me| &me.interfaces).map(|name| (name.clone(), false)).collect(),
            gated: gated.iter().copied().flatten().map(|interface| interface.ifindex).collect(),
            links: watch.links().map(|link| (link.index, link.clone())).collect(),
            ..Self::default()
        };
        watch.addresses().for_each(|address| network.add(address));
        network.update_interface_states();
        network.configure(config);
        network
    }

    pub fn configure(&mut self, config: &Config) {
        self.backplane = config.me().iter().flat_map(|me| me.current_addresses()).collect();
        let groups = config.as_written().groups.values();
        let vips = groups.flat_map(|group| group.vips.iter().map(|vip| (vip.address, group.id.clone())));
        self.vips = Arc::new(vips.collect());
    }

    fn add(&mut self, address: &AssignedAddress) {
        let key = (address.index, address.ip, address.prefix);
        self.present.insert(key);
        self.networks.extend((address.prefix < host_prefix(address.ip)).then_some(key));
    }

    /// Applies an event, and returns the client interfaces that went up or down.
    pub fn apply(&mut self, event: &Event) -> Vec<(String, bool)> {
        match event {
            Event::Link { now, .. } => {
                self.links.insert(now.index, now.clone());
                self.update_interface_states()
            }
            Event::LinkRemoved(link) => {
                self.links.remove(&link.index);
                self.present.retain(|(index, ..)| *index != link.index);
                self.networks.retain(|(index, ..)| *index != link.index);
                self.update_interface_states()
            }
            Event::Address(address) => {
                self.add(address);
                Vec::new()
            }
            Event::AddressRemoved(address) => {
                self.present.remove(&(address.index, address.ip, address.prefix));
                self.networks.remove(&(address.index, address.ip, address.prefix));
                Vec::new()
            }
            // The changes that a resync finds arrive as separate events.
            Event::RouteOrRuleRemoved | Event::Resynced => Vec::new(),
        }
    }

    /// Returns the client interfaces whose state has changed.
    fn update_interface_states(&mut self) -> Vec<(String, bool)> {
        let (links, gated) = (&self.links, &self.gated);
        let is_up = |name: &str| find(links, name).is_some_and(|link| link.ready() && has_gate(gated, link.index));
        let changed = self.client_interfaces.iter_mut().filter_map(|(name, known)| {
            let up = is_up(name);
            (std::mem::replace(known, up) != up).then(|| (name.clone(), up))
        });
        changed.collect()
    }

    /// Returns a client interface that has no gate, because it was re-created or another interface
    /// took its name. No lease is enforced there, so nothing may be served until a restart attaches
    /// the gate.
    pub fn ungated(&self) -> Option<&str> {
        let is_ungated = |name: &&String| self.find(name).is_some_and(|link| !has_gate(&self.gated, link.index));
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

    /// Returns the prefix length of an address on an interface.
    pub fn prefix_of(&self, name: &str, ip: IpAddr) -> Option<u8> {
        let index = self.find(name)?.index;
        self.present.range((index, ip, 0)..=(index, ip, u8::MAX)).next().map(|(.., prefix)| *prefix)
    }

    /// If a client interface is down, returns the groups that need only interfaces that are up.
    pub fn unaffected_groups(&self, config: &Config) -> Vec<GroupId> {
        if self.all_interfaces_up() {
            return Vec::new();
        }
        let down = || self.client_interfaces.iter().filter(|(_, up)| !**up).map(|(name, _)| name);
        let groups = config.as_written().groups.values();
        // A routed group may have another uplink, so its reachability decides.
        let has_uplink =
            |group: &Group| group.announce == Announce::Bgp && down().count() < self.client_interfaces.len();
        let unaffected_groups =
            groups.filter(|group| has_uplink(group) || !down().any(|name| group.needs_interface(config.this.id, name)));
        unaffected_groups.map(|group| group.id.clone()).collect()
    }

    /// If only some client interfaces are down, returns the groups that can still serve clients.
    pub fn partly_affected_groups(&self, config: &Config) -> BTreeMap<GroupId, InterfaceLoss> {
        let mut groups = BTreeMap::new();
        if self.all_interfaces_up() || !self.client_interfaces().any(|(_, is_up)| is_up) {
            return groups;
        }
        for group in config.as_written().groups.values() {
            let used = || self.client_interfaces().filter(|(name, _)| group.uses_interface(config.this.id, name));
            if used().all(|(_, is_up)| is_up) {
                groups.insert(group.id.clone(), InterfaceLoss::Indirect);
            } else if used().any(|(_, is_up)| is_up) {
                groups.insert(group.id.clone(), InterfaceLoss::Partial);
            }
        }
        groups
    }

    /// Returns whether all client interfaces are up. This is true for an arbiter, which has none.
    pub fn all_interfaces_up(&self) -> bool {
        self.client_interfaces.values().all(|up| *up)
    }

    /// Returns each client interface, and whether it is up.
    pub fn client_interfaces(&self) -> impl Iterator<Item = (&str, bool)> {
        self.client_interfaces.iter().map(|(name, up)| (name.as_str(), *up))
    }

    /// Returns a warning for each client interface whose packets go to another interface, such as a
    /// bridge.
    pub fn enslaved_warnings(&self) -> impl Iterator<Item = String> {
        let interfaces = self.client_interfaces.keys().filter_map(|name| self.find(name));
        interfaces.filter_map(|interface| vip::enslaved_interface_warning(interface, self.links.values()))
    }

    pub fn find(&self, name: &str) -> Option<&Link> {
        find(&self.links, name)
    }

    /// Returns the MAC addresses of this machine's interfaces.
    pub fn macs(&self) -> impl Iterator<Item = Mac> {
        self.links.values().filter_map(|link| link.mac)
    }

    /// Returns whether an address is assigned to an interface.
    pub fn has(&self, name: &str, ip: IpAddr) -> bool {
        self.find(name).is_some_and(|link| self.is_assigned(link.index, ip))
    }

    pub fn has_anywhere(&self, ip: IpAddr) -> bool {
        self.links.keys().any(|index| self.is_assigned(*index, ip))
    }

    fn is_assigned(&self, index: u32, ip: IpAddr) -> bool {
        self.present.range((index, ip, 0)..=(index, ip, u8::MAX)).next().is_some()
    }

    /// Whether an interface has an address of the node's own in a VIP's network.
    pub fn has_own_address(&self, name: &str, vip: IpAddr) -> bool {
        let Some(link) = self.find(name) else { return false };
        let mut own = self.networks.iter().filter(|(index, ip, _)| *index == link.index && !self.vips.contains_key(ip));
        own.any(|(_, ip, prefix)| share_network(*ip, vip, *prefix))
    }

    /// Whether an event may have changed the result of [`Self::has_own_address`].
    pub fn changes_own_addresses(&self, event: &Event) -> bool {
        matches!(event, Event::Address(address) | Event::AddressRemoved(address) if !self.vips.contains_key(&address.ip))
    }

    /// Returns whether the resources need an event. Address changes matter only on client
    /// interfaces. The agent's own changes, which add the VIPs of `served` groups and remove the
    /// others, are excluded because thousands of them would flood the resources.
    pub fn concerns_resources(&self, event: &Event, served: impl Fn(&GroupId) -> bool) -> bool {
        let on_client_interface = |address: &AssignedAddress| {
            let link = self.links.get(&address.index);
            link.is_some_and(|link| self.client_interfaces.keys().any(|name| link.has_name(name)))
        };
        match event {
            Event::Address(found) => {
                let is_complete = !found.unusable && (found.deprecated || found.prefix == host_prefix(found.ip));
                on_client_interface(found) && !(is_complete && self.vips.get(&found.ip).is_some_and(served))
            }
            Event::AddressRemoved(gone) => on_client_interface(gone) && self.vips.get(&gone.ip).is_none_or(served),
            Event::Link { .. } | Event::LinkRemoved(_) | Event::RouteOrRuleRemoved | Event::Resynced => true,
        }
    }
}

fn find<'l>(links: &'l BTreeMap<u32, Link>, name: &str) -> Option<&'l Link> {
    links.values().find(|link| link.has_name(name))
}

/// Returns whether an interface has the gate, or the lease is not enforced at all.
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
            client_interfaces: BTreeMap::from([("client".to_owned(), true)]),
            gated: gated.iter().copied().collect(),
            links: BTreeMap::from([(7, link(7, "client")), (8, link(8, "other"))]),
            ..NetworkState::default()
        }
    }

    #[test]
    fn a_recreated_interface_has_no_gate_and_stays_down() {
        let mut network = network(&[7]);
        assert_eq!((network.all_interfaces_up(), network.ungated()), (true, None));
        network.apply(&Event::LinkRemoved(link(7, "client")));
        assert_eq!((network.all_interfaces_up(), network.ungated()), (false, None));
        assert!(network.apply(&Event::Link { now: link(9, "client"), before: None }).is_empty());
        assert_eq!((network.all_interfaces_up(), network.ungated()), (false, Some("client")));
    }

    #[test]
    fn another_interface_that_takes_the_name_has_no_gate() {
        let mut network = network(&[7]);
        network.apply(&Event::Link { now: link(7, "former"), before: Some(link(7, "client")) });
        assert!(!network.all_interfaces_up());
        network.apply(&Event::Link { now: link(8, "client"), before: Some(link(8, "other")) });
        assert_eq!((network.all_interfaces_up(), network.ungated()), (false, Some("client")));
    }

    #[test]
    fn without_enforcement_a_recreated_interface_is_usable() {
        let mut network = network(&[]);
        network.apply(&Event::LinkRemoved(link(7, "client")));
        network.apply(&Event::Link { now: link(9, "client"), before: None });
        assert_eq!((network.all_interfaces_up(), network.ungated()), (true, None));
    }

    #[test]
    fn an_interface_may_be_configured_by_an_alternative_name() {
        let mut network = network(&[7]);
        let renamed = Link { altnames: vec!["client".to_owned()], ..link(7, "eth0") };
        assert!(network.apply(&Event::Link { now: renamed.clone(), before: Some(link(7, "client")) }).is_empty());
        assert_eq!((network.all_interfaces_up(), network.ungated()), (true, None));
        let down = Link { running: false, ..renamed.clone() };
        assert_eq!(network.apply(&Event::Link { now: down, before: Some(renamed) }), [("client".to_owned(), false)]);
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
        assert_eq!(network.prefix_of("other", ip), Some(24));
    }
}
