//! A filesystem as a resource: mounted on the owner, and on a stop gone from every mount namespace of the machine.

// Compiled in baton-config, whose list of kinds names it; rustfmt needs this line.
#[cfg(rustfmt)]
mod config;

mod holders;
mod look;
pub(super) mod mountinfo;
mod mounting;
mod named;
mod options;
mod stop;
pub(super) mod target;
mod tools;
mod unmount;
mod visible;
mod write;

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};
use tracing::info;

use self::{
    look::{Seen, describe},
    mounting::{Before, Failure, before, folder, mount_block},
    target::Target,
};
use super::{
    Build, Common, Context, Health, Notifier, Operation, Readiness, Resource, ResourceError, Timeouts, Work,
    blocking_calls::{Calls, limit},
    program_call::Caller,
};
use baton_config::kinds;

/// Between two looks whether a device is there.
const APPEARS: Duration = Duration::from_millis(100);

/// A filesystem.
#[derive(Debug)]
pub struct Filesystem {
    common: Common,
    label: String,
    spec: kinds::Filesystem,
    calls: Calls,
    /// What has to go on while one of those hangs: requests to a server that does not answer are given up here.
    beside: Calls,
    /// Its check and its helper.
    tools: Arc<Caller>,
    /// The device, once it was found: its node may go away.
    known: Option<Target>,
    /// It was mounted, or found mounted, in this agent's life: its copies elsewhere came of that.
    mine: bool,
    /// A helper was called to mount it, and what the kernel calls it has not been seen yet.
    unnamed: bool,
}

impl Filesystem {
    /// Nothing is touched yet.
    pub fn new(common: &Common, spec: &kinds::Filesystem) -> Self {
        Self {
            common: common.clone(),
            label: common.name(),
            spec: spec.clone(),
            calls: Calls::default(),
            beside: Calls::default(),
            tools: Arc::new(Caller::new(common.file("log"), common.file("json"))),
            known: None,
            mine: false,
            unnamed: false,
        }
    }

    /// What it was when it was found earlier; of a network filesystem at least what the kernel calls it, once this node has mounted it.
    fn known(&self) -> Option<Target> {
        self.known.clone().or_else(|| named::recall(&self.common, &self.spec))
    }

    /// Sees what the kernel calls what a helper has mounted: the folder was free before.
    async fn learn_name(&mut self, operation: Operation, until: Instant) -> Result<(), ResourceError> {
        if !self.unnamed {
            return Ok(());
        }
        let (common, spec) = (self.common.clone(), self.spec.clone());
        let look = move || named::learn(&common, &spec);
        let named = self.call(operation, "the mount check", until, look).await?.map_err(|e| {
            let remedy = "check that /proc is mounted and the run directory is writable";
            self.failed(operation, Failure::kernel(&self.spec.device, "cannot record the mount source", &e, remedy))
        })?;
        if let Some(target) = named {
            (self.known, self.unnamed) = (Some(target), false);
        }
        Ok(())
    }

    fn failed(&self, operation: Operation, failure: Failure) -> ResourceError {
        let Failure { object, cause, errno, remedy } = failure;
        ResourceError::Failed { resource: self.label.clone(), operation, object, cause, errno, remedy }
    }

    /// The error of a call that does not come back.
    fn hung(&self, operation: Operation, hung: &super::blocking_calls::Hung) -> ResourceError {
        let object = format!("{} on {}", self.spec.device, self.spec.mount.display());
        let remedy = "check that the server or device responds, and check dmesg";
        self.common.failed(operation, object, hung.to_string(), remedy)
    }

    /// Makes a call on a thread that may wait.
    async fn call<T: Send + 'static>(
        &self,
        operation: Operation,
        what: &'static str,
        until: Instant,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ResourceError> {
        self.calls.run(what, until, call).await.map_err(|hung| self.hung(operation, &hung))
    }

    async fn mount(&mut self) -> Result<(), ResourceError> {
        let failed = Operation::Start;
        visible::to_all(&self.spec.mount).map_err(|f| self.failed(failed, f))?;
        let until = limit(self.common.timeouts.start);
        let mut missing = None;
        let target = loop {
            let (spec, named) = (self.spec.clone(), named::recall(&self.common, &self.spec));
            let look = move || before(&spec, named.as_ref());
            let found = self.call(failed, "the device check", until, look).await;
            // The last look had little time left: what the one before it found says more.
            let found = found.map_err(|hung| missing.take().unwrap_or(hung))?;
            match found.map_err(|f| self.failed(failed, f))? {
                Before::Runs(target) => {
                    self.known = Some(target);
                    return self.verify(until).await;
                }
                Before::Free(target) => break target,
                Before::Wait(path) => {
                    let cause = format!("the device did not appear within {:?}", self.common.timeouts.start);
                    let remedy = "check that the disk is attached and udev is running, or correct `device`";
                    let error = self.failed(failed, Failure::new(path, cause, remedy));
                    if Instant::now() + APPEARS >= until {
                        return Err(error);
                    }
                    missing = Some(error);
                    sleep(APPEARS).await;
                }
            }
        };
        // From here on something may be mounted, even if this future is dropped.
        (self.known, self.mine) = (Some(target.clone()), true);
        let spec = self.spec.clone();
        let made = self.call(failed, "mkdir(2)", until, move || folder(&spec)).await?;
        made.map_err(|f| self.failed(failed, f))?;
        let name = match &target {
            Target::Block { path, .. } => {
                tools::check(&self.tools, &self.spec, path, until).await.map_err(|f| self.failed(failed, f))?;
                path.display().to_string()
            }
            Target::Network(name) => name.clone(),
        };
        self.unnamed = self.spec.is_network();
        let mounted = match (tools::helper(&self.spec.fs_type), target) {
            (Some(helper), _) => tools::mount_by_helper(&self.tools, &self.spec, &helper, &name, until).await,
            (None, Target::Block { path, .. }) => {
                let spec = self.spec.clone();
                self.call(failed, "mount(2)", until, move || mount_block(&spec, &path)).await?
            }
            (None, Target::Network(_)) => {
                let helper = format!("mount.{}", self.spec.fs_type);
                let remedy = "install the package that provides it (nfs-common, cifs-utils, glusterfs-client)";
                Err(Failure::new(helper, "mount helper not found in /sbin", remedy))
            }
        };
        mounted.map_err(|f| self.failed(failed, f))?;
        self.learn_name(failed, until).await?;
        self.verify(until).await?;
        info!(resource = self.label, device = name, mount = %self.spec.mount.display(), "filesystem mounted");
        Ok(())
    }

