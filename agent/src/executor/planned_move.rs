//! A group's part in a planned move. The owner exports its resources' state and later drains, and
//! the target prepares to receive traffic.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tracing::{error, warn};

use super::{
    DesiredState, Report, Slot,
    addresses::AddressTracker,
    inbox::{CancelOn, Inbox},
    live_migration::{self, Migrator, Preparation},
    local_group::{LocalGroup, Sent},
    monitoring::unready_reason,
};
use crate::peer_message::{FLOWS_MAX, Handover, PeerMessage};
use baton_backplane::channel::MESSAGE_BYTES_MAX;
use baton_cluster::{
    ids::{Epoch, Index, MILLISECOND, Nanos, VoterId},
    placement::OWNER_REFUSAL,
};
use baton_host::clock;
use baton_kernel::Flow;
use baton_resources::{Context, EXPORT_BYTES_MAX, Operation, ResourceError, Work};
use baton_telemetry::mark::Mark;

/// How long the target waits for the owner's handover message, which is longer than an export
/// takes. Without the message, the resources start with their local state.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the target waits for the settings that its local clients need.
const LOCAL_CLIENTS_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the owner repeats the handover message until the move ends, because it can be lost.
const RESEND_INTERVAL: Nanos = 1_000 * MILLISECOND;
/// How long after the VIPs the other resources begin to drain. A drain can reload a service and
/// send its clients away. By then, the neighbors have received three announcements, and the move no
/// longer needs the CPUs.
const SERVICE_DRAIN_DELAY: Duration = Duration::from_millis(250);
/// The exported state of a resource that was migrated live. This is part of the wire format.
const MIGRATED_MARKER: &str = "sent as it runs";

// The state is embedded as a JSON string, and escaping can double its size.
const _: () = assert!(2 * EXPORT_BYTES_MAX < MESSAGE_BYTES_MAX);

/// The owner's side of a planned move, up to the change of ownership.
#[derive(Debug, Default)]
pub(super) struct OutgoingMove {
    /// The last move for which the resources were exported.
    exported: Option<Index>,
    handover: Option<PendingHandover>,
    migrator: Migrator,
}

#[derive(Debug)]
struct PendingHandover {
    movement: Index,
    to: VoterId,
    message: PeerMessage,
    /// When the message is sent again.
    due: Nanos,
}

impl OutgoingMove {
    pub fn next_due(&self) -> Option<Nanos> {
        self.handover.as_ref().map(|handover| handover.due)
    }

    pub fn cancel_handover(&mut self) {
        self.handover = None;
    }

    pub fn reset_backoff(&mut self) {
        self.migrator.reset_backoff();
    }

    /// Rolls back a move that has ended, and begins a new one.
    pub async fn reconcile(
        &mut self,
        group: &mut LocalGroup,
        inbox: &mut Inbox,
        addresses: &mut AddressTracker,
        desired: &DesiredState,
    ) {
        self.handover.take_if(|handover| !desired.leaves_by(handover.movement));
        // If another node has owned the group since, the core has requested a stop instead.
        if let Some(Sent { movement, epoch }) = group.state.sent
            && !desired.leaves_by(movement)
            && desired.owned == Some(epoch)
        {
            live_migration::resume(group, inbox, movement).await;
        }
        let Some((movement, to)) = desired.leaving else { return };
        if self.exported == Some(movement) {
            return;
        }
        self.exported = Some(movement);
        if group.stack.transfers_state || group.stack.switches_over {
            self.hand_over(group, inbox, addresses, movement, to).await;
        }
    }

    /// Exports and migrates the resources, and tells the target whether the move may proceed.
    async fn hand_over(
        &mut self,
        group: &mut LocalGroup,
        inbox: &mut Inbox,
        addresses: &mut AddressTracker,
        movement: Index,
        to: VoterId,
    ) {
        let mut resources = BTreeMap::new();
        let preparation = match export(group).await {
            Ok(exported) => {
                resources = exported;
                self.migrator.migrate(group, inbox, addresses, movement, to).await
            }
            Err(why) => {
                warn!(group = %group.id, reason = why, "move refused because resource state would be lost");
                Preparation::Refused(why)
            }
        };
        let refused = match preparation {
            Preparation::Canceled => return,
            Preparation::Ready => None,
            Preparation::Migrated(name) => {
                resources.insert(name, MIGRATED_MARKER.to_owned());
                None
            }
            Preparation::Refused(why) => Some(why),
        };
        let is_refused = refused.is_some();
        let message = PeerMessage::Handover { group: group.id.clone(), movement, resources, refused };
        self.handover = Some(PendingHandover { movement, to, message, due: 0 });
        self.resend_handover(group);
        if is_refused {
            live_migration::resume(group, inbox, movement).await;
        }
    }

