//! Decides which member a joining machine is and which interfaces it uses. This module does no I/O.

use std::net::IpAddr;

use super::message::{Hello, Interface, Refusal};
use baton_config::ClusterConfig;
use baton_types::ids::Role;

/// Stands for the interface of a node that has not connected yet.
pub(crate) const UNKNOWN_INTERFACE: &str = "unknown";

/// A member of the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invitee {
    pub name: String,
    pub role: Role,
    pub backplane: Vec<IpAddr>,
    /// The client-facing interfaces; empty for a node whose interfaces are not known yet.
    pub interfaces: Vec<String>,
    /// All interfaces of the machine, once it has connected.
    pub devices: Vec<Interface>,
    /// The machine's keepalived.conf, if it has sent one.
    pub keepalived: Option<baton_config::SecretText>,
    /// The claim ID of the machine that joined as this member.
    claim: Option<String>,
    /// Whether the machine has installed its files.
    joined: bool,
    /// Whether joining as this member is forbidden.
    excluded: bool,
}

impl Invitee {
    /// Returns the interface that carries a VIP. It is a guess until the machine has connected.
    pub(crate) fn interface_for(&self, vip: (IpAddr, u8)) -> &str {
        let known: Vec<&Interface> = self.devices.iter().filter(|d| self.interfaces.contains(&d.name)).collect();
        interface_of(vip, &known).or(self.interfaces.first().map(String::as_str)).unwrap_or(UNKNOWN_INTERFACE)
    }

    /// Creates an unclaimed invitee.
    pub fn new(name: &str, role: Role, backplane: Vec<IpAddr>, interfaces: Vec<String>) -> Self {
        Self {
            name: name.to_owned(),
            role,
            backplane,
            interfaces,
            devices: Vec::new(),
            keepalived: None,
            claim: None,
            joined: false,
            excluded: false,
        }
    }
}

/// All members of the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invitees {
    invitees: Vec<Invitee>,
    /// The VIPs and their prefix lengths, which identify the client networks.
    vips: Vec<(IpAddr, u8)>,
    /// Whether the configuration already exists, so that the interfaces can no longer change.
    fixed: bool,
    /// Whether the interfaces come from the old daemon's configuration.
    is_import: bool,
}

impl Invitees {
    /// Creates the invitees for a configuration that has not been written yet.
    pub fn for_new_config(invitees: Vec<Invitee>, vips: Vec<(IpAddr, u8)>) -> Self {
        Self { invitees, vips, fixed: false, is_import: false }
    }

    /// Creates the invitees for a configuration that is imported once all nodes have connected.
    pub fn for_import(invitees: Vec<Invitee>) -> Self {
        Self { invitees, vips: Vec::new(), fixed: false, is_import: true }
    }

    /// Creates the invitees for an existing configuration.
    pub fn from_config(shared: &ClusterConfig) -> Self {
        let invitee = |v: &baton_config::Voter| {
            Invitee::new(&v.name, v.role, v.links.iter().map(|l| l.address).collect(), v.interfaces.clone())
        };
        Self {
            invitees: shared.voters.values().map(invitee).collect(),
            vips: Vec::new(),
            fixed: true,
            is_import: false,
        }
    }

