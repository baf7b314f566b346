//! The validated configuration of what a group runs: its resources, their fencing, and HAProxy.

use std::{collections::BTreeMap, path::PathBuf};

use serde::Serialize;

use crate::kinds::Kind;
use baton_cluster::ids::{Nanos, VoterId};

/// One resource that is neither an address nor a HAProxy.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Resource {
    /// Its name, as no other of its group has.
    pub name: String,
    /// What it is.
    pub kind: Kind,
    /// What must run before it: names of resources of the group, "haproxy", or [`crate::ADDRESSES`].
    pub requires: Vec<String>,
    /// What its failure means.
    pub on_failure: OnFailed,
    /// How long a start may take.
    pub start_timeout_ns: Nanos,
    /// How long a stop may take.
    pub stop_timeout_ns: Nanos,
    /// How long a look at it may take.
    pub monitor_timeout_ns: Nanos,
    /// Between two looks at it; 0: it reports by itself.
    pub monitor_interval_ns: Nanos,
    /// Whether it runs on every node of the group, and goes on when the group leaves.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub everywhere: bool,
}

impl Resource {
    /// What it holds on a machine while its group runs there ([`Kind::holds`]). Nothing ever stops one that runs everywhere.
    pub fn holds(&self) -> Option<String> {
        self.kind.holds().filter(|_| !self.everywhere)
    }

    /// Whether it runs on the standbys too.
    pub fn replicates(&self) -> bool {
        self.everywhere || self.kind.keys().replicates()
    }

    /// Whether it has to be stopped on one node before it starts on another. A check runs nothing.
    pub(super) fn must_not_run_twice(&self) -> bool {
        !self.everywhere && !matches!(self.kind, Kind::Check(_))
    }
}

/// What a resource's failure means.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum OnFailed {
    /// It is restarted in place; after `migration_threshold` failures the group moves.
    #[default]
    Restart,
    /// The group moves at once.
    Move,
    /// It is reported.
    Ignore,
}

/// What keeps a dead owner away from a group's storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Fence {
    /// Nothing has to: each node has storage of its own, or what runs on it replicates it.
    Local,
    /// Nothing does, and the storage is shared.
    Unsafe,
    /// Its replication does (DRBD): without leave of the log nobody writes alone.
    Drbd,
    /// People do: the next owner waits until the node has stopped the group, or an operator says that it is off.
    Manual,
    /// Ceph does: it shuts out the node's clients of the group's images.
    Rbd,
    /// The node is switched off ([`crate::FenceDevice`]).
    Device,
    /// The node's own watchdog resets it.
    Watchdog,
}

impl Fence {
    /// Whether the next owner waits for it before it starts anything (docs/internals/safety.md, rule 11).
    pub const fn is_awaited(self) -> bool {
        match self {
            Self::Local | Self::Unsafe => false,
            Self::Drbd | Self::Manual | Self::Rbd | Self::Device | Self::Watchdog => true,
        }
    }

    /// Whether it keeps a node from the storage without a person.
    pub const fn needs_nobody(self) -> bool {
        matches!(self, Self::Drbd | Self::Rbd | Self::Device | Self::Watchdog)
    }
}

/// One HAProxy, which runs on all nodes of its group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Haproxy {
    /// HAProxy's own configuration file, for each node of the group.
    pub config: BTreeMap<VoterId, PathBuf>,
    /// HAProxy's program: it checks configurations, and runs where Baton starts it.
    pub binary: PathBuf,
    /// Who starts it.
    pub managed: Managed,
    /// Its stats socket; `None`: the one of the `global` section of its configuration.
    pub socket: Option<PathBuf>,
    /// So many servers of each backend must be up before a node may take the group over; 0: backends do not matter.
    pub backends_min: u32,
    /// The section `peers` whose sessions must be in step for a planned move; `None`: all that there are.
    pub peers: Option<String>,
    /// What its death on the owner means.
    pub on_failure: OnFailure,
    /// How often it is started again within [`Self::restart_window`].
    pub restarts: u32,
    /// After how long a restart is forgotten.
    pub restart_window: Nanos,
    /// What happens to it on the old owner after a planned move.
    pub drain: DrainMode,
}

/// Who starts a HAProxy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Managed {
    /// Baton does, as master and workers.
    Process,
    /// systemd does, by this unit.
    Systemd(String),
}

/// What a HAProxy's death on the owner means.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum OnFailure {
    /// The group moves at once; HAProxy is started again for the time when it comes back.
    #[default]
    Move,
    /// It is started again in place; the group moves when it has died too often.
    Restart,
}

/// What happens to a HAProxy on the old owner after a planned move.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum DrainMode {
    /// It is told to stop softly, while a fresh worker takes the listeners over.
    #[default]
    Soft,
    /// It is left alone: its clients stay until they go.
    Leave,
}
