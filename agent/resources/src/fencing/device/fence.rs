//! `fence = ["device"]`: the node is switched off. One that lives gets the time that its resources may take to stop, and says so itself.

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

use super::{Devices, Due, Heartbeats, KeptOff};
use crate::fencing::{Fence, FenceError, Target};
use baton_cluster::ids::VoterId;
use baton_config::{Config, Group};

/// How often it is looked whether a node is still heard.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Whether nothing is heard of a node.
pub type IsSilent = Arc<dyn Fn(VoterId) -> bool + Send + Sync>;

/// What this fence needs of the agent.
#[derive(Clone)]
pub struct PowerSwitch {
    /// The devices.
    pub devices: Devices,
    /// Who gets power again.
    pub due: Due,
    /// Who may be asked to stop by itself, and who not.
    pub is_silent: IsSilent,
    /// Those that say themselves that they could not stop in time, a bit each.
    pub stuck: Arc<AtomicU16>,
    /// The nodes that an operator has powered off, as far as this machine has recorded.
    pub kept_off: KeptOff,
    /// The nodes that other members report as powered off by an operator, a bit each.
    pub kept_off_elsewhere: Arc<AtomicU16>,
    /// The nodes whose devices failed their last test here, a bit each.
    pub unusable: Arc<AtomicU16>,
}

impl PowerSwitch {
    /// That of a configuration.
    pub fn new(config: &Config, is_silent: IsSilent, heartbeats: Heartbeats) -> Self {
        Self {
            devices: Devices::new(config).checked_against(heartbeats),
            due: Due::new(config),
            is_silent,
            stuck: Arc::default(),
            kept_off: KeptOff::new(config),
            kept_off_elsewhere: Arc::default(),
            unusable: Arc::default(),
        }
    }
}

impl PowerSwitch {
    fn may_stop_itself(&self, node: VoterId) -> bool {
        !(self.is_silent)(node) && self.stuck.load(Relaxed) & node.bit() == 0
    }
}

impl fmt::Debug for PowerSwitch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PowerSwitch").field("devices", &self.devices).finish_non_exhaustive()
    }
}

/// The fence of one group.
pub(in crate::fencing) struct ByDevice {
    switch: PowerSwitch,
    /// How long a node that is heard may take to stop the group.
    patience: Duration,
    nodes: Vec<VoterId>,
}

impl ByDevice {
    pub fn new(group: &Group, switch: PowerSwitch) -> Self {
        Self { switch, patience: Duration::from_nanos(group.stop_limit().unwrap_or(0)), nodes: group.nodes.clone() }
    }
}

impl Fence for ByDevice {
    fn word(&self) -> &'static str {
        "device"
    }

    fn limit(&self) -> Duration {
        let longest = self.nodes.iter().map(|node| self.switch.devices.longest(*node)).max().unwrap_or_default();
        // The devices may be busy with another order about the node, and the result is checked against its heartbeats.
        self.patience + 2 * longest + Duration::from_secs(3)
    }

    fn fence<'f>(&'f mut self, target: &'f Target) -> BoxFuture<'f, Result<(), FenceError>> {
        Box::pin(async move {
            let (node, until) = (target.writer.node, Instant::now() + self.patience);
            // Once it says that it has stopped, the log has it, and this call is dropped.
            while self.switch.may_stop_itself(node) && Instant::now() < until {
                sleep(LOOK_EVERY).await;
            }
            self.switch.devices.off(node).await?;
            if let Err(error) = self.switch.due.add(node).await {
                warn!(node = %target.name, %error, "cannot record the pending power-on; power the node on manually");
            }
            Ok(())
        })
    }
}
