//! This node's copies of the other nodes' tables.

use std::{collections::BTreeMap, net::IpAddr};

use baton_types::ids::{Epoch, VoterId};

use crate::{
    connection::Change,
    replication::message::Section,
    table::{Insertion, Table},
};

#[derive(Debug, Default)]
struct Replica {
    /// The last epoch in which the source reported these connections.
    epoch: Epoch,
    table: Table,
}

/// The connections of each VIP, by the node that has or had them. A replica outlives its source,
/// until some owner of a later epoch has reset its connections.
#[derive(Debug)]
pub struct Replicas {
    by_vip: BTreeMap<IpAddr, BTreeMap<VoterId, Replica>>,
    len: usize,
    limit: usize,
}

impl Replicas {
    /// Creates an empty set that holds at most `limit` connections in total.
    pub fn new(limit: usize) -> Self {
        Self { by_vip: BTreeMap::new(), len: 0, limit }
    }

    /// Returns the number of connections of a VIP.
    pub fn count(&self, vip: IpAddr) -> usize {
        self.by_vip.get(&vip).into_iter().flat_map(BTreeMap::values).map(|replica| replica.table.len()).sum()
    }

    /// Applies a section, and returns the number of connections that did not fit.
    pub fn apply(&mut self, source: VoterId, section: &Section) -> u64 {
        let tenure = section.tenure;
        if tenure.recovered {
            self.take_earlier(section.vip, tenure.epoch, |node| node == source || Some(node) == tenure.draining);
        }
        let replica = self.by_vip.entry(section.vip).or_default().entry(source).or_default();
        replica.epoch = tenure.epoch;
        let (others, mut overflows) = (self.len - replica.table.len(), 0);
        if section.begins_listing {
            replica.table.begin_listing();
        }
        for &(key, change) in &section.records {
            match change {
                Change::Opened(endpoint) => {
                    let has_room = others + replica.table.len() < self.limit;
                    overflows += u64::from(replica.table.insert(key, endpoint, has_room) == Insertion::Full);
                }
                Change::Closed => drop(replica.table.remove(&key)),
            }
        }
        if section.ends_listing {
            replica.table.end_listing(drop);
        }
        self.len = others + replica.table.len();
        overflows
    }

    /// Keeps this node's own table after its gate has closed, in case it is also the next owner.
    pub fn keep_own(&mut self, me: VoterId, vip: IpAddr, epoch: Epoch, table: Table) {
        if !table.is_empty() && self.len + table.len() <= self.limit {
            self.len += table.len();
            let replaced = self.by_vip.entry(vip).or_default().insert(me, Replica { epoch, table });
            self.len -= replaced.map_or(0, |replica| replica.table.len());
        }
    }

    /// Removes and returns the tables of a VIP from before `epoch`, unless their source is `exempt`.
    pub fn take_earlier(
        &mut self,
        vip: IpAddr,
        epoch: Epoch,
        exempt: impl Fn(VoterId) -> bool,
    ) -> Vec<(VoterId, Table)> {
        if self.len == 0 {
            return Vec::new();
        }
        let Some(replicas) = self.by_vip.get_mut(&vip) else { return Vec::new() };
        let earlier = replicas.iter_mut().filter(|(source, replica)| replica.epoch < epoch && !exempt(**source));
        let taken = earlier.map(|(source, replica)| (*source, std::mem::take(&mut replica.table)));
        let taken: Vec<_> = taken.filter(|(_, table)| !table.is_empty()).collect();
        self.len -= taken.iter().map(|(_, table)| table.len()).sum::<usize>();
        taken
    }
}
