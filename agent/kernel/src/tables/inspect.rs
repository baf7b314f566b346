//! Read-only access to a node's pinned tables from another process, for the lab and `baton doctor`.

use std::path::Path;

use baton_ebpf::layout::{SLOTS, Tenure};

use super::{CountersView, GateCounters, LinkView, PeerView, Tables};
use crate::{
    KernelError,
    bpf::{bpffs, object},
};
use baton_types::{
    gate::GateRole,
    ids::{Epoch, Incarnation, Index, Nanos, VoterId},
};

/// The tables of a node, opened through their pins.
#[derive(Debug)]
pub struct Inspector {
    tables: Tables,
}

/// A snapshot of a group's gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GateView {
    pub epoch: Epoch,
    /// The node's role in that epoch.
    pub role: GateRole,
    pub counters: GateCounters,
}

impl Inspector {
    /// Opens the tables in a node's directory (`<bpffs>/baton/<cluster>-<node>`) or in its version
    /// subdirectory.
    ///
    /// # Errors
    /// Fails if a map is missing or has another layout.
    pub fn open(dir: &Path) -> Result<Self, KernelError> {
        let version = bpffs::version_dir(dir);
        let dir = if version.is_dir() { version.as_path() } else { dir };
        Ok(Self { tables: object::pinned_tables(dir, false)? })
    }

    /// Opens a node's tables by the cluster and node names.
    pub fn for_node(mount: &Path, cluster: &str, node: &str) -> Result<Self, KernelError> {
        Self::open(&bpffs::node_dir(mount, cluster, node))
    }

    /// Returns a group's gate, or `None` if the slot is out of range.
    pub fn gate(&self, slot: u32) -> Option<GateView> {
        GateView::read(&self.tables, slot)
    }

    /// Returns the gates that have ever been used.
    pub fn gates(&self) -> Vec<(u32, GateView)> {
        (0..SLOTS as u32)
            .filter_map(|slot| Some((slot, self.gate(slot)?)))
            .filter(|(_, gate)| gate.epoch != 0 || gate.counters != GateCounters::default())
            .collect()
    }

    pub fn lease_end(&self) -> Nanos {
        self.tables.lease_end()
    }

    /// Returns the gate index that the node's heartbeats carry.
    pub fn gate_index(&self) -> Index {
        self.tables.gate_index()
    }

    /// Returns the node's incarnation, which is 0 during startup.
    pub fn incarnation(&self) -> Incarnation {
        self.tables.control().incarnation.load()
    }

    pub fn peer(&self, voter: VoterId) -> PeerView {
        self.tables.peer_view(voter)
    }

    pub fn link(&self, voter: VoterId, link: usize) -> Option<LinkView> {
        self.tables.link_view(voter, link)
    }

    pub fn counters(&self, link: usize) -> Option<CountersView> {
        self.tables.counters_view(link)
    }

    /// Returns the traffic that the gate has passed, by slot and epoch.
    pub fn tenures(&self) -> Vec<(u32, Epoch, Tenure)> {
        self.tables.tenures().all()
    }
}

impl GateView {
    pub(crate) fn read(tables: &Tables, slot: u32) -> Option<Self> {
        let (epoch, role) = tables.gates().state(slot);
        Some(Self { epoch, role, counters: tables.gates().counters(slot)? })
    }

    pub fn is_owner(&self) -> bool {
        matches!(self.role, GateRole::Owner { .. })
    }
}
