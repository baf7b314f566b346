//! Resolves the configured backplane addresses and client-facing interfaces to the interfaces of
//! this machine.

use std::{io, net::IpAddr};

use anyhow::{Context as _, anyhow};
use tracing::{info, warn};

use crate::{GroupMac, Interface};
use baton_config::Config;
use baton_host::address_book;
use baton_netlink::{
    NetlinkError, RequestSocket,
    address::{self, AssignedAddress, share_network},
    fdb,
    link::{self, Kind, Link, Mac},
    sysctl,
};

pub use baton_netlink::link::LOOPBACK;

/// The loopback interface of the calling thread's network namespace.
pub(crate) fn loopback() -> Interface {
    let links = RequestSocket::open().and_then(|mut socket| link::list(&mut socket)).unwrap_or_default();
    let found = links.iter().find(|link| link.index == LOOPBACK);
    found.map_or_else(|| Interface { ifindex: LOOPBACK, name: "lo".to_owned() }, to_interface)
}

/// This machine's interfaces, by role.
#[derive(Clone, Debug)]
pub struct Interfaces {
    /// The interface of each backplane link, in order. Some may be [`Interface::missing`].
    pub links: Vec<Interface>,
    pub client_interfaces: Vec<Interface>,
    /// Every other interface except loopback. A VIP's packets must not leave through it without a
    /// lease.
    pub others: Vec<Interface>,
}

impl Interfaces {
    /// Looks up the interfaces. Fails if no backplane address is assigned or a client-facing
    /// interface does not exist.
    pub fn find(config: &Config) -> anyhow::Result<Self> {
        let me = config.me().ok_or_else(|| anyhow!("this machine is not listed in a [[voter]] section"))?;
        let mut socket = RequestSocket::open()?;
        let all: Vec<Interface> = link::list(&mut socket)?.iter().map(to_interface).collect();
        let mut links = Vec::new();
        address_book::load(&config.this.data_dir);
        for address in me.current_addresses() {
            links.push(find_by_address(&all, address, None)?.unwrap_or_else(|| Interface::missing(address)));
        }
        if links.iter().all(Interface::is_missing) {
            anyhow::bail!(describe_missing(config, &links).join("; "));
        }
        let client_interfaces = me
            .interfaces
            .iter()
            .map(|name| {
                let link = link::by_name(&mut socket, name)
                    .with_context(|| format!("cannot use VIP interface {name} of {}", me.name))?;
                Ok(to_interface(&link))
            })
            .collect::<anyhow::Result<Vec<_>>>()?;
        let taken = |other: &Interface| links.iter().chain(&client_interfaces).any(|d| d.ifindex == other.ifindex);
        let others = all.into_iter().filter(|other| other.ifindex != LOOPBACK && !taken(other)).collect();
        Ok(Self { links, client_interfaces, others })
    }

    /// Returns the backplane links that have an interface.
    pub fn present_links(&self) -> impl Iterator<Item = &Interface> {
        self.links.iter().filter(|link| !link.is_missing())
    }

    /// Describes each backplane link that has no interface.
    pub fn missing_links(&self, config: &Config) -> Vec<String> {
        describe_missing(config, &self.links)
    }

    /// Makes the client-facing interfaces receive frames for the groups' virtual MAC addresses,
    /// even while another node owns them, so that a takeover need not do it. Failures are logged.
    pub fn accept_macs(&self, macs: &[GroupMac]) {
        if macs.is_empty() {
            return;
        }
        let macs: Vec<Mac> = macs.iter().map(|row| Mac(row.mac)).collect();
        let accept = |interface: &Interface| {
            let mut socket = RequestSocket::open()?;
            // A bridge would stop forwarding these frames to the machines behind it, even while
            // another node owns the address.
            if link::by_name(&mut socket, &interface.name)?.kind == Kind::Bridge {
                return Ok(false);
            }
            fdb::add_local_macs(&mut socket, &interface.name, interface.ifindex, &macs).map(|()| true)
        };
        let help = "if `virtual_mac` traffic is not received, run `ip link set INTERFACE promisc on`";
        for interface in &self.client_interfaces {
            match accept(interface) {
                Ok(true) => {}
                Ok(false) => {
                    warn!(interface = %interface.name, hint = help, "cannot add virtual MAC address to a bridge")
                }
                Err(error) => warn!(interface = %interface.name, %error, hint = help, "cannot add virtual MAC address"),
            }
        }
    }
}

fn describe_missing(config: &Config, links: &[Interface]) -> Vec<String> {
    let describe = |(number, link): (usize, &Interface)| {
        format!(
            "backplane address {} (link {number} of {}) is not assigned to any interface on this machine; bring the \
             link up, or correct `backplane` or the name under [this]. If the address has changed, run `baton member \
             renumber {1}=ADDRESS` here",
            link.name, config.this.name
        )
    };
    links.iter().enumerate().filter(|(_, link)| link.is_missing()).map(describe).collect()
}

