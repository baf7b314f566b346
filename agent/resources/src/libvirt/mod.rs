//! `kind = "libvirt"`: a guest of QEMU. `virsh` starts and stops it; that it runs, and that it ends, is told by its process.
//!
//! ```text
//! virsh start ─► libvirt ─► QEMU ─pidfd─► watch ─► What::Died
//!                   └─ virsh event ─────────┘
//! ```
//! QEMU is a child of neither the agent nor libvirt, so it outlives both.

// Compiled in baton-config, whose list of kinds names it; rustfmt needs this line.
#[cfg(rustfmt)]
mod config;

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

pub use self::{
    definition::check_here,
    migration::{name_there, targets},
};
use self::{
    domain::{Domain, Found, Running, Wanted},
    standby::Standby,
    virsh::State,
};
use super::{
    Build, Common, Context, Health, Isolate, Notifier, Operation, Readiness, Resource, ResourceError, Timeouts, Work,
    output::Output,
    process::{OWN_PART, blocking, part},
};
use baton_cluster::ids::{Epoch, VoterId};
use baton_config::kinds::{self, Guest};
use baton_host::process::{Ended, Process};

/// Between two looks at what is on its way.
const LOOK_AGAIN: Duration = Duration::from_millis(50);
/// How long libvirt may take to answer a question.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);
/// How long it may take to notice that a guest has ended.
const NOTICE_LIMIT: Duration = Duration::from_secs(1);
/// How long it may take until it is known why.
const LAST_WORDS_LIMIT: Duration = Duration::from_secs(3);

/// A guest.
#[derive(Debug)]
pub struct Libvirt {
    label: String,
    domain: Arc<Domain>,
    notifier: Notifier,
    standby: Standby,
    watch: Option<JoinHandle<()>>,
    /// It has gone to another machine as it ran, and nothing of it is left here.
    gone: bool,
    /// It may stand still since a migration: libvirt did not answer when it was to go on.
    held: bool,
    /// What was said last of a libvirt that does not know how the guest is.
    warned: Option<String>,
}

/// How a `virsh` ended.
struct Called {
    ended: Option<Ended>,
    log: Output,
    /// Where in the log its words begin.
    from: u64,
}

