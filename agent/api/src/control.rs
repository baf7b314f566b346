//! The control socket: a Unix socket for root, one JSON object a line. Members of one group may look, if the configuration says so.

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
    Backend, OrderError,
    explain::explain,
    protocol::{ErrorKind, REQUEST_BYTES_MAX, RESPONSE_BYTES_MAX, Request, Response},
    resource_order::ResourceOrder,
    status::StatusReport,
};
use baton_cluster::{
    entry::Attribute,
    ids::{GroupId, MILLISECOND, Nanos, VoterId},
    message::Order,
    storage_questions::Ask,
};
use baton_host::process::account;
use baton_resources::Others;
use baton_telemetry::{
    metrics::{self, Format},
    notice::Notice,
};

mod events;
mod named;
mod operator;
mod reload;

use named::{group_and_voter, group_named, resource_named, standing, switched, voter_named};

/// Clients at once; further ones are told that the agent is busy.
const CLIENTS_MAX: usize = 32;
/// Requests on one connection.
const REQUESTS_MAX: usize = 1_000;
/// How long a client may take to send a request, or to take an answer.
const CLIENT_TIME: Duration = Duration::from_secs(5);
/// A restart may take no longer: meanwhile nobody acts for this machine.
const RESTART_MAX: Nanos = 60_000 * MILLISECOND;
/// How long the agent may take to answer.
const ANSWER_TIME: Duration = Duration::from_secs(5);
/// The same for a restart, which first validates the new configuration for up to 20 seconds.
const RESTART_ANSWER_TIME: Duration = Duration::from_secs(40);

/// Why the socket could not be opened.
#[derive(Debug, Error)]
pub enum ControlError {
    /// Another agent answers on it.
    #[error("another agent is listening on {path}; stop it, or set a different `run_dir`")]
    InUse {
        /// The socket.
        path: PathBuf,
    },
    /// Something else is in the way.
    #[error("{path} exists and is not a socket; remove it, or set a different `run_dir`")]
    NoSocket {
        /// The path.
        path: PathBuf,
    },
    /// There is no such group.
    #[error("`status_group` \"{group}\" does not exist; create it with `groupadd`, or remove the setting")]
    NoGroup {
        /// Its name.
        group: String,
    },
    /// The system says no.
    #[error("cannot open the control socket {path}")]
    Io {
        /// The socket.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
}

/// The open control socket. It is removed when dropped.
#[derive(Debug)]
pub struct Control {
    listener: UnixListener,
    path: PathBuf,
    /// Whether a group may look.
    shown: bool,
}

/// What a client may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rights {
    /// Everything.
    Orders,
    /// Status and events.
    Look,
}

