//! `kind = "rbd"`: a Ceph RBD image that is mapped only on the owner, which holds its exclusive
//! lock.
//!
//! The client's identity is recorded in the Raft log before it writes, so that a fence can
//! blocklist it.

pub mod config;
pub(crate) mod fence;

mod client;
mod driver;
mod explain;
mod key;
mod nbd;
mod sysfs;
pub(crate) mod tool;

use std::{
    fs::{self, File},
    io,
    os::unix::fs::symlink,
    path::Path,
    sync::Arc,
    time::Duration,
};

use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use self::config::Driver;
pub use self::{
    client::Client,
    tool::{MONITORS_SECONDS, TOOL, connection_args, holders},
};
use self::{
    driver::{MapError, Mapping, address, find, is_loaded, map, module, unmap},
    explain::{explain, is_transient},
    nbd::SERVER,
};
use crate::{
    Capabilities, Context, Health, Notifier, Operation, Readiness, Resource, ResourceError, ResourceInfo, Standby,
    Timeouts, Work, block_device,
    blocking_calls::{BlockingCalls, deadline},
    command_runner::CommandRunner,
};

/// The longest wait for the monitors in one attempt.
const MONITORS_TIMEOUT: Duration = Duration::from_secs(5);
const MAP_RETRY_INTERVAL: Duration = Duration::from_secs(1);
const UNMAP_RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How long a read may take before the storage counts as unresponsive.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The time that mapping takes in addition to waiting for the monitors and the lock.
const MAP_OVERHEAD: Duration = Duration::from_secs(2);

/// An RBD image as a resource.
#[derive(Debug)]
pub struct Rbd {
    common: ResourceInfo,
    label: String,
    spec: Arc<config::Rbd>,
    notifier: Notifier,
    calls: BlockingCalls,
    /// Runs read tests separately from other calls, because they block while the storage is
    /// unresponsive.
    reads: BlockingCalls,
    /// Whether the storage has been logged as unresponsive.
    unresponsive: bool,
}

impl Rbd {
    pub fn new(common: &ResourceInfo, spec: &config::Rbd, notifier: &Notifier) -> Self {
        Self {
            common: common.clone(),
            label: common.name(),
            spec: Arc::new(spec.clone()),
            notifier: notifier.clone(),
            calls: BlockingCalls::default(),
            reads: BlockingCalls::default(),
            unresponsive: false,
        }
    }

    fn failed(&self, operation: Operation, cause: impl Into<String>, remedy: impl Into<String>) -> ResourceError {
        self.common.failed(operation, self.spec.full_name(), cause, remedy)
    }

