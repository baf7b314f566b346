//! Makes the networks of a group's VIPs usable on a node that has no address or no route of its own
//! in them.
//!
//! A VIP is added as /32 or /128, which gives it no connected route. Where the node lacks that
//! route, the group adds one with a metric that every other route beats. Where it lacks an IPv4
//! address in the network, the owner also adds a *twin*: the VIP again, with the network's prefix
//! length. The kernel then chooses the VIP for `masquerade` and as the sender of ARP requests.

use std::{collections::BTreeSet, net::IpAddr};

use super::{ErrorList, VipSpec};
use baton_netlink::{
    NetlinkError, RequestSocket,
    address::{self, Address, AddressSet, AssignedAddress, Scope, host_prefix, map_host_bits, share_network},
    route::{Route, next_hop},
    watch::Event,
};

/// The metrics of the connected routes begin here. Each group has its own, so that it removes no
/// other group's route.
const METRIC_BASE: u32 = 0xff00_0000;

/// How the node currently uses the group's VIPs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum VipUsage {
    Stopped,
    /// The node serves some clients during a planned move, but must not originate traffic from a
    /// VIP.
    Moving,
    Owner,
}

/// The networks of a group's VIPs on one interface.
#[derive(Debug)]
pub(super) struct Subnets {
    subnets: Vec<Subnet>,
    pub(super) vips: BTreeSet<IpAddr>,
    metric: u32,
    /// The interface, while it exists.
    index: Option<u32>,
    /// `None` until the first change: an earlier agent may have left a twin or a route.
    usage: Option<VipUsage>,
}

#[derive(Debug)]
struct Subnet {
    /// The first VIP in the network.
    vip: VipSpec,
    has_own_address: bool,
    /// Whether the node was found to have no route to the network although it has an address there.
    lacks_route: bool,
    /// The usage for which the route, and possibly the twin, are installed.
    applied: VipUsage,
}

impl Subnet {
    fn network(&self) -> IpAddr {
        map_host_bits(self.vip.ip, self.vip.prefix, |_, _| 0)
    }

    fn wants_twin(&self, usage: VipUsage) -> bool {
        usage == VipUsage::Owner && !self.has_own_address && self.vip.ip.is_ipv4()
    }

    fn twin(&self, index: u32) -> Result<AddressSet, NetlinkError> {
        let VipSpec { ip, prefix, interface: device, lifetime, .. } = &self.vip;
        AddressSet::new(vec![Address {
            preferred: false,
            lifetime: *lifetime,
            ..Address::vip(*ip, *prefix, device, index)
        }])
    }

    /// Whether the kernel would deliver directly to the VIP's neighbors. Several are tried, because
    /// one may be a local address.
    fn is_on_link(&self, requests: &mut RequestSocket) -> bool {
        let flips: [fn(u128, u128) -> u128; 2] = [|host, _| host ^ 1, |host, mask| host ^ (mask ^ mask >> 1)];
        let mut neighbors = flips.into_iter().map(|flip| map_host_bits(self.vip.ip, self.vip.prefix, flip));
        neighbors.all(|neighbor| next_hop(requests, neighbor, None).is_some_and(|hop| hop.gateway.is_none()))
    }
}