    /// Sends the handover message if it is due. The target waits for it.
    pub fn resend_handover(&mut self, group: &LocalGroup) {
        let now = clock::now();
        if let Some(handover) = self.handover.as_mut().filter(|handover| handover.due <= now) {
            handover.due = now + RESEND_INTERVAL;
            group.report(Report::Message(handover.to, handover.message.clone()));
        }
    }
}

/// Returns the state of each resource that has any, by resource name.
async fn export(group: &mut LocalGroup) -> Result<BTreeMap<String, String>, String> {
    let mut resources = BTreeMap::new();
    for slot in &mut group.stack.slots {
        let bytes = slot.run_if(Operation::Export, |r| Some(r.stateful()?.export())).await;
        let name = slot.resource.name();
        let text = String::from_utf8(bytes.map_err(|error| error.to_string())?)
            .map_err(|error| format!("the exported state of {name} is not valid UTF-8: {error}"))?;
        if !text.is_empty() {
            resources.insert(name.to_owned(), text);
        }
    }
    match resources.values().map(String::len).sum::<usize>() {
        ..=EXPORT_BYTES_MAX => Ok(resources),
        bytes => {
            Err(format!("the exported resource state is {bytes} bytes, which exceeds the limit of {EXPORT_BYTES_MAX}"))
        }
    }
}

/// Prepares the target of a move, using the state from the owner. An error refuses the move, and
/// `None` means that the move has ended.
pub(super) async fn receive(
    group: &mut LocalGroup,
    inbox: &mut Inbox,
    movement: Index,
    owner_confirms: bool,
) -> Option<Result<(), String>> {
    // Refuse before the owner migrates a resource, because afterward it could only be restarted.
    if let Err(reason) = check_can_receive(group).await {
        return Some(Err(reason));
    }
    let states = match await_handover(group, inbox, movement, owner_confirms).await? {
        Ok(states) => states,
        Err(reason) => return Some(Err(reason)),
    };
    // The connections that this node routes to a VIP must be protected before the address becomes local.
    if let Some(drains) = &group.shared.drains
        && tokio::time::timeout(LOCAL_CLIENTS_TIMEOUT, drains.flush()).await.is_err()
    {
        warn!(group = %group.id, "connections from containers or guests on this node may break during the move");
    }
    if let Err(error) = prepare_all(group, movement, &states).await {
        return Some(Err(error.to_string()));
    }
    if group.stack.assigns_first {
        return inbox.run_cancellable(CancelOn::NewStage, super::assignment::attract(group)).await;
    }
    Some(Ok(()))
}

