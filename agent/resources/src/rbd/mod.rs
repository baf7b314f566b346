//! An image of Ceph as a resource: mapped on the owner alone, which holds its exclusive lock. The log knows
//! the client before anything is written by it, so that a fence can shut it out.

// Compiled in baton-config, whose list of kinds names it; rustfmt needs this line.
#[cfg(rustfmt)]
mod config;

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

pub use self::{
    client::Client,
    tool::{MONITORS_SECONDS, TOOL, access, holders},
};
use self::{
    driver::{MapError, Mapping, address, find, is_loaded, map, module, unmap},
    explain::{explain, may_pass},
    nbd::SERVER,
};
use super::{
    Build, Common, Context, Health, Notifier, Operation, Readiness, Resource, ResourceError, Timeouts, Work,
    blocking_calls::{Calls, limit},
    device,
    program_call::Caller,
};
use baton_config::kinds::{self, Driver};

/// The longest wait for the monitors in one attempt.
const MONITORS: Duration = Duration::from_secs(5);
/// Between two attempts to map it.
const AGAIN: Duration = Duration::from_secs(1);
/// Between two attempts to unmap it.
const PASSING: Duration = Duration::from_millis(250);
/// So long a read may take before the storage counts as silent.
const READ: Duration = Duration::from_secs(5);
/// What mapping takes beside the waits for monitors and lock.
const REST: Duration = Duration::from_secs(2);

/// An image.
#[derive(Debug)]
pub struct Rbd {
    common: Common,
    label: String,
    spec: Arc<kinds::Rbd>,
    notifier: Notifier,
    calls: Calls,
    /// Reads apart from the rest: they wait as long as the storage is silent.
    reads: Calls,
    /// Whether it was told that the storage is silent.
    silent: bool,
}

impl Rbd {
    /// Nothing is touched yet.
    pub fn new(common: &Common, spec: &kinds::Rbd, notifier: &Notifier) -> Self {
        Self {
            common: common.clone(),
            label: common.name(),
            spec: Arc::new(spec.clone()),
            notifier: notifier.clone(),
            calls: Calls::default(),
            reads: Calls::default(),
            silent: false,
        }
    }

    fn failed(&self, operation: Operation, cause: impl Into<String>, remedy: impl Into<String>) -> ResourceError {
        self.common.failed(operation, self.spec.full_name(), cause, remedy)
    }

