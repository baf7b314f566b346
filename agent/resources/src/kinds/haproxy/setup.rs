//! The settings of an HAProxy instance on this node.

use std::path::PathBuf;

use super::{Haproxy, preflight};
use crate::{BuildContext, BuildError, FileHooks, Resource, SectionKind};
use baton_cluster::ids::GroupId;
use baton_config::{self as config, Config, Group};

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

/// The kind of the `[[group.haproxy]]` sections.
pub struct HaproxyKind;

impl SectionKind for HaproxyKind {
    fn build(&self, context: &BuildContext<'_>) -> Result<Vec<Box<dyn Resource>>, BuildError> {
        let mut instances: Vec<Box<dyn Resource>> = Vec::new();
        for setup in Setup::of(context.config, context.group) {
            instances.push(Box::new(Haproxy::new(setup, context.notifier.clone(), context.exits.cloned())));
        }
        Ok(instances)
    }

    fn problems(&self, config: &Config, group: &Group) -> Vec<String> {
        preflight::problems(config, group)
    }

    fn file_hooks(&self, config: &Config, group: &Group) -> Vec<Box<dyn FileHooks>> {
        Setup::of(config, group).into_iter().map(|setup| Box::new(setup) as Box<dyn FileHooks>).collect()
    }
}
