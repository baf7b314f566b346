//! `kind = "lxc"`: a container of LXC. Its programs start and stop it; that it runs, and that it ends, is told by its first process.
//!
//! ```text
//! lxc-start -d ─► monitor of LXC ─► first process of the container ─pidfd─► watch ─► What::Died
//!                 (runs the hooks, starts it again when it reboots)
//! ```
//! Neither is a child of the agent, so both outlive it.

// Compiled in baton-config, whose list of kinds names it; rustfmt needs this line.
#[cfg(rustfmt)]
mod config;

mod container;
#[cfg(test)]
mod tests;
pub(crate) mod tools;

use std::{io, sync::Arc, time::Duration};

use rustix::process::Signal;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, timeout, timeout_at},
};
use tracing::{error, info, warn};

use self::container::{Container, Found, Running};
use super::{
    Build, Common, Context, Health, Isolate, Notifier, Operation, Readiness, Resource, ResourceError, Timeouts, What,
    Work,
    process::{KILL_PART, OWN_PART, blocking, named, part},
    program_call::Caller,
};
use baton_config::kinds;
use baton_host::process::Ended;

/// Between two looks at a container that is on its way.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// A container.
#[derive(Debug)]
pub struct Lxc {
    label: String,
    container: Arc<Container>,
    notifier: Notifier,
    caller: Caller,
    watch: Option<JoinHandle<()>>,
    /// It was said that LXC's monitor is gone.
    warned: bool,
}

impl Drop for Lxc {
    fn drop(&mut self) {
        if let Some(watch) = &self.watch {
            watch.abort();
        }
    }
}

impl Lxc {
    /// Nothing is asked yet. When this is dropped, the container runs on.
    pub fn new(common: &Common, spec: kinds::Lxc, notifier: &Notifier) -> Self {
        Self {
            label: common.name(),
            container: Arc::new(Container::new(common.clone(), spec)),
            notifier: notifier.clone(),
            caller: Caller::new(common.file("log"), common.file("action")),
            watch: None,
            warned: false,
        }
    }

    async fn find(&self, operation: Operation) -> Result<Found, ResourceError> {
        let container = Arc::clone(&self.container);
        let found = blocking(move || container.find()).await.and_then(|found| found);
        found.map_err(|e| {
            let remedy = "check `lxc-info`, and that the run directory is writable";
            self.container.refused(operation, "cannot query the container's state", &e, remedy)
        })
    }

    /// Its end is news from now on.
    fn watch(&mut self) {
        if self.watch.as_ref().is_none_or(JoinHandle::is_finished) {
            self.watch = Some(tokio::spawn(Arc::clone(&self.container).watch(self.notifier.clone())));
        }
    }

    /// Whether it has ended, and what comes of that is watched.
    fn reboots(&self) -> bool {
        self.watch.as_ref().is_some_and(|watch| !watch.is_finished())
            && self.container.known().is_some_and(|running| running.init.ended() && running.is_monitored())
    }

    async fn look(&mut self, operation: Operation) -> Result<Health, ResourceError> {
        Ok(match self.find(operation).await? {
            Found::Running(running) => {
                if !running.is_monitored() && !std::mem::replace(&mut self.warned, true) {
                    warn!(resource = self.label, "LXC monitor process is gone; the container keeps running");
                }
                self.watch();
                Health::Running
            }
            Found::Former(running) => Health::Failed(former(&running)),
            Found::Between(_) if self.reboots() => Health::Running,
            Found::Between(state) => Health::Failed(format!("LXC reports the container as {state}")),
            Found::Nothing => Health::Stopped,
        })
    }

