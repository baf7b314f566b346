//! Advises on `connection_grace`, which helps after a pause and costs time after a crash.

use std::collections::BTreeMap;

use baton_config::{Config, duration};
use baton_host::hardware::Hardware;
use baton_kernel::interfaces::Interfaces;

use crate::Finding;

const LISTED_MAX: usize = 3;

/// Whether the other members will take the silence of this machine for a crash.
fn silence_means_crash(config: &Config, is_virtual: bool) -> bool {
    let links = Interfaces::find(config).map(|interfaces| interfaces.links).unwrap_or_default();
    let names: Vec<String> = links.into_iter().map(|link| link.name).collect();
    let links = Hardware::default().links_that_show_crashes(&names, config.this.silence_means_crash, is_virtual);
    names.len() >= 2 && links.count_ones() >= 2
}

/// Returns one finding for each grace period that this node's groups have.
pub(super) fn findings(config: &Config) -> Vec<Finding> {
    let is_virtual = Hardware::default().is_virtual();
    let shows_crashes = silence_means_crash(config, is_virtual);
    let mut by_grace: BTreeMap<_, Vec<String>> = BTreeMap::new();
    let local = config.shared.groups.values().filter(|group| group.nodes.contains(&config.this.id));
    for group in local.filter(|group| group.grace_obstacle().is_none()) {
        let ends_early = shows_crashes && group.connection_grace_ns.is_none();
        by_grace
            .entry((group.connection_grace(&config.shared.timing), ends_early))
            .or_default()
            .push(group.id.to_string());
    }
    let advise = |((grace, ends_early), groups): ((u64, bool), Vec<String>)| {
        let subject = "connection grace";
        let names = if groups.len() > LISTED_MAX { format!("{} groups", groups.len()) } else { groups.join(", ") };
        let effect = match grace {
            0 => format!("a failover resets the connections of {names} immediately, even if the owner was only paused"),
            _ if ends_early => format!("connections of {names} are reset immediately if all links fall silent at once"),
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
            (1.., false) if !ends_early => Finding::note(
                subject,
                effect,
                "to skip that wait after a crash, use two links on separate ports, and leave `connection_grace` unset",
            ),
            _ => Finding::good(subject, effect),
        }
    };
    by_grace.into_iter().map(advise).collect()
}
