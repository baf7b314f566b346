//! The settings of an HAProxy instance on this node.

use std::path::PathBuf;

use super::Haproxy;
use crate::{BuildContext, BuiltResource};
use baton_cluster::ids::GroupId;
use baton_config::{self as config, Config, Group, HAPROXY};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setup {
    pub group: GroupId,
    /// The resource's name, from which its files in the run directory are named.
    pub name: String,
    /// This node's name, which is also its HAProxy peer name if the configuration lists it.
    pub node: String,
    /// The HAProxy configuration file on this node.
    pub config: PathBuf,
    /// The directory of the record and the output file, which survive an agent restart.
    pub run_dir: PathBuf,
    /// The `[[group.haproxy]]` section.
    pub spec: config::Haproxy,
    /// Whether the supervisor thread gets real-time priority.
    pub realtime: bool,
}

impl Setup {
    /// Returns the group's instances on this machine, named "web/haproxy", "web/haproxy-2" and so
    /// on.
    pub fn of(config: &Config, group: &Group) -> Vec<Self> {
        let this = &config.this;
        let here =
            group.haproxies.iter().enumerate().filter_map(|(n, spec)| Some((n, spec, spec.config.get(&this.id)?)));
        here.map(|(n, spec, file)| Self {
            group: group.id.clone(),
            name: if n == 0 { format!("{}/haproxy", group.id) } else { format!("{}/haproxy-{}", group.id, n + 1) },
            node: this.name.to_string(),
            config: file.clone(),
            run_dir: this.run_dir.clone(),
            spec: spec.clone(),
            realtime: this.realtime,
        })
        .collect()
    }
}

/// Builds a group's HAProxy instances on this machine.
pub fn build(context: &BuildContext<'_>) -> Vec<BuiltResource<'static>> {
    let build = |setup| {
        let resource = Box::new(Haproxy::new(setup, context.notifier.clone(), context.exits.cloned()));
        BuiltResource { name: HAPROXY, kind: HAPROXY, resource, section: None }
    };
    Setup::of(context.config, context.group).into_iter().map(build).collect()
}
