//! Volumes of LVM as a resource: active on the owner alone. The volume group is marked as the owner's first, so that no other
//! machine activates it, by hand or when it boots.

// Compiled in baton-config, whose list of kinds names it; rustfmt needs this line.
#[cfg(rustfmt)]
mod config;

mod active;
pub(crate) mod tools;

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};

use self::{
    active::{Active, POOL, active},
    tools::{Refused, Report, Tools},
};
use super::{
    Build, Common, Context, Health, Notifier, Operation, Resource, ResourceError, Timeouts, Work,
    blocking_calls::{Calls, limit},
    device,
};
use baton_config::kinds;

/// What killing a tool may take beyond its time.
const KILLING: Duration = Duration::from_millis(300);
/// Between two attempts to deactivate what is in use: whoever looks at a device for a moment (udev) is soon gone.
const AGAIN: Duration = Duration::from_millis(500);
/// From here on a pool is called nearly full, percent.
const NEARLY_FULL: f64 = 90.0;

/// Volumes of one group.
#[derive(Debug)]
pub struct Lvm {
    common: Common,
    label: String,
    spec: kinds::Lvm,
    tools: Arc<Tools>,
    calls: Calls,
    /// The volumes that must be active while it runs, once that is known.
    wanted: Vec<String>,
    /// The pools that its volumes are in, once that is known.
    pools: Option<Vec<String>>,
    /// Whether it was told that a pool is nearly full.
    warned: bool,
    /// Which volumes were told to lack a disk.
    degraded: Vec<String>,
}

impl Lvm {
    /// Nothing is looked at yet.
    pub fn new(common: &Common, spec: &kinds::Lvm) -> Self {
        Self {
            common: common.clone(),
            label: common.name(),
            spec: spec.clone(),
            tools: Arc::new(Tools::new(spec, &common.node)),
            calls: Calls::default(),
            wanted: spec.volumes.clone(),
            pools: None,
            warned: false,
            degraded: Vec::new(),
        }
    }

