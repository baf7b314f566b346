//! The messages that agents exchange over the channel.

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use baton_host::lock;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::member_calls::RolloutMessage;
use baton_api::resource_request::{CommandIdentity, ResourceRequest};
pub use baton_cluster::reachability::{ProbeReply, ProbeRequest};
use baton_cluster::{
    ids::{Epoch, GroupId, Index, Nanos},
    message::Message,
    service::ServiceReport,
};
use baton_config::Sections;
use baton_kernel::Flow;
use baton_telemetry::{recorder::MoveRequest, run::GroupRun};

/// The most flows in one message, at about 100 bytes each. The receiver's core thread can do other
/// work between messages.
pub const FLOWS_MAX: usize = 512;
/// The most handovers in the inbox. The oldest are dropped first.
const HANDOVERS_MAX: usize = 512;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(clippy::large_enum_variant, reason = "the largest variant is the most frequent one")]
pub enum PeerMessage {
    Core(Message),
    /// The connectionless (UDP) flows that the old owner keeps serving, which the new owner must
    /// steer back to it.
    Flows {
        group: GroupId,
        /// The old owner's epoch.
        epoch: Epoch,
        flows: Vec<Flow>,
        /// Whether this message completes the list.
        last: bool,
    },
    /// The state that the owner's resources pass to those on the target of a planned move.
    #[serde(rename = "knowledge")]
    Handover {
        group: GroupId,
        /// The log index of the planned move.
        movement: Index,
        /// The state of each resource, by name, in a format that the resource defines.
        resources: BTreeMap<String, String>,
        /// What the owner could not export.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        skipped: Vec<String>,
        /// Why the group must not move now, if a resource would lose state.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        refused: Option<String>,
    },
    /// The sender's configuration digests, for a member whose configuration differs.
    Configuration {
        /// The overall digest, as in heartbeats.
        digest: u32,
        /// The digest of each key.
        sections: Sections,
    },
    /// A request from an operator on the sender's machine.
    #[serde(rename = "mend")]
    ResourceRequest {
        /// The request ID, which the sender chooses.
        number: u64,
        #[serde(rename = "mend")]
        request: ResourceRequest,
        /// Earlier versions neither send nor read this.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        command: Option<CommandIdentity>,
    },
    /// Requests the state of a group's resources. Sent only to nodes that support it.
    #[serde(rename = "ask_run")]
    RunQuery {
        /// The request ID, which the sender chooses.
        number: u64,
        group: GroupId,
    },
    /// The response to [`Self::RunQuery`].
    #[serde(rename = "run")]
    RunReply {
        number: u64,
        /// `None` if the group has never run on the sender.
        run: Option<GroupRun>,
    },
    /// The response to [`Self::ResourceRequest`].
    #[serde(rename = "mended")]
    ResourceReply {
        number: u64,
        /// What was done, or why it was not.
        answer: Result<String, String>,
    },
    /// Sent only to agents that support it.
    #[serde(rename = "who_has")]
    ProbeRequest(ProbeRequest),
    #[serde(rename = "heard")]
    ProbeReply(ProbeReply),
    /// Whether the sender's groups are served. Like the next two, it is sent only to agents that
    /// can read it.
    Service(Vec<ServiceReport>),
    /// An operator on the sender is about to move groups.
    MoveRequest(MoveRequest),
    /// A request for the event history, or a page of it.
    Events(EventMessage),
    /// A step in changing the configuration or the key of all members.
    Rollout(RolloutMessage),
    /// Tells a node that has returned how long it was away, because its own clock may have been paused.
    Returned(Return),
}

/// A finished absence.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Return {
    pub away_ns: Nanos,
    /// The epoch of each group that the node lost.
    pub epochs: BTreeMap<String, Epoch>,
    /// Whether a longer lease would have avoided the failover.
    pub is_false_alarm: bool,
    /// See [`baton_telemetry::absence::Absence::is_lower_bound`].
    #[serde(default)]
    pub is_lower_bound: bool,
}

/// A message between the exchanges of two members.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EventMessage {
    /// Requests the newest events whose sequence numbers are below `before`.
    Request { number: u64, before: u64 },
    /// The response to the request with this number.
    Response { number: u64, page: Page },
}

