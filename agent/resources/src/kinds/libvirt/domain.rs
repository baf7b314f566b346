//! Tracks the processes of one guest, and saves its state for the next agent.
//!
//! The files are named `RUN_DIR/GROUP@NAME.SUFFIX`:
//!
//! - `json`: the QEMU process.
//! - `start`: the `virsh` process of a start in progress.
//! - `move`: the `virsh` process of a migration in progress.
//! - `tenure`: whether the guest was migrated away outside Baton.

use std::{
    fs, io,
    path::Path,
    sync::{Arc, Mutex, Weak},
};

use serde::{Deserialize, Serialize};

use super::config::{self, Guest};
use super::virsh;
use crate::{
    Operation, ResourceError, ResourceInfo,
    common::save_state,
    isolation::{Isolate, unless_exited},
};
use baton_host::{
    lock,
    process::{Identity, Process, spawn},
};
use baton_netlink::guest_ports::GuestPorts;
use baton_types::ids::Epoch;

/// Lets a blocking thread detect cancellation. The token has no strong references once the caller's
/// future has been dropped.
pub type CallerToken = Weak<()>;

/// A guest, shared between the resource, its watch task and blocking threads.
#[derive(Debug)]
pub struct Domain {
    pub common: ResourceInfo,
    pub spec: config::Libvirt,
    known: Mutex<DomainState>,
}

#[derive(Debug, Default)]
struct DomainState {
    running: Option<Arc<RunningGuest>>,
    /// The `virsh` process of a start in progress.
    start: Option<Arc<Process>>,
    /// The `virsh` process of an outgoing migration.
    migration: Option<Arc<Process>>,
    /// The last tenure in which the guest was started on this node.
    tenure: Option<Tenure>,
}

/// One epoch in which this node owns the guest's group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Tenure {
    epoch: Epoch,
    /// Whether the guest was migrated to another machine outside Baton.
    left: bool,
}

/// A guest with a QEMU process, which may have exited since.
#[derive(Debug)]
pub struct RunningGuest {
    pub guest: Guest,
    pub qemu: Process,
    /// Whether the guest was found only by its command line. If such a guest is paused, it is an
    /// incoming migration, and may have resumed on the source node.
    pub untracked: bool,
}

/// The result of searching for a guest's processes.
#[derive(Debug)]
pub enum GuestPresence {
    RunningGuest(Arc<RunningGuest>),
    /// A different guest, from an earlier configuration, is running.
    Previous(Arc<RunningGuest>),
    /// libvirt has not responded to a start request yet.
    Starting(Arc<Process>),
    Absent,
}

#[derive(Serialize, Deserialize)]
struct Record {
    guest: Guest,
    qemu: Identity,
}

impl Domain {
    pub fn new(common: ResourceInfo, spec: config::Libvirt) -> Self {
        Self { common, spec, known: Mutex::default() }
    }

    /// Returns the last known guest, which may have exited.
    pub fn known(&self) -> Option<Arc<RunningGuest>> {
        lock(&self.known).running.clone()
    }

    /// Finds the guest by its processes. libvirt is not queried, because it may hang or may have
    /// lost track of a running guest.
    ///
    /// # Errors
    /// /proc cannot be read, or a state file cannot be removed.
    pub fn find(&self) -> io::Result<GuestPresence> {
        let mut known = lock(&self.known);
        if known.start.is_none() {
            known.start = read_identity(&self.common.file("start")).and_then(|i| Process::find(&i).ok()).map(Arc::new);
        }
        match &known.start {
            Some(start) if !start.has_exited() => return Ok(GuestPresence::Starting(Arc::clone(start))),
            Some(start) => {
                // Reap the child, so that no zombie remains.
                start.exit_status();
                known.start = None;
                remove(&self.common.file("start"))?;
            }
            None => {}
        }
        if let Some(running) = self.known_if_running(&mut known) {
            let found =
                if running.guest == self.spec.guest { GuestPresence::RunningGuest } else { GuestPresence::Previous };
            return Ok(found(running));
        }
        let Some(qemu) = qemu_of(&self.spec.guest.domain)? else { return Ok(GuestPresence::Absent) };
        let running = Arc::new(RunningGuest { guest: self.spec.guest.clone(), qemu, untracked: true });
        known.running = Some(Arc::clone(&running));
        Ok(GuestPresence::RunningGuest(running))
    }

    /// Returns the guest that this agent or a previous one recorded, if it is still running.
    fn known_if_running(&self, known: &mut DomainState) -> Option<Arc<RunningGuest>> {
        if known.running.is_none() {
            known.running = self.recorded().map(Arc::new);
        }
        known.running.as_ref().filter(|running| !running.qemu.has_exited()).cloned()
    }

