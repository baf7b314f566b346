//! The commands that this member is executing. No other layer retries a command.

use super::{
    entries::{self, NextEntry},
    validation::validate_request,
};
use crate::{
    command::{ClusterEvent, Command},
    entry::Entry,
    ids::{CommandId, MILLISECOND, Nanos},
    message::AdminRequest,
    protocol::Protocol,
    settings::RequestRefused,
    step::{context::Context, output::StepOutput},
};

/// How long a command waits for a temporary obstacle to pass.
const OBSTACLE_TIMEOUT: Nanos = 3_000 * MILLISECOND;
/// Every command has a result after this time, if the disks and the links are fast.
const COMMAND_TIMEOUT: Nanos = 5_000 * MILLISECOND;
/// Some obstacles pass with time, and not with an event.
const RETRY_INTERVAL: Nanos = 20 * MILLISECOND;
/// Further commands are refused.
const PENDING_MAX: usize = 32;

#[derive(Clone, Debug, Default)]
pub(crate) struct CommandQueue(Vec<Pending>);

#[derive(Clone, Debug)]
struct Pending {
    /// A request that an agent of an earlier version has forwarded has no ID.
    id: Option<CommandId>,
    request: AdminRequest,
    since: Nanos,
    stage: Stage,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Stage {
    /// No entry of the command can still take effect, so it may be refused.
    Unsent,
    Proposed(Entry),
    Applied,
}

impl CommandQueue {
    /// Queues a command, unless it is already in the queue.
    pub(crate) fn push(
        &mut self,
        now: Nanos,
        id: Option<CommandId>,
        request: AdminRequest,
    ) -> Result<(), RequestRefused> {
        if self.0.iter().any(|pending| pending.id == id && (id.is_some() || pending.request == request)) {
            return Ok(());
        }
        if self.0.len() >= PENDING_MAX {
            return Err(RequestRefused::Busy(PENDING_MAX));
        }
        self.0.push(Pending { id, request, since: now, stage: Stage::Unsent });
        Ok(())
    }

    /// Recognizes a committed entry. During an upgrade, entries have no ID and the state does not
    /// record them.
    pub(crate) fn committed(&mut self, entry: &Entry, was_applied: bool) {
        for pending in &mut self.0 {
            if matches!(&pending.stage, Stage::Proposed(proposed) if proposed == entry) {
                pending.stage = if was_applied { Stage::Applied } else { Stage::Unsent };
            }
        }
    }

    pub(crate) fn step(&mut self, ctx: &Context<'_>, out: &mut StepOutput<'_>) {
        // Only one command is in flight, so that they take effect in the order of their arrival.
        let mut may_propose = ctx.started() || ctx.is_non_member();
        self.0.retain_mut(|pending| {
            let Some(result) = pending.advance(ctx, may_propose, out) else {
                may_propose &= pending.stage == Stage::Unsent;
                out.wake_at(ctx.now + RETRY_INTERVAL);
                return true;
            };
            match (pending.id.clone(), result) {
                (Some(id), result) => out.push(Command::Outcome { id, result }),
                (None, Err(refused)) => out.record(ClusterEvent::RequestRefused(refused.to_string())),
                (None, Ok(())) => {}
            }
            false
        });
    }
}

impl Pending {
    /// Returns the result, or `None` while there is none.
    fn advance(
        &mut self,
        ctx: &Context<'_>,
        may_propose: bool,
        out: &mut StepOutput<'_>,
    ) -> Option<Result<(), RequestRefused>> {
        let record = self.id.as_ref().and_then(|id| ctx.state.commands.get(id));
        if self.stage == Stage::Applied || record.is_some_and(|record| record.applied.is_some()) {
            return Some(Ok(()));
        }
        let age = ctx.now.saturating_sub(self.since);
        if age >= ctx.with_commits(COMMAND_TIMEOUT, 3) {
            return Some(Err(RequestRefused::TimedOut));
        }
        let has_leader = ctx.view.raft.leader.ok_or(RequestRefused::NoLeader);
        if let Err(refused) = validate_request(ctx, &self.request).and(has_leader) {
            let is_hopeless = refused == RequestRefused::NoLeader && !ctx.quorum().has_majority();
            let is_final = !refused.is_temporary() || is_hopeless || age >= ctx.with_commits(OBSTACLE_TIMEOUT, 2);
            return (is_final && self.stage == Stage::Unsent).then_some(Err(refused));
        }
        if !may_propose {
            return None;
        }
        let entry = match (&self.stage, entries::next(ctx, &self.request)?) {
            (Stage::Proposed(entry), _) => entry.clone(),
            (_, NextEntry::Preparation(entry)) => {
                out.propose(entry);
                return None;
            }
            (_, NextEntry::Final(entry)) => match self.id.clone() {
                Some(id) if all_read_ids(ctx) => {
                    let attempt = record.map_or(0, |record| record.attempt).saturating_add(1);
                    Entry::Command { id, attempt, entry: Box::new(entry) }
                }
                _ => entry,
            },
        };
        out.propose(entry.clone());
        self.stage = Stage::Proposed(entry);
        None
    }
}

/// Whether every member can read [`Entry::Command`]. If the log already has such an entry, a voter
/// that has not reported since this agent started must support it anyway.
fn all_read_ids(ctx: &Context<'_>) -> bool {
    let all_have_reported = ctx.state.voters.keys().all(|voter| ctx.report(*voter).is_some());
    (all_have_reported || !ctx.state.commands.is_empty())
        && ctx.reports.values().all(|report| report.protocol >= Protocol::OPERATIONS)
}

#[cfg(test)]
mod tests;
