//! The control socket: a Unix socket that carries one JSON object per line.
//!
//! Root has full access. The members of the configured `status_group` have read-only access.

use std::{
    fs, io,
    os::unix::fs::{DirBuilderExt as _, FileTypeExt as _, PermissionsExt as _, chown},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use thiserror::Error;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{
        UnixListener, UnixStream,
        unix::{OwnedWriteHalf, UCred},
    },
    sync::Semaphore,
    time::timeout,
};

use super::{
    Backend, RequestError,
    explain::explain,
    protocol::{ErrorKind, REQUEST_BYTES_MAX, RESPONSE_BYTES_MAX, Request, Response},
    resource_request::ResourceRequest,
    status::StatusReport,
};
use baton_cluster::{
    core::COMMAND_TIMEOUT,
    entry::Attribute,
    ids::{CommandId, GroupId, MILLISECOND, Nanos, VoterId},
    message::AdminRequest,
    storage_requests::StorageRequest,
};
use baton_host::{process::account, workers};
use baton_resources::{ReplicaHolder, find_replica};
use baton_telemetry::{
    metrics::{self, Format},
    notice::Notice,
};

mod events;
mod operator;
mod resolve;
mod resource;

use resolve::{admin_flag, directive, resolve_group, resolve_group_and_voter, resolve_resource, resolve_voter};

/// The maximum number of concurrent clients per access level. Further clients get a `Busy` error.
const CLIENTS_MAX: usize = 32;
/// The maximum number of requests on one connection.
const REQUESTS_MAX: usize = 1_000;
/// How long a client may take to send a request or to read a response.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);
/// The upper limit for the timeout of a restart, during which no agent acts for this member.
const RESTART_TIMEOUT_MAX: Nanos = 60_000 * MILLISECOND;
/// How long the agent may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// A command may wait for an obstacle to pass, and then for its entry to be committed.
const COMMAND_RESPONSE_TIMEOUT: Duration = Duration::from_nanos(COMMAND_TIMEOUT + 4_000 * MILLISECOND);
/// The response timeout for a restart, which first validates the new configuration and its services' files.
const RESTART_RESPONSE_TIMEOUT: Duration =
    Duration::from_secs(40).saturating_add(baton_config::Haproxy::RELOAD_TIMEOUT);

/// An error from opening the control socket.
#[derive(Debug, Error)]
pub enum ControlError {
    #[error("another agent is listening on {path}; stop it, or set a different `run_dir`")]
    InUse { path: PathBuf },
    #[error("{path} exists and is not a socket; remove it, or set a different `run_dir`")]
    NotASocket { path: PathBuf },
    #[error("`status_group` \"{group}\" does not exist; create it with `groupadd`, or remove the setting")]
    UnknownGroup { group: String },
    #[error("cannot open the control socket {path}")]
    Io { path: PathBuf, source: io::Error },
}

/// The listening control socket. Dropping it removes the socket file.
#[derive(Debug)]
pub struct ControlSocket {
    listener: UnixListener,
    path: PathBuf,
    /// Whether a Unix group has read-only access.
    group_readable: bool,
}

/// The requests that a client may send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    /// All requests.
    Admin,
    /// Only the requests for which [`Request::is_read_only`] is true.
    ReadOnly,
}

impl ControlSocket {
    /// Creates the socket with mode 0600, and its directory with mode 0700 if that is missing. Must
    /// be called in a tokio runtime.
    ///
    /// A stale socket is replaced. A socket on which another agent is listening causes an error.
    pub fn bind(path: &Path) -> Result<Self, ControlError> {
        let failed = |source| ControlError::Io { path: path.to_owned(), source };
        if let Some(dir) = path.parent() {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed)?;
        }
        match fs::symlink_metadata(path) {
            Ok(meta) if !meta.file_type().is_socket() => {
                return Err(ControlError::NotASocket { path: path.to_owned() });
            }
            Ok(_) if std::os::unix::net::UnixStream::connect(path).is_ok() => {
                return Err(ControlError::InUse { path: path.to_owned() });
            }
            Ok(_) => fs::remove_file(path).map_err(failed)?,
            Err(e) if e.kind() == io::ErrorKind::NotFound => (),
            Err(e) => return Err(failed(e)),
        }
        let listener = UnixListener::bind(path).map_err(failed)?;
        // Another user could connect between bind and chmod, so `serve` also checks the peer's
        // credentials.
        fs::set_permissions(path, fs::Permissions::from_mode(0o600)).map_err(failed)?;
        Ok(Self { listener, path: path.to_owned(), group_readable: false })
    }

    /// Gives the members of a Unix group read-only access to the socket.
    ///
    /// # Errors
    /// Fails if the group does not exist, or if the owner or mode cannot be set.
    pub fn allow_read_access(&mut self, group: &str) -> Result<(), ControlError> {
        let failed = |source| ControlError::Io { path: self.path.clone(), source };
        let gid = account::lookup_group(group).map_err(failed)?;
        let gid = gid.ok_or_else(|| ControlError::UnknownGroup { group: group.to_owned() })?;
        // The group may traverse the directory, but may not list it.
        let slots = [(self.path.parent(), 0o710), (Some(&*self.path), 0o660)];
        for (path, mode) in slots.into_iter().filter_map(|(path, mode)| Some((path?, mode))) {
            chown(path, None, Some(gid)).map_err(failed)?;
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).map_err(failed)?;
        }
        self.group_readable = true;
        Ok(())
    }

    /// Serves clients until the future is dropped.
    pub async fn serve<B: Backend>(&self, backend: Arc<B>) {
        let slots = Arc::new(Semaphore::new(CLIENTS_MAX));
        // Read-only clients have a separate limit, so that they cannot lock out administrators.
        let read_only_slots = Arc::new(Semaphore::new(CLIENTS_MAX));
        loop {
            let stream = match self.listener.accept().await {
                Ok((stream, _)) => stream,
                Err(e) => {
                    tracing::warn!(error = %e, "cannot accept a control connection");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };
            let access = match (is_root_or_self(&stream), self.group_readable) {
                (true, _) => Access::Admin,
                // The socket's mode admits only the group.
                (false, true) => Access::ReadOnly,
                (false, false) => {
                    tracing::warn!("rejected a control connection from a user other than root");
                    continue;
                }
            };
            let slots = if access == Access::ReadOnly { &read_only_slots } else { &slots };
            match slots.clone().try_acquire_owned() {
                Ok(permit) => {
                    let backend = backend.clone();
                    tokio::spawn(workers::request(async move {
                        // An error only means that the client disconnected or timed out.
                        drop(serve_client(stream, &*backend, access).await);
                        drop(permit);
                    }));
                }
                Err(_full) => {
                    tokio::spawn(async move {
                        let (_, mut writer) = stream.into_split();
                        drop(
                            send_error(
                                &mut writer,
                                ErrorKind::Busy,
                                format!("too many clients (the limit is {CLIENTS_MAX}); try again"),
                            )
                            .await,
                        );
                    });
                }
            }
        }
    }
}

