//! Validates the OCF resources of a configuration against the agents on this machine.

use super::{metadata::MetaData, parameters};
use baton_config::{Config, Kind};

/// Checks the parameters of all agents that this machine may run against what the agents say: mistakes, and doubts, which are
/// agents that are not to be had here. Runs the agents' `meta-data`, and blocks until they answer.
pub fn check_here(config: &Config) -> (Vec<String>, Vec<String>) {
    let (mut mistakes, mut doubts) = (Vec::new(), Vec::new());
    for group in config.shared.groups.values().filter(|g| g.nodes.contains(&config.this.id)) {
        for resource in &group.resources {
            let Kind::Ocf(spec) = &resource.kind else { continue };
            let name = format!("{}/{}", group.id, resource.name);
            // `requirements` reports an agent that is not installed.
            if !spec.path().exists() {
                continue;
            }
            match MetaData::ask(spec) {
                Ok(meta) => mistakes.extend(parameters::mistakes(spec, &meta).iter().map(|m| format!("{name}: {m}"))),
                Err(e) => doubts.push(format!("{name}: could not check {} ({e})", spec.full_name())),
            }
        }
    }
    (mistakes, doubts)
}
