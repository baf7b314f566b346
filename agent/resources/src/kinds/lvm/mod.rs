//! `kind = "lvm"`: logical volumes that are active only on the owner.
//!
//! The owner first marks the volume group as its own, so that no other machine activates it,
//! manually or at boot.

pub mod config;

mod active;
pub(crate) mod tools;

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};

use self::{
    active::{ActiveVolume, POOL_SUFFIX, active},
    tools::{CommandError, Tools, VgReport},
};
use crate::{
    Capabilities, Context, Health, Operation, Resource, ResourceError, ResourceInfo, Timeouts, Work, block_device,
    blocking_calls::{BlockingCalls, deadline},
};

/// The extra time for killing a command that has timed out.
const KILL_MARGIN: Duration = Duration::from_millis(300);
/// The interval between attempts to deactivate a busy volume. udev, for example, opens devices
/// briefly.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The usage at which a thin volume or pool causes a warning.
const NEARLY_FULL_PERCENT: f64 = 90.0;

/// The volumes of one volume group as a resource.
#[derive(Debug)]
pub struct Lvm {
    common: ResourceInfo,
    label: String,
    spec: config::Lvm,
    tools: Arc<Tools>,
    calls: BlockingCalls,
    /// The volumes that must be active while the resource runs, once they are known.
    required: Vec<String>,
    /// The thin pools of the resource's volumes, once they are known.
    pools: Option<Vec<String>>,
    /// Whether the warning about a nearly full pool has been logged.
    warned: bool,
    /// The volumes that were last logged as missing a disk.
    degraded: Vec<String>,
}

impl Lvm {
    pub fn new(common: &ResourceInfo, spec: &config::Lvm) -> Self {
        Self {
            common: common.clone(),
            label: common.name(),
            spec: spec.clone(),
            tools: Arc::new(Tools::new(spec, &common.node)),
            calls: BlockingCalls::default(),
            required: spec.volumes.clone(),
            pools: None,
            warned: false,
            degraded: Vec::new(),
        }
    }

