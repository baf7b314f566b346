//! Passes a request to the agent, and builds the response.

use tokio::net::unix::UCred;

use super::{
    error, failure, operator,
    resolve::{admin_flag, directive, resolve_group, resolve_group_and_voter, resolve_resource, resolve_voter},
    resource,
};
use crate::{
    Backend, RequestError,
    explain::explain,
    protocol::{Request, Response},
    resource_request::ResourceRequest,
    status::StatusReport,
};
use baton_protocol::{entry::Attribute, request::AdminRequest};
use baton_resources::{ReplicaHolder, find_replica};
use baton_telemetry::{
    metrics::{self, Format},
    notice::Notice,
};
use baton_types::{
    ids::{CommandId, GroupId, MILLISECOND, Nanos, VoterId},
    storage::StorageRequest,
};

/// The upper limit for the timeout of a restart, during which no agent acts for this member.
const RESTART_TIMEOUT_MAX: Nanos = 60_000 * MILLISECOND;

/// Handles a request. If it is a command and is accepted, records the operator who sent it.
pub(super) async fn handle_and_record<B: Backend>(
    backend: &B,
    request: Request,
    id: Option<CommandId>,
    client: UCred,
) -> Response {
    // This confirmation is how the last node of a pair stops waiting for the cluster to form.
    if !matches!(request, Request::ConfirmPeerOff { forget: true, .. })
        && let Err(not_formed) = backend.ensure_formed().await
    {
        return error(not_formed.kind, not_formed.message);
    }
    if let Some(id) = &id
        && !request.is_read_only()
        && backend.is_applied(id).await == Ok(true)
    {
        return done("the command has already taken effect".to_owned());
    }
    let Some(command) = operator::describe(&request) else { return handle_request(backend, request, id).await };
    let user = operator::name(client).await;
    if let Some(request) = operator::move_request(backend, &request, &user) {
        backend.announce_move(request);
    }
    let response = handle_request(backend, request, id).await;
    if matches!(response, Response::Done { .. }) {
        backend.record(Notice { operator: Some(user), ..command });
    }
    response
}

/// Returns the status, including the resource states of `group` from all of its nodes.
async fn status_with_runs<B: Backend>(backend: &B, group: Option<&str>) -> Result<StatusReport, RequestError> {
    let mut status = backend.status().await?;
    if let Some(group) = group.and_then(|name| status.groups.iter_mut().find(|g| g.name == name)) {
        group.runs = backend.group_runs(GroupId::new(&group.name)).await;
    }
    Ok(status)
}

async fn explanation<B: Backend>(backend: &B, group: &str) -> Result<Response, RequestError> {
    resolve_group(backend, group)?;
    let status = status_with_runs(backend, Some(group)).await?;
    let explanation = explain(&backend.config().shared, &status, group)
        .ok_or_else(|| format!("group {group} is not in the cluster state yet; try again"))?;
    Ok(Response::Explanation { explanation: Box::new(explanation) })
}

async fn metrics_text<B: Backend>(backend: &B) -> Result<String, RequestError> {
    let (_, snapshot) = backend.overview().await?;
    let text = metrics::render(&snapshot, &backend.history().stats(), Format::Classic);
    text.map_err(|error| format!("cannot encode the metrics: {error}").into())
}

async fn handle_request<B: Backend>(backend: &B, request: Request, id: Option<CommandId>) -> Response {
    match request {
        Request::Status { group } => {
            let status = status_with_runs(backend, group.as_deref()).await;
            status.map_or_else(failure, |status| Response::Status { status: Box::new(status) })
        }
        Request::Explain { group } => explanation(backend, &group).await.unwrap_or_else(failure),
        Request::Metrics {} => metrics_text(backend).await.map_or_else(failure, |text| Response::Metrics { text }),
        Request::Revisions {} => {
            backend.revisions().await.map_or_else(failure, |record| Response::Revisions { record: Box::new(record) })
        }
        Request::Member { member, ask } => {
            backend.ask_member(member, ask).await.map_or_else(failure, |reply| Response::Member { reply })
        }
        Request::Peers {} => Response::Peers { peers: backend.peers().await },
        // `serve_client` streams the responses to these requests.
        Request::Events { .. } | Request::ClusterEvents {} => Response::End {},
        Request::Outcome { command } => {
            backend.is_applied(&command).await.map_or_else(failure, |applied| Response::Outcome { applied })
        }
        Request::Wait {} => {
            backend.changed().await;
            Response::End {}
        }
        Request::Move { group, node, force, dry_run: true } => {
            let predict = async {
                let (group, to) = resolve_group_and_voter(backend, &group, &node)?;
                backend.dry_run(AdminRequest::Move { group, to, force }).await
            };
            predict.await.map_or_else(failure, |prediction| Response::Done {
                message: prediction.message,
                breaks_connections: Some(prediction.breaks_connections),
            })
        }
        command => execute(backend, command, id).await.map_or_else(failure, done),
    }
}

