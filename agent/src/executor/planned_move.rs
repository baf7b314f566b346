//! What a planned move asks of a group: to receive, to tell what it knows, to drain.

use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};

use tracing::{error, warn};

use super::{
    Report,
    group::GroupReconciler,
    inbox::CancelOn,
    monitoring::unready,
    operations::{run_on_each, run_with_timeout},
};
use crate::{
    inputs::Input,
    peer_message::{FLOWS_MAX, PeerMessage},
};
use baton_backplane::channel::MESSAGE_BYTES_MAX;
use baton_cluster::ids::{Epoch, Index, MILLISECOND, Nanos, VoterId};
use baton_host::clock;
use baton_kernel::Flow;
use baton_resources::{EXPORT_BYTES_MAX, Operation};
use baton_telemetry::mark::Mark;

/// How long a target waits for what the owner's resources know: longer than they take to tell. Without an answer they start with what
/// they have.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the owner tells what they know, until the move is over: a letter may be lost.
const RESEND_INTERVAL: Nanos = 1_000 * MILLISECOND;
/// How long after its addresses a group's services are asked to drain. HAProxy is reloaded for that, and sends its clients away: by then the
/// neighbours have heard three announcements, and the move has the processors to itself.
const SERVICE_DRAIN_DELAY: Duration = Duration::from_millis(250);
/// What it tells of a resource that it has sent as it ran.
const MIGRATED_MARKER: &str = "sent as it runs";
// It goes over as text within text, which may double it.
const _: () = assert!(2 * EXPORT_BYTES_MAX < MESSAGE_BYTES_MAX);

/// What the owner of a group tells the target of a planned move.
#[derive(Debug)]
pub(super) struct PendingHandover {
    pub movement: Index,
    pub to: VoterId,
    pub message: PeerMessage,
    /// When it is sent again.
    pub due: Nanos,
}

impl GroupReconciler {
    /// Makes the group able to receive: what the owner's resources know first.
    pub(super) async fn receive(&mut self, movement: Index) {
        let report = match self.try_receive(movement).await {
            // The move is over.
            None => return,
            Some(Ok(())) => Report::Received(self.id.clone(), movement),
            Some(Err(reason)) => {
                // The next look at its readiness takes this back.
                self.reported.unready = Some(reason.clone());
                Report::ReceiveFailed(self.id.clone(), movement, reason)
            }
        };
        self.report(report);
    }

    /// `None`: a job ended it.
    async fn try_receive(&mut self, movement: Index) -> Option<Result<(), String>> {
        let context = self.context(0);
        // Whoever cannot take it says so before the owner has sent what runs: afterwards that could only begin anew.
        let comes_along = self.stack.migrating().is_some();
        for slot in &mut self.stack.slots {
            let within = slot.resource.timeouts().of(Operation::Readiness);
            if let Some(why) = unready(slot.resource.as_mut(), within).await {
                return Some(Err(why));
            }
            if comes_along
                && slot.resource.runs_everywhere()
                && let Err(error) =
                    run_with_timeout(slot.resource.as_mut(), Operation::Receive, |r| r.receive(&context)).await
            {
                return Some(Err(error.to_string()));
            }
        }
        let mut known = BTreeMap::new();
        if self.stack.transfers_state {
            let sending =
                self.stack.migrating().map(|at| self.stack.slots[at].resource.timeouts().of(Operation::Migrate));
            let within = HANDOVER_TIMEOUT + sending.unwrap_or_default();
            let Self { inbox, shared, id, .. } = self;
            let reported = shared.handovers.take(id, movement, within);
            match inbox.run_cancellable(CancelOn::NewStage, reported).await? {
                Some(Ok(resources)) => known = resources,
                Some(Err(why)) => return Some(Err(format!("the owner cannot hand over the group now: {why}"))),
                // What runs may have left there, or not.
                None if sending.is_some() => {
                    return Some(Err("the owner did not confirm the result of the live migration".to_owned()));
                }
                None => {
                    warn!(group = %self.id, "no resource state received from the owner; continuing with local state")
                }
            }
        }
        for slot in &mut self.stack.slots {
            let resource = slot.resource.as_mut();
            if resource.migrates() && known.contains_key(resource.name()) {
                self.migration.arrived = Some(movement);
            }
            // What must not run twice is not touched before its owner has stopped it.
            if self.stack.stops_first && !resource.runs_everywhere() {
                continue;
            }
            if let Some(text) = known.get(resource.name())
                && let Err(error) = run_with_timeout(resource, Operation::Import, |r| r.import(text.as_bytes())).await
            {
                return Some(Err(error.to_string()));
            }
            let resource = slot.resource.as_mut();
            if let Err(error) = run_with_timeout(resource, Operation::Receive, |r| r.receive(&context)).await {
                return Some(Err(error.to_string()));
            }
        }
        Some(Ok(()))
    }

