//! The addresses and routes of groups while they pass from one daemon to the other.

use std::{collections::BTreeSet, net::IpAddr, time::Duration};

use anyhow::{Result, anyhow};
use tracing::warn;

use baton_cluster::ids::GroupId;
use baton_config::{ADDRESSES, Config, Group};
use baton_netlink::{
    RequestSocket,
    address::{self, Address, AddressSet, AssignedAddress},
    announce::FrameSender,
    exported, link,
    route::Route,
};
use baton_resources::{BuildContext, Context, Notifier, Operation, Resource, build_section};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the groups that may run on this node, with their VIPs and resources even in a trial.
pub fn local_groups(config: &Config) -> impl Iterator<Item = &Group> {
    config.as_written().groups.values().filter(|group| group.nodes.contains(&config.this.id))
}

/// Returns the groups that have a VIP on this machine.
pub fn held_groups(config: &Config) -> Result<BTreeSet<GroupId>> {
    Ok(groups_among(config, address::list(&mut RequestSocket::open()?, 0)?.iter()))
}

pub fn groups_among<'a>(config: &Config, assigned: impl Iterator<Item = &'a AssignedAddress>) -> BTreeSet<GroupId> {
    // With direct routing, every real server has the VIP on its loopback interface.
    let present: BTreeSet<IpAddr> = assigned.filter(|it| it.index != link::LOOPBACK).map(|it| it.ip).collect();
    let held = local_groups(config).filter(|group| distinctive_vips(group).iter().any(|vip| present.contains(vip)));
    held.map(|group| group.id.clone()).collect()
}

/// Several groups can have the same link-local address, so it counts only if there is no other.
pub fn distinctive_vips(group: &Group) -> Vec<IpAddr> {
    let is_link_local = |vip: &IpAddr| matches!(vip, IpAddr::V6(vip) if vip.is_unicast_link_local());
    let (link_local, others): (Vec<_>, Vec<_>) = group.addresses().partition(is_link_local);
    if others.is_empty() { link_local } else { others }
}

/// Whether a VIP of these groups has the form in which a serving agent adds it.
pub fn has_own_addresses(groups: &[&Group]) -> Result<bool> {
    let vips = groups.iter().flat_map(|group| group.addresses()).collect();
    Ok(address::find_added_vip(&mut RequestSocket::open()?, &vips)?.is_some())
}

/// Makes the kernel accept the groups' packets while their addresses are missing.
pub fn add_local_routes(groups: &[&Group]) -> Result<()> {
    let routes: Vec<Route> = groups.iter().flat_map(|group| group.addresses()).map(local_route).collect();
    Ok(exported::restore(&mut RequestSocket::open()?, &routes).map(drop)?)
}

pub fn remove_local_routes(config: &Config) -> Result<()> {
    let routes: Vec<Route> = local_groups(config).flat_map(Group::addresses).map(local_route).collect();
    Ok(exported::delete(&mut RequestSocket::open()?, &routes).map(drop)?)
}

/// The metric distinguishes the route from the one that the kernel removes together with the address.
fn local_route(vip: IpAddr) -> Route {
    Route { metric: Some(1), ..Route::local(vip, link::LOOPBACK) }
}

/// Adds a group's addresses, routes and rules as a serving agent does.
pub async fn add_addresses(config: &Config, group: &Group) -> Result<()> {
    let context = Context::new(group.id.clone(), 0);
    Ok(vip_resource(config, group)?.start(&context).within(TIMEOUT, ADDRESSES, Operation::Start).await?)
}