/// Executes a request that changes something. Returns a message that describes what happens next.
async fn execute<B: Backend>(backend: &B, request: Request, id: Option<CommandId>) -> Result<String, RequestError> {
    match &request {
        Request::Standby { node, on: true, force: false } => {
            backend.check_lossless_release(resolve_voter(backend, node)?, None).await?;
        }
        Request::Ban { group, node, force: false, .. } => {
            let (group, node) = resolve_group_and_voter(backend, group, node)?;
            backend.check_lossless_release(node, Some(group)).await?;
        }
        _ => {}
    }
    match request {
        Request::Reconfigure {} => backend.reconfigure().await,
        Request::Restart { within_ns, exit } => backend.restart(within_ns.min(RESTART_TIMEOUT_MAX), exit).await,
        Request::Move { group, node, force, .. } => {
            let (group, to) = resolve_group_and_voter(backend, &group, &node)?;
            backend.submit(id, AdminRequest::Move { group, to, force }).await
        }
        Request::Ban { .. } | Request::ScheduleReturn { .. } | Request::Clear { .. } | Request::Cluster { .. } => {
            backend.submit(id, AdminRequest::Directive(directive(backend, request)?)).await
        }
        Request::Standby { node, on, .. } => {
            backend.submit(id, AdminRequest::Standby { node: resolve_voter(backend, &node)?, on }).await
        }
        Request::Voter { voter, on } => {
            backend.submit(id, AdminRequest::Voter { voter: resolve_voter(backend, &voter)?, on }).await
        }
        Request::ReplaceMember { member } => {
            backend.submit(id, AdminRequest::Replace { voter: resolve_voter(backend, &member)? }).await
        }
        Request::Revise { entry } => backend.revise(entry).await.map(|()| "the entry is in the Raft log".to_owned()),
        Request::ConfirmOwnerOff { group, node } => {
            let (group, node) = resolve_group_and_voter(backend, &group, &node)?;
            backend.submit(id, AdminRequest::ConfirmOff { group, node }).await
        }
        Request::KeepOff { node } => backend.keep_off(resolve_voter(backend, &node)?).await,
        Request::ConfirmPeerOff { node, forget } => {
            backend.confirm_peer_off(resolve_voter(backend, &node)?, forget).await
        }
        Request::AcceptLoss { group, node } => {
            let (group, node) = resolve_group_and_voter(backend, &group, &node)?;
            backend.submit(id, AdminRequest::AcceptOutdated { group, node }).await
        }
        Request::Outdate { group, node } => {
            outdate_replica(backend, resolve_group_and_voter(backend, &group, &node)?).await
        }
        Request::OutdateReplica { resource, peer } => match find_replica(&backend.config(), &resource, peer)? {
            ReplicaHolder::Node { group, node } => outdate_replica(backend, (group, node)).await,
            ReplicaHolder::Outsider(peer) => Ok(format!("{peer} is not a node of the group")),
        },
        Request::SetAttribute { node, name, value, reboot } => {
            let node = node.map(|node| resolve_voter(backend, &node)).transpose()?;
            backend.set_attribute(Attribute::Set { node, name, value, reboot }).await
        }
        Request::RestartResource { group, resource } => {
            let (group, resource) = resolve_resource(backend, &group, &resource)?;
            resource::run(backend, id, ResourceRequest::Restart { group, resource }).await
        }
        Request::Replica { group, resource, node, operation } => {
            let (group, resource) = resolve_resource(backend, &group, &resource)?;
            let node = resolve_voter(backend, &node)?;
            resource::run(backend, id, ResourceRequest::Replica { group, resource, node, operation }).await
        }
        Request::ReloadResource { group, resource } => {
            let (group, resource) = resolve_resource(backend, &group, &resource)?;
            resource::reload(backend, id, &group, &resource).await
        }
        Request::Cleanup { group, resource: Some(resource) } => {
            let (group, resource) = resolve_resource(backend, &group, &resource)?;
            backend.resource_request(ResourceRequest::Cleanup { group, resource: Some(resource) }).await
        }
        Request::Cleanup { group, resource: None } => {
            backend
                .resource_request(ResourceRequest::Cleanup { group: resolve_group(backend, &group)?, resource: None })
                .await
        }
        flag_request => {
            let (flag, on) = admin_flag(backend, flag_request)?;
            backend.submit(id, AdminRequest::SetFlag { what: flag, on }).await
        }
    }
}

/// Records in the Raft log that a node may not own a group until its replica has caught up.
async fn outdate_replica<B: Backend>(
    backend: &B,
    (group, replica): (GroupId, VoterId),
) -> Result<String, RequestError> {
    backend.query_storage(group, StorageRequest::Outdate { replica }).await
}

const fn done(message: String) -> Response {
    Response::Done { message, breaks_connections: None }
}
