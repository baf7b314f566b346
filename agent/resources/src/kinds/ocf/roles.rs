//! Promotion and demotion of promotable agents.
//!
//! An instance is started, and then promoted on the owner. It is demoted before it is stopped or
//! left running as a replica.

use tokio::time::Instant;
use tracing::warn;

use super::{Code, Ocf, action_deadline, environment::RSCTMP_DIR};
use crate::{Health, Operation, ResourceError};
use baton_host::process::ExitReason;
use baton_types::ids::Epoch;

/// `OCF_ERR_INSTALLED`: the software that the agent manages is missing.
const NOT_INSTALLED: i32 = 5;

/// The published role of an instance that runs and is not promoted in any epoch.
const UNPROMOTED: Epoch = 0;

/// The failure reason for an instance that is unpromoted on the owner.
pub(super) const PASSIVE: &str = "running, but not promoted";

/// Starts the instance unless it is already running in some role. Agents may refuse to start a
/// promoted instance.
pub(super) async fn run_in_any_role(ocf: &mut Ocf, operation: Operation, until: Instant) -> Result<(), ResourceError> {
    let runs = |code| matches!(code, Code::Success | Code::Degraded | Code::Promoted | Code::DegradedPromoted);
    let (code, _) = ocf.probe_code(operation, until).await?;
    if runs(code) {
        return Ok(());
    }
    if code != Code::NotRunning {
        // Stop a failed instance before starting it again.
        ocf.require_success(operation, "stop", until).await?;
    }
    ocf.require_success(operation, "start", until).await?;
    // Verify that the instance is actually running.
    let (code, outcome) = ocf.probe_code(operation, until).await?;
    if runs(code) { Ok(()) } else { Err(ocf.action_error(operation, "monitor", code, &outcome)) }
}

/// Prepares this node for the first action of an instance.
pub(super) async fn join(ocf: &mut Ocf, operation: Operation) -> Result<(), ResourceError> {
    // Agents expect this directory, and report an error themselves if it is missing.
    drop(tokio::fs::create_dir_all(RSCTMP_DIR).await);
    super::instances::join(ocf, operation).await
}

pub(super) async fn promote_instance(ocf: &mut Ocf) -> Result<(), ResourceError> {
    let until = action_deadline(ocf.common.timeouts.promote);
    ocf.tracker = None;
    match ocf.database() {
        Some(database) => database.promote(ocf, until).await?,
        None => promote_by_score(ocf, until).await?,
    }
    if let Some(replicas) = &ocf.replicas {
        ocf.tracker =
            Some(replicas.track(ocf.epoch).await.map_err(|cause| ocf.database_error(Operation::Promote, cause))?);
    }
    ocf.before_promotion = None;
    ocf.replica_error = None;
    super::instances::publish_role(ocf, Some(ocf.epoch)).await;
    Ok(())
}

/// Waits for the log's permission to promote a replica (rule 14).
pub(super) async fn permit_promotion(ocf: &mut Ocf, until: Instant) -> Result<(), ResourceError> {
    if let Some(replicas) = ocf.replicas.as_ref().filter(|replicas| !replicas.awaits_upgrade()) {
        let permitted = replicas.permit_promotion(ocf.epoch, until).await;
        ocf.before_promotion = Some(permitted.map_err(|cause| ocf.database_error(Operation::Promote, cause))?);
    }
    Ok(())
}

async fn promote_by_score(ocf: &mut Ocf, until: Instant) -> Result<(), ResourceError> {
    let promote = Operation::Promote;
    if matches!(ocf.probe_code(promote, until).await?.0, Code::Promoted | Code::DegradedPromoted) {
        return Ok(());
    }
    super::instances::wait_for_promotion_score(ocf, until).await?;
    permit_promotion(ocf, until).await?;
    super::instances::notify_before(ocf, promote, "promote").await;
    ocf.require_success(promote, "promote", until).await?;
    let (code, outcome) = ocf.probe_code(promote, until).await?;
    let cause = match ocf.health(code, &outcome) {
        Health::Running => return Ok(()),
        Health::Stopped => "not running after a successful promotion".to_owned(),
        Health::Failed(cause) => cause,
    };
    Err(ocf.failed(promote, cause, format!("see {}", ocf.caller.output().display())))
}

