//! Validates admin requests against this machine's view of the cluster.

use crate::{
    entry::{AdminFlag, Directive, Scope},
    health::eligibility,
    ids::{GroupId, Role, VoterId},
    leader_duties::{directives, membership},
    message::AdminRequest,
    placement::{self, Ineligibility, input::Failback},
    protocol::Protocol,
    reachability::Finding,
    settings::RequestRefused,
    state::StayReason,
    step::context::Context,
};

pub(crate) fn validate_request(ctx: &Context<'_>, request: &AdminRequest) -> Result<(), RequestRefused> {
    let is_node = |n: VoterId| ctx.state.voters.get(&n).is_some_and(|v| v.role == Role::Node);
    match request {
        AdminRequest::Standby { node, .. } if !is_node(*node) => Err(RequestRefused::NotANode(*node)),
        AdminRequest::Standby { node, on: true } => {
            let owned = ctx.state.groups.iter().filter(|(_, g)| g.owner == Some(*node));
            let pinned = owned.filter_map(|(id, _)| Some((id, ctx.state.stay_reason(id)?)));
            let mut pinned = pinned.filter(|(_, why)| !matches!(why, StayReason::Stopped | StayReason::ClusterStopped));
            pinned.next().map_or(Ok(()), |(group, why)| {
                Err(RequestRefused::StoppedOrInMaintenance { group: group.clone(), why })
            })
        }
        AdminRequest::Standby { .. } => Ok(()),
        AdminRequest::Replace { voter } => membership::validate_replacement(ctx, *voter),
        AdminRequest::Voter { voter, on } => membership::validate_change(ctx, *voter, *on),
        AdminRequest::ConfirmOff { group, node } => match ctx.state.unfenced(group) {
            Some(writer) if writer.node == *node && can_report_itself_fenced(ctx, group, *node) => {
                Err(RequestRefused::Alive(*node))
            }
            Some(writer) if writer.node == *node => Ok(()),
            _ => Err(RequestRefused::NotAwaited(group.clone(), *node)),
        },
        AdminRequest::AcceptOutdated { group, node } => validate_accept(ctx, group, *node),
        AdminRequest::Directive(what) if !directives::is_supported(ctx, what) => Err(RequestRefused::Unsupported),
        AdminRequest::Directive(what) => validate_directive(ctx, what),
        AdminRequest::SetFlag { what: AdminFlag::Maintenance(Scope::Node(node)), .. } if !is_node(*node) => {
            Err(RequestRefused::NotANode(*node))
        }
        AdminRequest::SetFlag { what, .. } => match what.group().filter(|group| !ctx.state.groups.contains_key(*group))
        {
            Some(unknown) => Err(RequestRefused::UnknownGroup(unknown.clone())),
            None => Ok(()),
        },
        AdminRequest::Move { group, to, force } => {
            let unknown = || RequestRefused::UnknownGroup(group.clone());
            let state = ctx.state.groups.get(group).ok_or_else(unknown)?;
            let settings = ctx.settings.group(group).ok_or_else(unknown)?;
            if !is_node(*to) {
                return Err(RequestRefused::NotANode(*to));
            }
            if let Some(why) = ctx.state.stay_reason(group) {
                return Err(RequestRefused::StoppedOrInMaintenance { group: group.clone(), why });
            }
            match state.owner {
                None => return Err(RequestRefused::NoOwner(group.clone())),
                Some(owner) if owner == *to && state.movement.is_none() => {
                    return Err(RequestRefused::AlreadyThere(group.clone(), *to));
                }
                Some(_) => {}
            }
            if state.movement.is_some() {
                return Err(RequestRefused::Moving(group.clone()));
            }
            if let Some(node) = state.draining().filter(|node| node != to && !force) {
                return Err(RequestRefused::Draining(group.clone(), node));
            }
            let mut reasons = eligibility::obstacles(ctx, settings, *to);
            let shares_fault =
                ctx.is_last_choice(group, *to) && state.owner.is_some_and(|owner| ctx.is_last_choice(group, owner));
            let is_degraded = ctx.report(*to).is_some_and(|report| report.degraded.contains(group));
            if shares_fault || (*force && is_degraded) || may_try_unreachable(ctx, group, state.owner, *to) {
                reasons.retain(|why| *why != Ineligibility::Unready);
            }
            // A node with a different configuration is a last resort, which a group that has an
            // owner does not need.
            if reasons.is_empty() && ctx.report(*to).is_some_and(|report| !report.same_configuration) {
                reasons.push(Ineligibility::OtherConfiguration);
            }
            if reasons.is_empty() {
                return validate_constraints(ctx, group, *to, *force);
            }
            // A target refuses a group for a moment after it could not receive it, and gives the reason.
            let has_refused_a_move = !is_degraded
                && !ctx.is_last_choice(group, *to)
                && reasons == [Ineligibility::Refuses, Ineligibility::Unready];
            if has_refused_a_move && !ctx.stops_first(group) {
                reasons.retain(|why| *why != Ineligibility::Refuses);
            }
            let text = |why: &Ineligibility| match placement::unready_reason(ctx, group, *to) {
                Some(detail) if matches!(why, Ineligibility::Unready | Ineligibility::CheckFailed) => {
                    format!("{why}: {detail}")
                }
                _ => why.to_string(),
            };
            // A target that only relays the owner's refusal has no fault of its own.
            let is_relayed = ctx.report(*to).is_some_and(|report| report.refused_by_owner.contains(group));
            let relayed = placement::unready_reason(ctx, group, *to).filter(|_| is_relayed);
            let reason = relayed.map_or_else(|| reasons.iter().map(text).collect::<Vec<_>>().join(", "), str::to_owned);
            let refuses = relayed.is_none() && reasons.contains(&Ineligibility::Refuses);
            Err(RequestRefused::Ineligible {
                group: group.clone(),
                node: *to,
                reason,
                refuses,
                can_be_forced: is_degraded && reasons == [Ineligibility::Unready],
                transient: (*force && has_refused_a_move)
                    || reasons.iter().all(|why| {
                        why.may_be_transient()
                            || (*why == Ineligibility::Unready && ctx.finding(group, *to) == Finding::Silent)
                    }),
            })
        }
    }
}