/// Returns the sysctls of the client-facing interfaces that do not have the value that a failover needs.
pub fn unsuitable_sysctls(config: &Config) -> impl Iterator<Item = sysctl::Finding> {
    let mut socket = RequestSocket::open().ok();
    let names = config.me().into_iter().flat_map(|me| &me.interfaces);
    // A missing interface is reported elsewhere as being down.
    let interfaces = names.filter_map(move |name| link::by_name(socket.as_mut()?, name).ok());
    interfaces.flat_map(|interface| sysctl::check(&interface.name).unwrap_or_default())
}

/// Sets the sysctls that a failover needs, except in a trial, and logs each change. Returns those that
/// cannot be set.
pub fn enforce_sysctls(config: &Config) -> Vec<(sysctl::Finding, NetlinkError)> {
    let mut problems = Vec::new();
    if config.is_trial() {
        return problems;
    }
    for finding in unsuitable_sysctls(config) {
        match finding.apply() {
            Ok(()) => {
                let value = sysctl::read(&finding.path()).ok();
                info!(name = %finding.name(), value, previous = finding.current(), "set sysctl");
            }
            Err(error) => problems.push((finding, error)),
        }
    }
    problems
}

/// Returns the name of the interface through which a node of a cluster forwards inside a tunnel.
pub fn tunnel_name(cluster_id: u32) -> String {
    format!("baton{cluster_id:08x}")
}

/// An Ethernet interface that answers ARP by itself, and is not a backplane link.
pub(crate) struct OtherCard {
    pub interface: Interface,
    /// Whether it has an address in the subnet of a link.
    pub shares_subnet: bool,
}

/// Returns the oldest such interfaces. A host may have hundreds of later ones for its guests.
pub(crate) fn other_cards(links: &[u32]) -> Vec<OtherCard> {
    const CARDS_MAX: usize = 16;
    let Ok(mut socket) = RequestSocket::open() else { return Vec::new() };
    let mut cards = link::list(&mut socket).unwrap_or_default();
    cards.retain(|card| card.mac.is_some() && !card.port && card.kind != Kind::Vrf && !links.contains(&card.index));
    cards.sort_by_key(|card| card.index);
    let mut own = address::list(&mut socket, 0).unwrap_or_default();
    own.retain(AssignedAddress::is_machine_address);
    let covers_link = |address: &AssignedAddress| {
        own.iter().any(|link| links.contains(&link.index) && share_network(address.ip, link.ip, address.prefix))
    };
    let describe = |card: &Link| OtherCard {
        interface: to_interface(card),
        shares_subnet: own.iter().any(|address| address.index == card.index && covers_link(address)),
    };
    cards.iter().take(CARDS_MAX).map(describe).collect()
}

/// Lists all interfaces except loopback.
pub fn all_except_loopback() -> anyhow::Result<Vec<Interface>> {
    Ok(link::list(&mut RequestSocket::open()?)?
        .iter()
        .filter(|link| link.index != LOOPBACK)
        .map(to_interface)
        .collect())
}

/// Finds the interface that has an address. If several have it, `preferred` wins.
pub fn find_by_address(
    all: &[Interface],
    ip: IpAddr,
    preferred: Option<&Interface>,
) -> anyhow::Result<Option<Interface>> {
    let addresses = address::list(&mut RequestSocket::open()?, 0)?;
    let holders = addresses.iter().filter(|found| found.ip == ip);
    let holders = holders.filter_map(|found| all.iter().find(|interface| interface.ifindex == found.index));
    Ok(holders.min_by_key(|interface| preferred.is_none_or(|known| known.ifindex != interface.ifindex)).cloned())
}

fn to_interface(link: &Link) -> Interface {
    Interface { ifindex: link.index, name: link.name.clone() }
}

/// Looks up an interface in the calling thread's network namespace.
pub(crate) fn query(ifindex: u32) -> io::Result<Link> {
    RequestSocket::open().and_then(|mut socket| link::by_index(&mut socket, ifindex)).map_err(io_error)
}

/// Returns the ID of the XDP program on an interface. XDP runs before the gate and can bypass it.
pub fn xdp_program(ifindex: u32) -> io::Result<Option<u32>> {
    RequestSocket::open().and_then(|mut socket| link::xdp_program(&mut socket, ifindex)).map_err(io_error)
}

fn io_error(error: NetlinkError) -> io::Error {
    error.errno().map_or_else(|| io::Error::other(error), io::Error::from)
}
