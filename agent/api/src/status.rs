//! The status report, which is the input for `baton status`, `/status` and the status page.
//! [`super::health`] evaluates it.

mod fence_device;
mod group;
mod member;
mod pair;
pub(crate) mod released;
mod service;
mod settling;
mod vip;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use self::{
    fence_device::FenceDeviceStatus,
    group::{CheckStatus, FenceStatus, GroupStatus, MoveStage, MoveStatus, NodeRun, ReachabilityStatus},
    member::{
        FailoverTiming, FalseAlarm, InterfaceStatus, LeaseMargin, LeaseStatus, LinkStatus, Liveness, VoterStatus,
    },
    pair::{PairBlocker, PairStatus, VipAnswer},
    vip::{AddressConflict, ProbeStatus, VipStatus},
};
use crate::{
    health::Problem,
    risks::{Outcome, Risk},
};
use baton_migration::MigrationStatus;
use baton_placement::Ineligibility;
use baton_protocol::quorum::Quorum;
use baton_types::{
    health::{Condition, catalog},
    ids::{Incarnation, Index, Nanos, Role, VoterId},
};

/// In clusters with more groups, an overview shows only the resources of the local node.
const QUERIED_GROUPS_MAX: usize = 16;

/// The cluster as one agent sees it now.
///
/// Its JSON form has further keys, which are computed from these fields.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct StatusReport {
    pub cluster: String,
    /// The name of this member.
    pub node: String,
    /// The ID of this member.
    pub id: VoterId,
    pub role: Role,
    /// The version of the running agent.
    pub version: String,
    /// The commit that the running agent was built from; empty for agents older than 0.2.0.
    #[serde(default)]
    pub commit: String,
    pub incarnation: Incarnation,
    pub uptime_ns: Nanos,
    /// The heartbeat interval.
    pub interval_ns: Nanos,
    /// The lease duration.
    pub lease_ns: Nanos,
    /// Whether a majority of voters is alive and a leader is known.
    pub quorum: bool,
    /// The name of the Raft leader.
    pub leader: Option<String>,
    /// The Raft term.
    pub term: u64,
    /// The index of the last Raft log entry that this member has applied.
    pub applied: Index,
    /// The index of the last Raft log entry that this member's gate reflects.
    pub gate_index: Index,
    pub lease: LeaseStatus,
    /// All members in order of ID, including this one.
    pub voters: Vec<VoterStatus>,
    /// Whether a change of the membership or the lease duration is still in progress.
    #[serde(default)]
    pub changing: bool,
    /// All groups in order of name.
    pub groups: Vec<GroupStatus>,
    /// Whether the cluster is in maintenance.
    #[serde(default)]
    pub maintenance: bool,
    /// Whether an operator stopped the whole cluster.
    #[serde(default)]
    pub stopped: bool,
    /// The number of datagrams and connections that were rejected on the backplane in the last one
    /// to two minutes, by reason.
    #[serde(default)]
    pub refused: BTreeMap<String, u64>,
    /// The client-facing interfaces of this node.
    #[serde(rename = "fronts")]
    pub interfaces: Vec<InterfaceStatus>,
    /// The state of the pair, in a two-node cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pair: Option<PairStatus>,
    /// The fence devices, with the results of this member's tests.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fence_devices: Vec<FenceDeviceStatus>,
    /// The BGP sessions of the routing daemon on this node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub bgp_sessions: Vec<baton_telemetry::run::BgpSession>,
    /// The groups that one more failure would affect.
    #[serde(default)]
    pub risks: Vec<Risk>,
    /// The conditions that this member and the members that are online have published.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Problem>,
    /// What this member found while it built the report, and no other field shows.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<Condition>,
    /// The codes of the problems that an operator has accepted in the configuration.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub accepted_risks: BTreeSet<String>,
    /// The state of the trial or the cutover, if the cluster replaces another daemon.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub migration: Option<MigrationStatus>,
}

impl StatusReport {
    /// Describes what the last move of a group to its owner has skipped.
    pub fn skipped_preparations(&self, group: &str) -> Option<&str> {
        let owner = self.group(group)?.owner.as_ref()?;
        let mut notes = self.conditions.iter().filter(|it| it.is(&catalog::PREPARATION_SKIPPED));
        notes.find(|it| it.subject.group() == Some(group) && it.is_on(owner)).map(|it| it.cause.as_str())
    }

    /// The version with the commit, such as `0.2.0 (1a2b3c4d5e)`.
    pub fn full_version(&self) -> String {
        if self.commit.is_empty() { self.version.clone() } else { format!("{} ({})", self.version, self.commit) }
    }

    /// The state of the trial, while another daemon serves.
    pub fn trial(&self) -> Option<&MigrationStatus> {
        self.migration.as_ref().filter(|migration| migration.trial)
    }