    /// Assigns a machine to a member and returns the member's name. The same machine may repeat the
    /// request.
    ///
    /// # Errors
    /// Returns the refusal to send to the machine.
    pub fn claim(&mut self, hello: &Hello) -> Result<String, Refusal> {
        let has = |invitee: &Invitee| {
            hello.interfaces.iter().flat_map(|d| &d.addresses).any(|(a, _)| invitee.backplane.contains(a))
        };
        let found = match &hello.name {
            Some(name) => self.invitees.iter().position(|s| s.name == *name),
            None => self.invitees.iter().position(has),
        };
        let Some(found) = found else {
            let free = self.pending();
            return Err(match &hello.name {
                Some(name) => Refusal::Unknown { name: name.clone(), free },
                None => Refusal::Nameless { free },
            });
        };
        let invitee = &self.invitees[found];
        if invitee.excluded {
            return Err(Refusal::NotInvited { name: invitee.name.clone(), free: self.pending() });
        }
        if invitee.claim.as_ref().is_some_and(|claim| *claim != hello.claim) {
            return Err(Refusal::Taken { name: invitee.name.clone() });
        }
        // An arbiter keeps the probe interface that `--arbiter` gave it.
        let interfaces = if invitee.role == Role::Node {
            self.choose_interfaces(invitee, hello)?
        } else {
            invitee.interfaces.clone()
        };
        // Release a member that this machine claimed earlier with a wrong `--as`.
        for (at, other) in self.invitees.iter_mut().enumerate() {
            if at != found && !other.excluded && other.claim.as_ref() == Some(&hello.claim) {
                (other.claim, other.joined) = (None, false);
                other.devices.clear();
                if !self.fixed {
                    other.interfaces.clear();
                }
            }
        }
        let invitee = &mut self.invitees[found];
        invitee.interfaces = interfaces;
        invitee.devices.clone_from(&hello.interfaces);
        invitee.keepalived.clone_from(&hello.keepalived);
        invitee.claim = Some(hello.claim.clone());
        Ok(invitee.name.clone())
    }

    fn choose_interfaces(&self, invitee: &Invitee, hello: &Hello) -> Result<Vec<String>, Refusal> {
        let name = invitee.name.clone();
        if self.fixed && !hello.client_interfaces.is_empty() && hello.client_interfaces != invitee.interfaces {
            return Err(Refusal::OtherFront { name, front: invitee.interfaces.clone() });
        }
        let devices: Vec<String> = hello.interfaces.iter().map(|d| d.name.clone()).collect();
        let wanted = if hello.client_interfaces.is_empty() { &invitee.interfaces } else { &hello.client_interfaces };
        if let Some(device) = wanted.iter().find(|device| !devices.contains(device)) {
            return Err(Refusal::NoDevice { name, device: device.clone(), devices, fixed: self.fixed });
        }
        if self.is_import || (self.fixed && !wanted.is_empty()) {
            return Ok(wanted.clone());
        }
        let named: Vec<&Interface> = hello.interfaces.iter().filter(|d| wanted.contains(&d.name)).collect();
        let found = if wanted.is_empty() { self.detect_interfaces(invitee, hello) } else { named };
        if found.is_empty() {
            return Err(Refusal::WhichFront { name, devices });
        }
        if let Some(vip) = self.vips.iter().find(|vip| interface_of(**vip, &found).is_none()) {
            let interfaces = found.iter().map(|d| d.name.clone()).collect();
            return Err(if wanted.is_empty() {
                Refusal::WhichFront { name, devices }
            } else {
                Refusal::NoSubnet { name, vip: vip.0, interfaces }
            });
        }
        Ok(if wanted.is_empty() { found.iter().map(|d| d.name.clone()).collect() } else { wanted.clone() })
    }

