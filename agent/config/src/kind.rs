//! What the configuration needs to know about a resource kind.
//!
//! This crate names no kind. Each kind implements [`KindConfig`] for its own settings, and the
//! caller of [`load`](crate::load) passes the list of kinds. The rules that span resources and
//! groups see only a kind's [`Properties`].

use std::{any::Any, fmt, path::PathBuf, sync::Arc};

use serde::{
    Serialize, Serializer,
    ser::{Error as _, SerializeMap as _},
};
use serde_json::value::{RawValue, to_raw_value};

pub use crate::parse::{
    diagnostic::Diagnostics,
    reader::{Located, Table, as_string},
    values,
};
use crate::{Check, Fence, Probe, did_you_mean};
use baton_types::ids::{MILLISECOND, Nanos};

pub const SECOND: Nanos = 1_000 * MILLISECOND;

/// The kind-specific keys of a `[[group.resource]]`.
///
/// The type's serialized form is part of the configuration digest, which agents of different
/// versions compare. A new key must therefore be skipped while it has its default value.
pub trait KindConfig: Any + fmt::Debug + Send + Sync {
    /// Reads the kind's keys. Returns `None` after an error that leaves no usable resource.
    fn parse(t: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> Option<Self>
    where
        Self: Sized;

    fn properties(&self) -> Properties;

    /// Guesses the text of [`Storage::Exclusive`] for a section that failed to parse, so that its
    /// errors do not hide a missing fence.
    fn guess_storage(_t: &Table<'_, '_>) -> Option<String>
    where
        Self: Sized,
    {
        None
    }

    /// Returns whether stopping this resource releases what an earlier configuration described as
    /// `held` in [`Properties::holds`].
    fn releases(&self, held: &str) -> bool {
        self.properties().holds.as_deref() == Some(held)
    }

    /// Returns whether `other`, which has the same [`Exclusive`] description, is the same object.
    /// By default, names are local to a node, so this depends on whether a node may run both.
    fn is_same_object(&self, _other: &ResourceKind, shares_node: bool) -> bool {
        shares_node
    }

    /// Guesses whether a health check with this probe checks this resource.
    fn is_target_of(&self, _probe: &Probe) -> bool {
        false
    }
}

/// How a resource uses storage, which determines whether its group needs fencing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Storage {
    None,
    /// Only one node may write at a time. The text describes the action, such as "mounts /dev/sdb".
    Exclusive(String),
    /// Like `Exclusive`, but inferred, so a missing fence is only a warning.
    LikelyExclusive(String),
    /// The named network storage is writable, and is designed for several clients.
    Shared(String),
    /// The described storage is replicated between the nodes.
    Replicated(String),
}

/// An object that no other group may use, with a description such as "the VM web1".
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Exclusive {
    No,
    Always(String),
    /// The object is exclusive unless each node has its own storage (`fence = ["local"]`).
    UnlessLocal(String),
}

/// The timeouts and the monitor interval of a resource that does not set them, in nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DefaultTimeouts {
    pub start: Nanos,
    pub stop: Nanos,
    pub monitor: Nanos,
    pub interval: Nanos,
}

impl Default for DefaultTimeouts {
    fn default() -> Self {
        Self { start: 60 * SECOND, stop: 60 * SECOND, monitor: 20 * SECOND, interval: 10 * SECOND }
    }
}

/// What a resource's settings mean for the rest of the configuration.
#[derive(Clone, Debug)]
pub struct Properties {
    pub storage: Storage,
    pub exclusive: Exclusive,
    /// What the resource holds on a machine while it runs, and by which a stop finds it. A
    /// configuration that changed this would leave the old object behind. This is `None` if a stop
    /// goes by the resource's name, or if the object is unknown.
    pub holds: Option<String>,
    /// The fencing method that exists specifically for this resource's storage.
    pub own_fence: Option<Fence>,
    /// The block device that the resource writes to.
    pub block_device: Option<String>,
    /// The path prefix of the block devices that the resource provides.
    pub device_prefix: Option<String>,
    /// The directory whose contents exist only while the resource runs.
    pub mount_point: Option<PathBuf>,
    /// Whether the resource may write to any filesystem of its group.
    pub writes_files: bool,
    /// Whether the resource also runs on the standbys.
    pub replicates: bool,
    /// Whether a planned move migrates the resource live.
    pub migrates: bool,
    /// Whether a demotion precedes the stop, which can double the stop time.
    pub needs_demotion: bool,
    /// Whether `everywhere = true` is allowed. The error is the help text.
    pub everywhere: Result<(), &'static str>,
    /// The settings of a health check, which only observes and runs nothing.
    pub check: Option<Check>,
    pub timeouts: DefaultTimeouts,
}

