//! `kind = "filesystem"`: a filesystem that is mounted on the owner. A stop removes it from every
//! mount namespace of the machine.

pub mod config;

pub(crate) mod access_test;
mod holders;
pub(crate) mod mountinfo;
mod mounting;
mod namespace;
mod options;
mod snapshot;
mod source_name;
mod stop;
mod switchover;
pub(crate) mod target;
mod tools;
mod unmount;

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};
use tracing::info;

use self::{
    mounting::{Failure, Preflight, ensure_mount_point, mount_block, preflight},
    snapshot::{MountSnapshot, describe},
    target::Target,
};
use crate::{
    Capabilities, Context, Health, Operation, Readiness, Resource, ResourceError, ResourceInfo, Switchover, Timeouts,
    Work,
    blocking_calls::{BlockingCalls, deadline},
    command_runner::CommandRunner,
};

/// The interval between checks while waiting for the device to appear.
const DEVICE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A filesystem resource.
#[derive(Debug)]
pub struct Filesystem {
    common: ResourceInfo,
    label: String,
    spec: config::Filesystem,
    calls: BlockingCalls,
    /// Runs forced unmounts, which must proceed while a call in `calls` is blocked on an
    /// unresponsive server.
    forced_calls: BlockingCalls,
    /// Runs fsck and the mount helper.
    tools: Arc<CommandRunner>,
    /// The source, once it has been resolved. Its device node may disappear later.
    known_target: Option<Target>,
    /// Whether this agent mounted the filesystem or found it mounted. Copies of the mount then
    /// belong to the resource.
    was_mounted: bool,
    /// Whether a mount helper has run, and the source name in the mount table has not been read
    /// yet.
    source_unknown: bool,
}

impl Filesystem {
    /// Creates the resource without accessing the filesystem.
    pub fn new(common: &ResourceInfo, spec: &config::Filesystem) -> Self {
        Self {
            common: common.clone(),
            label: common.name(),
            spec: spec.clone(),
            calls: BlockingCalls::default(),
            forced_calls: BlockingCalls::default(),
            tools: Arc::new(CommandRunner::new(common.file("log"), common.file("json"))),
            known_target: None,
            was_mounted: false,
            source_unknown: false,
        }
    }

    /// Returns the source as it was resolved earlier. For a network filesystem, falls back to the
    /// recorded name from the mount table.
    fn known_target(&self) -> Option<Target> {
        self.known_target.clone().or_else(|| source_name::load_source(&self.common, &self.spec))
    }

    /// Records the source name of the mount that a helper has created. The mount point was unused
    /// before, so the mount is the resource's.
    async fn record_source(&mut self, operation: Operation, until: Instant) -> Result<(), ResourceError> {
        if !self.source_unknown {
            return Ok(());
        }
        let common = self.common.clone();
        let spec = self.spec.clone();
        let inspect = move || source_name::record_source(&common, &spec);
        let named = self.call(operation, "the mount check", until, inspect).await?.map_err(|e| {
            let remedy = "check that /proc is mounted and the run directory is writable";
            self.failed(operation, Failure::kernel(&self.spec.device, "cannot record the mount source", &e, remedy))
        })?;
        if let Some(target) = named {
            self.known_target = Some(target);
            self.source_unknown = false;
        }
        Ok(())
    }

    fn failed(&self, operation: Operation, failure: Failure) -> ResourceError {
        let Failure { object, cause, errno, remedy } = failure;
        ResourceError::Failed { resource: self.label.clone(), operation, object, cause, errno, remedy }
    }

    /// Builds the error for a call that did not return in time.
    fn hung_error(&self, operation: Operation, hung: &crate::blocking_calls::HungCall) -> ResourceError {
        let object = format!("{} on {}", self.spec.device, self.spec.mount.display());
        let remedy = "check that the server or device responds, and check dmesg";
        self.common.failed(operation, object, hung.to_string(), remedy)
    }

    /// Runs a call on a blocking thread.
    async fn call<T: Send + 'static>(
        &self,
        operation: Operation,
        description: &'static str,
        until: Instant,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ResourceError> {
        self.calls.run(description, until, call).await.map_err(|hung| self.hung_error(operation, &hung))
    }