    async fn start_up(&mut self) -> Result<(), ResourceError> {
        let (container, operation) = (Arc::clone(&self.container), Operation::Start);
        match self.find(operation).await? {
            Found::Running(running) => {
                info!(resource = self.label, pid = running.init.pid(), "adopted running container");
                self.watch();
                return Ok(());
            }
            Found::Former(running) => {
                warn!(resource = self.label, reason = former(&running), "stopping the previous container first");
                self.end(operation).await?;
            }
            Found::Between(state) => {
                warn!(resource = self.label, state, "stopping the container before starting it again");
                self.end(operation).await?;
            }
            Found::Nothing => {}
        }
        if !is_installed().await {
            return Err(container.failed(operation, "/usr/bin/lxc-start not found", "install LXC on this node"));
        }
        let spec = container.spec.clone();
        if blocking(move || tools::starts_at_boot(&spec)).await.unwrap_or(false) {
            warn!(resource = self.label, "container would start at boot on every node; remove `lxc.start.auto = 1`");
        }
        let log = container.common.file("lxc.log");
        // What it says belongs to one start; it may not be there yet.
        drop(tokio::fs::remove_file(&log).await);
        let answer = self.caller.call(tools::start(&container.spec, &log, &container.mounts), Vec::new()).await;
        let answer = answer
            .map_err(|e| container.refused(operation, "cannot run lxc-start", &e, "check the LXC installation"))?;
        let file = log.display().to_string();
        if answer.ended != Ended::Code(0) {
            let by_hand = tools::words("lxc-start", &container.spec.place).join(" ");
            let remedy = format!("see {file}, or run `{by_hand} -F` manually");
            let reason = blocking(move || tools::reason(&log)).await.ok().flatten();
            return Err(container.failed(operation, reason.unwrap_or_else(|| answer.words()), remedy));
        }
        match self.find(operation).await? {
            Found::Running(running) => {
                info!(resource = self.label, pid = running.init.pid(), "container started");
                self.watch();
                Ok(())
            }
            Found::Former(_) | Found::Between(_) | Found::Nothing => {
                let remedy = format!("see the container's log and {file}");
                Err(container.failed(operation, "the container exited immediately after starting", remedy))
            }
        }
    }

    /// Asks it to shut down, kills what does not, and waits for LXC to clear up after it.
    async fn end(&mut self, operation: Operation) -> Result<(), ResourceError> {
        let (container, limits) = (Arc::clone(&self.container), self.container.common.timeouts);
        // From now on its end is no news.
        if let Some(watch) = self.watch.take() {
            watch.abort();
        }
        let began = Instant::now();
        let deadline = began + part(limits.stop, OWN_PART);
        let patience = part(limits.stop, KILL_PART);
        let patience = container.spec.kill_after_ns.map_or(patience, |ns| patience.min(Duration::from_nanos(ns)));
        let unreachable = |e: io::Error| {
            container.refused(operation, "lxc-start did not exit", &e, "check /proc/PID/stack for what is blocking it")
        };
        self.caller.clear().await.map_err(unreachable)?;
        let mut asked = false;
        loop {
            let state = match self.find(operation).await? {
                Found::Nothing => break,
                Found::Running(running) | Found::Former(running) if !asked && running.is_monitored() => {
                    asked = true;
                    // LXC knows which signal is the right one: `lxc.signal.halt`, or what its init waits for.
                    let config = container.spec.config.as_deref().filter(|_| running.place == container.spec.place);
                    self.ask_to_stop(tools::shut_down(&running.place, config), began + patience).await;
                    if timeout_at(began + patience, running.init.gone()).await.is_err() {
                        warn!(
                            resource = self.label,
                            timeout = ?patience,
                            "container did not shut down in time; killing it"
                        );
                    }
                    continue;
                }
                Found::Running(running) | Found::Former(running) => {
                    self.kill(&running, deadline).await;
                    named(&[running.init.pid()])
                }
                Found::Between(state) => {
                    // A start that was given up is not waited for.
                    if state == "STARTING" {
                        self.ask_to_stop(tools::kill(&container.spec.place), deadline).await;
                    }
                    format!("the container (LXC state {state})")
                }
            };
            if Instant::now() > deadline {
                let remedy = "check the container's hooks (`lxc.hook.post-stop`) and `dmesg`; the usual cause is an \
                    unresponsive device or network filesystem";
                return Err(container.failed(operation, format!("{state} did not terminate"), remedy));
            }
            sleep(LOOK_AGAIN).await;
        }
        container.forget().map_err(|e| {
            container.refused(operation, "cannot remove the container's state file", &e, "check the run directory")
        })
    }

