//! What a member sees at one instant, and what follows from that about an owner.

use std::{collections::BTreeMap, time::Duration};

use super::{Owner, Resources};
use crate::{
    command::GateRole,
    core::Core,
    entry::Cause,
    ids::{Epoch, GroupId, VoterId},
    message::Veto,
    pair::{ClientSide, LoneStart, PairStatus},
    reachability::Finding,
    state::GroupState,
    time::Instant,
    view::{PeerView, View},
};

/// The time that a busy machine may need to send a report, or to act on one.
const REPORT_DELAY: Duration = Duration::from_millis(250);

/// One member at one instant.
#[derive(Clone, Copy, Debug)]
pub struct Observation<'a> {
    pub now: Instant,
    pub core: &'a Core,
    /// The view of the core's last step.
    pub view: &'a View,
    pub lease_end: Instant,
    /// When the heartbeat thread last found no lease. It runs even while the core hangs.
    pub lease_missed: Instant,
    /// When this machine last resumed after a stall that was longer than the lease.
    pub stall_ended: Option<Instant>,
    /// When each other member's kernel last acknowledged a heartbeat, which it does without its agent.
    pub hosts_seen: &'a BTreeMap<VoterId, Instant>,
}

/// What a member knows about a group from outside the core.
#[derive(Clone, Debug, Default)]
pub struct LocalGroup {
    pub gate: GateRole,
    pub resources: Resources,
    /// Whether a resource is not running because it has failed, even if it is being restarted.
    pub has_failed: bool,
    /// Whether a resource cannot be stopped here.
    pub is_blocked: bool,
    /// Whether a VIP is missing here, or its interface is down.
    pub lacks_vip: bool,
    /// Whether a route or a cloud assignment is not in effect yet.
    pub is_unannounced: bool,
    /// Whether only a node that owns the group can find out if its VIPs are delivered.
    pub has_confirmed_path: bool,
    /// What is wrong with the resources, the VIPs or their announcement, for people.
    pub fault: Option<String>,
}

