//! The snapshot that the core thread publishes for all other components.

use std::{collections::BTreeMap, sync::Arc};

use crate::{
    configuration::active::ActiveConfig,
    network::{link_quality::Fault, state::NetworkState, steering::Forwarding},
};
use baton_api::status::Liveness;
use baton_cluster::{
    command::GateRole,
    core::Core,
    health::overload::Overload,
    ids::{Epoch, GroupId, Index, Nanos, VoterId},
    placement::Ineligibility,
    protocol::Protocol,
    reachability::Finding,
    view::View,
};
use baton_config::Config;
use baton_kernel::PeerView;
use baton_node::{Lifecycle, Node};

/// The state of the kernel maps and of the network at one instant.
#[derive(Clone, Debug, Default)]
pub struct DatapathState {
    pub now: Nanos,
    /// When the agent started.
    pub started: Nanos,
    /// Whether the agent has taken over from a predecessor without an interruption.
    pub was_reloaded: bool,
    /// The configuration digest in this member's heartbeats.
    pub digest: u32,
    pub enforcement: baton_kernel::Enforcement,
    /// Whether BPF programs acknowledge heartbeats, which a restart requires.
    pub acknowledges_heartbeats: bool,
    pub heartbeat_interval: Nanos,
    pub lease_end: Nanos,
    pub gate_index: Index,
    pub gates: BTreeMap<GroupId, GateRole>,
    pub peers: BTreeMap<VoterId, PeerView>,
    /// When the last stall ended, if it was longer than the lease.
    pub stall_ended: Option<Nanos>,
    /// When the heartbeat thread last found no lease.
    pub lease_missed: Nanos,
    /// The error number with which the kernel refuses heartbeats, or 0.
    pub send_errno: u32,
    pub network: Arc<NetworkState>,
    /// The interface name of each backplane link.
    pub backplane: Vec<String>,
    /// The faults of backplane links, by peer and link number.
    pub link_faults: BTreeMap<(VoterId, usize), Fault>,
    /// The number of acknowledgments that have arrived, by peer and link number.
    pub acknowledgments: BTreeMap<(VoterId, usize), u64>,
    /// How packets are steered to each other node.
    pub forwarding: BTreeMap<VoterId, Forwarding>,
}

/// The state of this member after the core has settled.
///
/// Ages are measured from the snapshot's own time and never from the current time. Otherwise an
/// old snapshot would show every other member as unreachable.
#[derive(Clone, Debug)]
pub struct Snapshot {
    pub active: Arc<ActiveConfig>,
    /// A copy of the core, for its queries.
    pub core: Core,
    /// The view of the core's last step.
    pub view: View,
    pub lifecycle: Lifecycle,
    pub datapath: DatapathState,
}

impl Snapshot {
    pub(super) fn capture(node: &Node, (active, datapath): (Arc<ActiveConfig>, DatapathState)) -> Self {
        Self { active, core: node.core().clone(), view: node.view().clone(), lifecycle: node.lifecycle(), datapath }
    }

    /// When the snapshot was taken.
    pub fn now(&self) -> Nanos {
        self.datapath.now
    }

    pub fn config(&self) -> &Config {
        &self.active.config
    }

    /// Whether the agent has applied the whole log since it started.
    pub fn is_current(&self) -> bool {
        self.core.is_started() || baton_node::has_no_vote(&self.core, self.view.raft)
    }

    pub fn me(&self) -> VoterId {
        self.config().this.id
    }

    pub fn name(&self, member: VoterId) -> String {
        self.config().shared.name_of(member).to_string()
    }

    /// The configuration digest in this member's heartbeats.
    pub fn digest(&self) -> u32 {
        self.datapath.digest
    }

    /// Whether most reachable members have another configuration.
    pub fn configuration_differs(&self) -> bool {
        self.view.configuration_differs
    }

    /// The other members in the configuration.
    pub fn peers(&self) -> impl Iterator<Item = VoterId> {
        self.datapath.peers.keys().copied()
    }

    /// What a member's heartbeats report.
    pub fn peer(&self, member: VoterId) -> PeerView {
        self.datapath.peers.get(&member).copied().unwrap_or_default()
    }

    /// Whether the core's hold on a member has expired.
    pub fn is_unreachable(&self, member: VoterId) -> bool {
        self.core.unreachable_mask() & member.bit() != 0
    }

