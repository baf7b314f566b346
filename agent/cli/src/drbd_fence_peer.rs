//! `baton drbd-fence-peer`: the handler that the DRBD kernel module calls when a primary, or a node
//! that is being promoted, has lost its peer.
//!
//! The kernel interprets the exit code (`enum drbd_peer_state` in linux/drbd.h), so this command
//! does not use Baton's usual codes. It exits with 4, which permits writing without the peer, once
//! the Raft log records that the peer's replica is outdated. That entry keeps the group off the
//! peer. In every other case it exits with 1, and I/O stays suspended.
//!
//! The request uses DRBD's resource name and is resolved by the running agent, because the
//! configuration file may have become invalid since the agent read it.
//!
//! The kernel normally calls the handler through `drbdadm` and a shell. To bypass both, set the
//! `usermode_helper` parameter of the `drbd` module to a link to `baton` named [`HELPER_NAME`].

use std::{
    env,
    ffi::{OsStr, OsString},
    net::IpAddr,
    os::unix::process::CommandExt,
    path::Path,
    process::{Command, ExitCode},
    thread::sleep,
    time::{Duration, Instant},
};

use super::client::{Client, ClientError};
use baton_api::protocol::{ErrorKind, Request};
use baton_config::{self as config, CONFIG_FILE, RUN_DIR};
use baton_resources::drbd::{DRBDADM, find_peer};

/// The name under which the kernel runs this binary instead of `drbdadm`.
const HELPER_NAME: &str = "baton-drbd-helper";

/// Reports to the kernel that the peer's replica is outdated.
const EXIT_PEER_OUTDATED: u8 = 4;
/// A code that the kernel does not recognize, so it keeps I/O suspended.
const EXIT_IO_SUSPENDED: u8 = 1;
/// How long to retry while there is no agent or no quorum. A promotion blocks for this time.
const RETRY_TIMEOUT: Duration = Duration::from_secs(40);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Handles the call if the binary was invoked as [`HELPER_NAME`].
///
/// Other events, and resources that belong to no group, are passed on to `drbdadm`. This also
/// happens if the file cannot resolve the resource and the agent does not grant the request.
/// `drbdadm` then calls the handler, which retries.
pub(super) fn run_if_invoked_as_helper() -> Option<ExitCode> {
    let mut arguments = env::args_os();
    if Path::new(&arguments.next()?).file_name() != Some(OsStr::new(HELPER_NAME)) {
        return None;
    }
    let arguments: Vec<OsString> = arguments.collect();
    if let Some(resource) = fence_peer_resource(&arguments) {
        // This call is on the failover path, so try the default socket before reading any file.
        if let Ok(text) =
            send_once(&config::socket_in(Path::new(RUN_DIR)), &request_by_drbd_names(resource, peer_address()))
        {
            return Some(exit_code(Ok(text)));
        }
        if request_by_config_names(None, resource, peer_address()).is_ok() {
            return Some(exit_code(outdate_peer(None, None, resource, peer_address())));
        }
        if let Ok(socket) = config::socket_of(None)
            && let Ok(text) = send_once(&socket, &request_by_drbd_names(resource, peer_address()))
        {
            return Some(exit_code(Ok(text)));
        }
    }
    Some(exec(Command::new(DRBDADM).args(&arguments)))
}

/// Returns the resource name if the arguments describe a `fence-peer` event, in the format of
/// `conn_khelper` in drivers/block/drbd/drbd_nl.c.
fn fence_peer_resource(arguments: &[OsString]) -> Option<&str> {
    match arguments {
        [event, resource] if event == "fence-peer" => resource.to_str(),
        _ => None,
    }
}

/// Replaces this process with `command`. Returns only if that fails.
fn exec(command: &mut Command) -> ExitCode {
    let error = command.exec();
    eprintln!("baton: cannot run {}: {error}", command.get_program().display());
    ExitCode::from(EXIT_IO_SUSPENDED)
}

/// Runs the handler with the environment variables that `drbdadm` sets.
pub(super) fn run(file: Option<&Path>, socket: Option<&Path>) -> ExitCode {
    let result = match non_empty_env("DRBD_RESOURCE") {
        Some(resource) => outdate_peer(file, socket, &resource, peer_address()),
        None => {
            Err("DRBD_RESOURCE is not set; this command is meant to be run by DRBD as its `fence-peer` handler"
                .to_owned())
        }
    };
    exit_code(result)
}

