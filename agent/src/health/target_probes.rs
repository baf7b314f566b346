//! Runs the checks of groups once, before an operator moves them to this node.
//!
//! A check fails only after `fall` probes, so its state hides a service that has just stopped. These
//! probes do not count toward `rise` or `fall`, and can therefore never move a group.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use baton_cluster::ids::GroupId;
use baton_config::{Check, Config, Group, Probe, Resource};
use baton_resources::{
    ResourceInfo,
    check::{Prober, node_check},
};
use baton_rollout::protocol::FailedProbe;

/// A slower probe does not hold up the move.
pub const TIMEOUT: Duration = Duration::from_millis(2_500);

pub fn has_checks(group: &Group) -> bool {
    !group.tracks.is_empty() || group.resources.iter().any(|resource| required_check(group, resource).is_some())
}

/// Returns the settings of a check that must pass before a node may get the group.
fn required_check<'a>(group: &Group, resource: &'a Resource) -> Option<&'a Check> {
    let check = node_check(resource)?;
    let is_advisory = matches!(check.probe, Probe::Bgp { .. });
    if group.decides_eligibility(resource) && !is_advisory { Some(check) } else { None }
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
                probes.push(tokio::spawn(probe(prober, group.id.clone(), resource.name.clone(), None)));
            }
        }
        for track in &group.tracks {
            if track.runs_on(config.this.id) && track.score_factor.is_none() {
                let prober = Prober::for_track(ResourceInfo::of_track(config, group, &track.name), track.check.clone());
                probes.push(tokio::spawn(probe(prober, group.id.clone(), track.name.clone(), Some(track.weight))));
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
    Some(FailedProbe { group, check, weight, error: prober.describe_failure(1, &reason) })
}
