//! The grace period, which decides whether a previous owner's connections are lost
//! (docs/internals/safety.md, rule 13). It never decides who accepts new connections.

use super::crash::{self, CrashEvidence};
use crate::{
    entry::Entry,
    ids::{Epoch, GroupId, MILLISECOND, Nanos, VoterId},
    protocol::Protocol,
    state::GroupState,
    step::{context::Context, output::StepOutput},
};

#[cfg(test)]
mod tests;

/// The extra time in which a node whose heartbeats arrive again must reconnect, catch up with the
/// log and regain its lease.
pub(super) const REJOIN_TIMEOUT: Nanos = 3_000 * MILLISECOND;

/// Whether the connections of a group on `node` could continue under another owner. A router's
/// cannot, because only one direction of a forwarded flow is steered.
pub(crate) fn is_possible(ctx: &Context<'_>, id: &GroupId, node: VoterId) -> bool {
    let mut reports = ctx.state.voters.keys().filter_map(|member| ctx.reports.get(member));
    ctx.settings.connection_grace(id) > 0
        && !are_connections_lost(ctx, id, node)
        && ctx.detector.can_steer & node.bit() != 0
        && ctx.reports.get(&node).is_some_and(|report| report.routers.iter().all(|(group, _)| group != id))
        && reports.all(|report| report.protocol >= Protocol::GRACE)
}

/// A grace period that the configuration sets explicitly is not shortened by an inference.
fn are_connections_lost(ctx: &Context<'_>, id: &GroupId, node: VoterId) -> bool {
    match crash::evidence(ctx, node) {
        None => false,
        Some(CrashEvidence::AllLinksSilent) => ctx.settings.group(id).is_some_and(|group| !group.is_grace_explicit),
        Some(CrashEvidence::PoweredOff | CrashEvidence::Shutdown | CrashEvidence::KernelPanic) => true,
    }
}

/// Returns the groups for which a conclusion about `node` grants a grace period.
pub(crate) fn groups_of(ctx: &Context<'_>, node: VoterId) -> Vec<GroupId> {
    let has_connections = |group: &GroupState| [group.owner, group.draining(), group.last_owner].contains(&Some(node));
    let groups = ctx.state.groups.iter().filter(|(id, group)| has_connections(group) && is_possible(ctx, id, node));
    groups.map(|(id, _)| id.clone()).collect()
}

/// Whether a draining node can serve its connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Presence {
    Serving,
    /// The node is running, but has no lease or no path from the owner.
    Rejoining,
    /// The node cannot serve now, but may still have its sockets.
    Away,
    /// There is no reason to wait for the node.
    Gone,
}

fn presence(ctx: &Context<'_>, id: &GroupId, group: &GroupState, node: VoterId) -> Presence {
    // After a planned move, a service may fail its check on purpose while it finishes its requests.
    let is_failover = group.grace.is_some();
    if is_failover && ctx.settings.connection_grace(id) == 0 {
        Presence::Gone
    } else if ctx.now >= ctx.heartbeat_timeout_at(node) {
        if are_connections_lost(ctx, id, node) { Presence::Gone } else { Presence::Away }
    } else if is_failover && (ctx.is_hung(node) || ctx.report(node).is_some_and(|report| report.is_impaired(id))) {
        Presence::Away
    } else if !ctx.holds_lease(node) || ctx.view.steers & node.bit() == 0 {
        Presence::Rejoining
    } else {
        Presence::Serving
    }
}

/// The owner's timer for the draining node of one group. It runs on the owner, whose gate holds the
/// segments back, because the leader usually changes just after a failover.
#[derive(Clone, Debug, Default)]
pub(crate) struct GraceTimer {
    absence: Option<Absence>,
}

/// Since when the draining node has not been serving in an epoch.
#[derive(Clone, Copy, Debug)]
struct Absence {
    epoch: Epoch,
    since: Nanos,
    /// Whether the node has returned with a log of its own. Its agent then restarts in order to rejoin.
    must_restart: bool,
}

impl GraceTimer {
    /// Returns the entry that ends the drain, once its node has been absent for too long. `owned` is
    /// the group while this node owns it.
    pub(crate) fn step(
        &mut self,
        ctx: &Context<'_>,
        id: &GroupId,
        owned: Option<&GroupState>,
        out: &mut StepOutput<'_>,
    ) -> Option<Entry> {
        // Every early return restarts the timer.
        let earlier = self.absence.take();
        let group = owned?;
        let node = group.draining()?;
        if !ctx.holds_lease(ctx.me()) {
            // The fault may be here, and clients could not reconnect anyway.
            return None;
        }
        let earlier = earlier.filter(|absence| absence.epoch == group.epoch);
        let is_rival = ctx.is_reachable(node) && ctx.peer(node).is_some_and(|peer| peer.is_alone);
        let must_restart = is_rival || earlier.is_some_and(|absence| absence.must_restart);
        let rejoin_timeout = ctx.settings.connection_grace(id) + ctx.with_commits(REJOIN_TIMEOUT, 2);
        let timeout = match presence(ctx, id, group, node) {
            Presence::Serving => return None,
            Presence::Rejoining => rejoin_timeout,
            Presence::Away if must_restart => rejoin_timeout,
            Presence::Away => ctx.settings.connection_grace(id),
            Presence::Gone => 0,
        };
        let since = match earlier {
            Some(absence) => absence.since,
            None if ctx.is_reachable(node) => ctx.now,
            // The detection is part of the absence, but a long lease must not use the grace period up.
            None => ctx.now.saturating_sub(ctx.hold_ns().min(timeout / 10)),
        };
        self.absence = Some(Absence { epoch: group.epoch, since, must_restart });
        if !out.wait_until(since + timeout) {
            return None;
        }
        Some(Entry::Drained { group: id.clone(), epoch: group.epoch, node, summary: None })
    }
}
