//! Decides whether a cluster can tolerate a drill. The command asks before each part, and the owner's
//! agent asks again before it simulates a fault.

use crate::{
    health::GroupState,
    status::{GroupStatus, Liveness, StatusReport},
};
use baton_config::ClusterConfig;

/// Returns why the groups of `owner` might not survive its failure now.
pub fn obstacle(status: &StatusReport, owner: &str) -> Option<String> {
    if status.migration.as_ref().is_some_and(|migration| migration.trial || !migration.progress.is_finished()) {
        return Some("Baton serves no clients until `baton cutover` has finished".to_owned());
    }
    if let Some(member) = status.voters.iter().find(|member| member.liveness != Liveness::Alive) {
        return Some(format!("{} is not online", member.name));
    }
    if !status.quorum || status.changing {
        return Some("the cluster has no quorum, or is changing its members or its lease".to_owned());
    }
    if status.maintenance || status.voters.iter().any(|member| member.maintenance) {
        return Some("maintenance mode is on".to_owned());
    }
    for group in groups_on(status, owner) {
        let name = &group.name;
        if status.state_of(group) != GroupState::Serving || group.maintenance {
            return Some(format!("{name} is not served, or is in maintenance"));
        }
        if group.moving_to.is_some() || group.draining_on.is_some() {
            return Some(format!("{name} is moving, or its connections are draining"));
        }
        if let Some(risk) = status.risks.iter().find(|risk| risk.groups.contains(name)) {
            return Some(risk.to_string());
        }
    }
    None
}

/// Returns why a simulated fault of `owner` would have consequences that do not end by themselves.
pub fn lasting_effect(config: &ClusterConfig, status: &StatusReport, owner: &str) -> Option<String> {
    if config.two_nodes && !config.pair_fencing.uses_network {
        return Some(format!("the other node would really power {owner} off"));
    }
    let has_state = |name: &str| config.groups.values().any(|group| &*group.id.0 == name && group.has_state());
    let stateful = groups_on(status, owner).find(|group| has_state(&group.name))?;
    Some(format!("{} on {owner} has storage or a database, which would really be fenced or rebuilt", stateful.name))
}

pub fn groups_on<'a>(status: &'a StatusReport, owner: &'a str) -> impl Iterator<Item = &'a GroupStatus> {
    status.groups.iter().filter(move |group| group.owner.as_deref() == Some(owner))
}
