//! The resource kinds, with one directory each, and their registry.
//!
//! A kind's `config.rs` has the type of its settings, which implements
//! [`KindConfig`](baton_config::kind::KindConfig) and [`Kind`]. docs/internals/extending.md shows
//! how to add one.
//!
//! [`haproxy`] and [`vip`] are resources like the others, but are configured in their own sections
//! instead of `[[group.resource]]`, so they have no entry in the registry.

pub mod check;
pub mod drbd;
pub mod filesystem;
pub mod haproxy;
pub mod libvirt;
pub mod lvm;
pub mod lxc;
pub mod ocf;
pub mod process;
pub mod rbd;
pub mod script;
pub mod systemd;
#[cfg(test)]
mod tests;
pub mod vip;

use std::{
    path::PathBuf,
    sync::{Arc, OnceLock},
};

use crate::{
    Finding, Notifier, Resource, ResourceInfo,
    everywhere::Everywhere,
    file_hooks::{FileHooks, FileUser, NamedInSettings},
    requirements::Requirement,
};
use baton_config::{self as config, Config, FailurePolicy, Group, KindParser, ResourceKind, kind::KindConfig};
use baton_kernel::ExitMonitor;

macro_rules! registry {
    ($($name:ident: $config:ident,)*) => {
        fn built_in() -> Registry {
            Registry::default()$(.with::<$name::config::$config>(stringify!($name)))*
        }
    };
}

// The directory, which is also the value of `kind` in the file, and the type of the settings.
registry! {
    script: Script,
    process: Process,
    systemd: Systemd,
    check: Check,
    drbd: Drbd,
    filesystem: Filesystem,
    ocf: Ocf,
    lxc: Lxc,
    libvirt: Libvirt,
    rbd: Rbd,
    lvm: Lvm,
}

static REGISTRY: OnceLock<Registry> = OnceLock::new();

#[derive(Default)]
struct Registry {
    parsers: Vec<KindParser>,
    entries: Vec<Entry>,
}

impl Registry {
    fn with<T: Kind + KindConfig + serde::Serialize + PartialEq>(mut self, name: &'static str) -> Self {
        self.parsers.push(KindParser::of::<T>(name));
        self.entries.push(Entry::of::<T>());
        self
    }
}

/// Adds a kind that is defined outside this crate. Returns false if the registry is already in use.
#[must_use]
pub fn register<T: Kind + KindConfig + serde::Serialize + PartialEq>(name: &'static str) -> bool {
    REGISTRY.set(built_in().with::<T>(name)).is_ok()
}

/// Returns the parsers of all kinds, for [`baton_config::load`].
pub fn parsers() -> &'static [KindParser] {
    &REGISTRY.get_or_init(built_in).parsers
}

fn entries() -> impl Iterator<Item = &'static Entry> {
    REGISTRY.get_or_init(built_in).entries.iter()
}

/// Builds a kind's resources, and checks that they can run on this machine.
///
/// The functions without `self` look at the whole configuration, and may block.
pub trait Kind {
    /// Builds the resource without starting or probing anything.
    fn build(&self, info: &ResourceInfo, context: &BuildContext<'_>) -> Box<dyn Resource>;

    /// Returns the executables, files and accounts that the resource needs on each of its nodes.
    fn requirements(&self) -> Vec<Requirement>;

    /// Returns the hooks for changes of files. Without them, the resource uses the files that its
    /// settings name.
    fn file_hooks(&self) -> Option<Box<dyn FileHooks>> {
        None
    }

    /// Checks the kind's settings against the software on this machine. Returns the errors and the
    /// warnings.
    fn validate(_config: &Config) -> (Vec<String>, Vec<String>)
    where
        Self: Sized,
    {
        (Vec::new(), Vec::new())
    }

    /// Returns further warnings for `baton check`.
    fn advise(_config: &Config) -> Vec<String>
    where
        Self: Sized,
    {
        Vec::new()
    }

    /// Returns the kind's findings for `baton doctor`.
    fn diagnose(_config: &Config) -> Vec<Finding>
    where
        Self: Sized,
    {
        Vec::new()
    }
}

/// What a kind may use to build a resource.
#[derive(Clone, Copy)]
pub struct BuildContext<'a> {
    pub config: &'a Config,
    pub group: &'a Group,
    pub notifier: &'a Notifier,
    /// Gives early notice of process exits, if the kernel supports that.
    pub exits: Option<&'a Arc<ExitMonitor>>,
}

