//! Fence devices: what switches a node off from outside, by the fence agents that other cluster managers use, too.
//!
//! A node is off once its devices *say* that it is, whatever they answered to the order.

mod agent;
mod fence;
mod kept_off;
mod liveness;
pub mod metadata;
mod one;
mod power_on_due;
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

use baton_cluster::ids::VoterId;
use baton_config::Config;

pub(super) use self::fence::ByDevice;
use self::{agent::Cause, one::Device};
pub use self::{
    agent::Power,
    fence::{IsSilent, PowerSwitch},
    kept_off::KeptOff,
    liveness::{Heartbeat, Heartbeats},
    power_on_due::Due,
};

/// The fence devices of a cluster. Clones share them: one device does one thing at a time.
#[derive(Clone)]
pub struct Devices {
    devices: Arc<[Device]>,
    nodes: Arc<BTreeMap<VoterId, Node>>,
    heartbeats: Heartbeats,
    /// Whether only a power cut counts as a fence, as in a two-node cluster.
    needs_power: bool,
}

impl fmt::Debug for Devices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Devices").field("devices", &self.devices).finish_non_exhaustive()
    }
}

/// What is known of a node.
#[derive(Debug)]
struct Node {
    name: Arc<str>,
    /// When it was seen to be off last, and by whom. Held by whoever switches it: many groups may wait for one fence.
    off: Mutex<Option<(Instant, Fenced)>>,
}

/// A node was switched off, and says so by its devices.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fenced {
    /// From the order until every outlet was seen to be off.
    pub took: Duration,
    /// The names of the devices that did it.
    pub devices: Vec<String>,
}

/// What one device answered instead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// Its name.
    pub device: String,
    /// What happened.
    pub cause: String,
    /// What to do.
    pub remedy: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}; {}", self.device, self.cause, self.remedy)
    }
}

/// Why a node could not be switched, or why nobody knows whether it has power.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeviceError {
    /// The configuration has none for it.
    #[error("no fence device is configured for {node}; add a [[fence_device]] with `nodes = [\"{node}\"]`")]
    Missing {
        /// The node.
        node: String,
    },
    /// No level of its devices did it.
    #[error("{node} {what}: {}", failures.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Failed {
        /// The node.
        node: String,
        /// What is not known of it: "cannot be switched off".
        what: &'static str,
        /// All that went wrong, in the order in which it did.
        failures: Vec<Failure>,
    },
}

impl Devices {
    /// Those of a configuration. Nothing is called yet.
    pub fn new(config: &Config) -> Self {
        let devices = config.shared.fence_devices.iter().cloned().map(Device::new);
        let node = |name: &Arc<str>| Node { name: Arc::clone(name), off: Mutex::default() };
        let nodes = config.shared.voters.values().map(|voter| (voter.id, node(&voter.name)));
        let (heartbeats, needs_power) = (Arc::new(|_| None), config.shared.two_nodes);
        Self { devices: devices.collect(), nodes: Arc::new(nodes.collect()), heartbeats, needs_power }
    }

    /// Returns the same devices, whose claims that a node is off are checked against its heartbeats.
    #[must_use]
    pub fn checked_against(self, heartbeats: Heartbeats) -> Self {
        Self { heartbeats, ..self }
    }

    /// Returns the same devices, of which only those that cut the power can fence.
    #[must_use]
    pub fn power_only(self) -> Self {
        Self { needs_power: true, ..self }
    }

    /// Whether some level of the node's devices has only devices for which `usable` holds.
    pub fn can_fence(&self, node: VoterId, usable: impl Fn(&str) -> bool) -> bool {
        self.levels(node).iter().any(|level| level.iter().all(|device| usable(device.name())))
    }

    /// Whether the named device's claim that a node is off can be relied on.
    pub async fn is_trusted(&self, name: &str) -> bool {
        self.untrusted(&self.devices.iter().filter(|device| device.name() == name).collect::<Vec<_>>()).await.is_empty()
    }

