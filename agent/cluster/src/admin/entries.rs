//! Translates a valid admin request into the entry that executes it.

use crate::{
    entry::{Entry, FenceProof, MoveReason, StorageEntry},
    leader_duties::{membership, moves},
    message::AdminRequest,
    replication::ReplicationEntry,
    step::context::Context,
};

/// The next entry that a request needs.
pub(crate) enum NextEntry {
    /// The entry removes an obstacle, and another one follows.
    Preparation(Entry),
    Final(Entry),
}

/// Returns `None` if the request must wait for a change that is in progress.
pub(super) fn next(ctx: &Context<'_>, request: &AdminRequest) -> Option<NextEntry> {
    Some(NextEntry::Final(match request.clone() {
        AdminRequest::Standby { node, on } => Entry::Standby { node, on },
        AdminRequest::Directive(what) => Entry::Directive(what),
        AdminRequest::SetFlag { what, on } => Entry::AdminFlag { what, on },
        AdminRequest::Replace { voter } => return membership::replacement_entry(ctx, voter),
        AdminRequest::Voter { voter, on } => return membership::voting_entry(ctx, voter, on),
        AdminRequest::ConfirmOff { group, node } => {
            let (writer, by) = (ctx.state.unfenced(&group)?, FenceProof::Operator(ctx.state.incarnation(node)?));
            Entry::Storage { group, what: StorageEntry::Fenced { writer, by } }
        }
        AdminRequest::AcceptOutdated { group, node } => match ctx.state.outdated_since(&group, node) {
            Some(since) => Entry::Storage { group, what: StorageEntry::Accept { replica: node, since } },
            None => Entry::Replication { group, what: ReplicationEntry::Accept(node) },
        },
        AdminRequest::Move { group, to, force } => {
            let state = ctx.state.groups.get(&group)?;
            // Only a forced move is valid while a third node is draining.
            if let Some(node) = state.drain.filter(|node| *node != to) {
                return Some(NextEntry::Preparation(Entry::Drained { group, epoch: state.epoch, node, summary: None }));
            }
            moves::prepare_entry(ctx, &group, state, to, MoveReason::Requested, force)?
        }
    }))
}
