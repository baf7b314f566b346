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

use std::sync::Arc;

use crate::{Finding, Notifier, Resource, ResourceInfo, everywhere::Everywhere, requirements::Requirement};
use baton_config::{self as config, Config, FailurePolicy, Group, KindParser, ResourceKind, kind::KindConfig};
use baton_kernel::ExitMonitor;

macro_rules! registry {
    ($($name:ident: $config:ident,)*) => {
        /// The parsers of all kinds, for [`baton_config::load`].
        pub const KINDS: &[KindParser] = &[$(KindParser::of::<$name::config::$config>(stringify!($name)),)*];
        const ENTRIES: &[Entry] = &[$(Entry::of::<$name::config::$config>(),)*];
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

/// Builds a kind's resources, and checks that they can run on this machine.
///
/// The functions without `self` look at the whole configuration, and may block.
pub trait Kind {
    /// Builds the resource without starting or probing anything.
    fn build(&self, info: &ResourceInfo, context: &BuildContext<'_>) -> Box<dyn Resource>;

    /// Returns the executables, files and accounts that the resource needs on each of its nodes.
    fn requirements(&self) -> Vec<Requirement>;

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

/// The configuration was not parsed with [`KINDS`].
#[derive(Debug, thiserror::Error)]
#[error("resource kind \"{0}\" is not registered")]
pub struct UnknownKind(&'static str);

pub(crate) fn lookup(kind: &ResourceKind) -> Result<&dyn Kind, UnknownKind> {
    ENTRIES.iter().find_map(|entry| (entry.downcast)(kind)).ok_or(UnknownKind(kind.name()))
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

/// Runs [`Kind::validate`] for all kinds, and returns the errors and the warnings.
pub fn validate_all(config: &Config) -> (Vec<String>, Vec<String>) {
    let (errors, warnings): (Vec<_>, Vec<_>) = ENTRIES.iter().map(|entry| (entry.validate)(config)).unzip();
    (errors.concat(), warnings.concat())
}

/// Runs [`Kind::advise`] for all kinds.
pub fn advise_all(config: &Config) -> Vec<String> {
    ENTRIES.iter().flat_map(|entry| (entry.advise)(config)).chain(vip::check_local_addresses(config)).collect()
}

/// Runs [`Kind::diagnose`] for all kinds.
pub fn diagnose_all(config: &Config) -> Vec<Finding> {
    ENTRIES.iter().flat_map(|entry| (entry.diagnose)(config)).collect()
}

/// Describes what the kinds with their own section are missing on this machine.
pub(crate) fn section_problems(config: &Config, group: &Group) -> Vec<String> {
    haproxy::problems(config, group)
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("configuration", |bytes| {
    let (text, key) = (baton_parsers::text(bytes), config::ClusterKey::from_bytes([7; 32]));
    if let Err(error) = config::check_text("baton.toml".as_ref(), &text, Some("lb1"), &key, KINDS) {
        error.to_string();
    }
    config::with_local_section(&text, "lb1", &[]);
});
