//! Verifies that a cutover has changed nothing for clients: what was answered before must be answered after.

use std::{collections::BTreeMap, fmt, net::IpAddr};

use futures::future::join_all;
use serde::{Deserialize, Serialize};

use baton_cluster::ids::VoterId;
use baton_config::Config;
use baton_migration::{Report, progress::Attempt};
use baton_probe::NeighborProbe;
use baton_rollout::drill::Target;

/// Each VIP costs at least one ARP request, and some switches limit their rate.
const VIPS_MAX: usize = 8;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Probe {
    Client(Target),
    /// Exactly one machine must have the address.
    Neighbor(IpAddr),
}

impl fmt::Display for Probe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Client(target) => target.fmt(f),
            Self::Neighbor(address) => write!(f, "{} {address}", if address.is_ipv4() { "ARP" } else { "NDP" }),
        }
    }
}

impl Probe {
    async fn passes(self) -> bool {
        match self {
            Self::Client(target) => baton_probe::responds(target).await,
            Self::Neighbor(address) => match NeighborProbe::open(address) {
                Some(mut probe) => probe.count_holders().await == 1,
                // keepalived has moved the VIP to this node, because it prefers it.
                None => true,
            },
        }
    }
}

/// Returns the probes of other nodes' groups that are answered now.
pub async fn find_answered(config: &Config, attempt: &Attempt, reports: &BTreeMap<VoterId, Report>) -> Vec<Probe> {
    let mut vips = Vec::new();
    for (group, owner) in attempt.owners.iter().filter(|(_, owner)| **owner != config.this.id) {
        let Some((group, report)) = config.as_written().groups.get(group).zip(reports.get(owner)) else { continue };
        vips.extend(group.addresses().enumerate().map(|(position, vip)| (position, vip, &report.survey.listeners)));
    }
    // Every group gets a probe before any gets a second one.
    vips.sort_by_key(|(position, ..)| *position);
    vips.truncate(VIPS_MAX);
    let mut probes = Vec::new();
    for (_, vip, listeners) in &vips {
        probes.extend(baton_probe::targets(*vip, listeners).into_iter().map(Probe::Client));
    }
    let on_link = vips.iter().map(|(_, vip, _)| *vip).find(|vip| NeighborProbe::open(*vip).is_some());
    probes.extend(on_link.map(Probe::Neighbor));
    answered(probes).await
}

pub async fn answered(probes: Vec<Probe>) -> Vec<Probe> {
    let results = join_all(probes.iter().map(|probe| probe.passes())).await;
    probes.into_iter().zip(results).filter(|(_, passes)| *passes).map(|(probe, _)| probe).collect()
}

/// Whether something was answered before, and nothing is now. The neighbor probe alone is quicker.
pub async fn all_fail(probes: &[Probe]) -> bool {
    if let Some(probe) = probes.iter().find(|probe| matches!(probe, Probe::Neighbor(_))) {
        return !probe.passes().await;
    }
    !probes.is_empty() && answered(probes.to_vec()).await.is_empty()
}

pub async fn first_failure(probes: &[Probe]) -> Option<Probe> {
    let results = join_all(probes.iter().map(|probe| probe.passes())).await;
    probes.iter().zip(results).find(|(_, passes)| !passes).map(|(probe, _)| *probe)
}
