//! Requests that a storage resource, or a helper of its storage driver, makes to the log on the
//! group's owner (docs/internals/safety.md, rule 11).
//!
//! The response comes from an entry that was proposed after the request. It never comes from the
//! local state, which may lag behind the log.

use std::collections::BTreeMap;

use crate::{
    command::Command,
    entry::{Entry, StorageEntry, Tenure},
    ids::{Epoch, GroupId, Incarnation, Nanos, VoterId},
    mutations::Mutation,
    refusal::Refusal,
    step::{context::Context, output::StepOutput},
};
pub use baton_types::storage::{PENDING_MAX, StorageRequest, StorageRequestRefused, TIMEOUT};

/// The requests that have no response yet.
#[derive(Clone, Debug, Default)]
pub(super) struct StorageRequests {
    last: u64,
    open: BTreeMap<u64, PendingRequest>,
}

#[derive(Clone, Debug)]
struct PendingRequest {
    group: GroupId,
    request: StorageRequest,
    until: Nanos,
    answer: Option<Result<(), StorageRequestRefused>>,
}

impl StorageRequests {
    /// Queues a request, and returns the number that its [`Command::StorageResponse`] will carry.
    pub(super) fn submit(&mut self, now: Nanos, group: GroupId, request: StorageRequest) -> u64 {
        self.last += 1;
        let answer = (self.open.len() >= PENDING_MAX).then_some(Err(StorageRequestRefused::Busy));
        self.open.insert(self.last, PendingRequest { group, request, until: now.saturating_add(TIMEOUT), answer });
        self.last
    }

    /// Whether local writes are blocked until a node's replica is marked as outdated. This means
    /// that the replication connection, which the kernel maintains, has broken.
    pub(super) fn waits_for(&self, node: VoterId) -> bool {
        self.open.values().any(|open| open.request == StorageRequest::Outdate { replica: node })
    }

    /// Records an applied or rejected entry as the response, if this incarnation (`me`) proposed it
    /// for a request.
    pub(super) fn applied(&mut self, me: (VoterId, Incarnation), what: &StorageEntry, outcome: Result<(), &Refusal>) {
        if let Some((by, number)) = what.request_id()
            && (by.node, by.incarnation) == me
            && let Some(open) = self.open.get_mut(&number)
        {
            open.answer.get_or_insert(outcome.map_err(|refusal| StorageRequestRefused::Refused(refusal.clone())));
        }
    }

    /// Proposes entries for pending requests, and responds to resolved ones. `runs` returns whether
    /// a group's storage may be in use here in an epoch.
    pub(super) fn step(&mut self, ctx: &Context<'_>, runs: impl Fn(&GroupId, Epoch) -> bool, out: &mut StepOutput<'_>) {
        let Self { open, .. } = self;
        open.retain(|number, open| {
            let answer = open.answer.take().or_else(|| open.advance(ctx, *number, &runs, out));
            let answered = answer.is_some();
            if let Some(answer) = answer {
                out.push(Command::StorageResponse { number: *number, answer });
            }
            !answered
        });
    }
}

impl PendingRequest {
    /// Proposes the request's entry, or returns the response if that is already known.
    fn advance(
        &self,
        ctx: &Context<'_>,
        number: u64,
        runs: impl Fn(&GroupId, Epoch) -> bool,
        out: &mut StepOutput<'_>,
    ) -> Option<Result<(), StorageRequestRefused>> {
        if ctx.now >= self.until {
            return Some(Err(StorageRequestRefused::TimedOut));
        }
        out.wake_at(self.until);
        // An agent that has just started must apply its barrier before it can decide.
        if !ctx.started() {
            return None;
        }
        let group = ctx.state.groups.get(&self.group).filter(|g| g.owner == Some(ctx.me()));
        let Some(epoch) = group.map(|g| g.epoch).filter(|epoch| runs(&self.group, *epoch)) else {
            return Some(Err(StorageRequestRefused::NotOwner(self.group.clone())));
        };
        if !ctx.state.storage.contains_key(&self.group) {
            return Some(Err(StorageRequestRefused::NotListed(self.group.clone())));
        }
        if let StorageRequest::Outdate { replica } = &self.request
            && ctx.mutated(Mutation::AnswerFromState)
            && ctx.state.outdated(&self.group, *replica)
        {
            return Some(Ok(()));
        }
        let by = Tenure { node: ctx.me(), incarnation: ctx.incarnation(), epoch };
        let what = match self.request.clone() {
            StorageRequest::Claim { resource, client } => StorageEntry::Claim { by, resource, client, number },
            StorageRequest::Outdate { replica } => StorageEntry::Outdate { by, replica, number },
        };
        out.propose(Entry::Storage { group: self.group.clone(), what });
        None
    }
}
