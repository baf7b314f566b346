//! `fence = ["device"]`: powers the node off.
//!
//! A node that is still reachable first gets the stop timeout of its resources to stop the group
//! and report that.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU16, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::{Devices, Heartbeats, KeptOff, PendingPowerOn};
use crate::fencing::{Fence, FenceError, Target};
use baton_config::{Config, Group};
use baton_types::ids::VoterId;

/// The interval between checks of whether the node is still reachable.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns whether a node's heartbeats have stopped.
pub type IsUnreachable = Arc<dyn Fn(VoterId) -> bool + Send + Sync>;

/// The fence devices, and the agent state that decides how they are used.
#[derive(Clone)]
pub struct PowerControl {
    pub devices: Devices,
    /// The fenced nodes that are to be powered on again.
    pub pending_power_on: PendingPowerOn,
    /// An unreachable node is powered off without a grace period.
    pub is_unreachable: IsUnreachable,
    /// A bit mask of the nodes that have reported a failure to stop in time.
    pub stuck: Arc<AtomicU16>,
    /// The nodes that an operator has powered off, as far as this machine has recorded.
    pub kept_off: KeptOff,
    /// A bit mask of the nodes that other members report as powered off by an operator.
    pub kept_off_elsewhere: Arc<AtomicU16>,
    /// A bit mask of the nodes whose devices failed their last test on this machine.
    pub unusable: Arc<AtomicU16>,
}

impl PowerControl {
    pub fn new(config: &Config, is_unreachable: IsUnreachable, heartbeats: Heartbeats) -> Self {
        Self {
            devices: Devices::new(config).checked_against(heartbeats),
            pending_power_on: PendingPowerOn::new(config),
            is_unreachable,
            stuck: Arc::default(),
            kept_off: KeptOff::new(config),
            kept_off_elsewhere: Arc::default(),
            unusable: Arc::default(),
        }
    }
}

impl PowerControl {
    fn may_stop_itself(&self, node: VoterId) -> bool {
        !(self.is_unreachable)(node) && self.stuck.load(Relaxed) & node.bit() == 0
    }
}

impl fmt::Debug for PowerControl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PowerSwitch").field("devices", &self.devices).finish_non_exhaustive()
    }
}

/// The device fence of one group.
pub(in crate::fencing) struct DeviceFence {
    power: PowerControl,
    /// How long a reachable node may take to stop the group.
    grace_period: Duration,
    nodes: Vec<VoterId>,
}

impl DeviceFence {
    pub fn new(group: &Group, power: PowerControl) -> Self {
        Self { power, grace_period: Duration::from_nanos(group.stop_limit().unwrap_or(0)), nodes: group.nodes.clone() }
    }
}

impl Fence for DeviceFence {
    fn name(&self) -> &'static str {
        "device"
    }

    fn limit(&self) -> Duration {
        let longest = self.nodes.iter().map(|node| self.power.devices.max_duration(*node)).max().unwrap_or_default();
        // The devices may be busy with another operation on this node, and the result is then
        // checked against its heartbeats.
        self.grace_period + 2 * longest + Duration::from_secs(3)
    }

    fn fence<'f>(&'f mut self, target: &'f Target) -> BoxFuture<'f, Result<(), FenceError>> {
        Box::pin(async move {
            let node = target.writer.node;
            let until = Instant::now() + self.grace_period;
            // If the node records its own stop in the Raft log, this future is dropped.
            while self.power.may_stop_itself(node) && Instant::now() < until {
                sleep(POLL_INTERVAL).await;
            }
            self.power.devices.off(node).await?;
            if let Err(error) = self.power.pending_power_on.add(node).await {
                warn!(node = %target.name, %error, "cannot record the pending power-on; power the node on manually");
            }
            Ok(())
        })
    }
}
