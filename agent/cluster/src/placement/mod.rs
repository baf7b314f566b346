//! Chooses the owner of each group from eligibility, scores and constraints, and explains the
//! choice. The leader and `baton plan` both use [`plan()`].

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

use crate::{
    entry::Cause,
    ids::{Epoch, GroupId, Index, Role, VoterId},
    message::Veto,
    settings::GroupSettings,
    state::Movement,
    step::context::Context,
};

mod from_context;
pub mod input;
mod plan;
mod relations;
pub mod size;
#[cfg(test)]
mod tests;
pub mod text;
mod working_plan;

pub(super) use self::from_context::{needs_plan, plan_input, seeks_node, unplaceable_groups, violated_constraints};
pub use self::{
    input::{Amount, Constraints, NodeCapacity, PlanInput},
    plan::{Obstacle, Placement, PlacementReason, Plan, Step, Wait, obstacles_to_move, plan},
};

/// The start of the reason that the target of a move reports when the owner has refused the move.
pub const OWNER_REFUSAL: &str = "the owner cannot hand over the group now";

/// Why a node cannot own a group now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ineligibility {
    Arbiter,
    /// The configuration does not allow the group on the node.
    NotAllowed,
    /// An operator has put the node into standby mode.
    Standby,
    /// An operator has banned the group from the node.
    Banned,
    /// An operator has put the node into maintenance.
    Maintenance,
    /// The node's heartbeats do not arrive.
    #[serde(rename = "silent")]
    Unreachable,
    /// The node's heartbeats arrive, but its agent makes no progress.
    #[serde(rename = "wedged")]
    Hung,
    /// The node's Raft log is blocked on its disk, so it would not learn that it owns the group.
    DiskHangs,
    /// The node has restarted, and has not caught up with the log yet.
    Restarting,
    /// The node's reports do not arrive.
    NoReport,
    /// The node's agent is starting or stopping.
    NotReady,
    /// An interface that the group needs is down.
    #[serde(rename = "front_down")]
    InterfaceDown,
    /// The node's configuration differs from the cluster's.
    OtherConfiguration,
    /// The node refuses the group, because a resource has failed there or is still stopping.
    Refuses,
    /// A health check of the group is failing on the node.
    CheckFailed,
    /// The group follows a primary, and the node is a replica.
    NotPrimary,
    /// A resource of the group is not ready for a takeover on the node, or clients cannot reach it.
    Unready,
    /// The node's replica of the group's storage or database is outdated.
    Outdated,
    /// The node holds no lease.
    NoLease,
    /// The node does not have the capacity that the group needs.
    NoRoom,
    /// The node runs a group that this group must be kept apart from.
    Apart,
    /// The node does not run a group that this group must be colocated with.
    Without,
}

impl Ineligibility {
    /// Whether this also applies to a healthy node for a moment: after a stall or a reload, or while
    /// the node stops a group that has moved away.
    pub fn may_be_transient(&self) -> bool {
        matches!(self, Self::NoLease | Self::NoReport | Self::Refuses)
    }
}

impl fmt::Display for Ineligibility {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Arbiter => "arbiters cannot run groups",
            Self::NotAllowed => "the configuration does not allow the group on the node",
            Self::Standby => "the node is in standby mode",
            Self::Banned => "the group is banned from the node",
            Self::Maintenance => "the node is in maintenance",
            Self::Unreachable => "the node is unreachable",
            Self::Hung => "the agent is hung",
            Self::DiskHangs => "the disk that holds the Raft log is not responding",
            Self::Restarting => "the agent restarted and has not caught up yet",
            Self::NoReport => "the agent is not sending status reports",
            Self::NotReady => "the agent is starting or stopping",
            Self::InterfaceDown => "a VIP interface is down",
            Self::OtherConfiguration => "the node's configuration differs from the cluster's",
            Self::Refuses => "a resource failed on the node or is still stopping (see `baton group show`)",
            Self::CheckFailed => "a health check is failing",
            Self::NotPrimary => "the node is not the primary",
            Self::Unready => "the node is not ready",
            Self::Outdated => "the node's replica is outdated",
            Self::NoLease => "the node holds no lease",
            Self::NoRoom => "the node has insufficient capacity",
            Self::Apart => "the node runs a group that this group must be kept apart from",
            Self::Without => "the node does not run a group that this group must be colocated with",
        })
    }
}

