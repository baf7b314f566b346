//! A group's VIPs on one interface: the prepared requests, and how the addresses are added, removed
//! and repaired.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use rustix::io::Errno;
use tracing::warn;

use super::{
    ErrorList, VipSpec,
    announcer::Announcers,
    backlog::{Backlog, INLINE_IPV4_MAX, INLINE_IPV6_MAX, Progress},
    repair::Repair,
    subnets::Subnets,
};
use baton_netlink::{
    NetlinkError, RequestSocket,
    address::{self, Address, AddressSet, AssignedAddress, Scope},
    link::{self, Link},
    membership::Membership,
};

/// The VIPs on one interface, IPv4 first.
#[derive(Debug)]
pub(super) struct VipInterface {
    pub(super) name: Arc<str>,
    pub(super) specs: Vec<VipSpec>,
    pub(super) subnets: Subnets,
    /// `None` while the interface does not exist.
    pub(super) prepared: Option<PreparedInterface>,
    /// The indexes of the interfaces that may carry VIPs because the gate is attached to them, or
    /// `None` for any interface.
    gated: Option<BTreeSet<u32>>,
    /// The addresses that remain to be added or removed in time slices.
    backlog: Option<Backlog>,
    /// Whether the existing addresses are known to have the correct form. An earlier version may
    /// have left them with the prefix length of their subnet.
    inspected: bool,
    /// Whether the announcers were prepared for the current index and MAC address.
    announcers_prepared: bool,
}

/// The requests and sockets that are prepared for an existing interface.
#[derive(Debug)]
pub(super) struct PreparedInterface {
    pub(super) link: Link,
    pub(super) set: AddressSet,
    /// The kernel leaves the multicast groups when this is dropped.
    _membership: Membership,
}

impl VipInterface {
    pub(super) fn new(resource: &str, device: Arc<str>, mut specs: Vec<VipSpec>) -> Self {
        specs.sort_by_key(|spec| spec.ip.is_ipv6());
        Self {
            subnets: Subnets::new(resource, &specs),
            name: device,
            specs,
            prepared: None,
            gated: None,
            backlog: None,
            inspected: false,
            announcers_prepared: false,
        }
    }

    /// Allows VIPs only on the interfaces with these indexes. An interface that is re-created has a
    /// new index and no gate.
    pub(super) fn restrict_to_gated(&mut self, gated: &BTreeSet<u32>) {
        self.gated = Some(gated.clone());
        if self.prepared.as_ref().is_some_and(|ready| !gated.contains(&ready.link.index)) {
            self.forget();
        }
    }

    /// Returns the VIPs as addresses on the interface with this index.
    pub(super) fn addresses(&self, index: u32) -> Vec<Address> {
        let address = |spec: &VipSpec| Address {
            ip: spec.ip,
            prefix: address::host_prefix(spec.ip),
            interface: Arc::clone(&spec.interface),
            index,
            label: spec.label.clone(),
            scope: spec.scope,
            prefix_route: false,
            preferred: spec.preferred,
            lifetime: spec.lifetime,
        };
        self.specs.iter().map(address).collect()
    }

    /// Finds the interface, and prepares all requests and sockets for it.
    pub(super) fn prepare(&mut self, requests: &mut RequestSocket) -> Result<(), NetlinkError> {
        self.forget();
        let link = link::by_name(requests, &self.name)?;
        if self.gated.as_ref().is_some_and(|gated| !gated.contains(&link.index)) {
            return Err(NetlinkError::Ungated { device: link.name, index: link.index });
        }
        let set = AddressSet::new(self.addresses(link.index))?;
        let ipv6 = |spec: &VipSpec| if let IpAddr::V6(ip) = spec.ip { Some(ip) } else { None };
        let v6: Vec<_> = self.specs.iter().filter_map(ipv6).collect();
        let membership = Membership::join(&self.name, link.index, &v6)?;
        self.subnets.attach(link.index, requests)?;
        self.prepared = Some(PreparedInterface { link, set, _membership: membership });
        Ok(())
    }

    /// Discards what was prepared, because the interface is gone.
    pub(super) fn forget(&mut self) {
        self.prepared = None;
        self.backlog = None;
        self.inspected = false;
        self.announcers_prepared = false;
        self.subnets.detach();
    }

    /// Prepares the announcers for this interface, unless they are up to date.
    pub(super) fn prepare_announcers(&mut self, announcers: &mut Announcers) -> Result<(), NetlinkError> {
        if !self.announcers_prepared {
            let vips: Vec<IpAddr> = self.specs.iter().map(|spec| spec.ip).collect();
            announcers.prepare(&self.name, self.prepared.as_ref().map(|ready| &ready.link), &vips)?;
            self.announcers_prepared = true;
        }
        Ok(())
    }

