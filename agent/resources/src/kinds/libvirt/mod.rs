//! `kind = "libvirt"`: a QEMU guest. `virsh` starts and stops it, and the QEMU process shows
//! whether it is running.
//!
//! ```text
//! virsh start ─► libvirt ─► QEMU ─pidfd─► watch ─► HealthEvent::Died
//!                   └─ virsh event ─────────┘
//! ```
//!
//! QEMU is a child of neither the agent nor libvirt, so it outlives both.

pub mod config;
mod doctor;

mod definition;
mod domain;
mod events;
mod migration;
#[cfg(test)]
mod pending_migrations;
mod shutdown;
mod standby;
#[cfg(test)]
mod tests;
pub(crate) mod virsh;
mod watch;

use std::{io, sync::Arc, time::Duration};

use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};
use tracing::{info, warn};

use self::config::Guest;
use self::{
    domain::{CallerToken, Domain, GuestPresence, RunningGuest},
    standby::StandbyCheck,
    virsh::State,
};
use crate::{
    Capabilities, Context, Health, Isolate, Migratable, Notifier, Operation, Readiness, Resource, ResourceError,
    ResourceInfo, Standby, Timeouts, Work,
    output::OutputFile,
    process::{INNER_TIMEOUT_PERCENT, blocking, percent_of},
};
use baton_host::{
    process::{ExitReason, Process},
    tasks,
};
use baton_types::ids::{Epoch, VoterId};

/// The interval between checks of a guest that is changing state.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long libvirt may take to detect that a guest has exited.
const EXIT_DETECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// How long libvirt may take to report why a guest has exited.
const EXIT_REASON_TIMEOUT: Duration = Duration::from_secs(3);

/// A libvirt guest as a resource.
#[derive(Debug)]
pub struct Libvirt {
    label: String,
    domain: Arc<Domain>,
    notifier: Notifier,
    standby: StandbyCheck,
    watch: Option<JoinHandle<()>>,
    /// Whether the guest was live-migrated away, which leaves nothing to stop on this node.
    migrated: bool,
    /// Whether the guest may still be paused from a migration, because libvirt did not respond when
    /// it was to be resumed.
    may_be_paused: bool,
    /// The last logged warning about the guest's state.
    warned: Option<String>,
}

/// The exit status and output of a `virsh` process.
struct VirshOutcome {
    ended: Option<ExitReason>,
    log: OutputFile,
    /// The offset in the log at which the output of this process begins.
    from: u64,
}

impl VirshOutcome {
    /// Returns the last lines of output, or the exit status if there are none.
    fn failure_reason(&self) -> String {
        self.log.tail(self.from).unwrap_or_else(|| format!("virsh {}", self.ended.unwrap_or(ExitReason::Unknown)))
    }
}

impl Drop for Libvirt {
    fn drop(&mut self) {
        if let Some(watch) = &self.watch {
            watch.abort();
        }
    }
}

impl Libvirt {
    /// Creates the resource without contacting libvirt. Dropping it leaves the guest running.
    pub fn new(common: &ResourceInfo, spec: config::Libvirt, notifier: &Notifier) -> Self {
        Self {
            label: common.name(),
            standby: StandbyCheck::new(common.name(), &spec),
            domain: Arc::new(Domain::new(common.clone(), spec)),
            notifier: notifier.clone(),
            watch: None,
            migrated: false,
            may_be_paused: false,
            warned: None,
        }
    }

    async fn find(&self, operation: Operation) -> Result<GuestPresence, ResourceError> {
        let domain = Arc::clone(&self.domain);
        let found = blocking(move || domain.find()).await.and_then(|found| found);
        found.map_err(|e| {
            let remedy = "check that the run directory is writable";
            self.domain.refused(operation, "cannot inspect the guest's processes", &e, remedy)
        })
    }

    /// Spawns a long-running `virsh` process and waits for it. Cancellation does not kill the
    /// process.
    async fn call(
        &self,
        operation: Operation,
        begin: impl FnOnce(&Domain, &CallerToken) -> io::Result<Arc<Process>> + Send + 'static,
    ) -> Result<VirshOutcome, ResourceError> {
        let log = OutputFile::new(self.domain.common.file("log"));
        // The blocking thread continues if this future is dropped, and detects that through the
        // token.
        let token = Arc::new(());
        let begun = {
            let domain = Arc::clone(&self.domain);
            let log = log.clone();
            let wanted = Arc::downgrade(&token);
            // The current length of the log marks the start of this call's output.
            let begin = move || log.open().and_then(|(_, from)| Ok((begin(&domain, &wanted)?, from)));
            blocking(begin).await.and_then(|begun| begun)
        };
        drop(token);
        let spawn_error = |e: io::Error| self.domain.virsh_error(operation, &e);
        let (virsh, from) = begun.map_err(spawn_error)?;
        virsh.exited().await.map_err(spawn_error)?;
        Ok(VirshOutcome { ended: virsh.exit_status(), log, from })
    }

