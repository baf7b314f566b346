//! What Baton derives from a fence agent's metadata in order to call it correctly.

use std::{collections::BTreeSet, time::Duration};

use crate::ocf::metadata::MetaData;
use baton_config::FenceDevice;

/// Agents that are known to cut off a network or a disk, in case their metadata cannot be read.
const FABRIC_AGENTS: [&str; 7] = [
    "fence_aws_vpc_net",
    "fence_brocade",
    "fence_cisco_mds",
    "fence_ifmib",
    "fence_mpath",
    "fence_sanbox2",
    "fence_scsi",
];
/// The parameters, in seconds, that add up to the time after which an agent gives up.
const WAITS: [&str; 5] = ["delay", "login_timeout", "shell_timeout", "power_timeout", "power_wait"];
/// The time for starting the agent and verifying the result.
const MARGIN: Duration = Duration::from_secs(10);

/// How to call the agent of one device.
#[derive(Clone, Debug)]
pub(super) struct Profile {
    /// Whether the agent cuts off a network or a disk and leaves the machine running.
    pub fabric: bool,
    /// The timeout of one attempt.
    pub timeout: Duration,
    /// Flags that are set to false. Agents treat any flag that they receive as true.
    pub omitted: BTreeSet<String>,
}

fn is_false(value: &str) -> bool {
    ["false", "0", "no", "off"].iter().any(|literal| value.eq_ignore_ascii_case(literal))
}

impl Profile {
    /// Derives the profile. Without metadata, only the agent's name and the configuration are used.
    pub fn new(device: &FenceDevice, meta: Option<&MetaData>) -> Self {
        let normalized = |name: &str| name.replace('-', "_");
        let declared = |name: &str| meta?.parameters.iter().find(|p| normalized(&p.name) == normalized(name));
        let given =
            |name: &str| device.parameters.iter().find(|(key, _)| normalized(key) == name).map(|(_, value)| value);
        let actions = || meta.iter().flat_map(|meta| &meta.actions);

        let fabric = actions().any(|action| action.on_target || (action.name == "on" && action.automatic))
            || given("network_fencing").is_some_and(|value| !is_false(value))
            || device.agent.file_name().is_some_and(|name| FABRIC_AGENTS.iter().any(|known| name == *known));

        let seconds = |name: &str| given(name).or_else(|| declared(name)?.default.as_ref())?.parse::<u32>().ok();
        let waits = Duration::from_secs(WAITS.into_iter().filter_map(seconds).map(u64::from).sum());
        let advertised = actions().filter(|action| action.name == "off").filter_map(|action| action.timeout);
        let needed = advertised.fold(waits, Duration::max).saturating_add(MARGIN);

        let is_false_flag = |name: &str, value: &str| match declared(name) {
            Some(parameter) => parameter.kind == "boolean" && is_false(value),
            None => value == "false",
        };
        let omitted = device.parameters.iter().filter(|(name, value)| is_false_flag(name, value));
        Self {
            fabric,
            timeout: if device.default_timeout { device.timeout().max(needed) } else { device.timeout() },
            omitted: omitted.map(|(name, _)| name.clone()).collect(),
        }
    }
}
