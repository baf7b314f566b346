//! The addresses of a group on one device: what is prepared for them, and how they come and go.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use rustix::io::Errno;
use tracing::warn;

use super::{
    Tally, VipSpec,
    subnets::Subnets,
    turns::{INLINE_IPV4_MAX, INLINE_IPV6_MAX, Progress, Rest},
};
use baton_cluster::ids::Nanos;
use baton_host::clock;
use baton_netlink::{
    NetlinkError, RequestSocket,
    address::{self, Address, AddressSet, Present, Scope},
    announce::Announcer,
    link::{self, Link},
    membership::Membership,
};

/// The addresses on one device, IPv4 first.
#[derive(Debug)]
pub(super) struct Front {
    pub(super) device: Arc<str>,
    pub(super) specs: Vec<VipSpec>,
    pub(super) subnets: Subnets,
    /// None while the device does not exist.
    pub(super) ready: Option<Ready>,
    /// The numbers of the devices that may carry addresses, because the gate is on them; `None` for any.
    gated: Option<BTreeSet<u32>>,
    /// What is left for turns.
    rest: Option<Rest>,
    /// Whether it was looked since the device was found how our addresses stand there: an earlier version has left them with the prefix
    /// length of their network.
    inspected: bool,
}

/// What is prepared for a device that exists.
#[derive(Debug)]
pub(super) struct Ready {
    pub(super) link: Link,
    pub(super) set: AddressSet,
    pub(super) announcer: Announcer,
    /// Held for its effect: the kernel leaves the groups when the sockets close.
    _membership: Membership,
}

/// When the last address was added and the last announcement sent; 0 if none was.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Stamps {
    pub(super) added: Nanos,
    pub(super) announced: Nanos,
}

/// What a change of the network calls for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Repair {
    /// Nothing.
    Nothing,
    /// The neighbours must learn another Ethernet address.
    Announce,
    /// The address at this position is gone.
    One(usize),
    /// One of our addresses is there as somebody else has added it: the kernel does not use it, or it has another prefix length.
    Misfit(usize),
    /// One of our addresses is there as it should be, if the group runs here.
    Present,
    /// Our addresses may be there, and should not be.
    Orphan,
    /// The node has got an address of its own that stands after ours: it would speak by the first one.
    Behind,
    /// The device is new or came back.
    All,
}

impl Front {
    pub(super) fn new(resource: &str, device: Arc<str>, mut specs: Vec<VipSpec>) -> Self {
        specs.sort_by_key(|spec| spec.ip.is_ipv6());
        Self {
            subnets: Subnets::new(resource, &specs),
            device,
            specs,
            ready: None,
            gated: None,
            rest: None,
            inspected: false,
        }
    }

    /// From now on only devices of these numbers may carry addresses: a device that is made again has no gate.
    pub(super) fn confine(&mut self, gated: &BTreeSet<u32>) {
        self.gated = Some(gated.clone());
        if self.ready.as_ref().is_some_and(|ready| !gated.contains(&ready.link.index)) {
            self.forget();
        }
    }

    /// The addresses on the device of an index.
    pub(super) fn addresses(&self, index: u32) -> Vec<Address> {
        let address = |spec: &VipSpec| Address {
            ip: spec.ip,
            prefix: address::host_prefix(spec.ip),
            device: Arc::clone(&spec.device),
            index,
            label: spec.label.clone(),
            scope: spec.scope,
            prefix_route: false,
            preferred: spec.preferred,
        };
        self.specs.iter().map(address).collect()
    }

    /// Find the device and prepare everything for it.
    pub(super) fn prepare(&mut self, requests: &mut RequestSocket) -> Result<(), NetlinkError> {
        self.forget();
        let link = link::by_name(requests, &self.device)?;
        if self.gated.as_ref().is_some_and(|gated| !gated.contains(&link.index)) {
            return Err(NetlinkError::Ungated { device: link.name, index: link.index });
        }
        let set = AddressSet::new(self.addresses(link.index))?;
        let ips: Vec<IpAddr> = self.specs.iter().map(|spec| spec.ip).collect();
        let announcer = Announcer::new(&link, &ips)?;
        let v6: Vec<_> = ips.iter().filter_map(|ip| if let IpAddr::V6(v6) = ip { Some(*v6) } else { None }).collect();
        let membership = Membership::join(&self.device, link.index, &v6)?;
        self.subnets.attach(link.index, requests)?;
        self.ready = Some(Ready { link, set, announcer, _membership: membership });
        Ok(())
    }

