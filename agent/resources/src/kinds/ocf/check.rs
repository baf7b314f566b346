//! Validates the OCF resources of a configuration against the agents on this machine.

use super::{metadata::MetaData, parameters};
use baton_config::Config;

/// Validates the parameters of the OCF resources that this machine may run, and returns errors and
/// warnings. An agent whose metadata cannot be read causes a warning. Blocks while the `meta-data`
/// actions run.
pub fn validate_local(config: &Config) -> (Vec<String>, Vec<String>) {
    let mut errors = Vec::new();
    let mut warnings = Vec::new();
    for group in config.shared.groups.values().filter(|g| g.nodes.contains(&config.this.id)) {
        for resource in &group.resources {
            let Some(spec) = resource.kind.get::<super::config::Ocf>() else { continue };
            let name = format!("{}/{}", group.id, resource.name);
            // `requirements` reports an agent that is not installed.
            if !spec.path().exists() {
                continue;
            }
            match MetaData::query(spec) {
                Ok(meta) => errors.extend(parameters::validate(spec, &meta).iter().map(|m| format!("{name}: {m}"))),
                Err(e) => warnings.push(format!("{name}: could not check {} ({e})", spec.full_name())),
            }
        }
    }
    (errors, warnings)
}