/// Part of a member's history.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Page {
    /// One event per line, as JSON. The real-time thread does not parse them.
    pub lines: String,
    /// The `before` of the next page, if there are older events.
    pub next: Option<u64>,
}

/// Passes received handovers from the core thread to the reconcilers that wait for them.
#[derive(Debug, Default)]
pub struct HandoverInbox {
    received: Mutex<Received>,
    arrived: Notify,
}

#[derive(Debug, Default)]
struct Received {
    handover: Vec<(GroupId, Index, Handover)>,
}

/// The contents of a [`PeerMessage::Handover`] that lets the move proceed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HandedOver {
    pub resources: BTreeMap<String, String>,
    pub skipped: Vec<String>,
}

/// The state of the owner's resources, or why the group must not move.
pub type Handover = Result<HandedOver, String>;

impl HandoverInbox {
    /// Stores a handover, which replaces any earlier one of the group.
    pub fn put(&self, group: GroupId, movement: Index, handover: Handover) {
        let mut received = self.lock();
        received.handover.retain(|(known, ..)| *known != group);
        received.handover.push((group, movement, handover));
        let surplus = received.handover.len().saturating_sub(HANDOVERS_MAX);
        received.handover.drain(..surplus);
        self.arrived.notify_waiters();
    }

    /// Waits for the handover of a move, and removes it. Returns `None` on timeout.
    pub async fn take(&self, group: &GroupId, movement: Index, timeout: Duration) -> Option<Handover> {
        self.wait(timeout, |received| {
            let found = received.handover.iter().position(|(known, of, _)| known == group && *of == movement)?;
            Some(received.handover.swap_remove(found).2)
        })
        .await
    }

    async fn wait<T>(&self, timeout: Duration, mut take: impl FnMut(&mut Received) -> Option<T>) -> Option<T> {
        let arrival = async {
            loop {
                // Register before checking, so that an arrival in between is not missed.
                let mut arrived = pin!(self.arrived.notified());
                arrived.as_mut().enable();
                if let Some(found) = take(&mut self.lock()) {
                    return found;
                }
                arrived.await;
            }
        };
        tokio::time::timeout(timeout, arrival).await.ok()
    }

    /// Poisoning is ignored, because a panic cannot leave the list inconsistent.
    fn lock(&self) -> MutexGuard<'_, Received> {
        lock(&self.received)
    }
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("peer_message", |bytes| drop(serde_json::from_slice::<PeerMessage>(bytes)));

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    const LONG: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn only_the_handover_of_the_requested_move_is_returned() {
        let handovers = Arc::new(HandoverInbox::default());
        let web = || GroupId::new("web");
        let waiter = tokio::spawn({
            let handovers = Arc::clone(&handovers);
            async move { handovers.take(&web(), 3, LONG).await }
        });
        tokio::task::yield_now().await;
        handovers.put(web(), 2, Ok(HandedOver::default()));
        let state =
            Ok(HandedOver { resources: [("haproxy".to_owned(), "all".to_owned())].into(), skipped: Vec::new() });
        handovers.put(web(), 3, state.clone());
        assert_eq!(waiter.await.unwrap(), Some(state));
        assert_eq!(handovers.take(&web(), 3, Duration::ZERO).await, None, "a handover is returned only once");
    }

    #[test]
    fn a_resource_request_of_a_released_agent_is_read_and_written_unchanged() {
        let released = r#"{"mend":{"number":1,"mend":{"restart":{"group":"web","resource":"app"}}}}"#;
        let message: PeerMessage = serde_json::from_str(released).unwrap();
        assert_eq!(serde_json::to_string(&message).unwrap(), released);
    }

    #[test]
    fn the_inbox_is_bounded() {
        let handovers = HandoverInbox::default();
        for number in 0..2 * HANDOVERS_MAX {
            handovers.put(GroupId::new(&number.to_string()), 1, Err(String::new()));
        }
        assert_eq!(handovers.lock().handover.len(), HANDOVERS_MAX);
    }
}