/// Why a group is on its node, or has no owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explanation {
    pub group: GroupId,
    pub epoch: Epoch,
    pub owner: Option<VoterId>,
    /// Why the owner last changed.
    pub cause: Cause,
    /// The index of the entry that last changed the owner.
    pub since: Index,
    /// The planned move in progress.
    pub movement: Option<Movement>,
    /// Whether the group returns to a better node automatically.
    pub failback: bool,
    /// By how much a better node's score must exceed the owner's.
    pub stickiness: i32,
    /// All voters, as this machine sees them.
    pub candidates: Vec<Candidate>,
}

/// One voter as a possible owner of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub node: VoterId,
    /// The configured score plus the weight of the checks.
    pub score: i64,
    /// All reasons why the voter is not eligible. The list is empty if it is eligible.
    pub ineligible: Vec<Ineligibility>,
}

impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.owner {
            Some(owner) => {
                write!(f, "group {} is on {} (epoch {}, {:?})", self.group, owner.name(), self.epoch, self.cause)?
            }
            None => write!(f, "group {} has no owner (epoch {}, {:?})", self.group, self.epoch, self.cause)?,
        }
        if let Some(m) = self.movement {
            write!(f, "; moving from {} to {}", m.from.name(), m.to.name())?;
        }
        for c in &self.candidates {
            write!(f, "\n  {}, score {}: ", c.node.name(), c.score)?;
            if c.ineligible.is_empty() {
                f.write_str(if self.owner == Some(c.node) { "eligible (current owner)" } else { "eligible" })?;
            }
            for (i, reason) in c.ineligible.iter().enumerate() {
                write!(f, "{}{reason}", if i == 0 { "" } else { ", " })?;
            }
        }
        let best = self.candidates.iter().filter(|c| c.ineligible.is_empty()).max_by_key(|c| c.score);
        if let (Some(owner), Some(best)) = (self.owner, best)
            && best.node != owner
            && self.candidates.iter().any(|c| c.node == owner && c.score < best.score)
        {
            let why = if self.failback {
                "the difference is within the stickiness, or the node has not been eligible for long enough"
            } else {
                "failback is disabled"
            };
            write!(
                f,
                "\n  the group stays on {} although {} has a higher score: {why}",
                owner.name(),
                best.node.name()
            )?;
        }
        Ok(())
    }
}

/// Returns all reasons why `node` is not eligible for the group.
pub(super) fn ineligibility(ctx: &Context<'_>, group: &GroupSettings, node: VoterId) -> Vec<Ineligibility> {
    let mut reasons = Vec::new();
    let Some(voter) = ctx.state.voters.get(&node) else {
        return vec![Ineligibility::NotAllowed];
    };
    let mut note = |is: bool, why| {
        if is {
            reasons.push(why);
        }
    };
    note(voter.role == Role::Arbiter, Ineligibility::Arbiter);
    note(!group.allows(node), Ineligibility::NotAllowed);
    note(voter.standby, Ineligibility::Standby);
    note(ctx.state.banned(&group.id, node), Ineligibility::Banned);
    note(ctx.state.in_maintenance(node), Ineligibility::Maintenance);
    note(ctx.state.outdated(&group.id, node), Ineligibility::Outdated);
    let reachable = ctx.is_reachable(node);
    note(!reachable, Ineligibility::Unreachable);
    if reachable {
        note(ctx.is_hung(node), Ineligibility::Hung);
        let restarting = ctx.peer(node).is_some_and(|p| node != ctx.me() && p.incarnation != voter.incarnation);
        // A node that was just fenced may still appear reachable.
        note(restarting || ctx.state.peer_running_alone(node).is_some(), Ineligibility::Restarting);
        note(!ctx.holds_lease(node), Ineligibility::NoLease);
    }
    match ctx.report(node) {
        None => note(reachable, Ineligibility::NoReport),
        Some(report) => {
            let veto = report.vetoes.iter().find(|(id, _)| *id == group.id).map(|(_, veto)| *veto);
            note(
                !report.ready || ctx.state.is_joining_or_leaving(node) || veto == Some(Veto::Pending),
                Ineligibility::NotReady,
            );
            note(report.disk_hangs, Ineligibility::DiskHangs);
            note(report.has_interface_down(&group.id), Ineligibility::InterfaceDown);
            let refuses = report.refuses(&group.id);
            // Unless it withholds the disputed VIPs, it might serve one that another node serves in
            // a different group.
            let harmless = report.withholds_disputed_vips && !refuses;
            note(!report.same_configuration && !harmless, Ineligibility::OtherConfiguration);
            note(ctx.disconnected(node), Ineligibility::NoReport);
            // If the group is not allowed on the node, the refusal does not mean that a resource
            // has failed.
            let failed = veto == Some(Veto::Failed);
            note(group.allows(node) && refuses && !failed, Ineligibility::Refuses);
            note(failed, Ineligibility::CheckFailed);
            note(veto == Some(Veto::NotPrimary), Ineligibility::NotPrimary);
            note(report.unready.iter().any(|(id, _)| *id == group.id) && !failed, Ineligibility::Unready);
        }
    }
    reasons
}

