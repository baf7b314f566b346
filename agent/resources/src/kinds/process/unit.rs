//! The state of one supervised process, and the steps that find, spawn and kill it. The steps
//! block, and a lock serializes them.

use std::{
    io,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use tracing::{info, warn};

use super::config;
use super::{
    cgroup::{self, Limits, Mounts},
    ready::NotifySocket,
    record::{Record, settings},
    scope::{Scope, describe_processes},
};
use crate::{ResourceInfo, command_runner::account_environment, output::OutputFile};
use baton_host::{
    lock,
    process::{Account, ExitReason, Launch, Process, launch},
};

/// A supervised process, shared between the resource, its watch task and blocking threads.
#[derive(Debug)]
pub struct Unit {
    pub common: ResourceInfo,
    pub spec: config::Process,
    pub output: OutputFile,
    /// The number of stops so far. A cancelled start that runs late sees a different value and does
    /// nothing.
    pub stops: AtomicU64,
    mounts: Mounts,
    known: Mutex<Option<Arc<RunningProcess>>>,
}

/// A process that was started or adopted.
#[derive(Debug)]
pub struct RunningProcess {
    pub main: Process,
    pub record: Record,
    phase: Mutex<Phase>,
    /// The offset in the log at which the output of this process begins.
    pub output_from: u64,
}

/// The lifecycle phase of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The process is not ready yet.
    Starting,
    /// The process is ready, and an exit is a failure.
    Started,
    /// The stop signal has been sent.
    Stopping,
    /// The process has exited with this status.
    Ended(String),
}

/// The result of searching for the resource's processes.
#[derive(Debug)]
pub enum ProcessPresence {
    /// The process is running with the current settings. The flag is set if it has become ready.
    RunningProcess(Arc<RunningProcess>, bool),
    /// A description of processes that must be killed before a start.
    Leftovers(String),
    Absent,
}

/// The process, whether it has become ready, and the notification socket with the UID that may send
/// to it.
pub type Spawned = (Arc<RunningProcess>, bool, Option<(NotifySocket, Option<u32>)>);

/// The reason why a process was not spawned.
#[derive(Debug)]
pub enum SpawnError {
    /// A description of processes that must be killed first.
    Leftovers(String),
    /// The resource was stopped in the meantime.
    Cancelled,
    /// A system call failed for the named object.
    Failed(String, io::Error),
}

impl RunningProcess {
    pub fn phase(&self) -> Phase {
        self.lock().clone()
    }

    /// Sets the phase, unless the process has exited. Returns the previous phase.
    pub fn set_phase(&self, phase: Phase) -> Phase {
        let mut now = self.lock();
        if matches!(*now, Phase::Ended(_)) { now.clone() } else { std::mem::replace(&mut *now, phase) }
    }

