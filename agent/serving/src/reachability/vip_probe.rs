//! Probes VIPs from the client network for their owner.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::sync::Semaphore;
use tracing::debug;

use super::segment::Segment;
use crate::{
    configuration::active::ActiveConfig,
    peer_message::{ProbeReply, ProbeRequest},
};
use baton_cluster::{
    command::GateRole,
    reachability::{
        REPLY_TIMEOUT,
        host::MacAddress,
        prober::{Probe, Subject},
    },
};
use baton_config::{Config, Vip};
use baton_kernel::Tables;
use baton_netlink::{RequestSocket, link, route};
use baton_resources::check::ping::has_route;

/// The number of echo requests per address, and the timeout of each.
const PINGS: u32 = 3;
const PING_TIMEOUT: Duration = Duration::from_millis(300);
/// An owner of an earlier version names more VIPs than the budget allows.
const ASKED_MAX: usize = 2;

/// Limits the probes that wait for the budget. Further ones test nothing, and their owners try again.
static CONCURRENT: Semaphore = Semaphore::const_new(8);

/// Returns this machine's interface on the network of a VIP.
fn interface_of<'a>(config: &'a Config, vip: &'a Vip) -> Option<&'a String> {
    vip.interface.get(&config.this.id).or(config.me()?.probe_interface.as_ref())
}

pub async fn probe_vips(active: Arc<ActiveConfig>, tables: Arc<Tables>, request: ProbeRequest) -> ProbeReply {
    let mut found = Vec::new();
    if !request.routed {
        found = tokio::time::timeout(REPLY_TIMEOUT, ask(&active.config, &request)).await.unwrap_or_default();
    }
    let mut reply = ProbeReply::new(&request, found);
    // During a planned move the VIPs are on this machine's loopback interface, and would answer.
    let is_remote =
        || active.slots.of(&request.group).is_none_or(|slot| tables.gates().state(slot).1 == GateRole::Closed);
    if !is_remote() || !(request.ping || request.routed) {
        return reply;
    }
    let addresses = if request.routed { request.addresses } else { reply.found.iter().map(|(vip, _)| *vip).collect() };
    let responses = join_all(addresses.into_iter().map(responds_to_ping)).await;
    if !is_remote() {
        // The VIPs have arrived meanwhile. An answer from this machine says nothing about the owner's firewall.
        return reply;
    }
    for (address, response) in responses.into_iter().flatten() {
        reply.pinged.push((address, response == Some(true)));
        // The routers of another network need not know the VIP.
        if response == Some(false) && leaves_by_client_network(&active.config, address) == Some(true) {
            reply.no_route.push(address);
        }
    }
    reply
}

/// Returns who answers for each VIP. One that cannot be asked for is omitted, because the missing reply would
/// look like a missing owner.
async fn ask(config: &Config, request: &ProbeRequest) -> Vec<(IpAddr, Vec<MacAddress>)> {
    let Ok(_permit) = CONCURRENT.try_acquire() else { return Vec::new() };
    let vips = config.shared.groups.get(&request.group).into_iter().flat_map(|group| &group.vips);
    let mut by_interface: BTreeMap<&String, Vec<IpAddr>> = BTreeMap::new();
    for vip in vips.filter(|vip| request.addresses.contains(&vip.address)).take(ASKED_MAX) {
        if let Some(interface) = interface_of(config, vip) {
            by_interface.entry(interface).or_default().push(vip.address);
        }
    }
    let mut found = Vec::new();
    for (interface, vips) in by_interface {
        match async { Segment::open(config, interface)?.ask(Probe::who_has(Subject::Vip, vips), &[], |_| false).await }
            .await
        {
            Ok(answers) => found.extend(answers.responders()),
            Err(error) => debug!(interface, %error, "cannot probe VIPs"),
        }
    }
    found
}

fn leaves_by_client_network(config: &Config, address: IpAddr) -> Option<bool> {
    let mut socket = RequestSocket::open().ok()?;
    let index = route::next_hop(&mut socket, address, None)?.index;
    let link = link::by_index(&mut socket, index).ok()?;
    let vips = config.shared.groups.values().flat_map(|group| &group.vips);
    Some(vips.filter_map(|vip| interface_of(config, vip)).any(|name| link.has_name(name)))
}

/// Returns the first result of [`has_route`], if there is any. The outer `None` means that this machine
/// cannot send to the address.
async fn responds_to_ping(address: IpAddr) -> Option<(IpAddr, Option<bool>)> {
    for _ in 0..PINGS {
        if let Ok(response) = tokio::time::timeout(PING_TIMEOUT, has_route(address)).await {
            return Some((address, Some(response.ok()?)));
        }
    }
    Some((address, None))
}