    /// Returns whether [`Self::run_slice`] has work left.
    pub(super) fn unfinished(&self) -> bool {
        self.backlog.is_some()
    }

    /// Makes the node accept packets for all VIPs. Addresses that are slow to add go to the
    /// backlog. `accepted` means that the VIPs are already on the loopback interface.
    pub(super) fn bring_up(&mut self, accepted: bool, requests: &mut RequestSocket, errors: &mut ErrorList) {
        if self.prepared.is_none()
            && let Err(error) = self.prepare(requests)
        {
            return errors.push(error);
        }
        let mut first = ErrorList::default();
        self.add_addresses(accepted, requests, &mut first);
        if !first.failures.iter().any(|failure| failure.errno() == Some(Errno::NODEV)) {
            return errors.merge(first);
        }
        // The interface was re-created and its event has not arrived yet. Retry with the new index.
        match self.prepare(requests) {
            Ok(()) => self.add_addresses(accepted, requests, errors),
            Err(error) => errors.push(error),
        }
    }

    fn add_addresses(&mut self, accepted: bool, requests: &mut RequestSocket, errors: &mut ErrorList) {
        let inline = self.inline_count();
        let v4 = self.ipv4_count();
        let Some(ready) = &mut self.prepared else { return };
        let count = ready.set.addresses().len();
        let added = ready.set.add_range(requests, 0..inline);
        self.inspected &= !added.as_ref().is_ok_and(|outcome| outcome.unchanged > 0);
        errors.collect(added);
        self.backlog = (inline < count).then_some(Backlog::Add(inline..count));
        if inline < count && !accepted {
            if inline < v4 {
                errors.collect(ready.set.add_ipv4_routes(requests));
            }
            errors.collect(ready.set.add_ipv6_routes(requests));
        }
    }

    /// Re-creates mismatched VIPs if [`Self::bring_up`] may have found some. This lists all
    /// addresses, so it runs after the announcement.
    pub(super) fn inspect(&mut self, requests: &mut RequestSocket, errors: &mut ErrorList) {
        if !self.inspected {
            self.recreate_mismatched(requests, errors);
        }
    }

    /// Removes all VIPs. Those that are slow to remove go to the backlog, and with `later`, all of
    /// them do. Mismatched VIPs need a [`Self::sweep`], with which a backlog ends.
    pub(super) fn take_down(&mut self, later: bool, requests: &mut RequestSocket, errors: &mut ErrorList) {
        let inline = if later { 0 } else { self.inline_count() };
        self.backlog = None;
        if self.prepared.is_none() {
            match self.prepare(requests) {
                Ok(()) => {}
                // An interface that does not exist has no addresses.
                Err(error) if error.errno() == Some(Errno::NODEV) => return,
                // The VIPs disappeared with the previous interface, and none was ever added to this
                // one.
                Err(NetlinkError::Ungated { .. }) => return,
                Err(error) => return errors.push(error),
            }
        }
        let Some(ready) = &mut self.prepared else { return };
        let count = ready.set.addresses().len();
        errors.collect(ready.set.delete_range(requests, 0..inline));
        if inline < count {
            self.backlog = Some(Backlog::Delete(inline..count));
        }
    }

    /// Records that a probe has found no VIP, so that the first takeover need not list all addresses.
    pub(super) fn set_inspected(&mut self) {
        self.inspected = self.prepared.is_some();
    }

    pub(super) const fn is_inspected(&self) -> bool {
        self.inspected
    }

    /// Removes VIPs that were added with another prefix length, which the prepared batch does not
    /// match. Returns their number.
    pub(super) fn sweep(&mut self, requests: &mut RequestSocket, errors: &mut ErrorList) -> usize {
        let Some(ready) = &self.prepared else { return 0 };
        let strays = address::find(requests, ready.link.index, &self.subnets.vips).map(|present| {
            present
                .iter()
                .map(|found| Address::vip(found.ip, found.prefix, &self.name, found.index))
                .collect::<Vec<_>>()
        });
        match strays {
            Ok(strays) => {
                let count = strays.len();
                if count > 0 {
                    errors.collect(AddressSet::new(strays).and_then(|mut strays| strays.delete(requests)));
                }
                count
            }
            Err(error) => {
                errors.push(error);
                0
            }
        }
    }

