//! Brings up HAProxy by adopting a running instance, whoever started it, or by starting one.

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

use super::{
    Setup,
    cfg::Cfg,
    check,
    invocation::Invocation,
    loading::{LOAD_TIMEOUT, is_loading},
    preflight,
    response::Info,
    runtime::{Client, RuntimeError},
    unit,
};
use crate::common::save_state;
use baton_config::ManagedBy;
use baton_haproxy::worker::Worker;
use baton_host::{
    descriptors,
    process::{self, Identity, Process},
    realtime,
};

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long a new worker may take to respond once its configuration is loaded.
pub const WORKER_TIMEOUT: Duration = Duration::from_secs(10);
const SLOW_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The oldest release that supports map transactions and `idle-close-on-response`.
const RELEASE_MIN: (u32, u32) = (2, 4);
const LOG_TAIL_BYTES: usize = 8 << 10;
const PARSE_TIME_MAX: Duration = Duration::from_millis(250);

/// A running HAProxy instance.
#[derive(Clone, Debug)]
pub struct Running {
    /// The client of the stats socket.
    pub client: Client,
    /// The process that receives reload signals. This is the worker if there is no master.
    pub master: Arc<Process>,
    pub worker: Arc<Process>,
    /// The major and minor version.
    pub release: (u32, u32),
    pub cfg: Cfg,
    /// The systemd unit that runs the instance, if any.
    pub unit: Option<String>,
}

impl Running {
    /// Returns a client that accepts responses only from the current worker.
    pub fn api(&self) -> Worker {
        Worker { client: self.client.clone(), pid: self.worker.pid() }
    }

    /// Returns whether the worker has a master process, which a hitless reload requires.
    pub fn has_master(&self) -> bool {
        self.master.pid() != self.worker.pid()
    }

    /// Returns whether the stats socket accepts changes, as far as the configuration shows.
    pub fn accepts_changes(&self) -> bool {
        self.cfg.sockets.iter().all(|socket| socket.admin || socket.path().as_deref() != Some(self.client.path()))
    }

    /// Returns a copy with the stats socket that the files name now, if that is another one.
    pub fn with_moved_socket(&self, setup: &Setup) -> Option<Self> {
        let (_, client) = read(setup).ok()?;
        (client.path() != self.client.path()).then(|| Self { client, ..self.clone() })
    }

    /// Returns a copy with the worker that serves after a reload.
    pub fn with_worker(&self, setup: &Setup, worker: Process, release: (u32, u32)) -> Self {
        let client = self.client.clone();
        let master = Arc::clone(&self.master);
        let unit = self.unit.clone();
        let invocation = Invocation::of(&master, &setup.config);
        let cfg = read_cfg(&invocation.files()).unwrap_or_else(|_| self.cfg.clone());
        Self { client, master, worker: Arc::new(worker), release, cfg, unit }
    }
}

/// The record with which the next agent finds a running HAProxy.
#[derive(Debug, Serialize, Deserialize)]
struct Record {
    master: Identity,
    config: PathBuf,
    binary: PathBuf,
    /// An adopted HAProxy that dies is started again with the same files.
    #[serde(default)]
    invocation: Option<Invocation>,
}

/// Returns the path of the instance's record or output file in the run directory.
pub fn run_file(setup: &Setup, ending: &str) -> PathBuf {
    setup.run_dir.join(format!("{}.{ending}", setup.instance.replace('/', "-")))
}

/// Returns the path of HAProxy's output file.
pub fn log_file(setup: &Setup) -> PathBuf {
    run_file(setup, "log")
}

/// Returns the options of the running HAProxy together with its process, or those of the next start.
pub fn invocation(setup: &Setup) -> (Invocation, Option<Process>) {
    let master = recorded(setup).map(|(master, _)| master).or_else(|| match &setup.spec.managed {
        ManagedBy::Systemd(name) => unit::main_process(name).ok(),
        ManagedBy::Process => preflight::running_with_file(setup),
    });
    if let Some(running) = master.as_ref().and_then(|master| Invocation::of_process(master, &setup.config)) {
        return (running, master);
    }
    let earlier =
        read_record(setup).filter(|record| record.config == setup.config).and_then(|record| record.invocation);
    let mut next = earlier.unwrap_or_else(|| Invocation::of_file(&setup.config));
    let cfg = read_cfg(&next.files()).unwrap_or_default();
    if cfg.local_peer.is_none() && cfg.names_peer(&setup.node) {
        next.peer = Some(setup.node.clone());
    }
    (next, None)
}

/// The supervisor has real-time priority, and a large file must not keep HAProxy from its CPU.
fn read_cfg(files: &[PathBuf]) -> io::Result<Cfg> {
    realtime::share_cpu_for(PARSE_TIME_MAX, || Cfg::read(files))
}

fn read_record(setup: &Setup) -> Option<Record> {
    serde_json::from_slice(&fs::read(run_file(setup, "json")).ok()?).ok()
}

