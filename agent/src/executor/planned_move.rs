//! A group's part in a planned move. The owner exports its resources' state and later drains, and
//! the target prepares to receive traffic.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tracing::{error, warn};

use super::{
    DesiredState, Report, Slot,
    addresses::AddressTracker,
    inbox::{CancelOn, Inbox},
    live_migration::{self, Migrator},
    local_group::LocalGroup,
    monitoring::unready_reason,
};
use crate::peer_message::{FLOWS_MAX, PeerMessage};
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
        if let Some((movement, epoch)) = group.state.sent
            && !desired.leaves_by(movement)
            && desired.owned == Some(epoch)
        {
            live_migration::resume(group, inbox, movement).await;
        }
        let Some((movement, to)) = desired.leaving else { return };
        if self.exported.replace(movement) == Some(movement)
            || !(group.stack.transfers_state || group.stack.switches_over)
        {
            return;
        }
        let (resources, refused) = match export(group).await {
            Err(why) => {
                warn!(group = %group.id, reason = why, "move refused because resource state would be lost");
                (BTreeMap::new(), Some(why))
            }
            Ok(mut resources) => match self.migrator.migrate(group, inbox, addresses, (movement, to)).await {
                None => return,
                Some(Ok(migrated)) => {
                    resources.extend(migrated.map(|name| (name, MIGRATED_MARKER.to_owned())));
                    (resources, None)
                }
                Some(Err(why)) => (resources, Some(why)),
            },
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
    let context = group.context(0);
    let migration_timeout =
        group.stack.migrating().map(|at| group.stack.slots[at].resource.timeouts().of(Operation::Migrate));
    // Refuse before the owner migrates a resource, because afterward it could only be restarted.
    for slot in &mut group.stack.slots {
        let timeout = slot.resource.timeouts().of(Operation::Readiness);
        if let Some(unready) = unready_reason(slot, timeout).await {
            return Some(Err(unready.reason));
        }
        if migration_timeout.is_some()
            && slot.standby_mode.is_symmetric()
            && let Err(error) = prepare(slot, None, &context).await
        {
            return Some(Err(error.to_string()));
        }
    }
    let mut states = BTreeMap::new();
    let awaits_switchover = group.stack.switches_over && owner_confirms;
    if group.stack.transfers_state || awaits_switchover {
        // A switchover must not proceed unconfirmed. The leader ends a move that takes too long.
        let timeout =
            if awaits_switchover { Duration::MAX } else { HANDOVER_TIMEOUT + migration_timeout.unwrap_or_default() };
        let handover = group.shared.handovers.take(&group.id, movement, timeout);
        match inbox.run_cancellable(CancelOn::NewStage, handover).await? {
            Some(Ok(resources)) => states = resources,
            Some(Err(why)) => return Some(Err(format!("{OWNER_REFUSAL}: {why}"))),
            // The resource may or may not have left the owner.
            None if migration_timeout.is_some() => {
                return Some(Err("the owner did not confirm the result of the live migration".to_owned()));
            }
            None => warn!(group = %group.id, "no resource state received from the owner; continuing with local state"),
        }
    }
    for slot in &mut group.stack.slots {
        let state = states.get(slot.resource.name());
        if slot.migrates && state.is_some() {
            group.state.arrived = Some(movement);
        }
        // In a group that must not run twice, only symmetric resources may be touched before the
        // owner has stopped.
        if (!group.stack.stops_first || slot.standby_mode.is_symmetric())
            && let Err(error) = prepare(slot, state, &context).await
        {
            return Some(Err(error.to_string()));
        }
    }
    if group.stack.assigns_first {
        inbox.run_cancellable(CancelOn::NewStage, super::assignment::attract(group)).await
    } else {
        Some(Ok(()))
    }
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
    (group.state.running, group.state.adopted, group.state.at_rest) = (None, false, true);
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
    let (source, reports) = (Arc::clone(&group.shared.flows), Arc::clone(&group.shared.reports));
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
