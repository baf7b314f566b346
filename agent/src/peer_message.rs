//! What the agents tell one another over the channel: the messages of their cores, and what a planned move hands over.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    pin::pin,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::observe::{downtime::ServiceReport, event_exchange::EventMessage};
use baton_api::resource_request::ResourceRequest;
use baton_cluster::{
    ids::{Epoch, GroupId, Index},
    message::Message,
};
use baton_config::Sections;
use baton_kernel::Flow;
use baton_telemetry::{recorder::MoveRequest, run::GroupRun};

/// Flows in one letter: some 100 bytes each. What else the receiver's core has to do gets its turn in between.
pub const FLOWS_MAX: usize = 512;
/// Things that wait on the board; older ones go.
const HANDOVERS_MAX: usize = 512;

/// One letter.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(clippy::large_enum_variant, reason = "most messages are the core's, and a box would allocate for each")]
pub enum PeerMessage {
    /// Of core to core.
    Core(Message),
    /// Flows without connections (UDP) that the old owner of a group goes on serving, for the new one to steer back.
    Flows {
        /// The group.
        group: GroupId,
        /// The epoch that the old owner gave up.
        epoch: Epoch,
        /// Some of them.
        flows: Vec<Flow>,
        /// Whether these are the last.
        last: bool,
    },
    /// What the resources of the owner know, for the target's.
    #[serde(rename = "knowledge")]
    Handover {
        /// The group.
        group: GroupId,
        /// The planned move.
        movement: Index,
        /// Each resource by its name; what it is, the resource itself says.
        resources: BTreeMap<String, String>,
        /// Why the group must not go now: something that a resource knows would be lost.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        refused: Option<String>,
    },
    /// What the sender's configuration has, key by key: for a voter that has another one.
    Configuration {
        /// Its digest, as heartbeats carry it.
        digest: u32,
        /// The digest of each key.
        sections: Sections,
    },
    /// An operator on the sender's machine asks something of this node.
    #[serde(rename = "mend")]
    ResourceRequest {
        /// The sender's number of it.
        number: u64,
        /// What.
        #[serde(rename = "mend")]
        request: ResourceRequest,
    },
    /// How does a group run there? For nodes whose report says that they tell it.
    #[serde(rename = "ask_run")]
    RunQuery {
        /// The sender's number of the question.
        number: u64,
        /// The group.
        group: GroupId,
    },
    /// The answer to that.
    #[serde(rename = "run")]
    RunReply {
        /// The number of the question.
        number: u64,
        /// How it runs; none: nothing of it has run there.
        run: Option<GroupRun>,
    },
    /// The answer to [`Self::ResourceRequest`].
    #[serde(rename = "mended")]
    ResourceReply {
        /// The number of the request.
        number: u64,
        /// What is done, or why not.
        answer: Result<String, String>,
    },
    /// Who answers for these VIPs? Sent only to agents that say that they know it.
    #[serde(rename = "who_has")]
    ProbeRequest(ProbeRequest),
    /// The answer to that.
    #[serde(rename = "heard")]
    ProbeReply(ProbeReply),
    /// Whether the sender's groups are served. Like the next two, it is sent only to agents that can read it.
    Service(Vec<ServiceReport>),
    /// An operator on the sender is about to move groups.
    MoveRequest(MoveRequest),
    /// A request for the event history, or a page of it.
    Events(EventMessage),
}

/// The owner of a group asks who answers for its VIPs on the receiver's front.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeRequest {
    /// The group.
    pub group: GroupId,
    /// The epoch in which it is served.
    pub epoch: Epoch,
    /// The asker's number of it.
    pub number: u64,
    /// Whether to send echo requests as well.
    #[serde(default)]
    pub ping: bool,
    /// Some of its VIPs.
    pub addresses: Vec<IpAddr>,
}

/// Who answered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeReply {
    /// The group.
    pub group: GroupId,
    /// The epoch that was asked about.
    pub epoch: Epoch,
    /// The number of the question.
    pub number: u64,
    /// The Ethernet addresses that claimed each VIP; those that the receiver's front does not have are missing.
    pub found: Vec<(IpAddr, Vec<[u8; 6]>)>,
    /// The VIPs that were pinged, and whether each answered.
    #[serde(default)]
    pub pinged: Vec<(IpAddr, bool)>,
}

/// What arrived and somebody waits for: the executor's thread, for the driver's.
#[derive(Debug, Default)]
pub struct HandoverInbox {
    received: Mutex<Received>,
    arrived: Notify,
}

#[derive(Debug, Default)]
struct Received {
    handover: Vec<(GroupId, Index, Handover)>,
}

/// What the resources of a group's owner know, each by its name; or why the group must not go.
pub type Handover = Result<BTreeMap<String, String>, String>;

impl HandoverInbox {
    /// What the owner's resources know has come.
    pub fn put(&self, group: GroupId, movement: Index, handover: Handover) {
        let mut received = self.lock();
        received.handover.retain(|(known, ..)| *known != group);
        received.handover.push((group, movement, handover));
        let surplus = received.handover.len().saturating_sub(HANDOVERS_MAX);
        received.handover.drain(..surplus);
        self.arrived.notify_waiters();
    }

    /// Waits for it, and takes it.
    pub async fn take(&self, group: &GroupId, movement: Index, within: Duration) -> Option<Handover> {
        self.wait(within, |received| {
            let found = received.handover.iter().position(|(known, of, _)| known == group && *of == movement)?;
            Some(received.handover.swap_remove(found).2)
        })
        .await
    }

    async fn wait<T>(&self, within: Duration, mut take: impl FnMut(&mut Received) -> Option<T>) -> Option<T> {
        let arrival = async {
            loop {
                // Registered before the look: what comes in between is not missed.
                let mut arrived = pin!(self.arrived.notified());
                arrived.as_mut().enable();
                if let Some(found) = take(&mut self.lock()) {
                    return found;
                }
                arrived.await;
            }
        };
        tokio::time::timeout(within, arrival).await.ok()
    }

    /// Lists hold no invariant that a panic elsewhere could break.
    fn lock(&self) -> MutexGuard<'_, Received> {
        self.received.lock().unwrap_or_else(PoisonError::into_inner)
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
        handovers.put(web(), 2, Ok(BTreeMap::new()));
        let knows = Ok(BTreeMap::from([("haproxy".to_owned(), "all".to_owned())]));
        handovers.put(web(), 3, knows.clone());
        assert_eq!(waiter.await.unwrap(), Some(knows));
        assert_eq!(handovers.take(&web(), 3, Duration::ZERO).await, None, "it was taken");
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
