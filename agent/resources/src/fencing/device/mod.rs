//! Fence devices, which power a node off remotely through the standard fence agents.
//!
//! A node counts as off only when a status query confirms it, regardless of the result of the `off`
//! action.

mod agent;
mod controller;
mod fence;
mod kept_off;
mod liveness;
pub mod metadata;
mod pending_power_on;
mod profile;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use tokio::{sync::Mutex, time::Instant};
use tracing::{info, warn};

use baton_config::Config;
use baton_types::ids::VoterId;

pub(super) use self::fence::DeviceFence;
use self::{agent::AgentError, controller::Device};
pub use self::{
    agent::Power,
    fence::{IsUnreachable, PowerControl},
    kept_off::KeptOff,
    liveness::{Heartbeat, Heartbeats},
    pending_power_on::PendingPowerOn,
};

/// The fence devices of a cluster. Clones share the devices, so each device runs one operation at a
/// time.
#[derive(Clone)]
pub struct Devices {
    devices: Arc<[Device]>,
    nodes: Arc<BTreeMap<VoterId, NodePower>>,
    heartbeats: Heartbeats,
    /// Whether only a power cut counts as a fence, as in a two-node cluster.
    needs_power: bool,
    is_trial: bool,
}

impl fmt::Debug for Devices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Devices").field("devices", &self.devices).finish_non_exhaustive()
    }
}

/// The fencing state of one node.
#[derive(Debug)]
struct NodePower {
    name: Arc<str>,
    /// The time and result of the last confirmed power-off. The lock is held during a power
    /// operation, so that several groups can wait for one fence.
    off: Mutex<Option<(Instant, Fenced)>>,
}

/// A power-off that the devices have confirmed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fenced {
    /// The time from the request until every outlet was confirmed off.
    pub took: Duration,
    /// The names of the devices that powered the node off.
    pub devices: Vec<String>,
}

/// The failure of one device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The name of the device.
    pub device: String,
    pub cause: String,
    pub remedy: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}; {}", self.device, self.cause, self.remedy)
    }
}

/// The reason why a power operation or a status query failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeviceError {
    /// No device is configured for the node.
    #[error("no fence device is configured for {node}; add a [[fence_device]] with `nodes = [\"{node}\"]`")]
    Missing { node: String },
    #[error("Baton would have switched the power of {node}, but this is a trial")]
    Trial { node: String },
    /// The devices of every level failed.
    #[error("{node} {what}: {}", failures.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Failed {
        node: String,
        /// The part of the message that follows the node's name, such as "could not be powered
        /// off".
        what: &'static str,
        /// All failures, in chronological order.
        failures: Vec<Failure>,
    },
}

impl Devices {
    /// Creates the devices without running any fence agent.
    pub fn new(config: &Config) -> Self {
        let devices = config.shared.fence_devices.iter().cloned().map(Device::new);
        let node = |name: &Arc<str>| NodePower { name: Arc::clone(name), off: Mutex::default() };
        let nodes = config.shared.voters.values().map(|voter| (voter.id, node(&voter.name)));
        let heartbeats = Arc::new(|_| None);
        let needs_power = config.shared.two_nodes;
        Self {
            devices: devices.collect(),
            nodes: Arc::new(nodes.collect()),
            heartbeats,
            needs_power,
            is_trial: config.is_trial(),
        }
    }

    /// Returns the same devices, whose claims that a node is off are checked against its
    /// heartbeats.
    #[must_use]
    pub fn checked_against(self, heartbeats: Heartbeats) -> Self {
        Self { heartbeats, ..self }
    }

    /// Returns the same devices, of which only those that cut the power can fence.
    #[must_use]
    pub fn power_only(self) -> Self {
        Self { needs_power: true, ..self }
    }

    /// Returns whether some level of the node's devices has only devices for which `usable` is
    /// true.
    pub fn can_fence(&self, node: VoterId, usable: impl Fn(&str) -> bool) -> bool {
        self.levels(node).iter().any(|level| level.iter().all(|device| usable(device.name())))
    }

    /// Returns whether the named device's claim that a node is off can be relied on.
    pub async fn is_trusted(&self, name: &str) -> bool {
        self.untrusted(&self.devices.iter().filter(|device| device.name() == name).collect::<Vec<_>>()).await.is_empty()
    }

    /// Returns whether the named device cuts off a network or a disk instead of the power.
    pub async fn is_fabric(&self, name: &str) -> bool {
        let named = self.devices.iter().filter(|device| device.name() == name);
        join_all(named.map(Device::is_fabric)).await.contains(&true)
    }

