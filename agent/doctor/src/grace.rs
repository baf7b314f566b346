//! Advises on `connection_grace`, which helps after a pause and costs time after a crash.

use std::{collections::BTreeMap, fs, path::Path};

use baton_config::{Config, duration};

use crate::Finding;

const LISTED_MAX: usize = 3;

pub(super) fn is_virtual_machine() -> bool {
    let has_flag = |text: String| text.split_whitespace().any(|word| word == "hypervisor");
    // Only x86 has the CPU flag.
    fs::read_to_string("/proc/cpuinfo").is_ok_and(has_flag)
        || ["/sys/hypervisor/type", "/sys/bus/virtio/devices/virtio0"].iter().any(|path| Path::new(path).exists())
}

/// Returns one finding for each grace period that this node's groups have.
pub(super) fn findings(config: &Config, is_virtual: bool) -> Vec<Finding> {
    let mut by_grace: BTreeMap<_, Vec<String>> = BTreeMap::new();
    let local = config.shared.groups.values().filter(|group| group.nodes.contains(&config.this.id));
    for group in local.filter(|group| group.grace_obstacle().is_none()) {
        by_grace.entry(group.connection_grace(&config.shared.timing)).or_default().push(group.id.to_string());
    }
    let advise = |(grace, groups): (u64, Vec<String>)| {
        let subject = "connection grace";
        let names = if groups.len() > LISTED_MAX { format!("{} groups", groups.len()) } else { groups.join(", ") };
        let effect = match grace {
            0 => format!("a failover resets the connections of {names} immediately, even if the owner was only paused"),
            _ => format!(
                "connections of {names} survive a pause of {}, and wait as long after a crash",
                duration::show(grace)
            ),
        };
        match (grace, is_virtual) {
            (0, true) => Finding::note(
                subject,
                effect,
                "snapshots and live migrations pause this virtual machine; set `connection_grace = \"3s\"`",
            ),
            (1.., false) => Finding::note(
                subject,
                effect,
                "if neither the nodes nor their links ever pause, set `connection_grace = \"0s\"`",
            ),
            _ => Finding::good(subject, effect),
        }
    };
    by_grace.into_iter().map(advise).collect()
}