    /// Tells the target of a planned move what the resources here know.
    pub(super) async fn export(&mut self, movement: Index, to: VoterId) {
        if !self.stack.transfers_state {
            return;
        }
        let (mut resources, mut refused) = (BTreeMap::new(), None);
        for slot in &mut self.stack.slots {
            let name = slot.resource.name().to_owned();
            let known = run_with_timeout(slot.resource.as_mut(), Operation::Export, |r| r.export()).await;
            match known.map(String::from_utf8) {
                Ok(Ok(text)) if text.is_empty() => {}
                Ok(Ok(text)) => drop(resources.insert(name, text)),
                Ok(Err(error)) => refused = Some(format!("the exported state of {name} is not valid UTF-8: {error}")),
                Err(error) => refused = Some(error.to_string()),
            }
        }
        let bytes = resources.values().map(String::len).sum::<usize>();
        if bytes > EXPORT_BYTES_MAX {
            refused = Some(format!(
                "the exported resource state is {bytes} bytes, which exceeds the limit of {EXPORT_BYTES_MAX}"
            ));
        }
        if let Some(why) = &refused {
            warn!(group = %self.id, reason = why, "move refused because resource state would be lost");
            resources.clear();
        } else {
            match self.migrate(movement, to).await {
                None => return,
                Some(Ok(sent)) => resources.extend(sent.map(|name| (name, MIGRATED_MARKER.to_owned()))),
                Some(Err(why)) => refused = Some(why),
            }
        }
        let stays = refused.is_some();
        let message = PeerMessage::Handover { group: self.id.clone(), movement, resources, refused };
        self.migration.handover = Some(PendingHandover { movement, to, message, due: 0 });
        self.resend_handover();
        if stays {
            self.resume(movement).await;
        }
    }

    /// Tells the target again what it may not have heard: it waits for that.
    pub(super) fn resend_handover(&mut self) {
        let now = clock::now();
        let Some(handover) = self.migration.handover.as_mut().filter(|handover| handover.due <= now) else { return };
        handover.due = now + RESEND_INTERVAL;
        let (to, message) = (handover.to, handover.message.clone());
        self.report(Report::Message(to, message));
    }

    /// Tells the new owner which flows without connections this node goes on serving. It accepts none any more, so these are all. The
    /// table is read on a thread of its own: a full one takes longer than other groups can wait.
    pub(super) fn send_flows(&self, slot: u32, epoch: Epoch, to: VoterId) {
        let (group, source, reports) = (self.id.clone(), Arc::clone(&self.shared.flows), self.shared.reports.clone());
        tokio::task::spawn_blocking(move || {
            let flows = source(slot).unwrap_or_else(|error| {
                warn!(%group, %error, "cannot read connectionless flows; they will move to the new owner");
                Vec::new()
            });
            let mut messages: Vec<Vec<Flow>> = flows.chunks(FLOWS_MAX).map(<[Flow]>::to_vec).collect();
            let last = messages.pop().unwrap_or_default();
            let messages = messages.into_iter().map(|flows| (flows, false)).chain([(last, true)]);
            for (flows, last) in messages {
                let handover = PeerMessage::Flows { group: group.clone(), epoch, flows, last };
                // The driver ends first only at a stop.
                drop(reports.send(Input::Executor(Report::Message(to, handover))));
            }
        });
    }

    /// The group went to another node: what is open goes on, and nobody is told of the addresses any more.
    pub(super) async fn drain(&mut self, epoch: Epoch) {
        (self.running, self.migration.handover, self.adopted) = (None, None, false);
        self.schedule = None;
        // What runs everywhere serves the open connections, and is looked after as on a standby.
        self.stop.at_rest = true;
        let addresses = self.stack.slots.len().saturating_sub(1);
        self.drain_slots(addresses..self.stack.slots.len(), epoch).await;
        self.shared.recorder.mark(clock::now(), Mark::Draining { group: self.id.clone(), epoch });
        // A group that comes back meanwhile waits for nothing, and its services go on as they are.
        if addresses > 0
            && self.inbox.run_cancellable(CancelOn::NewStage, tokio::time::sleep(SERVICE_DRAIN_DELAY)).await.is_some()
        {
            self.drain_slots(0..addresses, epoch).await;
        }
    }

    async fn drain_slots(&mut self, slots: Range<usize>, epoch: Epoch) {
        let context = self.context(epoch);
        for error in
            run_on_each(self.stack.slots[slots].iter_mut().rev(), Operation::Drain, |r| r.drain(&context)).await
        {
            error!(group = %self.id, %error, "cannot drain resource; open connections may break");
        }
    }
}