fn non_empty_env(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns the address of the lost peer.
fn peer_address() -> Option<IpAddr> {
    non_empty_env("DRBD_PEER_ADDRESS")?.parse().ok()
}

/// Converts the result to DRBD's exit code. An error never maps to a code that permits writing.
fn exit_code(response: Result<String, String>) -> ExitCode {
    match response {
        Ok(text) => {
            println!("{text}; DRBD may resume I/O");
            ExitCode::from(EXIT_PEER_OUTDATED)
        }
        Err(last_error) => {
            eprintln!("baton: DRBD I/O stays suspended: {last_error}");
            ExitCode::from(EXIT_IO_SUSPENDED)
        }
    }
}

/// Requests that the peer's replica is marked as outdated, so that this node may write without it.
fn outdate_peer(
    file: Option<&Path>,
    socket: Option<&Path>,
    resource: &str,
    address: Option<IpAddr>,
) -> Result<String, String> {
    let socket = socket.map_or_else(|| config::socket_of(file), |socket| Ok(socket.to_owned()));
    let socket = socket.map_err(|e| e.render(false))?;
    let result = match send_with_retry(&socket, &request_by_drbd_names(resource, address)) {
        // Older agents do not support requests with DRBD's names.
        Err(ClientError::Refused { kind: ErrorKind::BadRequest, .. }) => {
            send_with_retry(&socket, &request_by_config_names(file, resource, address)?)
        }
        result => result,
    };
    result.map_err(|error| error.to_string())
}

fn request_by_drbd_names(resource: &str, peer: Option<IpAddr>) -> Request {
    Request::OutdateReplica { resource: resource.to_owned(), peer }
}

/// Builds the request for older agents, with the group and node names from the configuration file.
fn request_by_config_names(file: Option<&Path>, resource: &str, address: Option<IpAddr>) -> Result<Request, String> {
    let loaded = config::load(file.unwrap_or(Path::new(CONFIG_FILE)), None, baton_resources::parsers())
        .map_err(|e| e.render(false))?;
    let config = loaded.config;
    let (group, peer) = find_peer(&config.shared, config.this.id, resource, address)?;
    let node = config.shared.name_of(peer).to_string();
    Ok(Request::Outdate { group: group.to_string(), node })
}

fn send_once(socket: &Path, request: &Request) -> Result<String, ClientError> {
    Client::connect(socket.to_owned())?.execute(request)
}

/// Retries a request until the result is final or [`RETRY_TIMEOUT`] expires.
fn send_with_retry(socket: &Path, request: &Request) -> Result<String, ClientError> {
    let begin = Instant::now();
    loop {
        let last_error = match send_once(socket, request) {
            Ok(text) => return Ok(text),
            // These errors are final: the cluster refused, or the agent does not support the
            // request.
            Err(error @ ClientError::Refused { kind: ErrorKind::Refused | ErrorKind::BadRequest, .. }) => {
                return Err(error);
            }
            Err(error) => error,
        };
        if begin.elapsed() >= RETRY_TIMEOUT {
            return Err(last_error);
        }
        sleep(RETRY_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        io::{BufRead as _, BufReader, Write as _},
        os::unix::net::UnixListener,
        sync::mpsc::channel,
        thread,
    };

    use super::*;
    use baton_api::protocol::Response;

    /// Runs the handler with an invalid configuration file, against an agent that sends `responses`
    /// in order. Returns the result and the requests that the agent received.
    fn run_against_fake_agent(responses: Vec<Response>) -> (Result<String, String>, Vec<Request>) {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("baton.toml");
        fs::write(&file, format!("[this]\nrun_dir = {:?}\nname = [[\n", dir.path())).unwrap();
        let listener = UnixListener::bind(config::socket_in(dir.path())).unwrap();
        let (sender, requests) = channel();
        thread::spawn(move || {
            for response in responses {
                let (mut stream, _) = listener.accept().unwrap();
                let mut line = String::new();
                BufReader::new(&stream).read_line(&mut line).unwrap();
                sender.send(serde_json::from_str(&line).unwrap()).unwrap();
                stream.write_all(&[serde_json::to_vec(&response).unwrap(), b"\n".to_vec()].concat()).unwrap();
            }
        });
        let result = outdate_peer(Some(&file), None, "r0", None);
        (result, requests.try_iter().collect())
    }

    #[test]
    fn running_agent_is_queried_even_if_the_file_is_invalid() {
        let by_names = request_by_drbd_names("r0", None);
        let (result, requests) = run_against_fake_agent(vec![Response::Done {
            message: "lb2 cannot have db".to_owned(),
            breaks_connections: None,
        }]);
        assert_eq!((result.as_deref(), &requests[..]), (Ok("lb2 cannot have db"), &[by_names.clone()][..]));

        let no = |kind| Response::Error { kind, code: None, message: "no".to_owned() };
        let (result, requests) = run_against_fake_agent(vec![no(ErrorKind::NoQuorum), no(ErrorKind::Refused)]);
        assert_eq!((result, requests), (Err("no".to_owned()), vec![by_names.clone(), by_names]));

        let (result, _) = run_against_fake_agent(vec![no(ErrorKind::BadRequest)]);
        assert!(result.unwrap_err().contains("baton.toml"), "an older agent needs the names from the file");
    }
}