impl Properties {
    /// These three properties have no default, because a kind that forgot one could let two nodes
    /// write to the same storage.
    pub fn new(storage: Storage, exclusive: Exclusive, holds: Option<String>) -> Self {
        Self {
            storage,
            exclusive,
            holds,
            own_fence: None,
            block_device: None,
            device_prefix: None,
            mount_point: None,
            writes_files: false,
            replicates: false,
            migrates: false,
            needs_demotion: false,
            everywhere: Err("remove `everywhere`; it applies to the kinds systemd, process, script and ocf"),
            check: None,
            timeouts: DefaultTimeouts::default(),
        }
    }

    /// Returns the properties of a plain service, which may write files and run on every node.
    pub fn service(holds: Option<String>) -> Self {
        Self { writes_files: true, everywhere: Ok(()), ..Self::new(Storage::None, Exclusive::No, holds) }
    }
}

/// Adds serialization and comparison to a [`KindConfig`] trait object.
trait ErasedConfig: KindConfig {
    fn to_json(&self) -> serde_json::Result<Box<RawValue>>;
    fn equals(&self, other: &ResourceKind) -> bool;
}

impl<T: KindConfig + Serialize + PartialEq> ErasedConfig for T {
    fn to_json(&self) -> serde_json::Result<Box<RawValue>> {
        to_raw_value(self)
    }

    fn equals(&self, other: &ResourceKind) -> bool {
        other.get() == Some(self)
    }
}

/// The kind of a resource, with its kind-specific settings.
#[derive(Clone, Debug)]
pub struct ResourceKind {
    name: &'static str,
    config: Arc<dyn ErasedConfig>,
    properties: Arc<Properties>,
}

impl ResourceKind {
    pub fn new<T: KindConfig + Serialize + PartialEq>(name: &'static str, config: T) -> Self {
        Self { name, properties: Arc::new(config.properties()), config: Arc::new(config) }
    }

    /// Returns the value of `kind` in the file.
    pub fn name(&self) -> &'static str {
        self.name
    }

    pub fn properties(&self) -> &Properties {
        &self.properties
    }

    pub fn config(&self) -> &dyn KindConfig {
        &*self.config
    }

    /// Returns the settings if they have this type. Only the kind itself should need this.
    pub fn get<T: KindConfig>(&self) -> Option<&T> {
        (self.config() as &dyn Any).downcast_ref()
    }
}

impl PartialEq for ResourceKind {
    fn eq(&self, other: &Self) -> bool {
        self.config.equals(other)
    }
}

impl Serialize for ResourceKind {
    /// Writes `{"name": settings}`. A raw value preserves the order of the fields, on which the
    /// digest depends.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(1))?;
        map.serialize_entry(self.name, &self.config.to_json().map_err(S::Error::custom)?)?;
        map.end()
    }
}

/// One entry in the list of kinds that the parser is given.
#[derive(Clone, Copy, Debug)]
pub struct KindParser {
    pub name: &'static str,
    parse: fn(&'static str, &mut Table<'_, '_>, &mut Diagnostics<'_>) -> Option<ResourceKind>,
    guess_storage: fn(&Table<'_, '_>) -> Option<String>,
}

impl KindParser {
    pub const fn of<T: KindConfig + Serialize + PartialEq>(name: &'static str) -> Self {
        Self {
            name,
            parse: |name, t, m| Some(ResourceKind::new(name, T::parse(t, m)?)),
            guess_storage: T::guess_storage,
        }
    }
}

/// Reads the keys of the named kind. The error has the guessed use of storage, if there is one.
pub(crate) fn parse(
    kinds: &[KindParser],
    name: &Located<String>,
    t: &mut Table<'_, '_>,
    m: &mut Diagnostics<'_>,
) -> Result<ResourceKind, Option<String>> {
    if let Some(kind) = kinds.iter().find(|kind| kind.name == name.value) {
        return (kind.parse)(kind.name, t, m).ok_or_else(|| (kind.guess_storage)(t));
    }
    let names = || kinds.iter().map(|kind| kind.name);
    let hint = did_you_mean(&name.value, names());
    let help = match name.value.as_str() {
        probe @ ("http" | "https" | "tcp" | "ping") => format!("use `kind = \"check\"` with the key `{probe}`"),
        _ => format!("the kinds are: {}", names().collect::<Vec<_>>().join(", ")),
    };
    m.error(&name.span, format!("unknown resource kind \"{}\"{hint}", name.value), help);
    t.allow_unknown_keys();
    Err(None)
}
