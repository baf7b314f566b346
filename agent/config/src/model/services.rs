//! The validated configuration of what a group runs: its resources, their fencing, and HAProxy.

use std::{collections::BTreeMap, path::PathBuf};

use serde::Serialize;

use crate::{CheckScope, kind::ResourceKind};
use baton_types::ids::{Nanos, VoterId};

/// One `[[group.resource]]` section.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Resource {
    /// The name, which is unique within the group.
    pub name: String,
    pub kind: ResourceKind,
    /// What must run before this resource: names of the group's resources, "haproxy", or
    /// [`crate::ADDRESSES`].
    pub requires: Vec<String>,
    pub on_failure: FailurePolicy,
    pub start_timeout_ns: Nanos,
    pub stop_timeout_ns: Nanos,
    pub monitor_timeout_ns: Nanos,
    /// The time between two monitor operations, or 0 if the resource reports its failures as
    /// events.
    pub monitor_interval_ns: Nanos,
    /// Whether the resource runs on every node of the group, and keeps running when the group
    /// leaves.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub everywhere: bool,
}

impl Resource {
    /// Returns what the resource holds on a machine while its group runs there. A resource that
    /// runs everywhere is never stopped, so it counts as holding nothing.
    pub fn holds(&self) -> Option<String> {
        if self.everywhere { None } else { self.kind.properties().holds.clone() }
    }

    /// Returns whether the resource only observes, and runs nothing.
    pub fn is_health_check(&self) -> bool {
        self.kind.properties().check.is_some()
    }

    /// Returns whether the resource is a health check whose group follows the one node where it
    /// passes.
    pub fn follows_primary(&self) -> bool {
        self.kind.properties().check.as_ref().is_some_and(|check| check.scope == CheckScope::Primary)
    }

    /// Returns whether the resource also runs on the standbys.
    pub fn replicates(&self) -> bool {
        self.everywhere || self.kind.properties().replicates
    }

    /// Returns whether the resource must stop on one node before it starts on another. A check runs
    /// nothing, so it need not.
    pub(super) fn must_not_run_twice(&self) -> bool {
        !self.everywhere && !self.is_health_check()
    }
}

/// The reaction to a resource failure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum FailurePolicy {
    /// Restart the resource in place, and move the group after `migration_threshold` failures.
    #[default]
    Restart,
    /// Move the group immediately.
    Move,
    /// Only report the failure.
    Ignore,
}

/// A method that keeps a failed owner from writing to a group's storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Fence {
    /// No fencing is needed, because each node has its own storage or the application replicates
    /// it.
    Local,
    /// The storage is shared and unprotected.
    Unsafe,
    /// DRBD replication: a node writes without its peer only if the Raft log permits it.
    Drbd,
    /// The next owner waits until the node has stopped the group, or until an operator confirms
    /// that it is powered off.
    Manual,
    /// Ceph blocklists the node's clients of the group's images.
    Rbd,
    /// A [`crate::FenceDevice`] powers off the node.
    Device,
    /// The node's own watchdog resets it.
    Watchdog,
}

impl Fence {
    /// Returns whether the next owner waits for the fence before it starts anything
    /// (docs/internals/safety.md, rule 11).
    pub const fn is_awaited(self) -> bool {
        match self {
            Self::Local | Self::Unsafe => false,
            Self::Drbd | Self::Manual | Self::Rbd | Self::Device | Self::Watchdog => true,
        }
    }

    /// Returns whether the method fences a node without an operator.
    pub const fn is_automatic(self) -> bool {
        matches!(self, Self::Drbd | Self::Rbd | Self::Device | Self::Watchdog)
    }
}

/// A group's use of an HAProxy instance, which runs on all nodes of the group. Groups that name the same
/// file on a node share the instance there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Haproxy {
    /// The HAProxy configuration file on each node of the group.
    pub config: BTreeMap<VoterId, PathBuf>,
    /// The HAProxy executable. It validates the configuration, and runs the instance if Baton
    /// starts it.
    pub binary: PathBuf,
    pub managed: ManagedBy,
    /// The stats socket, or `None` for the one in the `global` section of the HAProxy
    /// configuration.
    pub socket: Option<PathBuf>,
    /// The number of servers per backend that must be up before a node may take over the group.
    /// With 0, backends are ignored.
    pub backends_min: u32,
    /// Whether the file sets `backends_min`. The default applies only where the owner meets it. Earlier
    /// versions lack this field, so it is not part of the digest.
    #[serde(skip)]
    pub is_backends_min_explicit: bool,
    /// The `peers` section that must be in sync for a planned move, or `None` for all of them.
    pub peers: Option<String>,
    pub on_failure: HaproxyFailurePolicy,
    /// The number of restarts allowed within [`Self::restart_window`].
    pub restarts: u32,
    /// The time after which a restart no longer counts, in nanoseconds.
    pub restart_window: Nanos,
    pub drain: DrainMode,
    /// Whether runtime changes are copied between the nodes. The default is not part of the digest.
    #[serde(skip_serializing_if = "Clone::clone")]
    pub copy_changes: bool,
}

impl Haproxy {
    /// How long HAProxy may take to load its configuration once. This only ends the wait for a process that
    /// is stuck, because a load that fails is noticed when it ends.
    pub const LOAD_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(600);
    /// A reload validates the files, waits for another program's reload, and loads the files.
    pub const RELOAD_TIMEOUT: std::time::Duration = Self::LOAD_TIMEOUT.saturating_mul(3);

    /// Returns a key that describes the instance itself, and in which the two sections differ.
    pub fn instance_conflict(&self, other: &Self) -> Option<&'static str> {
        let keys = [
            ("`binary`", self.binary != other.binary),
            ("`managed` or `unit`", self.managed != other.managed),
            ("`socket`", self.socket != other.socket),
            ("`restarts`", self.restarts != other.restarts),
            ("`restart_window`", self.restart_window != other.restart_window),
        ];
        keys.into_iter().find(|(_, differs)| *differs).map(|(key, _)| key)
    }
}

/// Who starts an HAProxy instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ManagedBy {
    /// Baton starts it in master-worker mode.
    Process,
    /// systemd starts it as this unit.
    Systemd(String),
}

/// The reaction when HAProxy exits on the owner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum HaproxyFailurePolicy {
    /// Move the group immediately, and restart HAProxy so that the group can return.
    #[default]
    Move,
    /// Restart HAProxy in place, and move the group once it has exited too often.
    Restart,
}

/// What happens to HAProxy on the old owner after a planned move.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum DrainMode {
    /// A soft stop is used if it costs nothing. The digest is that of the default of earlier versions.
    #[default]
    #[serde(rename = "soft")]
    Auto,
    /// The worker is stopped softly, while a new worker takes over the listeners.
    Soft,
    /// HAProxy is left alone, and its clients stay until they disconnect.
    Leave,
}