impl Drop for ControlSocket {
    fn drop(&mut self) {
        // If this fails, the next agent replaces the socket.
        drop(fs::remove_file(&self.path));
    }
}

fn is_root_or_self(stream: &UnixStream) -> bool {
    let me = rustix::process::geteuid().as_raw();
    stream.peer_cred().is_ok_and(|c| c.uid() == 0 || c.uid() == me)
}

/// Serves one client until it disconnects, times out or sends an oversized request.
async fn serve_client<B: Backend>(stream: UnixStream, backend: &B, access: Access) -> io::Result<()> {
    let client = stream.peer_cred()?;
    let (reader, mut writer) = stream.into_split();
    let mut reader = BufReader::new(reader);
    let mut line = Vec::new();
    for _ in 0..REQUESTS_MAX {
        line.clear();
        let limit = REQUEST_BYTES_MAX as u64 + 1;
        timeout(CLIENT_TIMEOUT, (&mut reader).take(limit).read_until(b'\n', &mut line)).await??;
        match line.last() {
            None => return Ok(()),
            Some(b'\n') if line.len() <= REQUEST_BYTES_MAX => (),
            Some(b'\n') | Some(_) if line.len() > REQUEST_BYTES_MAX => {
                return send_error(
                    &mut writer,
                    ErrorKind::BadRequest,
                    format!("request too long (the limit is {REQUEST_BYTES_MAX} bytes)"),
                )
                .await;
            }
            Some(_) => {
                return send_error(
                    &mut writer,
                    ErrorKind::BadRequest,
                    "the request does not end with a newline".into(),
                )
                .await;
            }
        }
        match crate::protocol::parse_request(&line) {
            Ok((request, _)) if access == Access::ReadOnly && !request.is_read_only() => {
                send_error(
                    &mut writer,
                    ErrorKind::Refused,
                    "permission denied: only root can change the cluster; you can read status and events".into(),
                )
                .await?;
            }
            Ok((Request::Events { follow, since }, _)) => {
                events::send_local_events(&mut reader, &mut writer, backend, follow, since).await?;
            }
            Ok((Request::ClusterEvents {}, _)) => events::send_cluster_events(&mut writer, backend).await?,
            Ok((request, id)) => {
                let limit = match request {
                    Request::Restart { .. } => RESTART_RESPONSE_TIMEOUT,
                    // These requests are limited by the timeouts of the resource or of the validation.
                    Request::RestartResource { .. }
                    | Request::ReloadResource { .. }
                    | Request::Replica { .. }
                    | Request::Reconfigure {}
                    | Request::Member { .. } => Duration::MAX,
                    _ if request.is_read_only() => RESPONSE_TIMEOUT,
                    _ => COMMAND_RESPONSE_TIMEOUT,
                };
                let response = match timeout(limit, handle_and_record(backend, request, id, client)).await {
                    Ok(response) => response,
                    Err(_late) => {
                        error(ErrorKind::Timeout, "the agent did not respond in time; a command may still take effect")
                    }
                };
                send(&mut writer, &response).await?;
            }
            Err(e) => send_error(&mut writer, ErrorKind::BadRequest, format!("invalid request: {e}")).await?,
        }
    }
    Ok(())
}

/// Handles a request. If it is a command and is accepted, records the operator who sent it.
async fn handle_and_record<B: Backend>(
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

fn error(kind: ErrorKind, message: impl Into<String>) -> Response {
    failure(RequestError::new(kind, message))
}

fn failure(RequestError { kind, code, message }: RequestError) -> Response {
    Response::Error { kind, code: Some(code.to_owned()), message }
}

const fn done(message: String) -> Response {
    Response::Done { message, breaks_connections: None }
}

async fn send_error(writer: &mut OwnedWriteHalf, kind: ErrorKind, message: String) -> io::Result<()> {
    send(writer, &error(kind, message)).await
}

async fn send(writer: &mut OwnedWriteHalf, response: &Response) -> io::Result<()> {
    let mut line = serde_json::to_vec(response)?;
    if line.len() >= RESPONSE_BYTES_MAX {
        line = serde_json::to_vec(&error(ErrorKind::Refused, "the response is too large"))?;
    }
    line.push(b'\n');
    timeout(CLIENT_TIMEOUT, writer.write_all(&line)).await?
}