/// Whether a move may be requested to a node whose only fault is its reachability. Only a move can show
/// that an earlier failure is repaired, and of two unreachable nodes an operator may know the better one.
fn may_try_unreachable(ctx: &Context<'_>, group: &GroupId, owner: Option<VoterId>, to: VoterId) -> bool {
    ctx.evidence(group, to).is_some_and(|evidence| {
        placement::unready_reason(ctx, group, to) == Some(&evidence.reason)
            && (evidence.finding == Finding::FailedBefore || owner.is_some_and(|owner| ctx.is_cut_off(group, owner)))
    })
}

/// The writes that a replica is missing may be discarded only while no node serves the group.
fn validate_accept(ctx: &Context<'_>, group: &GroupId, node: VoterId) -> Result<(), RequestRefused> {
    if ctx.state.is_unproven(group, node) {
        return Ok(());
    }
    // Before the first promotion, no node is outdated, and an operator may have to choose between them.
    if !ctx.state.outdated(group, node) && !ctx.state.awaits_first_primary(group) {
        return Err(RequestRefused::NotOutdated(group.clone(), node));
    }
    if let Some(owner) = ctx.state.groups.get(group).and_then(|g| g.owner) {
        return Err(RequestRefused::HasWrites { group: group.clone(), owner, node });
    }
    // A voter without a report is usually the one that was lost. If it returns with an earlier
    // version, it cannot read the entry and stays behind.
    let knows = |voter| ctx.report(voter).is_none_or(|r| r.protocol >= Protocol::RELEASED);
    if ctx.state.voters.keys().all(|voter| knows(*voter)) { Ok(()) } else { Err(RequestRefused::Unsupported) }
}

fn validate_directive(ctx: &Context<'_>, what: &Directive) -> Result<(), RequestRefused> {
    use Directive::{Ban, BeginTemporaryMove, Clear, EndTemporaryMove, StopCluster, Unban};
    let Some(group) = what.group() else { return Ok(()) };
    let state = ctx.state.groups.get(group).ok_or_else(|| RequestRefused::UnknownGroup(group.clone()))?;
    match what {
        Ban { node, .. } if ctx.state.voters.get(node).is_none_or(|v| v.role != Role::Node) => {
            Err(RequestRefused::NotANode(*node))
        }
        Ban { .. } => match ctx.settings.group(group).and_then(|g| g.constraints.with.first()) {
            Some(lead) => Err(RequestRefused::Colocated(group.clone(), lead.clone())),
            None => Ok(()),
        },
        BeginTemporaryMove { .. } if state.owner.is_none() => Err(RequestRefused::NoOwner(group.clone())),
        Unban { .. } | BeginTemporaryMove { .. } | EndTemporaryMove { .. } | Clear { .. } | StopCluster(_) => Ok(()),
    }
}

/// Whether a node that lost the group will report by itself when it has stopped the group. It must
/// be reachable and configured to run the group.
pub(crate) fn can_report_itself_fenced(ctx: &Context<'_>, group: &GroupId, node: VoterId) -> bool {
    ctx.is_reachable(node) && ctx.settings.group(group).is_none_or(|g| g.allows(node))
}

/// Refuses a move that would violate a constraint of the group, or of a group that is colocated
/// with it.
fn validate_constraints(ctx: &Context<'_>, group: &GroupId, to: VoterId, force: bool) -> Result<(), RequestRefused> {
    let mut input = placement::plan_input(ctx, None, |_, _| None, |_| Failback::Off);
    if force && let Some(report) = ctx.report(to) {
        input.accept_degraded(to, &report.degraded);
    }
    let reasons = placement::obstacles_to_move(&input, group, to);
    if reasons.is_empty() {
        return Ok(());
    }
    let reason = placement::text::list(&reasons, &|node| format!("node {node}"));
    Err(RequestRefused::ConstraintViolated { group: group.clone(), node: to, reason })
}
