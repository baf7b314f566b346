//! What the engine knows about one group.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use baton_types::{
    gate::GateRole,
    ids::{Epoch, GroupId},
};

use crate::{Group, replication::message::Tenure, table::Table};

#[derive(Debug)]
pub(super) struct GroupState {
    pub config: Group,
    pub epoch: Epoch,
    pub role: GateRole,
    /// The last epoch in which this node announced the VIPs.
    pub announced: Option<Epoch>,
    /// Whether the connections of earlier epochs have been reset.
    pub recovered: bool,
    /// The tenure in the last batch.
    pub queued: Option<Tenure>,
    /// The connections that ended while no packet could reach their clients, by VIP. They stay in the
    /// tables and the replicas until this node can reset them.
    pub unnotified: BTreeMap<IpAddr, Table>,
}

impl GroupState {
    pub fn is_serving(&self) -> bool {
        matches!(self.role, GateRole::Owner { .. }) && self.announced == Some(self.epoch)
    }

    pub fn is_draining(&self) -> bool {
        matches!(self.role, GateRole::Drain { .. })
    }

    pub fn reaches_clients(&self, offline: &BTreeSet<GroupId>) -> bool {
        (self.is_serving() || self.is_draining()) && !offline.contains(&self.config.id)
    }

    pub fn tenure(&self) -> Tenure {
        let draining = if let GateRole::Owner { steer } = self.role { steer } else { None };
        Tenure { epoch: self.epoch, recovered: self.recovered, draining }
    }
}
