//! Probes the client network for a two-node cluster: does another machine answer for a VIP, and is
//! this node on the clients' side?

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::Duration,
};

use futures::future::join_all;
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::client_traffic::TrafficCounters;
use baton_cluster::{
    ids::GroupId,
    pair::{ClientProbe, ClientSide},
};
use baton_config::Config;
use baton_netlink::{
    NetlinkError, RequestSocket, address,
    frame::Frame,
    link,
    listener::{Family, Listener},
    packet::PacketSocket,
    route,
};
use baton_resources::check::ping::ping;

/// The number of requests for each address. A single one may be lost.
pub const ROUNDS: u32 = 3;
/// The number of VIPs that are probed in each group, and on each interface.
const VIPS_PER_GROUP: usize = 4;
const VIPS_PER_INTERFACE: usize = 16;
/// The number of frames that are read from a socket in one round.
const FRAMES_MAX: usize = 4_096;
/// Reserved addresses that only a default route matches. They are looked up, never contacted.
const BEYOND_GATEWAY: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(240, 0, 0, 1)), IpAddr::V6(Ipv6Addr::new(0x2000, 0, 0, 0, 0, 0, 0, 1))];

/// What to probe on one interface.
#[derive(Debug, Default)]
struct Interface {
    vips: Vec<IpAddr>,
    /// The gateways of the groups' own routes, which only the owner has in its routing table.
    gateways: BTreeSet<IpAddr>,
}

/// One probe, which can run on any thread of the agent's network namespace.
#[derive(Debug)]
pub struct ProbePlan {
    interfaces: BTreeMap<String, Interface>,
    targets: Vec<IpAddr>,
    /// How long each round waits for replies.
    round: Duration,
}

/// The result on one interface.
#[derive(Debug)]
struct Outcome {
    vip_answered: Option<bool>,
    /// `None` if there was no target.
    target_answered: Option<bool>,
}

impl ProbePlan {
    /// Plans to probe the VIPs of the selected groups. Only interfaces with VIPs count as the
    /// clients' side: an idle or a management interface proves nothing.
    pub fn new(config: &Config, selected: impl Fn(&GroupId) -> bool, round: Duration) -> Self {
        let me = config.this.id;
        let mut interfaces: BTreeMap<String, Interface> = BTreeMap::new();
        for group in config.shared.groups.values() {
            for (position, vip) in group.vips.iter().enumerate() {
                let Some(name) = vip.interface.get(&me) else { continue };
                let vips = &mut interfaces.entry(name.clone()).or_default().vips;
                if position < VIPS_PER_GROUP && vips.len() < VIPS_PER_INTERFACE && selected(&group.id) {
                    vips.push(vip.address);
                }
            }
        }
        if interfaces.is_empty() {
            interfaces.extend(
                config.me().iter().flat_map(|me| &me.interfaces).map(|name| (name.clone(), Interface::default())),
            );
        } else if interfaces.values().any(|interface| !interface.vips.is_empty()) {
            interfaces.retain(|_, interface| !interface.vips.is_empty());
        }
        let routes = config.shared.groups.values().flat_map(|group| &group.routes).filter(|route| route.prefix == 0);
        for route in routes {
            if let Some(interface) = route.interface.get(&me).and_then(|name| interfaces.get_mut(name)) {
                interface.gateways.extend(route.gateway(me));
            }
        }
        Self { interfaces, targets: config.shared.pair_fencing.probe_targets.clone(), round }
    }

    /// Runs the probe, which takes [`ROUNDS`] rounds.
    pub async fn run(self) -> ClientProbe {
        let links = RequestSocket::open().and_then(|mut socket| link::list(&mut socket)).unwrap_or_default();
        let find = |name: &String| links.iter().find(|link| link.has_name(name));
        let present: Vec<_> = self.interfaces.iter().filter_map(|(name, plan)| Some((find(name)?, plan))).collect();
        let traffic = TrafficCounters::start(
            &present.iter().map(|(link, _)| (link.name.clone(), link.index)).collect::<Vec<_>>(),
        );
        let outcomes = join_all(present.iter().map(|(link, plan)| self.probe(link, plan, &links))).await;
        let failed = |error: &NetlinkError| debug!(%error, "cannot probe a client interface");
        let outcomes: Vec<Outcome> = outcomes.into_iter().filter_map(|done| done.inspect_err(failed).ok()).collect();
        let client_side = match outcomes.iter().filter_map(|outcome| outcome.target_answered).max() {
            Some(true) => ClientSide::Proven,
            Some(false) => ClientSide::Unreachable,
            // An interface without a carrier has no routes, and so no gateway.
            None if !present.iter().any(|(link, _)| link.ready()) => ClientSide::Unreachable,
            None if traffic.any_received() => ClientSide::Traffic,
            None => ClientSide::Quiet,
        };
        ClientProbe { vip_answered: outcomes.iter().filter_map(|outcome| outcome.vip_answered).max(), client_side }
    }

    async fn probe(&self, link: &link::Link, plan: &Interface, all: &[link::Link]) -> Result<Outcome, NetlinkError> {
        let mut socket = RequestSocket::open()?;
        let why = "the interface has no MAC address";
        let mac = link.mac.ok_or_else(|| NetlinkError::NoEthernet { device: link.name.clone(), why })?;
        let mut targets: BTreeSet<IpAddr> = self.targets.iter().copied().collect();
        if targets.is_empty() {
            targets.extend(BEYOND_GATEWAY.iter().filter_map(|beyond| route::gateway(&mut socket, *beyond, link.index)));
            targets.extend(&plan.gateways);
        }
        let own = address::list(&mut socket, link.index)?.into_iter().filter(|own| !own.unusable);
        let own = own.filter_map(|own| if let IpAddr::V6(ip) = own.ip { Some(ip) } else { None });
        let source = own.max_by_key(Ipv6Addr::is_unicast_link_local);
        // An address that cannot be probed is skipped, because the missing reply would look like a
        // missing owner.
        let can_probe = |ip: &&IpAddr| ip.is_ipv4() || source.is_some();
        let vips: Vec<&IpAddr> = plan.vips.iter().filter(can_probe).collect();
        let request = |ip: &IpAddr| Frame::probe(*ip, mac, source.unwrap_or(Ipv6Addr::UNSPECIFIED));
        let frames: Vec<Frame> = vips.iter().copied().chain(targets.iter().filter(can_probe)).map(request).collect();
        let sender = PacketSocket::open(link.index)?;
        let listeners = [Listener::open(link.index, Family::Arp)?, Listener::open(link.index, Family::Advertisements)?];

        let mut answered = BTreeSet::new();
        for _ in 0..ROUNDS {
            sender.send(&frames);
            // A target behind a router can only be pinged.
            let pings = targets.iter().filter(|ip| route::gateway(&mut socket, **ip, link.index).is_some());
            let pings = pings.map(|ip| async move { (*ip, timeout(self.round, ping(*ip, Some(&link.name))).await) });
            let (replies, ()) = tokio::join!(join_all(pings), sleep(self.round));
            answered.extend(replies.into_iter().filter(|(_, reply)| matches!(reply, Ok(Ok(())))).map(|(ip, _)| ip));
            for listener in &listeners {
                listener.receive(FRAMES_MAX, |claim| {
                    if !all.iter().any(|own| own.mac == Some(claim.mac)) {
                        answered.insert(claim.address);
                    }
                });
            }
        }
        Ok(Outcome {
            vip_answered: vips.iter().map(|vip| answered.contains(*vip)).max(),
            target_answered: targets.iter().map(|target| answered.contains(target)).max(),
        })
    }
}