    /// Reads the metadata of all agents, so that no fence has to wait for it.
    pub async fn prepare(&self) {
        join_all(self.devices.iter().map(Device::is_fabric)).await;
    }

    /// Distrusts devices that report a node as off while its heartbeats keep arriving.
    /// A node keeps running behind a closed switch port, so fabric devices are exempt.
    async fn verify_off(&self, devices: &[&Device], node: VoterId, name: &str) {
        let fabric = join_all(devices.iter().map(|device| device.is_fabric())).await;
        let power: Vec<_> = devices.iter().zip(fabric).filter(|(_, fabric)| !fabric).collect();
        if !power.is_empty() && liveness::still_runs(&self.heartbeats, node).await {
            power.iter().for_each(|(device, _)| device.set_false_off_report(Some(name.to_owned())));
        }
    }

    /// Returns a failure for each device whose claims cannot be relied on.
    async fn untrusted(&self, devices: &[&Device]) -> Vec<Failure> {
        failures_of(devices, join_all(devices.iter().map(|device| device.check_trusted(self.needs_power))).await)
    }

    pub fn has_device_for(&self, node: VoterId) -> bool {
        self.devices.iter().any(|device| device.controls(node))
    }

    /// Returns the maximum duration of [`Self::off`], excluding the wait for a concurrent operation
    /// on the node.
    pub fn max_duration(&self, node: VoterId) -> Duration {
        let longest = |level: Vec<&Device>| level.iter().map(|device| device.max_duration()).max().unwrap_or_default();
        self.levels(node).into_iter().map(longest).sum()
    }

    /// Powers a node off. Tries each level in turn, until all devices of one level report all of
    /// the node's outlets as off.
    ///
    /// Dropping the future kills the running fence agents, but a device may still execute a command
    /// that it has already received. Concurrent callers share a result if the node was confirmed
    /// off after their call began.
    ///
    /// # Errors
    /// Fails if every level has failed. The node may then be on, off, or off at only some outlets.
    pub async fn off(&self, node: VoterId) -> Result<Fenced, DeviceError> {
        let began = Instant::now();
        let known = self.switchable(node)?;
        let name = &known.name;
        let mut off = known.off.lock().await;
        if let Some((confirmed_at, fenced)) = off.as_ref().filter(|(confirmed_at, _)| *confirmed_at > began) {
            return Ok(Fenced { took: confirmed_at.duration_since(began), ..fenced.clone() });
        }
        let mut failures = Vec::new();
        for level in self.levels(node) {
            // A device with the wrong plug would power off another machine.
            let mut failed = self.untrusted(&level).await;
            let mut verified_at = None;
            if failed.is_empty() {
                let done = join_all(level.iter().map(|device| device.set_power(node, name, Power::Off))).await;
                verified_at = done.iter().flatten().min().copied();
                failed = failures_of(&level, done);
            }
            if failed.is_empty() {
                self.verify_off(&level, node, name).await;
                failed = self.untrusted(&level).await;
            }
            if failed.is_empty() {
                let fenced =
                    Fenced { took: began.elapsed(), devices: level.iter().map(|d| d.name().to_owned()).collect() };
                *off = verified_at.map(|verified_at| (verified_at, fenced.clone()));
                info!(
                    node = %name,
                    devices = fenced.devices.join(", "),
                    duration = ?fenced.took,
                    "node powered off and confirmed off"
                );
                return Ok(fenced);
            }
            failed.iter().for_each(|failure| warn!(node = %name, error = %failure, "fence device failed"));
            failures.extend(failed);
        }
        Err(DeviceError::Failed { node: name.to_string(), what: "could not be powered off", failures })
    }

    /// Powers a node on through every device that may have powered it off. The last level goes
    /// first, because its outlets may supply the devices of the other levels.
    ///
    /// # Errors
    /// Fails if no level succeeds, or if a device reports that the node is still off.
    pub async fn on(&self, node: VoterId) -> Result<(), DeviceError> {
        self.switch_on(node, self.levels(node)).await
    }

    /// Powers a node on after a fence. Fabric devices stay off: the node behind them was never
    /// reset, and only an operator may reconnect it. Returns whether the node has such a device.
    ///
    /// # Errors
    /// As [`Self::on`].
    pub async fn restore_power(&self, node: VoterId) -> Result<bool, DeviceError> {
        let mut levels = Vec::new();
        let mut has_fabric = false;
        for level in self.levels(node) {
            let fabric = join_all(level.iter().map(|device| device.is_fabric())).await;
            has_fabric |= fabric.contains(&true);
            let power = level.into_iter().zip(fabric).filter(|(_, fabric)| !fabric).map(|(device, _)| device);
            let power: Vec<_> = power.collect();
            if !power.is_empty() {
                levels.push(power);
            }
        }
        if !levels.is_empty() {
            self.switch_on(node, levels).await?;
        }
        Ok(has_fabric)
    }

