//! Decides how the gate covers the interfaces that are neither client-facing nor backplane links.
//!
//! Normally each has its own programs. One nftables rule covers them all if there are many, or if
//! Baton's clsact qdisc would take the place of another program's ingress qdisc.

use baton_netlink::{
    NetlinkError, RequestSocket, address,
    link::{self, Kind},
    tc::{self, Qdisc},
};

use crate::{Interface, KernelConfig, interfaces};

/// Each attachment takes several milliseconds, and is then checked periodically.
pub(super) const ATTACHED_MAX: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Use {
    Machine,
    /// A port of a bridge or a bond, which routes nothing.
    Port,
    /// A veth or tap without an address. Its manager may add an ingress qdisc at any time.
    Guest,
    /// The interface has an ingress qdisc, and the kernel has no TCX.
    Shaped,
    /// Baton's tunnel, which always needs its programs.
    Tunnel,
}

/// The other interfaces, oldest first.
#[derive(Debug)]
pub(super) struct Survey {
    interfaces: Vec<(Interface, Use)>,
    uses_tcx: bool,
}

/// Which of the other interfaces get programs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Coverage {
    pub gated: Vec<Interface>,
    /// These get only the programs that are no gate, such as the one that recognizes forwarded packets.
    pub marked: Vec<Interface>,
    /// Nothing can cover these.
    pub open: Vec<Interface>,
}

impl Survey {
    pub fn take(config: &KernelConfig) -> Result<Self, NetlinkError> {
        let mut socket = RequestSocket::open()?;
        let mut links = link::list(&mut socket)?;
        links.retain(|link| config.others.iter().any(|other| other.ifindex == link.index));
        links.sort_by_key(|link| link.index);
        let mut addresses = address::list(&mut socket, 0)?;
        addresses.retain(address::AssignedAddress::is_machine_address);
        let uses_tcx = config.chain.uses_tcx();
        let qdiscs = if uses_tcx { Default::default() } else { tc::qdiscs()? };
        let mut found = Vec::new();
        for link in links {
            let purpose = if link.name == interfaces::tunnel_name(config.cluster_id) {
                Use::Tunnel
            } else if qdiscs.get(&link.index) == Some(&Qdisc::Ingress) {
                Use::Shaped
            } else if link.kind == Kind::Endpoint
                && link.mac.is_some()
                && !addresses.iter().any(|it| it.index == link.index)
            {
                Use::Guest
            } else if link.port {
                Use::Port
            } else {
                Use::Machine
            };
            found.push((Interface { ifindex: link.index, name: link.name }, purpose));
        }
        Ok(Self { interfaces: found, uses_tcx })
    }

    /// Returns why nftables should cover the interfaces, if it should.
    pub fn reason_for_nftables(&self) -> Option<&'static str> {
        if self.interfaces.len() > ATTACHED_MAX {
            return Some("the machine has many interfaces");
        }
        if !self.uses_tcx && self.interfaces.iter().any(|(_, purpose)| matches!(purpose, Use::Guest | Use::Shaped)) {
            return Some("tc filters would get in the way of traffic shaping");
        }
        None
    }

    pub fn coverage(&self, has_nftables: bool) -> Coverage {
        let relies_on_nftables = has_nftables && self.reason_for_nftables().is_some();
        let mut coverage = Coverage::default();
        for (interface, purpose) in self.interfaces.iter().cloned() {
            match purpose {
                Use::Tunnel => coverage.gated.push(interface),
                Use::Machine if relies_on_nftables && coverage.marked.len() < ATTACHED_MAX => {
                    coverage.marked.push(interface)
                }
                _ if relies_on_nftables => {}
                Use::Shaped => coverage.open.push(interface),
                _ => coverage.gated.push(interface),
            }
        }
        coverage
    }
}

impl Coverage {
    pub fn has_programs(&self, interface: &Interface) -> bool {
        self.gated.contains(interface) || self.marked.contains(interface)
    }
}

#[cfg(test)]
mod tests {
    use super::{Use::*, *};

    /// Returns the numbers of gated, marked and open interfaces.
    fn counts(uses: &[Use], uses_tcx: bool, has_nftables: bool) -> [usize; 3] {
        let interfaces = (2..).zip(uses).map(|(ifindex, it)| (Interface { ifindex, name: String::new() }, *it));
        let coverage = Survey { interfaces: interfaces.collect(), uses_tcx }.coverage(has_nftables);
        [coverage.gated.len(), coverage.marked.len(), coverage.open.len()]
    }

    #[test]
    fn a_few_interfaces_get_their_own_programs() {
        assert_eq!(counts(&[Machine, Port, Guest, Tunnel], true, true), [4, 0, 0]);
        assert_eq!(counts(&[Machine, Port, Tunnel], false, true), [3, 0, 0]);
    }

    #[test]
    fn nftables_covers_many_interfaces_and_those_that_may_be_shaped() {
        assert_eq!(counts(&[Machine; 400], true, true), [0, ATTACHED_MAX, 0]);
        assert_eq!(counts(&[Machine, Port, Guest, Shaped, Tunnel], false, true), [1, 1, 0]);
    }

    #[test]
    fn without_nftables_every_interface_is_gated_or_reported() {
        assert_eq!(counts(&[Guest; 400], true, false), [400, 0, 0]);
        assert_eq!(counts(&[Machine, Guest, Shaped], false, false), [2, 0, 1]);
    }
}