    /// The device is gone.
    pub(super) fn forget(&mut self) {
        self.ready = None;
        self.rest = None;
        self.inspected = false;
        self.subnets.detach();
    }

    /// Whether turns are needed to finish ([`Self::turn`]).
    pub(super) fn unfinished(&self) -> bool {
        self.rest.is_some()
    }

    /// Accept packets to all addresses and announce them; addresses that are slow to add are left to turns. `accepted`: packets to
    /// them are accepted already, on loopback.
    pub(super) fn bring_up(
        &mut self,
        accepted: bool,
        requests: &mut RequestSocket,
        stamps: &mut Stamps,
        tally: &mut Tally,
    ) {
        if self.ready.is_none()
            && let Err(error) = self.prepare(requests)
        {
            return tally.fail(error);
        }
        let mut first = Tally::default();
        self.add_and_announce(accepted, requests, stamps, &mut first);
        if !first.failures.iter().any(|failure| failure.errno() == Some(Errno::NODEV)) {
            return tally.merge(first);
        }
        // The device was made again and its event is still on the way: once more with the new index.
        match self.prepare(requests) {
            Ok(()) => self.add_and_announce(accepted, requests, stamps, tally),
            Err(error) => tally.fail(error),
        }
    }

    fn add_and_announce(
        &mut self,
        accepted: bool,
        requests: &mut RequestSocket,
        stamps: &mut Stamps,
        tally: &mut Tally,
    ) {
        let (inline, v4) = (self.inline(), self.v4());
        let Some(ready) = &mut self.ready else { return };
        let count = ready.set.addresses().len();
        let added = ready.set.add_range(requests, 0..inline);
        let found_some = added.as_ref().is_ok_and(|outcome| outcome.unchanged > 0);
        tally.take(added);
        self.rest = (inline < count).then_some(Rest::Add(inline..count));
        if inline < count && !accepted {
            if inline < v4 {
                tally.take(ready.set.accept_early(requests));
            }
            tally.take(ready.set.accept(requests));
        }
        stamps.added = clock::now();
        // Never before packets are accepted: a client that learns too early sends its SYN into nothing and waits 1 s.
        tally.announced(ready.announcer.send_range(0..count));
        stamps.announced = clock::now();
        if found_some || !self.inspected {
            self.renew_misfits(requests, tally);
        }
    }

    /// Remove all addresses; those that are slow to remove are left to turns, and with `later` all of them.
    pub(super) fn take_down(&mut self, later: bool, requests: &mut RequestSocket, tally: &mut Tally) {
        let inline = if later { 0 } else { self.inline() };
        self.rest = None;
        if self.ready.is_none() {
            match self.prepare(requests) {
                Ok(()) => {}
                // No device, no addresses.
                Err(error) if error.errno() == Some(Errno::NODEV) => return,
                // They went with the former device; on this one none was ever put.
                Err(NetlinkError::Ungated { .. }) => return,
                Err(error) => return tally.fail(error),
            }
        }
        let Some(ready) = &mut self.ready else { return };
        let count = ready.set.addresses().len();
        tally.take(ready.set.delete_range(requests, 0..inline));
        if inline < count {
            self.rest = Some(Rest::Delete(inline..count));
        } else {
            self.sweep(requests, tally);
        }
    }

    /// Remove what the batch does not reach: one of our addresses that somebody added with another prefix length. Returns how many that
    /// were.
    pub(super) fn sweep(&mut self, requests: &mut RequestSocket, tally: &mut Tally) -> usize {
        let Some(ready) = &self.ready else { return 0 };
        let ours: BTreeSet<IpAddr> = self.specs.iter().map(|spec| spec.ip).collect();
        let strays = address::list(requests, ready.link.index).map(|present| {
            let stray = present.into_iter().filter(|found| ours.contains(&found.ip));
            stray.map(|found| Address::vip(found.ip, found.prefix, &self.device, found.index)).collect::<Vec<_>>()
        });
        match strays {
            Ok(strays) => {
                let count = strays.len();
                if count > 0 {
                    tally.take(AddressSet::new(strays).and_then(|mut strays| strays.delete(requests)));
                }
                count
            }
            Err(error) => {
                tally.fail(error);
                0
            }
        }
    }

