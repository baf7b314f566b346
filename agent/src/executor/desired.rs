//! What a group shall be like on this node: one state, published anew whenever something of it changes. Its task sees the newest alone, and
//! brings the group there.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use baton_cluster::ids::{Epoch, Index, VoterId};
use baton_resources::fencing::Target;

/// What is wanted of a group here.
#[derive(Clone, Debug, Default)]
pub struct DesiredState {
    /// What the core has ordered last. It waits for a report of each order, also of one that is like the order before.
    pub stage: Stage,
    /// How many orders there were.
    pub generation: u64,
    /// The number of the last order to stop, and the epoch that ended. It is never passed over: what was ordered after it waits until all is
    /// stopped.
    pub stop: Option<(u64, Epoch)>,
    /// The epoch in which this node owns the group, by the log.
    pub owned: Option<Epoch>,
    /// Another node owns it: once it is to be stopped, nothing here may keep its storage.
    pub owned_elsewhere: bool,
    /// The planned move away from here that goes on, and its target.
    pub leaving: Option<(Index, VoterId)>,
    /// What operators have switched; nothing until the log is known.
    pub mode: Option<AdminMode>,
    /// Whose replicas of its storage lack writes, by the log, and since which entry.
    pub outdated: BTreeMap<VoterId, Index>,
    /// The VIPs that it does not serve here yet; nothing while these are the ones that it was built without.
    pub withheld: Option<BTreeSet<IpAddr>>,
}

/// A stage that the core orders.
#[derive(Clone, Debug, Default)]
pub enum Stage {
    /// Nothing was ordered yet.
    #[default]
    Untouched,
    /// Nothing of it runs, but for replicas; the gate is closed.
    Stopped,
    /// It can take what its owner forwards, for this planned move.
    Receiving(Index),
    /// A node that lost the group cannot write to its storage any more.
    Fenced(Target),
    /// It runs; its gate is open.
    Running {
        /// The epoch.
        epoch: Epoch,
        /// The planned move that has made this node the owner, if it was one.
        by_move: Option<Index>,
    },
    /// It went to another node: what is open of this epoch is served alone.
    Draining(Epoch),
}

/// What operators have switched of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AdminMode {
    /// Failures are only reported.
    pub maintenance: bool,
    /// Resources that are neither started, stopped nor restarted.
    pub unmanaged: BTreeSet<String>,
}

impl DesiredState {
    /// The core orders a stage. Returns that something is different, as [`Executor::publish`](super::Executor::publish) asks.
    pub fn set_stage(&mut self, stage: Stage) -> bool {
        self.generation += 1;
        self.stage = stage;
        true
    }

    /// The core orders a stop: this epoch has ended.
    pub fn request_stop(&mut self, epoch: Epoch) -> bool {
        self.set_stage(Stage::Stopped);
        self.stop = Some((self.generation, epoch));
        true
    }

    /// Whether a stop was ordered after this order.
    pub fn stops_after(&self, generation: u64) -> bool {
        self.stop.is_some_and(|(number, _)| number > generation)
    }

    /// Whether this planned move away from here goes on.
    pub fn leaves_by(&self, movement: Index) -> bool {
        self.leaving.is_some_and(|(now, _)| now == movement)
    }
}