/// Whether `node` may take the group when its owner is gone. Resources that are not ready do not
/// prevent this. A degraded service is better than none, and the problem may affect all nodes.
pub(super) fn is_eligible(ctx: &Context<'_>, group: &GroupSettings, node: VoterId) -> bool {
    permits_failover(&ineligibility(ctx, group, node))
}

/// Returns the reason that `node` reports for the group's resources not being ready.
pub(super) fn unready_reason<'a>(ctx: &Context<'a>, group: &GroupId, node: VoterId) -> Option<&'a str> {
    let report = ctx.report(node)?;
    report.unready.iter().find(|(id, _)| id == group).map(|(_, why)| why.as_str())
}

/// Whether a node may take a group despite these reasons. See [`is_eligible`].
fn permits_failover(against: &[Ineligibility]) -> bool {
    against.iter().all(|why| *why == Ineligibility::Unready)
}

/// Returns how many groups each voter owns.
pub(super) fn load(ctx: &Context<'_>) -> BTreeMap<VoterId, usize> {
    ctx.state.voters.keys().map(|v| (*v, ctx.state.owned(*v))).collect()
}

/// Whether a node that is not eligible yet would be preferred to `chosen`, for its score or to
/// spread the groups. After a start of the whole cluster, the leader waits for such a node.
pub(super) fn awaits_better(
    ctx: &Context<'_>,
    group: &GroupSettings,
    chosen: VoterId,
    load: &BTreeMap<VoterId, usize>,
) -> bool {
    let nodes = ctx.state.voters.iter().filter(|(n, v)| v.role == Role::Node && !v.standby && group.allows(**n));
    let score = |n: VoterId| group.score(n) + ctx.check_weight(&group.id, n);
    let cost = |n: VoterId| (-score(n), load.get(&n).copied().unwrap_or(0));
    let mut better = nodes.map(|(n, _)| *n).filter(|n| cost(*n) < cost(chosen));
    // A node that was fenced is not about to arrive.
    better.any(|n| !is_eligible(ctx, group, n) && ctx.state.peer_running_alone(n).is_none())
}

/// Explains a group's placement from this machine's view. Returns `None` for an unknown group.
pub(super) fn explain(ctx: &Context<'_>, id: &GroupId) -> Option<Explanation> {
    let state = ctx.state.groups.get(id)?;
    let unconfigured = GroupSettings { nodes: vec![VoterId(0)], ..GroupSettings::anywhere(&id.0) };
    let group = ctx.settings.group(id).unwrap_or(&unconfigured);
    let candidate = |node: &VoterId| {
        let mut against = ineligibility(ctx, group, *node);
        if state.owner != Some(*node) {
            against.extend(from_context::violated_constraints(ctx, group, *node));
        }
        Candidate { node: *node, score: group.score(*node) + ctx.check_weight(id, *node), ineligible: against }
    };
    Some(Explanation {
        group: id.clone(),
        epoch: state.epoch,
        owner: state.owner,
        cause: state.cause,
        since: state.since,
        movement: state.movement,
        failback: group.failback,
        stickiness: group.stickiness,
        candidates: ctx.state.voters.keys().map(candidate).collect(),
    })
}