    async fn mount(&mut self) -> Result<(), ResourceError> {
        let operation = Operation::Start;
        namespace::require_host_namespace(&self.spec.mount).map_err(|f| self.failed(operation, f))?;
        let until = deadline(self.common.timeouts.start);
        let mut missing = None;
        let target = loop {
            let spec = self.spec.clone();
            let named = source_name::load_source(&self.common, &self.spec);
            let inspect = move || preflight(&spec, named.as_ref());
            let found = self.call(operation, "the device check", until, inspect).await;
            // The last check had little time left, so the previous error is more informative than
            // its timeout.
            let found = found.map_err(|hung| missing.take().unwrap_or(hung))?;
            match found.map_err(|f| self.failed(operation, f))? {
                Preflight::Mounted(target) => {
                    self.known_target = Some(target);
                    return self.verify(until).await;
                }
                Preflight::Free(target) => break target,
                Preflight::DeviceMissing(path) => {
                    let cause = format!("the device did not appear within {:?}", self.common.timeouts.start);
                    let remedy = "check that the disk is attached and udev is running, or correct `device`";
                    let error = self.failed(operation, Failure::new(path, cause, remedy));
                    if Instant::now() + DEVICE_POLL_INTERVAL >= until {
                        return Err(error);
                    }
                    missing = Some(error);
                    sleep(DEVICE_POLL_INTERVAL).await;
                }
            }
        };
        // From here on something may be mounted, even if this future is dropped.
        self.known_target = Some(target.clone());
        self.was_mounted = true;
        let spec = self.spec.clone();
        let created = self.call(operation, "mkdir(2)", until, move || ensure_mount_point(&spec)).await?;
        created.map_err(|f| self.failed(operation, f))?;
        let name = match &target {
            Target::Block { path, .. } => {
                tools::fsck(&self.tools, &self.spec, path, until).await.map_err(|f| self.failed(operation, f))?;
                path.display().to_string()
            }
            Target::Network(name) => name.clone(),
        };
        self.source_unknown = self.spec.is_network();
        let mounted = match (tools::helper(&self.spec.fs_type), target) {
            (Some(helper), _) => tools::mount_by_helper(&self.tools, &self.spec, &helper, &name, until).await,
            (None, Target::Block { path, .. }) => {
                let spec = self.spec.clone();
                self.call(operation, "mount(2)", until, move || mount_block(&spec, &path)).await?
            }
            (None, Target::Network(_)) => {
                let helper = format!("mount.{}", self.spec.fs_type);
                let remedy = "install the package that provides it (nfs-common, cifs-utils, glusterfs-client)";
                Err(Failure::new(helper, "mount helper not found in /sbin", remedy))
            }
        };
        mounted.map_err(|f| self.failed(operation, f))?;
        self.record_source(operation, until).await?;
        self.verify(until).await?;
        info!(resource = self.label, device = name, mount = %self.spec.mount.display(), "filesystem mounted");
        Ok(())
    }

    /// Verifies that the filesystem is actually mounted and healthy.
    async fn verify(&mut self, until: Instant) -> Result<(), ResourceError> {
        match self.check_mount(Operation::Start, until).await? {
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

    /// Derives the health from the mount table.
    async fn check_mount(&mut self, operation: Operation, until: Instant) -> Result<Health, ResourceError> {
        let spec = self.spec.clone();
        let known = self.known_target();
        let snapshot =
            self.call(operation, "the mount check", until, move || MountSnapshot::read(&spec, known.as_ref())).await?;
        let snapshot = snapshot.map_err(|e| {
            self.failed(operation, Failure::kernel("/proc", "cannot read the mount table", &e, "mount proc on /proc"))
        })?;
        if snapshot.is_mounted(&self.spec) {
            self.was_mounted = true;
            if let Some(target) = snapshot.mounted_target() {
                self.known_target = Some(target.clone());
            }
        }
        Ok(health(&snapshot, &self.spec))
    }

    async fn probe_mount(&mut self) -> Result<Health, ResourceError> {
        let until = deadline(self.common.timeouts.probe);
        let health = self.check_mount(Operation::Probe, until).await?;
        if health == Health::Stopped && (self.was_mounted || self.known_target.is_some()) {
            let spec = self.spec.clone();
            let known = self.known_target();
            let inspect = move || unmount::is_released(&spec, known.as_ref());
            match self.call(Operation::Probe, "the search for copies of the mount", until, inspect).await? {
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

    /// Forgets the source after the last unmount, because its device number may be reused.
    fn forget(&mut self) {
        self.known_target = None;
        self.was_mounted = false;
        self.source_unknown = false;
    }

    async fn monitor_mount(&mut self) -> Result<Health, ResourceError> {
        let until = deadline(self.common.timeouts.monitor);
        let health = self.check_mount(Operation::Monitor, until).await?;
        if health != Health::Running || self.spec.is_network() && !self.spec.monitor_write {
            return Ok(health);
        }
        let dir = self.spec.mount.clone();
        let write = self.spec.monitor_write;
        let name = format!(".baton-{}-{}", self.common.group, self.common.name);
        let description = if write { "the write test" } else { "the mount point check" };
        let tried =
            self.calls.run(description, until, move || access_test::check_access(&dir, write.then_some(&name))).await;
        Ok(match tried {
            Ok(Ok(())) => Health::Running,
            Ok(Err(reason)) => Health::Failed(reason),
            Err(hung) => Health::Failed(hung.to_string()),
        })
    }
}

/// Derives the health from a snapshot.
fn health(snapshot: &MountSnapshot, spec: &config::Filesystem) -> Health {
    let Some(top) = &snapshot.top else { return Health::Stopped };
    if !snapshot.is_ours(top, spec) {
        return Health::Failed(format!("{} is mounted on {}", describe(top), spec.mount.display()));
    }
    if spec.is_read_only() {
        return Health::Running;
    }
    match ["ro", "emergency_ro", "shutdown"].iter().find(|o| top.has_option(o)) {
        Some(option) => Health::Failed(format!(
            "{} on {} is read-only ({option}) because the kernel found errors; check dmesg",
            describe(top),
            spec.mount.display()
        )),
        None => Health::Running,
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
        Work::pending(self.probe_mount())
    }

    fn start(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(self.mount())
    }

    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(stop::run(self))
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        Work::pending(self.monitor_mount())
    }

    /// Reports the node as not ready if other processes would not see the mount. A database must
    /// not start on the empty directory underneath.
    fn readiness(&mut self) -> Work<'_, Readiness> {
        let hidden = namespace::require_host_namespace(&self.spec.mount).err();
        Work::ok(hidden.map_or(Readiness::Ready, |f| Readiness::NotReady(format!("{}; {}", f.cause, f.remedy))))
    }

    fn monitor_interval(&self) -> Option<Duration> {
        self.common.monitor_interval
    }
}

impl Capabilities for Filesystem {
    fn switchover(&mut self) -> Option<&mut dyn Switchover> {
        Some(self)
    }
}