    /// Returns the running guest, including one that libvirt is still starting. This is cheaper
    /// than [`Self::find`], because /proc is scanned only during a start.
    fn running_or_starting(&self) -> io::Result<Option<Arc<RunningGuest>>> {
        let mut known = lock(&self.known);
        if let Some(running) = self.known_if_running(&mut known) {
            return Ok(Some(running));
        }
        let started = if known.start.is_some() { qemu_of(&self.spec.guest.domain)? } else { None };
        Ok(started.map(|qemu| Arc::new(RunningGuest { guest: self.spec.guest.clone(), qemu, untracked: true })))
    }

    /// Records an untracked guest as this node's, for this agent and the next.
    ///
    /// # Errors
    /// The process has exited, or the state file cannot be written.
    pub fn adopt(&self, running: &RunningGuest) -> io::Result<()> {
        if !running.untracked {
            return Ok(());
        }
        let identity = running.qemu.identity()?;
        let qemu = Process::find(&identity)?;
        let record = Record { guest: running.guest.clone(), qemu: identity };
        save_state(&self.common.file("json"), &record)?;
        lock(&self.known).running = Some(Arc::new(RunningGuest { guest: record.guest, qemu, untracked: false }));
        Ok(())
    }

    /// Spawns the `virsh` process that starts the guest.
    ///
    /// That process is not killed on a timeout. libvirt would continue regardless, and could start
    /// the guest after it had been reported as stopped.
    ///
    /// # Errors
    /// Fails if `virsh` cannot be spawned or recorded, or with `Interrupted` if the caller has
    /// cancelled.
    pub fn begin_start(&self, caller: &CallerToken) -> io::Result<Arc<Process>> {
        let mut known = lock(&self.known);
        let start = self.spawn_virsh(&virsh::start(&self.spec), "start", caller)?;
        known.start = Some(Arc::clone(&start));
        Ok(start)
    }

    /// Spawns the `virsh` process that migrates the guest, with the given command line.
    ///
    /// # Errors
    /// As [`Self::begin_start`].
    pub fn begin_migration(&self, argv: &[String], caller: &CallerToken) -> io::Result<Arc<Process>> {
        let mut known = lock(&self.known);
        let migration = self.spawn_virsh(argv, "move", caller)?;
        known.migration = Some(Arc::clone(&migration));
        Ok(migration)
    }

    /// Returns the `virsh` process of the current or just finished migration. This includes one
    /// that a previous agent spawned, if it is still running.
    pub fn migration_process(&self) -> Option<Arc<Process>> {
        let mut known = lock(&self.known);
        if known.migration.is_none() {
            known.migration =
                read_identity(&self.common.file("move")).and_then(|i| Process::find(&i).ok()).map(Arc::new);
        }
        known.migration.clone()
    }

    /// Forgets the migration process.
    ///
    /// # Errors
    /// The state file cannot be removed.
    pub fn clear_migration(&self) -> io::Result<()> {
        lock(&self.known).migration = None;
        remove(&self.common.file("move"))
    }