/// Reads the HAProxy configuration, and finds the stats socket.
pub fn read(setup: &Setup) -> Result<(Cfg, Client), String> {
    let file = &setup.config;
    let cfg = read_cfg(&invocation(setup).0.files())
        .map_err(|e| format!("cannot read the HAProxy configuration {}: {e}", file.display()))?;
    let socket = setup.spec.socket.clone().or_else(|| cfg.socket()).ok_or_else(|| {
        format!(
            "{} has no `stats socket` with a plain path in its `global` section; add \
             `stats socket /run/haproxy/admin.sock mode 600 level admin`, or set `socket`",
            file.display()
        )
    })?;
    Ok((cfg, Client::new(&socket)))
}

/// Adopts the running HAProxy. If there is none and `may_start` is set, starts one. Gives up when
/// `keep_waiting` returns false.
///
/// # Errors
/// Returns the reason why HAProxy is not running, which is its own message if it rejects its
/// configuration.
pub fn bring_up(setup: &Setup, may_start: bool, keep_waiting: &dyn Fn() -> bool) -> Result<Running, String> {
    let (cfg, client) = read(setup)?;
    let (recorded, replaced) = match recorded(setup) {
        Some((master, false)) => (None, Some(master)),
        found => (found.map(|(master, _)| master), None),
    };
    if let Some(master) = &replaced {
        // The old instance finishes its connections. Both can listen in the meantime
        // (SO_REUSEPORT).
        warn!(resource = setup.name, pid = master.pid(), "running HAProxy uses a different configuration file");
        stop_softly(setup, master);
    }
    let discovered =
        discover(setup, &client).filter(|master| replaced.as_ref().is_none_or(|old| old.pid() != master.pid()));
    let master = match (discovered.or(recorded), &setup.spec.managed) {
        (Some(master), _) => {
            info!(resource = setup.name, pid = master.pid(), "adopted the running HAProxy");
            save_record(setup, &master)
                .map_err(|e| format!("cannot write {}: {e}", run_file(setup, "json").display()))?;
            master
        }
        (None, ManagedBy::Systemd(unit)) => unit::main_process(unit)?,
        (None, ManagedBy::Process) if may_start => start(setup)?,
        (None, ManagedBy::Process) => return Err("systemd has not restarted the HAProxy unit".to_owned()),
    };
    let (worker, release) = wait_for_worker(setup, &client, &master, keep_waiting)?;
    let unit = unit::of(&master);
    Ok(Running { client, master: Arc::new(master), worker: Arc::new(worker), release, cfg, unit })
}

/// Returns the master of the HAProxy that responds on the stats socket, or the responding process
/// if it has no master.
pub fn discover(setup: &Setup, client: &Client) -> Option<Process> {
    let info = Info::parse(&client.query("show info").ok()?);
    let worker = Process::open(info.pid).ok().filter(|worker| !info.stopping && is_haproxy(setup, worker))?;
    let parent = worker.parent().and_then(Process::open).ok();
    Some(parent.filter(|parent| parent.name().ok() == worker.name().ok()).unwrap_or(worker))
}

/// Checks the process name, because an HAProxy in another PID namespace reports an ID that belongs
/// to a different process here.
pub fn is_haproxy(setup: &Setup, process: &Process) -> bool {
    let program = setup.spec.binary.file_name().unwrap_or_default().to_string_lossy();
    process.name().is_ok_and(|name| name.contains("haproxy") || program.starts_with(&name))
}

/// Adopts another HAProxy that has taken over the stats socket, as `haproxy -sf` does, and stops
/// the previous one softly.
pub fn successor(setup: &Setup, before: &Running) -> Option<Running> {
    let master = discover(setup, &before.client).filter(|master| master.pid() != before.master.pid())?;
    let (worker, release) = query_worker(&before.client, &master).ok()?;
    info!(resource = setup.name, pid = master.pid(), "adopted a replacement HAProxy process");
    if let Err(error) = save_record(setup, &master) {
        warn!(resource = setup.name, %error, "cannot record the adopted HAProxy");
    }
    stop_softly(setup, &before.master);
    Some(Running { unit: unit::of(&master), master: Arc::new(master), ..before.with_worker(setup, worker, release) })
}

pub fn stop_softly(setup: &Setup, master: &Process) {
    if let Err(error) = master.signal(Signal::USR1)
        && !master.has_exited()
    {
        warn!(resource = setup.name, %error, "cannot stop the previous HAProxy");
    }
}

/// Returns the HAProxy that an earlier agent recorded, if it is still running, and whether it can
/// be kept with the current settings.
fn recorded(setup: &Setup) -> Option<(Process, bool)> {
    let record = read_record(setup)?;
    let master = Process::find(&record.master).ok().filter(|master| master.pending_exit().is_none())?;
    let unchanged = record.config == setup.config && record.binary == setup.spec.binary;
    // Baton does not control the command line of a systemd unit.
    let keep = unchanged || unit::of(&master).is_some();
    Some((master, keep))
}

/// Creates or truncates a file that only its owner can read.
fn create_empty(file: &Path) -> io::Result<()> {
    fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(file).map(drop)
}

