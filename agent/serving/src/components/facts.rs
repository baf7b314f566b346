//! What the serving layer publishes with each snapshot. Reading it costs that layer nothing.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc, time::Duration};

use super::{Event, local_run};
use crate::{
    configuration::withheld,
    health::rejected_traffic::RejectedTraffic,
    network::gate_watch::{GateWatch, Verdict},
    node::Snapshot,
    recovery::ConnectionRecovery,
};
use baton_api::status::{AddressConflict, CheckStatus, NodeRun, ProbeStatus, VipStatus};
use baton_backplane::{channel::Channel, heartbeat::HeartbeatState};
use baton_cluster::{
    command::GateRole,
    ids::{GroupId, Nanos},
    service::Service,
};
use baton_config::{Group, Vip};
use baton_host::clock;
use baton_kernel::Kernel;
use baton_quorum::Quorum;
use baton_recovery::Recovery;
use baton_resources::fencing::device::KeptOff;
use baton_telemetry::run::GroupRun;

/// Counters and diagnostics that are too slow for a snapshot.
pub struct Sources {
    pub kernel: Arc<Kernel>,
    pub channel: Arc<Channel>,
    pub quorum: Arc<Quorum>,
    pub heartbeats: Arc<HeartbeatState>,
    pub gate_watch: Arc<GateWatch>,
    pub kept_off: KeptOff,
    pub recovery: Recovery,
}

impl Sources {
    pub fn is_lease_enforced(&self) -> bool {
        self.kernel.enforced() && self.gate_watch.verdict() != Verdict::Failed
    }
}

/// A snapshot, and what the components know after handling it.
pub struct Facts {
    pub snapshot: Arc<Snapshot>,
    /// The state of each group's resources on this node.
    pub runs: Arc<BTreeMap<GroupId, GroupRun>>,
    pub(super) groups: BTreeMap<GroupId, GroupFacts>,
    pub(super) claims: BTreeMap<IpAddr, AddressConflict>,
    pub rejected_traffic: RejectedTraffic,
    pub connections: ConnectionRecovery,
    pub sources: Arc<Sources>,
}

pub struct GroupFacts {
    pub state: Service,
    pub owned_for: Option<Duration>,
    pub failed_checks: Vec<CheckStatus>,
    pub probe: Option<ProbeStatus>,
    /// How often other machines have claimed its VIPs.
    pub conflicts: u64,
}

/// Facts, with the events that have led to them.
pub struct Bulletin {
    pub facts: Arc<Facts>,
    pub events: Vec<(Nanos, Event)>,
}

impl Facts {
    /// Whether the snapshot has news, or a group's state has changed.
    pub(super) fn has_news_since(&self, earlier: &Self) -> bool {
        let has_same_states = self.groups.values().map(|it| it.state).eq(earlier.groups.values().map(|it| it.state));
        !has_same_states || self.snapshot.has_news_since(&earlier.snapshot)
    }

    pub fn group(&self, id: &GroupId) -> &GroupFacts {
        static UNKNOWN: GroupFacts = GroupFacts {
            state: Service::Unknown,
            owned_for: None,
            failed_checks: Vec::new(),
            probe: None,
            conflicts: 0,
        };
        self.groups.get(id).unwrap_or(&UNKNOWN)
    }

    pub fn local_run(&self, group: &GroupId) -> Option<NodeRun> {
        local_run(&self.snapshot, &self.runs, group)
    }

    /// Whether this node has started a group, and no required resource is down. The gate and the lease are read from
    /// the kernel, because these facts may be old.
    pub fn serves_now(&self, group: &GroupId) -> bool {
        let tables = self.sources.kernel.tables();
        let Some(slot) = self.snapshot.active.slots.of(group) else { return false };
        let (epoch, role) = tables.gates().state(slot);
        let has_started = self.runs.get(group).is_some_and(|run| run.epoch == Some(epoch));
        // A reachability probe may fail because a load balancer has yet to choose this node.
        let works = matches!(self.group(group).state, Service::Serving | Service::Unreachable);
        has_started && works && matches!(role, GateRole::Owner { .. }) && tables.lease_end() > clock::now()
    }

    pub fn vips(&self, group: &Group) -> Vec<VipStatus> {
        group.vips.iter().map(|vip| self.vip(group, vip)).collect()
    }

    fn vip(&self, group: &Group, vip: &Vip) -> VipStatus {
        let snapshot = &self.snapshot;
        let device = vip.interface.get(&snapshot.me()).cloned().unwrap_or_default();
        let holder = snapshot.active.withheld.in_use.get(&vip.address);
        let holder = holder.map(|mac| AddressConflict { mac: mac.clone(), ago_ns: 0, is_previous_owner: false });
        VipStatus {
            address: format!("{}/{}", vip.address, vip.prefix),
            present: if snapshot.config().has_local_routes(group) {
                self.runs.get(&group.id).is_some_and(|run| run.epoch.is_some())
            } else {
                snapshot.datapath.network.has(&device, vip.address)
            },
            claimed_by: holder.or_else(|| self.claims.get(&vip.address).cloned()),
            waits_for: withheld::waits_for(snapshot, &vip.address),
            device,
        }
    }
}
