//! The status of fence devices. An unusable device causes a warning before it is needed.

use serde::{Deserialize, Serialize};

use baton_config::{ClusterConfig, FenceDevice};
use baton_types::{
    health::{Condition, Subject, catalog},
    time::WallTime,
};

/// A fence device and the result of its last test on this member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceDeviceStatus {
    pub name: String,
    /// The path of the fence agent.
    pub agent: String,
    /// The nodes that the device can power off.
    pub nodes: Vec<String>,
    /// The fencing level. Devices of the first level are tried first.
    pub level: u32,
    /// The time of the last test, in seconds since the Unix epoch; `None` if this member has not
    /// tested the device.
    pub tried_at: Option<WallTime>,
    /// The reason why the device is unusable.
    pub error: Option<String>,
}

impl FenceDeviceStatus {
    /// Returns the status of a configured device that has not been tested yet.
    pub fn untested(device: &FenceDevice, shared: &ClusterConfig) -> Self {
        Self {
            name: device.name.clone(),
            agent: device.agent.display().to_string(),
            nodes: device.nodes.keys().map(|node| shared.name_of(*node).to_string()).collect(),
            level: device.level,
            tried_at: None,
            error: None,
        }
    }

    /// The problem, if the device is unusable.
    pub fn problem(&self, tested_by: &str) -> Option<Condition> {
        let (name, why) = (&self.name, self.error.as_ref()?);
        let cause = format!("fence device {name} cannot power off {}: {why}", self.nodes.join(" and "));
        let problem =
            catalog::FENCE_DEVICE_UNUSABLE.about(Subject::FenceDevice(name.clone()), cause).on(tested_by).item(name);
        Some(problem.next(format!("Fix the device, then run `baton fence test {name}` on {tested_by}")))
    }
}