    /// Whether the named device cuts off a network or a disk instead of the power.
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
            power.iter().for_each(|(device, _)| device.set_lied_about(Some(name.to_owned())));
        }
    }

    /// The failures of the devices whose claims cannot be relied on.
    async fn untrusted(&self, devices: &[&Device]) -> Vec<Failure> {
        failures_of(devices, join_all(devices.iter().map(|device| device.check_trusted(self.needs_power))).await)
    }

    /// Whether a node has any.
    pub fn has(&self, node: VoterId) -> bool {
        self.devices.iter().any(|device| device.switches(node))
    }

    /// How long [`Self::off`] takes at most, unless somebody else is switching the node already.
    pub fn longest(&self, node: VoterId) -> Duration {
        let longest = |level: Vec<&Device>| level.iter().map(|device| device.longest()).max().unwrap_or_default();
        self.levels(node).into_iter().map(longest).sum()
    }

    /// Switches a node off: level by level, until all devices of one say that each of its outlets is off. Dropping the future ends the
    /// agents that run; what they have told a device already, it may still do.
    ///
    /// Who asks while it is being switched off shares the outcome: what counts is that it was seen to be off after the question.
    ///
    /// # Errors
    /// [`DeviceError`], when the last level has failed, too. The node may be on, off, or partly so.
    pub async fn off(&self, node: VoterId) -> Result<Fenced, DeviceError> {
        let (began, known) = (Instant::now(), self.node(node)?);
        let name = &known.name;
        let mut off = known.off.lock().await;
        if let Some((seen, fenced)) = off.as_ref().filter(|(seen, _)| *seen > began) {
            return Ok(Fenced { took: seen.duration_since(began), ..fenced.clone() });
        }
        let mut failures = Vec::new();
        for level in self.levels(node) {
            // A device with the wrong plug would power off another machine.
            let (mut failed, mut asked) = (self.untrusted(&level).await, None);
            if failed.is_empty() {
                let done = join_all(level.iter().map(|device| device.switch(node, name, Power::Off))).await;
                asked = done.iter().flatten().min().copied();
                failed = failures_of(&level, done);
            }
            if failed.is_empty() {
                self.verify_off(&level, node, name).await;
                failed = self.untrusted(&level).await;
            }
            if failed.is_empty() {
                let fenced =
                    Fenced { took: began.elapsed(), devices: level.iter().map(|d| d.name().to_owned()).collect() };
                *off = asked.map(|asked| (asked, fenced.clone()));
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

    /// Gives a node its power back, by every device that may have taken it: the last level first, as the devices of the others may hang on
    /// its outlets.
    ///
    /// # Errors
    /// [`DeviceError`], when no level has done it, or a device says that an outlet is still off.
    pub async fn on(&self, node: VoterId) -> Result<(), DeviceError> {
        self.switch_on(node, self.levels(node)).await
    }

    /// Powers a node on after a fence. Fabric devices stay off: the node behind them was never reset,
    /// and only an operator may reconnect it. Returns whether the node has such a device.
    ///
    /// # Errors
    /// As [`Self::on`].
    pub async fn restore_power(&self, node: VoterId) -> Result<bool, DeviceError> {
        let (mut levels, mut has_fabric) = (Vec::new(), false);
        for level in self.levels(node) {
            let fabric = join_all(level.iter().map(|device| device.is_fabric())).await;
            has_fabric |= fabric.contains(&true);
            let power = level.into_iter().zip(fabric).filter(|(_, fabric)| !fabric).map(|(device, _)| device);
            levels.extend(Some(power.collect::<Vec<_>>()).filter(|power| !power.is_empty()));
        }
        if !levels.is_empty() {
            self.switch_on(node, levels).await?;
        }
        Ok(has_fabric)
    }

    async fn switch_on(&self, node: VoterId, levels: Vec<Vec<&Device>>) -> Result<(), DeviceError> {
        let known = self.node(node)?;
        let name = &known.name;
        let _switching = known.off.lock().await;
        let (mut failures, mut is_on) = (Vec::new(), false);
        for level in levels.into_iter().rev() {
            let done = join_all(level.iter().map(|device| device.switch(node, name, Power::On))).await;
            let failed = failures_of(&level, done);
            is_on |= failed.is_empty();
            failures.extend(failed);
        }
        // A device that does not answer was the reason to take the next level, and switched nothing off.
        if is_on && (failures.is_empty() || self.status(node).await? == Power::On) {
            failures.iter().for_each(|failure| warn!(node = %name, error = %failure, "fence device failed"));
            info!(node = %name, "node powered on");
            return Ok(());
        }
        Err(DeviceError::Failed { node: name.to_string(), what: "could not be powered on", failures })
    }

    /// Whether a node has power, by the first level whose devices all answer: it has none when all of its outlets are off.
    ///
    /// # Errors
    /// [`DeviceError`], when there is no such level.
    pub async fn status(&self, node: VoterId) -> Result<Power, DeviceError> {
        let name = &self.node(node)?.name;
        let mut failures = Vec::new();
        for level in self.levels(node) {
            let answers = join_all(level.iter().map(|device| device.status(node, name))).await;
            let is_off = answers.iter().all(|answer| *answer == Ok(Power::Off));
            let failed = failures_of(&level, answers);
            if failed.is_empty() {
                return Ok(if is_off { Power::Off } else { Power::On });
            }
            failures.extend(failed);
        }
        Err(DeviceError::Failed { node: name.to_string(), what: "has an unknown power state", failures })
    }

    /// Tries a device, without switching anything: whether each of its nodes has power. It gives way to whoever has to switch.
    ///
    /// # Errors
    /// What is wrong with it.
    pub async fn test(&self, device: &str) -> Result<Vec<(String, Power)>, Failure> {
        let failure = |cause: Cause| Failure { device: device.to_owned(), cause: cause.what, remedy: cause.remedy };
        let known = self.devices.iter().find(|known| known.name() == device);
        let known =
            known.ok_or_else(|| failure(Cause::new("no such fence device is configured", "see `baton fence list`")))?;
        let mut found = Vec::new();
        for node in known.nodes() {
            let name = self.nodes.get(&node).map_or_else(|| node.to_string(), |node| node.name.to_string());
            let power = known.status(node, &name).await.map_err(failure)?;
            match power {
                Power::Off => self.verify_off(&[known], node, &name).await,
                Power::On if known.lied_about().is_some_and(|about| about == name) => known.set_lied_about(None),
                Power::On => {}
            }
            found.push((name, power));
        }
        known.check_trusted(self.needs_power).await.map_err(failure)?;
        Ok(found)
    }

    /// A node's devices by level, the first one first.
    fn levels(&self, node: VoterId) -> Vec<Vec<&Device>> {
        let own = || self.devices.iter().filter(|device| device.switches(node));
        let levels: BTreeSet<u32> = own().map(Device::level).collect();
        levels.into_iter().map(|level| own().filter(|device| device.level() == level).collect()).collect()
    }

    /// A node that has devices.
    fn node(&self, node: VoterId) -> Result<&Node, DeviceError> {
        let known = self.nodes.get(&node).filter(|_| self.has(node));
        known.ok_or_else(|| {
            let name = self.nodes.get(&node).map_or_else(|| node.to_string(), |known| known.name.to_string());
            DeviceError::Missing { node: name }
        })
    }
}

/// What went wrong, with the names of the devices.
fn failures_of<T>(devices: &[&Device], answers: Vec<Result<T, Cause>>) -> Vec<Failure> {
    let failed = devices.iter().zip(answers).filter_map(|(device, answer)| Some((device, answer.err()?)));
    failed
        .map(|(device, cause)| Failure { device: device.name().to_owned(), cause: cause.what, remedy: cause.remedy })
        .collect()
}
