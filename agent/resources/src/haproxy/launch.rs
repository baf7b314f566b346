//! Brings a HAProxy up: adopts the one that runs, whoever started it, or starts one.

use std::{
    fs, io,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use super::{Setup, answer::Info, cfg::Cfg, check, look::RELEASE_MIN, runtime::Client, unit};
use crate::common::save_state;
use baton_config::Managed;
use baton_host::process::{self, Identity, Process};

/// How long a HAProxy may take until it answers: it reads certificates and maps first.
pub const START_LIMIT: Duration = Duration::from_secs(10);
/// Between two questions whether it answers.
const ASK_AGAIN: Duration = Duration::from_millis(5);
/// Of HAProxy's output the last part is read.
const LOG_TAIL_BYTES: usize = 8 << 10;

/// A HAProxy that runs.
#[derive(Debug)]
pub struct Running {
    /// Its stats socket.
    pub client: Client,
    /// The process that a reload goes to; the worker itself when there is no master.
    pub master: Arc<Process>,
    /// The process that serves.
    pub worker: Arc<Process>,
    /// Its version.
    pub release: (u32, u32),
    /// What its configuration says.
    pub cfg: Cfg,
    /// The systemd unit that runs it.
    pub unit: Option<String>,
}

impl Running {
    /// Whether a master stands above the worker, which a hitless reload needs.
    pub fn has_master(&self) -> bool {
        self.master.pid() != self.worker.pid()
    }

    /// The same with the worker that serves since a reload.
    pub fn with_worker(&self, setup: &Setup, worker: Process, release: (u32, u32)) -> Self {
        let (client, master, unit) = (self.client.clone(), Arc::clone(&self.master), self.unit.clone());
        let cfg = Cfg::read(&setup.config).unwrap_or_else(|_| self.cfg.clone());
        Self { client, master, worker: Arc::new(worker), release, cfg, unit }
    }
}

/// What is remembered of a HAProxy that was started.
#[derive(Debug, Serialize, Deserialize)]
struct Record {
    master: Identity,
    config: PathBuf,
    binary: PathBuf,
}

/// Where its record and its output are.
fn place(setup: &Setup, ending: &str) -> PathBuf {
    setup.run_dir.join(format!("{}.{ending}", setup.name.replace('/', "-")))
}

/// HAProxy's output.
pub fn log_file(setup: &Setup) -> PathBuf {
    place(setup, "log")
}

/// The name that HAProxy is started with among its peers: the node's, where the configuration leaves the choice and has it.
pub fn peer_name<'a>(setup: &'a Setup, cfg: &Cfg) -> Option<&'a str> {
    (cfg.local_peer.is_none() && cfg.names_peer(&setup.node)).then_some(setup.node.as_str())
}

/// Reads the configuration, and finds the stats socket.
///
/// # Errors
/// In words.
pub fn read(setup: &Setup) -> Result<(Cfg, Client), String> {
    let file = &setup.config;
    let cfg = Cfg::read(file).map_err(|e| format!("cannot read the HAProxy configuration {}: {e}", file.display()))?;
    let socket = setup.spec.socket.clone().or_else(|| cfg.socket()).ok_or_else(|| {
        format!(
            "{} has no `stats socket` with a plain path in its `global` section; add \
             `stats socket /run/haproxy/admin.sock mode 600 level admin`, or set `socket`",
            file.display()
        )
    })?;
    Ok((cfg, Client::new(&socket)))
}