    /// Returns the risks that do not end with a reload or a cutover which is in progress.
    pub fn lasting_risks(&self) -> impl Iterator<Item = &Risk> {
        let is_busy = |node: &String| {
            let is_held = self.groups.iter().any(|group| group.has_obstacle(node, Ineligibility::StartingOrStopping));
            let mut members = self.voters.iter().filter(|member| member.name == *node);
            members.any(|member| member.reloading || (is_held && self.is_migrating(member)))
        };
        let risks = self.risks.iter().filter(|risk| risk.outcome == Outcome::Stops || self.can_compare_nodes());
        risks.filter(move |risk| risk.nodes.is_empty() || !risk.nodes.iter().all(is_busy))
    }

    /// An agent that reloads or cuts over has not yet looked at its network and its service.
    pub fn can_compare_nodes(&self) -> bool {
        !self.voters.iter().any(|member| member.reloading || self.is_migrating(member))
    }

    /// Whether a member is taking the steps of a cutover or a rollback. It reports a step that keeps failing.
    pub fn is_migrating(&self, member: &VoterStatus) -> bool {
        let Some(migration) = self.migration.as_ref().filter(|_| member.liveness == Liveness::Alive) else {
            return false;
        };
        let is_unfinished =
            if member.me { !migration.progress.is_finished() } else { migration.unfinished.contains(&member.name) };
        // The news that a member has finished can overtake its first report without the hold.
        is_unfinished || self.conditions.iter().any(|it| it.is(&catalog::CUTOVER_HOLD) && it.is_on(&member.name))
    }

    /// The group with this name.
    pub fn group(&self, name: &str) -> Option<&GroupStatus> {
        self.groups.iter().find(|g| g.name == name)
    }

    /// The number of voting members that are online, including this one.
    pub fn online_count(&self) -> usize {
        self.voters.iter().filter(|v| v.votes && v.liveness == Liveness::Alive).count()
    }

    /// The number of voting members.
    pub fn voter_count(&self) -> usize {
        self.voters.iter().filter(|v| v.votes).count()
    }

    /// The votes that the report shows.
    pub fn votes(&self) -> Quorum {
        Quorum {
            voters: self.voter_count(),
            online: self.online_count(),
            has_leader: self.leader.is_some(),
            holds_tie_breaker: self.pair.as_ref().is_some_and(|pair| pair.alone.as_ref() == Some(&self.node)),
        }
    }

    /// The leader, unless it is unreachable. Raft remembers the last leader until another one is
    /// elected.
    pub fn live_leader(&self) -> Option<&str> {
        let gone = |name: &str| self.voters.iter().any(|v| v.name == name && v.is_unreachable());
        self.leader.as_deref().filter(|leader| !gone(leader))
    }

    /// Whether this member reaches fewer members than a majority. A two-node cluster does not need
    /// one.
    pub fn lacks_majority(&self) -> bool {
        self.pair.is_none() && !self.votes().has_majority()
    }

    /// Whether a majority is online but has no leader, as during an election.
    #[must_use]
    pub fn is_electing(&self) -> bool {
        !self.quorum && self.votes().has_majority()
    }

    /// Whether to query the other nodes for the resource states of every group. That takes one
    /// request per group, and each request waits for a node that sends heartbeats but does not
    /// respond.
    pub fn can_query_runs(&self) -> bool {
        let stuck = |v: &VoterStatus| {
            v.liveness == Liveness::Hung || (v.liveness == Liveness::Alive && v.connect_error.is_some())
        };
        self.groups.len() <= QUERIED_GROUPS_MAX && !self.voters.iter().any(stuck)
    }

    /// Returns the remaining lease of a member, rounded to heartbeat intervals. Finer values carry
    /// no information and would make open pages update constantly.
    pub fn lease_margin(&self, v: &VoterStatus) -> LeaseMargin {
        let interval = self.interval_ns.max(1);
        let heartbeat_age_ns = v.last_seen_ns.map(|ago| ago / (2 * interval) * 2 * interval);
        let remaining_ns = match (v.me, heartbeat_age_ns) {
            (true, _) => (self.lease.remaining_ns.div_ceil(interval) * interval).min(self.lease_ns),
            (false, Some(age)) => self.lease_ns.saturating_sub(age),
            (false, None) => 0,
        };
        let claims_lease = if v.me { self.lease.held } else { v.role == Role::Arbiter || v.holds_lease == Some(true) };
        LeaseMargin { held: v.liveness == Liveness::Alive && claims_lease, remaining_ns, heartbeat_age_ns }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::healthy;

    #[test]
    fn remaining_lease_is_estimated_from_the_last_heartbeat() {
        let mut status = healthy();
        status.lease.remaining_ns = 41_000_000;
        assert_eq!(
            status.lease_margin(&status.voters[0]).remaining_ns,
            50_000_000,
            "the local lease is rounded up to whole intervals"
        );
        status.voters[1].last_seen_ns = Some(25_000_000);
        assert_eq!(
            status.lease_margin(&status.voters[1]),
            LeaseMargin { held: true, remaining_ns: 30_000_000, heartbeat_age_ns: Some(20_000_000) }
        );
        status.voters[1].liveness = Liveness::Unreachable;
        assert!(!status.lease_margin(&status.voters[1]).held, "an unreachable member's last report is outdated");
    }
}
