//! Which machine of the configuration somebody is who wants to join, and what he has to bring: pure decisions.

use std::net::IpAddr;

use super::message::{Device, Hello, Refusal};
use baton_cluster::ids::Role;
use baton_config::Shared;

/// A machine of the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invitee {
    /// Its name.
    pub name: String,
    /// Node or arbiter.
    pub role: Role,
    /// Its backplane addresses.
    pub backplane: Vec<IpAddr>,
    /// Its devices towards the clients; empty on a node whose devices are not known yet.
    pub front: Vec<String>,
    /// By whom it was taken.
    claim: Option<String>,
    /// Whether it has written all that it needs.
    joined: bool,
    /// Whether nobody may claim it.
    shut: bool,
}

impl Invitee {
    /// A machine that nobody has claimed.
    pub fn new(name: &str, role: Role, backplane: Vec<IpAddr>, front: Vec<String>) -> Self {
        Self { name: name.to_owned(), role, backplane, front, claim: None, joined: false, shut: false }
    }
}

/// All machines of the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invitees {
    invitees: Vec<Invitee>,
    /// The VIPs with the prefix lengths of their networks: they tell where the clients are.
    vips: Vec<(IpAddr, u8)>,
    /// Whether a configuration is there already, in which the fronts stand.
    fixed: bool,
}

impl Invitees {
    /// The machines of a configuration that is still to be written.
    pub fn open(invitees: Vec<Invitee>, vips: Vec<(IpAddr, u8)>) -> Self {
        Self { invitees, vips, fixed: false }
    }

    /// The machines of a configuration that is there.
    pub fn of(shared: &Shared) -> Self {
        let invitee = |v: &baton_config::Voter| {
            Invitee::new(&v.name, v.role, v.links.iter().map(|l| l.address).collect(), v.front.clone())
        };
        Self { invitees: shared.voters.values().map(invitee).collect(), vips: Vec::new(), fixed: true }
    }

    /// Gives a machine its seat, or says why not. The same machine may ask as often as it likes.
    ///
    /// # Errors
    /// The refusal, for the machine to show.
    pub fn take(&mut self, hello: &Hello) -> Result<String, Refusal> {
        let has = |invitee: &Invitee| {
            hello.devices.iter().flat_map(|d| &d.addresses).any(|(a, _)| invitee.backplane.contains(a))
        };
        let found = match &hello.name {
            Some(name) => self.invitees.iter().position(|s| s.name == *name),
            None => self.invitees.iter().position(has),
        };
        let Some(found) = found else {
            let free = self.waits_for();
            return Err(match &hello.name {
                Some(name) => Refusal::Unknown { name: name.clone(), free },
                None => Refusal::Nameless { free },
            });
        };
        let invitee = &self.invitees[found];
        if invitee.shut {
            return Err(Refusal::NotInvited { name: invitee.name.clone(), free: self.waits_for() });
        }
        if invitee.claim.as_ref().is_some_and(|claim| *claim != hello.claim) {
            return Err(Refusal::Taken { name: invitee.name.clone() });
        }
        // An arbiter keeps the probe interface that `--arbiter` gave it.
        let front = if invitee.role == Role::Node { self.front(invitee, hello)? } else { invitee.front.clone() };
        // Its own earlier place, taken by a wrong `--as`, is free again.
        for (at, other) in self.invitees.iter_mut().enumerate() {
            if at != found && !other.shut && other.claim.as_ref() == Some(&hello.claim) {
                (other.claim, other.joined) = (None, false);
                if !self.fixed {
                    other.front.clear();
                }
            }
        }
        let invitee = &mut self.invitees[found];
        invitee.front = front;
        invitee.claim = Some(hello.claim.clone());
        Ok(invitee.name.clone())
    }