    /// Runs an LVM command on a blocking thread.
    async fn call<T: Send + 'static>(
        &self,
        operation: Operation,
        description: &'static str,
        until: Instant,
        call: impl FnOnce(&Tools, Duration) -> Result<T, CommandError> + Send + 'static,
    ) -> Result<T, ResourceError> {
        let tools = Arc::clone(&self.tools);
        let limit = until.saturating_duration_since(Instant::now());
        let done = self.calls.run(description, until + KILL_MARGIN, move || call(&tools, limit)).await;
        let remedy = "check dmesg for disk errors, and run `vgs` and `lvs`";
        match done {
            Ok(Ok(done)) => Ok(done),
            Ok(Err(refused)) => Err(self.common.failed(operation, refused.command, refused.cause, remedy)),
            Err(hung) => Err(self.common.failed(operation, self.spec.vg.clone(), hung.to_string(), remedy)),
        }
    }

    /// Returns all active devices of the volume group.
    fn active_in_vg(&self, operation: Operation) -> Result<Vec<ActiveVolume>, ResourceError> {
        active(&self.spec.vg).map_err(|error| {
            self.common.io_error(operation, "/sys/block", "cannot read the directory", &error, "mount sysfs on /sys")
        })
    }

    fn is_ours(&self, device: &ActiveVolume) -> bool {
        self.spec.volumes.is_empty() || self.spec.volumes.contains(&device.volume)
    }

    /// Returns the active devices that belong to this resource.
    fn active(&self, operation: Operation) -> Result<Vec<ActiveVolume>, ResourceError> {
        Ok(self.active_in_vg(operation)?.into_iter().filter(|device| self.is_ours(device)).collect())
    }

    /// Returns the devices that a stop has yet to remove: the resource's volumes, and their pools,
    /// which two machines must not write to either. A pool that only sibling resources still use is
    /// left to their stop.
    fn remaining(&self) -> Result<Vec<ActiveVolume>, ResourceError> {
        let all = self.active_in_vg(Operation::Stop)?;
        let is_pool = |device: &ActiveVolume| {
            let name = device.volume.strip_suffix(POOL_SUFFIX);
            name.is_some_and(|name| self.pools.iter().flatten().any(|pool| pool == name))
        };
        let stays = |device: &ActiveVolume| {
            let above = device.above(&all);
            !above.is_empty() && above.iter().all(|volume| self.spec.sibling_volumes.contains(&volume.volume))
        };
        let still_active = all.iter().filter(|device| self.is_ours(device) || is_pool(device) && !stays(device));
        Ok(still_active.cloned().collect())
    }

    /// Queries the pools of the resource's volumes, unless a start by this agent already has.
    async fn find_pools(&mut self, until: Instant) -> Result<(), ResourceError> {
        let all = self.active_in_vg(Operation::Stop)?;
        let is_known = self.pools.is_some() || self.spec.volumes.is_empty();
        if is_known || !all.iter().any(|device| device.volume.ends_with(POOL_SUFFIX)) {
            return Ok(());
        }
        match self.call(Operation::Stop, "the volume group query", until, Tools::report).await {
            Ok(report) => self.pools = Some(self.pools_in(&report)),
            // The volumes must be deactivated regardless.
            Err(error) if all.iter().any(|device| self.is_ours(device)) => {
                warn!(resource = self.label, %error, "cannot determine the pools of the logical volumes");
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn pools_in(&self, report: &VgReport) -> Vec<String> {
        let ours = report.volumes.iter().filter(|volume| self.spec.volumes.contains(&volume.name));
        ours.filter_map(|volume| volume.pool.clone()).collect()
    }

    async fn activate(&mut self) -> Result<(), ResourceError> {
        let operation = Operation::Start;
        let until = deadline(self.common.timeouts.start);
        let report = self.call(operation, "the volume group query", until, Tools::report).await?;
        self.check_volumes_exist(&report)?;
        self.pools = Some(self.pools_in(&report));
        self.take_ownership(&report, until).await?;
        let whole = report.volumes.iter().filter(|v| !v.skipped).map(|v| v.name.clone());
        self.required = if self.spec.volumes.is_empty() { whole.collect() } else { self.spec.volumes.clone() };
        self.call(operation, "the volume activation", until, |tools, limit| tools.activate(true, limit)).await?;
        // Verify that the volumes are actually active.
        match self.check_active(operation)? {
            Health::Running => {
                info!(
                    resource = self.label,
                    vg = self.spec.vg,
                    volumes = self.required.join(", "),
                    "logical volumes activated"
                );
                Ok(())
            }
            Health::Stopped => {
                let cause = "LVM reported success, but no volume is active";
                let remedy = "check `volume_list` in lvm.conf(5) and `lvs -o +lv_skip_activation`";
                Err(self.common.failed(operation, self.spec.vg.clone(), cause, remedy))
            }
            Health::Failed(cause) => {
                Err(self.common.failed(operation, self.spec.vg.clone(), cause, "check `lvs` and dmesg"))
            }
        }
    }

    fn check_volumes_exist(&self, report: &VgReport) -> Result<(), ResourceError> {
        let vg = self.spec.vg.clone();
        if report.volumes.is_empty() {
            let remedy = format!("create one, for example with `lvcreate -n db -L 10G {vg}`");
            return Err(self.common.failed(Operation::Start, vg, "the volume group has no logical volumes", remedy));
        }
        let missing = self.spec.volumes.iter().find(|name| !report.volumes.iter().any(|v| v.name == **name));
        match missing {
            Some(name) => {
                let available: Vec<&str> = report.volumes.iter().map(|v| v.name.as_str()).collect();
                let remedy = format!("correct `volumes` (available: {})", available.join(", "));
                Err(self.common.failed(Operation::Start, format!("{vg}/{name}"), "no such logical volume", remedy))
            }
            None => Ok(()),
        }
    }

    /// Marks the volume group as this machine's. It may be taken from another node of the group,
    /// because the node that starts the group has the exclusive right to its storage
    /// (docs/internals/safety.md). It is never taken from any other machine.
    async fn take_ownership(&self, report: &VgReport, until: Instant) -> Result<(), ResourceError> {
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
            tools.take_ownership(&before, limit)
        };
        self.call(Operation::Start, "the volume group ownership change", until, take).await
    }

    async fn deactivate(&mut self) -> Result<(), ResourceError> {
        let operation = Operation::Stop;
        let timeout = self.common.timeouts.stop;
        let until = deadline(timeout);
        // Wait for a command that a cancelled start left running, because sysfs does not show a
        // volume until it is active.
        self.call(operation, "the logical volume query", until, |_, _| Ok(())).await?;
        self.find_pools(halfway_to(until)).await?;
        loop {
            if self.remaining()?.is_empty() {
                return Ok(());
            }
            let refused = self
                .call(operation, "the volume deactivation", halfway_to(until), |tools, limit| {
                    tools.activate(false, limit)
                })
                .await;
            let mut still_active = self.remaining()?;
            if let (Err(error), false) = (&refused, still_active.is_empty()) {
                // LVM has to read the disks first. If they are unreachable, remove the devices
                // directly.
                let remove = move |tools: &Tools, limit| tools.remove(still_active, limit);
                match self.call(operation, "the device-mapper removal", until, remove).await {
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
                still_active = self.remaining()?;
            }
            if still_active.is_empty() {
                info!(resource = self.label, vg = self.spec.vg, "logical volumes deactivated");
                return Ok(());
            }
            if Instant::now() + RETRY_INTERVAL < until - timeout / 2 {
                sleep(RETRY_INTERVAL).await;
                continue;
            }
            let search =
                move |_: &Tools, _| Ok(still_active.into_iter().map(|a| (users(&a), a.volume)).collect::<Vec<_>>());
            let used = self.call(operation, "the search for processes using the volumes", until, search).await?;
            let used: Vec<String> = used
                .into_iter()
                .filter(|(users, _)| !users.is_empty())
                .map(|(users, volume)| format!("{volume} is in use by {users}"))
                .collect();
            return match (used.is_empty(), refused) {
                (true, Err(error)) => Err(error),
                (true, Ok(())) => {
                    let cause = "LVM reported success, but some volumes are still active";
                    Err(self.common.failed(operation, self.spec.vg.clone(), cause, "check `dmsetup ls --tree`"))
                }
                (false, _) => {
                    let remedy = "stop them, or make sure that whatever starts them stops before this resource";
                    Err(self.common.failed(operation, self.spec.vg.clone(), used.join("; "), remedy))
                }
            };
        }
    }

    /// Checks in sysfs that all required volumes are active.
    fn check_active(&mut self, operation: Operation) -> Result<Health, ResourceError> {
        let active = self.active(operation)?;
        if active.is_empty() {
            return Ok(Health::Stopped);
        }
        let missing: Vec<&str> =
            self.required.iter().filter(|name| !is_active(&active, name)).map(String::as_str).collect();
        Ok(match missing.as_slice() {
            [] => Health::Running,
            names => Health::Failed(format!("{} in volume group {} is not active", names.join(", "), self.spec.vg)),
        })
    }

    /// Checks sysfs, and then queries LVM for full pools and missing disks.
    async fn monitor_volumes(&mut self) -> Result<Health, ResourceError> {
        let mut health = self.check_active(Operation::Monitor)?;
        // For a whole volume group, only LVM knows which volumes still exist.
        let is_known = !self.spec.volumes.is_empty();
        if health == Health::Stopped || is_known && health != Health::Running {
            return Ok(health);
        }
        let until = deadline(self.common.timeouts.monitor);
        let report = match self.call(Operation::Monitor, "the logical volume query", until, Tools::report).await {
            Ok(report) => report,
            // A slow LVM or an unrelated failing disk is not a failure of these volumes.
            Err(error) => {
                warn!(resource = self.label, %error, "cannot query logical volume health");
                return Ok(health);
            }
        };
        if health != Health::Running && !report.volumes.is_empty() {
            // A volume may have been removed, such as the snapshot of a backup.
            self.required.retain(|name| report.volumes.iter().any(|volume| volume.name == *name));
            health = self.check_active(Operation::Monitor)?;
        }
        if health != Health::Running {
            return Ok(health);
        }
        let monitored =
            || report.volumes.iter().filter(|v| self.required.is_empty() || self.required.contains(&v.name));
        if let Some(unhealthy) = monitored().find(|v| v.is_unhealthy()) {
            return Ok(Health::Failed(format!(
                "{}/{} is unhealthy ({})",
                self.spec.vg, unhealthy.name, unhealthy.health
            )));
        }
        let degraded: Vec<String> = monitored().filter(|v| v.is_degraded()).map(|v| v.name.clone()).collect();
        if let Some(lost) = self.unreadable(&degraded, until).await? {
            return Ok(Health::Failed(format!("{}/{lost}", self.spec.vg)));
        }
        let fullest = monitored()
            .find(|v| v.full.is_some_and(|percent| percent >= NEARLY_FULL_PERCENT))
            .map(|v| (&v.name, v.full));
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

    /// Describes the first of these degraded volumes that can no longer be read.
    async fn unreadable(&self, degraded: &[String], until: Instant) -> Result<Option<String>, ResourceError> {
        if degraded.is_empty() {
            return Ok(None);
        }
        let devices = self.active(Operation::Monitor)?.into_iter().filter(|device| degraded.contains(&device.volume));
        let devices: Vec<ActiveVolume> = devices.collect();
        let read = move |_: &Tools, _| {
            let lost =
                |device: &ActiveVolume| Some((device.volume.clone(), block_device::read_block(&device.path).err()?));
            Ok(devices.iter().find_map(lost))
        };
        let lost = self.call(Operation::Monitor, "the read test of a degraded volume", until, read).await?;
        Ok(lost.map(|(volume, error)| format!("{volume} is missing disks and cannot be read ({error})")))
    }
}

/// Returns whether a volume is active. For a thin pool, its `-tpool` device is enough.
fn is_active(active: &[ActiveVolume], name: &str) -> bool {
    active.iter().any(|a| a.volume == name || a.volume.strip_suffix("-tpool") == Some(name))
}

/// Returns the midpoint between now and the deadline. If LVM hangs, `dmsetup` needs the remaining
/// time.
fn halfway_to(until: Instant) -> Instant {
    let now = Instant::now();
    now + until.saturating_duration_since(now) / 2
}

fn users(volume: &ActiveVolume) -> String {
    block_device::users(volume.path.clone(), volume.dev).unwrap_or_default().join("; ")
}

impl Resource for Lvm {
    fn name(&self) -> &str {
        &self.label
    }

    fn timeouts(&self) -> Timeouts {
        self.common.timeouts
    }

    fn probe(&mut self) -> Work<'_, Health> {
        Work::Done(self.check_active(Operation::Probe))
    }

    fn start(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(self.activate())
    }

    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(self.deactivate())
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        Work::pending(self.monitor_volumes())
    }

    fn monitor_interval(&self) -> Option<Duration> {
        self.common.monitor_interval
    }
}

impl Capabilities for Lvm {}

#[cfg(test)]
mod tests;
