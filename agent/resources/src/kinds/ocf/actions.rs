//! Runs the actions of a resource agent.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::{
    Ocf,
    codes::{Code, reason},
    environment::{Invocation, variables},
    instances::{self, Notification},
};
use crate::{Operation, ResourceError, command_runner::CommandResult};
use baton_host::secrets;

/// An action is killed this long before the operation's timeout, so that the error can name the
/// action.
const MARGIN: Duration = Duration::from_millis(500);

/// What one action gets beyond the usual environment.
#[derive(Default)]
pub(super) struct Extras<'a> {
    pub notification: Option<Notification<'a>>,
    /// These replace the configured parameters.
    pub parameters: &'a [(&'static str, String)],
}

impl Ocf {
    pub(super) async fn run_action(
        &self,
        operation: Operation,
        action: &'static str,
        interval: Duration,
        until: Instant,
    ) -> Result<(Code, CommandResult), ResourceError> {
        self.run_action_with(operation, action, interval, until, Extras::default()).await
    }

    async fn run_action_with(
        &self,
        operation: Operation,
        action: &'static str,
        interval: Duration,
        until: Instant,
        extras: Extras<'_>,
    ) -> Result<(Code, CommandResult), ResourceError> {
        let timeout = self.common.timeouts.of(operation);
        let path = self.spec.path().display().to_string();
        let notify = instances::notifies(self);
        let passive = operation == Operation::StartStandby;
        let mut environment =
            variables(&self.common, &self.spec, Invocation { action, interval, timeout, notify, passive });
        if notify {
            environment.extend(instances::notify_variables(self, action, extras.notification));
        }
        environment.extend(extras.parameters.iter().map(|(name, value)| (format!("OCF_RESKEY_{name}"), value.clone())));
        let called = timeout_at(until, self.caller.call(vec![path, action.to_owned()], environment)).await;
        match called {
            Ok(Ok(outcome)) => Ok((Code::of(outcome.ended), outcome)),
            Ok(Err(e)) => {
                let remedy = "install the package that provides it (resource-agents), or correct `agent`";
                Err(self.failed(operation, format!("cannot run `{action}` ({e})"), remedy))
            }
            Err(_) => {
                let cause = format!(
                    "`{action}` timed out after {timeout:?} and was killed with its child processes (output in {})",
                    self.caller.output().display()
                );
                Err(self.failed(operation, cause, "find out what is blocking it, or increase the timeout"))
            }
        }
    }

    /// Builds the error for an action that returned an unexpected code.
    pub(super) fn action_error(
        &self,
        operation: Operation,
        action: &str,
        code: Code,
        outcome: &CommandResult,
    ) -> ResourceError {
        let (meaning, remedy) = code.describe();
        let output = outcome.output.as_deref().unwrap_or_default();
        let cause = match reason(output) {
            Some(reason) => format!("`{action}` returned {meaning}, reason {}", secrets::quote_output(reason)),
            None if output.is_empty() => format!("`{action}` returned {meaning}, no output"),
            None => format!("`{action}` returned {meaning}, output {}", secrets::quote_output(output)),
        };
        self.failed(operation, cause, format!("{remedy} ({})", self.caller.output().display()))
    }

    pub(super) async fn require_success(
        &self,
        operation: Operation,
        action: &'static str,
        until: Instant,
    ) -> Result<(), ResourceError> {
        self.require_success_with(operation, action, until, Extras::default()).await
    }

    pub(super) async fn require_success_with(
        &self,
        operation: Operation,
        action: &'static str,
        until: Instant,
        extras: Extras<'_>,
    ) -> Result<(), ResourceError> {
        match self.run_action_with(operation, action, Duration::ZERO, until, extras).await? {
            (Code::Success, _) => Ok(()),
            (code, outcome) => Err(self.action_error(operation, action, code, &outcome)),
        }
    }

    pub(super) async fn probe_code(
        &self,
        operation: Operation,
        until: Instant,
    ) -> Result<(Code, CommandResult), ResourceError> {
        // A monitor without an interval is a probe. Agents treat that as the cluster's first check,
        // and some reset their scores.
        let interval = if self.joined { self.common.monitor_interval.unwrap_or_default() } else { Duration::ZERO };
        self.run_action(operation, "monitor", interval, until).await
    }
}

/// Returns the deadline of an operation's actions, which is [`MARGIN`] or a tenth before its
/// timeout.
pub(super) fn action_deadline(timeout: Duration) -> Instant {
    Instant::now() + timeout.saturating_sub(MARGIN.min(timeout / 10))
}
