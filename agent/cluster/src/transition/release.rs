//! Why an owner releases a group, and with which entry (docs/internals/safety.md, rule 6).

use super::{
    connections::{self, OnRelease},
    local::LocalGroup,
};
use crate::{
    entry::{Cause, Entry, StorageEntry, Tenure},
    health::assessment::Assessment,
    ids::{Epoch, GroupId, MILLISECOND, Nanos},
    message::Veto,
    placement,
    protocol::Protocol,
    settings::GroupSettings,
    step::context::Context,
};

/// A group that its constraints leave without a place is released after this long. A group that it
/// must be colocated with may still be on its way.
const UNPLACEABLE_TIMEOUT: Nanos = 5_000 * MILLISECOND;
/// The same for a group that keeps another one from running. The delay only outlasts a node that is
/// ineligible for a moment.
const GIVE_WAY_TIMEOUT: Nanos = 500 * MILLISECOND;

pub(super) fn unplaceable_timeout(ctx: &Context<'_>, id: &GroupId) -> Nanos {
    let mut apart = ctx.settings.group(id).into_iter().flat_map(|group| &group.constraints.apart);
    if apart.any(|other| placement::seeks_node(ctx, other)) { GIVE_WAY_TIMEOUT } else { UNPLACEABLE_TIMEOUT }
}

impl LocalGroup {
    /// Returns why this node must release the group if it owns it.
    pub(super) fn reason_to_release(
        &self,
        ctx: &Context<'_>,
        id: &GroupId,
        assessment: &Assessment,
        shutting_down: bool,
    ) -> Option<Cause> {
        if shutting_down {
            return Some(Cause::Shutdown);
        }
        if ctx.state.stopped(id) || (ctx.state.directives.cluster_stopped && !has_owned_dependents(ctx, id)) {
            return Some(Cause::Request);
        }
        // In maintenance, an operator may be working on the link or the service.
        if assessment.release.is_some() && ctx.state.maintenance(id).is_none() {
            return assessment.release;
        }
        // The remaining reasons protect data or other groups, so they also apply in maintenance.
        let has_outdated_data = ctx.state.replica_sets(id).any(|set| !set.current.contains(&ctx.me()));
        if has_outdated_data && ctx.state.awaits_first_primary(id) {
            return Some(Cause::Initial);
        }
        let has_no_place = self.unplaceable_since.is_some_and(|since| ctx.now >= since + unplaceable_timeout(ctx, id));
        if !ctx.settings.may_run(id) || has_outdated_data || has_no_place || self.is_stuck {
            return Some(Cause::Resource);
        }
        None
    }

    /// Marks an epoch as released, and decides what happens to its connections. Only the first call
    /// for an epoch has an effect.
    pub(super) fn begin_release(
        &mut self,
        ctx: &Context<'_>,
        id: &GroupId,
        epoch: Epoch,
        reason: Cause,
        assessment: &Assessment,
    ) {
        if self.released.is_some_and(|(released, _)| released == epoch) {
            return;
        }
        self.released = Some((epoch, reason));
        let may_recover = match reason {
            Cause::InterfaceDown => assessment.is_impaired() || ctx.is_cut_off(id, ctx.me()),
            Cause::Resource => assessment.is_impaired(),
            _ => false,
        };
        self.on_release = if may_recover { connections::on_impairment(ctx, id) } else { OnRelease::Reset };
        if assessment.veto == Some(Veto::Failed) && has_member_without_vetoes(ctx) {
            // As the leader, that member would assign the group to this node again.
            let refused_for = ctx.settings.group(id).map_or(0, |group| group.refused_for);
            self.refused_until = ctx.now.saturating_add(refused_for);
        }
    }
}

/// Whether a member runs a version that may ignore the vetoes in reports.
fn has_member_without_vetoes(ctx: &Context<'_>) -> bool {
    ctx.reports.values().any(|report| report.protocol < Protocol::OPERATIONS)
}

/// Returns the entry with which this node releases a group, or `None` while it must wait for the
/// log to list the group's storage.
pub(super) fn release_entry(
    ctx: &Context<'_>,
    id: &GroupId,
    epoch: Epoch,
    reason: Cause,
    grace: bool,
) -> Option<Entry> {
    let (group, node, incarnation) = (id.clone(), ctx.me(), ctx.incarnation());
    let listed = ctx.state.storage.contains_key(id);
    if ctx.settings.may_run(id) || !(listed || ctx.settings.has_storage(id)) {
        return Some(Entry::Release { group, epoch, node, incarnation, reason, grace });
    }
    // This node cannot stop what an earlier configuration started, and the log records that only
    // for a listed group.
    listed.then(|| disown(ctx, id, epoch))
}

/// Returns the entry that releases a group that may still be running and writing here.
pub(super) fn disown(ctx: &Context<'_>, id: &GroupId, epoch: Epoch) -> Entry {
    let by = Tenure { node: ctx.me(), incarnation: ctx.incarnation(), epoch };
    Entry::Storage { group: id.clone(), what: StorageEntry::Disown(by) }
}

/// Whether a group that depends on this one still has an owner. In a stopped cluster, that group
/// stops first.
fn has_owned_dependents(ctx: &Context<'_>, id: &GroupId) -> bool {
    let after = |g: &&GroupSettings| g.constraints.after.contains(id);
    let owned = |g: &GroupSettings| ctx.state.groups.get(&g.id).is_some_and(|s| s.owner.is_some());
    ctx.settings.groups.iter().filter(after).any(owned)
}