    /// Returns the interfaces in the VIPs' networks, or else the only other one with an address.
    fn detect_interfaces<'a>(&self, invitee: &Invitee, hello: &'a Hello) -> Vec<&'a Interface> {
        let is_backplane = |d: &Interface| d.addresses.iter().any(|(address, _)| invitee.backplane.contains(address));
        let mut found = Vec::new();
        for vip in &self.vips {
            let mut near: Vec<&Interface> = hello.interfaces.iter().filter(|d| d.is_in(*vip)).collect();
            // Of several cards in one subnet, the operator has named one by its address.
            if near.iter().any(|d| is_backplane(d)) {
                near.retain(|d| is_backplane(d));
            }
            match near[..] {
                [] => {}
                [card] if found.contains(&card) => {}
                [card] => found.push(card),
                _ => return Vec::new(),
            }
        }
        if !found.is_empty() {
            return found;
        }
        // 169.254.0.0/16 is used for direct cables, which have no clients.
        let is_cable = |address: &IpAddr| matches!(address, IpAddr::V4(a) if a.is_link_local());
        let is_other = |d: &&Interface| d.addresses.iter().any(|(address, _)| !is_cable(address)) && !is_backplane(d);
        let others: Vec<&Interface> = hello.interfaces.iter().filter(is_other).collect();
        if others.len() == 1 { others } else { Vec::new() }
    }

    /// Adds a member that is not in the configuration yet.
    pub fn add(&mut self, invitee: Invitee) {
        self.invitees.push(invitee);
    }

    pub fn mark_joined(&mut self, name: &str) {
        self.invitees.iter_mut().filter(|s| s.name == name).for_each(|s| s.joined = true);
    }

    /// Records that the configuration has been written, so that the interfaces can no longer
    /// change.
    pub fn freeze_interfaces(&mut self) {
        self.fixed = true;
    }

    /// Forbids joining as this member, because it is the first member or needs no files.
    pub fn exclude(&mut self, name: &str) {
        for invitee in self.invitees.iter_mut().filter(|s| s.name == name) {
            (invitee.joined, invitee.excluded) = (true, true);
        }
    }

    /// Invites only these members; all others are already in the cluster.
    pub fn invite_only(&mut self, names: &[String]) {
        let others: Vec<String> = self.invitees.iter().map(|s| s.name.clone()).filter(|s| !names.contains(s)).collect();
        others.iter().for_each(|name| self.exclude(name));
    }

    /// Returns the members that have not joined yet.
    pub fn pending(&self) -> Vec<String> {
        self.invitees.iter().filter(|s| !s.joined).map(|s| s.name.clone()).collect()
    }

    /// Returns the nodes whose client-facing interfaces are not known yet.
    pub fn without_interfaces(&self) -> Vec<String> {
        let is_known = |s: &Invitee| if self.is_import { s.claim.is_some() } else { !s.interfaces.is_empty() };
        let is_incomplete = |s: &&Invitee| s.role == Role::Node && !is_known(s);
        self.invitees.iter().filter(is_incomplete).map(|s| s.name.clone()).collect()
    }

    pub fn all(&self) -> &[Invitee] {
        &self.invitees
    }

    /// Returns the cluster that the fuzzer and the tests use.
    #[cfg(any(test, fuzzing))]
    pub(super) fn example() -> Self {
        let invitee =
            |name: &str, role, host: u8| Invitee::new(name, role, vec![IpAddr::from([10, 0, 0, host])], Vec::new());
        let invitees =
            vec![invitee("lb1", Role::Node, 1), invitee("lb2", Role::Node, 2), invitee("arb", Role::Arbiter, 3)];
        Self::for_new_config(invitees, vec![(IpAddr::from([192, 0, 2, 10]), 24)])
    }
}

impl Interface {
    fn is_in(&self, network: (IpAddr, u8)) -> bool {
        // A VIP can also be written as a host address.
        let contains = |(address, prefix): &(IpAddr, u8)| same_network(*address, (network.0, network.1.min(*prefix)));
        self.addresses.iter().any(contains)
    }
}

/// Returns which of a node's client-facing interfaces carries a VIP.
pub(crate) fn interface_of<'a>(vip: (IpAddr, u8), interfaces: &[&'a Interface]) -> Option<&'a str> {
    let found = if let [only] = interfaces { Some(only) } else { interfaces.iter().find(|d| d.is_in(vip)) };
    found.map(|d| d.name.as_str())
}

