//! The configuration of the datapath.

use std::{net::IpAddr, path::PathBuf};

use baton_ebpf::{
    steering::CLIENT_INTERFACES_MAX,
    wire::{INCARNATION_MAX, LINKS_MAX},
};
use baton_types::ids::{Incarnation, VoterId};

use crate::{Chain, GroupMac, KernelError, VipRow};

/// A network interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interface {
    pub ifindex: u32,
    pub name: String,
}

impl Interface {
    /// Returns the placeholder for a backplane link whose address is not assigned yet.
    pub fn missing(address: IpAddr) -> Self {
        Self { ifindex: 0, name: address.to_string() }
    }

    pub const fn is_missing(&self) -> bool {
        self.ifindex == 0
    }
}

/// The hook at which heartbeats are received on a backplane link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LinkHook {
    /// Uses tc, which is safe on every interface. Attaching native XDP resets the rings of many
    /// NICs.
    #[default]
    Auto,
    Tc,
    /// Uses native XDP. If the driver lacks it, tc is used and the status reports the fallback.
    Xdp,
}

/// A backplane link. Its position in [`KernelConfig::links`] is its number.
#[derive(Clone, Debug)]
pub struct LinkConfig {
    /// The interface that has the link's address.
    pub interface: Interface,
    pub hook: LinkHook,
}

/// The configuration of the datapath.
#[derive(Clone, Debug)]
pub struct KernelConfig {
    /// The cluster name, used in the pin directory.
    pub cluster: String,
    /// The cluster ID that heartbeats carry.
    pub cluster_id: u32,
    /// The node name, used in the pin directory.
    pub node: String,
    /// The mount point of bpffs. It is mounted if necessary.
    pub bpffs: PathBuf,
    pub me: VoterId,
    /// All configured members that vote or may vote later, including this one.
    pub voters: Vec<VoterId>,
    /// The key that signs heartbeats.
    pub key: [u64; 2],
    /// A second key that is also accepted during a key rotation.
    pub other_key: Option<[u64; 2]>,
    /// The source and destination UDP port of heartbeats.
    pub port: u16,
    /// This agent's incarnation, from 1 to 2^24 - 1.
    pub incarnation: Incarnation,
    /// The backplane links, at most 4.
    pub links: Vec<LinkConfig>,
    /// The client-facing interfaces, at most 16, which are gated in both directions. The tables
    /// identify them by position.
    pub client_interfaces: Vec<Interface>,
    /// All other interfaces except loopback and the backplane. They are gated at egress.
    pub others: Vec<Interface>,
    /// The VIPs, which are written to the maps before the gate is attached.
    pub vips: Vec<VipRow>,
    /// The groups' virtual MAC addresses.
    pub macs: Vec<GroupMac>,
    pub chain: Chain,
    /// Whether the exit monitor's thread runs with real-time priority.
    pub realtime: bool,
}

impl KernelConfig {
    /// Returns the backplane links that have an interface.
    pub(crate) fn present_links(&self) -> impl Iterator<Item = &LinkConfig> {
        self.links.iter().filter(|link| !link.interface.is_missing())
    }

    /// Returns the client-facing interfaces and those of the backplane links.
    pub(crate) fn own_interfaces(&self) -> impl Iterator<Item = &Interface> {
        self.client_interfaces.iter().chain(self.present_links().map(|link| &link.interface))
    }

    pub(crate) fn validate(&self) -> Result<(), KernelError> {
        let invalid = |text: String| Err(KernelError::Config(text));
        if self.incarnation == 0 || self.incarnation > INCARNATION_MAX {
            return invalid(format!("incarnation {} is not between 1 and {INCARNATION_MAX}", self.incarnation));
        }
        if let Some(voter) = self.voters.iter().find(|voter| voter.0 == 0 || voter.0 > VoterId::MAX) {
            return invalid(format!("member ID {voter} is not between 1 and {}", VoterId::MAX));
        }
        if (1..self.voters.len()).any(|end| self.voters[..end].contains(&self.voters[end])) {
            return invalid("duplicate member ID".into());
        }
        if !self.voters.contains(&self.me) {
            return invalid(format!("this machine's ID ({}) is not in the member list", self.me));
        }
        if self.links.len() > LINKS_MAX {
            return invalid(format!("too many backplane links ({}); the maximum is {LINKS_MAX}", self.links.len()));
        }
        if self.client_interfaces.len() > CLIENT_INTERFACES_MAX {
            return invalid(format!(
                "too many VIP interfaces ({}); the maximum is {CLIENT_INTERFACES_MAX}",
                self.client_interfaces.len()
            ));
        }
        if self.port == 0 {
            return invalid("the heartbeat port must not be 0".into());
        }
        Ok(())
    }
}