pub(super) async fn demote_instance(ocf: &mut Ocf) -> Result<(), ResourceError> {
    let until = action_deadline(ocf.common.timeouts.demote);
    ocf.tracker = None;
    if !ocf.prepare_to_stop(Operation::Demote, until).await? {
        return Ok(());
    }
    match ocf.database() {
        Some(database) => database.demote(ocf).await?,
        None => demote_by_agent(ocf, until).await?,
    }
    if let (Some(replicas), Some(previous)) = (&ocf.replicas, ocf.before_promotion.take())
        && let Err(error) = replicas.undo_promotion(ocf.epoch, previous).await
    {
        warn!(resource = ocf.label, error, "the other replicas stay outdated after a failed promotion");
    }
    Ok(())
}

async fn demote_by_agent(ocf: &mut Ocf, until: Instant) -> Result<(), ResourceError> {
    let demote = Operation::Demote;
    let (code, _) = ocf.probe_code(demote, until).await?;
    if !code.is_promoted() {
        return ensure_unpromoted(ocf, code, until).await;
    }
    super::instances::refresh_peers(ocf).await;
    super::instances::notify_before(ocf, demote, "demote").await;
    ocf.require_success(demote, "demote", until).await?;
    match ocf.probe_code(demote, until).await? {
        (code, outcome) if code.is_promoted() => {
            let output = outcome.output.unwrap_or_default();
            let cause =
                format!("`demote` succeeded, but `monitor` then returned {}, output {output}", code.describe().0);
            Err(ocf.failed(demote, cause, "demote it manually; the resource agent may be faulty"))
        }
        (code, _) => {
            ensure_unpromoted(ocf, code, until).await?;
            let role = if code == Code::NotRunning { None } else { Some(UNPROMOTED) };
            super::instances::publish_role(ocf, role).await;
            Ok(())
        }
    }
}

/// Stops a replica whose role is unknown because its `monitor` fails. Replicas keep running
/// when the group leaves, so no later step would catch one that is still promoted. The next
/// standby check restarts it.
async fn ensure_unpromoted(ocf: &mut Ocf, code: Code, until: Instant) -> Result<(), ResourceError> {
    let known = matches!(code, Code::Success | Code::Degraded | Code::NotRunning);
    let absent = !ocf.started && code == Code::Error(ExitReason::Code(NOT_INSTALLED));
    if !ocf.spec.replicas || known || absent {
        return Ok(());
    }
    ocf.require_success(Operation::Demote, "stop", until).await?;
    match ocf.probe_code(Operation::Demote, until).await? {
        (Code::NotRunning, _) => Ok(()),
        (code, outcome) => Err(ocf.action_error(Operation::Demote, "monitor", code, &outcome)),
    }
}

/// Starts the replica on a node that does not own the group, or checks that it is still
/// running.
pub(super) async fn ensure_replica_running(ocf: &mut Ocf) -> Result<(), ResourceError> {
    ocf.started = true;
    let until = action_deadline(ocf.common.timeouts.start);
    let result = run_replica(ocf, until).await;
    match &result {
        Ok(obstacle) => {
            ocf.replica_error.clone_from(obstacle);
            super::instances::publish_role(ocf, Some(UNPROMOTED)).await;
            super::instances::notify_changes(ocf, Operation::StartStandby, until).await;
        }
        Err(error) => {
            ocf.replica_error = Some(error.to_string());
            super::instances::publish_role(ocf, None).await;
        }
    }
    result.map(drop)
}

/// Returns the reason why the running replica is not replicating.
async fn run_replica(ocf: &mut Ocf, until: Instant) -> Result<Option<String>, ResourceError> {
    join(ocf, Operation::StartStandby).await?;
    match ocf.database() {
        Some(database) => database.replicate(ocf, until).await,
        None => run_in_any_role(ocf, Operation::StartStandby, until).await.map(|()| None),
    }
}
