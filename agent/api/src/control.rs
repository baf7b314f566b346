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
    net::{UnixListener, UnixStream, unix::OwnedWriteHalf},
    sync::Semaphore,
    time::timeout,
};

use super::{
    Backend, RequestError,
    protocol::{ErrorKind, REQUEST_BYTES_MAX, RESPONSE_BYTES_MAX, Request, Response},
};
use baton_host::{process::account, tasks, workers};

mod dispatch;
mod events;
mod operator;
mod resolve;
mod resource;

/// The maximum number of concurrent clients per access level. Further clients get a `Busy` error.
const CLIENTS_MAX: usize = 32;
/// The maximum number of requests on one connection.
const REQUESTS_MAX: usize = 1_000;
/// How long a client may take to send a request or to read a response.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the agent may take to respond. Each step of a request has a shorter timeout, which names the cause.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// While it works on a request, the agent sends a space this often, so that the client keeps waiting.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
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
                    tasks::spawn(workers::request(async move {
                        // An error only means that the client disconnected or timed out.
                        drop(serve_client(stream, &*backend, access).await);
                        drop(permit);
                    }));
                }
                Err(_full) => {
                    tasks::spawn(async move {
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
                    _ => RESPONSE_TIMEOUT,
                };
                let work = timeout(limit, dispatch::handle_and_record(backend, request, id, client));
                let response = match show_progress(&mut writer, work).await {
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

/// Completes `work` even if the client has left, because a command must not stop halfway.
async fn show_progress<T>(writer: &mut OwnedWriteHalf, work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        match timeout(PROGRESS_INTERVAL, &mut work).await {
            Ok(done) => return done,
            Err(_) => drop(writer.try_write(b" ")),
        }
    }
}

fn error(kind: ErrorKind, message: impl Into<String>) -> Response {
    failure(RequestError::new(kind, message))
}

fn failure(RequestError { kind, code, message }: RequestError) -> Response {
    Response::Error { kind, code: Some(code.to_owned()), message }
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
