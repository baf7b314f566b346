//! Makes this node execute each restart or reload at most once per command ID.
//!
//! The agent remembers what it has executed, and gives a repetition the first answer. The Raft log
//! shows when that memory cannot tell, because another agent or another owner got the first attempt.

use std::collections::VecDeque;

use super::resource_requests::Answer;
use crate::{executor::Ticket, node::Snapshot};
use baton_api::resource_request::{CommandIdentity, ResourceRequest};
use baton_cluster::ids::CommandId;

/// The number of executions that are remembered, which is twice that of the IDs in the Raft log.
const REMEMBERED_MAX: usize = 256;
/// The most repetitions that wait for one execution. Further ones are refused.
pub(super) const WAITING_MAX: usize = 16;

/// The recent executions, oldest first.
#[derive(Debug, Default)]
pub(super) struct Executions(VecDeque<Execution>);

#[derive(Debug)]
struct Execution {
    id: CommandId,
    request: ResourceRequest,
    progress: Progress,
}

#[derive(Debug)]
enum Progress {
    /// The reconciler works on the `first` request, and the `repetitions` wait for its answer.
    Running {
        first: Ticket,
        repetitions: Vec<Ticket>,
    },
    Finished(Answer),
}

/// What becomes of a request that has an identity.
#[derive(Debug)]
pub(super) enum Admission {
    Execute,
    /// The request is a repetition, and must wait for the answer to the first one.
    Wait,
    /// The request is a repetition, and this is its answer.
    Answer(Answer),
}

impl Executions {
    pub fn admission(&self, snapshot: &Snapshot, command: &CommandIdentity, request: &ResourceRequest) -> Admission {
        let known = self.0.iter().find(|execution| execution.is_for(command, request));
        match known.map(|execution| &execution.progress) {
            Some(Progress::Finished(answer)) => Admission::Answer(answer.clone()),
            Some(Progress::Running { repetitions, .. }) if repetitions.len() < WAITING_MAX => Admission::Wait,
            Some(Progress::Running { .. }) => Admission::Answer(Err("the command is still running".to_owned())),
            None if may_have_run_unseen(snapshot, command, request) => {
                let reason = "the command was interrupted and may have taken effect, so it was not repeated; check \
                              `baton events`, and run it again if necessary";
                Admission::Answer(Err(reason.to_owned()))
            }
            None => Admission::Execute,
        }
    }

    /// Records that a request was passed to the reconciler.
    pub fn begin(&mut self, command: &CommandIdentity, request: &ResourceRequest, ticket: Ticket) {
        if self.0.len() == REMEMBERED_MAX {
            self.0.pop_front();
        }
        let progress = Progress::Running { first: ticket, repetitions: Vec::new() };
        self.0.push_back(Execution { id: command.id.clone(), request: request.clone(), progress });
    }

    /// Records that a repetition waits for the answer.
    pub fn add_repetition(&mut self, command: &CommandIdentity, request: &ResourceRequest, ticket: Ticket) {
        if let Some(execution) = self.0.iter_mut().find(|execution| execution.is_for(command, request))
            && let Progress::Running { repetitions, .. } = &mut execution.progress
        {
            repetitions.push(ticket);
        }
    }

    /// Records the reconciler's answer, and returns the repetitions that wait for it.
    pub fn finish(&mut self, ticket: Ticket, answer: &Answer) -> Vec<Ticket> {
        for execution in &mut self.0 {
            if let Progress::Running { first, repetitions } = &mut execution.progress
                && *first == ticket
            {
                let waiting = std::mem::take(repetitions);
                execution.progress = Progress::Finished(answer.clone());
                return waiting;
            }
        }
        Vec::new()
    }
}

impl Execution {
    fn is_for(&self, command: &CommandIdentity, request: &ResourceRequest) -> bool {
        self.id == command.id && self.request == *request
    }
}

/// Returns whether an earlier attempt may have been executed although this agent has not seen it.
fn may_have_run_unseen(snapshot: &Snapshot, command: &CommandIdentity, request: &ResourceRequest) -> bool {
    let Some(begun) = command.earlier_attempt else { return false };
    let state = snapshot.core.state();
    let Some(member) = state.voters.get(&snapshot.me()) else { return true };
    let has_agent_restarted = !snapshot.core.is_started() || member.barrier > begun;
    if has_agent_restarted {
        return true;
    }
    // A restart goes to whichever node owns the group. A reload names each node.
    match request {
        ResourceRequest::Restart { group, .. } => state.groups.get(group).is_some_and(|group| group.since > begun),
        ResourceRequest::Reload { .. } | ResourceRequest::Replica { .. } | ResourceRequest::Cleanup { .. } => false,
    }
}