    /// Go on for one turn with what was left.
    pub(super) fn turn(&mut self, requests: &mut RequestSocket, tally: &mut Tally) {
        let v4 = self.v4();
        let (Some(rest), Some(ready)) = (self.rest.take(), &mut self.ready) else { return };
        match rest.turn(&mut ready.set, requests, tally) {
            Progress::Left(rest) => self.rest = Some(rest),
            Progress::Added if v4 > INLINE_IPV4_MAX => tally.take(ready.set.end_early(requests)),
            Progress::Deleted => drop(self.sweep(requests, tally)),
            Progress::Added | Progress::Broken => {}
        }
    }

    /// Add those of some addresses that belong here, and tell nobody yet. What fails is told by [`Self::bring_up`], which follows.
    pub(super) fn place(&mut self, some: &BTreeSet<IpAddr>, requests: &mut RequestSocket) {
        let Some(ready) = &mut self.ready else { return };
        for position in (0..self.specs.len()).filter(|at| some.contains(&self.specs[*at].ip)) {
            drop(ready.set.add_range(requests, position..position + 1));
        }
    }

    /// Make those of the addresses anew that are there as somebody else has added them: with duplicate address detection, which never
    /// tries a duplicate again, or with the prefix length of their network, which can shut the node's own address out of it.
    pub(super) fn renew_misfits(&mut self, requests: &mut RequestSocket, tally: &mut Tally) {
        let Some(ready) = &mut self.ready else { return };
        let present = match address::list(requests, ready.link.index) {
            Ok(present) => present,
            Err(error) => return tally.fail(error),
        };
        self.inspected = true;
        let positions: BTreeMap<IpAddr, usize> = self.specs.iter().map(|spec| spec.ip).zip(0..).collect();
        let misfits: Vec<_> =
            present.into_iter().filter(|found| !self.subnets.is_twin(found) && is_misfit(found)).collect();
        let misfits: Vec<_> =
            misfits.into_iter().filter_map(|found| Some((*positions.get(&found.ip)?, found))).collect();
        let Some((_, first)) = misfits.first() else { return };
        warn!(
            address = %format_args!("{}/{}", first.ip, first.prefix),
            interface = &*self.device,
            count = misfits.len(),
            "re-creating existing VIPs that are unusable or have a subnet prefix"
        );
        // An IPv4 address may stand there twice, so packets to it are accepted all the time; an IPv6 address may not.
        for (position, _) in misfits.iter().filter(|(_, found)| found.ip.is_ipv4()) {
            tally.take(ready.set.add_range(requests, *position..position + 1));
        }
        let found = misfits.iter().map(|(_, found)| Address::vip(found.ip, found.prefix, &self.device, found.index));
        tally.take(AddressSet::new(found.collect()).and_then(|mut found| found.delete(requests)));
        for (position, _) in misfits.iter().filter(|(_, found)| found.ip.is_ipv6()) {
            tally.take(ready.set.add_range(requests, *position..position + 1));
        }
    }

    /// Put one address back and announce it. Returns whether it was missing.
    pub(super) fn put_back(&mut self, position: usize, requests: &mut RequestSocket, tally: &mut Tally) -> bool {
        let Some(ready) = &mut self.ready else { return false };
        let added = ready.set.add_range(requests, position..position + 1);
        let there = added.as_ref().is_ok_and(|outcome| outcome.unchanged > 0);
        tally.take(added);
        tally.announced(ready.announcer.send_range(position..position + 1));
        !there
    }

    /// Put the IPv4 addresses after all others of the device.
    pub(super) fn step_behind(&mut self, requests: &mut RequestSocket, tally: &mut Tally) {
        let v4 = 0..self.v4();
        if let Some(ready) = &mut self.ready {
            tally.take(ready.set.delete_range(requests, v4.clone()));
            tally.take(ready.set.add_range(requests, v4));
        }
    }

    pub(super) fn announce(&self, tally: &mut Tally) {
        if let Some(ready) = &self.ready {
            tally.announced(ready.announcer.send());
        }
    }

    /// Whether one of the VIPs is there otherwise than the agent has added it.
    pub(super) fn is_misfit(&self, found: &Present) -> bool {
        is_misfit(found) && !self.subnets.is_twin(found)
    }

    /// How many IPv4 addresses there are: they come first.
    fn v4(&self) -> usize {
        self.specs.iter().take_while(|spec| spec.ip.is_ipv4()).count()
    }

