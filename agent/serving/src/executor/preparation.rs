//! The steps that prepare a node service for a planned move, and what happens if one fails or hangs.
//!
//! A failure on the owner never keeps a group there. A failure on the target refuses the move, unless it
//! is forced. Storage and databases have no such steps.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use super::{local_group::LocalGroup, outage_policy::RESTART_GRACE, services};
use crate::peer_message::HandedOver;
use baton_cluster::settings::PREPARE_TIMEOUT;
use baton_resources::{EXPORT_BYTES_MAX, Export, Operation, ResourceError, ServiceHealth};
use baton_rollout::protocol::Rehearsal;

pub(super) const EXPORT_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a forced move waits for one step, and a rehearsal for all.
const STEP_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a forced move waits for all steps on the target.
const FORCED_TIMEOUT: Duration = Duration::from_secs(8);
const RESTART_POLL_INTERVAL: Duration = Duration::from_millis(20);

// A forced move must be ready before the leader aborts it.
const _: () = assert!(FORCED_TIMEOUT.as_nanos() < PREPARE_TIMEOUT as u128);

#[derive(Clone, Copy, Debug)]
enum Mode {
    /// The leader limits the time.
    Required,
    /// A step is skipped if it fails, or has not ended this long after the first began.
    Optional(Duration),
}

/// The steps of one move on one node.
#[derive(Debug)]
pub(super) struct Preparations {
    mode: Mode,
    began: Instant,
    pub skipped: Vec<String>,
}

impl Preparations {
    pub fn required() -> Self {
        Self::new(Mode::Required)
    }

    pub fn forced() -> Self {
        Self::new(Mode::Optional(FORCED_TIMEOUT))
    }

    fn new(mode: Mode) -> Self {
        Self { mode, began: Instant::now(), skipped: Vec::new() }
    }

    pub fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// Runs a step. One that is skipped has the default result.
    pub async fn run<T: Default>(
        &mut self,
        name: String,
        step: impl Future<Output = Result<T, ResourceError>>,
    ) -> Result<T, String> {
        let deadline = match self.mode {
            Mode::Required => return step.await.map_err(|error| error.to_string()),
            Mode::Optional(limit) => (self.began + limit).min(Instant::now() + STEP_TIMEOUT),
        };
        let problem = match timeout_at(deadline, step).await {
            Ok(Ok(result)) => return Ok(result),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no response in time".to_owned(),
        };
        self.skipped.push(format!("{name} ({problem})"));
        Ok(T::default())
    }
}

/// Returns the state of each resource that has any. An error refuses the move.
pub(super) async fn export(group: &mut LocalGroup) -> Result<HandedOver, String> {
    let mut steps = Preparations::new(Mode::Optional(EXPORT_TIMEOUT));
    let mut handed_over = HandedOver::default();
    let mut bytes_left = EXPORT_BYTES_MAX;
    for slot in &mut group.stack.slots {
        let name = slot.resource.name().to_owned();
        let is_optional = slot.is_node_service();
        let export = async {
            let Export { state, skipped } = slot.run_if(Operation::Export, |r| Some(r.stateful()?.export())).await?;
            Ok((as_text(&name, state, bytes_left)?, skipped))
        };
        let (text, skipped) = if is_optional {
            steps.run(format!("the newest runtime changes of {name}"), export).await?
        } else {
            export.await.map_err(|error| error.to_string())?
        };
        steps.skipped.extend(skipped);
        bytes_left -= text.len();
        if !text.is_empty() {
            handed_over.resources.insert(name, text);
        }
    }
    Ok(HandedOver { skipped: steps.skipped, ..handed_over })
}

fn as_text(resource: &str, state: Vec<u8>, bytes_max: usize) -> Result<String, ResourceError> {
    let cause = match String::from_utf8(state) {
        Ok(text) if text.len() <= bytes_max => return Ok(text),
        Ok(_) => format!("the state of the group's resources exceeds the limit of {EXPORT_BYTES_MAX} bytes"),
        Err(error) => format!("the state is not valid UTF-8: {error}"),
    };
    let remedy = "apply the runtime changes on the other node".to_owned();
    Err(ResourceError::UnusableState { resource: resource.to_owned(), operation: Operation::Export, cause, remedy })
}

/// Examines the target's services. One that accepts no clients refuses even a forced move.
pub(super) async fn examine_services(group: &mut LocalGroup, steps: &mut Preparations) -> Result<(), String> {
    let mut outcome = Ok(());
    for slot in &mut group.stack.slots {
        while slot.service_health() == Some(ServiceHealth::Restarting) && steps.elapsed() < RESTART_GRACE {
            sleep(RESTART_POLL_INTERVAL).await;
        }
        let name = slot.resource.name().to_owned();
        if !group.mode.maintenance && !group.mode.unmanaged.contains(&slot.name) {
            outcome = steps.run(format!("the check of {name}"), slot.examine()).await;
        }
        if let Some(reason) = slot.service_health().as_ref().and_then(ServiceHealth::outage) {
            outcome = Err(format!("{name}: {reason}"));
        }
        if outcome.is_err() {
            break;
        }
    }
    // The core compares the result with the owner's.
    services::update(group);
    outcome
}

/// Runs this node's steps of a move without moving anything.
pub(super) async fn rehearse(group: &mut LocalGroup) -> Rehearsal {
    let mut steps = Preparations::new(Mode::Optional(STEP_TIMEOUT));
    let mut rehearsal = Rehearsal::default();
    if group.state.running.is_some() {
        match export(group).await {
            Ok(handed_over) => rehearsal.skipped = handed_over.skipped,
            Err(refusal) => rehearsal.refusal = Some(refusal),
        }
    } else {
        rehearsal.refusal = examine_services(group, &mut steps).await.err();
        rehearsal.needs_force = steps.skipped;
    }
    for slot in &mut group.stack.slots {
        let forecast = slot.run_if(Operation::Export, |r| Some(r.stateful()?.forecast()));
        // The steps above have reported a service that does not respond.
        if let Ok(Ok(forecast)) = timeout_at(steps.began + STEP_TIMEOUT, forecast).await {
            rehearsal.skipped.extend(forecast.skipped);
            rehearsal.notes.extend(forecast.notes);
        }
    }
    rehearsal
}
