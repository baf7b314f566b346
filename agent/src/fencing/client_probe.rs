//! Probes the client network for a two-node cluster: does another machine answer for a VIP, and is
//! this node on the clients' side?

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use futures::future::join_all;
use tracing::debug;

use super::client_traffic::TrafficCounters;
use crate::reachability::segment::Segment;
use baton_cluster::{
    ids::GroupId,
    pair::{ClientProbe, ClientSide},
    reachability::prober::{Answers, Pace},
};
use baton_config::Config;
use baton_netlink::{NetlinkError, RequestSocket, link};

/// The number of VIPs that are probed in each group, and on each interface.
const VIPS_PER_GROUP: usize = 4;
const VIPS_PER_INTERFACE: usize = 16;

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
    /// The VIPs that ARP does not find.
    routed: Vec<IpAddr>,
    /// Whether any traffic counts as a weak sign of the clients' side.
    counts_traffic: bool,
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
        let routed = config
            .shared
            .groups
            .values()
            .filter(|group| !group.is_on_one_segment())
            .flat_map(|group| group.addresses())
            .collect();
        Self {
            interfaces,
            routed,
            counts_traffic: !config.shared.pair_fencing.uses_network,
            targets: config.shared.pair_fencing.probe_targets.clone(),
            round,
        }
    }

    /// Runs the probe, which takes up to three rounds.
    pub async fn run(self) -> ClientProbe {
        let links = RequestSocket::open().and_then(|mut socket| link::list(&mut socket)).unwrap_or_default();
        let find = |name: &String| links.iter().find(|link| link.has_name(name));
        let present: Vec<_> = self.interfaces.iter().filter_map(|(name, plan)| Some((find(name)?, plan))).collect();
        let mut counted = Vec::new();
        if self.counts_traffic {
            counted.extend(present.iter().map(|(link, _)| (link.name.clone(), link.index)));
        }
        let traffic = TrafficCounters::start(&counted);
        let outcomes = join_all(present.iter().map(|(link, plan)| self.probe(&link.name, plan))).await;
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

    async fn probe(&self, interface: &str, plan: &Interface) -> Result<Outcome, NetlinkError> {
        let mut segment = Segment::open(interface)?;
        let mut targets = self.targets.clone();
        if targets.is_empty() {
            targets.extend(segment.gateways().iter().chain(&plan.gateways));
        }
        let outcome = |answers: &Answers| Outcome {
            vip_answered: answers.any_of(&plan.vips),
            target_answered: answers.any_of(&targets),
        };
        let is_enough = |answers: &Answers| {
            matches!(outcome(answers), Outcome { vip_answered: None | Some(true), target_answered: Some(true) })
        };
        let addresses = plan.vips.iter().chain(&targets).copied().collect();
        Ok(outcome(&segment.ask(&addresses, &self.routed, Pace::Eager(self.round), is_enough).await?))
    }
}
