//! `baton drbd-fence-peer`: the handler that DRBD's kernel part calls when who is primary, or is to be, has lost its peer.
//!
//! The kernel takes the exit code as leave to write alone, so it has codes of its own (`enum drbd_peer_state` of linux/drbd.h): 4
//! once the log says that the peer's replica is outdated, which keeps the group from that node; 1 in any other case, and then the
//! writes stay frozen.
//!
//! The running agent is asked, by DRBD's own names: the file may have got mistakes since the agent read it.
//!
//! The kernel calls it by way of `drbdadm` and a shell. `baton` under the name [`HELPER`] takes the place of both: the kernel calls
//! whatever the parameter `usermode_helper` of its module `drbd` names.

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
use baton_resources::{Others, drbd::DRBDADM};

/// The name by which the kernel calls this program in place of `drbdadm`.
const HELPER: &str = "baton-drbd-helper";

/// The peer's replica is outdated.
const OUTDATED: u8 = 4;
/// Nothing that the kernel knows: it leaves the writes frozen.
const FROZEN: u8 = 1;
/// How long it asks on while there is no agent or no majority. Whoever is to be primary waits for it.
const LIMIT: Duration = Duration::from_secs(40);
/// Between two questions.
const PAUSE: Duration = Duration::from_millis(200);

/// Answers if the program was called in `drbdadm`'s place. What it knows nothing of is handed on to `drbdadm`: other events, and
/// resources that no group has. So it is where the file cannot tell and the agent gives no leave: `drbdadm` calls the handler then, which
/// asks on.
pub(super) fn answer() -> Option<ExitCode> {
    let mut words = env::args_os();
    if Path::new(&words.next()?).file_name() != Some(OsStr::new(HELPER)) {
        return None;
    }
    let words: Vec<OsString> = words.collect();
    if let Some(resource) = lost_peer_of(&words) {
        // Whoever takes over after a power cut waits for this: first without reading a file.
        if let Ok(text) = ask_once(&config::socket_in(Path::new(RUN_DIR)), &by_drbds_names(resource, peer())) {
            return Some(verdict(Ok(text)));
        }
        if question(None, resource, peer()).is_ok() {
            return Some(verdict(leave(None, None, resource, peer())));
        }
        if let Ok(socket) = config::socket_of(None)
            && let Ok(text) = ask_once(&socket, &by_drbds_names(resource, peer()))
        {
            return Some(verdict(Ok(text)));
        }
    }
    Some(replaced_by(Command::new(DRBDADM).args(&words)))
}

/// The resource whose peer is lost, if that is what the kernel calls for: as `conn_khelper` of drivers/block/drbd/drbd_nl.c does.
fn lost_peer_of(words: &[OsString]) -> Option<&str> {
    match words {
        [event, resource] if event == "fence-peer" => resource.to_str(),
        _ => None,
    }
}

/// Another program takes the place of this one; it returns only when that cannot be.
fn replaced_by(program: &mut Command) -> ExitCode {
    let error = program.exec();
    eprintln!("baton: cannot run {}: {error}", program.get_program().display());
    ExitCode::from(FROZEN)
}

/// Asks the log through this machine's agent.
pub(super) fn run(file: Option<&Path>, socket: Option<&Path>) -> ExitCode {
    let asked = match told("DRBD_RESOURCE") {
        Some(resource) => leave(file, socket, &resource, peer()),
        None => {
            Err("DRBD_RESOURCE is not set; this command is meant to be run by DRBD as its `fence-peer` handler"
                .to_owned())
        }
    };
    verdict(asked)
}

