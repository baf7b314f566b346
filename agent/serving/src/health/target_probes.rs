//! Runs the checks of groups, and rehearses their preparations, before an operator moves them.
//!
//! A check fails only after `fall` probes, so its state hides a service that has just stopped. These
//! probes do not count toward `rise` or `fall`, and can therefore never move a group.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::{executor::Job, groups::failed_readiness_check, node::NodeHandle};
use baton_cluster::ids::GroupId;
use baton_config::{Check, Config, Group, Probe, Resource};
use baton_host::tasks;
use baton_resources::{
    ResourceInfo,
    check::{Prober, node_check},
};
use baton_rollout::protocol::{FailedProbe, Rehearsal};

/// A slower probe does not hold up the move.
pub const TIMEOUT: Duration = Duration::from_millis(2_500);
/// A reconciler that has not replied by then is busy with something that a move would interrupt.
pub const REHEARSAL_TIMEOUT: Duration = Duration::from_millis(4_500);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const RETRY_TIMEOUT: Duration = Duration::from_millis(300);

pub fn has_checks(group: &Group) -> bool {
    !group.tracks.is_empty() || group.resources.iter().any(|resource| required_check(group, resource).is_some())
}

/// Returns the settings of a check that must pass before a node may get the group.
fn required_check<'a>(group: &Group, resource: &'a Resource) -> Option<&'a Check> {
    let check = node_check(resource)?;
    if group.decides_eligibility(resource) && is_probed(check) { Some(check) } else { None }
}

/// BGP sessions hold no group back, and a write test that times out would disturb the next regular one.
fn is_probed(check: &Check) -> bool {
    !matches!(check.probe, Probe::Bgp { .. } | Probe::Writable(_))
}

pub async fn run(config: &Config, groups: &[GroupId]) -> Vec<FailedProbe> {
    // Each probe is a task, so that a slow command is not killed halfway.
    let mut probes = Vec::new();
    for group in config.shared.groups.values() {
        if !groups.contains(&group.id) || !group.nodes.contains(&config.this.id) {
            continue;
        }
        for resource in &group.resources {
            if let Some(check) = required_check(group, resource) {
                let prober = Prober::for_resource(ResourceInfo::of(config, group, resource), check.clone());
                probes.push(tasks::spawn(probe(prober, group.id.clone(), resource.name.clone(), None)));
            }
        }
        for track in &group.tracks {
            if track.runs_on(config.this.id) && track.score_factor.is_none() && is_probed(&track.check) {
                let prober = Prober::for_track(ResourceInfo::of_track(config, group, &track.name), track.check.clone());
                probes.push(tasks::spawn(probe(prober, group.id.clone(), track.name.clone(), Some(track.weight))));
            }
        }
    }
    let deadline = Instant::now() + TIMEOUT;
    let mut failed = Vec::new();
    for probe in probes {
        if let Ok(Ok(Some(failure))) = timeout_at(deadline, probe).await {
            failed.push(failure);
        }
    }
    failed
}

async fn probe(prober: Prober, group: GroupId, check: String, weight: Option<i64>) -> Option<FailedProbe> {
    let reason = prober.probe().await.err()?;
    let error = prober.describe_failure(1, &reason);
    // One lost packet is no reason to refuse a move.
    sleep(RETRY_DELAY).await;
    let retry = tasks::spawn(async move { prober.probe().await });
    if let Ok(Ok(Ok(()))) = timeout(RETRY_TIMEOUT, retry).await {
        return None;
    }
    Some(FailedProbe { group, check, weight, error })
}

pub async fn rehearse(node: &NodeHandle, groups: Vec<GroupId>) -> Vec<(GroupId, Rehearsal)> {
    let mut pending = Vec::new();
    for group in groups {
        let (sender, reply) = tokio::sync::mpsc::channel(1);
        node.send_job(Job::Rehearse(group.clone(), sender));
        pending.push((group, reply));
    }
    let deadline = Instant::now() + REHEARSAL_TIMEOUT;
    let mut rehearsals = Vec::new();
    for (group, mut reply) in pending {
        if let Ok(Some(rehearsal)) = timeout_at(deadline, reply.recv()).await {
            rehearsals.push((group, rehearsal));
        }
    }
    // By now, the core has compared what the reconcilers have found with the owner's state.
    let snapshot = node.snapshot().await;
    for (group, rehearsal) in &mut rehearsals {
        if snapshot.owned_epoch(group).is_none() {
            rehearsal.needs_force.extend(failed_readiness_check(&snapshot.core, group));
        }
    }
    rehearsals
}