    /// Runs a driver call on a blocking thread.
    async fn call<T: Send + 'static>(
        &self,
        operation: Operation,
        description: &'static str,
        until: Instant,
        call: impl FnOnce(&config::Rbd) -> T + Send + 'static,
    ) -> Result<T, ResourceError> {
        let spec = Arc::clone(&self.spec);
        self.calls.run(description, until, move || call(&spec)).await.map_err(|hung| {
            self.failed(operation, hung.to_string(), "check `ceph -s`, and dmesg for libceph and rbd messages")
        })
    }

    /// Waits for a call that a cancelled start left running, because the driver shows a mapping
    /// only once it is complete.
    async fn wait_for_pending_calls(&self, operation: Operation, until: Instant) -> Result<(), ResourceError> {
        self.call(operation, "the RBD mapping query", until, |_| ()).await
    }

    fn find(&self, operation: Operation) -> Result<Option<Mapping>, ResourceError> {
        find(&self.spec).map_err(|e| {
            self.common.io_error(operation, "/sys/bus/rbd", "cannot read the directory", &e, "check dmesg")
        })
    }

    async fn map(&mut self) -> Result<(), ResourceError> {
        let until = deadline(self.common.timeouts.start);
        self.wait_for_pending_calls(Operation::Start, until).await?;
        let (mapping, is_new) = match self.find(Operation::Start)? {
            Some(mapping) => (mapping, false),
            None => (self.map_new(until).await?, true),
        };
        if self.spec.is_read_only() {
            return self.link(&mapping);
        }
        if !mapping.exclusive {
            let cause = format!("already mapped as {} without exclusive access", mapping.device().display());
            let remedy = format!(
                "run `rbd device unmap {}`, and make sure that rbdmap does not map it",
                mapping.device().display()
            );
            return Err(self.failed(Operation::Start, cause, remedy));
        }
        let client = match self.claim(&mapping, until).await {
            Ok(client) => client,
            Err(refused) => {
                // A new mapping has not been written to, and must not be. An existing one may be in
                // use, so it is left to the stop, which runs after its dependents have stopped.
                let undo = move |spec: &_| unmap(spec, mapping.id, true);
                if is_new && let Err(error) = self.call(Operation::Start, "the unmap request", until, undo).await? {
                    warn!(
                        resource = self.label,
                        %error,
                        "cannot unmap RBD image after a failed start; the next stop will retry"
                    );
                }
                return Err(self.failed(
                    Operation::Start,
                    refused,
                    "if this persists, check `ceph -s` and `rbd lock list`",
                ));
            }
        };
        self.link(&mapping)?;
        info!(resource = self.label, device = %mapping.device().display(), client, "RBD image mapped");
        Ok(())
    }

    /// Records the client in the Raft log, and returns its address. After an error, the client must
    /// not write.
    async fn claim(&self, mapping: &Mapping, until: Instant) -> Result<String, String> {
        let mapping = mapping.clone();
        let address =
            self.call(Operation::Start, "the client address lookup", until, move |spec| address(spec, &mapping));
        let address = address.await.map_err(|hung| hung.to_string())??;
        let client = Client { image: self.spec.full_name(), address };
        let name = client.to_string();
        let claim = self.notifier.claim(&self.common.group, &self.common.name, &name);
        claim.await.map_err(|refused| refused.to_string())?;
        Ok(client.address)
    }

    /// Maps the image, and retries transient errors until the deadline.
    async fn map_new(&self, until: Instant) -> Result<Mapping, ResourceError> {
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let monitors = MONITORS_TIMEOUT.min(left / 2);
            let attempt = move |spec: &config::Rbd| map(spec, monitors, left.saturating_sub(monitors + MAP_OVERHEAD));
            let error = match self.call(Operation::Start, "the map request", until, attempt).await? {
                Ok(()) => break,
                Err(MapError::Kernel(error)) => error,
                Err(MapError::Command(cause)) => {
                    let remedy = format!("check `rbd info {}`, `ceph -s` and dmesg", self.spec.full_name());
                    return Err(self.failed(Operation::Start, cause, remedy));
                }
                Err(MapError::Key(cause)) => {
                    let remedy =
                        format!("save the output of `ceph auth get client.{}` in the keyring file", self.spec.user);
                    return Err(self.failed(Operation::Start, cause, remedy));
                }
            };
            if is_transient(&error) && Instant::now() + monitors + MAP_RETRY_INTERVAL < until {
                warn!(resource = self.label, image = self.spec.full_name(), %error, "cannot map RBD image yet");
                sleep(MAP_RETRY_INTERVAL).await;
                continue;
            }
            let errno = error.raw_os_error();
            let until = until + Duration::from_secs(1);
            let (cause, remedy) =
                self.call(Operation::Start, "the failure diagnosis", until, move |spec| explain(spec, &error)).await?;
            let mut failed = self.failed(Operation::Start, cause, remedy);
            if let ResourceError::Failed { errno: slot, .. } = &mut failed {
                *slot = errno;
            }
            return Err(failed);
        }
        let found = self.find(Operation::Start)?;
        found.ok_or_else(|| {
            self.failed(Operation::Start, "the kernel reported success, but the image is not mapped", "check dmesg")
        })
    }

    /// Creates the link in /dev/rbd, in case udev does not.
    fn link(&self, mapping: &Mapping) -> Result<(), ResourceError> {
        let link = self.spec.link();
        put_link(&link, &mapping.device()).map_err(|e| {
            let remedy = "check that /dev is writable";
            self.common.io_error(Operation::Start, link.display().to_string(), "cannot create the link", &e, remedy)
        })
    }

    async fn unmap(&mut self) -> Result<(), ResourceError> {
        let timeout = self.common.timeouts.stop;
        let begin = Instant::now();
        let until = deadline(timeout);
        self.wait_for_pending_calls(Operation::Stop, until).await?;
        let mut force = false;
        loop {
            let Some(mapping) = self.find(Operation::Stop)? else {
                self.remove_dangling_link();
                return Ok(());
            };
            let done = self
                .call(Operation::Stop, "the unmap request", until, move |spec| unmap(spec, mapping.id, force))
                .await?;
            let error = match done {
                Ok(()) => continue,
                Err(error) => error,
            };
            let busy = matches!(error.raw_os_error(), Some(libc::EBUSY | libc::EINPROGRESS));
            if busy && begin.elapsed() + UNMAP_RETRY_INTERVAL < timeout / 4 {
                // udev, for example, opens a device briefly.
                sleep(UNMAP_RETRY_INTERVAL).await;
                continue;
            }
            let device = mapping.device();
            if !busy {
                let cause = format!("cannot unmap {} ({error})", device.display());
                return Err(self.failed(Operation::Stop, cause, "check dmesg and `ceph -s`"));
            }
            let search = move |_: &_| block_device::users(mapping.device(), mapping.dev).unwrap_or_default().join("; ");
            let users = self.call(Operation::Stop, "the search for processes using the image", until, search).await?;
            if self.spec.force && !force {
                warn!(
                    resource = self.label,
                    device = %device.display(),
                    users,
                    "RBD image still in use after its dependents stopped; forcing unmap"
                );
                force = true;
                continue;
            }
            let cause = match users.as_str() {
                "" => "in use by an unknown holder".to_owned(),
                users => format!("in use by {users}"),
            };
            return Err(self.failed(
                Operation::Stop,
                cause,
                "stop them, or make sure that whatever starts them stops before this resource",
            ));
        }
    }

    fn remove_dangling_link(&self) {
        let link = self.spec.link();
        if link.is_symlink() && !link.exists() {
            drop(fs::remove_file(link));
        }
    }

    /// Checks that the image is mapped and, if the storage responds, that this client can read it.
    async fn check_health(&mut self) -> Result<Health, ResourceError> {
        let Some(mapping) = self.find(Operation::Monitor)? else { return Ok(Health::Stopped) };
        let until = deadline(self.common.timeouts.monitor.min(READ_TIMEOUT));
        let device = mapping.device();
        let shown = mapping.device();
        let read = self.reads.run("the read test", until, move || block_device::read_block(&device)).await;
        match &read {
            // Unresponsive storage is not a failure. Stopping would not help, and I/O resumes when
            // the storage recovers.
            Err(hung) if !self.unresponsive => {
                warn!(
                    resource = self.label,
                    device = %shown.display(),
                    error = %hung,
                    "Ceph storage is not responding; check `ceph -s`"
                );
            }
            Ok(_) if self.unresponsive => info!(resource = self.label, "Ceph storage is responding again"),
            _ => {}
        }
        self.unresponsive = read.is_err();
        Ok(match read {
            Ok(Err(error)) => Health::Failed(format!(
                "cannot read {}: {error}; the client may be blocklisted, so check `ceph osd blocklist ls` and dmesg",
                shown.display()
            )),
            Ok(Ok(())) | Err(_) => Health::Running,
        })
    }
}

