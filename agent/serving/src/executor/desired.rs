//! The desired state of a group on this node. It is published after every change, and the
//! reconciler sees only the newest version.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use baton_cluster::ids::{Epoch, Index, VoterId};
use baton_resources::fencing::Target;

#[derive(Clone, Debug, Default)]
pub struct DesiredState {
    /// The stage that the core requested last. The core waits for a report on each request, even if
    /// the stage is the same as before.
    pub stage: Stage,
    /// The number of stage requests so far.
    pub generation: u64,
    /// The generation of the last stop request, and the epoch that it ends. A stop is never
    /// skipped: later stages wait until it has succeeded.
    pub stop: Option<(u64, Epoch)>,
    /// Whether that stop leaves the sockets of the VIPs open.
    pub keeps_connections: bool,
    /// The epoch in which this node owns the group, according to the Raft log.
    pub owned: Option<Epoch>,
    /// Whether another node owns the group. A stop must then release the storage unconditionally.
    pub owned_elsewhere: bool,
    /// Whether the owner has a version that confirms a switchover to its target.
    pub owner_confirms: bool,
    /// Whether the planned move in progress is [forced](baton_cluster::state::Movement::forced).
    pub is_move_forced: bool,
    /// Why this node would refuse a move that is not forced.
    pub failed_readiness_check: Option<String>,
    /// Whether the group's service is overloaded here, or has recently been.
    pub is_overloaded: bool,
    /// The planned move away from this node that is in progress, and its target.
    pub leaving: Option<(Index, VoterId)>,
    /// The admin flags, or `None` until the Raft log is known.
    pub mode: Option<AdminMode>,
    /// The nodes whose replicas the Raft log marks as outdated, with the index of that entry.
    pub outdated: BTreeMap<VoterId, Index>,
    /// The VIPs that must not be served here yet, or `None` for those that the stack was built
    /// without.
    pub withheld: Option<BTreeSet<IpAddr>>,
}

/// A stage that the core requests.
#[derive(Clone, Debug, Default)]
pub enum Stage {
    /// Nothing has been requested yet.
    #[default]
    Untouched,
    /// Nothing runs except standby instances, and the gate is closed.
    Stopped,
    /// The node accepts the traffic that the owner forwards during this planned move.
    Receiving(Index),
    /// A previous owner can no longer write to the group's storage.
    Fenced(Target),
    /// The group runs, and its gate is open.
    Running {
        epoch: Epoch,
        /// The planned move that made this node the owner, if any.
        by_move: Option<Index>,
    },
    /// The group has moved to another node, and only the open flows of this epoch are served.
    Draining(Epoch),
    /// Like `Draining`, after a failover. The services are not asked to close their connections.
    Resumed(Epoch),
}

/// The admin flags of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AdminMode {
    /// Whether failures are only reported, and not repaired.
    pub maintenance: bool,
    /// The resources that are not started, stopped or restarted.
    pub unmanaged: BTreeSet<String>,
}

impl DesiredState {
    /// Requests a stage. Always returns true, for use in
    /// [`Executor::publish`](super::Executor::publish).
    pub fn set_stage(&mut self, stage: Stage) -> bool {
        self.generation += 1;
        self.stage = stage;
        true
    }

    /// Requests a stop that ends `epoch`.
    pub fn request_stop(&mut self, epoch: Epoch) -> bool {
        self.set_stage(Stage::Stopped);
        self.stop = Some((self.generation, epoch));
        true
    }

    /// Returns whether a stop was requested after this generation.
    pub fn stops_after(&self, generation: u64) -> bool {
        self.stop.is_some_and(|(number, _)| number > generation)
    }

    /// Returns whether this planned move away from the node is still in progress.
    pub fn leaves_by(&self, movement: Index) -> bool {
        self.leaving.is_some_and(|(now, _)| now == movement)
    }
}
