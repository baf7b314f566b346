//! The core's inputs and queries for admin requests.

use super::{Core, RequestRefused};
use crate::{
    admin::validation::validate_request,
    command::Command,
    ids::{CommandId, Nanos},
    message::AdminRequest,
};

impl Core {
    /// Executes an operator's command on any member. A [`Command::Outcome`] follows within seconds.
    pub fn on_command(&mut self, now: Nanos, id: CommandId, request: AdminRequest) {
        self.wake = Some(now);
        if let Err(refused) = self.requests.push(now, Some(id.clone()), request) {
            self.outbox.push(Command::Outcome { id, result: Err(refused) });
        }
    }

    /// Validates a request against this machine's view, without submitting it.
    pub fn check_request(&self, now: Nanos, request: &AdminRequest) -> Result<(), RequestRefused> {
        validate_request(&self.context(now), request)
    }
}
