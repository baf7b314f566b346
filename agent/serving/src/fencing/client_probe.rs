//! Probes the client network for a pair with fence devices: does another machine answer for a VIP, and is
//! this node on the clients' side?

use std::{collections::BTreeSet, time::Duration};

use futures::future::join_all;
use tracing::debug;

use super::{
    client_networks::{self, ClientNetwork},
    client_traffic::TrafficCounters,
};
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
use baton_netlink::NetlinkError;

/// Most probes find a serving partner by these few groups, and need not ask for the others.
const FIRST_LISTS: usize = 2;

/// One probe, which can run on any thread of the agent's network namespace.
pub struct ProbePlan<'a> {
    pub config: &'a Config,
    /// The groups that the other node may be serving.
    pub groups: BTreeSet<GroupId>,
    /// How long each round waits for replies.
    pub round: Duration,
    /// Whether to wait until the ARP budget has allowed the requests for every group. A sample is enough only if
    /// the other node is known to own them all.
    pub asks_every_group: bool,
}

/// The result on one interface.
#[derive(Debug)]
struct Outcome {
    vip_answered: Option<bool>,
    /// `None` if there was no target.
    target_answered: Option<bool>,
}

impl ProbePlan<'_> {
    pub async fn run(self) -> ClientProbe {
        let mut networks = client_networks::of(self.config);
        let has_vips = |network: &ClientNetwork| !network.vip_lists(&self.groups).is_empty();
        if networks.values().any(has_vips) {
            networks.retain(|_, network| has_vips(network));
        }
        let failed = |error: &NetlinkError| debug!(%error, "cannot probe a client interface");
        let open = |name| Segment::open(self.config, name).inspect_err(failed).ok();
        let segments: Vec<_> = networks.iter().filter_map(|(name, network)| Some((open(name)?, network))).collect();
        let links = || segments.iter().map(|(segment, _)| segment.link());
        let has_carrier = links().any(|link| link.ready());
        // Any traffic is a weak sign of the clients' side, which is enough to choose who fences first.
        let traffic = TrafficCounters::start(&Vec::from_iter(links().map(|link| (link.name.clone(), link.index))));
        let outcomes = join_all(segments.into_iter().map(|(segment, network)| self.probe(segment, network))).await;
        let outcomes: Vec<Outcome> = outcomes.into_iter().filter_map(|done| done.inspect_err(failed).ok()).collect();
        let client_side = match outcomes.iter().filter_map(|outcome| outcome.target_answered).max() {
            Some(true) => ClientSide::Proven,
            Some(false) => ClientSide::Unreachable,
            // An interface without a carrier has no routes, and so no gateway.
            None if !has_carrier => ClientSide::Unreachable,
            None if traffic.any_received() => ClientSide::Traffic,
            None => ClientSide::Quiet,
        };
        ClientProbe { vip_answered: outcomes.iter().filter_map(|outcome| outcome.vip_answered).max(), client_side }
    }

    async fn probe(&self, mut segment: Segment, network: &ClientNetwork) -> Result<Outcome, NetlinkError> {
        let mut targets = self.config.shared.pair_fencing.probe_targets.clone();
        if targets.is_empty() {
            targets.extend(segment.gateways().iter().chain(&network.gateways).collect::<BTreeSet<_>>());
        }
        let lists = network.vip_lists(&self.groups);
        let vips = lists.concat();
        let mut first: Vec<_> = lists.into_iter().map(|list| Question::any(Subject::Vip, list, 1)).collect();
        let others = first.split_off(first.len().min(FIRST_LISTS));
        first.push(Question::any(Subject::Target, targets.clone(), targets.len()));

        let probe = |questions, priority| Probe { questions, pace: Pace::Eager(self.round), priority };
        let answers = segment
            .ask(probe(first, Priority::Decisive), &network.routed, |it| {
                [&vips, &targets].iter().all(|all| it.any_of(all) == Some(true))
            })
            .await?;
        let mut vip_answered = answers.any_of(&vips);
        if vip_answered != Some(true) {
            let priority = if self.asks_every_group { Priority::Decisive } else { Priority::Supplementary };
            let further = segment.ask(probe(others, priority), &network.routed, |it| it.has_any()).await?;
            vip_answered = vip_answered.max(further.any_of(&vips));
        }
        Ok(Outcome { vip_answered, target_answered: answers.any_of(&targets) })
    }
}