    fn front(&self, invitee: &Invitee, hello: &Hello) -> Result<Vec<String>, Refusal> {
        let name = invitee.name.clone();
        if self.fixed && !hello.front.is_empty() && hello.front != invitee.front {
            return Err(Refusal::OtherFront { name, front: invitee.front.clone() });
        }
        let devices: Vec<String> = hello.devices.iter().map(|d| d.name.clone()).collect();
        let wanted = if hello.front.is_empty() { &invitee.front } else { &hello.front };
        if let Some(device) = wanted.iter().find(|device| !devices.contains(device)) {
            return Err(Refusal::NoDevice { name, device: device.clone(), devices, fixed: self.fixed });
        }
        if !wanted.is_empty() {
            return Ok(wanted.clone());
        }
        // Where a VIP's network is; else the only other device with an address.
        let near = |d: &&Device| d.addresses.iter().any(|a| self.vips.iter().any(|vip| same_network(a.0, *vip)));
        // 169.254.0.0/16 is for direct cables: no clients are there.
        let cable = |address: &IpAddr| matches!(address, IpAddr::V4(a) if a.is_link_local());
        let other = |d: &&Device| {
            d.addresses.iter().any(|(address, _)| !cable(address))
                && !d.addresses.iter().any(|(address, _)| invitee.backplane.contains(address))
        };
        let only = |devices: Vec<&Device>| match devices[..] {
            [device] => Some(vec![device.name.clone()]),
            _ => None,
        };
        let near: Vec<&Device> = hello.devices.iter().filter(near).collect();
        let found = if near.is_empty() { only(hello.devices.iter().filter(other).collect()) } else { only(near) };
        found.ok_or(Refusal::WhichFront { name, devices })
    }

    /// A machine has all that it needs.
    pub fn joined(&mut self, name: &str) {
        self.invitees.iter_mut().filter(|s| s.name == name).for_each(|s| s.joined = true);
    }

    /// The configuration is written: the fronts stand in it from now on.
    pub fn settle(&mut self) {
        self.fixed = true;
    }

    /// This is the first machine itself, or one that needs nothing: nobody may join as it.
    pub fn hold(&mut self, name: &str) {
        for invitee in self.invitees.iter_mut().filter(|s| s.name == name) {
            (invitee.joined, invitee.shut) = (true, true);
        }
    }

    /// Only these are waited for, and may join: all others are in the cluster already.
    pub fn keep(&mut self, names: &[String]) {
        let others: Vec<String> = self.invitees.iter().map(|s| s.name.clone()).filter(|s| !names.contains(s)).collect();
        others.iter().for_each(|name| self.hold(name));
    }

    /// Who has not joined yet.
    pub fn waits_for(&self) -> Vec<String> {
        self.invitees.iter().filter(|s| !s.joined).map(|s| s.name.clone()).collect()
    }

    /// Whose front is not known yet.
    pub fn incomplete(&self) -> Vec<String> {
        let lacks = |s: &&Invitee| s.role == Role::Node && s.front.is_empty();
        self.invitees.iter().filter(lacks).map(|s| s.name.clone()).collect()
    }

    /// All machines.
    pub fn all(&self) -> &[Invitee] {
        &self.invitees
    }

    /// What the fuzzer and the tests join.
    #[cfg(any(test, fuzzing))]
    pub(super) fn example() -> Self {
        let invitee =
            |name: &str, role, host: u8| Invitee::new(name, role, vec![IpAddr::from([10, 0, 0, host])], Vec::new());
        let invitees =
            vec![invitee("lb1", Role::Node, 1), invitee("lb2", Role::Node, 2), invitee("arb", Role::Arbiter, 3)];
        Self::open(invitees, vec![(IpAddr::from([192, 0, 2, 10]), 24)])
    }
}