/// The [`Kind`] implementation of one registered type.
struct Entry {
    downcast: fn(&ResourceKind) -> Option<&dyn Kind>,
    validate: fn(&Config) -> (Vec<String>, Vec<String>),
    advise: fn(&Config) -> Vec<String>,
    diagnose: fn(&Config) -> Vec<Finding>,
}

impl Entry {
    const fn of<T: Kind + KindConfig>() -> Self {
        Self {
            downcast: |kind| Some(kind.get::<T>()?),
            validate: T::validate,
            advise: T::advise,
            diagnose: T::diagnose,
        }
    }
}

/// A resource of a group, as built from the configuration.
pub struct BuiltResource<'a> {
    /// The name within the group.
    pub name: &'a str,
    pub kind: &'static str,
    pub resource: Box<dyn Resource>,
    /// The `[[group.resource]]` section. A kind with its own section handles failures itself.
    pub section: Option<&'a config::Resource>,
}

/// The configuration was not parsed with [`parsers()`].
#[derive(Debug, thiserror::Error)]
#[error("resource kind \"{0}\" is not registered")]
pub struct UnknownKind(&'static str);

pub(crate) fn lookup(kind: &ResourceKind) -> Result<&dyn Kind, UnknownKind> {
    entries().find_map(|entry| (entry.downcast)(kind)).ok_or(UnknownKind(kind.name()))
}

/// Builds all resources of a group except its VIPs, which [`vip::build`] builds.
pub fn build_resources<'a>(context: &BuildContext<'a>) -> Result<Vec<BuiltResource<'a>>, UnknownKind> {
    let mut built = Vec::new();
    for section in &context.group.resources {
        let (kind, info) = (lookup(&section.kind)?, ResourceInfo::of(context.config, context.group, section));
        let build = |notifier: &Notifier| kind.build(&info, &BuildContext { notifier, ..*context });
        let resource = if section.everywhere {
            Box::new(Everywhere::new(&info, section.on_failure != FailurePolicy::Ignore, context.notifier, build))
        } else {
            build(context.notifier)
        };
        built.push(BuiltResource { name: &section.name, kind: section.kind.name(), resource, section: Some(section) });
    }
    built.extend(haproxy::build(context));
    Ok(built)
}

/// Returns the resources of this node that use one of these files.
pub fn users_of(config: &Config, paths: &[PathBuf]) -> Vec<FileUser> {
    let mut users = Vec::new();
    for group in config.shared.groups.values().filter(|group| group.nodes.contains(&config.this.id)) {
        let mut add = |resource: &str, hooks| {
            users.push(FileUser { group: group.id.clone(), resource: resource.to_owned(), hooks })
        };
        for section in &group.resources {
            let own = lookup(&section.kind).ok().and_then(Kind::file_hooks);
            add(&section.name, own.unwrap_or_else(|| Box::new(NamedInSettings(section.clone()))));
        }
        for setup in haproxy::Setup::of(config, group) {
            add(config::HAPROXY, Box::new(setup));
        }
    }
    users.retain(|user| !paths.is_empty() && user.uses_any(paths));
    users
}

/// Runs [`Kind::validate`] for all kinds, and returns the errors and the warnings.
pub fn validate_all(config: &Config) -> (Vec<String>, Vec<String>) {
    let (errors, warnings): (Vec<_>, Vec<_>) = entries().map(|entry| (entry.validate)(config)).unzip();
    (errors.concat(), warnings.concat())
}

/// Runs [`Kind::advise`] for all kinds.
pub fn advise_all(config: &Config) -> Vec<String> {
    entries().flat_map(|entry| (entry.advise)(config)).chain(vip::check_local_addresses(config)).collect()
}

/// Runs [`Kind::diagnose`] for all kinds.
pub fn diagnose_all(config: &Config) -> Vec<Finding> {
    entries().flat_map(|entry| (entry.diagnose)(config)).collect()
}

/// Describes what the kinds with their own section are missing on this machine.
pub(crate) fn section_problems(config: &Config, group: &Group) -> Vec<String> {
    haproxy::problems(config, group)
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("configuration", |bytes| {
    let (text, key) = (baton_parsers::text(bytes), config::ClusterKey::from_bytes([7; 32]));
    if let Err(error) = config::check_text("baton.toml".as_ref(), &text, Some("lb1"), &key, parsers()) {
        error.to_string();
    }
    config::with_local_section(&text, "lb1", &[]);
});