    /// Makes a call of the driver on a thread that may wait.
    async fn call<T: Send + 'static>(
        &self,
        operation: Operation,
        what: &'static str,
        until: Instant,
        call: impl FnOnce(&kinds::Rbd) -> T + Send + 'static,
    ) -> Result<T, ResourceError> {
        let spec = Arc::clone(&self.spec);
        self.calls.run(what, until, move || call(&spec)).await.map_err(|hung| {
            self.failed(operation, hung.to_string(), "check `ceph -s`, and dmesg for libceph and rbd messages")
        })
    }

    /// Waits for what a start that was dropped has left under way: the driver shows a mapping only when it is done.
    async fn settled(&self, operation: Operation, until: Instant) -> Result<(), ResourceError> {
        self.call(operation, "the RBD mapping query", until, |_| ()).await
    }

    fn find(&self, operation: Operation) -> Result<Option<Mapping>, ResourceError> {
        find(&self.spec)
            .map_err(|e| self.common.refused(operation, "/sys/bus/rbd", "cannot read the directory", &e, "check dmesg"))
    }

    async fn map(&mut self) -> Result<(), ResourceError> {
        let until = limit(self.common.timeouts.start);
        self.settled(Operation::Start, until).await?;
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
                // Of a new mapping nothing was written, and nothing must be. What was there before may be in use: a stop takes it away,
                // once all that stands on it has ended.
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

    /// Tells the log by which client this node will write, and returns its address. The error says why it must not.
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

    /// Maps it, again and again while that may help.
    async fn map_new(&self, until: Instant) -> Result<Mapping, ResourceError> {
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let monitors = MONITORS.min(left / 2);
            let attempt = move |spec: &kinds::Rbd| map(spec, monitors, left.saturating_sub(monitors + REST));
            let error = match self.call(Operation::Start, "the map request", until, attempt).await? {
                Ok(()) => break,
                Err(MapError::Kernel(error)) => error,
                Err(MapError::Said(cause)) => {
                    let remedy = format!("check `rbd info {}`, `ceph -s` and dmesg", self.spec.full_name());
                    return Err(self.failed(Operation::Start, cause, remedy));
                }
                Err(MapError::Key(cause)) => {
                    let remedy =
                        format!("save the output of `ceph auth get client.{}` in the keyring file", self.spec.user);
                    return Err(self.failed(Operation::Start, cause, remedy));
                }
            };
            if may_pass(&error) && Instant::now() + monitors + AGAIN < until {
                warn!(resource = self.label, image = self.spec.full_name(), %error, "cannot map RBD image yet");
                sleep(AGAIN).await;
                continue;
            }
            let errno = error.raw_os_error();
            let until = until + Duration::from_secs(1);
            let (cause, remedy) =
                self.call(Operation::Start, "the failure diagnosis", until, move |spec| explain(spec, &error)).await?;
            let mut failed = self.failed(Operation::Start, cause, remedy);
            if let ResourceError::Failed { errno: place, .. } = &mut failed {
                *place = errno;
            }
            return Err(failed);
        }
        let found = self.find(Operation::Start)?;
        found.ok_or_else(|| {
            self.failed(Operation::Start, "the kernel reported success, but the image is not mapped", "check dmesg")
        })
    }

    /// Its name among the devices, for where udev does not make it.
    fn link(&self, mapping: &Mapping) -> Result<(), ResourceError> {
        let link = self.spec.link();
        put_link(&link, &mapping.device()).map_err(|e| {
            let remedy = "check that /dev is writable";
            self.common.refused(Operation::Start, link.display().to_string(), "cannot create the link", &e, remedy)
        })
    }

    async fn unmap(&mut self) -> Result<(), ResourceError> {
        let timeout = self.common.timeouts.stop;
        let (begin, until) = (Instant::now(), limit(timeout));
        self.settled(Operation::Stop, until).await?;
        let mut force = false;
        loop {
            let Some(mapping) = self.find(Operation::Stop)? else {
                self.forget_link();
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
            if busy && begin.elapsed() + PASSING < timeout / 4 {
                // Who looks at a device in passing (udev) is soon gone.
                sleep(PASSING).await;
                continue;
            }
            let device = mapping.device();
            if !busy {
                let cause = format!("cannot unmap {} ({error})", device.display());
                return Err(self.failed(Operation::Stop, cause, "check dmesg and `ceph -s`"));
            }
            let search = move |_: &_| device::users(mapping.device(), mapping.dev).unwrap_or_default().join("; ");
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

    /// Takes the name away if it leads nowhere.
    fn forget_link(&self) {
        let link = self.spec.link();
        if link.is_symlink() && !link.exists() {
            drop(fs::remove_file(link));
        }
    }

    /// It is mapped; and where the storage answers, it lets this client read.
    async fn look(&mut self) -> Result<Health, ResourceError> {
        let Some(mapping) = self.find(Operation::Monitor)? else { return Ok(Health::Stopped) };
        let until = limit(self.common.timeouts.monitor.min(READ));
        let (device, shown) = (mapping.device(), mapping.device());
        let read = self.reads.run("the read test", until, move || device::read_block(&device)).await;
        match &read {
            // To stop what waits for its storage helps nobody: it goes on by itself when that is back.
            Err(hung) if !self.silent => {
                warn!(
                    resource = self.label,
                    device = %shown.display(),
                    error = %hung,
                    "Ceph storage is not responding; check `ceph -s`"
                );
            }
            Ok(_) if self.silent => info!(resource = self.label, "Ceph storage is responding again"),
            _ => {}
        }
        self.silent = read.is_err();
        Ok(match read {
            Ok(Err(error)) => Health::Failed(format!(
                "cannot read {}: {error}; the client may be blocklisted, so check `ceph osd blocklist ls` and dmesg",
                shown.display()
            )),
            Ok(Ok(())) | Err(_) => Health::Running,
        })
    }
}

/// Makes a link, or corrects it.
fn put_link(link: &Path, target: &Path) -> io::Result<()> {
    if fs::read_link(link).is_ok_and(|there| there == target || link.canonicalize().is_ok_and(|there| there == target))
    {
        return Ok(());
    }
    if let Some(folder) = link.parent() {
        fs::create_dir_all(folder)?;
    }
    match fs::remove_file(link) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    match symlink(target, link) {
        // udev was as quick.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        done => done,
    }
}

impl Build for kinds::Rbd {
    fn build(&self, common: &Common, notifier: &Notifier) -> Box<dyn Resource> {
        Box::new(Rbd::new(common, self, notifier))
    }
}

impl Resource for Rbd {
    fn name(&self) -> &str {
        &self.label
    }

    fn timeouts(&self) -> Timeouts {
        self.common.timeouts
    }

    /// Loads the driver.
    fn attend(&mut self) -> Work<'_, ()> {
        if is_loaded(&self.spec) {
            return Work::ok(());
        }
        Work::pending(async move {
            let modprobe = Caller::new(self.common.file("log"), self.common.file("json"));
            let module = module(&self.spec);
            let words = ["modprobe", module].map(str::to_owned).to_vec();
            let remedy = "install a kernel that includes this module (Debian kernels do), or choose another `driver`";
            match modprobe.call(words, Vec::new()).await {
                Ok(_) if is_loaded(&self.spec) => Ok(()),
                Ok(answer) => Err(self.common.failed(
                    Operation::Attend,
                    format!("kernel module {module}"),
                    answer.words(),
                    remedy,
                )),
                Err(error) => {
                    Err(self.common.refused(Operation::Attend, "modprobe", "cannot run the command", &error, remedy))
                }
            }
        })
    }

    fn readiness(&mut self) -> Work<'_, Readiness> {
        let not = |why: String| Work::ok(Readiness::NotReady(why));
        if !is_loaded(&self.spec) {
            let module = module(&self.spec);
            return not(format!("kernel module {module} is not loaded; run `modprobe {module}`"));
        }
        if self.spec.driver == Driver::Nbd && !Path::new(SERVER).exists() {
            return not(format!("{SERVER} not found; install rbd-nbd"));
        }
        if let Err(error) = File::open(&self.spec.keyring) {
            return not(format!("cannot read {}: {error}", self.spec.keyring.display()));
        }
        if !self.spec.is_read_only() && !Path::new(TOOL).exists() {
            return not(format!("{TOOL} not found, but it is required for fencing; install ceph-common"));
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
        Work::pending(self.look())
    }

    fn monitor_interval(&self) -> Option<Duration> {
        self.common.monitor_interval
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;
    use crate::common::tests::{block_on, common, context, done};

    fn image(run_dir: &Path) -> Rbd {
        let spec = kinds::Rbd { image: "no-such-image".to_owned(), ..sysfs::tests::spec() };
        Rbd::new(&common(run_dir, "disk"), &spec, &Notifier::new(|_| {}))
    }

    #[test]
    fn a_stop_waits_for_the_mapping_that_a_dropped_start_has_left_under_way() {
        let dir = tempfile::tempdir().unwrap();
        block_on(async {
            let mut image = image(dir.path());
            let (free, held) = channel::<()>();
            let start = image.call(Operation::Start, "the mapping", Instant::now(), move |_| held.recv());
            start.await.unwrap_err();
            let usual = image.common.timeouts;
            image.common.timeouts = Timeouts::all(Duration::from_millis(50));
            let error = image.unmap().await.unwrap_err().to_string();
            assert!(error.contains("the mapping has been blocked"), "{error}");
            free.send(()).unwrap();
            image.common.timeouts = usual;
            done(image.stop(&context(1))).await.unwrap();
        });
    }
}
