//! Whether a node may run a group. Placement, the status, `baton plan` and the health gate all ask
//! here.

use crate::{
    ids::{Role, VoterId},
    message::{Report, Veto},
    settings::GroupSettings,
    step::context::Context,
};
pub use baton_placement::{Ineligibility, MemberFacts, permits_failover};

/// Returns what speaks against `node` as the group's owner. A planned move needs an empty list, and
/// a failover one that [`permits_failover`].
pub(crate) fn obstacles(ctx: &Context<'_>, group: &GroupSettings, node: VoterId) -> Vec<Ineligibility> {
    let Some(facts) = facts_on_record(ctx, group, node) else {
        return vec![Ineligibility::NotAllowed];
    };
    let is_reachable = ctx.is_reachable(node);
    let mut found = MemberFacts { is_unreachable: !is_reachable, is_hung: ctx.is_hung(node), ..facts }.obstacles();
    if is_reachable && is_restarting(ctx, node) {
        found.push(Ineligibility::Restarting);
    }
    if is_reachable && !ctx.holds_lease(node) {
        found.push(Ineligibility::NoLease);
    }
    if let Some(report) = ctx.report(node) {
        found.extend(reported_obstacles(ctx, group, node, report));
    } else if is_reachable {
        found.push(Ineligibility::NoReport);
    }
    found
}

fn is_restarting(ctx: &Context<'_>, node: VoterId) -> bool {
    // A node that was just fenced may still appear reachable.
    if ctx.state.peer_running_alone(node).is_some() {
        return true;
    }
    node != ctx.me() && ctx.peer(node).is_some_and(|peer| Some(peer.incarnation) != ctx.state.incarnation(node))
}

/// Returns the obstacles in a node's assessment of itself.
fn reported_obstacles(ctx: &Context<'_>, group: &GroupSettings, node: VoterId, report: &Report) -> Vec<Ineligibility> {
    let mut found = Vec::new();
    let veto = report.veto(&group.id);
    let refuses = report.refuses(&group.id) && !report.stopping.contains(&group.id);
    if !report.ready || ctx.state.is_joining_or_leaving(node) || veto == Some(Veto::Pending) {
        found.push(Ineligibility::StartingOrStopping);
    }
    if report.disk_hangs {
        found.push(Ineligibility::DiskHangs);
    }
    if report.has_interface_down(&group.id) {
        found.push(Ineligibility::InterfaceDown);
    }
    // Unless the node withholds the disputed VIPs, it might serve one that another node serves in a
    // different group. If it also refuses the group, its configuration may lack the group.
    let is_difference_harmless = report.withholds_disputed_vips && !refuses;
    if !report.same_configuration && !is_difference_harmless {
        found.push(Ineligibility::OtherConfiguration);
    }
    if ctx.disconnected(node) {
        // The heartbeats still arrive, but this report is outdated.
        found.push(Ineligibility::NoReport);
    }
    if veto == Some(Veto::Failed) {
        // The failed check also explains why the node refuses the group, or is not ready.
        found.push(Ineligibility::CheckFailed);
        return found;
    }
    // A node refuses every group that it may not run, which does not mean that a resource has failed.
    if refuses && group.allows(node) {
        found.push(Ineligibility::Refuses);
    }
    if veto == Some(Veto::NotPrimary) {
        found.push(Ineligibility::NotPrimary);
    }
    if report.unready_reason(&group.id).is_some() {
        found.push(Ineligibility::Unready);
    }
    found
}

/// Whether `node` may take the group when its owner is gone.
pub(crate) fn is_eligible(ctx: &Context<'_>, group: &GroupSettings, node: VoterId) -> bool {
    permits_failover(&obstacles(ctx, group, node))
}

/// Whether the configuration and the log allow the group on `node`, whatever its health.
pub(crate) fn is_permitted(ctx: &Context<'_>, group: &GroupSettings, node: VoterId) -> bool {
    facts_on_record(ctx, group, node).is_some_and(|facts| facts.obstacles().is_empty())
}

/// Returns the facts from the configuration and the log, or `None` if `node` is not a member.
fn facts_on_record(ctx: &Context<'_>, group: &GroupSettings, node: VoterId) -> Option<MemberFacts> {
    let member = ctx.state.voters.get(&node)?;
    Some(MemberFacts {
        is_arbiter: member.role == Role::Arbiter,
        is_excluded: !group.allows(node),
        is_in_standby_mode: member.standby,
        is_banned: ctx.state.banned(&group.id, node),
        is_in_maintenance: ctx.state.in_maintenance(node),
        is_outdated: ctx.state.outdated(&group.id, node),
        ..MemberFacts::default()
    })
}