    /// Works on the backlog for one time slice.
    pub(super) fn run_slice(&mut self, requests: &mut RequestSocket, errors: &mut ErrorList) {
        let v4 = self.ipv4_count();
        let (Some(rest), Some(ready)) = (self.backlog.take(), &mut self.prepared) else { return };
        match rest.run_slice(&mut ready.set, requests, errors) {
            Progress::Remaining(rest) => self.backlog = Some(rest),
            Progress::Added if v4 > INLINE_IPV4_MAX => errors.collect(ready.set.delete_ipv4_routes(requests)),
            Progress::Deleted => drop(self.sweep(requests, errors)),
            Progress::Added | Progress::SocketFailed => {}
        }
    }

    /// Adds those of the given addresses that belong to this interface, ahead of the others.
    /// Failures are reported by [`Self::bring_up`], which follows.
    pub(super) fn add_early(&mut self, some: &BTreeSet<IpAddr>, requests: &mut RequestSocket) {
        let Some(ready) = &mut self.prepared else { return };
        for position in (0..self.specs.len()).filter(|at| some.contains(&self.specs[*at].ip)) {
            drop(ready.set.add_range(requests, position..position + 1));
        }
    }

    /// Re-creates VIPs that other software added in an unsuitable form. Duplicate address detection
    /// never retries a duplicate, and a subnet prefix can make the node's own address secondary.
    pub(super) fn recreate_mismatched(&mut self, requests: &mut RequestSocket, errors: &mut ErrorList) {
        let Some(ready) = &mut self.prepared else { return };
        let present = match address::find(requests, ready.link.index, &self.subnets.vips) {
            Ok(present) => present,
            Err(error) => return errors.push(error),
        };
        self.inspected = true;
        let positions: BTreeMap<IpAddr, usize> = self.specs.iter().map(|spec| spec.ip).zip(0..).collect();
        let mismatched: Vec<_> =
            present.into_iter().filter(|found| !self.subnets.is_twin(found) && is_mismatched(found)).collect();
        let mismatched: Vec<_> =
            mismatched.into_iter().filter_map(|found| Some((*positions.get(&found.ip)?, found))).collect();
        let Some((_, first)) = mismatched.first() else { return };
        warn!(
            address = %format_args!("{}/{}", first.ip, first.prefix),
            interface = &*self.name,
            count = mismatched.len(),
            "re-creating existing VIPs that are unusable or have a subnet prefix"
        );
        // An IPv4 address can exist twice with different prefixes, so add it first and packets are
        // accepted throughout. An IPv6 address cannot.
        for (position, _) in mismatched.iter().filter(|(_, found)| found.ip.is_ipv4()) {
            errors.collect(ready.set.add_range(requests, *position..position + 1));
        }
        let found = mismatched.iter().map(|(_, found)| Address::vip(found.ip, found.prefix, &self.name, found.index));
        errors.collect(AddressSet::new(found.collect()).and_then(|mut found| found.delete(requests)));
        for (position, _) in mismatched.iter().filter(|(_, found)| found.ip.is_ipv6()) {
            errors.collect(ready.set.add_range(requests, *position..position + 1));
        }
    }

    /// Restores one VIP. Returns whether it was missing.
    pub(super) fn restore(&mut self, position: usize, requests: &mut RequestSocket, errors: &mut ErrorList) -> bool {
        let Some(ready) = &mut self.prepared else { return false };
        let added = ready.set.add_range(requests, position..position + 1);
        let there = added.as_ref().is_ok_and(|outcome| outcome.unchanged > 0);
        errors.collect(added);
        !there
    }

    /// Moves the IPv4 VIPs behind all other addresses of the interface.
    pub(super) fn move_to_end(&mut self, requests: &mut RequestSocket, errors: &mut ErrorList) {
        let v4 = 0..self.ipv4_count();
        if let Some(ready) = &mut self.prepared {
            errors.collect(ready.set.delete_range(requests, v4.clone()));
            errors.collect(ready.set.add_range(requests, v4));
        }
    }

    /// Returns whether a VIP is present in a different form than the agent adds it.
    pub(super) fn is_mismatched(&self, found: &AssignedAddress) -> bool {
        is_mismatched(found) && !self.subnets.is_twin(found)
    }

    fn ipv4_count(&self) -> usize {
        self.specs.iter().take_while(|spec| spec.ip.is_ipv4()).count()
    }

    /// Returns how many of the leading addresses are added or removed synchronously.
    fn inline_count(&self) -> usize {
        let v4 = self.ipv4_count();
        match self.specs.len() - v4 {
            _ if v4 > INLINE_IPV4_MAX => 0,
            v6 if v6 > INLINE_IPV6_MAX => v4,
            _ => self.specs.len(),
        }
    }