fn same_network(address: IpAddr, (vip, prefix): (IpAddr, u8)) -> bool {
    let bits = |address| match address {
        IpAddr::V4(a) => (u128::from(a.to_bits()) << 96, 32),
        IpAddr::V6(a) => (a.to_bits(), 128),
    };
    let ((a, length), (b, other)) = (bits(address), bits(vip));
    length == other && (prefix == 0 || (a ^ b) >> (128 - u32::from(prefix.min(length))) == 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::PROTOCOL;

    #[test]
    fn a_place_that_was_taken_by_mistake_is_free_again() {
        let mut invitees = Invitees::example();
        let wrong = Hello { name: Some("lb1".into()), ..hello("b", &[("ens1", "10.0.0.2"), ("ens3", "192.0.2.7")]) };
        assert_eq!(invitees.take(&wrong), Ok("lb1".into()));
        invitees.joined("lb1");
        assert_eq!(invitees.take(&Hello { name: None, ..wrong }), Ok("lb2".into()));
        assert_eq!(invitees.waits_for(), ["lb1", "lb2", "arb"]);
        assert_eq!(invitees.all()[0].front, [""; 0]);
        assert_eq!(invitees.take(&hello("a", &[("eth0", "10.0.0.1"), ("eth1", "192.0.2.6")])), Ok("lb1".into()));
    }

    fn hello(claim: &str, devices: &[(&str, &str)]) -> Hello {
        let device = |(name, address): &(&str, &str)| Device {
            name: (*name).to_owned(),
            addresses: address.parse().map(|a| (a, 24)).into_iter().collect(),
        };
        Hello {
            protocol: PROTOCOL,
            claim: claim.into(),
            name: None,
            front: Vec::new(),
            devices: devices.iter().map(device).collect(),
        }
    }

    #[test]
    fn a_machine_is_known_by_its_backplane_and_its_front_by_the_vip() {
        let mut invitees = Invitees::example();
        let lb2 = hello("b", &[("lo", ""), ("bp0", "10.0.0.2"), ("mgmt", "172.16.0.2"), ("ens3", "192.0.2.2")]);
        assert_eq!(invitees.take(&lb2), Ok("lb2".into()));
        assert_eq!(invitees.all()[1].front, ["ens3"]);
        assert_eq!(invitees.incomplete(), ["lb1"]);
        assert_eq!(invitees.take(&lb2), Ok("lb2".into()), "it may ask again");
        assert_eq!(invitees.take(&Hello { claim: "x".into(), ..lb2 }), Err(Refusal::Taken { name: "lb2".into() }));
        assert_eq!(invitees.take(&hello("c", &[("eth0", "10.0.0.3")])), Ok("arb".into()), "an arbiter needs no front");
        invitees.joined("lb2");
        assert_eq!(invitees.waits_for(), ["lb1", "arb"]);
    }

    #[test]
    fn what_is_not_clear_is_asked_for() {
        let mut invitees = Invitees::example();
        let mut stranger = hello("a", &[("eth0", "172.16.0.9"), ("eth1", "172.16.1.9")]);
        assert!(matches!(invitees.take(&stranger), Err(Refusal::Nameless { free }) if free.len() == 3));
        stranger.name = Some("lb9".into());
        assert!(matches!(invitees.take(&stranger), Err(Refusal::Unknown { .. })));
        stranger.name = Some("lb1".into());
        assert!(matches!(invitees.take(&stranger), Err(Refusal::WhichFront { .. })));
        stranger.front = vec!["eth7".into()];
        assert!(matches!(invitees.take(&stranger), Err(Refusal::NoDevice { device, .. }) if device == "eth7"));
        assert_eq!(invitees.waits_for().len(), 3);
        stranger.front = vec!["eth1".into()];
        assert_eq!(invitees.take(&stranger), Ok("lb1".into()), "a refusal takes no seat");
        assert_eq!(invitees.all()[0].front, ["eth1"]);
        invitees.settle();
        assert_eq!(invitees.take(&stranger), Ok("lb1".into()));
        stranger.front = vec!["eth0".into()];
        assert!(matches!(invitees.take(&stranger), Err(Refusal::OtherFront { .. })), "it is written already");
    }

    #[test]
    fn an_arbiter_keeps_its_probe_interface_when_it_joins() {
        let mut invitees = Invitees::example();
        invitees.invitees[2].front = vec!["eth2".into()];
        assert_eq!(invitees.take(&hello("c", &[("eth0", "10.0.0.3")])), Ok("arb".into()));
        assert_eq!(invitees.all()[2].front, ["eth2"]);
    }

    #[test]
    fn only_those_who_are_invited_may_join() {
        let mut invitees = Invitees::example();
        invitees.keep(&["arb".into()]);
        assert_eq!(invitees.waits_for(), ["arb"]);
        let lb2 = hello("b", &[("bp0", "10.0.0.2"), ("ens3", "192.0.2.2")]);
        assert_eq!(invitees.take(&lb2), Err(Refusal::NotInvited { name: "lb2".into(), free: vec!["arb".into()] }));
    }

    #[test]
    fn networks_are_compared_by_their_prefix() {
        let same = |a: &str, b: &str, prefix| same_network(a.parse().unwrap(), (b.parse().unwrap(), prefix));
        assert!(same("192.0.2.1", "192.0.2.200", 24) && !same("192.0.3.1", "192.0.2.200", 24));
        assert!(same("192.0.3.1", "192.0.2.200", 23) && same("9.9.9.9", "192.0.2.1", 0));
        assert!(!same("192.0.2.1", "192.0.2.200", 32) && !same("::1", "192.0.2.1", 0));
        assert!(same("2001:db8::1", "2001:db8::ffff", 64) && !same("2001:db8:0:1::1", "2001:db8::1", 64));
    }
}
