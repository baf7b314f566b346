//! `baton resource restart`, `rebuild` and `reload`.

use crate::{
    Backend, RequestError,
    resource_request::{CommandIdentity, ResourceRequest},
    status::{Liveness, StatusReport},
};
use baton_config::{ClusterConfig, Group};
use baton_resources::ReloadStep;
use baton_types::ids::{CommandId, GroupId, VoterId};

/// Executes a request that concerns one node.
pub(super) async fn run<B: Backend>(
    backend: &B,
    id: Option<CommandId>,
    request: ResourceRequest,
) -> Result<String, RequestError> {
    let command = begin(backend, id).await?;
    let done = backend.resource_command(command.clone(), request).await?;
    finish(backend, command).await;
    Ok(done)
}

/// Validates on every node where the resource runs, then reloads the standbys, then the owner.
///
/// Stops at the first failure, so that a configuration which breaks a standby never reaches the
/// owner.
pub(super) async fn reload<B: Backend>(
    backend: &B,
    id: Option<CommandId>,
    group: &GroupId,
    resource: &str,
) -> Result<String, RequestError> {
    let shared = &backend.config().shared;
    let status = backend.status().await?;
    let configured = shared.groups.get(group).ok_or_else(|| format!("unknown group {group}"))?;
    let is_alive =
        |node: &VoterId| status.voters.iter().any(|voter| voter.id == *node && voter.liveness == Liveness::Alive);
    let (nodes, down): (Vec<VoterId>, Vec<VoterId>) =
        reload_order(shared, &status, configured, resource).into_iter().partition(is_alive);
    if nodes.is_empty() {
        return Err(format!("{group}/{resource} is not running on any node; see `baton explain {group}`").into());
    }
    let request =
        |node, step| ResourceRequest::Reload { group: group.clone(), resource: resource.to_owned(), node, step };
    for node in &nodes {
        let validated = backend.resource_request(request(*node, ReloadStep::Validate)).await;
        validated.map_err(|error| RequestError { message: format!("nothing was reloaded: {error}"), ..error })?;
    }

    let command = begin(backend, id).await?;
    let mut lines = Vec::new();
    for (at, node) in nodes.iter().enumerate() {
        match backend.resource_command(command.clone(), request(*node, ReloadStep::Apply)).await {
            Ok(done) => lines.push(done),
            Err(error) => {
                lines.push(error.message);
                lines.push(not_reloaded(shared, &[&nodes[at..], &down].concat()));
                return Err(RequestError::new(error.kind, lines.join("\n")));
            }
        }
    }
    if !down.is_empty() {
        return Err(format!("{}\n{} (unreachable)", lines.join("\n"), not_reloaded(shared, &down)).into());
    }
    finish(backend, command).await;
    Ok(lines.join("\n"))
}

/// Returns the nodes on which a resource runs, with the owner last.
fn reload_order(shared: &ClusterConfig, status: &StatusReport, group: &Group, resource: &str) -> Vec<VoterId> {
    let owner_name = status.group(&group.id.0).and_then(|group| group.owner.as_deref());
    let owner = owner_name.and_then(|name| shared.voter_named(name)).map(|member| member.id);
    let mut nodes = Vec::new();
    if group.runs_on_standbys(resource) {
        nodes.extend(group.nodes.iter().copied().filter(|node| Some(*node) != owner));
    }
    nodes.extend(owner);
    nodes
}

fn not_reloaded(shared: &ClusterConfig, nodes: &[VoterId]) -> String {
    let names: Vec<_> = nodes.iter().map(|node| shared.name_of(*node)).collect();
    format!("not reloaded: {}", names.join(", "))
}

async fn begin<B: Backend>(backend: &B, id: Option<CommandId>) -> Result<Option<CommandIdentity>, RequestError> {
    match id {
        Some(id) => Ok(Some(backend.record_begun(id).await?)),
        None => Ok(None),
    }
}

async fn finish<B: Backend>(backend: &B, command: Option<CommandIdentity>) {
    if let Some(command) = command {
        backend.record_succeeded(command.id).await;
    }
}