impl Called {
    /// What it said; else how it ended.
    fn why(&self) -> String {
        self.log.tail(self.from).unwrap_or_else(|| format!("virsh {}", self.ended.unwrap_or(Ended::Unknown)))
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
    /// Nothing is asked yet. When this is dropped, the guest runs on.
    pub fn new(common: &Common, spec: kinds::Libvirt, notifier: &Notifier) -> Self {
        Self {
            label: common.name(),
            standby: Standby::new(common.name(), &spec),
            domain: Arc::new(Domain::new(common.clone(), spec)),
            notifier: notifier.clone(),
            watch: None,
            gone: false,
            held: false,
            warned: None,
        }
    }

    async fn find(&self, operation: Operation) -> Result<Found, ResourceError> {
        let domain = Arc::clone(&self.domain);
        let found = blocking(move || domain.find()).await.and_then(|found| found);
        found.map_err(|e| {
            let remedy = "check that the run directory is writable";
            self.domain.refused(operation, "cannot inspect the guest's processes", &e, remedy)
        })
    }

    /// Has libvirt do what may take long, by a `virsh` that is not killed, and waits for it.
    async fn call(
        &self,
        operation: Operation,
        begin: impl FnOnce(&Domain, &Wanted) -> io::Result<Arc<Process>> + Send + 'static,
    ) -> Result<Called, ResourceError> {
        let log = Output::new(self.domain.common.file("log"));
        // The thread goes on when this future is dropped, which ends the want.
        let want = Arc::new(());
        let begun = {
            let (domain, log, wanted) = (Arc::clone(&self.domain), log.clone(), Arc::downgrade(&want));
            // How long the log is already: what comes after that is of this call.
            let begin = move || log.open().and_then(|(_, from)| Ok((begin(&domain, &wanted)?, from)));
            blocking(begin).await.and_then(|begun| begun)
        };
        drop(want);
        let unable = |e: io::Error| self.domain.unable(operation, &e);
        let (virsh, from) = begun.map_err(unable)?;
        virsh.gone().await.map_err(unable)?;
        Ok(Called { ended: virsh.outcome(), log, from })
    }

    fn unremembered(&self, operation: Operation, error: &io::Error) -> ResourceError {
        self.domain.refused(operation, "cannot write the guest's state file", error, "check the run directory")
    }

    /// Its end is no news from now on.
    fn unwatch(&mut self) {
        if let Some(watch) = self.watch.take() {
            watch.abort();
        }
    }

    /// Its end is news from now on. `anew`: it may be another one than the one that is watched.
    fn watch(&mut self, anew: bool) {
        if anew || self.watch.as_ref().is_none_or(JoinHandle::is_finished) {
            let watch = tokio::spawn(Arc::clone(&self.domain).watch(self.notifier.clone()));
            if let Some(before) = self.watch.replace(watch) {
                before.abort();
            }
        }
    }

    async fn look(&mut self, operation: Operation) -> Result<Health, ResourceError> {
        let running = match self.find(operation).await? {
            Found::Running(running) => running,
            Found::Former(running) => return Ok(Health::Failed(former(&running))),
            Found::Starting(_) => return Ok(Health::Failed("the guest is starting".to_owned())),
            Found::Nothing => return Ok(Health::Stopped),
        };
        self.watch(false);
        let doubt = match ask(&running.guest, ANSWER_LIMIT).await {
            Ok(State::Failed(state)) => return Ok(Health::Failed(called(&state))),
            // What a migration that was given up has held. While one is under way, libvirt does not let it go on.
            Ok(State::Paused(state)) if (self.held || state.contains("migrating")) && !running.stray => {
                self.order(&running.guest, "resume", ANSWER_LIMIT).await;
                Some("the guest was left paused by an aborted migration".to_owned())
            }
            Ok(State::Running) => {
                self.held = false;
                self.domain.is_back(&running).map_err(|e| self.unremembered(operation, &e))?;
                None
            }
            Ok(State::Paused(_) | State::Other(_)) => None,
            // It may have ended just now.
            Ok(State::Off(_) | State::Unknown) if running.qemu.ended() => return Ok(Health::Stopped),
            Ok(State::Off(_) | State::Unknown) => {
                Some("libvirt reports the guest as stopped, but it is running".to_owned())
            }
            Err(e) => Some(format!("cannot get the guest's state from libvirt ({e})")),
        };
        if let Some(doubt) = doubt.as_ref().filter(|doubt| self.warned.as_ref() != Some(doubt)) {
            warn!(resource = self.label, reason = %doubt, "unexpected guest state");
        }
        self.warned = doubt;
        Ok(Health::Running)
    }

    async fn start_up(&mut self, epoch: Epoch, arrived: bool) -> Result<(), ResourceError> {
        let (domain, operation) = (Arc::clone(&self.domain), Operation::Start);
        let name = domain.spec.guest.domain.clone();
        (self.gone, self.held) = (false, false);
        let has_left = domain.has_left(epoch).map_err(|e| self.unremembered(operation, &e))?;
        let held = self.call_off(operation).await?;
        match self.find(operation).await? {
            Found::Running(running) => {
                if self.goes_on(&running, arrived, held).await {
                    let adopted = domain.adopt(&running).and_then(|()| domain.is_back(&running));
                    adopted.map_err(|e| self.unremembered(operation, &e))?;
                    info!(resource = self.label, pid = running.qemu.pid(), migrated = arrived, "adopted running guest");
                    self.watch(true);
                    return Ok(());
                }
                warn!(
                    resource = self.label,
                    "destroying a paused incoming guest because it may have resumed on the source node"
                );
                self.end(operation).await?;
            }
            // Its memory is lost, as by a power cut.
            Found::Nothing if arrived => warn!(resource = self.label, "migrated guest is gone; booting it again"),
            Found::Former(running) => {
                warn!(resource = self.label, reason = former(&running), "stopping the previous guest first");
                self.end(operation).await?;
            }
            Found::Starting(_) => {
                warn!(resource = self.label, "cleaning up an aborted start before starting the guest");
                self.end(operation).await?;
            }
            Found::Nothing => {}
        }
        if has_left {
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
            let wrong =
                checked.map_or_else(Some, |other| (other != name).then(|| format!("the file defines \"{other}\"")));
            if let Some(wrong) = wrong {
                let remedy = format!("check that the file exists and contains `<name>{name}</name>`");
                return Err(domain.failed(operation, format!("invalid domain definition ({wrong})"), remedy));
            }
        }
        self.standby.keep_from_booting();
        // One that ended just now is in the way until libvirt has noticed.
        let deadline = Instant::now() + part(domain.common.timeouts.start, OWN_PART);
        while let Ok(Some(state)) = self.unfinished(deadline, false).await {
            if Instant::now() > deadline {
                let remedy = "check the libvirtd log, and run `virsh destroy`";
                return Err(domain.failed(
                    operation,
                    format!("libvirt reports the guest as {state}, but it has no QEMU process"),
                    remedy,
                ));
            }
            sleep(LOOK_AGAIN).await;
        }
        let start = self.call(operation, Domain::begin).await?;
        match self.find(operation).await? {
            Found::Running(running) => {
                domain.adopt(&running).map_err(|e| domain.unable(operation, &e))?;
                info!(resource = self.label, pid = running.qemu.pid(), "guest started");
                self.watch(true);
                Ok(())
            }
            Found::Former(_) | Found::Starting(_) | Found::Nothing => {
                let cause = match start.ended {
                    Some(Ended::Code(0)) => "the guest exited immediately after starting".to_owned(),
                    _ => start.why(),
                };
                let file = start.log.path().display();
                let remedy = format!("see /var/log/libvirt/qemu/{name}.log and {file}");
                Err(domain.failed(operation, cause, remedy))
            }
        }
    }
}

async fn ask(guest: &Guest, limit: Duration) -> io::Result<State> {
    let guest = guest.clone();
    blocking(move || virsh::ask(&guest, limit)).await.and_then(|state| state)
}

/// Why a guest counts as failed that has a process.
fn called(state: &str) -> String {
    format!("libvirt reports the guest as {state}")
}

/// One that runs although the configuration names another one by now.
fn former(running: &Running) -> String {
    format!("the previously configured guest {} is still running", running.guest.domain)
}

impl Build for kinds::Libvirt {
    fn build(&self, common: &Common, notifier: &Notifier) -> Box<dyn Resource> {
        Box::new(Libvirt::new(common, self.clone(), notifier))
    }
}

impl Resource for Libvirt {
    fn name(&self) -> &str {
        &self.label
    }