    fn state_file_error(&self, operation: Operation, error: &io::Error) -> ResourceError {
        self.domain.refused(operation, "cannot write the guest's state file", error, "check the run directory")
    }

    /// Stops reporting an exit of the guest as a failure.
    fn unwatch(&mut self) {
        if let Some(watch) = self.watch.take() {
            watch.abort();
        }
    }

    /// Starts reporting an exit of the guest as a failure. `restart` replaces a running watch,
    /// because the process may have changed.
    fn watch(&mut self, restart: bool) {
        if restart || self.watch.as_ref().is_none_or(JoinHandle::is_finished) {
            let watch = tasks::spawn(watch::watch(Arc::clone(&self.domain), self.notifier.clone()));
            if let Some(before) = self.watch.replace(watch) {
                before.abort();
            }
        }
    }

    async fn check_health(&mut self, operation: Operation) -> Result<Health, ResourceError> {
        let running = match self.find(operation).await? {
            GuestPresence::RunningGuest(running) => running,
            GuestPresence::Previous(running) => return Ok(Health::Failed(describe_previous(&running))),
            GuestPresence::Starting(_) => return Ok(Health::Failed("the guest is starting".to_owned())),
            GuestPresence::Absent => return Ok(Health::Stopped),
        };
        self.watch(false);
        let anomaly = match query_state(&running.guest, QUERY_TIMEOUT).await {
            Ok(State::Failed(state)) => return Ok(Health::Failed(describe_state(&state))),
            // Resume a guest that an aborted migration left paused. libvirt refuses this while a
            // migration is still in progress.
            Ok(State::Paused(state)) if (self.may_be_paused || state.contains("migrating")) && !running.untracked => {
                shutdown::run_virsh(self, &running.guest, "resume", QUERY_TIMEOUT).await;
                Some("the guest was left paused by an aborted migration".to_owned())
            }
            Ok(State::Running) => {
                self.may_be_paused = false;
                self.domain.record_returned(&running).map_err(|e| self.state_file_error(operation, &e))?;
                None
            }
            Ok(State::Paused(_) | State::Other(_)) => None,
            // QEMU may have exited just now.
            Ok(State::Off(_) | State::Unknown) if running.qemu.has_exited() => return Ok(Health::Stopped),
            Ok(State::Off(_) | State::Unknown) => {
                Some("libvirt reports the guest as stopped, but it is running".to_owned())
            }
            Err(e) => Some(format!("cannot get the guest's state from libvirt ({e})")),
        };
        if let Some(anomaly) = anomaly.as_ref().filter(|anomaly| self.warned.as_ref() != Some(anomaly)) {
            warn!(resource = self.label, reason = %anomaly, "unexpected guest state");
        }
        self.warned = anomaly;
        Ok(Health::Running)
    }

