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

use crate::admin::AdminService;
use baton_api::health::Health;
use baton_cluster::{health::gate, ids::GroupId, rollout::Fitness};
use baton_host::clock;
use baton_serving::{
    executor::{Evidence, Job},
    node::{Snapshot, in_time},
};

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
    /// A condition with this code.
    Condition(String),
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
                baseline.weights = groups().map(|group| (group.clone(), snapshot.core.own_score(&group))).collect();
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
            let eligibility = gate::eligibility(&snapshot.core, &group, self.before(snapshot, &group));
            findings.push((group.clone(), Part::Eligibility, eligibility));
            for (code, fitness) in gate::conditions(&snapshot.core, &group) {
                findings.push((group.clone(), Part::Condition(code), fitness));
            }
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
            let health = Health::evaluate(&in_time(service.reports.status()).await??);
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

    fn before(&self, snapshot: &Snapshot, group: &GroupId) -> gate::Before {
        let has_same_weights = self.digest == snapshot.config().digest;
        let score = if has_same_weights { self.weights.get(group).copied() } else { None };
        gate::Before { was_running: self.owned.contains(group), score }
    }
}
