//! The settings of an HAProxy instance on this node.

use std::path::PathBuf;

use super::{Haproxy, preflight};
use crate::{BuildContext, BuildError, FileHooks, Resource, SectionKind};
use baton_config::{self as config, Config, Group};
use baton_types::ids::{GroupId, VoterId};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setup {
    pub group: GroupId,
    /// The resource's name.
    pub name: String,
    /// The name of the first resource that uses the instance, after which its files in the run directory are named.
    pub instance: String,
    /// This node's name, which is also its HAProxy peer name if the configuration lists it.
    pub node: String,
    pub node_id: VoterId,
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
        let mut setups = Self::unshared(config, group);
        for setup in &mut setups {
            let mut all = config.shared.groups.values().flat_map(|group| Self::unshared(config, group));
            if let Some(first) = all.find(|other| other.is_same_instance(setup)) {
                setup.instance = first.name;
            }
        }
        setups
    }

    pub(super) fn is_same_instance(&self, other: &Self) -> bool {
        self.config == other.config
            && self.run_dir == other.run_dir
            && self.spec.instance_conflict(&other.spec).is_none()
    }

    fn unshared(config: &Config, group: &Group) -> Vec<Self> {
        let name = |n| if n == 0 { format!("{}/haproxy", group.id) } else { format!("{}/haproxy-{}", group.id, n + 1) };
        let this = &config.this;
        let here =
            group.haproxies.iter().enumerate().filter_map(|(n, spec)| Some((n, spec, spec.config.get(&this.id)?)));
        here.map(|(n, spec, file)| Self {
            group: group.id.clone(),
            name: name(n),
            instance: name(n),
            node: this.name.to_string(),
            node_id: this.id,
            config: file.clone(),
            run_dir: this.run_dir.clone(),
            spec: spec.clone(),
            realtime: this.realtime,
        })
        .collect()
    }
}

/// Describes everything that would keep an HAProxy of any group from serving on this machine.
pub fn problems(config: &Config) -> Vec<String> {
    config.shared.groups.values().flat_map(|group| preflight::problems(config, group)).collect()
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

    fn advise(&self, config: &Config) -> Vec<String> {
        let setups = config.shared.groups.values().flat_map(|group| Setup::of(config, group));
        setups.filter_map(|setup| preflight::advice(&setup)).collect()
    }

    fn file_hooks(&self, config: &Config, group: &Group) -> Vec<Box<dyn FileHooks>> {
        // A shared instance is validated and reloaded once, for the first of its groups.
        let own = Setup::of(config, group).into_iter().filter(|setup| setup.name == setup.instance);
        own.map(|setup| Box::new(setup) as Box<dyn FileHooks>).collect()
    }
}
