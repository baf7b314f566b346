//! Gives the planner ([`baton_placement`]) its input, and explains where a group runs.

use std::{collections::BTreeMap, fmt};

use crate::{
    entry::Cause,
    health::eligibility,
    ids::{Epoch, GroupId, Index, Role, VoterId},
    settings::GroupSettings,
    state::Movement,
    step::context::Context,
};

mod from_context;
#[cfg(test)]
mod tests;

pub(super) use self::from_context::{
    needs_plan, plan_for_leaving, plan_input, seeks_node, unplaceable_groups, violated_constraints,
};
pub(crate) use crate::health::eligibility::is_eligible;
pub use baton_placement::*;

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

/// Returns the reason that `node` reports for the group's resources not being ready.
pub(super) fn unready_reason<'a>(ctx: &Context<'a>, group: &GroupId, node: VoterId) -> Option<&'a str> {
    ctx.report(node)?.unready_reason(group)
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
        let mut against = eligibility::obstacles(ctx, group, *node);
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