    /// How many addresses, from the first, come or go within the call.
    fn inline(&self) -> usize {
        let v4 = self.v4();
        match self.specs.len() - v4 {
            _ if v4 > INLINE_IPV4_MAX => 0,
            v6 if v6 > INLINE_IPV6_MAX => v4,
            _ => self.specs.len(),
        }
    }

    /// A device changed: follow it, and say what it calls for if the group is started.
    pub(super) fn link_changed(
        &mut self,
        now: &Link,
        before: Option<&Link>,
        requests: &mut RequestSocket,
    ) -> Result<Repair, NetlinkError> {
        let Some(ready) = self.ready.as_mut().filter(|ready| ready.link.index == now.index) else {
            if !now.goes_by(&self.device) {
                return Ok(Repair::Nothing);
            }
            return match self.prepare(requests) {
                Ok(()) => Ok(if now.up { Repair::All } else { Repair::Nothing }),
                // The event is older than the device's end, which has an event of its own.
                Err(error) if error.errno() == Some(Errno::NODEV) => Ok(Repair::Nothing),
                Err(error) => Err(error),
            };
        };
        ready.link = now.clone();
        let moved = now.mac.filter(|mac| *mac != ready.announcer.mac());
        if let Some(mac) = moved {
            ready.announcer.set_mac(mac);
        }
        // The kernel drops IPv6 addresses with the link, and the neighbours may have forgotten meanwhile.
        if now.ready() && !before.is_some_and(Link::ready) {
            return Ok(Repair::All);
        }
        Ok(if moved.is_some() { Repair::Announce } else { Repair::Nothing })
    }

    /// Are all addresses there? Asked when events may have been missed.
    pub(super) fn check(&self, requests: &mut RequestSocket) -> Result<Repair, NetlinkError> {
        let Some(ready) = self.ready.as_ref().filter(|ready| ready.link.up) else {
            return Ok(Repair::Nothing);
        };
        let present = address::list(requests, ready.link.index)?;
        let (misfits, there): (Vec<_>, Vec<_>) =
            present.iter().filter(|found| !self.subnets.is_twin(found)).partition(|found| is_misfit(found));
        let has = |found: &[&Present], ip: IpAddr| found.binary_search_by_key(&ip, |found| found.ip).is_ok();
        let complete = self.specs.iter().all(|spec| has(&there, spec.ip) && !has(&misfits, spec.ip));
        Ok(if complete { Repair::Nothing } else { Repair::All })
    }

    /// An address was added to a device: is it one of ours, or the node's own?
    pub(super) fn address_added(&self, found: &Present, requests: &mut RequestSocket) -> Result<Repair, NetlinkError> {
        Ok(match self.position(found.index, found.ip) {
            Some(position) if self.is_misfit(found) => Repair::Misfit(position),
            Some(_) => Repair::Present,
            None if found.ip.is_ipv4() && self.is_before(found, requests)? => Repair::Behind,
            None => Repair::Nothing,
        })
    }

    /// Whether one of our addresses is the first of the device that another one has come to.
    fn is_before(&self, other: &Present, requests: &mut RequestSocket) -> Result<bool, NetlinkError> {
        let Some(ready) = self.ready.as_ref().filter(|ready| ready.link.index == other.index) else { return Ok(false) };
        let present = address::in_order(requests, ready.link.index)?;
        let first = present.iter().find(|found| found.ip.is_ipv4()).map(|found| found.ip);
        // The kernel puts those of a smaller scope first, and does not speak by them.
        Ok(self.specs.iter().any(|spec| Some(spec.ip) == first && spec.scope == Scope::Universe)
            && present.contains(other))
    }

    /// An address is gone from a device: is it one of ours that should be there?
    pub(super) fn address_gone(&self, gone: &Present) -> Repair {
        // One with another prefix length was not ours, and was removed by us.
        let ours = self.position(gone.index, gone.ip).filter(|_| gone.prefix == address::host_prefix(gone.ip));
        ours.map_or(Repair::Nothing, Repair::One)
    }

    /// Where one of our addresses stands, if it belongs on this device. On one that is switched off an address is put back when the
    /// device returns.
    fn position(&self, index: u32, ip: IpAddr) -> Option<usize> {
        let ready = self.ready.as_ref().filter(|ready| ready.link.index == index && ready.link.up)?;
        ready.set.addresses().iter().position(|address| address.ip == ip)
    }
}

/// Whether an address is there otherwise than the agent adds it.
fn is_misfit(found: &Present) -> bool {
    found.unusable || found.prefix != address::host_prefix(found.ip)
}