    async fn start_guest(&mut self, epoch: Epoch, arrived: bool) -> Result<(), ResourceError> {
        let domain = Arc::clone(&self.domain);
        let operation = Operation::Start;
        let name = domain.spec.guest.domain.clone();
        self.migrated = false;
        self.may_be_paused = false;
        let migrated_away = domain.migrated_away_in(epoch).map_err(|e| self.state_file_error(operation, &e))?;
        let aborted_migration = migration::abort_migration_job(self, operation).await?;
        match self.find(operation).await? {
            GuestPresence::RunningGuest(running) => {
                if migration::can_adopt(self, &running, arrived, aborted_migration).await {
                    let adopted = domain.adopt(&running).and_then(|()| domain.record_returned(&running));
                    adopted.map_err(|e| self.state_file_error(operation, &e))?;
                    info!(resource = self.label, pid = running.qemu.pid(), migrated = arrived, "adopted running guest");
                    self.watch(true);
                    return Ok(());
                }
                warn!(
                    resource = self.label,
                    "destroying a paused incoming guest because it may have resumed on the source node"
                );
                shutdown::stop_guest(self, operation).await?;
            }
            // The guest's memory is lost, as in a power failure.
            GuestPresence::Absent if arrived => {
                warn!(resource = self.label, "migrated guest is gone; booting it again")
            }
            GuestPresence::Previous(running) => {
                warn!(resource = self.label, reason = describe_previous(&running), "stopping the previous guest first");
                shutdown::stop_guest(self, operation).await?;
            }
            GuestPresence::Starting(_) => {
                warn!(resource = self.label, "cleaning up an aborted start before starting the guest");
                shutdown::stop_guest(self, operation).await?;
            }
            GuestPresence::Absent => {}
        }
        if migrated_away {
            let cause = "the guest was migrated outside Baton and may be running on another machine";
            let remedy = format!(
                "migrate it back, or stop it there and run `virsh start {name}` here; use `baton move` to move guests"
            );
            return Err(domain.failed(operation, cause, remedy));
        }
        if !virsh::installed() {
            return Err(domain.failed(
                operation,
                "/usr/bin/virsh not found",
                "install the libvirt client tools on this node",
            ));
        }
        if let Some(file) = domain.spec.definition.clone() {
            let checked = blocking(move || definition::name(&file)).await.map_err(|e| e.to_string()).and_then(|n| n);
            let problem =
                checked.map_or_else(Some, |other| (other != name).then(|| format!("the file defines \"{other}\"")));
            if let Some(problem) = problem {
                let remedy = format!("check that the file exists and contains `<name>{name}</name>`");
                return Err(domain.failed(operation, format!("invalid domain definition ({problem})"), remedy));
            }
        }
        self.standby.disable_autostart();
        // A guest that has just exited blocks the start until libvirt has cleaned up.
        let deadline = Instant::now() + percent_of(domain.common.timeouts.start, INNER_TIMEOUT_PERCENT);
        while let Ok(Some(state)) = shutdown::lingering_state(self, deadline, false).await {
            if Instant::now() > deadline {
                let remedy = "check the libvirtd log, and run `virsh destroy`";
                return Err(domain.failed(
                    operation,
                    format!("libvirt reports the guest as {state}, but it has no QEMU process"),
                    remedy,
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
        let start = self.call(operation, Domain::begin_start).await?;
        match self.find(operation).await? {
            GuestPresence::RunningGuest(running) => {
                domain.adopt(&running).map_err(|e| domain.virsh_error(operation, &e))?;
                info!(resource = self.label, pid = running.qemu.pid(), "guest started");
                self.watch(true);
                Ok(())
            }
            GuestPresence::Previous(_) | GuestPresence::Starting(_) | GuestPresence::Absent => {
                let cause = match start.ended {
                    Some(ExitReason::Code(0)) => "the guest exited immediately after starting".to_owned(),
                    _ => start.failure_reason(),
                };
                let file = start.log.path().display();
                let remedy = format!("see /var/log/libvirt/qemu/{name}.log and {file}");
                Err(domain.failed(operation, cause, remedy))
            }
        }
    }
}

async fn query_state(guest: &Guest, limit: Duration) -> io::Result<State> {
    let guest = guest.clone();
    blocking(move || virsh::query_state(&guest, limit)).await.and_then(|state| state)
}

/// Describes an abnormal state of a guest whose process is running.
fn describe_state(state: &str) -> String {
    format!("libvirt reports the guest as {state}")
}

/// Describes a running guest from an earlier configuration.
fn describe_previous(running: &RunningGuest) -> String {
    format!("the previously configured guest {} is still running", running.guest.domain)
}

impl Resource for Libvirt {
    fn name(&self) -> &str {
        &self.label
    }

    fn timeouts(&self) -> Timeouts {
        self.domain.common.timeouts
    }

    fn probe(&mut self) -> Work<'_, Health> {
        Work::pending(self.check_health(Operation::Probe))
    }

    fn start(&mut self, context: &Context) -> Work<'_, ()> {
        Work::pending(self.start_guest(context.epoch, context.migrated))
    }

    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(shutdown::stop_guest(self, Operation::Stop))
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        Work::pending(self.check_health(Operation::Monitor))
    }

    fn readiness(&mut self) -> Work<'_, Readiness> {
        // A restart of libvirt is no reason to move a running guest.
        Work::ok(match self.domain.known() {
            Some(running) if !running.qemu.has_exited() => Readiness::Ready,
            _ => self.standby.readiness(),
        })
    }

    fn monitor_interval(&self) -> Option<Duration> {
        self.domain.common.monitor_interval
    }
}

impl Capabilities for Libvirt {
    fn standby(&mut self) -> Option<&mut dyn Standby> {
        Some(self)
    }

    fn migratable(&mut self) -> Option<&mut dyn Migratable> {
        if self.domain.spec.migrate.is_some() { Some(self) } else { None }
    }

    fn isolation(&self) -> Option<Arc<dyn Isolate>> {
        Some(Arc::clone(&self.domain) as Arc<dyn Isolate>)
    }
}

impl Standby for Libvirt {
    fn start_standby(&mut self) -> Work<'_, ()> {
        // This runs in the background, so a hung libvirt blocks nothing.
        self.standby.disable_autostart();
        Work::ok(())
    }
}

impl Migratable for Libvirt {
    fn migrate(&mut self, to: VoterId) -> Work<'_, ()> {
        Work::pending(migration::migrate_to(self, to))
    }

    fn abort_migration(&mut self) -> Work<'_, Health> {
        Work::pending(migration::resume_after_abort(self))
    }
}
