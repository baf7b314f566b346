//! Forwards admin requests to the leader. A request is resent until it is in the log, because a
//! leader that is being replaced forgets its requests.

use super::ordering::supersedes;
use crate::{
    command::Command,
    entry::{Entry, FenceProof, StorageEntry, VotersEntry},
    ids::{MILLISECOND, Nanos},
    leader_duties::LeaderDuties,
    message::{AdminRequest, Message},
    settings::RequestRefused,
    step::{context::Context, output::StepOutput},
};

/// How long a request is resent.
const TIMEOUT: Nanos = 5_000 * MILLISECOND;
const RESEND_INTERVAL: Nanos = 50 * MILLISECOND;
/// The maximum number of pending requests.
const PENDING_MAX: usize = 16;

/// The requests that are not in the log yet.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequestForwarder(Vec<PendingRequest>);

#[derive(Clone, Debug)]
struct PendingRequest {
    request: AdminRequest,
    until: Nanos,
    next: Nanos,
}

/// Whether an applied entry is what a request asked for.
pub(crate) fn fulfills(entry: &Entry, request: &AdminRequest) -> bool {
    match (entry, request) {
        (Entry::Prepare { group, to, .. }, AdminRequest::Move { group: wanted, to: target, .. }) => {
            group == wanted && to == target
        }
        (Entry::Standby { node, on }, AdminRequest::Standby { node: wanted, on: wanted_on }) => {
            node == wanted && on == wanted_on
        }
        (
            Entry::Storage { group, what: StorageEntry::Fenced { writer, by: FenceProof::Operator(_) } },
            AdminRequest::ConfirmOff { group: wanted, node },
        ) => group == wanted && writer.node == *node,
        (
            Entry::Storage { group, what: StorageEntry::Accept { replica, .. } },
            AdminRequest::AcceptOutdated { group: wanted, node },
        ) => group == wanted && replica == node,
        (Entry::Directive(what), AdminRequest::Directive(wanted)) => what == wanted,
        (
            Entry::Voters { what: VotersEntry::Admit { voter, .. }, .. },
            AdminRequest::Voter { voter: wanted, on: true },
        )
        | (
            Entry::Voters { what: VotersEntry::Remove(voter) | VotersEntry::Vacate(voter), .. },
            AdminRequest::Voter { voter: wanted, on: false },
        )
        | (Entry::Voters { what: VotersEntry::Replace(voter), .. }, AdminRequest::Replace { voter: wanted }) => {
            voter == wanted
        }
        (Entry::AdminFlag { what, on }, AdminRequest::SetFlag { what: wanted, on: wanted_on }) => {
            what == wanted && on == wanted_on
        }
        _ => false,
    }
}

impl RequestForwarder {
    /// Queues a validated request, and removes those that it supersedes.
    pub(crate) fn enqueue(&mut self, now: Nanos, request: AdminRequest) -> Result<(), RequestRefused> {
        self.0.retain(|pending| !supersedes(&request, &pending.request));
        if self.0.len() >= PENDING_MAX {
            return Err(RequestRefused::Busy(PENDING_MAX));
        }
        self.0.push(PendingRequest { request, until: now.saturating_add(TIMEOUT), next: now });
        Ok(())
    }

    /// Whether a request, or one that has superseded it, is still being resent.
    pub(crate) fn is_pending(&self, request: &AdminRequest) -> bool {
        self.0.iter().any(|pending| supersedes(&pending.request, request))
    }

    /// Removes the requests that an applied entry fulfills.
    pub(crate) fn applied(&mut self, entry: &Entry) {
        self.0.retain(|pending| !fulfills(entry, &pending.request));
    }

    /// Passes the requests that are due to the leader, which may be this machine.
    pub(crate) fn step(&mut self, ctx: &Context<'_>, leader_duties: &mut LeaderDuties, out: &mut StepOutput<'_>) {
        self.0.retain(|pending| pending.until > ctx.now);
        let mut earlier: Vec<&AdminRequest> = Vec::new();
        for pending in &mut self.0 {
            // An earlier request that clears all bans would also clear a ban that overtakes it.
            if earlier.iter().any(|request| supersedes(request, &pending.request)) {
                continue;
            }
            earlier.push(&pending.request);
            if pending.next <= ctx.now {
                if ctx.leads() {
                    // If the leader's queue is full, the request is resent later.
                    leader_duties.enqueue_request(ctx.now, pending.request.clone()).ok();
                } else if let Some(to) = ctx.view.raft.leader {
                    out.push(Command::Send { to, message: Message::AdminRequest(pending.request.clone()) });
                }
                pending.next = ctx.now.saturating_add(RESEND_INTERVAL);
            }
            out.wake_at(pending.next);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_bench::{A, ARBITER, B, Bench, web};

    fn sent_to(commands: &[Command]) -> Vec<crate::ids::VoterId> {
        let requests = commands.iter().filter_map(|c| match c {
            Command::Send { to, message: Message::AdminRequest(_) } => Some(*to),
            _ => None,
        });
        requests.collect()
    }

    /// A request that arrives during a leadership handover must not be lost.
    #[test]
    fn a_request_is_resent_to_the_current_leader_until_it_is_applied() {
        let mut bench = Bench::new(ARBITER);
        bench.core.on_request(bench.now, AdminRequest::Move { group: web(), to: B, force: false }).unwrap();
        let commands = bench.pass_ms(1);
        assert_eq!(sent_to(&commands), [B]);
        bench.view.raft.leader = Some(A);
        let repeated = sent_to(&bench.pass_ms(120));
        assert!(repeated.len() >= 2 && repeated.iter().all(|to| *to == A), "{repeated:?}");
        bench.apply(&Entry::Prepare {
            group: web(),
            epoch: 1,
            to: B,
            to_incarnation: 1,
            reason: crate::entry::MoveReason::Unspecified,
        });
        assert_eq!(sent_to(&bench.pass_ms(1_000)), []);
    }

    #[test]
    fn an_unfulfilled_request_times_out() {
        let mut bench = Bench::new(ARBITER);
        bench.core.on_request(bench.now, AdminRequest::Standby { node: A, on: true }).unwrap();
        bench.pass_ms(5_100);
        assert_eq!(sent_to(&bench.pass_ms(500)), []);
    }
}
