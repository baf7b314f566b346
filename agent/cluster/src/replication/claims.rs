//! Maintains the replica set of a group that follows a primary which another manager chooses. A
//! primary that was replaced stays outside the set until its node reports that it is a replica.

use std::collections::BTreeMap;

use super::{EXTERNAL, ReplicaSet, ReplicationEntry};
use crate::{
    entry::{Entry, Tenure},
    ids::{Epoch, GroupId, Nanos, Role, VoterId},
    message::Veto,
    protocol::Protocol,
    step::{context::Context, output::StepOutput},
};

/// Since when each other node has claimed to be the primary while the group ran here.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClaimWatch(BTreeMap<VoterId, Nanos>);

impl ClaimWatch {
    /// Returns the entry that updates the set. `running` is the epoch in which this node serves the
    /// group.
    pub(crate) fn step(
        &mut self,
        ctx: &Context<'_>,
        id: &GroupId,
        running: Option<Epoch>,
        out: &mut StepOutput<'_>,
    ) -> Option<Entry> {
        let claimed_since = std::mem::take(&mut self.0);
        let (epoch, me) = (running?, ctx.me());
        let overlap = ctx.settings.group(id)?.claim_overlap.filter(|_| is_supported(ctx))?;
        let known = ctx.state.replica_set(id, EXTERNAL);
        let mut set = known.cloned().unwrap_or_default();
        if let Some(replaced) = set.primary.replace(me).filter(|node| *node != me) {
            set.former.insert(replaced);
            set.current.remove(&replaced);
        }
        for node in nodes(ctx, id) {
            let claim = claim(ctx, id, node);
            if node == me || claim == Some(false) || !set.former.contains(&node) {
                set.current.insert(node);
            } else if claim == Some(true) {
                // In a switchover, the check here may need this long to notice the demotion.
                let since = claimed_since.get(&node).copied().unwrap_or(ctx.now);
                self.0.insert(node, since);
                out.wake_at(since + overlap);
                if ctx.now >= since + overlap {
                    set.current.remove(&node);
                }
            }
        }
        let set = ReplicaSet { approved: None, ..set };
        let by = Tenure { node: me, incarnation: ctx.incarnation(), epoch };
        (known != Some(&set)).then(|| Entry::Replication {
            group: id.clone(),
            what: ReplicationEntry::Write { by, resource: EXTERNAL.to_owned(), set: Box::new(set) },
        })
    }
}

/// Whether every member can read the entries about replica sets.
pub(crate) fn is_supported(ctx: &Context<'_>) -> bool {
    let supports =
        |voter: &VoterId| ctx.reports.get(voter).is_some_and(|report| report.protocol >= Protocol::OPERATIONS);
    !ctx.state.replication.is_empty() || ctx.state.voters.keys().all(supports)
}

/// Returns the nodes that claim to be the group's primary.
pub(crate) fn claimants(ctx: &Context<'_>, id: &GroupId) -> Vec<VoterId> {
    let follows_primary = ctx.settings.group(id).is_some_and(|group| group.claim_overlap.is_some());
    nodes(ctx, id).filter(|node| follows_primary && claim(ctx, id, *node) == Some(true)).collect()
}

fn nodes<'a>(ctx: &'a Context<'_>, id: &GroupId) -> impl Iterator<Item = VoterId> + use<'a> {
    let group = ctx.settings.group(id);
    let nodes = ctx.state.voters.iter().filter(|(_, voter)| voter.role == Role::Node).map(|(node, _)| *node);
    nodes.filter(move |node| group.is_some_and(|group| group.allows(*node)))
}

/// Returns whether a node's check finds the primary there, or `None` if that is unknown.
fn claim(ctx: &Context<'_>, id: &GroupId, node: VoterId) -> Option<bool> {
    let report =
        ctx.report(node).filter(|report| report.ready && report.same_configuration && ctx.is_reachable(node))?;
    match report.vetoes.iter().find(|(group, _)| group == id) {
        Some((_, veto)) => (*veto == Veto::NotPrimary).then_some(false),
        // An unmanaged check has no veto, whatever its result.
        None => ctx.state.unmanaged(id).is_empty().then_some(true),
    }
}
