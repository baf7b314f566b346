//! The resource kinds, with one directory each, and their registry.
//!
//! A kind's `config.rs` has the type of its settings, which implements
//! [`KindConfig`](baton_config::kind::KindConfig) and [`Kind`]. docs/internals/extending.md shows
//! how to add one.
//!
//! A kind that has its own section in place of `[[group.resource]]` implements [`SectionKind`].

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
    collections::BTreeSet,
    net::IpAddr,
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
use baton_netlink::NetlinkError;
use baton_types::ids::{GroupId, VoterId};

macro_rules! registry {
    (resources { $($name:ident: $config:ident,)* } sections { $($section:ident: $kind:ident,)* }) => {
        fn built_in() -> Registry {
            Registry::default()
                $(.with::<$name::config::$config>(stringify!($name)))*
                $(.with_section(stringify!($section), &$section::$kind))*
        }
    };
}

registry! {
    // The directory, which is also the value of `kind` in the file, and the type of the settings.
    resources {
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
    // The directory, which is also the name of the section and of its resources, and the kind. The
    // VIPs come last, because the executor expects them at the end of a group's stack.
    sections {
        haproxy: HaproxyKind,
        vip: VipKind,
    }
}

static REGISTRY: OnceLock<Registry> = OnceLock::new();

#[derive(Default)]
struct Registry {
    parsers: Vec<KindParser>,
    entries: Vec<Entry>,
    sections: Vec<SectionEntry>,
}

impl Registry {
    fn with<T: Kind + KindConfig + serde::Serialize + PartialEq>(mut self, name: &'static str) -> Self {
        self.parsers.push(KindParser::of::<T>(name));
        self.entries.push(Entry::of::<T>());
        self
    }

    fn with_section(mut self, name: &'static str, kind: &'static dyn SectionKind) -> Self {
        self.sections.push(SectionEntry { name, kind });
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

fn sections() -> impl Iterator<Item = &'static SectionEntry> {
    REGISTRY.get_or_init(built_in).sections.iter()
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

    /// Returns the TCP ports on which the resource's nodes connect to each other. This may block.
    fn replication_ports(&self) -> BTreeSet<u16> {
        BTreeSet::new()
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

    /// Identifies a replica that the kind's storage driver names by a volume and a peer address.
    /// Returns `None` if the kind has no such driver.
    fn find_replica(_config: &Config, _volume: &str, _peer: Option<IpAddr>) -> Option<Result<ReplicaHolder, String>>
    where
        Self: Sized,
    {
        None
    }
}

/// A kind that is configured in its own section of a group, such as `[[group.haproxy]]`. Its
/// resources have the name of the kind, and handle their failures themselves.
pub trait SectionKind: Sync {
    /// Builds the group's resources on this machine, without starting anything.
    fn build(&self, context: &BuildContext<'_>) -> Result<Vec<Box<dyn Resource>>, BuildError>;

    /// Describes what the group's resources are missing on this machine. This may block.
    fn problems(&self, _config: &Config, _group: &Group) -> Vec<String> {
        Vec::new()
    }

    /// Returns the hooks for changes of the files that the group's resources use.
    fn file_hooks(&self, _config: &Config, _group: &Group) -> Vec<Box<dyn FileHooks>> {
        Vec::new()
    }

    /// Returns warnings for `baton check`. This may block.
    fn advise(&self, _config: &Config) -> Vec<String> {
        Vec::new()
    }
}

/// The machine that has a replica of a group's storage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaHolder {
    Node {
        group: GroupId,
        node: VoterId,
    },
    /// A machine that can never own the group, so the state of its replica does not matter.
    Outsider(IpAddr),
}

/// What a kind may use to build a resource.
#[derive(Clone, Copy)]
pub struct BuildContext<'a> {
    pub config: &'a Config,
    pub group: &'a Group,
    pub notifier: &'a Notifier,
    /// Gives early notice of process exits, if the kernel supports that.
    pub exits: Option<&'a Arc<ExitMonitor>>,
    /// The indexes of the interfaces to which the gate is attached, or `None` if there is no gate.
    pub gated: Option<&'a BTreeSet<u32>>,
    /// The VIPs that this node must not serve yet.
    pub withheld: &'a BTreeSet<IpAddr>,
}

struct SectionEntry {
    name: &'static str,
    kind: &'static dyn SectionKind,
}

type FindReplica = fn(&Config, &str, Option<IpAddr>) -> Option<Result<ReplicaHolder, String>>;

/// The [`Kind`] implementation of one registered type.
struct Entry {
    downcast: fn(&ResourceKind) -> Option<&dyn Kind>,
    validate: fn(&Config) -> (Vec<String>, Vec<String>),
    advise: fn(&Config) -> Vec<String>,
    diagnose: fn(&Config) -> Vec<Finding>,
    find_replica: FindReplica,
}

impl Entry {
    const fn of<T: Kind + KindConfig>() -> Self {
        Self {
            downcast: |kind| Some(kind.get::<T>()?),
            validate: T::validate,
            advise: T::advise,
            diagnose: T::diagnose,
            find_replica: T::find_replica,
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

#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    /// The configuration was not parsed with [`parsers()`].
    #[error("resource kind \"{0}\" is not registered")]
    UnknownKind(&'static str),
    #[error("cannot prepare the VIPs of group {group}")]
    Addresses { group: GroupId, source: NetlinkError },
}

pub(crate) fn lookup(kind: &ResourceKind) -> Result<&dyn Kind, BuildError> {
    entries().find_map(|entry| (entry.downcast)(kind)).ok_or(BuildError::UnknownKind(kind.name()))
}

/// Builds all resources of a group. Its VIPs are always the last one, even if it has no address.
pub fn build_resources<'a>(context: &BuildContext<'a>) -> Result<Vec<BuiltResource<'a>>, BuildError> {
    let mut built = Vec::new();
    for section in &context.group.resources {
        let kind = lookup(&section.kind)?;
        let info = ResourceInfo::of(context.config, context.group, section);
        let build = |notifier: &Notifier| kind.build(&info, &BuildContext { notifier, ..*context });
        let resource = if section.everywhere {
            Box::new(Everywhere::new(&info, section.on_failure != FailurePolicy::Ignore, context.notifier, build))
        } else {
            build(context.notifier)
        };
        built.push(BuiltResource { name: &section.name, kind: section.kind.name(), resource, section: Some(section) });
    }
    for entry in sections() {
        for resource in entry.kind.build(context)? {
            built.push(BuiltResource { name: entry.name, kind: entry.name, resource, section: None });
        }
    }
    Ok(built)
}

/// Builds only the resources of the named [`SectionKind`].
pub fn build_section(name: &'static str, context: &BuildContext<'_>) -> Result<Vec<Box<dyn Resource>>, BuildError> {
    let entry = sections().find(|entry| entry.name == name).ok_or(BuildError::UnknownKind(name))?;
    entry.kind.build(context)
}

/// Runs [`Kind::find_replica`] until a kind knows the replica.
pub fn find_replica(config: &Config, volume: &str, peer: Option<IpAddr>) -> Result<ReplicaHolder, String> {
    let mut error = "no resource kind replicates storage".to_owned();
    for entry in entries() {
        match (entry.find_replica)(config, volume, peer) {
            Some(Ok(holder)) => return Ok(holder),
            Some(Err(unknown)) => error = unknown,
            None => {}
        }
    }
    Err(error)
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
        for entry in sections() {
            for hooks in entry.kind.file_hooks(config, group) {
                add(entry.name, hooks);
            }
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
    let mut warnings: Vec<String> = entries().flat_map(|entry| (entry.advise)(config)).collect();
    warnings.extend(sections().flat_map(|entry| entry.kind.advise(config)));
    warnings
}

/// Runs [`Kind::diagnose`] for all kinds.
pub fn diagnose_all(config: &Config) -> Vec<Finding> {
    entries().flat_map(|entry| (entry.diagnose)(config)).collect()
}

/// Describes what the kinds with their own section are missing on this machine.
pub(crate) fn section_problems(config: &Config, group: &Group) -> Vec<String> {
    sections().flat_map(|entry| entry.kind.problems(config, group)).collect()
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("configuration", |bytes| {
    let text = baton_parsers::text(bytes);
    let key = config::ClusterKey::from_bytes([7; 32]);
    if let Err(error) = config::check_text("baton.toml".as_ref(), &text, Some("lb1"), &key, parsers()) {
        error.to_string();
    }
    config::with_local_section(&text, "lb1", &[]);
});