/// Returns whether an address is in the network of a VIP.
pub fn same_network(address: IpAddr, (vip, prefix): (IpAddr, u8)) -> bool {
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
    fn wrong_claim_is_released_on_retry() {
        let mut invitees = Invitees::example();
        let wrong = Hello { name: Some("lb1".into()), ..hello("b", &[("ens1", "10.0.0.2"), ("ens3", "192.0.2.7")]) };
        assert_eq!(invitees.claim(&wrong), Ok("lb1".into()));
        invitees.mark_joined("lb1");
        assert_eq!(invitees.claim(&Hello { name: None, ..wrong }), Ok("lb2".into()));
        assert_eq!(invitees.pending(), ["lb1", "lb2", "arb"]);
        assert_eq!(invitees.all()[0].interfaces, [""; 0]);
        assert_eq!(invitees.claim(&hello("a", &[("eth0", "10.0.0.1"), ("eth1", "192.0.2.6")])), Ok("lb1".into()));
    }

    fn hello(claim: &str, devices: &[(&str, &str)]) -> Hello {
        let device = |(name, address): &(&str, &str)| Interface {
            name: (*name).to_owned(),
            addresses: address.parse().map(|a| (a, 24)).into_iter().collect(),
        };
        Hello {
            protocol: PROTOCOL,
            keepalived: None,
            claim: claim.into(),
            name: None,
            client_interfaces: Vec::new(),
            interfaces: devices.iter().map(device).collect(),
        }
    }

    #[test]
    fn member_is_identified_by_backplane_and_interface_by_vip() {
        let mut invitees = Invitees::example();
        let lb2 = hello("b", &[("lo", ""), ("bp0", "10.0.0.2"), ("mgmt", "172.16.0.2"), ("ens3", "192.0.2.2")]);
        assert_eq!(invitees.claim(&lb2), Ok("lb2".into()));
        assert_eq!(invitees.all()[1].interfaces, ["ens3"]);
        assert_eq!(invitees.without_interfaces(), ["lb1"]);
        assert_eq!(invitees.claim(&lb2), Ok("lb2".into()), "a machine may repeat its request");
        assert_eq!(invitees.claim(&Hello { claim: "x".into(), ..lb2 }), Err(Refusal::Taken { name: "lb2".into() }));
        assert_eq!(
            invitees.claim(&hello("c", &[("eth0", "10.0.0.3")])),
            Ok("arb".into()),
            "an arbiter needs no client interface"
        );
        invitees.mark_joined("lb2");
        assert_eq!(invitees.pending(), ["lb1", "arb"]);
    }

    #[test]
    fn ambiguous_requests_are_refused() {
        let mut invitees = Invitees::example();
        let mut unknown_machine = hello("a", &[("eth0", "172.16.0.9"), ("eth1", "172.16.1.9")]);
        assert!(matches!(invitees.claim(&unknown_machine), Err(Refusal::Nameless { free }) if free.len() == 3));
        unknown_machine.name = Some("lb9".into());
        assert!(matches!(invitees.claim(&unknown_machine), Err(Refusal::Unknown { .. })));
        unknown_machine.name = Some("lb1".into());
        assert!(matches!(invitees.claim(&unknown_machine), Err(Refusal::WhichFront { .. })));
        unknown_machine.client_interfaces = vec!["eth7".into()];
        assert!(matches!(invitees.claim(&unknown_machine), Err(Refusal::NoDevice { device, .. }) if device == "eth7"));
        assert_eq!(invitees.pending().len(), 3);
        unknown_machine.client_interfaces = vec!["eth1".into()];
        assert_eq!(invitees.claim(&unknown_machine), Ok("lb1".into()), "a refused request claims no member");
        assert_eq!(invitees.all()[0].interfaces, ["eth1"]);
        invitees.freeze_interfaces();
        assert_eq!(invitees.claim(&unknown_machine), Ok("lb1".into()));
        unknown_machine.client_interfaces = vec!["eth0".into()];
        assert!(
            matches!(invitees.claim(&unknown_machine), Err(Refusal::OtherFront { .. })),
            "the configuration is already written"
        );
    }

    #[test]
    fn an_arbiter_keeps_its_probe_interface_when_it_joins() {
        let mut invitees = Invitees::example();
        invitees.invitees[2].interfaces = vec!["eth2".into()];
        assert_eq!(invitees.claim(&hello("c", &[("eth0", "10.0.0.3")])), Ok("arb".into()));
        assert_eq!(invitees.all()[2].interfaces, ["eth2"]);
    }

    #[test]
    fn uninvited_members_are_refused() {
        let mut invitees = Invitees::example();
        invitees.invite_only(&["arb".into()]);
        assert_eq!(invitees.pending(), ["arb"]);
        let lb2 = hello("b", &[("bp0", "10.0.0.2"), ("ens3", "192.0.2.2")]);
        assert_eq!(invitees.claim(&lb2), Err(Refusal::NotInvited { name: "lb2".into(), free: vec!["arb".into()] }));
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
