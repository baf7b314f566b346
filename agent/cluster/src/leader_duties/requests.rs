//! The leader's queue of admin requests, and the entries that execute them.

use super::{
    directives, membership,
    moves::{propose_drained, propose_prepare},
};
use crate::{
    admin::{forwarder::fulfills, ordering::supersedes, validation::can_report_itself_fenced},
    entry::{Entry, FenceProof, MoveReason, StorageEntry},
    ids::{MILLISECOND, Nanos},
    message::AdminRequest,
    settings::RequestRefused,
    step::{context::Context, output::StepOutput},
};

const REQUEST_TIMEOUT: Nanos = 5_000 * MILLISECOND;
const REQUESTS_MAX: usize = 16;

/// The admin requests that are not in the log yet, each with its deadline.
#[derive(Clone, Debug, Default)]
pub(super) struct RequestQueue {
    requests: Vec<(AdminRequest, Nanos)>,
}

impl RequestQueue {
    /// Queues an admin request that the caller has validated, and removes those that it supersedes.
    pub(super) fn enqueue(&mut self, now: Nanos, request: AdminRequest) -> Result<(), RequestRefused> {
        if self.requests.iter().any(|(waiting, _)| *waiting == request) {
            return Ok(());
        }
        self.requests.retain(|(waiting, _)| !supersedes(&request, waiting));
        if self.requests.len() >= REQUESTS_MAX {
            return Err(RequestRefused::Busy(REQUESTS_MAX));
        }
        self.requests.push((request, now.saturating_add(REQUEST_TIMEOUT)));
        Ok(())
    }

    /// Removes the requests that an applied entry fulfills.
    pub(super) fn applied(&mut self, entry: &Entry) {
        self.requests.retain(|(request, _)| !fulfills(entry, request));
    }

    pub(super) fn step(&mut self, ctx: &Context<'_>, out: &mut StepOutput<'_>) {
        self.requests.retain(|(_, until)| *until > ctx.now);
        for (request, until) in &self.requests {
            out.wake_at(*until);
            match request {
                AdminRequest::Standby { node, on } => {
                    out.propose(Entry::Standby { node: *node, on: *on });
                }
                AdminRequest::Directive(what) if directives::is_supported(ctx, what) => {
                    out.propose(Entry::Directive(what.clone()));
                }
                // A voter has restarted with an earlier version.
                AdminRequest::Directive(_) => {}
                AdminRequest::SetFlag { what, on } => {
                    out.propose(Entry::AdminFlag { what: what.clone(), on: *on });
                }
                AdminRequest::Replace { voter } => membership::propose_replacement(ctx, *voter, out),
                AdminRequest::Voter { voter, on } => membership::propose_change(ctx, *voter, *on, out),
                AdminRequest::ConfirmOff { group, node } => {
                    let writer = ctx
                        .state
                        .unfenced(group)
                        .filter(|w| w.node == *node && !can_report_itself_fenced(ctx, group, *node));
                    if let (Some(writer), Some(incarnation)) = (writer, ctx.state.incarnation(*node)) {
                        let what = StorageEntry::Fenced { writer, by: FenceProof::Operator(incarnation) };
                        out.propose(Entry::Storage { group: group.clone(), what });
                    }
                }
                AdminRequest::AcceptOutdated { group, node } => {
                    if let Some(since) = ctx.state.outdated_since(group, *node) {
                        let what = StorageEntry::Accept { replica: *node, since };
                        out.propose(Entry::Storage { group: group.clone(), what });
                    }
                }
                AdminRequest::Move { group, to, force } => {
                    let state = ctx.state.groups.get(group).filter(|_| ctx.state.stay_reason(group).is_none());
                    if let Some(g) = state.filter(|g| g.movement.is_none() && g.owner.is_some_and(|o| o != *to)) {
                        match g.drain.filter(|node| node != to) {
                            Some(node) if *force => propose_drained(group, g, node, out),
                            Some(_) => {}
                            None => propose_prepare(ctx, group, g, *to, MoveReason::Requested, out),
                        }
                    }
                }
            }
        }
    }
}
