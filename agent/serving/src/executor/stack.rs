//! The resources of one group and their dependency order. A resource starts once everything that it
//! requires is running, and resources stop in the opposite order.

use std::{collections::BTreeSet, net::IpAddr, path::PathBuf};

use futures::{StreamExt as _, stream::FuturesUnordered};

use super::Slot;
use baton_cluster::ids::{Nanos, VoterId};
use baton_resources::{Resource, ResourceError, fencing::Fence};

/// Builds the resource with a group's VIPs, except the given withheld ones.
pub type AddressSource = Box<dyn Fn(&BTreeSet<IpAddr>) -> Result<Box<dyn Resource>, String> + Send>;

/// The resources and settings of one group on this node.
#[derive(Default)]
pub struct Stack {
    pub slots: Vec<Slot>,
    /// This node's name.
    pub node: String,
    /// Whether scripts run after a takeover. They may start or restart the group's services.
    pub has_notify_scripts: bool,
    /// Rebuilds the slot that carries the addresses when the withheld VIPs change.
    pub address_source: Option<AddressSource>,
    /// The VIPs whose connections are reset when the group stops. The set is empty without a gate,
    /// because the addresses must then be removed first.
    pub vips: BTreeSet<IpAddr>,
    /// The interval at which the owner announces the VIPs again, or 0 for never.
    pub announce_interval: Nanos,
    /// Whether the target of a planned move waits for a handover message from the owner.
    pub transfers_state: bool,
    /// Whether the owner can refuse or undo a planned move, other than by a live migration.
    pub switches_over: bool,
    /// The other nodes that have a replica of the group's storage.
    pub replicas: Vec<VoterId>,
    /// The fences that keep a previous owner from writing to the group's storage.
    pub fences: Vec<Box<dyn Fence>>,
    /// Whether the group must not run twice, and is therefore stopped before it is released.
    pub stops_first: bool,
    /// Whether the target of a planned move without steering calls the cloud providers before the owner
    /// stops serving.
    pub assigns_first: bool,
    /// Whether the group is disconnected from the network while this node has no lease, because the
    /// next owner starts it without waiting for this node.
    pub isolates: bool,
    /// The number of failures of one resource that releases the group.
    pub threshold: u32,
    /// The time after which a failure no longer counts.
    pub failure_timeout: Nanos,
    /// How long this node is avoided after a crash has cost it the group.
    pub failure_penalty: Nanos,
    /// The file that tells the next agent which resources are unmanaged.
    pub unmanaged: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    /// A slot waits for everything that it requires, directly or indirectly.
    Up,
    /// A slot waits for everything that requires it, directly or indirectly.
    Down,
}

impl Stack {
    /// Returns the slot that a planned move migrates live. The configuration allows at most one.
    pub(super) fn migrating(&self) -> Option<usize> {
        self.slots.iter().position(|slot| slot.migrates)
    }

    /// Returns these slots and everything that they require, directly or indirectly.
    pub(super) fn with_requirements(&self, of: &BTreeSet<usize>) -> BTreeSet<usize> {
        let mut found = BTreeSet::new();
        let mut next = of.clone();
        while let Some(at) = next.pop_first() {
            if found.insert(at) {
                next.extend(&self.slots[at].requires);
            }
        }
        found
    }

    /// Returns these slots and everything that requires them, directly or indirectly.
    pub(super) fn dependents(&self, of: &BTreeSet<usize>) -> BTreeSet<usize> {
        let mut found = of.clone();
        loop {
            let more = self.slots.iter().enumerate().filter(|(_, s)| s.requires.iter().any(|r| found.contains(r)));
            let more: BTreeSet<usize> = more.map(|(at, _)| at).filter(|at| !found.contains(at)).collect();
            if more.is_empty() {
                return found;
            }
            found.extend(more);
        }
    }

    /// Runs an operation on `slots`, as concurrently as their order allows, and returns the
    /// failures. A failure holds back only the slots that wait for it. Dropping the future cancels
    /// the operations in progress.
    pub(super) async fn run_in_order<'s, F: Future<Output = Result<(), ResourceError>>>(
        &'s mut self,
        slots: &BTreeSet<usize>,
        direction: Direction,
        mut begin: impl FnMut(&'s mut Slot) -> F,
    ) -> Vec<(usize, ResourceError)> {
        let waits_for = |at| {
            let itself = BTreeSet::from([at]);
            // The order is transitive, because a slot between two selected ones may be left out.
            let others = match direction {
                Direction::Up => self.with_requirements(&itself),
                Direction::Down => self.dependents(&itself),
            };
            &(&others & slots) - &itself
        };
        let waits_for: Vec<BTreeSet<usize>> = (0..self.slots.len()).map(waits_for).collect();
        let mut waiting: Vec<Option<&'s mut Slot>> =
            self.slots.iter_mut().enumerate().map(|(at, slot)| slots.contains(&at).then_some(slot)).collect();
        let mut succeeded = BTreeSet::new();
        let mut failed = Vec::new();
        let mut running = FuturesUnordered::new();
        loop {
            for (at, slot) in waiting.iter_mut().enumerate() {
                if let Some(slot) = slot.take_if(|_| waits_for[at].is_subset(&succeeded)) {
                    let work = begin(slot);
                    running.push(async move { (at, work.await) });
                }
            }
            match running.next().await {
                Some((at, Ok(()))) => drop(succeeded.insert(at)),
                Some((at, Err(error))) => failed.push((at, error)),
                None => return failed,
            }
        }
    }
}