/// Adopts the HAProxy that runs. If there is none and `may_start`, starts one. Gives up when `ending` returns true.
///
/// # Errors
/// Why it does not run; HAProxy's own message if it refuses its configuration.
pub fn bring_up(setup: &Setup, may_start: bool, ending: &dyn Fn() -> bool) -> Result<Running, String> {
    let (cfg, client) = read(setup)?;
    let (recorded, replaced) = match recorded(setup) {
        Some((master, false)) => (None, Some(master)),
        found => (found.map(|(master, _)| master), None),
    };
    if let Some(master) = &replaced {
        // It finishes what it has; both may listen meanwhile (SO_REUSEPORT).
        warn!(resource = setup.name, pid = master.pid(), "running HAProxy uses a different configuration file");
        stop_softly(setup, master);
    }
    let answers =
        discover(setup, &client).filter(|master| replaced.as_ref().is_none_or(|old| old.pid() != master.pid()));
    let master = match (answers.or(recorded), &setup.spec.managed) {
        (Some(master), _) => {
            info!(resource = setup.name, pid = master.pid(), "adopted the running HAProxy");
            remember(setup, &master).map_err(|e| format!("cannot write {}: {e}", place(setup, "json").display()))?;
            master
        }
        (None, Managed::Systemd(unit)) => unit::main_process(unit)?,
        (None, Managed::Process) if may_start => start(setup, &cfg)?,
        (None, Managed::Process) => return Err("systemd has not restarted the HAProxy unit".to_owned()),
    };
    let (worker, release) = answering(setup, &client, &master, ending)?;
    let unit = unit::of(&master);
    Ok(Running { client, master: Arc::new(master), worker: Arc::new(worker), release, cfg, unit })
}

/// The master of the HAProxy that answers on the stats socket, or that process itself if it has no master.
pub fn discover(setup: &Setup, client: &Client) -> Option<Process> {
    let info = Info::parse(&client.ask("show info").ok()?);
    let worker = Process::open(info.pid).ok().filter(|worker| !info.stopping && is_haproxy(setup, worker))?;
    let parent = worker.parent().and_then(Process::open).ok();
    Some(parent.filter(|parent| parent.name().ok() == worker.name().ok()).unwrap_or(worker))
}

/// Checks the name, because a HAProxy in another PID namespace reports a number that means something else here.
pub fn is_haproxy(setup: &Setup, process: &Process) -> bool {
    let program = setup.spec.binary.file_name().unwrap_or_default().to_string_lossy();
    process.name().is_ok_and(|name| name.contains("haproxy") || program.starts_with(&name))
}

/// Another HAProxy that has taken over the stats socket, as `haproxy -sf` does. It is adopted, and the previous one is stopped softly.
pub fn successor(setup: &Setup, before: &Running) -> Option<Running> {
    let master = discover(setup, &before.client).filter(|master| master.pid() != before.master.pid())?;
    let (worker, release) = ask_worker(&before.client, &master).ok()?;
    info!(resource = setup.name, pid = master.pid(), "adopted a replacement HAProxy process");
    if let Err(error) = remember(setup, &master) {
        warn!(resource = setup.name, %error, "cannot record the adopted HAProxy");
    }
    stop_softly(setup, &before.master);
    Some(Running { unit: unit::of(&master), master: Arc::new(master), ..before.with_worker(setup, worker, release) })
}

fn stop_softly(setup: &Setup, master: &Process) {
    if let Err(error) = master.signal(Signal::USR1)
        && !master.ended()
    {
        warn!(resource = setup.name, %error, "cannot stop the previous HAProxy");
    }
}

/// The HAProxy that an earlier agent recorded, if it still runs, and whether Baton's settings for it are unchanged.
fn recorded(setup: &Setup) -> Option<(Process, bool)> {
    let record: Record = serde_json::from_slice(&fs::read(place(setup, "json")).ok()?).ok()?;
    let master = Process::find(&record.master).ok().filter(|master| master.ending().is_none())?;
    let unchanged = record.config == setup.config && record.binary == setup.spec.binary;
    // The command line of a unit is not Baton's to change.
    let keep = unchanged || unit::of(&master).is_some();
    Some((master, keep))
}

/// Makes a file that root alone reads, or empties it.
fn emptied(file: &Path) -> io::Result<()> {
    fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(file).map(drop)
}

