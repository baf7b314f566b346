//! Why an owner releases a group, and with which entry (docs/internals/safety.md, rule 6).

use super::{
    connections,
    local::{LocalGroup, Stage},
};
use crate::{
    entry::{Cause, Entry, StorageEntry, Tenure},
    ids::{Epoch, GroupId, MILLISECOND, Nanos},
    message::Veto,
    placement,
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
    pub(super) fn reason_to_release(&self, ctx: &Context<'_>, id: &GroupId, shutting_down: bool) -> Option<Cause> {
        // In maintenance, an operator may be working on the link or the service.
        let stays = || {
            let is_running = matches!(self.stage, Stage::Running(_));
            ctx.state.maintenance(id).is_some()
                || (is_running && self.is_impaired(ctx, id) && connections::is_release_futile(ctx, id))
        };
        if shutting_down {
            Some(Cause::Shutdown)
        } else if ctx.state.stopped(id) || (ctx.state.directives.cluster_stopped && !has_owned_dependents(ctx, id)) {
            Some(Cause::Request)
        } else if ctx.view.has_interface_down(id) && !stays() {
            Some(Cause::InterfaceDown)
        } else if !ctx.settings.may_run(id)
            || ctx.state.replica_sets(id).any(|set| !set.current.contains(&ctx.me()))
            || self.unplaceable_since.is_some_and(|s| ctx.now >= s + unplaceable_timeout(ctx, id))
            || (self.veto(ctx, id).is_some_and(|(veto, _)| *veto != Veto::Pending) && !stays())
        {
            Some(Cause::Resource)
        } else {
            None
        }
    }

    /// Whether a link or a health check has failed, and nothing shows that this node is a replica.
    pub(super) fn is_impaired(&self, ctx: &Context<'_>, id: &GroupId) -> bool {
        let has_failed_check = self.veto(ctx, id).is_some_and(|(veto, _)| *veto == Veto::Failed);
        (has_failed_check || ctx.view.has_interface_down(id))
            && self.vetoes.values().all(|(veto, _)| *veto != Veto::NotPrimary)
    }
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