fn start(setup: &Setup) -> Result<Process, String> {
    check::check(setup)?;
    let log = log_file(setup);
    let prepared = fs::create_dir_all(&setup.run_dir).and_then(|()| create_empty(&log));
    prepared.map_err(|e| format!("cannot write {}: {e}", log.display()))?;
    let invocation = invocation(setup).0;
    let arguments = [vec!["-W".as_ref(), "-db".as_ref()], invocation.arguments()].concat();
    let binary = &setup.spec.binary;
    // Older versions of HAProxy grow their table on demand, and would stall when the clients arrive.
    let reserved = descriptors::reserve_for_children(u16::MAX)
        .inspect_err(|error| warn!(resource = setup.name, %error, "cannot reserve file descriptors for HAProxy"));
    let master =
        process::spawn(binary, &arguments, &log).map_err(|e| format!("cannot start {}: {e}", binary.display()))?;
    drop(reserved);

    if let Err(e) = save_record(setup, &master) {
        // An instance that the next agent cannot find would block its ports forever.
        let stopped = master.signal(Signal::TERM);
        return Err(format!(
            "cannot write {}: {e} (haproxy_stopped={})",
            run_file(setup, "json").display(),
            stopped.is_ok()
        ));
    }
    info!(resource = setup.name, pid = master.pid(), config = %setup.config.display(), "HAProxy started");
    Ok(master)
}

fn save_record(setup: &Setup, master: &Process) -> io::Result<()> {
    let record = Record {
        master: master.identity()?,
        config: setup.config.clone(),
        binary: setup.spec.binary.clone(),
        invocation: Invocation::of_process(master, &setup.config),
    };
    save_state(&run_file(setup, "json"), &record)
}

/// Waits until a worker of the master responds.
fn wait_for_worker(
    setup: &Setup,
    client: &Client,
    master: &Process,
    keep_waiting: &dyn Fn() -> bool,
) -> Result<(Process, (u32, u32)), String> {
    let began = Instant::now();
    loop {
        let why = match query_worker(client, master) {
            Ok(found) => return Ok(found),
            Err(why) => why,
        };
        if master.has_exited() {
            let status = master.describe_exit().unwrap_or_else(|| "exited".to_owned());
            return Err(match &setup.spec.managed {
                // Reading the journal would delay the failover.
                ManagedBy::Systemd(name) => format!("HAProxy {status}; see `journalctl -u {name}`"),
                ManagedBy::Process => {
                    format!("HAProxy {status}: {}", check::message(&log_tail(setup), "no reason given"))
                }
            });
        }
        let mut is_hopeless = false;
        if let Some(worker) = loaded_worker(master) {
            match client.query("show info") {
                Ok(answer) => return worker_of(&Info::parse(&answer), client, master),
                // The observer finds out whether it is hung, and its version once it responds.
                Err(error) if !error.is_closed() => return Ok((worker, RELEASE_MIN)),
                // A worker that waits for clients has opened all its sockets.
                Err(_) => is_hopeless = worker.activity().is_polling,
            }
        }
        if is_hopeless || began.elapsed() > LOAD_TIMEOUT || !keep_waiting() {
            return Err(format!("HAProxy (process {}) is running, but is not ready ({why})", master.pid()));
        }
        std::thread::sleep((began.elapsed() / 50).clamp(POLL_INTERVAL, SLOW_POLL_INTERVAL));
    }
}

/// Returns a master's workers, the oldest first. Processes from a `program` section are not workers.
pub fn workers(master: &Process) -> Vec<Process> {
    let name = master.name().ok();
    let children = master.children().unwrap_or_default().into_iter().flat_map(Process::open);
    let mut workers: Vec<Process> = children.filter(|child| child.name().ok() == name).collect();
    workers.sort_by_key(Process::started);
    workers
}

/// Returns the newest worker if it has had enough time to respond.
fn loaded_worker(master: &Process) -> Option<Process> {
    if master.age() < WORKER_TIMEOUT || is_loading(master) {
        return None;
    }
    workers(master).pop().filter(|worker| worker.age() >= WORKER_TIMEOUT)
}

/// Returns the worker that responds on the stats socket and its version, if it belongs to this
/// master.
pub fn query_worker(client: &Client, master: &Process) -> Result<(Process, (u32, u32)), String> {
    let answer = client.query("show info").map_err(RuntimeError::explain)?;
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

/// Returns the end of HAProxy's output.
pub fn log_tail(setup: &Setup) -> String {
    let bytes = fs::read(log_file(setup)).unwrap_or_default();
    let start = bytes.len().saturating_sub(LOG_TAIL_BYTES);
    String::from_utf8_lossy(bytes.get(start..).unwrap_or_default()).into_owned()
}

/// Truncates the output file once it exceeds `bytes_max`. HAProxy keeps appending to it.
pub fn truncate_log(log: &Path, bytes_max: u64) {
    if fs::metadata(log).is_ok_and(|m| m.len() > bytes_max)
        && let Err(error) = fs::OpenOptions::new().write(true).open(log).and_then(|f| f.set_len(0))
    {
        warn!(log = %log.display(), %error, "cannot truncate the HAProxy output file");
    }
}