fn told(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

/// The address of the peer that is lost.
fn peer() -> Option<IpAddr> {
    told("DRBD_PEER_ADDRESS")?.parse().ok()
}

/// What the kernel is told. No error ends with a code that it could take for leave.
fn verdict(answer: Result<String, String>) -> ExitCode {
    match answer {
        Ok(text) => {
            println!("{text}; DRBD may resume I/O");
            ExitCode::from(OUTDATED)
        }
        Err(why) => {
            eprintln!("baton: DRBD I/O stays suspended: {why}");
            ExitCode::from(FROZEN)
        }
    }
}

/// Asks for leave to write alone.
fn leave(
    file: Option<&Path>,
    socket: Option<&Path>,
    resource: &str,
    address: Option<IpAddr>,
) -> Result<String, String> {
    let socket = socket.map_or_else(|| config::socket_of(file), |socket| Ok(socket.to_owned()));
    let socket = socket.map_err(|e| e.render(false))?;
    let asked = match ask(&socket, &by_drbds_names(resource, address)) {
        // An agent of an earlier version, which does not know DRBD's names.
        Err(ClientError::Refused { kind: ErrorKind::BadRequest, .. }) => {
            ask(&socket, &question(file, resource, address)?)
        }
        asked => asked,
    };
    asked.map_err(|error| error.to_string())
}

fn by_drbds_names(resource: &str, peer: Option<IpAddr>) -> Request {
    Request::OutdateReplica { resource: resource.to_owned(), peer }
}

/// The same question by the names in the file.
fn question(file: Option<&Path>, resource: &str, address: Option<IpAddr>) -> Result<Request, String> {
    let loaded = config::load(file.unwrap_or(Path::new(CONFIG_FILE)), None).map_err(|e| e.render(false))?;
    let config = loaded.config;
    let (group, peer) = Others::with_drbd(&config.shared, config.this.id, resource, address)?;
    let node = config.shared.name_of(peer).to_string();
    Ok(Request::Outdate { group: group.to_string(), node })
}

fn ask_once(socket: &Path, request: &Request) -> Result<String, ClientError> {
    Client::connect(socket.to_owned())?.order(request)
}

/// Asks until there is an answer that counts.
fn ask(socket: &Path, request: &Request) -> Result<String, ClientError> {
    let begin = Instant::now();
    loop {
        let why = match ask_once(socket, request) {
            Ok(text) => return Ok(text),
            // The log has spoken, or this agent knows no such question.
            Err(error @ ClientError::Refused { kind: ErrorKind::Refused | ErrorKind::BadRequest, .. }) => {
                return Err(error);
            }
            Err(error) => error,
        };
        if begin.elapsed() >= LIMIT {
            return Err(why);
        }
        sleep(PAUSE);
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

    /// Asks agents that give these answers, one after the other, with a file that has mistakes. Returns what came of it, and what they
    /// were asked.
    fn asked(answers: Vec<Response>) -> (Result<String, String>, Vec<Request>) {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("baton.toml");
        fs::write(&file, format!("[this]\nrun_dir = {:?}\nname = [[\n", dir.path())).unwrap();
        let listener = UnixListener::bind(config::socket_in(dir.path())).unwrap();
        let (tell, questions) = channel();
        thread::spawn(move || {
            for answer in answers {
                let (mut stream, _) = listener.accept().unwrap();
                let mut line = String::new();
                BufReader::new(&stream).read_line(&mut line).unwrap();
                tell.send(serde_json::from_str(&line).unwrap()).unwrap();
                stream.write_all(&[serde_json::to_vec(&answer).unwrap(), b"\n".to_vec()].concat()).unwrap();
            }
        });
        let told = leave(Some(&file), None, "r0", None);
        (told, questions.try_iter().collect())
    }

    #[test]
    fn the_running_agent_is_asked_whatever_the_file_says_now() {
        let by_names = by_drbds_names("r0", None);
        let (told, questions) = asked(vec![Response::Done { message: "lb2 cannot have db".to_owned() }]);
        assert_eq!((told.as_deref(), &questions[..]), (Ok("lb2 cannot have db"), &[by_names.clone()][..]));

        let no = |kind| Response::Error { kind, message: "no".to_owned() };
        let (told, questions) = asked(vec![no(ErrorKind::NoQuorum), no(ErrorKind::Refused)]);
        assert_eq!((told, questions), (Err("no".to_owned()), vec![by_names.clone(), by_names]));

        let (told, _) = asked(vec![no(ErrorKind::BadRequest)]);
        assert!(told.unwrap_err().contains("baton.toml"), "an earlier agent is asked by the names in the file");
    }
}