    async fn switch_on(&self, node: VoterId, levels: Vec<Vec<&Device>>) -> Result<(), DeviceError> {
        let known = self.switchable(node)?;
        let name = &known.name;
        let _switching = known.off.lock().await;
        let mut failures = Vec::new();
        let mut is_on = false;
        for level in levels.into_iter().rev() {
            let done = join_all(level.iter().map(|device| device.set_power(node, name, Power::On))).await;
            let failed = failures_of(&level, done);
            is_on |= failed.is_empty();
            failures.extend(failed);
        }
        // An unresponsive device may be the reason why the fence used the next level. Such a device
        // has powered nothing off.
        if is_on && (failures.is_empty() || self.status(node).await? == Power::On) {
            failures.iter().for_each(|failure| warn!(node = %name, error = %failure, "fence device failed"));
            info!(node = %name, "node powered on");
            return Ok(());
        }
        Err(DeviceError::Failed { node: name.to_string(), what: "could not be powered on", failures })
    }

    /// Returns the power state of a node, according to the first level whose devices all respond. A
    /// node is off if all of its outlets are off.
    ///
    /// # Errors
    /// Fails if there is no such level.
    pub async fn status(&self, node: VoterId) -> Result<Power, DeviceError> {
        let name = &self.node(node)?.name;
        let mut failures = Vec::new();
        for level in self.levels(node) {
            let results = join_all(level.iter().map(|device| device.status(node, name))).await;
            let is_off = results.iter().all(|result| *result == Ok(Power::Off));
            let failed = failures_of(&level, results);
            if failed.is_empty() {
                return Ok(if is_off { Power::Off } else { Power::On });
            }
            failures.extend(failed);
        }
        Err(DeviceError::Failed { node: name.to_string(), what: "has an unknown power state", failures })
    }

    /// Tests a device by querying the power state of each of its nodes. A power operation
    /// interrupts the test.
    ///
    /// # Errors
    /// Fails if the device is unknown, does not respond, or cannot be trusted.
    pub async fn test(&self, device: &str) -> Result<Vec<(String, Power)>, Failure> {
        let failure =
            |cause: AgentError| Failure { device: device.to_owned(), cause: cause.cause, remedy: cause.remedy };
        let known = self.devices.iter().find(|known| known.name() == device);
        let known = known
            .ok_or_else(|| failure(AgentError::new("no such fence device is configured", "see `baton fence list`")))?;
        let mut found = Vec::new();
        for node in known.nodes() {
            let name = self.nodes.get(&node).map_or_else(|| node.to_string(), |node| node.name.to_string());
            let power = known.status(node, &name).await.map_err(failure)?;
            match power {
                Power::Off => self.verify_off(&[known], node, &name).await,
                Power::On if known.false_off_report().is_some_and(|about| about == name) => {
                    known.set_false_off_report(None)
                }
                Power::On => {}
            }
            found.push((name, power));
        }
        known.check_trusted(self.needs_power).await.map_err(failure)?;
        Ok(found)
    }

    /// Returns a node's devices, grouped by level in ascending order.
    fn levels(&self, node: VoterId) -> Vec<Vec<&Device>> {
        let own = || self.devices.iter().filter(|device| device.controls(node));
        let levels: BTreeSet<u32> = own().map(Device::level).collect();
        levels.into_iter().map(|level| own().filter(|device| device.level() == level).collect()).collect()
    }

    /// Returns the state of a node, or an error if it has no device.
    fn switchable(&self, node: VoterId) -> Result<&NodePower, DeviceError> {
        let known = self.node(node)?;
        if self.is_trial {
            return Err(DeviceError::Trial { node: known.name.to_string() });
        }
        Ok(known)
    }

    fn node(&self, node: VoterId) -> Result<&NodePower, DeviceError> {
        match self.nodes.get(&node) {
            Some(known) if self.has_device_for(node) => Ok(known),
            Some(known) => Err(DeviceError::Missing { node: known.name.to_string() }),
            None => Err(DeviceError::Missing { node: node.to_string() }),
        }
    }
}

/// Pairs each error with the name of its device.
fn failures_of<T>(devices: &[&Device], results: Vec<Result<T, AgentError>>) -> Vec<Failure> {
    let failed = devices.iter().zip(results).filter_map(|(device, result)| Some((device, result.err()?)));
    failed
        .map(|(device, cause)| Failure { device: device.name().to_owned(), cause: cause.cause, remedy: cause.remedy })
        .collect()
}
