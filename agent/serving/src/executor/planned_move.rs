//! The owner's part in a planned move: it hands over its resources' state, and later drains.

use std::{sync::Arc, time::Duration};

use tracing::{error, warn};

use super::{
    DesiredState, Report, Slot,
    addresses::AddressTracker,
    inbox::{CancelOn, Inbox},
    live_migration::{self, Migrator, Preparation},
    local_group::{LocalGroup, Sent},
    preparation,
};
use crate::peer_message::{FLOWS_MAX, HandedOver, PeerMessage};
use baton_backplane::channel::MESSAGE_BYTES_MAX;
use baton_cluster::ids::{Epoch, Index, MILLISECOND, Nanos, VoterId};
use baton_host::{clock, tasks::spawn_blocking};
use baton_kernel::Flow;
use baton_resources::{EXPORT_BYTES_MAX, Operation};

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
        let Some(exported) = inbox.run_cancellable(CancelOn::MoveEnded(movement), preparation::export(group)).await
        else {
            return;
        };
        let mut state = HandedOver::default();
        let preparation = match exported {
            Ok(exported) => {
                state = exported;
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
                state.resources.insert(name, MIGRATED_MARKER.to_owned());
                None
            }
            Preparation::Refused(why) => Some(why),
        };
        let is_refused = refused.is_some();
        let HandedOver { resources, skipped } = state;
        let message = PeerMessage::Handover { group: group.id.clone(), movement, resources, skipped, refused };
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

/// Asks the services to finish their open connections after the group has moved to another node.
pub(super) async fn drain_services(group: &mut LocalGroup, inbox: &mut Inbox, epoch: Epoch) {
    // If the group returns during the delay, it waits for nothing and its services are untouched.
    if group.stack.slots.iter().any(|slot| !slot.carries_addresses)
        && inbox.run_cancellable(CancelOn::NewStage, tokio::time::sleep(SERVICE_DRAIN_DELAY)).await.is_some()
    {
        inbox.run_cancellable(CancelOn::NewStage, drain_slots(group, epoch, |slot| !slot.carries_addresses)).await;
    }
}

/// Accepts packets for the VIPs without announcing them.
pub(super) async fn drain_addresses(group: &mut LocalGroup, epoch: Epoch) {
    // The services that run everywhere serve the open connections, and are polled as on a standby.
    group.state.running = None;
    group.state.adopted = false;
    group.state.at_rest = true;
    group.services.set_skipped(None);
    for service in group.stack.slots.iter_mut().filter_map(|slot| slot.resource.drainable()) {
        service.resign();
    }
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
    spawn_blocking(move || {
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