    /// Describes the exit status.
    pub fn describe_exit(&self) -> String {
        match self.main.exit_status().unwrap_or(ExitReason::Unknown) {
            ExitReason::Unknown => "exited with an unknown status (started by an earlier agent)".to_owned(),
            ExitReason::Signal(libc::SIGKILL) if cgroup::had_oom_kill(&self.record.folders) => {
                "killed by signal 9 (out of memory)".to_owned()
            }
            ended => ended.to_string(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Phase> {
        lock(&self.phase)
    }
}

impl Unit {
    pub fn new(common: ResourceInfo, spec: config::Process, mounts: Mounts) -> Self {
        let output = OutputFile::new(spec.log.clone().unwrap_or_else(|| common.file("log")));
        Self { common, spec, output, stops: AtomicU64::new(0), mounts, known: Mutex::new(None) }
    }

    /// Returns the last known process, which may have exited.
    pub fn known(&self) -> Option<Arc<RunningProcess>> {
        self.lock().clone()
    }

    /// Finds the process, including one that a previous agent started.
    ///
    /// # Errors
    /// The cgroup or /proc cannot be read.
    pub fn find(&self) -> io::Result<ProcessPresence> {
        self.find_locked(&mut self.lock())
    }

    fn find_locked(&self, known: &mut Option<Arc<RunningProcess>>) -> io::Result<ProcessPresence> {
        if let Some(running) = known.as_ref()
            && !running.main.has_exited()
        {
            return Ok(match running.phase() {
                // A cancelled stop has already signaled the process, and the effect is not known
                // yet.
                Phase::Stopping => ProcessPresence::Leftovers(format!("process {} is stopping", running.main.pid())),
                phase => ProcessPresence::RunningProcess(Arc::clone(running), phase == Phase::Started),
            });
        }
        let record = match known {
            Some(ended) => Some(ended.record.clone()),
            None => Record::read(&self.common.file("json")),
        };
        if known.is_none()
            && let Some(record) = &record
            && let Ok(main) = Process::find(&record.main)
        {
            if record.settings != settings(&self.spec) {
                let pid = main.pid();
                return Ok(ProcessPresence::Leftovers(format!("process {pid} is running with outdated settings")));
            }
            if !record.ready && matches!(self.spec.ready, Some(config::Ready::Notify)) {
                let pid = main.pid();
                return Ok(ProcessPresence::Leftovers(format!(
                    "process {pid} was started by an earlier agent and never became ready"
                )));
            }
            info!(resource = self.common.name(), pid = main.pid(), "adopted running process");
            let phase = if record.ready { Phase::Started } else { Phase::Starting };
            let ready = record.ready;
            let output_from = std::fs::metadata(self.output.path()).map_or(0, |m| m.len());
            let running = RunningProcess { main, record: record.clone(), phase: Mutex::new(phase), output_from };
            let running = known.insert(Arc::new(running));
            return Ok(ProcessPresence::RunningProcess(Arc::clone(running), ready));
        }
        let remaining = self.scope(record.as_ref())?.map_or_else(|| Ok(Vec::new()), |scope| scope.members())?;
        Ok(if remaining.is_empty() {
            ProcessPresence::Absent
        } else {
            ProcessPresence::Leftovers(format!(
                "the main process exited, but {} is still running",
                describe_processes(&remaining)
            ))
        })
    }

    /// Returns the scope of the resource's processes. Without a record, the cgroup may still
    /// contain a process whose agent was killed before it wrote one.
    fn scope(&self, record: Option<&Record>) -> io::Result<Option<Scope>> {
        match record {
            Some(record) => Ok(Some(record.scope())),
            None => Ok(self.mounts.existing(&self.common.file_stem()).map(Scope::Cgroup)),
        }
    }

    /// Spawns the process, or adopts it if it is already running.
    ///
    /// # Errors
    /// Leftover processes exist, the resource was stopped, or a system call failed.
    pub fn spawn_or_adopt(&self, stops: u64) -> Result<Spawned, SpawnError> {
        let failed = |what: &str| {
            let what = what.to_owned();
            move |e| SpawnError::Failed(what, e)
        };
        let mut known = self.lock();
        if self.stops.load(SeqCst) != stops {
            return Err(SpawnError::Cancelled);
        }
        match self.find_locked(&mut known).map_err(failed("process list"))? {
            ProcessPresence::RunningProcess(running, ready) => return Ok((running, ready, None)),
            ProcessPresence::Leftovers(what) => return Err(SpawnError::Leftovers(what)),
            ProcessPresence::Absent => *known = None,
        }
        let spec = &self.spec;
        let name = self.common.file_stem();
        let account = spec.user.as_ref().map(|user| Account::find(user, spec.group.as_deref())).transpose();
        let account = account.map_err(failed("user lookup"))?;
        let limits = Limits { memory: spec.memory, pids: spec.pids };
        let created = self.mounts.create(&name, limits).map_err(|(what, e)| SpawnError::Failed(what, e))?;
        if created.tracking.is_none() {
            warn!(
                resource = self.common.name(),
                "cannot create a cgroup; child processes that leave the session will not be tracked"
            );
        }
        let entries = cgroup::open_entries(&created.dirs).map_err(failed("cgroup"))?;
        let notified = match spec.ready {
            Some(config::Ready::Notify) => Some(NotifySocket::new().map_err(failed("NOTIFY_SOCKET"))?),
            Some(config::Ready::Tcp(_) | config::Ready::Command(_)) | None => None,
        };
        let mut environment = self.environment(account.as_ref());
        environment.extend(notified.iter().map(|n| ("NOTIFY_SOCKET".to_owned(), n.address.clone())));
        let log = self.output.path().display().to_string();
        let (output, output_from) = self.output.open().map_err(failed(&log))?;
        let main = launch(Launch {
            argv: &spec.command,
            environment: &environment,
            directory: &spec.directory,
            account: account.as_ref(),
            session: true,
            cgroups: &entries,
            output,
        })
        .map_err(failed(spec.command.first().map_or("", String::as_str)))?;
        let settings = settings(spec);
        let file = self.common.file("json");
        let record = main.identity().map(|main| Record {
            main,
            holder: created.tracking,
            folders: created.dirs,
            settings,
            ready: false,
        });
        let record = match record.and_then(|record| record.write(&file).map(|()| record)) {
            Ok(record) => record,
            Err(e) => {
                // Without a record, the next agent could start a second instance.
                drop(main.signal_group(rustix::process::Signal::KILL));
                main.terminate(Duration::from_secs(1));
                return Err(SpawnError::Failed(file.display().to_string(), e));
            }
        };
        info!(resource = self.common.name(), pid = main.pid(), command = spec.command.first(), "process started");
        let running = Arc::new(RunningProcess { main, record, phase: Mutex::new(Phase::Starting), output_from });
        *known = Some(Arc::clone(&running));
        Ok((running, false, notified.map(|n| (n, account.map(|a| a.uid)))))
    }

    /// Returns the environment of the process, except for `PATH`.
    pub fn environment(&self, account: Option<&Account>) -> Vec<(String, String)> {
        let mut environment: Vec<(String, String)> = account.into_iter().flat_map(account_environment).collect();
        let common = &self.common;
        for (name, value) in [
            ("BATON_GROUP", common.group.to_string()),
            ("BATON_RESOURCE", common.name.clone()),
            ("BATON_NODE", common.node.clone()),
        ] {
            environment.push((name.to_owned(), value));
        }
        environment.extend(self.spec.environment.iter().map(|(name, value)| (name.clone(), value.clone())));
        environment
    }

    /// Records that the process has become ready.
    ///
    /// # Errors
    /// The state file cannot be written.
    pub fn record_ready(&self, running: &RunningProcess) -> io::Result<()> {
        let _known = self.lock();
        Record { ready: true, ..running.record.clone() }.write(&self.common.file("json"))
    }

    /// Kills all remaining processes, and removes the cgroups and the state file.
    ///
    /// # Errors
    /// As [`Scope::kill_and_wait`].
    pub fn kill_and_forget(&self, limit: Duration) -> io::Result<()> {
        let mut known = self.lock();
        let file = self.common.file("json");
        let record = known.as_ref().map(|r| r.record.clone()).or_else(|| Record::read(&file));
        // No process survives from an earlier boot, and its PIDs now belong to others.
        if let Some(scope) = self.scope(record.as_ref())? {
            scope.kill_and_wait(limit)?;
            if let Scope::Cgroup(dir) = &scope {
                cgroup::remove(dir);
            }
        }
        // A process may have entered the cgroup before its record was written, so check it even if
        // the record names another or none.
        if let Some(dir) = self.mounts.existing(&self.common.file_stem()) {
            Scope::Cgroup(dir.clone()).kill_and_wait(limit)?;
            cgroup::remove(&dir);
        }
        for dir in record.iter().flat_map(|r| &r.folders) {
            cgroup::remove(dir);
        }
        if let Some(running) = known.take() {
            // Reap the process, which would stay a zombie if no task is watching it.
            running.main.exit_status();
        }
        match std::fs::remove_file(&file) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
            _ => Ok(()),
        }
    }

    /// Returns the main process, if it is running.
    ///
    /// # Errors
    /// Currently never fails.
    pub fn process_to_stop(&self) -> io::Result<Option<Arc<RunningProcess>>> {
        let mut known = self.lock();
        if let Some(running) = known.as_ref().filter(|r| !r.main.has_exited()) {
            return Ok(Some(Arc::clone(running)));
        }
        if known.is_none()
            && let Some(record) = Record::read(&self.common.file("json"))
            && let Ok(main) = Process::find(&record.main)
        {
            let running = RunningProcess { main, record, phase: Mutex::new(Phase::Stopping), output_from: 0 };
            return Ok(Some(Arc::clone(known.insert(Arc::new(running)))));
        }
        Ok(None)
    }

    fn lock(&self) -> MutexGuard<'_, Option<Arc<RunningProcess>>> {
        lock(&self.known)
    }
}