impl Subnets {
    pub(super) fn new(resource: &str, specs: &[VipSpec]) -> Self {
        let is_routable = |spec: &&VipSpec| {
            let link_local = matches!(spec.ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
            spec.prefix < host_prefix(spec.ip) && spec.scope == Scope::Universe && !link_local
        };
        let subnet = |vip: &VipSpec| Subnet {
            vip: vip.clone(),
            has_own_address: true,
            lacks_route: false,
            applied: VipUsage::Stopped,
        };
        let mut networks = BTreeSet::new();
        let subnets = specs.iter().filter(is_routable).map(subnet);
        let subnets = subnets.filter(|subnet| networks.insert((subnet.network(), subnet.vip.prefix))).collect();
        let hash = resource.bytes().fold(0_u32, |hash, byte| hash.wrapping_mul(131).wrapping_add(byte.into()));
        let vips = specs.iter().map(|spec| spec.ip).collect();
        Self { subnets, vips, metric: METRIC_BASE + hash % 0xff_ffff, index: None, usage: None }
    }

    /// Examines the interface, so that a takeover need not.
    pub(super) fn attach(&mut self, index: u32, requests: &mut RequestSocket) -> Result<(), NetlinkError> {
        self.index = Some(index);
        if self.subnets.is_empty() {
            return Ok(());
        }
        let present = address::list(requests, index)?;
        let own: Vec<&AssignedAddress> = present.iter().filter(|found| self.is_own(found)).collect();
        for subnet in &mut self.subnets {
            subnet.has_own_address = own.iter().any(|own| share_network(own.ip, subnet.vip.ip, own.prefix));
            subnet.lacks_route = subnet.has_own_address && !subnet.is_on_link(requests);
        }
        Ok(())
    }

    pub(super) fn detach(&mut self) {
        self.index = None;
    }

    /// Whether an address is the node's own. The twins of other groups are deprecated.
    fn is_own(&self, found: &AssignedAddress) -> bool {
        found.prefix < host_prefix(found.ip) && !found.deprecated && !self.vips.contains(&found.ip)
    }

    /// Whether an address is a twin that should be there.
    pub(super) fn is_twin(&self, found: &AssignedAddress) -> bool {
        let is_it = |subnet: &Subnet| (subnet.vip.ip, subnet.vip.prefix) == (found.ip, found.prefix);
        self.subnets.iter().any(|subnet| is_it(subnet) && subnet.wants_twin(self.usage.unwrap_or(VipUsage::Owner)))
    }

    /// Adds or removes the twins and routes. Where the node has its own address and route, this
    /// makes no system call.
    pub(super) fn apply(&mut self, usage: VipUsage, requests: &mut RequestSocket, errors: &mut ErrorList) {
        let inherited = self.usage.replace(usage).is_none() && usage == VipUsage::Stopped;
        let Some(index) = self.index else { return };
        for subnet in &mut self.subnets {
            let wanted = if subnet.has_own_address && !subnet.lacks_route { VipUsage::Stopped } else { usage };
            let has_twin = subnet.wants_twin(wanted);
            let route = Route {
                index: Some(index),
                source: has_twin.then_some(subnet.vip.ip),
                metric: Some(self.metric),
                ..Route::to(subnet.network(), subnet.vip.prefix)
            };
            let before = std::mem::replace(&mut subnet.applied, wanted);
            if inherited || (before != VipUsage::Stopped && before != wanted) {
                errors.collect(route.set_for_group(requests, false).map(|()| Default::default()));
            }
            if has_twin {
                errors.collect(subnet.twin(index).and_then(|mut twin| twin.add(requests)));
            } else if before == VipUsage::Owner && subnet.vip.ip.is_ipv4() {
                errors.collect(subnet.twin(index).and_then(|mut twin| twin.delete(requests)));
            }
            if wanted != VipUsage::Stopped {
                // An interface that is down accepts no route. The route is added when it comes up.
                let added = route.set_for_group(requests, true);
                errors.failures.extend(added.err().filter(|error| error.errno() != Some(rustix::io::Errno::NETDOWN)));
            }
        }
    }

    /// Tracks changes of the node's own addresses.
    pub(super) fn network_changed(&mut self, event: &Event, requests: &mut RequestSocket, errors: &mut ErrorList) {
        let Some(index) = self.index else { return };
        let concerns_us = match event {
            Event::Address(found) | Event::AddressRemoved(found) => found.index == index && self.is_own(found),
            Event::Link { now, .. } => now.index == index,
            Event::Resynced => true,
            Event::LinkRemoved(_) | Event::RouteOrRuleRemoved => false,
        };
        if !concerns_us {
            return;
        }
        errors.failures.extend(self.attach(index, requests).err());
        if let Some(usage) = self.usage {
            self.apply(usage, requests, errors);
        }
    }

    /// Finds connected routes that were removed, and restores them if the group uses them.
    pub(super) fn check_routes(&mut self, requests: &mut RequestSocket, errors: &mut ErrorList) {
        for subnet in
            self.subnets.iter_mut().filter(|subnet| subnet.has_own_address && subnet.applied == VipUsage::Stopped)
        {
            subnet.lacks_route = !subnet.is_on_link(requests);
        }
        if let Some(usage) = self.usage {
            self.apply(usage, requests, errors);
        }
    }
}
