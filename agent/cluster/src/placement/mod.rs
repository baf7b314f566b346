//! Which node shall own a group: who is fit, who scores highest, what binds groups to one another, and why the others are not
//! taken. [`plan()`] decides, for the leader and for `baton plan` alike.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

use super::{
    entry::Cause,
    ids::{Epoch, GroupId, Index, Role, VoterId},
    message::Veto,
    settings::GroupSettings,
    situation::Situation,
    state::Movement,
};

mod from_situation;
mod plan;
mod relations;
pub mod size;
mod suppose;
#[cfg(test)]
mod tests;
pub mod text;
mod working_plan;
pub mod world;

pub(super) use self::from_situation::{belong_nowhere, gather, undecided};
pub use self::{
    plan::{Obstacle, Place, Plan, Step, Wait, Why, against_order, plan},
    world::{Amount, Constraints, Room, World},
};

/// Why a node cannot own a group now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unfit {
    /// It is an arbiter.
    Arbiter,
    /// The configuration does not let the group run there.
    NotAllowed,
    /// An operator put it on standby.
    Standby,
    /// An operator banned the group from it.
    Banned,
    /// An operator put it into maintenance.
    Maintenance,
    /// Its heartbeats do not arrive.
    Silent,
    /// Its heartbeats arrive, but its agent makes no progress.
    Wedged,
    /// Its Raft log is blocked on its disk, so it would not learn that it owns the group.
    DiskHangs,
    /// It has restarted and has not yet caught up with the log.
    Restarting,
    /// It has not said how it is.
    NoReport,
    /// It is starting or stopping.
    NotReady,
    /// A front link is down.
    FrontDown,
    /// Its configuration differs from the cluster's.
    OtherConfiguration,
    /// It refuses the group: a resource failed there, or is still being stopped.
    Refuses,
    /// A health check of the group fails there.
    CheckFailed,
    /// The group follows a primary, and the node is a replica.
    NotPrimary,
    /// A resource of the group is not ready to be taken over there.
    Unready,
    /// Its replica of the group's storage lacks writes.
    Outdated,
    /// It holds no lease.
    NoLease,
    /// It has not the room that the group needs.
    NoRoom,
    /// A group from which it must keep apart is there.
    Apart,
    /// A group that it must be with is not there.
    Without,
}

impl fmt::Display for Unfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Arbiter => "arbiters cannot run groups",
            Self::NotAllowed => "the configuration does not allow the group on the node",
            Self::Standby => "the node is in standby mode",
            Self::Banned => "the group is banned from the node",
            Self::Maintenance => "the node is in maintenance",
            Self::Silent => "the node is unreachable",
            Self::Wedged => "the agent is hung",
            Self::DiskHangs => "the disk that holds the Raft log is not responding",
            Self::Restarting => "the agent restarted and has not caught up yet",
            Self::NoReport => "the agent is not sending status reports",
            Self::NotReady => "the agent is starting or stopping",
            Self::FrontDown => "a VIP interface is down",
            Self::OtherConfiguration => "the node's configuration differs from the cluster's",
            Self::Refuses => "a resource failed on the node or is still stopping (see `baton group show`)",
            Self::CheckFailed => "a health check is failing",
            Self::NotPrimary => "the node is not the primary",
            Self::Unready => "a resource is not ready",
            Self::Outdated => "the node's storage replica is outdated",
            Self::NoLease => "the node holds no lease",
            Self::NoRoom => "the node has insufficient capacity",
            Self::Apart => "the node runs a group that this group must be kept apart from",
            Self::Without => "the node does not run a group that this group must be colocated with",
        })
    }
}

/// Why a group is where it is, or why it is nowhere.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explanation {
    /// The group.
    pub group: GroupId,
    /// Its epoch.
    pub epoch: Epoch,
    /// Its owner.
    pub owner: Option<VoterId>,
    /// Why it has, or lost, its owner.
    pub cause: Cause,
    /// The entry that last changed the owner.
    pub since: Index,
    /// The planned move under way.
    pub movement: Option<Movement>,
    /// Whether it goes back to a better node on its own.
    pub failback: bool,
    /// By how much a better node must exceed the owner.
    pub stickiness: i32,
    /// Every voter with its score and all that stands against it, as this machine sees it.
    pub candidates: Vec<Candidate>,
}

/// One voter's chance to own a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The voter.
    pub node: VoterId,
    /// Its score by the configuration, and by checks that weigh.
    pub score: i64,
    /// All that stands against it; empty if it is fit.
    pub against: Vec<Unfit>,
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
            if c.against.is_empty() {
                f.write_str(if self.owner == Some(c.node) { "eligible (current owner)" } else { "eligible" })?;
            }
            for (i, reason) in c.against.iter().enumerate() {
                write!(f, "{}{reason}", if i == 0 { "" } else { ", " })?;
            }
        }
        let best = self.candidates.iter().filter(|c| c.against.is_empty()).max_by_key(|c| c.score);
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