/// Checks that every resource is ready, and prepares what a live migration needs on this node.
async fn check_can_receive(group: &mut LocalGroup) -> Result<(), String> {
    let context = group.context(0);
    let migrates = group.stack.migrating().is_some();
    for slot in &mut group.stack.slots {
        let timeout = slot.resource.timeouts().of(Operation::Readiness);
        if let Some(unready) = unready_reason(slot, timeout).await {
            return Err(unready.reason);
        }
        if migrates && slot.standby_mode.is_symmetric() {
            prepare(slot, None, &context).await.map_err(|error| error.to_string())?;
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
) -> Option<Handover> {
    let migrating = group.stack.migrating();
    let timeout = if group.stack.switches_over && owner_confirms {
        // A switchover must not proceed unconfirmed. The leader ends a move that takes too long.
        Duration::MAX
    } else if !group.stack.transfers_state {
        return Some(Ok(BTreeMap::new()));
    } else if let Some(at) = migrating {
        HANDOVER_TIMEOUT + group.stack.slots[at].resource.timeouts().of(Operation::Migrate)
    } else {
        HANDOVER_TIMEOUT
    };
    let arrival = group.shared.handovers.take(&group.id, movement, timeout);
    let handover = match inbox.run_cancellable(CancelOn::NewStage, arrival).await? {
        Some(Ok(states)) => Ok(states),
        Some(Err(why)) => Err(format!("{OWNER_REFUSAL}: {why}")),
        // The resource may or may not have left the owner.
        None if migrating.is_some() => Err("the owner did not confirm the result of the live migration".to_owned()),
        None => {
            warn!(group = %group.id, "no resource state received from the owner; continuing with local state");
            Ok(BTreeMap::new())
        }
    };
    Some(handover)
}

async fn prepare_all(
    group: &mut LocalGroup,
    movement: Index,
    states: &BTreeMap<String, String>,
) -> Result<(), ResourceError> {
    let context = group.context(0);
    for slot in &mut group.stack.slots {
        let state = states.get(slot.resource.name());
        if slot.migrates && state.is_some() {
            group.state.arrived = Some(movement);
        }
        // In a group that must not run twice, only symmetric resources may be touched before the
        // owner has stopped.
        if !group.stack.stops_first || slot.standby_mode.is_symmetric() {
            prepare(slot, state, &context).await?;
        }
    }
    Ok(())
}

/// Imports the owner's state, if there is any, and lets the resource prepare for traffic.
async fn prepare(slot: &mut Slot, state: Option<&String>, context: &Context) -> Result<(), ResourceError> {
    if let Some(state) = state {
        let unsupported = ResourceError::UnusableState {
            resource: slot.resource.name().to_owned(),
            operation: Operation::Import,
            cause: format!("received {} bytes, but this resource kind has no state to import", state.len()),
            remedy: "run the same Baton version and configuration on both nodes".to_owned(),
        };
        slot.run(Operation::Import, |r| {
            r.stateful().map_or(Work::Done(Err(unsupported)), |r| r.import(state.as_bytes()))
        })
        .await?;
    }
    slot.run_if(Operation::Receive, |r| Some(r.drainable()?.receive(context))).await
}

/// Lets the open connections finish after the group has moved to another node.
pub(super) async fn drain(group: &mut LocalGroup, inbox: &mut Inbox, epoch: Epoch) {
    drain_addresses(group, epoch).await;
    group.mark(Mark::Draining { group: group.id.clone(), epoch });
    // If the group returns during the delay, it waits for nothing and its services are untouched.
    if group.stack.slots.iter().any(|slot| !slot.carries_addresses)
        && inbox.run_cancellable(CancelOn::NewStage, tokio::time::sleep(SERVICE_DRAIN_DELAY)).await.is_some()
    {
        drain_slots(group, epoch, |slot| !slot.carries_addresses).await;
    }
}

/// Accepts packets for the VIPs without announcing them.
pub(super) async fn drain_addresses(group: &mut LocalGroup, epoch: Epoch) {
    // The services that run everywhere serve the open connections, and are polled as on a standby.
    group.state.running = None;
    group.state.adopted = false;
    group.state.at_rest = true;
    drain_slots(group, epoch, |slot| slot.carries_addresses).await;
}

async fn drain_slots(group: &mut LocalGroup, epoch: Epoch, select: impl Fn(&Slot) -> bool) {
    let context = group.context(epoch);
    for slot in group.stack.slots.iter_mut().rev().filter(|slot| select(slot)) {
        if let Err(error) = slot.run_if(Operation::Drain, |r| Some(r.drainable()?.drain(&context))).await {
            error!(group = %group.id, %error, "cannot drain resource; open connections may break");
        }
    }
}

/// Sends the new owner the connectionless flows that this node keeps serving. The list is complete,
/// because the node accepts no new flows. Reading a full table would delay the other groups, so it
/// runs on another thread.
pub(super) fn send_flows(group: &LocalGroup, slot: u32, epoch: Epoch, to: VoterId) {
    let source = Arc::clone(&group.shared.flows);
    let reports = Arc::clone(&group.shared.reports);
    let group = group.id.clone();
    tokio::task::spawn_blocking(move || {
        let flows = source(slot).unwrap_or_else(|error| {
            warn!(%group, %error, "cannot read connectionless flows; they will move to the new owner");
            Vec::new()
        });
        let mut chunks: Vec<Vec<Flow>> = flows.chunks(FLOWS_MAX).map(<[Flow]>::to_vec).collect();
        let last = chunks.pop().unwrap_or_default();
        for (flows, last) in chunks.into_iter().map(|flows| (flows, false)).chain([(last, true)]) {
            reports(Report::Message(to, PeerMessage::Flows { group: group.clone(), epoch, flows, last }));
        }
    });
}
