//! The target's part in a planned move: it checks its resources, and prepares them to receive traffic.

use std::time::Duration;

use tracing::warn;

use super::{
    DesiredState, Slot,
    inbox::{CancelOn, Inbox},
    local_group::LocalGroup,
    monitoring::unready_reason,
    preparation::{self, EXPORT_TIMEOUT, Preparations},
    services,
};
use crate::peer_message::HandedOver;
use baton_cluster::{command::ReceiveFailure, ids::Index};
use baton_resources::{Context, Operation, ResourceError, Work};
use baton_telemetry::notice::Notice;

/// How long the target waits for the owner's handover message. Without the message, the resources start
/// with their local state.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the target waits for the settings that its local clients need.
const LOCAL_CLIENTS_TIMEOUT: Duration = Duration::from_secs(2);

const _: () = assert!(EXPORT_TIMEOUT.as_millis() < HANDOVER_TIMEOUT.as_millis());

/// Prepares the target of a move, using the state from the owner. An error refuses the move, and
/// `None` means that the move has ended.
pub(super) async fn receive(
    group: &mut LocalGroup,
    inbox: &mut Inbox,
    movement: Index,
    desired: &DesiredState,
) -> Option<Result<(), ReceiveFailure>> {
    let mut steps = if desired.is_move_forced { Preparations::forced() } else { Preparations::required() };
    if desired.is_move_forced {
        steps.skipped.extend(desired.failed_readiness_check.clone());
    }
    // Refuse before the owner migrates a resource, because afterward it could only be restarted.
    if let Err(reason) = inbox.run_cancellable(CancelOn::NewStage, check_can_receive(group, &mut steps)).await? {
        return Some(Err(ReceiveFailure::Unready(reason)));
    }
    let state = match await_handover(group, inbox, movement, desired.owner_confirms, steps.elapsed()).await? {
        Ok(state) => state,
        Err(failure) => return Some(Err(failure)),
    };
    steps.skipped.extend_from_slice(&state.skipped);
    // The connections that this node routes to a VIP must be protected before the address becomes local.
    if let Some(drains) = &group.shared.drains
        && tokio::time::timeout(LOCAL_CLIENTS_TIMEOUT, drains.flush()).await.is_err()
    {
        warn!(group = %group.id, "connections from containers or guests on this node may break during the move");
    }
    if let Err(reason) =
        inbox.run_cancellable(CancelOn::NewStage, prepare_all(group, movement, &state, &mut steps)).await?
    {
        return Some(Err(ReceiveFailure::Unready(reason)));
    }
    report_skipped(group, &steps.skipped);
    if group.stack.assigns_first {
        let attracted = inbox.run_cancellable(CancelOn::NewStage, super::assignment::attract(group)).await?;
        return Some(attracted.map_err(ReceiveFailure::Unready));
    }
    Some(Ok(()))
}

fn report_skipped(group: &mut LocalGroup, skipped: &[String]) {
    let mut text = None;
    if !skipped.is_empty() {
        let list = skipped.join("; ");
        group.shared.recorder.notice(Notice::skipped(&group.id, list.clone()));
        text = Some(format!("the move of {} to {} skipped {list}", group.id, group.stack.node));
    }
    group.services.set_skipped(text);
    services::update(group);
}

/// Checks that every resource is ready.
async fn check_can_receive(group: &mut LocalGroup, steps: &mut Preparations) -> Result<(), String> {
    preparation::examine_services(group, steps).await?;
    for slot in &mut group.stack.slots {
        let timeout = slot.resource.timeouts().of(Operation::Readiness);
        if let Some(unready) = unready_reason(slot, timeout).await {
            return Err(unready.reason);
        }
    }
    Ok(())
}

/// Waits for the owner's message, if the group needs one. Returns `None` if the move has ended.
async fn await_handover(
    group: &LocalGroup,
    inbox: &mut Inbox,
    movement: Index,
    owner_confirms: bool,
    elapsed: Duration,
) -> Option<Result<HandedOver, ReceiveFailure>> {
    let migrating = group.stack.migrating();
    let timeout = if group.stack.switches_over && owner_confirms {
        // A switchover must not proceed unconfirmed. The leader ends a move that takes too long.
        Duration::MAX
    } else if !group.stack.transfers_state {
        return Some(Ok(HandedOver::default()));
    } else if let Some(at) = migrating {
        HANDOVER_TIMEOUT + group.stack.slots[at].resource.timeouts().of(Operation::Migrate)
    } else {
        // The owner has been exporting since the move began.
        HANDOVER_TIMEOUT.saturating_sub(elapsed)
    };
    let arrival = group.shared.handovers.take(&group.id, movement, timeout);
    let handover = match inbox.run_cancellable(CancelOn::NewStage, arrival).await? {
        Some(Ok(states)) => Ok(states),
        Some(Err(why)) => Err(ReceiveFailure::RefusedByOwner(why)),
        // The resource may or may not have left the owner.
        None if migrating.is_some() => {
            Err(ReceiveFailure::Unready("the owner did not confirm the result of the live migration".to_owned()))
        }
        None => {
            let skipped = vec!["the newest runtime changes (the owner did not send them in time)".to_owned()];
            Ok(HandedOver { skipped, ..HandedOver::default() })
        }
    };
    Some(handover)
}

async fn prepare_all(
    group: &mut LocalGroup,
    movement: Index,
    handed_over: &HandedOver,
    steps: &mut Preparations,
) -> Result<(), String> {
    let context = group.context(0);
    for slot in &mut group.stack.slots {
        let state = handed_over.resources.get(slot.resource.name());
        if slot.migrates && state.is_some() {
            group.state.arrived = Some(movement);
        }
        // In a group that must not run twice, only symmetric resources may be touched before the
        // owner has stopped.
        if group.stack.stops_first && !slot.standby_mode.is_symmetric() {
            continue;
        }
        let skipped = if slot.is_node_service() {
            steps.run(format!("the preparation of {}", slot.resource.name()), prepare(slot, state, &context)).await?
        } else {
            prepare(slot, state, &context).await.map_err(|error| error.to_string())?
        };
        steps.skipped.extend(skipped);
    }
    Ok(())
}

/// Imports the owner's state, if there is any, and lets the resource prepare for traffic. Returns what the
/// import has left out.
async fn prepare(slot: &mut Slot, state: Option<&String>, context: &Context) -> Result<Vec<String>, ResourceError> {
    let mut skipped = Vec::new();
    if let Some(state) = state {
        let unsupported = ResourceError::UnusableState {
            resource: slot.resource.name().to_owned(),
            operation: Operation::Import,
            cause: format!("received {} bytes, but this resource kind has no state to import", state.len()),
            remedy: "run the same Baton version and configuration on both nodes".to_owned(),
        };
        skipped = slot
            .run(Operation::Import, |r| {
                r.stateful().map_or(Work::Done(Err(unsupported)), |r| r.import(state.as_bytes()))
            })
            .await?;
    }
    slot.run_if(Operation::Receive, |r| Some(r.drainable()?.receive(context))).await?;
    Ok(skipped)
}