    /// Tracks a change of an interface, and returns the repair that is needed if the group is
    /// started.
    pub(super) fn link_changed(
        &mut self,
        now: &Link,
        before: Option<&Link>,
        requests: &mut RequestSocket,
    ) -> Result<Repair, NetlinkError> {
        let Some(ready) = self.prepared.as_mut().filter(|ready| ready.link.index == now.index) else {
            if !now.has_name(&self.name) {
                return Ok(Repair::Nothing);
            }
            return match self.prepare(requests) {
                Ok(()) => Ok(if now.up { Repair::All } else { Repair::Nothing }),
                // The interface has since been removed, which has its own event.
                Err(error) if error.errno() == Some(Errno::NODEV) => Ok(Repair::Nothing),
                Err(error) => Err(error),
            };
        };
        let mac_changed = now.mac.is_some() && now.mac != ready.link.mac;
        ready.link = now.clone();
        self.announcers_prepared &= !mac_changed;
        // The kernel removes IPv6 addresses when the link goes down, and the neighbors' caches may
        // have expired.
        if now.ready() && !before.is_some_and(Link::ready) {
            return Ok(Repair::All);
        }
        Ok(if mac_changed { Repair::Announce } else { Repair::Nothing })
    }

    /// Checks that all VIPs are present. This is used when events may have been missed.
    pub(super) fn check(&self, requests: &mut RequestSocket) -> Result<Repair, NetlinkError> {
        let Some(ready) = self.prepared.as_ref().filter(|ready| ready.link.up) else {
            return Ok(Repair::Nothing);
        };
        let present = address::find(requests, ready.link.index, &self.subnets.vips)?;
        let (mismatched, there): (Vec<_>, Vec<_>) =
            present.iter().filter(|found| !self.subnets.is_twin(found)).partition(|found| is_mismatched(found));
        let has = |found: &[&AssignedAddress], ip: IpAddr| found.binary_search_by_key(&ip, |found| found.ip).is_ok();
        let complete = self.specs.iter().all(|spec| has(&there, spec.ip) && !has(&mismatched, spec.ip));
        Ok(if complete { Repair::Nothing } else { Repair::All })
    }

    /// Classifies an added address as a VIP or as one of the node's own.
    pub(super) fn address_added(
        &self,
        found: &AssignedAddress,
        requests: &mut RequestSocket,
    ) -> Result<Repair, NetlinkError> {
        Ok(match self.position(found.index, found.ip) {
            Some(position) if self.is_mismatched(found) => Repair::Mismatched(position),
            Some(_) => Repair::Present,
            None if found.ip.is_ipv4() && self.is_primary_before(found, requests)? => Repair::Reorder,
            None => Repair::Nothing,
        })
    }

    /// Returns whether a VIP is the first IPv4 address of the interface to which `other` was added.
    fn is_primary_before(&self, other: &AssignedAddress, requests: &mut RequestSocket) -> Result<bool, NetlinkError> {
        let Some(ready) = self.prepared.as_ref().filter(|ready| ready.link.index == other.index) else {
            return Ok(false);
        };
        let present = address::list_in_order(requests, ready.link.index)?;
        let first = present.iter().find(|found| found.ip.is_ipv4()).map(|found| found.ip);
        // The kernel lists addresses with a narrower scope first, but does not use them as the
        // source.
        Ok(self.specs.iter().any(|spec| Some(spec.ip) == first && spec.scope == Scope::Universe)
            && present.contains(other))
    }

    /// Returns the repair for a removed address, if it is a VIP that should be present.
    pub(super) fn address_gone(&self, gone: &AssignedAddress) -> Repair {
        // An address with another prefix length is a mismatched one that the agent removed itself.
        if gone.prefix != address::host_prefix(gone.ip) {
            return Repair::Nothing;
        }
        self.position(gone.index, gone.ip).map_or(Repair::Nothing, Repair::Missing)
    }

    /// Returns the position of a VIP that belongs on this interface. While the interface is down,
    /// this returns `None`, and the VIP is restored when it comes back up.
    fn position(&self, index: u32, ip: IpAddr) -> Option<usize> {
        let ready = self.prepared.as_ref().filter(|ready| ready.link.index == index && ready.link.up)?;
        ready.set.addresses().iter().position(|address| address.ip == ip)
    }
}

/// Returns whether an address is present in a different form than the agent adds it.
fn is_mismatched(found: &AssignedAddress) -> bool {
    found.unusable || found.prefix != address::host_prefix(found.ip)
}