    /// The effect, not the intent.
    async fn verify(&mut self, until: Instant) -> Result<(), ResourceError> {
        match self.look(Operation::Start, until).await? {
            Health::Running => Ok(()),
            Health::Stopped => {
                let failure = Failure::new(self.spec.mount.display().to_string(), "nothing is mounted", "check dmesg");
                Err(self.failed(Operation::Start, failure))
            }
            Health::Failed(cause) => {
                let remedy = "check dmesg, then stop the group and repair the filesystem";
                let failure = Failure::new(self.spec.mount.display().to_string(), cause, remedy);
                Err(self.failed(Operation::Start, failure))
            }
        }
    }

    /// What is mounted at the folder.
    async fn look(&mut self, operation: Operation, until: Instant) -> Result<Health, ResourceError> {
        let (spec, known) = (self.spec.clone(), self.known());
        let seen = self.call(operation, "the mount check", until, move || Seen::look(&spec, known.as_ref())).await?;
        let seen = seen.map_err(|e| {
            self.failed(operation, Failure::kernel("/proc", "cannot read the mount table", &e, "mount proc on /proc"))
        })?;
        if seen.runs(&self.spec) {
            self.mine = true;
            if let Some(target) = seen.found() {
                self.known = Some(target.clone());
            }
        }
        Ok(health(&seen, &self.spec))
    }

    async fn probe_now(&mut self) -> Result<Health, ResourceError> {
        let until = limit(self.common.timeouts.probe);
        let health = self.look(Operation::Probe, until).await?;
        if health == Health::Stopped && (self.mine || self.known.is_some()) {
            let (spec, known) = (self.spec.clone(), self.known());
            let look = move || unmount::is_gone(&spec, known.as_ref());
            match self.call(Operation::Probe, "the search for copies of the mount", until, look).await? {
                Ok(true) => self.forget(),
                Ok(false) => {
                    let mount = self.spec.mount.display();
                    return Ok(Health::Failed(format!("unmounted from {mount}, but still in use")));
                }
                Err(error) => return Ok(Health::Failed(format!("cannot read the mount table ({error})"))),
            }
        }
        Ok(health)
    }

    /// Nothing of it is mounted any more: its device's number may be another's from here on.
    fn forget(&mut self) {
        (self.known, self.mine, self.unnamed) = (None, false, false);
    }

    async fn monitor_now(&mut self) -> Result<Health, ResourceError> {
        let until = limit(self.common.timeouts.monitor);
        let health = self.look(Operation::Monitor, until).await?;
        if health != Health::Running || self.spec.is_network() && !self.spec.monitor_write {
            return Ok(health);
        }
        let (folder, write) = (self.spec.mount.clone(), self.spec.monitor_write);
        let name = format!(".baton-{}-{}", self.common.group, self.common.name);
        let what = if write { "the write test" } else { "the mount point check" };
        let tried = self.calls.run(what, until, move || write::touch(&folder, write.then_some(&name))).await;
        Ok(match tried {
            Ok(Ok(())) => Health::Running,
            Ok(Err(words)) => Health::Failed(words),
            Err(hung) => Health::Failed(hung.to_string()),
        })
    }
}

/// What the mount table says.
fn health(seen: &Seen, spec: &kinds::Filesystem) -> Health {
    let Some(top) = &seen.top else { return Health::Stopped };
    if !seen.is_ours(top, spec) {
        return Health::Failed(format!("{} is mounted on {}", describe(top), spec.mount.display()));
    }
    if spec.is_read_only() {
        return Health::Running;
    }
    match ["ro", "emergency_ro", "shutdown"].iter().find(|o| top.has(o)) {
        Some(option) => Health::Failed(format!(
            "{} on {} is read-only ({option}) because the kernel found errors; check dmesg",
            describe(top),
            spec.mount.display()
        )),
        None => Health::Running,
    }
}

impl Build for kinds::Filesystem {
    fn build(&self, common: &Common, _notifier: &Notifier) -> Box<dyn Resource> {
        Box::new(Filesystem::new(common, self))
    }
}

impl Resource for Filesystem {
    fn name(&self) -> &str {
        &self.label
    }

    fn timeouts(&self) -> Timeouts {
        self.common.timeouts
    }

    fn probe(&mut self) -> Work<'_, Health> {
        Work::pending(self.probe_now())
    }

    fn start(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(self.mount())
    }

    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(self.unmount())
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        Work::pending(self.monitor_now())
    }

    /// A database that starts on the empty folder beneath would be worse than none.
    fn readiness(&mut self) -> Work<'_, Readiness> {
        let hidden = visible::to_all(&self.spec.mount).err();
        Work::ok(hidden.map_or(Readiness::Ready, |f| Readiness::NotReady(format!("{}; {}", f.cause, f.remedy))))
    }

    fn monitor_interval(&self) -> Option<Duration> {
        self.common.monitor_interval
    }
}