impl Observation<'_> {
    pub(super) fn me(&self) -> VoterId {
        self.core.settings().me
    }

    pub(super) fn holds_lease(&self) -> bool {
        self.lease_end > self.now
    }

    /// Whether this node of a pair owns all groups. The other node's epochs may be those of another log.
    pub(super) fn runs_alone(&self) -> bool {
        self.core.state().alone.is_some_and(|alone| alone.node == self.me())
    }

    pub(super) fn lease(&self) -> Duration {
        Duration::from_nanos(self.core.state().lease_ns)
    }

    /// The longest time that members in contact with each other need to agree that a group is down.
    pub(super) fn precision(&self) -> Duration {
        2 * Duration::from_nanos(self.core.hold_ns()) + REPORT_DELAY
    }

    pub(super) fn peer(&self, member: VoterId) -> PeerView {
        self.view.peers.get(&member).copied().unwrap_or_default()
    }

    pub(super) fn is_reachable(&self, member: VoterId) -> bool {
        let last_seen = self.peer(member).last_seen;
        if last_seen == 0 {
            return false;
        }
        // The core waits for longer than a hold if this machine has stalled.
        self.view.now.saturating_sub(last_seen) <= self.core.hold_ns()
            || self.core.unreachable_mask() & member.bit() == 0
    }

    /// Whether a member's heartbeats and reports arrive, and its agent makes progress.
    fn is_responsive(&self, member: VoterId) -> bool {
        let without_progress = self.view.now.saturating_sub(self.peer(member).progress_changed_at);
        self.is_reachable(member)
            && without_progress <= self.core.hang_timeout_ns()
            && self.core.disconnected_mask() & member.bit() == 0
    }

    /// Whether the other members may be changing owners without this one.
    pub(super) fn is_in_minority(&self) -> bool {
        !self.core.quorum().has_majority() && self.core.pair_status().is_none()
    }

    /// Whether too few members have sent a recent heartbeat to renew the lease. The lease expires
    /// before the core counts them as unreachable.
    pub(super) fn is_losing_quorum(&self) -> bool {
        let is_recent = |peer: &&PeerView| self.now.since(Instant::from_nanos(peer.last_seen)) <= self.lease() / 2;
        let mut quorum = self.core.quorum();
        quorum.online = 1 + self.view.peers.values().filter(is_recent).count();
        !quorum.has_majority()
    }

    /// Returns what the heartbeats of another member prove about it as an owner, or `None` if it is
    /// responsive and holds its lease.
    pub(super) fn absence_of(&self, owner: VoterId) -> Option<Owner> {
        if !self.is_reachable(owner) {
            return Some(if self.may_keep_lease(owner) { Owner::OutOfSight } else { Owner::WithoutLease });
        }
        if !self.peer(owner).holds_lease || self.awaits_barrier(owner) {
            return Some(Owner::WithoutLease);
        }
        if !self.is_responsive(owner) {
            return Some(Owner::OutOfSight);
        }
        None
    }

    /// Whether a member's heartbeats may come from its restart helper, which knows no leader.
    pub(super) fn may_be_reloading(&self, member: VoterId) -> bool {
        self.peer(member).leader.is_none() && self.view.raft.leader.is_some()
    }

    /// Whether a member's new agent has closed its gates (rule 5). One that adopts them sends no heartbeats before
    /// its barrier, which its gate index then shows.
    fn awaits_barrier(&self, member: VoterId) -> bool {
        let (peer, state) = (self.peer(member), self.core.state());
        state.incarnation(member).is_some_and(|known| known < peer.incarnation) && peer.gate_index <= state.applied
    }

    /// Whether the other node of a network pair may have served with a log of its own, while this one had no lease.
    pub(super) fn may_have_missed_partner(&self) -> bool {
        self.runs_alone() && self.core.pair_status().is_some_and(|pair| pair.network.is_some())
    }

    /// Whether the other node runs alone and may serve, while its log reaches this node late or not at all.
    pub(super) fn has_lost_sight_of_lone_partner(&self) -> bool {
        let partner = self.core.state().alone.map(|alone| alone.node).filter(|node| *node != self.me());
        partner.is_some_and(|partner| !self.is_reachable(partner) && self.may_keep_lease(partner))
    }

    /// Whether an owner that is unreachable from this member may still hold its lease.
    fn may_keep_lease(&self, owner: VoterId) -> bool {
        if let Some(pair) = self.core.pair_status() {
            return self.may_serve_alone(&pair);
        }
        if self.is_in_minority() {
            return true;
        }
        let mut witnesses = self.core.state().members().filter(|member| self.is_reachable(*member));
        witnesses.any(|member| self.core.report_of(member).is_none_or(|report| report.unreachable & owner.bit() == 0))
    }

    /// Whether the other node of a pair answers for a VIP, or this node could not hear it answer.
    fn may_serve_alone(&self, pair: &PairStatus) -> bool {
        if pair.lone_start == LoneStart::CutOff {
            return true;
        }
        if let Some(network) = pair.network {
            return network.partner_serves || network.blocking_answer.is_some() || !network.reaches_target;
        }
        let Some(probe) = pair.client_probe else { return false };
        probe.vip_answered == Some(true) || probe.client_side == ClientSide::Unreachable
    }

    /// Returns the last time at which another member is known to have passed packets. If only its
    /// agent has died, its kernel did so until the lease expired.
    pub(super) fn last_sign_of_life(&self, member: VoterId) -> Instant {
        let heartbeat = Instant::from_nanos(self.peer(member).last_seen);
        let host = self.hosts_seen.get(&member).copied().unwrap_or(heartbeat);
        host.clamp(heartbeat, heartbeat + self.lease_of(member)).min(self.now)
    }

    /// Returns the lease duration in another member's kernel. Its agent may have died before it applied a change.
    fn lease_of(&self, member: VoterId) -> Duration {
        let state = self.core.state();
        let changed_at = state.earlier_floors.as_ref().map_or(0, |floors| floors.change);
        if self.peer(member).gate_index >= changed_at {
            return self.lease();
        }
        // Only an open change names the previous duration, and an adaptive lease is at least the configured one.
        let open = state.change.open.filter(|_| state.change.index == changed_at);
        Duration::from_nanos(open.map_or(self.core.settings().timing.lease_ns, |open| open.lease_ns))
    }

    pub(super) fn check_fails(&self, node: VoterId, id: &GroupId) -> bool {
        self.core.report_of(node).is_some_and(|report| report.veto(id) == Some(Veto::Failed))
    }

    /// Whether the owner of an epoch has found that clients do not reach it.
    pub(super) fn is_cut_off(&self, owner: VoterId, id: &GroupId, epoch: Epoch, local: &LocalGroup) -> bool {
        let Some(report) = self.core.report_of(owner) else { return false };
        let evidence = report.reachability.of(id);
        if evidence.is_secondary {
            return false;
        }
        let is_from_standby = local.has_confirmed_path && evidence.epoch != Some(epoch);
        if is_from_standby { evidence.finding == Finding::Silent } else { evidence.is_unreachable() }
    }

    /// Whether a node's client-facing link has no carrier. Unlike a failed probe, that is noticed
    /// immediately.
    pub(super) fn has_link_down(&self, node: VoterId, id: &GroupId) -> bool {
        self.core.report_of(node).is_some_and(|report| report.has_interface_down(id))
    }

    /// Whether a group has left `node` because of a fault that may be older than its detection.
    pub(super) fn left_after_late_detection(&self, node: VoterId, id: &GroupId, group: &GroupState) -> bool {
        match group.cause {
            Cause::Resource => true,
            Cause::InterfaceDown => !self.has_link_down(node, id),
            _ => group.reason.is_fault(),
        }
    }
}