    /// Spawns a `virsh` process that outlives the agent, and records it for the next agent.
    ///
    /// The caller holds the lock, so a concurrent [`Self::find`] either sees the process, or ran
    /// after a cancellation that prevents the spawn.
    fn spawn_virsh(&self, argv: &[String], file: &str, caller: &CallerToken) -> io::Result<Arc<Process>> {
        if caller.strong_count() == 0 {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let (program, arguments) = argv.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let process = spawn(Path::new(program), arguments, &self.common.file("log"))?;
        // A process that has already exited needs no record.
        if let Ok(identity) = process.identity() {
            save_state(&self.common.file(file), &identity)?;
        }
        Ok(Arc::new(process))
    }

    /// Returns the guest that a previous agent recorded, if it is still running.
    fn recorded(&self) -> Option<RunningGuest> {
        let record: Record = serde_json::from_slice(&fs::read(self.common.file("json")).ok()?).ok()?;
        Some(RunningGuest { qemu: Process::find(&record.qemu).ok()?, guest: record.guest, untracked: false })
    }

    /// Forgets the guest after its process has exited.
    ///
    /// # Errors
    /// The state file cannot be removed.
    pub fn forget(&self) -> io::Result<()> {
        lock(&self.known).running = None;
        remove(&self.common.file("json"))
    }

    /// Returns whether the guest was migrated away outside Baton in this epoch. A new epoch begins
    /// a new tenure.
    ///
    /// # Errors
    /// The state file cannot be written.
    pub fn migrated_away_in(&self, epoch: Epoch) -> io::Result<bool> {
        let mut known = lock(&self.known);
        if let Some(tenure) = self.tenure(&mut known).filter(|tenure| tenure.epoch == epoch) {
            return Ok(tenure.left);
        }
        self.save_tenure(&mut known, Tenure { epoch, left: false })?;
        Ok(false)
    }

    /// Records that the guest was migrated away outside Baton.
    ///
    /// # Errors
    /// The state file cannot be written.
    pub fn record_migrated_away(&self) -> io::Result<()> {
        let mut known = lock(&self.known);
        // Without a tenure, the guest was never started on this node.
        let Some(tenure) = self.tenure(&mut known) else { return Ok(()) };
        self.save_tenure(&mut known, Tenure { left: true, ..tenure })
    }

    /// Records that a guest that had been migrated away is running on this node again.
    ///
    /// # Errors
    /// The state file cannot be written.
    pub fn record_returned(&self, running: &RunningGuest) -> io::Result<()> {
        let mut known = lock(&self.known);
        // A process that has exited may be the one that migrated away.
        let Some(tenure) = self.tenure(&mut known).filter(|t| t.left && !running.qemu.has_exited()) else {
            return Ok(());
        };
        self.save_tenure(&mut known, Tenure { left: false, ..tenure })
    }

    /// Returns the current tenure, which may have been recorded by a previous agent.
    fn tenure(&self, known: &mut DomainState) -> Option<Tenure> {
        if known.tenure.is_none() {
            known.tenure =
                fs::read(self.common.file("tenure")).ok().and_then(|text| serde_json::from_slice(&text).ok());
        }
        known.tenure
    }

    fn save_tenure(&self, known: &mut DomainState, tenure: Tenure) -> io::Result<()> {
        known.tenure = Some(tenure);
        save_state(&self.common.file("tenure"), &tenure)
    }

    /// Builds the error for a failed operation.
    pub fn failed(&self, operation: Operation, cause: impl Into<String>, remedy: impl Into<String>) -> ResourceError {
        self.common.failed(operation, self.object(), cause, remedy)
    }

    /// Builds the error for an operation that failed with an I/O error.
    pub fn refused(&self, operation: Operation, what: &str, error: &io::Error, remedy: &str) -> ResourceError {
        self.common.io_error(operation, self.object(), what, error, remedy)
    }

    /// Builds the error for a failure to run `virsh`.
    pub fn virsh_error(&self, operation: Operation, error: &io::Error) -> ResourceError {
        self.refused(operation, "cannot run virsh", error, "check /usr/bin/virsh")
    }

    fn object(&self) -> String {
        format!("guest {}", self.spec.guest.domain)
    }
}

impl Isolate for Domain {
    fn object(&self) -> String {
        self.object()
    }

    fn interfaces(&self, ends: &mut GuestPorts) -> io::Result<Vec<u32>> {
        let Some(running) = self.running_or_starting()? else { return Ok(Vec::new()) };
        let found = ends.of_qemu(running.qemu.pid());
        unless_exited(found, running.qemu.has_exited())
    }
}

fn read_identity(file: &Path) -> Option<Identity> {
    serde_json::from_slice(&fs::read(file).ok()?).ok()
}

fn remove(file: &Path) -> io::Result<()> {
    match fs::remove_file(file) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

/// Finds the QEMU process of a guest by its command line: `-name guest=web1,debug-threads=on`.
fn qemu_of(domain: &str) -> io::Result<Option<Process>> {
    // Guests inside containers are visible in /proc too, and must be ignored.
    let pid_namespace = fs::read_link("/proc/self/ns/pid")?;
    for entry in fs::read_dir("/proc")? {
        let Some(pid) = entry?.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else { continue };
        let dir = Path::new("/proc").join(pid.to_string());
        // The process may have exited.
        let Ok(line) = fs::read(dir.join("cmdline")) else { continue };
        if !cmdline_names_guest(&line, domain)
            || !fs::read_link(dir.join("ns/pid")).is_ok_and(|theirs| theirs == pid_namespace)
        {
            continue;
        }
        match Process::open(pid) {
            Ok(qemu) => return Ok(Some(qemu)),
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            Err(e) => return Err(e),
        }
    }
    Ok(None)
}

fn cmdline_names_guest(line: &[u8], domain: &str) -> bool {
    let mut argv = line.split(|byte| *byte == 0);
    let guest = argv.find(|arg| *arg == b"-name").and_then(|_| argv.next()?.strip_prefix(b"guest="));
    guest.is_some_and(|rest| rest.split(|byte| *byte == b',').next() == Some(domain.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::cmdline_names_guest;

    #[test]
    fn cmdline_must_match_the_full_guest_name() {
        let line = b"/usr/bin/qemu-system-x86_64\0-name\0guest=web1,debug-threads=on\0-S\0";
        assert!(cmdline_names_guest(line, "web1"));
        assert!(
            !cmdline_names_guest(line, "web")
                && !cmdline_names_guest(line, "web11")
                && !cmdline_names_guest(b"vi\0web1\0", "web1")
                && !cmdline_names_guest(b"", "web1")
        );
    }
}