/// All that stands against `node` as the owner of the group.
pub(super) fn against(situation: &Situation<'_>, group: &GroupSettings, node: VoterId) -> Vec<Unfit> {
    let mut reasons = Vec::new();
    let Some(voter) = situation.state.voters.get(&node) else {
        return vec![Unfit::NotAllowed];
    };
    let mut note = |is: bool, why| {
        if is {
            reasons.push(why);
        }
    };
    note(voter.role == Role::Arbiter, Unfit::Arbiter);
    note(!group.allows(node), Unfit::NotAllowed);
    note(voter.standby, Unfit::Standby);
    note(situation.state.banned(&group.id, node), Unfit::Banned);
    note(situation.state.in_maintenance(node), Unfit::Maintenance);
    note(situation.state.outdated(&group.id, node), Unfit::Outdated);
    let heard = situation.heard(node);
    note(!heard, Unfit::Silent);
    if heard {
        note(situation.wedged(node), Unfit::Wedged);
        let restarting =
            situation.peer(node).is_some_and(|p| node != situation.me() && p.incarnation != voter.incarnation);
        // A node that was just fenced may still count as heard.
        note(restarting || situation.state.alone_but(node).is_some(), Unfit::Restarting);
        note(!situation.holds_lease(node), Unfit::NoLease);
    }
    match situation.report(node) {
        None => note(heard, Unfit::NoReport),
        Some(report) => {
            let veto = report.vetoes.iter().find(|(id, _)| *id == group.id).map(|(_, veto)| *veto);
            note(!report.ready || situation.state.passes(node) || veto == Some(Veto::Pending), Unfit::NotReady);
            note(report.disk_hangs, Unfit::DiskHangs);
            note(report.lacks_front(&group.id), Unfit::FrontDown);
            let refuses = report.refuses(&group.id);
            // Unless it withholds the disputed VIPs, it might serve one that another node serves in a different group.
            let harmless = report.withholds_disputed_vips && !refuses;
            note(!report.same_configuration && !harmless, Unfit::OtherConfiguration);
            note(situation.disconnected(node), Unfit::NoReport);
            // Where it never runs, none of its resources has failed.
            let failed = veto == Some(Veto::Failed);
            note(group.allows(node) && refuses && !failed, Unfit::Refuses);
            note(failed, Unfit::CheckFailed);
            note(veto == Some(Veto::NotPrimary), Unfit::NotPrimary);
            note(report.unready.iter().any(|(id, _)| *id == group.id) && !failed, Unfit::Unready);
        }
    }
    reasons
}

/// Whether `node` may take the group when its owner is gone. One whose resources are not ready may: a service that limps is better
/// than none, and what ails it may ail all nodes.
pub(super) fn fit(situation: &Situation<'_>, group: &GroupSettings, node: VoterId) -> bool {
    takes(&against(situation, group, node))
}

/// Why the group's resources are not ready on `node`, by its own report.
pub(super) fn unready<'a>(situation: &Situation<'a>, group: &GroupId, node: VoterId) -> Option<&'a str> {
    let report = situation.report(node)?;
    report.unready.iter().find(|(id, _)| id == group).map(|(_, why)| why.as_str())
}

/// Whether a node may take a group although this stands against it: as [`fit`].
fn takes(against: &[Unfit]) -> bool {
    against.iter().all(|why| *why == Unfit::Unready)
}

/// How many groups each voter owns.
pub(super) fn load(situation: &Situation<'_>) -> BTreeMap<VoterId, usize> {
    situation.state.voters.keys().map(|v| (*v, situation.state.owned(*v))).collect()
}

/// Whether a node that is not fit (yet) would be preferred to `chosen`, by its score or because it would spread the groups:
/// after a start of the whole cluster it is waited for.
pub(super) fn awaits_better(
    situation: &Situation<'_>,
    group: &GroupSettings,
    chosen: VoterId,
    load: &BTreeMap<VoterId, usize>,
) -> bool {
    let nodes = situation.state.voters.iter().filter(|(n, v)| v.role == Role::Node && !v.standby && group.allows(**n));
    let score = |n: VoterId| group.score(n) + situation.checks(&group.id, n);
    let cost = |n: VoterId| (-score(n), load.get(&n).copied().unwrap_or(0));
    let mut better = nodes.map(|(n, _)| *n).filter(|n| cost(*n) < cost(chosen));
    // A node that was fenced is not about to arrive.
    better.any(|n| !fit(situation, group, n) && situation.state.alone_but(n).is_none())
}

/// Explains a group's place as this machine sees it; `None` for an unknown group.
pub(super) fn explain(situation: &Situation<'_>, id: &GroupId) -> Option<Explanation> {
    let state = situation.state.groups.get(id)?;
    let unconfigured = GroupSettings { nodes: vec![VoterId(0)], ..GroupSettings::anywhere(&id.0) };
    let group = situation.settings.group(id).unwrap_or(&unconfigured);
    let candidate = |node: &VoterId| {
        let mut against = against(situation, group, *node);
        if state.owner != Some(*node) {
            against.extend(from_situation::bound(situation, group, *node));
        }
        Candidate { node: *node, score: group.score(*node) + situation.checks(id, *node), against }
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
        candidates: situation.state.voters.keys().map(candidate).collect(),
    })
}