impl Control {
    /// Opens the socket, mode 0600, in a directory that is made (mode 0700) if it is not there. Must run in a tokio runtime.
    ///
    /// A socket left over by a dead agent is replaced; one that a living agent answers on is not.
    pub fn bind(path: &Path) -> Result<Self, ControlError> {
        let failed = |source| ControlError::Io { path: path.to_owned(), source };
        if let Some(dir) = path.parent() {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed)?;
        }
        match fs::symlink_metadata(path) {
            Ok(meta) if !meta.file_type().is_socket() => {
                return Err(ControlError::NoSocket { path: path.to_owned() });
            }
            Ok(_) if std::os::unix::net::UnixStream::connect(path).is_ok() => {
                return Err(ControlError::InUse { path: path.to_owned() });
            }
            Ok(_) => fs::remove_file(path).map_err(failed)?,
            Err(e) if e.kind() == io::ErrorKind::NotFound => (),
            Err(e) => return Err(failed(e)),
        }
        let listener = UnixListener::bind(path).map_err(failed)?;
        // Between bind and chmod somebody else might connect: `serve` also asks the kernel who the client is.
        fs::set_permissions(path, fs::Permissions::from_mode(0o600)).map_err(failed)?;
        Ok(Self { listener, path: path.to_owned(), shown: false })
    }

    /// Lets the members of a group see status and events: they may connect, and are heard no further than that.
    ///
    /// # Errors
    /// [`ControlError::NoGroup`], and the system's when owner or mode cannot be set.
    pub fn show_to(&mut self, group: &str) -> Result<(), ControlError> {
        let failed = |source| ControlError::Io { path: self.path.clone(), source };
        let gid = account::group_named(group).map_err(failed)?;
        let gid = gid.ok_or_else(|| ControlError::NoGroup { group: group.to_owned() })?;
        // They may pass through the folder, and not see what else is in it.
        let places = [(self.path.parent(), 0o710), (Some(&*self.path), 0o660)];
        for (path, mode) in places.into_iter().filter_map(|(path, mode)| Some((path?, mode))) {
            chown(path, None, Some(gid)).map_err(failed)?;
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).map_err(failed)?;
        }
        self.shown = true;
        Ok(())
    }

    /// Serves clients for as long as it is polled.
    pub async fn serve<B: Backend>(self, backend: Arc<B>) {
        let places = Arc::new(Semaphore::new(CLIENTS_MAX));
        // Those who only look have places of their own: they must not keep orders out.
        let lookers = Arc::new(Semaphore::new(CLIENTS_MAX));
        loop {
            let stream = match self.listener.accept().await {
                Ok((stream, _)) => stream,
                Err(e) => {
                    tracing::warn!(error = %e, "cannot accept a control connection");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };
            let rights = match (is_root_or_self(&stream), self.shown) {
                (true, _) => Rights::Orders,
                // The socket's mode let nobody in but the group.
                (false, true) => Rights::Look,
                (false, false) => {
                    tracing::warn!("rejected a control connection from a user other than root");
                    continue;
                }
            };
            let places = if rights == Rights::Look { &lookers } else { &places };
            match places.clone().try_acquire_owned() {
                Ok(place) => {
                    let backend = backend.clone();
                    tokio::spawn(async move {
                        // A client that breaks off is no matter of ours.
                        drop(serve_client(stream, &*backend, rights).await);
                        drop(place);
                    });
                }
                Err(_full) => {
                    tokio::spawn(async move {
                        let (_, mut writer) = stream.into_split();
                        drop(
                            refuse(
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

impl Drop for Control {
    fn drop(&mut self) {
        // Left over, it would be replaced by the next agent.
        drop(fs::remove_file(&self.path));
    }
}

fn is_root_or_self(stream: &UnixStream) -> bool {
    let me = rustix::process::geteuid().as_raw();
    stream.peer_cred().is_ok_and(|c| c.uid() == 0 || c.uid() == me)
}

/// Serves one client until it leaves, is too slow, or sends something too long.
async fn serve_client<B: Backend>(stream: UnixStream, backend: &B, rights: Rights) -> io::Result<()> {
    let client = stream.peer_cred()?;
    let (reader, mut writer) = stream.into_split();
    let mut reader = BufReader::new(reader);
    let mut line = Vec::new();
    for _ in 0..REQUESTS_MAX {
        line.clear();
        let limit = REQUEST_BYTES_MAX as u64 + 1;
        timeout(CLIENT_TIME, (&mut reader).take(limit).read_until(b'\n', &mut line)).await??;
        match line.last() {
            None => return Ok(()),
            Some(b'\n') if line.len() <= REQUEST_BYTES_MAX => (),
            Some(b'\n') | Some(_) if line.len() > REQUEST_BYTES_MAX => {
                return refuse(
                    &mut writer,
                    ErrorKind::BadRequest,
                    format!("request too long (the limit is {REQUEST_BYTES_MAX} bytes)"),
                )
                .await;
            }
            Some(_) => {
                return refuse(&mut writer, ErrorKind::BadRequest, "the request does not end with a newline".into())
                    .await;
            }
        }
        match serde_json::from_slice::<Request>(&line) {
            Ok(request) if rights == Rights::Look && !request.only_looks() => {
                refuse(
                    &mut writer,
                    ErrorKind::Refused,
                    "permission denied: only root can change the cluster; you can read status and events".into(),
                )
                .await?;
            }
            Ok(Request::Events { follow, since }) => {
                events::of_this_member(&mut reader, &mut writer, backend, follow, since).await?;
            }
            Ok(Request::ClusterEvents {}) => events::of_cluster(&mut writer, backend).await?,
            Ok(request) => {
                let limit = match request {
                    Request::Restart { .. } => RESTART_ANSWER_TIME,
                    // The timeouts of the resources limit these.
                    Request::RestartResource { .. } | Request::ReloadResource { .. } => Duration::MAX,
                    _ => ANSWER_TIME,
                };
                let response = match timeout(limit, answer_and_record(backend, request, client)).await {
                    Ok(response) => response,
                    Err(_late) => {
                        error(ErrorKind::Timeout, "the agent did not respond in time; a command may still take effect")
                    }
                };
                send(&mut writer, &response).await?;
            }
            Err(e) => refuse(&mut writer, ErrorKind::BadRequest, format!("invalid request: {e}")).await?,
        }
    }
    Ok(())
}

/// Handles a request. If it is a command and is accepted, records who gave it.
async fn answer_and_record<B: Backend>(backend: &B, request: Request, client: UCred) -> Response {
    if let Err(not_formed) = backend.formed().await {
        return error(not_formed.kind, not_formed.message);
    }
    let Some(command) = operator::describe(&request) else { return answer(backend, request).await };
    let user = operator::name(client).await;
    if let Some(request) = operator::move_request(backend, &request, &user) {
        backend.announce_move(request);
    }
    let response = answer(backend, request).await;
    if matches!(response, Response::Done { .. }) {
        backend.record(Notice { operator: Some(user), ..command });
    }
    response
}

/// The status, with the resource states of one group from all of its nodes.
async fn status_with_runs<B: Backend>(backend: &B, group: Option<&str>) -> StatusReport {
    let mut status = backend.status().await;
    if let Some(group) = group.and_then(|name| status.groups.iter_mut().find(|g| g.name == name)) {
        group.runs = backend.runs(GroupId::new(&group.name)).await;
    }
    status
}

async fn answer<B: Backend>(backend: &B, request: Request) -> Response {
    match request {
        Request::Status { group } => {
            Response::Status { status: Box::new(status_with_runs(backend, group.as_deref()).await) }
        }
        Request::Explain { group } => match group_named(backend, &group) {
            Ok(_) => match explain(backend.shared(), &status_with_runs(backend, Some(&group)).await, &group) {
                Some(explanation) => Response::Explanation { explanation: Box::new(explanation) },
                None => error(ErrorKind::Refused, format!("group {group} is not in the cluster state yet; try again")),
            },
            Err(message) => error(ErrorKind::Refused, message),
        },
        Request::Metrics {} => {
            let snapshot = backend.metrics().await;
            match metrics::render(&snapshot, &backend.history().stats(), Format::Classic) {
                Ok(text) => Response::Metrics { text },
                Err(e) => error(ErrorKind::Refused, format!("cannot encode the metrics: {e}")),
            }
        }
        Request::Peers {} => Response::Peers { peers: backend.peers().await },
        // Streamed by the caller.
        Request::Events { .. } | Request::ClusterEvents {} => Response::End {},
        order => match carry_out(backend, order).await {
            Ok(message) => Response::Done { message },
            Err(e) => error(e.kind, e.message),
        },
    }
}

/// Hands on whatever changes something; the text says what happens next.
async fn carry_out<B: Backend>(backend: &B, request: Request) -> Result<String, OrderError> {
    match &request {
        Request::Standby { node, on: true, force: false } => {
            backend.check_leaving(voter_named(backend, node)?, None).await?;
        }
        Request::Ban { group, node, force: false, .. } => {
            let (group, node) = group_and_voter(backend, group, node)?;
            backend.check_leaving(node, Some(group)).await?;
        }
        _ => {}
    }
    match request {
        Request::Restart { within_ns, exit } => backend.restart(within_ns.min(RESTART_MAX), exit).await,
        Request::Move { group, node, force, dry_run } => {
            let (group, to) = group_and_voter(backend, &group, &node)?;
            let order = Order::Move { group, to, force };
            if dry_run { backend.plan(order).await } else { backend.order(order).await }
        }
        Request::Ban { .. } | Request::Lend { .. } | Request::Clear { .. } | Request::Cluster { .. } => {
            backend.order(Order::Standing(standing(backend, request)?)).await
        }
        Request::Standby { node, on, .. } => {
            backend.order(Order::Standby { node: voter_named(backend, &node)?, on }).await
        }
        Request::Voter { voter, on } => backend.order(Order::Voter { voter: voter_named(backend, &voter)?, on }).await,
        Request::Off { group, node } => {
            let (group, node) = group_and_voter(backend, &group, &node)?;
            backend.order(Order::Off { group, node }).await
        }
        Request::KeepOff { node } => backend.keep_off(voter_named(backend, &node)?).await,
        Request::Vouch { node, forget } => backend.vouch(voter_named(backend, &node)?, forget).await,
        Request::AcceptLoss { group, node } => {
            let (group, node) = group_and_voter(backend, &group, &node)?;
            backend.order(Order::Accept { group, node }).await
        }
        Request::Outdate { group, node } => outdate(backend, group_and_voter(backend, &group, &node)?).await,
        Request::OutdateReplica { resource, peer } => {
            outdate(backend, Others::with_drbd(backend.shared(), backend.me(), &resource, peer)?).await
        }
        Request::Remember { node, name, value, reboot } => {
            let node = node.map(|node| voter_named(backend, &node)).transpose()?;
            backend.remember(Attribute::Set { node, name, value, reboot }).await
        }
        Request::RestartResource { group, resource } => {
            let (group, resource) = resource_named(backend, &group, &resource)?;
            backend.resource_order(ResourceOrder::Restart { group, resource }).await
        }
        Request::ReloadResource { group, resource } => {
            let (group, resource) = resource_named(backend, &group, &resource)?;
            reload::on_all_nodes(backend, &group, &resource).await
        }
        Request::Cleanup { group, resource: Some(resource) } => {
            let (group, resource) = resource_named(backend, &group, &resource)?;
            backend.resource_order(ResourceOrder::Cleanup { group, resource: Some(resource) }).await
        }
        Request::Cleanup { group, resource: None } => {
            backend
                .resource_order(ResourceOrder::Cleanup { group: group_named(backend, &group)?, resource: None })
                .await
        }
        switch => {
            let (what, on) = switched(backend, switch)?;
            backend.order(Order::Switch { what, on }).await
        }
    }
}

/// Asks the log to keep a group from a node until its replica has caught up.
async fn outdate<B: Backend>(backend: &B, (group, replica): (GroupId, VoterId)) -> Result<String, OrderError> {
    backend.ask_log(group, Ask::Outdate { replica }).await
}

fn error(kind: ErrorKind, message: impl Into<String>) -> Response {
    Response::Error { kind, message: message.into() }
}

async fn refuse(writer: &mut OwnedWriteHalf, kind: ErrorKind, message: String) -> io::Result<()> {
    send(writer, &error(kind, message)).await
}

async fn send(writer: &mut OwnedWriteHalf, response: &Response) -> io::Result<()> {
    let mut line = serde_json::to_vec(response)?;
    if line.len() >= RESPONSE_BYTES_MAX {
        line = serde_json::to_vec(&error(ErrorKind::Refused, "the response is too large"))?;
    }
    line.push(b'\n');
    timeout(CLIENT_TIME, writer.write_all(&line)).await?
}