/// Gives the VIPs of the `served` groups the form in which the old daemon recognizes them as its own, and removes
/// all others. The routes and rules stay, because that daemon may take long to start.
pub async fn return_addresses(config: &Config, served: &[&Group]) -> Result<()> {
    for group in local_groups(config) {
        let mut addresses = Group { rules: Vec::new(), ..group.clone() };
        // IPv6 allows no second route with the same metric.
        addresses.routes.retain(|route| route.to.is_ipv6() && route.metric.is_some());
        // Dropping the resource closes packet sockets, which takes time.
        let _resource = remove(config, &addresses).await?;
        if let Some(served) = served.iter().find(|served| served.id == group.id) {
            add_with_prefixes(config, served)?;
        }
    }
    Ok(())
}

/// Removes what the old daemon has duplicated: the routes, the rules, and VIPs that it has on other interfaces.
pub async fn remove_duplicates(config: &Config) -> Result<()> {
    let mut socket = RequestSocket::open()?;
    let mut assigned = address::list(&mut socket, 0)?;
    for name in config.me().into_iter().flat_map(|me| &me.interfaces) {
        let index = link::by_name(&mut socket, name)?.index;
        assigned.retain(|other| other.index != index && other.index != link::LOOPBACK);
    }
    for group in local_groups(config) {
        let mut duplicates = group.clone();
        duplicates.vips.retain(|vip| assigned.iter().any(|other| other.ip == vip.address));
        remove(config, &duplicates).await?;
    }
    Ok(())
}

async fn remove(config: &Config, group: &Group) -> Result<Box<dyn Resource>> {
    let mut resource = vip_resource(config, group)?;
    resource.stop(&Context::new(group.id.clone(), 0)).within(TIMEOUT, ADDRESSES, Operation::Stop).await?;
    Ok(resource)
}

fn vip_resource(config: &Config, group: &Group) -> Result<Box<dyn Resource>> {
    let notifier = &Notifier::new(drop);
    let context = BuildContext { config, group, notifier, exits: None, gated: None, withheld: &BTreeSet::new() };
    build_section(ADDRESSES, &context)?.pop().ok_or_else(|| anyhow!("{} has no resource for its VIPs", group.id))
}

/// Adds a group's VIPs with the prefix lengths of their subnets.
fn add_with_prefixes(config: &Config, group: &Group) -> Result<()> {
    let mut socket = RequestSocket::open()?;
    for vip in &group.vips {
        let Some(name) = vip.interface.get(&config.this.id) else { continue };
        let index = link::by_name(&mut socket, name)?.index;
        let plain = Address::vip(vip.address, vip.prefix, name, index);
        let address = Address { prefix_route: true, label: vip.label.clone(), ..plain };
        if let Some(failure) = AddressSet::new(vec![address])?.add_range(&mut socket, 0..1)?.failures.pop() {
            return Err(failure.into());
        }
        if vip.address.is_ipv6() {
            // The set has also added this route, which the old daemon would never remove.
            Route::local(vip.address, index).delete(&mut socket)?;
        }
    }
    Ok(())
}

/// Directs clients to this node's own MAC address. In a rollback, the gate no longer accepts the virtual
/// one, and keepalived does not yet.
pub fn announce_own_mac(config: &Config) {
    let announce = || -> Result<()> {
        let held = held_groups(config)?;
        let groups = local_groups(config).filter(|group| group.virtual_mac.is_some() && held.contains(&group.id));
        let vips: Vec<_> = groups.flat_map(|group| &group.vips).collect();
        let mut senders = Vec::new();
        for name in config.me().into_iter().flat_map(|me| &me.interfaces) {
            let here = vips.iter().filter(|vip| vip.interface.get(&config.this.id) == Some(name));
            let addresses: Vec<IpAddr> = here.map(|vip| vip.address).collect();
            if !addresses.is_empty() {
                senders.push(FrameSender::new(&link::by_name(&mut RequestSocket::open()?, name)?, &addresses)?);
            }
        }
        senders.iter().flat_map(|sender| sender.send().failures).last().map_or(Ok(()), |failure| Err(failure.into()))
    };
    if let Err(error) = announce() {
        warn!(%error, "cannot announce the VIPs; clients may wait until keepalived has started");
    }
}