    /// Whether a member's heartbeats arrive. This tolerates a few more lost ones than the core
    /// does.
    pub fn receives_heartbeats(&self, member: VoterId) -> bool {
        self.now().saturating_sub(self.peer(member).last_seen.max(self.datapath.started)) <= self.heartbeat_timeout()
    }

    /// The time without heartbeats after which a member or a link is reported as down.
    pub fn heartbeat_timeout(&self) -> Nanos {
        self.core.hold_ns().max(5 * self.config().shared.timing.interval_ns)
    }

    pub fn liveness(&self, member: VoterId) -> Liveness {
        let row = self.peer(member);
        let age = |at: Nanos| self.now().saturating_sub(at);
        if member == self.me() {
            Liveness::Alive
        } else if row.last_seen == 0 {
            Liveness::NeverSeen
        } else if age(row.last_seen) > self.heartbeat_timeout() {
            Liveness::Unreachable
        } else if age(row.progress_changed_at) > self.core.hang_timeout_ns() {
            Liveness::Hung
        } else {
            Liveness::Alive
        }
    }

    /// Whether a member has reported that it supports a protocol version.
    pub fn supports(&self, member: VoterId, protocol: Protocol) -> bool {
        self.core.report_of(member).is_some_and(|report| report.protocol >= protocol)
    }

    /// Returns why a member cannot be asked for its events, if it cannot.
    pub fn event_obstacle(&self, member: VoterId) -> Option<&'static str> {
        if !self.receives_heartbeats(member) || self.core.report_of(member).is_none() {
            return Some("unreachable");
        }
        (!self.supports(member, Protocol::EVENTS)).then_some("runs an older version")
    }

    /// The other members that can receive messages about events.
    pub fn event_receivers(&self) -> impl Iterator<Item = VoterId> {
        self.peers().filter(|peer| self.event_obstacle(*peer).is_none())
    }

    pub fn holds_lease(&self) -> bool {
        self.datapath.lease_end > self.now()
    }

    pub fn gate(&self, group: &GroupId) -> GateRole {
        self.datapath.gates.get(group).copied().unwrap_or_default()
    }

    /// Whether this node's gate lets a group's clients in.
    pub fn is_gate_open(&self, group: &GroupId) -> bool {
        matches!(self.gate(group), GateRole::Owner { .. }) && self.holds_lease() && !self.config().is_trial()
    }

    /// Whether clients get to this node: as an owner (if this were no trial), or on the connections of an overload
    /// that has begun here. The check of a node that is cut off times out too, and its old connections look alive.
    pub fn may_be_overloaded(&self) -> bool {
        let Some(own) = self.core.report_of(self.me()) else { return false };
        self.datapath.gates.iter().any(|(group, gate)| {
            let is_owner = matches!(gate, GateRole::Owner { .. }) && self.holds_lease();
            let evidence = own.reachability.of(group);
            // A flood can make another member's probes go unanswered.
            let is_cut_off = evidence.is_unreachable() && evidence.finding != Finding::Unanswered;
            (is_owner || own.overload(group) == Some(Overload::Now)) && !is_cut_off
        })
    }

    /// Returns why this node may not get a group.
    pub fn own_obstacles(&self, group: &GroupId) -> Vec<Ineligibility> {
        let mut nodes = self.core.explain(group).into_iter().flat_map(|explanation| explanation.candidates);
        nodes.find(|it| it.node == self.me()).map(|it| it.ineligible).unwrap_or_default()
    }

    /// Whether the log, a gate, a lease, a peer or one of this member's conditions has changed.
    pub(crate) fn has_news_since(&self, earlier: &Self) -> bool {
        let summary = |it: &Self| {
            let peer = |id| {
                let has_links = it.core.report_of(id).map(|report| report.interfaces_up);
                (it.liveness(id), it.peer(id).holds_lease, it.peer(id).gate_index, it.peer(id).digest, has_links)
            };
            let peers: Vec<_> = it.peers().map(peer).collect();
            let own: Vec<_> =
                it.core.conditions_of(it.me()).iter().map(|(held, _)| Arc::clone(&held.condition)).collect();
            (it.core.state().applied, it.core.quorum().is_held(), it.holds_lease(), peers, own)
        };
        self.datapath.gates != earlier.datapath.gates || summary(self) != summary(earlier)
    }

    /// The epoch in which this node owns a group.
    pub fn owned_epoch(&self, group: &GroupId) -> Option<Epoch> {
        crate::groups::owned_epoch(&self.core, group)
    }
}
