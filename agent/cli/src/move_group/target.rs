//! Chooses the target of `baton move GROUP` when the operator names no node.

use std::{
    cmp::Reverse,
    path::Path,
    time::{Duration, Instant},
};

use crate::{
    client::{Client, ClientError},
    exit::CliError,
    group::find,
};
use baton_api::{
    plan_input::{ConfigSource, world},
    protocol::{ErrorKind, Request, Response},
    status::StatusReport,
};
use baton_config as config;
use baton_placement::{Ineligibility, plan};
use baton_types::ids::{GroupId, Role};

/// How long to wait for a node that may be about to become eligible.
const TRANSIENT_TIMEOUT: Duration = Duration::from_secs(3);

/// A standby that could take the group now.
#[derive(Debug)]
struct Standby<'a> {
    name: &'a str,
    score: i64,
    /// The number of groups that it owns.
    load: usize,
}

/// Returns the best standby to which the agent would accept the move. A standby counts as eligible for
/// some seconds after its service has stopped.
pub(super) fn choose(client: &mut Client, file: &Path, name: &str, force: bool) -> Result<String, CliError> {
    let status = wait_for_candidate(client, name)?;
    let group = find(&status, name)?;
    let mut candidates = group.candidates.clone();
    if candidates.is_empty() {
        // Without --force, the agent then explains what is worse on that node.
        candidates.extend(group.needs_force.iter().filter(|node| group.owner.as_ref() != Some(node)).cloned());
    }
    loop {
        let node = successor(client, file, &status, name, &candidates)?;
        candidates.retain(|other| *other != node);
        if candidates.is_empty() || group.moving_to.is_some() {
            return Ok(node);
        }
        match client.execute(&Request::Move { group: name.to_owned(), node: node.clone(), force, dry_run: true }) {
            Err(ClientError::Refused { code: Some(code), message, .. }) if code == "ineligible" => {
                eprintln!("baton: warning: {message}; trying another node");
            }
            // The move itself reports any other error.
            _ => return Ok(node),
        }
    }
}

/// Returns the candidate that would take over the group in a failover.
fn successor(
    client: &mut Client,
    file: &Path,
    status: &StatusReport,
    name: &str,
    candidates: &[String],
) -> Result<String, CliError> {
    let group = find(status, name)?;
    let refuse = |kind, cause: &str| -> CliError {
        ClientError::Refused { kind, code: None, message: format!("cannot move {name}: {cause}") }.into()
    };
    if !status.quorum {
        return Err(refuse(ErrorKind::NoQuorum, "the cluster has no quorum; see `baton status`"));
    }
    let Some(owner) = &group.owner else {
        return Err(refuse(ErrorKind::Refused, &format!("the group is not running; see `baton explain {name}`")));
    };
    // Repeating the command follows the move that is in progress.
    if let Some(target) = &group.moving_to {
        return Ok(target.clone());
    }
    if let Some(node) = planned(status, file, name, owner).filter(|node| candidates.contains(node)) {
        return Ok(node);
    }
    client.send(&Request::Explain { group: name.to_owned() })?;
    let Response::Explanation { explanation } = client.receive()? else { return Err(ClientError::Unexpected.into()) };
    let eligible = explanation.nodes.iter().filter(|c| candidates.contains(&c.node));
    let load = |node: &String| status.groups.iter().filter(|g| g.owner.as_ref() == Some(node)).count();
    if let Some(node) = best(eligible.map(|c| Standby { name: &c.node, score: c.score, load: load(&c.node) })) {
        return Ok(node.to_owned());
    }
    let is_node = |name: &String| status.voters.iter().any(|v| v.name == *name && v.role == Role::Node);
    let others = explanation.nodes.iter().filter(|c| c.node != *owner && is_node(&c.node) && !c.obstacles.is_empty());
    let reasons: Vec<String> = others.map(|c| format!("\n  {}: {}", c.node, c.obstacles.join(", "))).collect();
    let cause = format!("no other node is eligible; see `baton explain {name}`{}", reasons.concat());
    Err(refuse(ErrorKind::Refused, &cause))
}

/// Returns the status, after waiting briefly if the only possible targets have transient obstacles.
fn wait_for_candidate(client: &mut Client, name: &str) -> Result<StatusReport, CliError> {
    let deadline = Instant::now() + TRANSIENT_TIMEOUT;
    loop {
        let status = crate::status::after_election(client, Client::wait_for_change, Client::status)?;
        let group = find(&status, name)?;
        let mut others = group.obstacles.iter().filter(|(node, _)| group.owner.as_ref() != Some(node));
        let is_transient = others.any(|(_, reasons)| reasons.iter().all(Ineligibility::may_be_transient));
        if !group.candidates.is_empty() || !is_transient || Instant::now() >= deadline {
            return Ok(status);
        }
        client.wait_for_change()?;
    }
}

/// Simulates the owner's failure with the placement code, which also considers the groups that move
/// with this one. Returns `None` if the configuration file is unreadable or describes another
/// cluster.
fn planned(status: &StatusReport, file: &Path, group: &str, owner: &str) -> Option<String> {
    let loaded = config::load(file, Some(&status.node), baton_resources::parsers()).ok()?;
    let shared = &loaded.config.shared;
    if shared.name != status.cluster {
        return None;
    }
    let mut world = world(shared, Some(status), ConfigSource::Running);
    world.lose(shared.voter_named(owner)?.id);
    let node = plan(&world).places.get(&GroupId::new(group))?.node?;
    Some(shared.name_of(node).to_string())
}

/// Ranks standbys as placement does for a single group: by score, then by load, then in the order
/// of their IDs.
fn best<'a>(standbys: impl Iterator<Item = Standby<'a>>) -> Option<&'a str> {
    standbys.min_by_key(|standby| (Reverse(standby.score), standby.load)).map(|standby| standby.name)
}

#[cfg(test)]
mod tests {
    use super::{Standby, best};

    #[test]
    fn score_outranks_load_and_load_outranks_order() {
        let of = |standbys: &[(&'static str, i64, usize)]| {
            best(standbys.iter().map(|&(name, score, load)| Standby { name, score, load }))
        };
        assert_eq!(of(&[("lb2", 0, 0), ("lb3", 10, 5)]), Some("lb3"));
        assert_eq!(of(&[("lb2", 0, 2), ("lb3", 0, 1)]), Some("lb3"));
        assert_eq!(of(&[("lb2", 0, 1), ("lb3", 0, 1)]), Some("lb2"));
        assert_eq!(of(&[]), None);
    }
}
