//! What the configuration must know of a kind beside the names of its keys.

use super::Kind;
use crate::{diagnostic::Diagnostics, reader::Table};
use baton_cluster::ids::{MILLISECOND, Nanos};

pub(crate) const SECOND: Nanos = 1_000 * MILLISECOND;

/// The times of a kind, where the configuration does not say otherwise; nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DefaultTimeouts {
    /// For a start.
    pub start: Nanos,
    /// For a stop.
    pub stop: Nanos,
    /// For a look at it.
    pub monitor: Nanos,
    /// Between two looks; 0: it reports by itself, and is not looked at regularly.
    pub interval: Nanos,
}

/// What most kinds have.
pub(crate) const DEFAULT_TIMEOUTS: DefaultTimeouts =
    DefaultTimeouts { start: 60 * SECOND, stop: 60 * SECOND, monitor: 20 * SECOND, interval: 10 * SECOND };

/// The keys of a kind.
///
/// What two nodes must not have at once has no default: a kind that forgets to say it could be written to by both.
pub(crate) trait Keys {
    /// Reads them. `None` after a mistake that leaves no resource.
    fn read(t: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> Option<Self>
    where
        Self: Sized;

    /// What it does to storage, if that is of a kind that only one node may have at a time: "mounts /dev/sdb".
    fn exclusive_storage(&self) -> Option<String>;

    /// What no other group may have beside its own, in words: groups may be on different nodes. `local`: its storage is each node's own.
    fn exclusive_object(&self, local: bool) -> Option<String>;

    /// See [`Kind::holds`].
    fn holds(&self) -> Option<String>;

    /// See [`Kind::ends`].
    fn ends(&self, held: &str) -> bool {
        self.holds().as_deref() == Some(held)
    }

    /// Whether it and `other`, which [`Self::exclusive`] calls alike, are one and the same. `meet`: there is a node that may run both. Pairs
    /// of nodes have their own names.
    fn is_same_object(&self, other: &Kind, shares_node: bool) -> bool {
        let _ = other;
        shares_node
    }

    /// Whether what it runs may write to any filesystem that the group has.
    fn writes_files(&self) -> bool {
        false
    }

    /// Whether it runs on every node of its group, and not on the owner alone.
    fn replicates(&self) -> bool {
        false
    }

    /// Whether it is a plain service, which may have `everywhere = true`.
    fn may_run_everywhere(&self) -> bool {
        false
    }

    /// Whether a planned move takes it along as it runs.
    fn migrates(&self) -> bool {
        false
    }

    /// Whether it is demoted before it is stopped, which may take as long again.
    fn needs_demotion(&self) -> bool {
        false
    }

    /// Its times, unless the configuration sets others.
    fn default_timeouts(&self) -> DefaultTimeouts {
        DEFAULT_TIMEOUTS
    }
}
