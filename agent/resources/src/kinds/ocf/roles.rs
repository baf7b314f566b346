//! Promotion and demotion of promotable agents.
//!
//! An instance is started, and then promoted on the owner. It is demoted before it is stopped or
//! left running as a replica.

use tokio::time::Instant;

use super::{Code, Ocf, RSCTMP_DIR, action_deadline};
use crate::{Health, Operation, ResourceError};
use baton_host::process::ExitReason;

/// `OCF_ERR_INSTALLED`: the software that the agent manages is missing.
const NOT_INSTALLED: i32 = 5;

/// The failure reason for an instance that is unpromoted on the owner.
pub(super) const PASSIVE: &str = "running, but not promoted";

impl Ocf {
    /// Starts the instance unless it is already running in some role. Agents may refuse to start a
    /// promoted instance.
    pub(super) async fn run_in_any_role(&mut self, operation: Operation, until: Instant) -> Result<(), ResourceError> {
        let runs = |code| matches!(code, Code::Success | Code::Degraded | Code::Promoted | Code::DegradedPromoted);
        // Agents expect this directory, and report an error themselves if it is missing.
        drop(tokio::fs::create_dir_all(RSCTMP_DIR).await);
        self.join(operation).await?;
        let (code, _) = self.probe_code(operation, until).await?;
        if runs(code) {
            return Ok(());
        }
        if code != Code::NotRunning {
            // Stop a failed instance before starting it again.
            self.require_success(operation, "stop", until).await?;
        }
        self.require_success(operation, "start", until).await?;
        // Verify that the instance is actually running.
        let (code, outcome) = self.probe_code(operation, until).await?;
        if runs(code) { Ok(()) } else { Err(self.action_error(operation, "monitor", code, &outcome)) }
    }

    pub(super) async fn promote_instance(&mut self) -> Result<(), ResourceError> {
        let promote = Operation::Promote;
        let until = action_deadline(self.common.timeouts.promote);
        if matches!(self.probe_code(promote, until).await?.0, Code::Promoted | Code::DegradedPromoted) {
            self.publish_role(Some(self.epoch)).await;
            return Ok(());
        }
        self.wait_for_promotion_score(until).await?;
        self.notify_before(promote, "promote").await;
        self.require_success(promote, "promote", until).await?;
        let (code, outcome) = self.probe_code(promote, until).await?;
        let cause = match self.health(code, &outcome) {
            Health::Running => {
                self.publish_role(Some(self.epoch)).await;
                return Ok(());
            }
            Health::Stopped => "not running after a successful promotion".to_owned(),
            Health::Failed(cause) => cause,
        };
        Err(self.failed(promote, cause, format!("see {}", self.caller.output().display())))
    }

    pub(super) async fn demote_instance(&mut self) -> Result<(), ResourceError> {
        let demote = Operation::Demote;
        let until = action_deadline(self.common.timeouts.demote);
        if !self.prepare_to_stop(demote, until).await? {
            return Ok(());
        }
        let (code, _) = self.probe_code(demote, until).await?;
        if !code.is_promoted() {
            return self.ensure_unpromoted(code, until).await;
        }
        self.refresh_peers().await;
        self.notify_before(demote, "demote").await;
        self.require_success(demote, "demote", until).await?;
        match self.probe_code(demote, until).await? {
            (code, outcome) if code.is_promoted() => {
                let output = outcome.output.unwrap_or_default();
                let cause =
                    format!("`demote` succeeded, but `monitor` then returned {}, output {output}", code.describe().0);
                Err(self.failed(demote, cause, "demote it manually; the resource agent may be faulty"))
            }
            (code, _) => {
                self.ensure_unpromoted(code, until).await?;
                self.publish_role((code != Code::NotRunning).then_some(0)).await;
                Ok(())
            }
        }
    }

    /// Stops a replica whose role is unknown because its `monitor` fails. Replicas keep running
    /// when the group leaves, so no later step would catch one that is still promoted. The next
    /// standby check restarts it.
    async fn ensure_unpromoted(&mut self, code: Code, until: Instant) -> Result<(), ResourceError> {
        let known = matches!(code, Code::Success | Code::Degraded | Code::NotRunning);
        let absent = !self.started && code == Code::Error(ExitReason::Code(NOT_INSTALLED));
        if !self.spec.replicas || known || absent {
            return Ok(());
        }
        self.require_success(Operation::Demote, "stop", until).await?;
        match self.probe_code(Operation::Demote, until).await? {
            (Code::NotRunning, _) => Ok(()),
            (code, outcome) => Err(self.action_error(Operation::Demote, "monitor", code, &outcome)),
        }
    }

    /// Starts the replica on a node that does not own the group, or checks that it is still
    /// running.
    pub(super) async fn ensure_replica_running(&mut self) -> Result<(), ResourceError> {
        self.started = true;
        let until = action_deadline(self.common.timeouts.start);
        let result = self.run_in_any_role(Operation::StartStandby, until).await;
        self.replica_error = result.as_ref().err().map(ToString::to_string);
        self.publish_role(result.is_ok().then_some(0)).await;
        if result.is_ok() {
            self.notify_changes(Operation::StartStandby, until).await;
        }
        result
    }
}