/// Creates a symbolic link, or corrects its target.
fn put_link(link: &Path, target: &Path) -> io::Result<()> {
    if fs::read_link(link)
        .is_ok_and(|current| current == target || link.canonicalize().is_ok_and(|current| current == target))
    {
        return Ok(());
    }
    if let Some(dir) = link.parent() {
        fs::create_dir_all(dir)?;
    }
    match fs::remove_file(link) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    match symlink(target, link) {
        // udev created the link first.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        done => done,
    }
}

impl Resource for Rbd {
    fn name(&self) -> &str {
        &self.label
    }

    fn timeouts(&self) -> Timeouts {
        self.common.timeouts
    }

    fn readiness(&mut self) -> Work<'_, Readiness> {
        let not_ready = |reason: String| Work::ok(Readiness::NotReady(reason));
        if !is_loaded(&self.spec) {
            let module = module(&self.spec);
            return not_ready(format!("kernel module {module} is not loaded; run `modprobe {module}`"));
        }
        if self.spec.driver == Driver::Nbd && !Path::new(SERVER).exists() {
            return not_ready(format!("{SERVER} not found; install rbd-nbd"));
        }
        if let Err(error) = File::open(&self.spec.keyring) {
            return not_ready(format!("cannot read {}: {error}", self.spec.keyring.display()));
        }
        if !self.spec.is_read_only() && !Path::new(TOOL).exists() {
            return not_ready(format!("{TOOL} not found, but it is required for fencing; install ceph-common"));
        }
        Work::ok(Readiness::Ready)
    }

    fn probe(&mut self) -> Work<'_, Health> {
        let found = self.find(Operation::Probe);
        Work::Done(found.map(|mapping| if mapping.is_some() { Health::Running } else { Health::Stopped }))
    }

    fn start(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(self.map())
    }

    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(self.unmap())
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        Work::pending(self.check_health())
    }

    fn monitor_interval(&self) -> Option<Duration> {
        self.common.monitor_interval
    }
}