fn start(setup: &Setup, cfg: &Cfg) -> Result<Process, String> {
    let peer = peer_name(setup, cfg);
    check::check(&setup.spec.binary, &setup.config, peer)?;
    let log = log_file(setup);
    let prepared = fs::create_dir_all(&setup.run_dir).and_then(|()| emptied(&log));
    prepared.map_err(|e| format!("cannot write {}: {e}", log.display()))?;
    let mut arguments: Vec<&std::ffi::OsStr> = ["-W", "-db", "-f"].map(AsRef::as_ref).to_vec();
    arguments.push(setup.config.as_ref());
    if let Some(peer) = peer {
        arguments.extend(["-L", peer].map(AsRef::<std::ffi::OsStr>::as_ref));
    }
    let binary = &setup.spec.binary;
    let master =
        process::spawn(binary, &arguments, &log).map_err(|e| format!("cannot start {}: {e}", binary.display()))?;
    if let Err(e) = remember(setup, &master) {
        // One that the next agent could not find would be in its way for ever.
        let stopped = master.signal(Signal::TERM);
        return Err(format!(
            "cannot write {}: {e} (haproxy_stopped={})",
            place(setup, "json").display(),
            stopped.is_ok()
        ));
    }
    info!(resource = setup.name, pid = master.pid(), config = %setup.config.display(), "HAProxy started");
    Ok(master)
}

fn remember(setup: &Setup, master: &Process) -> io::Result<()> {
    let record = Record { master: master.identity()?, config: setup.config.clone(), binary: setup.spec.binary.clone() };
    save_state(&place(setup, "json"), &record)
}

/// Waits until a worker of the master answers.
fn answering(
    setup: &Setup,
    client: &Client,
    master: &Process,
    ending: &dyn Fn() -> bool,
) -> Result<(Process, (u32, u32)), String> {
    let deadline = Instant::now() + START_LIMIT;
    loop {
        let why = match ask_worker(client, master) {
            Ok(found) => return Ok(found),
            Err(why) => why,
        };
        if master.ended() {
            let status = master.status().unwrap_or_else(|| "exited".to_owned());
            return Err(format!("HAProxy {status}: {}", check::message(&log_tail(setup), "no reason given")));
        }
        if Instant::now() > deadline || ending() {
            return Err(format!("HAProxy (process {}) was not ready within {START_LIMIT:?} ({why})", master.pid()));
        }
        std::thread::sleep(ASK_AGAIN);
    }
}

/// The worker that answers on the stats socket, if it is this master's.
///
/// # Errors
/// Why there is none, in words.
pub fn ask_worker(client: &Client, master: &Process) -> Result<(Process, (u32, u32)), String> {
    let answer = client.ask("show info").map_err(|e| format!("{e}; {}", e.remedy()))?;
    worker_of(&Info::parse(&answer), client, master)
}

fn worker_of(info: &Info, client: &Client, master: &Process) -> Result<(Process, (u32, u32)), String> {
    let worker = Process::open(info.pid).map_err(|e| format!("cannot watch HAProxy worker {}: {e}", info.pid))?;
    if worker.pid() != master.pid() && worker.parent().ok() != Some(master.pid()) {
        return Err(format!(
            "process {} responds on {}, but is not a worker of process {}",
            info.pid,
            client.path().display(),
            master.pid()
        ));
    }
    if info.stopping {
        return Err(format!("HAProxy worker {} is stopping", info.pid));
    }
    let release = info.release().unwrap_or((0, 0));
    if release < RELEASE_MIN {
        return Err(format!(
            "HAProxy version {:?} is not supported; {}.{} or later is required",
            info.version, RELEASE_MIN.0, RELEASE_MIN.1
        ));
    }
    Ok((worker, release))
}

/// The end of HAProxy's output.
pub fn log_tail(setup: &Setup) -> String {
    let bytes = fs::read(log_file(setup)).unwrap_or_default();
    let start = bytes.len().saturating_sub(LOG_TAIL_BYTES);
    String::from_utf8_lossy(bytes.get(start..).unwrap_or_default()).into_owned()
}

/// Empties the output when it has grown large; HAProxy appends to it.
pub fn bound_log(log: &Path, bytes_max: u64) {
    if fs::metadata(log).is_ok_and(|m| m.len() > bytes_max)
        && let Err(error) = fs::OpenOptions::new().write(true).open(log).and_then(|f| f.set_len(0))
    {
        warn!(log = %log.display(), %error, "cannot truncate the HAProxy output file");
    }
}
