//! Requests that a storage resource, or a helper of its storage driver, makes to the log on the
//! group's owner (docs/internals/safety.md, rule 11).
//!
//! The response comes from an entry that was proposed after the request. It never comes from the
//! local state, which may lag behind the log.

use std::collections::BTreeMap;

use crate::{
    command::Command,
    entry::{Entry, StorageEntry, Tenure},
    ids::{Epoch, GroupId, Incarnation, MILLISECOND, Nanos, VoterId},
    mutations::Mutation,
    refusal::Refusal,
    step::{context::Context, output::StepOutput},
};

/// How long a request may wait for the log.
pub const TIMEOUT: Nanos = 4_000 * MILLISECOND;
/// The maximum number of pending requests.
const PENDING_MAX: usize = 1_024;

/// A request for the log's permission to write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StorageRequest {
    /// Records a storage client before it writes, so that a fence can block it by name.
    Claim {
        /// The resource that the client belongs to.
        resource: String,
        /// The name by which the storage knows the client.
        client: String,
    },
    /// Marks a replica as outdated before the owner writes without it. That node can then no longer
    /// get the group.
    Outdate {
        /// The node of the replica.
        replica: VoterId,
    },
}

/// Why a storage request was not granted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StorageRequestRefused {
    /// Another node owns the group, or the group is not running here in the current epoch.
    #[error(
        "this node does not own group {0} or is not running it in the current epoch, and must not modify its \
             storage"
    )]
    NotOwner(GroupId),
    /// The log does not list the group, so a voter may have a version that cannot read the entry.
    #[error(
        "the cluster state does not list group {0} as requiring storage fencing; set its `fence` in the \
                 configuration, and check that all members are reachable and use that configuration"
    )]
    NotListed(GroupId),
    /// The state machine rejected the entry.
    #[error("the cluster rejected the request")]
    Refused(#[source] Refusal),
    /// The entry was not committed in time.
    #[error("no quorum responded within {} s; try again", TIMEOUT / 1_000 / MILLISECOND)]
    TimedOut,
    /// Too many requests are pending.
    #[error("{PENDING_MAX} requests are already queued; try again")]
    Busy,
}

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
