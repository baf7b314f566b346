//! Compares the health of this node with what it was before an installation.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use anyhow::Result;
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout},
};

use crate::{
    admin::{AdminService, in_time},
    executor::{Evidence, Job},
    node::Snapshot,
};
use baton_api::{Backend as _, health::Health};
use baton_cluster::{ids::GroupId, message::Veto, rollout::Fitness};
use baton_host::clock;

/// A reconciler does not respond while it starts, stops or monitors resources.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
/// Whatever is still pending after this time counts as broken before the change.
const BASELINE_TIMEOUT: Duration = Duration::from_secs(5);
const BASELINE_INTERVAL: Duration = Duration::from_millis(50);

/// What was already broken, and so cannot fail the health gate.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Baseline {
    broken: BTreeSet<(GroupId, Part)>,
    /// The groups that ran here, and their scores from weighted checks under the configuration `digest`.
    owned: BTreeSet<GroupId>,
    weights: BTreeMap<GroupId, i64>,
    digest: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Part {
    Whole,
    /// Whether this node may run the group.
    Eligibility,
    Resource(String),
}

type Findings = Vec<(GroupId, Part, Fitness)>;

impl Baseline {
    pub async fn take(service: &AdminService) -> Result<Self> {
        let (deadline, evidence) =
            (Instant::now() + BASELINE_TIMEOUT, Evidence { failures_since: clock::now(), successes_since: 0 });
        let mut baseline = Self::default();
        loop {
            let snapshot = in_time(service.node.snapshot()).await?;
            let findings = baseline.inspect(service, &snapshot, evidence, true).await?;
            let is_late = Instant::now() >= deadline;
            let has_failed = |group: &GroupId| {
                findings.iter().any(|(id, _, fitness)| id == group && matches!(fitness, Fitness::Failed(_)))
            };
            if is_late || findings.iter().all(|(group, ..)| has_failed(group)) {
                let groups = || snapshot.config().shared.groups.keys().cloned();
                baseline.broken = findings.into_iter().map(|(group, part, _)| (group, part)).collect();
                baseline.owned = groups().filter(|group| snapshot.core.is_running(group)).collect();
                baseline.weights = groups().map(|group| (group.clone(), weight(&snapshot, &group))).collect();
                baseline.digest = snapshot.config().digest;
                return Ok(baseline);
            }
            sleep(BASELINE_INTERVAL).await;
        }
    }

    pub fn was_eligible(&self, group: &GroupId) -> bool {
        !self.broken.contains(&(group.clone(), Part::Eligibility))
    }

    /// Returns the worst finding that is new.
    pub async fn compare(&self, service: &AdminService, evidence: Evidence, whole_cluster: bool) -> Result<Fitness> {
        let snapshot = in_time(service.node.snapshot()).await?;
        let findings = self.inspect(service, &snapshot, evidence, whole_cluster).await?.into_iter();
        let is_known = |group: &GroupId, part: &Part| {
            [Part::Whole, part.clone()].into_iter().any(|part| self.broken.contains(&(group.clone(), part)))
        };
        // A group that the change adds may need every node to have it, so the last node waits for its start.
        let awaits_others = |group: &GroupId| {
            let is_added = self.digest != 0 && !self.weights.contains_key(group);
            is_added && !whole_cluster && snapshot.owned_epoch(group).is_some() && !snapshot.core.is_running(group)
        };
        let new = findings.filter(|(group, part, _)| !is_known(group, part));
        let new = new.filter(|(group, _, fitness)| matches!(fitness, Fitness::Failed(_)) || !awaits_others(group));
        // A resource gives the most precise reason, followed by the findings of this node.
        let worst = new.rev().max_by_key(|(_, part, fitness)| (matches!(fitness, Fitness::Failed(_)), part.clone()));
        let Some((group, part, mut fitness)) = worst else { return Ok(Fitness::Healthy) };
        if let Fitness::Pending(reason) | Fitness::Failed(reason) = &mut fitness {
            *reason = if let Part::Resource(name) = part {
                format!("{group}/{name}: {reason}")
            } else {
                format!("group {group} {reason}")
            };
        }
        Ok(fitness)
    }

    /// Returns everything that is not healthy.
    async fn inspect(
        &self,
        service: &AdminService,
        snapshot: &Snapshot,
        evidence: Evidence,
        whole_cluster: bool,
    ) -> Result<Findings> {
        let local = snapshot.config().shared.groups.keys().filter(|group| snapshot.core.settings().may_run(group));
        let verify = |group: &GroupId| {
            let (group, (sender, mut reply)) = (group.clone(), mpsc::channel(1));
            service.node.send_job(Job::Verify(group.clone(), evidence, sender));
            async move { (group, timeout(RESPONSE_TIMEOUT, reply.recv()).await.ok().flatten()) }
        };
        let (replies, mut findings) = (local.map(verify).collect::<Vec<_>>(), Findings::new());
        for (group, resources) in join_all(replies).await {
            findings.push((group.clone(), Part::Eligibility, self.eligibility(snapshot, &group)));
            if resources.is_none() || (snapshot.owned_epoch(&group).is_some() && !snapshot.core.is_running(&group)) {
                findings.push((
                    group.clone(),
                    Part::Whole,
                    Fitness::Pending("waits for a resource to start or a check to pass".to_owned()),
                ));
            }
            findings.extend(
                resources.into_iter().flatten().map(|(name, fitness)| (group.clone(), Part::Resource(name), fitness)),
            );
        }
        if whole_cluster {
            let health = Health::evaluate(&in_time(service.status()).await?);
            // Nothing starts a group in maintenance, and a new group is not a fault of the old configuration.
            let is_expected = |group: &GroupId| {
                snapshot.config().shared.groups.contains_key(group)
                    && snapshot.core.state().maintenance(group).is_none()
            };
            for down in health.outages().filter(|down| is_expected(&GroupId::new(&down.name))) {
                findings.push((
                    GroupId::new(&down.name),
                    Part::Whole,
                    Fitness::Pending(format!("is not served ({})", down.state.as_str())),
                ));
            }
        }
        findings.retain(|(_, _, fitness)| *fitness != Fitness::Healthy);
        Ok(findings)
    }

    fn eligibility(&self, snapshot: &Snapshot, group: &GroupId) -> Fitness {
        let Some(report) = snapshot.core.report_of(snapshot.me()) else {
            return Fitness::Pending("is not known yet".to_owned());
        };
        let has_lost_weight = self.digest == snapshot.config().digest
            && self.weights.get(group).is_some_and(|before| weight(snapshot, group) < *before);
        if self.owned.contains(group) && report.vetoes.contains(&(group.clone(), Veto::NotPrimary)) {
            Fitness::Failed("no longer finds its primary on this node".to_owned())
        } else if has_lost_weight {
            Fitness::Failed("has a weighted check that fails".to_owned())
        } else if report.has_interface_down(group) {
            Fitness::Failed("needs an interface that is down".to_owned())
        } else if report.refused_groups.contains(group) {
            Fitness::Pending("has failed on this node, or is stopping".to_owned())
        } else {
            Fitness::Healthy
        }
    }
}

fn weight(snapshot: &Snapshot, group: &GroupId) -> i64 {
    let weights = snapshot.core.report_of(snapshot.me()).into_iter().flat_map(|report| &report.checks);
    weights.filter(|(id, _)| id == group).map(|(_, weight)| weight).sum()
}
