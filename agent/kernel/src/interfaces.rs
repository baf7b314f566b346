//! Where the configuration's links are on this machine: which device carries each backplane address, and which are the fronts.

use std::net::IpAddr;

use anyhow::{Context as _, anyhow};
use tracing::{info, warn};

use crate::{Device, GroupMac};
use baton_config::Config;
use baton_netlink::{
    RequestSocket, address, filter,
    link::{self, Link, Mac},
    sysctl,
};

/// The index of the loopback interface in every network namespace.
pub const LOOPBACK: u32 = 1;

/// The loopback interface of the calling thread's network namespace.
pub(crate) fn loopback() -> Device {
    let links = RequestSocket::open().and_then(|mut socket| link::list(&mut socket)).unwrap_or_default();
    let found = links.iter().find(|link| link.index == LOOPBACK);
    found.map_or_else(|| Device { ifindex: LOOPBACK, name: "lo".to_owned() }, device)
}

/// The devices of this machine, by what they are for.
#[derive(Clone, Debug)]
pub struct Interfaces {
    /// The device of each backplane link, in order.
    pub links: Vec<Device>,
    /// The front devices.
    pub fronts: Vec<Device>,
    /// Every other interface except loopback. A VIP's packets must not leave through it without a lease.
    pub others: Vec<Device>,
}

impl Interfaces {
    /// Looks the devices up. A backplane address that stands nowhere and a front that does not exist are errors.
    pub fn find(config: &Config) -> anyhow::Result<Self> {
        let me = config.me().ok_or_else(|| anyhow!("this machine is not listed in a [[voter]] section"))?;
        let mut socket = RequestSocket::open()?;
        let all: Vec<Device> = link::list(&mut socket)?.iter().map(device).collect();
        let mut links = Vec::new();
        for (number, wanted) in me.links.iter().enumerate() {
            links.push(with_address(&all, wanted.address, None)?.ok_or_else(|| {
                anyhow!(
                    "backplane address {} (link {number} of {}) is not assigned to any interface on this \
                             machine; bring the link up before starting the agent, or correct `backplane` or the \
                             name under [this]",
                    wanted.address,
                    me.name
                )
            })?);
        }
        let fronts = me
            .front
            .iter()
            .map(|name| {
                let link = link::by_name(&mut socket, name)
                    .with_context(|| format!("cannot use VIP interface {name} of {}", me.name))?;
                Ok(device(&link))
            })
            .collect::<anyhow::Result<Vec<_>>>()?;
        let taken = |other: &Device| links.iter().chain(&fronts).any(|d| d.ifindex == other.ifindex);
        let others = all.into_iter().filter(|other| other.ifindex != LOOPBACK && !taken(other)).collect();
        Ok(Self { links, fronts, others })
    }

    /// Lets the fronts take frames to the Ethernet addresses that go with groups, also while another node has them: a takeover need not
    /// wait for it. Where that cannot be is warned of.
    pub fn accept(&self, macs: &[GroupMac]) {
        if macs.is_empty() {
            return;
        }
        let macs: Vec<Mac> = macs.iter().map(|row| Mac(row.mac)).collect();
        let accept = |front: &Device| {
            let mut socket = RequestSocket::open()?;
            // It would keep them from the machines behind it, also while another node has the address.
            if link::by_name(&mut socket, &front.name)?.bridge {
                return Ok(false);
            }
            filter::accept(&mut socket, &front.name, front.ifindex, &macs).map(|()| true)
        };
        let help = "if `virtual_mac` traffic is not received, run `ip link set INTERFACE promisc on`";
        for front in &self.fronts {
            match accept(front) {
                Ok(true) => {}
                Ok(false) => warn!(interface = %front.name, hint = help, "cannot add virtual MAC address to a bridge"),
                Err(error) => warn!(interface = %front.name, %error, hint = help, "cannot add virtual MAC address"),
            }
        }
    }
}

/// Sets the sysctls that a failover needs on the front interfaces, and logs each change. Returns those that cannot be set.
pub fn enforce_sysctls(config: &Config) -> Vec<String> {
    let Ok(mut socket) = RequestSocket::open() else { return Vec::new() };
    let fronts = config.me().into_iter().flat_map(|me| &me.front);
    // A missing interface is reported as a front that is down.
    let fronts = fronts.filter_map(|name| link::by_name(&mut socket, name).ok());
    let mut problems = Vec::new();
    for front in fronts {
        for finding in sysctl::check(&sysctl::FRONT, &front.name).unwrap_or_default() {
            match finding.apply() {
                Ok(()) => {
                    info!(
                        name = %finding.name(),
                        value = sysctl::read(&finding.path()).ok(),
                        previous = finding.have(),
                        "set sysctl"
                    )
                }
                Err(error) => problems.push(format!("{finding}; {error}")),
            }
        }
    }
    problems
}

/// Lists all interfaces except loopback.
pub fn all_except_loopback() -> anyhow::Result<Vec<Device>> {
    Ok(link::list(&mut RequestSocket::open()?)?.iter().filter(|link| link.index != LOOPBACK).map(device).collect())
}

/// Finds the interface that has an address. If several have it, `preferred` wins.
pub fn with_address(all: &[Device], ip: IpAddr, preferred: Option<&Device>) -> anyhow::Result<Option<Device>> {
    let addresses = address::list(&mut RequestSocket::open()?, 0)?;
    let holders = addresses.iter().filter(|found| found.ip == ip);
    let holders = holders.filter_map(|found| all.iter().find(|device| device.ifindex == found.index));
    Ok(holders.min_by_key(|device| preferred.is_none_or(|known| known.ifindex != device.ifindex)).cloned())
}

fn device(link: &Link) -> Device {
    Device { ifindex: link.index, name: link.name.clone() }
}