    /// Calls a tool on a thread that may wait.
    async fn call<T: Send + 'static>(
        &self,
        operation: Operation,
        what: &'static str,
        until: Instant,
        call: impl FnOnce(&Tools, Duration) -> Result<T, Refused> + Send + 'static,
    ) -> Result<T, ResourceError> {
        let tools = Arc::clone(&self.tools);
        let limit = until.saturating_duration_since(Instant::now());
        let done = self.calls.run(what, until + KILLING, move || call(&tools, limit)).await;
        let remedy = "check dmesg for disk errors, and run `vgs` and `lvs`";
        match done {
            Ok(Ok(done)) => Ok(done),
            Ok(Err(refused)) => Err(self.common.failed(operation, refused.command, refused.cause, remedy)),
            Err(hung) => Err(self.common.failed(operation, self.spec.vg.clone(), hung.to_string(), remedy)),
        }
    }

    /// What is active of the volume group here.
    fn all(&self, operation: Operation) -> Result<Vec<Active>, ResourceError> {
        active(&self.spec.vg).map_err(|error| {
            self.common.refused(operation, "/sys/block", "cannot read the directory", &error, "mount sysfs on /sys")
        })
    }

    fn is_ours(&self, device: &Active) -> bool {
        self.spec.volumes.is_empty() || self.spec.volumes.contains(&device.volume)
    }

    /// What is active of it here.
    fn active(&self, operation: Operation) -> Result<Vec<Active>, ResourceError> {
        Ok(self.all(operation)?.into_iter().filter(|device| self.is_ours(device)).collect())
    }

    /// What a stop must see go: its volumes, and their pools, which two machines must not write to either. A pool stays for other resources
    /// of the group, whose stop sees it go.
    fn left(&self) -> Result<Vec<Active>, ResourceError> {
        let all = self.all(Operation::Stop)?;
        let is_pool = |device: &Active| {
            let name = device.volume.strip_suffix(POOL);
            name.is_some_and(|name| self.pools.iter().flatten().any(|pool| pool == name))
        };
        let stays = |device: &Active| {
            let above = device.above(&all);
            !above.is_empty() && above.iter().all(|volume| self.spec.beside.contains(&volume.volume))
        };
        let left = all.iter().filter(|device| self.is_ours(device) || is_pool(device) && !stays(device));
        Ok(left.cloned().collect())
    }

    /// Asks LVM for the pools of its volumes, where no start of this agent has.
    async fn find_pools(&mut self, until: Instant) -> Result<(), ResourceError> {
        let all = self.all(Operation::Stop)?;
        let is_known = self.pools.is_some() || self.spec.volumes.is_empty();
        if is_known || !all.iter().any(|device| device.volume.ends_with(POOL)) {
            return Ok(());
        }
        match self.call(Operation::Stop, "the volume group query", until, Tools::report).await {
            Ok(report) => self.pools = Some(self.pools_in(&report)),
            // The volumes have to go all the same.
            Err(error) if all.iter().any(|device| self.is_ours(device)) => {
                warn!(resource = self.label, %error, "cannot determine the pools of the logical volumes");
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn pools_in(&self, report: &Report) -> Vec<String> {
        let ours = report.volumes.iter().filter(|volume| self.spec.volumes.contains(&volume.name));
        ours.filter_map(|volume| volume.pool.clone()).collect()
    }

    async fn activate(&mut self) -> Result<(), ResourceError> {
        let failed = Operation::Start;
        let until = limit(self.common.timeouts.start);
        let report = self.call(failed, "the volume group query", until, Tools::report).await?;
        self.check_there(&report)?;
        self.pools = Some(self.pools_in(&report));
        self.take(&report, until).await?;
        let whole = report.volumes.iter().filter(|v| !v.skipped).map(|v| v.name.clone());
        self.wanted = if self.spec.volumes.is_empty() { whole.collect() } else { self.spec.volumes.clone() };
        self.call(failed, "the volume activation", until, |tools, limit| tools.activate(true, limit)).await?;
        // The effect, not the intent.
        match self.look(failed)? {
            Health::Running => {
                info!(
                    resource = self.label,
                    vg = self.spec.vg,
                    volumes = self.wanted.join(", "),
                    "logical volumes activated"
                );
                Ok(())
            }
            Health::Stopped => {
                let cause = "LVM reported success, but no volume is active";
                let remedy = "check `volume_list` in lvm.conf(5) and `lvs -o +lv_skip_activation`";
                Err(self.common.failed(failed, self.spec.vg.clone(), cause, remedy))
            }
            Health::Failed(cause) => {
                Err(self.common.failed(failed, self.spec.vg.clone(), cause, "check `lvs` and dmesg"))
            }
        }
    }

    fn check_there(&self, report: &Report) -> Result<(), ResourceError> {
        let vg = self.spec.vg.clone();
        if report.volumes.is_empty() {
            let remedy = format!("create one, for example with `lvcreate -n db -L 10G {vg}`");
            return Err(self.common.failed(Operation::Start, vg, "the volume group has no logical volumes", remedy));
        }
        let missing = self.spec.volumes.iter().find(|name| !report.volumes.iter().any(|v| v.name == **name));
        match missing {
            Some(name) => {
                let there: Vec<&str> = report.volumes.iter().map(|v| v.name.as_str()).collect();
                let remedy = format!("correct `volumes` (available: {})", there.join(", "));
                Err(self.common.failed(Operation::Start, format!("{vg}/{name}"), "no such logical volume", remedy))
            }
            None => Ok(()),
        }
    }

    /// Marks the volume group as this machine's. It may be taken from the other nodes of the group: whoever starts it has the right
    /// to its storage, and they have not (docs/internals/safety.md). From anybody else it is not taken.
    async fn take(&self, report: &Report, until: Instant) -> Result<(), ResourceError> {
        let me = self.common.node.as_str();
        let owners: Vec<String> = report.owners(self.spec.mark).into_iter().map(str::to_owned).collect();
        if owners == [me] {
            return Ok(());
        }
        if let Some(other) = owners.iter().find(|owner| *owner != me && !self.common.nodes.contains(owner)) {
            let vg = &self.spec.vg;
            let cause = format!(
                "the volume group belongs to \"{other}\", which is not a node of this group, and may be active there"
            );
            let remedy = format!("release it there with `vgchange -an {vg}` and then `vgchange --systemid \"\" {vg}`");
            return Err(self.common.failed(Operation::Start, vg.clone(), cause, remedy));
        }
        if !owners.is_empty() {
            info!(resource = self.label, vg = self.spec.vg, from = owners.join(", "), "taking over volume group");
        }
        let take = move |tools: &Tools, limit| {
            let before: Vec<&str> = owners.iter().map(String::as_str).collect();
            tools.take(&before, limit)
        };
        self.call(Operation::Start, "the volume group ownership change", until, take).await
    }

    async fn deactivate(&mut self) -> Result<(), ResourceError> {
        let failed = Operation::Stop;
        let timeout = self.common.timeouts.stop;
        let until = limit(timeout);
        // A start that was dropped may have left LVM at work, and the kernel shows no volume before it is active.
        self.call(failed, "the logical volume query", until, |_, _| Ok(())).await?;
        self.find_pools(half(until)).await?;
        loop {
            if self.left()?.is_empty() {
                return Ok(());
            }
            let refused = self
                .call(failed, "the volume deactivation", half(until), |tools, limit| tools.activate(false, limit))
                .await;
            let mut left = self.left()?;
            if let (Err(error), false) = (&refused, left.is_empty()) {
                // LVM has to read its disks first. That they are out of reach is no reason to keep the volumes.
                let remove = move |tools: &Tools, limit| tools.remove(left, limit);
                match self.call(failed, "the device-mapper removal", until, remove).await {
                    Ok(()) => warn!(
                        resource = self.label,
                        %error,
                        "LVM deactivation failed; removed the volumes from the device mapper directly"
                    ),
                    Err(error) => debug!(
                        resource = self.label,
                        %error,
                        "cannot remove the volumes from the device mapper"
                    ),
                }
                left = self.left()?;
            }
            if left.is_empty() {
                info!(resource = self.label, vg = self.spec.vg, "logical volumes deactivated");
                return Ok(());
            }
            if Instant::now() + AGAIN < until - timeout / 2 {
                sleep(AGAIN).await;
                continue;
            }
            let search = move |_: &Tools, _| Ok(left.into_iter().map(|a| (users(&a), a.volume)).collect::<Vec<_>>());
            let used = self.call(failed, "the search for processes using the volumes", until, search).await?;
            let used: Vec<String> = used
                .into_iter()
                .filter(|(users, _)| !users.is_empty())
                .map(|(users, volume)| format!("{volume} is in use by {users}"))
                .collect();
            return match (used.is_empty(), refused) {
                (true, Err(error)) => Err(error),
                (true, Ok(())) => {
                    let cause = "LVM reported success, but some volumes are still active";
                    Err(self.common.failed(failed, self.spec.vg.clone(), cause, "check `dmsetup ls --tree`"))
                }
                (false, _) => {
                    let remedy = "stop them, or make sure that whatever starts them stops before this resource";
                    Err(self.common.failed(failed, self.spec.vg.clone(), used.join("; "), remedy))
                }
            };
        }
    }

    /// Whether what must be active is, as the kernel sees it.
    fn look(&mut self, operation: Operation) -> Result<Health, ResourceError> {
        let active = self.active(operation)?;
        if active.is_empty() {
            return Ok(Health::Stopped);
        }
        let missing: Vec<&str> =
            self.wanted.iter().filter(|name| !is_active(&active, name)).map(String::as_str).collect();
        Ok(match missing.as_slice() {
            [] => Health::Running,
            names => Health::Failed(format!("{} in volume group {} is not active", names.join(", "), self.spec.vg)),
        })
    }

    /// The kernel's view, then what LVM knows of pools and missing disks.
    async fn monitor_now(&mut self) -> Result<Health, ResourceError> {
        let mut health = self.look(Operation::Monitor)?;
        // Of a whole volume group, LVM says which volumes there still are.
        let is_known = !self.spec.volumes.is_empty();
        if health == Health::Stopped || is_known && health != Health::Running {
            return Ok(health);
        }
        let until = limit(self.common.timeouts.monitor);
        let report = match self.call(Operation::Monitor, "the logical volume query", until, Tools::report).await {
            Ok(report) => report,
            // The volumes are there; that LVM is slow, or another disk ill, is no failure of theirs.
            Err(error) => {
                warn!(resource = self.label, %error, "cannot query logical volume health");
                return Ok(health);
            }
        };
        if health != Health::Running && !report.volumes.is_empty() {
            // Somebody has removed one: the snapshot of a backup, say.
            self.wanted.retain(|name| report.volumes.iter().any(|volume| volume.name == *name));
            health = self.look(Operation::Monitor)?;
        }
        if health != Health::Running {
            return Ok(health);
        }
        let mine = || report.volumes.iter().filter(|v| self.wanted.is_empty() || self.wanted.contains(&v.name));
        if let Some(ill) = mine().find(|v| v.is_ill()) {
            return Ok(Health::Failed(format!("{}/{} is unhealthy ({})", self.spec.vg, ill.name, ill.health)));
        }
        let degraded: Vec<String> = mine().filter(|v| v.is_degraded()).map(|v| v.name.clone()).collect();
        if let Some(lost) = self.unreadable(&degraded, until).await? {
            return Ok(Health::Failed(format!("{}/{lost}", self.spec.vg)));
        }
        let fullest = mine().find(|v| v.full.is_some_and(|percent| percent >= NEARLY_FULL)).map(|v| (&v.name, v.full));
        if let (Some((volume, Some(percent))), false) = (fullest, self.warned) {
            warn!(
                resource = self.label,
                volume, percent, "thin volume or pool is nearly full; writes fail once it is full"
            );
        }
        self.warned = fullest.is_some();
        if degraded != self.degraded && !degraded.is_empty() {
            let volumes = degraded.join(", ");
            warn!(
                resource = self.label,
                volumes, "disk missing, but the remaining disks have all data; check `lvs -a -o +devices`"
            );
        }
        self.degraded = degraded;
        Ok(Health::Running)
    }

    /// Which of these volumes that lack a disk lacks too many, and why.
    async fn unreadable(&self, degraded: &[String], until: Instant) -> Result<Option<String>, ResourceError> {
        if degraded.is_empty() {
            return Ok(None);
        }
        let devices = self.active(Operation::Monitor)?.into_iter().filter(|device| degraded.contains(&device.volume));
        let devices: Vec<Active> = devices.collect();
        let read = move |_: &Tools, _| {
            let lost = |device: &Active| Some((device.volume.clone(), device::read_block(&device.path).err()?));
            Ok(devices.iter().find_map(lost))
        };
        let lost = self.call(Operation::Monitor, "the read test of a degraded volume", until, read).await?;
        Ok(lost.map(|(volume, error)| format!("{volume} is missing disks and cannot be read ({error})")))
    }
}

/// Whether a volume is among those that are active; a pool of thin volumes may be so by its inner device alone.
fn is_active(active: &[Active], name: &str) -> bool {
    active.iter().any(|a| a.volume == name || a.volume.strip_suffix("-tpool") == Some(name))
}

/// When half of the time is over: where LVM hangs, the device mapper needs the rest.
fn half(until: Instant) -> Instant {
    let now = Instant::now();
    now + until.saturating_duration_since(now) / 2
}

fn users(volume: &Active) -> String {
    device::users(volume.path.clone(), volume.dev).unwrap_or_default().join("; ")
}

impl Build for kinds::Lvm {
    fn build(&self, common: &Common, _notifier: &Notifier) -> Box<dyn Resource> {
        Box::new(Lvm::new(common, self))
    }
}

impl Resource for Lvm {
    fn name(&self) -> &str {
        &self.label
    }

    fn timeouts(&self) -> Timeouts {
        self.common.timeouts
    }

    fn probe(&mut self) -> Work<'_, Health> {
        Work::Done(self.look(Operation::Probe))
    }

    fn start(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(self.activate())
    }

    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(self.deactivate())
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        Work::pending(self.monitor_now())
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

    #[test]
    fn a_stop_waits_for_the_activation_that_a_dropped_start_has_left_under_way() {
        let dir = tempfile::tempdir().unwrap();
        let spec = kinds::Lvm {
            vg: "no-such-group".to_owned(),
            volumes: Vec::new(),
            mark: kinds::Mark::SystemId,
            devices: Vec::new(),
            beside: Vec::new(),
        };
        block_on(async {
            let mut volumes = Lvm::new(&common(dir.path(), "volumes"), &spec);
            let (free, held) = channel::<()>();
            let under_way = move |_: &Tools, _| Ok(held.recv().is_ok());
            let start = volumes.call(Operation::Start, "the activation", Instant::now(), under_way);
            start.await.unwrap_err();
            let usual = volumes.common.timeouts;
            volumes.common.timeouts = Timeouts::all(Duration::from_millis(50));
            let error = volumes.deactivate().await.unwrap_err().to_string();
            assert!(error.contains("the activation has been blocked"), "{error}");
            free.send(()).unwrap();
            volumes.common.timeouts = usual;
            done(volumes.stop(&context(1))).await.unwrap();
        });
    }
}
