//! The core's inputs and queries for admin requests.

use super::Core;
use crate::{
    admin::{ordering::is_in_effect, validation::validate_request},
    command::{ClusterEvent, Command},
    ids::Nanos,
    message::AdminRequest,
    settings::RequestRefused,
};

impl Core {
    /// Handles an operator's request on any voter. The request is validated here, and executed by
    /// the leader.
    pub fn on_request(&mut self, now: Nanos, request: AdminRequest) -> Result<(), RequestRefused> {
        self.wake = Some(now);
        validate_request(&self.context(now), &request)?;
        self.view.raft.leader.ok_or(RequestRefused::NoLeader)?;
        self.requests.enqueue(now, request)
    }

    /// Validates a request against this machine's view, without submitting it.
    pub fn check_request(&self, now: Nanos, request: &AdminRequest) -> Result<(), RequestRefused> {
        validate_request(&self.context(now), request)
    }

    /// Whether the state matches a request that is still pending. The state may be stale, or the
    /// opposite request may be about to commit, so this is not a success yet.
    pub fn only_seems_applied(&self, request: &AdminRequest) -> bool {
        self.requests.is_pending(request) && is_in_effect(&self.state, request)
    }

    pub(super) fn on_forwarded_request(&mut self, now: Nanos, request: AdminRequest) {
        // A request is never forwarded a second time. Two voters that each consider the
        // other the leader would pass it back and forth.
        let leads = self.context(now).leads();
        let accepted = match leads {
            true => validate_request(&self.context(now), &request)
                .and_then(|()| self.leader_duties.enqueue_request(now, request)),
            false => Err(RequestRefused::NoLeader),
        };
        if let Err(refused) = accepted {
            self.enqueue(Command::Record(ClusterEvent::RequestRefused(refused.to_string())));
        }
    }
}
