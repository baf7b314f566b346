//! `baton resource reload`: validates on every node where the resource runs, then reloads the
//! standbys, then the owner.

use crate::{Backend, RequestError, resource_request::ResourceRequest, status::Liveness};
use baton_cluster::ids::{GroupId, VoterId};
use baton_resources::ReloadStep;

/// Stops at the first failure, so that a configuration which breaks a standby never reaches the
/// owner.
pub(super) async fn on_all_nodes<B: Backend>(
    backend: &B,
    group: &GroupId,
    resource: &str,
) -> Result<String, RequestError> {
    let (shared, status) = (&backend.config().shared, backend.status().await);
    let owner = status.group(&group.0).and_then(|group| shared.voter_named(group.owner.as_deref()?)).map(|v| v.id);
    let configured = shared.groups.get(group).ok_or_else(|| format!("unknown group {group}"))?;
    let everywhere = configured.runs_on_standbys(resource);
    let standbys = configured.nodes.iter().copied().filter(|node| everywhere && Some(*node) != owner);
    let is_alive =
        |node: &VoterId| status.voters.iter().any(|voter| voter.id == *node && voter.liveness == Liveness::Alive);
    let (nodes, down): (Vec<VoterId>, Vec<VoterId>) = standbys.chain(owner).partition(is_alive);
    if nodes.is_empty() {
        return Err(format!("{group}/{resource} is not running on any node; see `baton explain {group}`").into());
    }
    let send_step = |node: &VoterId, step| {
        let send_step =
            ResourceRequest::Reload { group: group.clone(), resource: resource.to_owned(), node: *node, step };
        backend.resource_request(send_step)
    };
    for node in &nodes {
        let validated = send_step(node, ReloadStep::Validate).await;
        validated.map_err(|error| RequestError { message: format!("nothing was reloaded: {error}"), ..error })?;
    }
    let not_reloaded = |nodes: &[VoterId]| {
        let names: Vec<_> = nodes.iter().map(|node| shared.name_of(*node)).collect();
        format!("not reloaded: {}", names.join(", "))
    };
    let mut lines = Vec::new();
    for (at, node) in nodes.iter().enumerate() {
        match send_step(node, ReloadStep::Apply).await {
            Ok(done) => lines.push(done),
            Err(error) => {
                lines.extend([error.message, not_reloaded(&[&nodes[at..], &down].concat())]);
                return Err(RequestError::new(error.kind, lines.join("\n")));
            }
        }
    }
    if down.is_empty() {
        return Ok(lines.join("\n"));
    }
    Err(format!("{}\n{} (unreachable)", lines.join("\n"), not_reloaded(&down)).into())
}
