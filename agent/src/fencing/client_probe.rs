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
    reachability::{
        budget::Priority,
        prober::{Pace, Probe, Question, Subject},
    },
};
use baton_config::Config;
use baton_netlink::{NetlinkError, RequestSocket, link};

/// The most VIPs that one round asks for on an interface. Each is of another group, which may be the only one
/// that the other node has started.
const VIPS_PER_ROUND: usize = 3;
/// The most interfaces that a [`Purpose::Monitor`] probe uses.
const MONITORED_MAX: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// This node has just acknowledged its partner, so no takeover can follow from the probe.
    Monitor,
    Decide,
    /// This node's lease has lapsed, and it repeats the probe for as long as that lasts.
    Recover,
}

/// What to probe on one interface.
#[derive(Debug, Default)]
struct Interface {
    /// The first VIP of each group, followed by the second of each, and so on.
    vips: Vec<IpAddr>,
    groups: BTreeSet<GroupId>,
    /// The gateways of the groups' own routes, which only the owner has in its routing table.
    gateways: BTreeSet<IpAddr>,
}

/// One probe, which can run on any thread of the agent's network namespace.
#[derive(Debug)]
pub struct ProbePlan<'a> {
    config: &'a Config,
    purpose: Purpose,
    interfaces: BTreeMap<String, Interface>,
    /// The VIPs that ARP does not find.
    routed: Vec<IpAddr>,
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

impl<'a> ProbePlan<'a> {
    /// Plans to probe the VIPs of the selected groups. Only interfaces with VIPs count as the
    /// clients' side: an idle or a management interface proves nothing.
    pub fn new(config: &'a Config, purpose: Purpose, selected: impl Fn(&GroupId) -> bool, round: Duration) -> Self {
        let me = config.this.id;
        let mut interfaces: BTreeMap<String, Interface> = BTreeMap::new();
        let groups = config.shared.groups.values();
        let mut vips: Vec<_> =
            groups.flat_map(|group| group.vips.iter().enumerate().map(move |vip| (vip, group))).collect();
        vips.sort_by_key(|((position, _), _)| *position);
        for ((_, vip), group) in vips {
            let Some(name) = vip.interface.get(&me) else { continue };
            let interface = interfaces.entry(name.clone()).or_default();
            if selected(&group.id) {
                interface.vips.push(vip.address);
                interface.groups.insert(group.id.clone());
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
        Self { config, purpose, interfaces, routed, round }
    }

    /// Runs the probe.
    pub async fn run(self) -> ClientProbe {
        let links = RequestSocket::open().and_then(|mut socket| link::list(&mut socket)).unwrap_or_default();
        let find = |name: &String| links.iter().find(|link| link.has_name(name));
        let present: Vec<_> = self.interfaces.iter().filter_map(|(name, plan)| Some((find(name)?, plan))).collect();
        let mut counted = Vec::new();
        // Any traffic is a weak sign of the clients' side, which is enough to choose who fences first.
        if !self.config.shared.pair_fencing.uses_network {
            counted.extend(present.iter().map(|(link, _)| (link.name.clone(), link.index)));
        }
        let traffic = TrafficCounters::start(&counted);
        let failed = |error: &NetlinkError| debug!(%error, "cannot probe a client interface");
        let mut segments = Vec::new();
        for (link, plan) in &present {
            if let Ok(mut segment) = Segment::open(self.config, &link.name).inspect_err(failed) {
                let targets = self.targets(&mut segment, plan);
                let is_promising =
                    link.ready() && targets.iter().any(|it| plan.gateways.contains(it) || segment.leads_to(*it));
                segments.push((is_promising, self.probe(segment, targets, plan)));
            }
        }
        if self.purpose == Purpose::Monitor {
            segments.sort_by_key(|(is_promising, _)| !is_promising);
            segments.truncate(MONITORED_MAX);
        }
        let outcomes = join_all(segments.into_iter().map(|(_, probe)| probe)).await;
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

    fn targets(&self, segment: &mut Segment, plan: &Interface) -> Vec<IpAddr> {
        let mut targets = self.config.shared.pair_fencing.probe_targets.clone();
        if targets.is_empty() {
            targets.extend(segment.gateways().iter().chain(&plan.gateways).collect::<BTreeSet<_>>());
        }
        targets
    }

    async fn probe(
        &self,
        mut segment: Segment,
        targets: Vec<IpAddr>,
        plan: &Interface,
    ) -> Result<Outcome, NetlinkError> {
        let per_round = if self.purpose == Purpose::Monitor { 1 } else { plan.groups.len().min(VIPS_PER_ROUND) };
        // ARP and NDP can fail separately, and have separate budgets.
        let (ipv4, ipv6) = plan.vips.iter().partition(|vip| vip.is_ipv4());
        let probe = Probe {
            questions: vec![
                Question::any(Subject::Vip, ipv4, per_round),
                Question::any(Subject::Vip, ipv6, per_round),
                Question::any(Subject::Target, targets.clone(), targets.len()),
            ],
            pace: if self.config.shared.pair_fencing.uses_network {
                Pace::Patient(self.round)
            } else {
                Pace::Eager(self.round)
            },
            priority: if self.purpose == Purpose::Recover { Priority::Urgent } else { Priority::Decisive },
        };
        let answers = segment
            .ask(probe, &self.routed, |it| [&plan.vips, &targets].iter().all(|all| it.any_of(all) == Some(true)))
            .await?;
        Ok(Outcome { vip_answered: answers.any_of(&plan.vips), target_answered: answers.any_of(&targets) })
    }
}
