//! Promotable agents: started first, then promoted on the owner; demoted before they are stopped, or left running as a replica.

use tokio::time::Instant;

use super::{Code, Ocf, SCRATCH, limit};
use crate::{Health, Operation, ResourceError};
use baton_host::process::Ended;

/// OCF's code for an agent whose program is not on this machine.
const NOT_INSTALLED: i32 = 5;

/// What is wrong with one that runs on the owner in the passive role.
pub(super) const PASSIVE: &str = "running, but not promoted";

impl Ocf {
    /// Starts what runs in no role. What is promoted stays so: agents may refuse to start it.
    pub(super) async fn run_in_any_role(&mut self, operation: Operation, until: Instant) -> Result<(), ResourceError> {
        let runs = |code| matches!(code, Code::Success | Code::Degraded | Code::Promoted | Code::DegradedPromoted);
        // Agents expect it; without it they say themselves what they miss.
        drop(tokio::fs::create_dir_all(SCRATCH).await);
        self.join(operation).await?;
        let (code, _) = self.probe_code(operation, until).await?;
        if runs(code) {
            return Ok(());
        }
        if code != Code::NotRunning {
            // What has failed is cleared away before it is started.
            self.must(operation, "stop", until).await?;
        }
        self.must(operation, "start", until).await?;
        // The effect, not the intent.
        let (code, answer) = self.probe_code(operation, until).await?;
        if runs(code) { Ok(()) } else { Err(self.refused(operation, "monitor", code, &answer)) }
    }

    pub(super) async fn promote_now(&mut self) -> Result<(), ResourceError> {
        let promote = Operation::Promote;
        let until = limit(self.common.timeouts.promote);
        if matches!(self.probe_code(promote, until).await?.0, Code::Promoted | Code::DegradedPromoted) {
            self.record(Some(self.epoch)).await;
            return Ok(());
        }
        self.is_wanted(until).await?;
        self.forewarn(promote, "promote").await;
        self.must(promote, "promote", until).await?;
        let (code, answer) = self.probe_code(promote, until).await?;
        let cause = match self.health(code, &answer) {
            Health::Running => {
                self.record(Some(self.epoch)).await;
                return Ok(());
            }
            Health::Stopped => "not running after a successful promotion".to_owned(),
            Health::Failed(cause) => cause,
        };
        Err(self.failed(promote, cause, format!("see {}", self.caller.output().display())))
    }

    pub(super) async fn demote_now(&mut self) -> Result<(), ResourceError> {
        let demote = Operation::Demote;
        let until = limit(self.common.timeouts.demote);
        if !self.may_run(demote, until).await? {
            return Ok(());
        }
        let (code, _) = self.probe_code(demote, until).await?;
        if !code.is_promoted() {
            return self.surely_passive(code, until).await;
        }
        self.look_around().await;
        self.forewarn(demote, "demote").await;
        self.must(demote, "demote", until).await?;
        match self.probe_code(demote, until).await? {
            (code, answer) if code.is_promoted() => {
                let said = answer.output.unwrap_or_default();
                let cause =
                    format!("`demote` succeeded, but `monitor` then returned {}, output {said}", code.words().0);
                Err(self.failed(demote, cause, "demote it manually; the resource agent may be faulty"))
            }
            (code, _) => {
                self.surely_passive(code, until).await?;
                self.record((code != Code::NotRunning).then_some(0)).await;
                Ok(())
            }
        }
    }

    /// A replica goes on running where its group is not, so nothing after `demote` finds one that is promoted still. One that cannot
    /// say what it is (a `monitor` that fails) is stopped; the next look starts it again.
    async fn surely_passive(&mut self, code: Code, until: Instant) -> Result<(), ResourceError> {
        let known = matches!(code, Code::Success | Code::Degraded | Code::NotRunning);
        let absent = !self.started && code == Code::Error(Ended::Code(NOT_INSTALLED));
        if !self.spec.replicas || known || absent {
            return Ok(());
        }
        self.must(Operation::Demote, "stop", until).await?;
        match self.probe_code(Operation::Demote, until).await? {
            (Code::NotRunning, _) => Ok(()),
            (code, answer) => Err(self.refused(Operation::Demote, "monitor", code, &answer)),
        }
    }

    /// Starts the replica on a node that does not own the group, or looks whether it still runs.
    pub(super) async fn attend_replica(&mut self) -> Result<(), ResourceError> {
        self.started = true;
        let until = limit(self.common.timeouts.start);
        let result = self.run_in_any_role(Operation::Attend, until).await;
        self.unwell = result.as_ref().err().map(ToString::to_string);
        self.record(result.is_ok().then_some(0)).await;
        if result.is_ok() {
            self.hear(Operation::Attend, until).await;
        }
        result
    }
}
