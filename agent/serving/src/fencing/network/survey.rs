//! Finds the probe targets on each client network.

use std::{collections::BTreeSet, net::IpAddr, time::Duration};

use tracing::debug;

use super::Plan;
use crate::reachability::segment::Segment;
use baton_cluster::reachability::{
    budget::Priority,
    prober::{Pace, Probe, Question, Subject},
};
use baton_config::Config;
use baton_netlink::{RequestSocket, link::Mac, link_cache};

/// Three rounds outlast the pause of a gateway that answers once per second.
const TEST_ROUND: Duration = Duration::from_millis(600);

#[derive(Default)]
pub(super) struct Survey {
    pub networks: Vec<SurveyedNetwork>,
    pub own_macs: Vec<Mac>,
}

pub(super) struct SurveyedNetwork {
    /// The name of the interface in the plan.
    pub name: String,
    pub segment: Segment,
    pub targets: Vec<IpAddr>,
    /// Of the VLANs of a port that have no target, one is enough.
    pub carries_beacons: bool,
    /// The other node, if the neighbor table has it.
    pub partner: Option<Mac>,
}

impl Survey {
    pub fn take(plan: &Plan) -> Self {
        let mut networks = Vec::new();
        for name in plan.networks.keys() {
            match Segment::with_vips(&plan.vips, name) {
                Ok(mut segment) => networks.push(SurveyedNetwork {
                    name: name.clone(),
                    partner: segment.neighbors().iter().find(|it| plan.members.contains(&it.ip)).map(|it| it.mac),
                    segment,
                    targets: Vec::new(),
                    carries_beacons: true,
                }),
                Err(error) => debug!(%error, "cannot probe a client interface"),
            }
        }
        let own: BTreeSet<IpAddr> = networks.iter().flat_map(|network| network.segment.own_addresses()).collect();
        let is_third_party = |ip: &IpAddr| ![&own, &plan.members, &plan.vips].iter().any(|known| known.contains(ip));
        let configured: Vec<IpAddr> = plan.probe_targets.iter().copied().filter(is_third_party).collect();
        for target in &configured {
            let is_known = networks.iter_mut().any(|network| network.segment.leads_to(*target));
            for network in &mut networks {
                if !is_known || network.segment.leads_to(*target) {
                    network.targets.push(*target);
                }
            }
        }
        for network in networks.iter_mut().filter(|_| configured.is_empty()) {
            let mut gateways = plan.networks.get(&network.name).map(|it| it.gateways.clone()).unwrap_or_default();
            gateways.extend(network.segment.gateways());
            network.targets.extend(gateways.into_iter().filter(is_third_party));
        }
        networks.sort_by_key(|network| network.targets.is_empty());
        let mut ports = BTreeSet::new();
        for network in &mut networks {
            network.carries_beacons = ports.insert(network.segment.port()) || !network.targets.is_empty();
        }
        let links = RequestSocket::open().and_then(|mut socket| link_cache::list(&mut socket)).unwrap_or_default();
        Self { networks, own_macs: links.iter().filter_map(|link| link.mac).collect() }
    }
}

/// Describes the problem if `next` gives a network pair new probe targets, and none of them answers.
pub async fn find_missing_target(running: Option<&Config>, next: &Config) -> Option<String> {
    let targets_of = |config: &Config| {
        let fencing = &config.shared.pair_fencing;
        (config.shared.two_nodes && fencing.uses_network).then(|| fencing.probe_targets.clone())
    };
    if Some(targets_of(next)?) == running.and_then(targets_of) {
        return None;
    }
    let mut silent = BTreeSet::new();
    for SurveyedNetwork { mut segment, targets, .. } in Survey::take(&Plan::of(next)).networks {
        silent.extend(targets.iter().map(IpAddr::to_string));
        let questions = Question::each(Subject::Target, targets);
        let probe = Probe { questions, pace: Pace::Eager(TEST_ROUND), priority: Priority::Routine };
        // A test that cannot run proves nothing.
        if segment.ask(probe, &[], |answers| answers.has_any()).await.ok()?.has_any() {
            return None;
        }
    }
    let node = &next.this.name;
    let cause = if silent.is_empty() {
        format!("{node} has no default gateway on a client network, and no other probe target")
    } else {
        format!("no probe target answers {node} ({})", Vec::from_iter(silent).join(", "))
    };
    Some(format!(
        "{cause}, so the service stops when either node fails; set `probe_targets` in [cluster] to a router or \
         another machine on the client network that is always on"
    ))
}