    fn timeouts(&self) -> Timeouts {
        self.domain.common.timeouts
    }

    fn probe(&mut self) -> Work<'_, Health> {
        Work::pending(self.look(Operation::Probe))
    }

    fn start(&mut self, context: &Context) -> Work<'_, ()> {
        Work::pending(self.start_up(context.epoch, context.arrived))
    }

    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(self.end(Operation::Stop))
    }

    fn isolation(&self) -> Option<Arc<dyn Isolate>> {
        Some(Arc::clone(&self.domain) as Arc<dyn Isolate>)
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        Work::pending(self.look(Operation::Monitor))
    }

    fn attend(&mut self) -> Work<'_, ()> {
        // In the background: a libvirt that hangs holds up nobody.
        self.standby.keep_from_booting();
        Work::ok(())
    }

    fn migrates(&self) -> bool {
        self.domain.spec.migrate.is_some()
    }

    fn migrate(&mut self, to: VoterId) -> Work<'_, ()> {
        Work::pending(self.send(to))
    }

    fn stay(&mut self) -> Work<'_, Health> {
        Work::pending(self.go_on_here())
    }

    fn readiness(&mut self) -> Work<'_, Readiness> {
        // Where it runs, a libvirt that is being replaced is no reason to leave.
        Work::ok(match self.domain.known() {
            Some(running) if !running.qemu.ended() => Readiness::Ready,
            _ => self.standby.readiness(),
        })
    }

    fn monitor_interval(&self) -> Option<Duration> {
        self.domain.common.monitor_interval
    }
}
