//! Decides whether this node's shortfalls count against it.

use super::shortfall::Shortfalls;
use crate::{
    ids::{GroupId, VoterId},
    protocol::Protocol,
    settings::GroupSettings,
    step::context::Context,
};

/// Describes in what this node is worse than the owner. The owner itself, and a node whose group has
/// none, is compared with the other nodes.
pub(crate) fn disadvantage(own: &Shortfalls, ctx: &Context<'_>, group: &GroupSettings) -> Option<String> {
    match ctx.state.groups.get(&group.id)?.owner {
        Some(owner) if owner != ctx.me() => compare(own, ctx, &group.id, owner),
        _ => {
            let mut rivals = ctx.others().filter(|node| super::eligibility::is_eligible(ctx, group, *node));
            rivals.find_map(|node| compare(own, ctx, &group.id, node))
        }
    }
}

fn compare(own: &Shortfalls, ctx: &Context<'_>, id: &GroupId, node: VoterId) -> Option<String> {
    let report = ctx.report(node)?;
    let has_worse_fault = report.last_choice.contains(id) || report.veto(id).is_some();
    let has_unnamed_shortfalls = report.protocol < Protocol::SHORTFALLS && report.unready_reason(id).is_some();
    if has_worse_fault || has_unnamed_shortfalls {
        return None;
    }
    let theirs = report.shortfalls.iter().find(|(group, _)| group == id).map(|(_, keys)| keys.clone());
    let worse = own.missing_from(&theirs.unwrap_or_default())?;
    Some(format!("{worse}, unlike on {}", node.name()))
}