impl Capabilities for Rbd {
    fn standby(&mut self) -> Option<&mut dyn Standby> {
        Some(self)
    }
}

impl Standby for Rbd {
    /// Loads the kernel module.
    fn start_standby(&mut self) -> Work<'_, ()> {
        if is_loaded(&self.spec) {
            return Work::ok(());
        }
        Work::pending(async move {
            let modprobe = CommandRunner::new(self.common.file("log"), self.common.file("json"));
            let module = module(&self.spec);
            let argv = ["modprobe", module].map(str::to_owned).to_vec();
            let remedy = "install a kernel that includes this module (Debian kernels do), or choose another `driver`";
            match modprobe.call(argv, Vec::new()).await {
                Ok(_) if is_loaded(&self.spec) => Ok(()),
                Ok(outcome) => Err(self.common.failed(
                    Operation::StartStandby,
                    format!("kernel module {module}"),
                    outcome.describe(),
                    remedy,
                )),
                Err(error) => Err(self.common.io_error(
                    Operation::StartStandby,
                    "modprobe",
                    "cannot run the command",
                    &error,
                    remedy,
                )),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;
    use crate::common::tests::{block_on, common, context, done};

    fn image(run_dir: &Path) -> Rbd {
        let spec = config::Rbd { image: "no-such-image".to_owned(), ..sysfs::tests::spec() };
        Rbd::new(&common(run_dir, "disk"), &spec, &Notifier::new(|_| {}))
    }

    #[test]
    fn stop_waits_for_the_mapping_of_a_cancelled_start() {
        let dir = tempfile::tempdir().unwrap();
        block_on(async {
            let mut image = image(dir.path());
            let (release, held) = channel::<()>();
            let start = image.call(Operation::Start, "the mapping", Instant::now(), move |_| held.recv());
            start.await.unwrap_err();
            let usual = image.common.timeouts;
            image.common.timeouts = Timeouts::all(Duration::from_millis(50));
            let error = image.unmap().await.unwrap_err().to_string();
            assert!(error.contains("the mapping has been blocked"), "{error}");
            release.send(()).unwrap();
            image.common.timeouts = usual;
            done(image.stop(&context(1))).await.unwrap();
        });
    }
}
