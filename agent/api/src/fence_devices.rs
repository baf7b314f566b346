//! What a status says of the fence devices: one that cannot be used is a warning before it is needed.

use serde::{Deserialize, Serialize};

use super::{
    health::{Kind, Problem, Subject},
    status::StatusReport,
};
use baton_cluster::ids::Date;
use baton_config::{FenceDevice, Shared};

/// A fence device, as this machine found it when it tried it last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceDeviceStatus {
    /// Its name.
    pub name: String,
    /// Its fence agent.
    pub agent: String,
    /// Whom it switches off.
    pub nodes: Vec<String>,
    /// Its level: those of the first one are taken first.
    pub level: u32,
    /// When it was tried last, seconds since 1970; `None`: not by this machine, or not yet.
    pub tried_at: Option<Date>,
    /// Why it cannot be used.
    pub error: Option<String>,
}

impl FenceDeviceStatus {
    /// A device of the configuration that was not tried yet.
    pub fn untried(device: &FenceDevice, shared: &Shared) -> Self {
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
    pub(crate) fn problem(&self) -> Option<Problem> {
        let (name, why) = (&self.name, self.error.as_ref()?);
        let cause = format!("fence device {name} cannot power off {}: {why}", self.nodes.join(" and "));
        let problem = Problem::new(Kind::FenceDevice, Subject::FenceDevice(name.clone()), cause);
        Some(problem.next(format!("Fix the device, then run `baton fence test {name}`")))
    }
}

impl StatusReport {
    /// Adds the devices, and a warning for each that cannot be used.
    pub fn add_fence_devices(&mut self, devices: Vec<FenceDeviceStatus>) {
        self.warnings.extend(devices.iter().filter_map(FenceDeviceStatus::problem).map(|problem| problem.to_string()));
        self.fence_devices = devices;
    }
}
