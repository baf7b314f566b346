//! Keeps the log in line with the configuration: the initial voters, the groups, and which groups
//! have fenced storage.

use crate::{
    entry::{Entry, StorageEntry},
    ids::{GroupId, VoterId},
    message::Report,
    protocol::Protocol,
    replication::{EXTERNAL, ReplicationEntry},
    settings::GroupSettings,
    state::GroupState,
    step::{context::Context, output::StepOutput},
};

/// Forms the cluster, and keeps the list of groups equal to the configured one.
pub(super) fn sync_groups(ctx: &Context<'_>, out: &mut StepOutput<'_>) {
    let settings = ctx.settings;
    let mut groups: Vec<GroupId> = settings.groups.iter().map(|g| g.id.clone()).collect();
    groups.sort();
    groups.dedup();
    let formed = !ctx.state.voters.is_empty();
    // A group that still has an owner is removed later, and does not count as a difference until
    // then.
    let present = ctx
        .state
        .groups
        .iter()
        .filter(|(id, g)| g.owner.is_none() || groups.binary_search(id).is_ok())
        .map(|(id, _)| id);
    let differs = !present.eq(groups.iter());
    if !formed || (differs && ctx.voters_match_configuration() && !ctx.view.configuration_differs) {
        // Once the cluster is formed, only `Voters` entries change the voters or the lease
        // duration.
        let (voters, lease_ns) = if formed {
            (ctx.state.voters.iter().map(|(v, s)| (*v, s.role)).collect(), ctx.state.lease_ns)
        } else {
            (settings.voters.clone(), settings.timing.lease_ns)
        };
        out.propose(Entry::Configure { voters, groups, lease_ns });
    }
}

/// Keeps the list of groups with fenced storage equal to the configured one.
///
/// The list changes only while every voter is reachable, has the same configuration, and supports
/// rule 11. A replica that ignored the entry could allow a second writer.
pub(super) fn sync_fenced_groups(ctx: &Context<'_>, out: &mut StepOutput<'_>) {
    let differs =
        |g: &&GroupSettings| ctx.state.groups.contains_key(&g.id) && ctx.state.storage.contains_key(&g.id) != g.storage;
    let groups: Vec<&GroupSettings> = ctx.settings.groups.iter().filter(differs).collect();
    let healthy = |v: &VoterId| {
        ctx.is_reachable(*v)
            && ctx.report(*v).is_some_and(|r| r.ready && r.same_configuration && r.protocol >= Protocol::RELEASED)
    };
    if groups.is_empty() || !ctx.voters_match_configuration() || !ctx.state.voters.keys().all(healthy) {
        return;
    }
    for group in groups {
        if let Some(state) =
            ctx.state.groups.get(&group.id).filter(|g| !group.storage || is_stopped_on_other_nodes(ctx, group, g))
        {
            let what = StorageEntry::NeedsFence { epoch: state.epoch, on: group.storage };
            out.propose(Entry::Storage { group: group.id.clone(), what });
        }
    }
}

/// Whether nothing of the group is left on any node except its owner. The log does not record who
/// lost the group before it was listed, so each node must have reported this since it last lost
/// anything.
fn is_stopped_on_other_nodes(ctx: &Context<'_>, group: &GroupSettings, state: &GroupState) -> bool {
    ctx.state.voters.iter().all(|(id, voter)| {
        let since = state.since.max(voter.concluded);
        let stopped = |r: &Report| r.applied >= since && !r.refuses(&group.id);
        state.owner == Some(*id) || !group.allows(*id) || ctx.report(*id).is_some_and(stopped)
    })
}

/// Removes the replica sets of resources that no reachable member has in its configuration.
pub(super) fn forget_replica_sets(ctx: &Context<'_>, out: &mut StepOutput<'_>) {
    let agrees = |voter: &VoterId| {
        !ctx.is_reachable(*voter) || ctx.report(*voter).is_some_and(|report| report.same_configuration)
    };
    for (id, sets) in &ctx.state.replication {
        let Some(group) = ctx.settings.group(id) else { continue };
        let is_configured =
            |name: &String| group.replicated.contains(name) || (name == EXTERNAL && group.claim_overlap.is_some());
        if let Some(removed) = sets.keys().find(|name| !is_configured(name))
            && ctx.state.voters.keys().all(agrees)
        {
            out.propose(Entry::Replication { group: id.clone(), what: ReplicationEntry::Forget(removed.clone()) });
        }
    }
}
