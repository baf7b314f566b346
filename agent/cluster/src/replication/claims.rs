//! Maintains the replica set of a group that follows a primary which another manager chooses. A
//! primary that was replaced stays outside the set until its node reports that it is a replica.

use std::collections::BTreeMap;

use super::{EXTERNAL, ReplicationEntry};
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
        let epoch = running?;
        let overlap = ctx.settings.group(id)?.claim_overlap?;
        if !is_supported(ctx) {
            return None;
        }
        let me = ctx.me();
        let known = ctx.state.replica_set(id, EXTERNAL);
        let mut set = known.cloned().unwrap_or_default();
        if let Some(replaced) = set.primary
            && replaced != me
        {
            set.former.insert(replaced);
            set.current.remove(&replaced);
        }
        set.primary = Some(me);
        set.approved = None;
        for node in nodes(ctx, id) {
            let claim = claim(ctx, id, node);
            if node == me || claim == Claim::Replica || !set.former.contains(&node) {
                set.current.insert(node);
            } else if claim == Claim::Primary {
                // In a switchover, the check here may need this long to notice the demotion.
                let since = claimed_since.get(&node).copied().unwrap_or(ctx.now);
                self.0.insert(node, since);
                if out.wait_until(since + overlap) {
                    set.current.remove(&node);
                }
            }
        }
        if known == Some(&set) {
            return None;
        }
        let by = Tenure { node: me, incarnation: ctx.incarnation(), epoch };
        Some(Entry::Replication {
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
    if !follows_primary {
        return Vec::new();
    }
    nodes(ctx, id).filter(|node| claim(ctx, id, *node) == Claim::Primary).collect()
}

fn nodes<'a>(ctx: &'a Context<'_>, id: &GroupId) -> impl Iterator<Item = VoterId> + use<'a> {
    let group = ctx.settings.group(id);
    let nodes = ctx.state.voters.iter().filter(|(_, voter)| voter.role == Role::Node).map(|(node, _)| *node);
    nodes.filter(move |node| group.is_some_and(|group| group.allows(*node)))
}

/// What a node's check finds on that node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Claim {
    Primary,
    Replica,
    Unknown,
}

fn claim(ctx: &Context<'_>, id: &GroupId, node: VoterId) -> Claim {
    let Some(report) = ctx.report(node) else { return Claim::Unknown };
    if !report.ready || !report.same_configuration || !ctx.is_reachable(node) {
        return Claim::Unknown;
    }
    match report.vetoes.iter().find(|(group, _)| group == id) {
        Some((_, Veto::NotPrimary)) => Claim::Replica,
        // An unmanaged check has no veto, whatever its result.
        None if ctx.state.unmanaged(id).is_empty() => Claim::Primary,
        _ => Claim::Unknown,
    }
}