    /// LXC thaws a frozen one as well; without its monitor only the kernel is left.
    async fn kill(&self, running: &Running, deadline: Instant) {
        if running.is_monitored() {
            self.ask_to_stop(tools::kill(&running.place), deadline).await;
        }
        // It may have ended just now.
        drop(running.init.signal(Signal::KILL));
        drop(timeout(LOOK_AGAIN, running.init.gone()).await);
    }

    /// Whether it worked is seen by the container's processes.
    async fn ask_to_stop(&self, words: Vec<String>, limit: Instant) {
        let command = words.join(" ");
        let refused = match timeout_at(limit, self.caller.call(words, Vec::new())).await {
            // 2: it does not run any more.
            Ok(Ok(answer)) if matches!(answer.ended, Ended::Code(0 | 2)) => return,
            Ok(Ok(answer)) => answer.words(),
            Ok(Err(e)) => e.to_string(),
            Err(_) => "no response".to_owned(),
        };
        error!(resource = self.label, %command, error = refused, "LXC command failed");
    }
}

impl Container {
    /// Tells when the container has ended without being asked to. One that reboots has not.
    async fn watch(self: Arc<Self>, notifier: Notifier) {
        while let Some(running) = self.known() {
            if let Err(error) = running.init.gone().await {
                // Monitors notice its end.
                error!(resource = self.common.name(), %error, "cannot watch the container");
                return;
            }
            let status = match running.init.remains() {
                // The kernel ends the first process so when the container asks for a reboot (reboot(2)).
                Some(ended) if ended != Ended::Signal(libc::SIGHUP) => format!("init process {ended}"),
                _ => match Arc::clone(&self).follow(&running).await {
                    Some(next) => {
                        info!(resource = self.common.name(), pid = next.init.pid(), "container rebooted");
                        continue;
                    }
                    None => "the container shut down".to_owned(),
                },
            };
            notifier.tell(self.common.event(What::Died { status: status.clone(), release: false }));
            error!(resource = self.common.name(), status, "container exited unexpectedly");
            return;
        }
    }

    /// After its first process has ended: waits until LXC's monitor has started another one, or has ended as well.
    async fn follow(self: Arc<Self>, running: &Running) -> Option<Arc<Running>> {
        let deadline = Instant::now() + self.common.timeouts.start;
        let monitor = running.monitor.as_ref()?;
        while Instant::now() < deadline {
            let ended = monitor.ended();
            let this = Arc::clone(&self);
            if let Ok(Ok(Found::Running(next))) = blocking(move || this.find()).await {
                return Some(next);
            }
            if ended {
                return None;
            }
            drop(timeout(LOOK_AGAIN, monitor.gone()).await);
        }
        None
    }
}

async fn is_installed() -> bool {
    blocking(tools::installed).await.unwrap_or(false)
}

/// One that runs although the configuration names another one by now.
fn former(running: &Running) -> String {
    format!("the previously configured container {} is still running", running.place.container)
}

impl Build for kinds::Lxc {
    fn build(&self, common: &Common, notifier: &Notifier) -> Box<dyn Resource> {
        Box::new(Lxc::new(common, self.clone(), notifier))
    }
}

impl Resource for Lxc {
    fn name(&self) -> &str {
        &self.label
    }

    fn timeouts(&self) -> Timeouts {
        self.container.common.timeouts
    }

    fn probe(&mut self) -> Work<'_, Health> {
        Work::pending(self.look(Operation::Probe))
    }

    fn start(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(self.start_up())
    }

    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(self.end(Operation::Stop))
    }

    fn isolation(&self) -> Option<Arc<dyn Isolate>> {
        Some(Arc::clone(&self.container) as Arc<dyn Isolate>)
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        Work::pending(self.look(Operation::Monitor))
    }

    fn readiness(&mut self) -> Work<'_, Readiness> {
        // Whether the container is there may depend on a filesystem that only the owner has.
        Work::pending(async {
            Ok(match is_installed().await {
                true => Readiness::Ready,
                false => Readiness::NotReady("LXC is not installed on this node".to_owned()),
            })
        })
    }

    fn monitor_interval(&self) -> Option<Duration> {
        self.container.common.monitor_interval
    }
}
